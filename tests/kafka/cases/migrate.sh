# shellcheck shell=bash
# Moves a shop from Apache Kafka to Quipu by the steps of docs/operate/migration.md, while its orders flow. scripts/demo-migrate
# runs it too. MirrorMaker's configuration comes from that page.
needs=(kafka apps confluent-kafka)
tls=true
has_plaintext_logins=true
auto_create=false

TOPICS=(orders prices salaries scans visits)
old_address=$apache_broker
new_address=127.0.0.1:$((PORT + 14))
# Apache Kafka's listener without logins. Only the set-up and the checks use it.
old_back_door=127.0.0.1:$((PORT + 21))

step() { printf '\n%s\n' "$*"; }

indent() { sed 's/^/           /'; }

shop() { "$cache/py/bin/python" -B "$here/programs/shop.py" "$@"; }

# write_login FILE ADDRESS USER MECHANISM [PASSWORD]: writes the settings of a client of librdkafka.
write_login() {
  printf '%s\n' "bootstrap.servers=$2" security.protocol=SASL_PLAINTEXT "sasl.mechanism=$4" "sasl.username=$3" \
    "sasl.password=${5:-$3-password}" >"$run/$1.conf"
}

# write_administrator SIDE ADDRESS: writes the settings of the user `mirror`, for Java and for librdkafka.
write_administrator() {
  write_login "$1" "$2" mirror SCRAM-SHA-512
  grep -v '^sasl.\(username\|password\)' "$run/$1.conf" >"$run/$1.properties"
  echo 'sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required' \
    'username="mirror" password="mirror-password";' >>"$run/$1.properties"
}

# new_tool CLASS ARGUMENT...: runs one of Kafka's tools against Quipu, as the user `mirror`.
new_tool() {
  limited "${JAVA[@]}" -cp "$cache/kafka/*" "org.apache.kafka.tools.$1" "${@:2}" \
    --bootstrap-server "$new_address" --command-config "$run/new.properties"
}

# change_address CLIENT: the only change that a client gets.
change_address() { sed -i "s/^bootstrap.servers=.*/bootstrap.servers=$new_address/" "$run/$1.conf"; }

lines_in() { wc -l <"$run/$1"; }

# has_grown PROCESS FILE COUNT: true once the file has 300 lines more than COUNT.
has_grown() {
  check_running "$1"
  [ "$(lines_in "$2")" -ge $(($3 + 300)) ]
}

# start_program NAME VERB FILE: starts a program of the shop, and waits until it works.
start_program() {
  local before
  touch "$run/$3"
  before=$(lines_in "$3")
  start "$1" "$cache/py/bin/python" -B "$here/programs/shop.py" "$2" "$run/$1.conf" "$run/$3"
  await "the work of $1" has_grown "$1" "$3" "$before"
}

# Ends a program of the shop, which has to succeed.
stop_program() {
  kill -TERM "${processes[$1]}"
  finish "$1"
}

# Prints how the cluster at ADDRESS decides the requests of the shop's users.
decisions_at() {
  local user action topic password
  while read -r user action topic password; do
    write_login attempt "$1" "$user" SCRAM-SHA-512 "$password"
    printf '%-8s %-6s %-9s %-17s' "$user" "$action" "$topic" "${password:+(wrong password)}"
    limited "$cache/py/bin/python" -B "$here/programs/shop.py" try "$run/attempt.conf" "$action" "$topic"
  done <<'END'
analyst read prices
analyst read salaries
analyst write prices
shop write visits
shop read orders
shop write visits guessed
END
}

# Prints the records of a topic in the order of their partitions. Offsets are left out, because the copy has others.
records_of() { read_topic "$1" -f '%p %T %k %s\n' | sort -s -n -k 1,1; }

at_kafka() { brokers=$old_back_door kcat_settings=/dev/null "$@"; }

is_copied() { cmp <(at_kafka records_of "$1") <(records_of "$1"); }

has_group_offsets() { [ "$(group_offsets | wc -l)" -eq 3 ]; }

# Prints the partitions for which the group has an offset in Quipu.
group_offsets() { new_tool consumer.group.ConsumerGroupCommand --describe --group billing | grep -E 'orders +[0-9] +[0-9]'; }

open_the_shop() {
  step "The shop runs on Apache Kafka"
  cat >"$run/apache.properties" <<'END'
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:mirror
sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512
listener.name.client.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.client.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
END
  tls=false apache_protocol=SASL_PLAINTEXT start_apache
  shop set-up "$old_back_door"
  write_administrator old "$old_address"
  write_administrator new "$new_address"
  say "five topics, with these settings:"
  shop settings "$run/old.conf" | tee "$run/old-settings" | indent
  say "four users with passwords, and six ACLs:"
  decisions_at "$old_address" | tee "$run/old-decisions" | indent
  same "the decisions" "$(grep -oE '(allowed|denied|no login)$' "$run/old-decisions" | paste -s -d ,)" \
    'allowed,denied,denied,allowed,denied,no login' >/dev/null

  write_login shop "$old_address" shop SCRAM-SHA-512
  write_login billing "$old_address" billing SCRAM-SHA-256
  start_program shop send sent
  start_program billing bill billed
  say "the shop sends orders, and the group \"billing\" reads them"
}

