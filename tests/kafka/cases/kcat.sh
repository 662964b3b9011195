# shellcheck shell=bash
# kcat: codecs, headers, offsets by time, logins, an idempotent producer and a consumer group.
needs=(kcat)

check_features() {
  local codec
  seq -f 'line %g of a file that compresses well' 2000 >"$run/lines"
  # The first of these creates the topic.
  for codec in none gzip snappy lz4 zstd; do
    kc -P -t lines -z "$codec" -H a=1 -H a=2 -X enable.idempotence=true -l "$run/lines"
    cat "$run/lines" >>"$run/all-lines"
  done
  same "checksum with five codecs" "$(read_topic lines -X check.crcs=true | cksum)" "$(cksum <"$run/all-lines")"
  if [ "$broker_kind" = quipu ]; then
    same "checksum by quipu read" "$("$quipu" read lines/0 | cksum)" "$(cksum <"$run/all-lines")"
  fi
  same "headers" "$(read_topic lines -c 1 -f '%h')" a=1,a=2
  same "offset by time" "$(kc -Q -t "lines:0:$(read_topic lines -o 4000 -c 1 -f '%T')")" "lines [0] offset 4000"
  same "records for a new group" "$(read_in_group readers lines | wc -l)" 10000
  same "records after its commit" "$(read_in_group readers lines | wc -l)" 0
}

# check_login NAME: writes and reads with $kcat_settings.
check_login() {
  echo "$1" | kc -P -t logins
  same "login" "$(read_topic logins -o -1)" "$1"
}

check_logins() {
  local mechanism kcat_settings=$run/login.conf certs=$run/certs/$user
  for mechanism in "${kcat_mechanisms[@]}"; do
    sed "s/mechanism=.*/mechanism=$mechanism/" "$run/kcat.conf" >"$kcat_settings"
    check_login "$mechanism"
    echo sasl.password=wrong >>"$kcat_settings"
    if kcat -F "$kcat_settings" -b "$brokers" -L -m 3 >"$run/refusal.log" 2>&1; then
      fail "$mechanism accepts a wrong password"
    fi
    grep -q 'SASL authentication error' "$run/refusal.log" || fail "no clear refusal: $(<"$run/refusal.log")"
    say "$mechanism refuses a wrong password"
  done
  printf '%s\n' security.protocol=SSL "ssl.ca.location=$certs/ca.crt" >"$kcat_settings"
  if brokers=$certificate_brokers kc -L -m 2; then fail "a client without a login gets metadata"; fi
  printf '%s\n' "ssl.certificate.location=$certs/tls.crt" "ssl.key.location=$certs/tls.key" >>"$kcat_settings"
  brokers=$certificate_brokers check_login certificate
}

main() {
  if ! $kill; then
    check_features
    if $tls; then check_logins; fi
  fi
  create_topic numbers
  start consumer kc -u -G followers -X auto.offset.reset=earliest numbers
  start producer feed_topic numbers
  let_flow numbers has_lines "$run/consumer.log"
  exactly_once "the topic" read_topic numbers
  at_least_once "the consumer" cat "$run/consumer.log"
}
