# shellcheck shell=bash
# Passwords: set by kafka-configs, by quipu, and imported from the metadata that Apache Kafka has written.
needs=(kafka)
tls=true

# logs_in USER PASSWORD MECHANISM
logs_in() {
  kcat -F "$run/kcat.conf" -b "$brokers" -L -m 3 -X "sasl.username=$1" -X "sasl.password=$2" -X "sasl.mechanism=$3" \
    >"$run/login.log" 2>&1
}

# check_logins USER PASSWORD MECHANISM...: fails unless exactly these mechanisms accept the password.
check_logins() {
  local mechanism accepting=()
  for mechanism in PLAIN SCRAM-SHA-256 SCRAM-SHA-512; do
    if logs_in "$1" "$2" "$mechanism"; then accepting+=("$mechanism"); fi
  done
  same "mechanisms of $1" "${accepting[*]}" "${*:3}"
}

configs() { tool ConfigCommand --entity-type users "$@"; }

# Prints the first records of a new cluster of Apache Kafka, in which two users have a password.
dump_metadata() {
  printf '%s\n' process.roles=controller node.id=1 "log.dirs=$run/old" listeners=CONTROLLER://127.0.0.1:1 \
    controller.listener.names=CONTROLLER controller.quorum.voters=1@127.0.0.1:1 >"$run/old.properties"
  "${JAVA[@]}" -cp "$cache/kafka/*" kafka.tools.StorageTool format --cluster-id 4L6g3nShT-eMCtK--X86sw \
    --config "$run/old.properties" --add-scram 'SCRAM-SHA-512=[name=old@example.com,password=abc]' \
    --add-scram 'SCRAM-SHA-256=[name=admin,password=abc]' >"$run/format.log" 2>&1
  find "$run/old" -name '*.checkpoint' -exec "${JAVA[@]}" -cp "$cache/kafka/*" org.apache.kafka.tools.DumpLogSegments \
    --cluster-metadata-decoder --files {} ';'
}

main() {
  local name=CN=billing,O=Shop
  if [ "$broker_kind" = apache ]; then
    say "not tested: the import is a command of Quipu"
    return
  fi
  configs --alter --entity-name "$name" --add-config 'SCRAM-SHA-512=[iterations=8192,password=two words]'
  check_logins "$name" "two words" PLAIN SCRAM-SHA-512
  same "description" "$(configs --describe --entity-name "$name" | grep -o 'SCRAM-SHA.*')" SCRAM-SHA-512=iterations=8192
  configs --alter --entity-name "$name" --delete-config SCRAM-SHA-512
  check_logins "$name" "two words"

  echo grün | "$quipu" user create chosen --password-file - 2>/dev/null
  check_logins chosen grün PLAIN SCRAM-SHA-256 SCRAM-SHA-512

  dump_metadata | "$quipu" user import - --skip admin
  check_logins old@example.com abc PLAIN SCRAM-SHA-512
  check_logins admin abc
}