copy_users() {
  step "Copy the users, without knowing their passwords"
  local files=("$run"/apache/__cluster_metadata-0/*.{checkpoint,log})
  limited "${JAVA[@]}" -cp "$cache/kafka/*" org.apache.kafka.tools.DumpLogSegments --cluster-metadata-decoder \
    --files "$(IFS=,; echo "${files[*]}")" | "$quipu" user import - 2>&1 | indent
  "$quipu" access grant mirror administer '*' 2>&1 | indent
}

start_mirror() {
  step "Let MirrorMaker 2 copy topics, settings, records and offsets"
  sed -n '/^# mirror.properties/,/^`/p' "$here/../../docs/operate/migration.md" |
    sed -e '$d' -e "s/kafka-1:9092/$old_address/" -e "s/quipu-1:9092/$new_address/" -e 's/…/mirror-password/' \
      >"$run/mirror.properties"
  printf '%s\n' plugin.discovery=service_load offset.flush.interval.ms=1000 \
    {sync.group.offsets,emit.checkpoints,refresh.groups}.interval.seconds=1 \
    sync.topic.{acls,configs}.interval.seconds=3 >>"$run/mirror.properties"
  start mirror "${JAVA[@]}" -cp "$cache/apps/*" org.apache.kafka.connect.mirror.MirrorMaker \
    "$run/mirror.properties" --clusters new

  local topic
  for topic in "${TOPICS[@]}"; do await "the first records of $topic" has_records "$topic" 1; done
  same "replicas of each partition, where MirrorMaker has asked for two" \
    "$(kc -L -t orders | grep -oP 'replicas: \K[\d,]*\d' | awk -F , '{ print NF }' | paste -s -d ' ')" '3 3 3'
  await "MirrorMaker's copy of the DENY" has_copied_the_denial
  say "MirrorMaker has copied the ACLs for reading topics, with the DENY"
}

has_copied_the_denial() { new_tool AclCommand --list --topic salaries | grep 'User:analyst.*READ.*DENY'; }

copy_acls() {
  step "Copy the ACLs that MirrorMaker leaves out"
  same "CopyAcls.java" "$(limited "${JAVA[@]}" -cp "$cache/kafka/*" "$here/../../scripts/CopyAcls.java" \
    "$run/old.properties" "$run/new.properties")" '6 ACLs copied, 0 refused'
}

move_consumers() {
  step "Move the consumers"
  stop_program billing
  billed_on_kafka=$(lines_in billed)
  say "billing has stopped after $billed_on_kafka orders"
  await "the group's offsets" has_group_offsets
  say "MirrorMaker has translated the group's offsets"
  change_address billing
  start_program billing bill billed
  say "billing continues at $new_address, with its password. The shop still sends to Apache Kafka"
}

move_producers() {
  step "Move the producers"
  stop_program shop
  say "the shop has stopped after $(lines_in sent) orders"
  local topic
  for topic in "${TOPICS[@]}"; do
    await "the last records of $topic" is_copied "$topic"
    say "both clusters have the same keys, values and timestamps in $topic: $(records_of "$topic" | wc -l)"
  done
  check_running mirror
  stop mirror
  new_tool ConfigCommand --alter --topic visits --add-config message.timestamp.type=LogAppendTime >/dev/null
  say "MirrorMaker has stopped, and visits has LogAppendTime again"
  stop apache KILL
  change_address shop
  start_program shop send sent
  say "Apache Kafka is off. The shop continues at $new_address, with its password"
}

verify() {
  step "Verify"
  shop settings "$run/new.conf" | diff "$run/old-settings" - || fail "the topics have other settings"
  say "all topics have the settings that they had"
  local began_ms=$((EPOCHSECONDS * 1000)) newest_visit
  decisions_at "$new_address" | diff "$run/old-decisions" - || fail "the users have other permissions"
  say "the same requests are allowed and denied"
  newest_visit=$(read_topic visits -f '%T\n' | sort -n | tail -n 1)
  [ "$newest_visit" -ge "$began_ms" ] || fail "a new visit lacks the time of its append"
  say "a new visit has the time of its append"

  stop_program shop
  await "the last orders" has_received_all cat "$run/billed"
  stop_program billing
  count_differences "$run/sent" "$run/billed"
  [ "$foreign" -eq 0 ] || fail "billing has read $foreign orders that were never sent"
  # A group without its offsets would have read everything again.
  [ "$doubled" -lt "$billed_on_kafka" ] || fail "billing has begun again at the first order"
  cmp <(sort -n "$run/sent") <(read_topic orders | sort -n) || fail "the topic lacks an order, or has one twice"
  say "$(sent) orders were acknowledged, and the topic has each one once"
  say "billing has missed $missing of them, and has read $doubled twice"
}

main() {
  [ "$broker_kind" = quipu ] || return 0
  open_the_shop
  copy_users
  start_mirror
  copy_acls
  move_consumers
  move_producers
  verify
}
