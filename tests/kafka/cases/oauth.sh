# shellcheck shell=bash
# OAUTHBEARER with librdkafka and Java: discovery over HTTPS, a new key, and sessions that outlast their tokens.
needs=(kafka confluent-kafka)
tls=true
provider=https://localhost:$((PORT + 30))

# Creates the provider's certificate, its first key, and the nodes' settings for it.
prepare() {
  mkdir "$run/provider"
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=provider \
    -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE \
    -keyout "$run/provider/tls.key" -out "$run/provider/tls.crt" 2>/dev/null
  add_key 1
  SERVE+=" --set oauth.issuer=$provider --set oauth.audience=quipu --set oauth.ca_file=$run/provider/tls.crt"
  SERVE+=" --set oauth.clock_skew_ms=2000"
}

add_key() {
  openssl genrsa -out "$run/provider/new" 2048 2>/dev/null
  mv "$run/provider/new" "$run/provider/signing-$1.pem"
}

# produce CLIENT AUDIENCE COUNT
produce() {
  limited "$cache/py/bin/python" -B "$here/programs/oauth_producer.py" "$brokers" "$run/certs/admin/ca.crt" \
    "$provider" "$run/provider/tls.crt" "$@"
}

# is_refused CLIENT AUDIENCE REASON
is_refused() {
  if produce "$1" "$2" 1 >"$run/refusal.log" 2>&1; then fail "the token of $1 for $2 is accepted"; fi
  grep -q "$3" "$run/refusal.log" || fail "no clear refusal: $(<"$run/refusal.log")"
  say "refused: $3"
}

has_keys() { http "http://127.0.0.1:$((PORT + 5 + $1))/metrics" | grep '^quipu_oauth_keys_age_seconds'; }

produce_with_java() {
  cat >"$run/oauth.properties" <<END
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location=$run/certs/admin/ca.crt
sasl.mechanism=OAUTHBEARER
sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler
sasl.oauthbearer.token.endpoint.url=$provider/token
sasl.login.refresh.window.factor=0.5
sasl.login.refresh.min.period.seconds=0
sasl.login.refresh.buffer.seconds=0
sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
  clientId="$user" clientSecret="any" scope="quipu" ssl.truststore.type="PEM" ssl.truststore.location="$run/provider/tls.crt";
END
  limited "${JAVA[@]}" "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=$provider/token" -cp "$cache/kafka/*" \
    org.apache.kafka.tools.ProducerPerformance --bootstrap-server "$brokers" --command-config "$run/oauth.properties" \
    --topic tokens --num-records 150 --throughput 10 --record-size 1 --print-metrics >"$run/java.log" 2>&1
}

main() {
  local node
  if [ "$broker_kind" = apache ]; then
    say "not tested: the reference has no provider"
    return
  fi
  # The nodes have started while their provider was down.
  start provider python3 -B "$here/programs/provider.py" $((PORT + 30)) "$run/provider"
  for node in 1 2 3; do await "the keys at node $node" has_keys "$node"; done
  create_topic tokens
  is_refused "$user" other "does not contain oauth.audience"
  is_refused stranger quipu "names the user stranger"

  start librdkafka produce "$user" quipu 30
  start java produce_with_java
  await "the first records" has_records tokens 20
  add_key 2
  finish librdkafka
  finish java
  same "records of librdkafka, over several tokens" "$(tail -n 1 "$run/librdkafka.log")" 30
  same "records of both" "$(read_topic tokens -f '.\n' | wc -l)" 180
  grep -qE 'successful-reauthentication-total.*: [1-9]' "$run/java.log" || fail "Java has not logged in again"
  same "failed logins of Java" "$(grep -cE 'failed-(re)?authentication-total.*: [1-9]' "$run/java.log" || true)" 0
}
