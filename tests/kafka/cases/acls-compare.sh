# shellcheck shell=bash
# Apache Kafka and Quipu get the same random ACLs, and have to allow the same requests. ACLS has options, such as "--sets 100".
needs=(kafka)
tls=true
has_plaintext_logins=true

# A member of a group outlasts the test without heartbeats.
SESSION_MS=1800000
SERVE="${SERVE:-} --set kafka.consumer_session_timeout_ms=$SESSION_MS"
# Number of users, each of which tries one set of ACLs at a time.
USERS=25

main() {
  [ "$broker_kind" = quipu ] || return 0
  local options number file passwords=
  read -ra options <<<"${ACLS:-}"
  mkdir "$run/secrets"
  cp "$run/secret" "$run/secrets/$user"
  for number in $(seq "$USERS"); do
    "$quipu" user create "user$number" --secret-out "$run/secrets/user$number" 2>>"$run/users.log"
  done
  for file in "$run"/secrets/*; do passwords+=" user_${file##*/}=\"$(<"$file")\""; done

  cat >"$run/apache.properties" <<END
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:$user
group.consumer.session.timeout.ms=$SESSION_MS
group.consumer.max.session.timeout.ms=$SESSION_MS
sasl.enabled.mechanisms=PLAIN
listener.name.client.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required$passwords;
END
  tls=false apache_protocol=SASL_PLAINTEXT start_apache
  python3 -B "$here/acls" "$cache"/kafka/kafka-clients-*.jar "$apache_broker" "127.0.0.1:$((PORT + 14))" "$run/secrets" "${options[@]}"
}
