# shellcheck shell=bash
# Several listeners: SASL_PLAINTEXT, another CA with mapping rules and TLS 1.2, and TLS without a login. Only for Quipu.
needs=(kcat kafka)
tls=true

# First ports of the further listeners, as distances from PORT.
CLEAR=14 ESTATE=24 OPEN=27

# issue NAME SUBJECT CA ARGUMENT...: makes $run/estate/NAME.crt with its key. CA is the path of two files, without endings.
issue() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -utf8 -subj "$2" -CA "$3.crt" -CAkey "$3.key" \
    -keyout "$run/estate/$1.key" -out "$run/estate/$1.crt" -addext basicConstraints=CA:FALSE "${@:4}"
}

make_estate() {
  local ca=$run/estate/ca
  mkdir "$run/estate"
  openssl req -x509 -newkey rsa:2048 -nodes -days 90 -subj /CN=Company -keyout "$ca.key" -out "$ca.crt"
  issue tls /CN=brokers "$ca" -addext subjectAltName=DNS:localhost
  issue service "/O=Shop/OU=Services/CN=${user^}" "$ca"
  issue admin /O=Shop/OU=Services/CN=admin "$ca" -addext subjectAltName=URI:quipu://user/admin
  issue nameless /CN=nobody "$run/certs/ca/ca"
}

add_node_flags() {
  local offset=$((PORT + $1 - 1))
  [ -d "$run/estate" ] || make_estate >"$run/estate.log" 2>&1
  flags+=(--kafka "SASL_PLAINTEXT://127.0.0.1:$((offset + CLEAR))" --kafka "SSL://127.0.0.1:$((offset + OPEN))"
    --kafka "ESTATE://127.0.0.1:$((offset + ESTATE))" --kafka-advertise "ESTATE://localhost:$((offset + ESTATE))"
    --set kafka.listeners.ssl.anonymous_user=guest
    --set kafka.listeners.estate.protocol=SSL --set kafka.listeners.estate.allow_tls12=true
    --set kafka.listeners.estate.certs_dir="$run/estate" --set kafka.listeners.estate.client_ca_file="$run/estate/ca.crt"
    --set 'kafka.listeners.estate.principal_mapping_rules=RULE:^CN=([^,]+),OU=Services,O=Shop$/$1/L')
}

# use HOST FIRST_PORT SETTING...: lets kcat use a listener with these settings.
use() {
  brokers=$1:$((PORT + $2)) kcat_settings=$run/listener.conf
  printf '%s\n' "${@:3}" >"$kcat_settings"
}

# check_listener HOST FIRST_PORT SETTING...: checks the advertised addresses, writes, and reads in a group.
check_listener() {
  local partition first=$((PORT + $2))
  use "$@"
  same "addresses" "$(kc -L | grep -oP 'broker \d at \K\S+' | sort | xargs)" "$1:$first $1:$((first + 1)) $1:$((first + 2))"
  create_topic "on-$2" 3
  for partition in 0 1 2; do echo "$partition" | kc -P -t "on-$2" -p "$partition"; done
  same "records" "$(read_in_group "group-$2" "on-$2" | sort | xargs)" "0 1 2"
}

speaks_tls12() { openssl s_client -tls1_2 -connect "127.0.0.1:$((PORT + $1))" </dev/null >/dev/null 2>&1; }

check_estate() {
  local port trust=(security.protocol=SSL "ssl.ca.location=$run/estate/ca.crt")
  check_listener localhost $ESTATE "${trust[@]}" "ssl.certificate.location=$run/estate/service.crt" "ssl.key.location=$run/estate/service.key"
  use localhost $ESTATE "${trust[@]}" "ssl.certificate.location=$run/estate/admin.crt" "ssl.key.location=$run/estate/admin.key"
  if kc -L -m 2; then fail "another CA has named admin"; fi
  await "the subject in the audit log" is_audited 'CN=admin,OU=Services,O=Shop names no user'

  openssl s_client -connect "127.0.0.1:$((PORT + ESTATE))" -cert "$run/certs/admin/tls.crt" -key "$run/certs/admin/tls.key" \
    </dev/null >/dev/null 2>&1 || true
  await "the refusal of the cluster's own CA" is_audited "no CA in $run/estate/ca.crt has signed it"

  cat "$run"/estate/service.{key,crt} >"$run/estate/service.pem"
  printf '%s\n' security.protocol=SSL ssl.protocol=TLSv1.2 ssl.enabled.protocols=TLSv1.2 ssl.{key,trust}store.type=PEM \
    "ssl.keystore.location=$run/estate/service.pem" "ssl.truststore.location=$run/estate/ca.crt" >"$run/client.properties"
  same "Java with TLS 1.2" "$(tool TopicCommand --list --topic "on-$ESTATE")" "on-$ESTATE"
  speaks_tls12 $ESTATE || fail "openssl gets no TLS 1.2"
  for port in 1 11 $OPEN; do
    if speaks_tls12 "$port"; then fail "port $((PORT + port)) speaks TLS 1.2"; fi
  done
}

is_audited() { "$quipu" read _audit | grep -F "$1"; }

main() {
  [ "$broker_kind" = quipu ] || return 0
  local login=(sasl.mechanism=SCRAM-SHA-512 "sasl.username=$user" "sasl.password=$secret") trust=ssl.ca.location=$run/certs/admin/ca.crt
  check_listener 127.0.0.1 $CLEAR security.protocol=SASL_PLAINTEXT "${login[@]}"
  check_listener 127.0.0.1 11 security.protocol=SASL_SSL "$trust" "${login[@]}" \
    "ssl.certificate.location=$run/estate/nameless.crt" "ssl.key.location=$run/estate/nameless.key"
  check_estate

  "$quipu" user create guest --secret-out "$run/guest.secret"
  "$quipu" access grant guest append,read --topic "on-$OPEN"
  "$quipu" access grant guest group '*'
  check_listener 127.0.0.1 $OPEN security.protocol=SSL "$trust"
  same "topics of the guest" "$(kc -L | grep -oP 'topic "\K[^"]+')" "on-$OPEN"

  if "$quipu" doctor --ignore backup,administrator,group,slow-fsync >"$run/doctor.log" 2>&1; then fail "the doctor finds nothing"; fi
  same "the doctor's findings" "$(grep -oP '\[\K\S+(?=\]$)' "$run/doctor.log" | sort | xargs)" \
    "anonymous:SSL sasl-plaintext:SASL_PLAINTEXT tls12:ESTATE"
}
