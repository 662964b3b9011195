# shellcheck shell=bash
# A group changes to `group.protocol=consumer` and back while records flow. Its members are replaced one by one, and no
# record may be lost or read twice. The first classic members are eager, and the last ones cooperative.
needs=(kafka)

# With a trap, the shell waits for its program after SIGTERM. So a member has time to commit, and to leave its group.
finish_on_stop() { trap : TERM; }

# java_member NAME SETTING...
java_member() {
  local name=$1
  shift
  finish_on_stop
  tool consumer.ConsoleConsumer --topic numbers --group movers --from-beginning \
    --command-property=client.id="$name" "${@/#/--command-property=}" >"$run/$name.out"
}

# kcat_member NAME ASSIGNOR
kcat_member() {
  finish_on_stop
  PATIENCE=$((3 * PATIENCE)) kc -u -G movers -X auto.offset.reset=earliest -X client.id="$1" \
    -X partition.assignment.strategy="$2" numbers >"$run/$1.out"
}

consumed() { cat "$run"/*.out; }

# Waits until each of these members has read further records.
await_reading() {
  local name
  for name; do
    touch "$run/$name.out"
    await "records for $name" has_lines "$run/$name.out" $(($(wc -l <"$run/$name.out") + 50))
  done
}

type_of_group() { tool GroupsCommand --list | awk '$1 == "movers" { print $2 }'; }

main() {
  create_topic numbers 6
  PATIENCE=$((3 * PATIENCE)) start producer feed_topic numbers
  start eager-java java_member eager-java group.protocol=classic
  start eager-kcat kcat_member eager-kcat range
  await_reading eager-java eager-kcat

  start new java_member new group.protocol=consumer
  await_reading new eager-java eager-kcat
  same "the group with both protocols" "$(type_of_group)" Consumer
  if $kill; then kill_leader numbers; fi
  stop eager-java
  stop eager-kcat
  await_reading new

  start cooperative-java java_member cooperative-java group.protocol=classic \
    partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor
  start cooperative-kcat kcat_member cooperative-kcat cooperative-sticky
  await_reading cooperative-java cooperative-kcat new
  stop new
  await_reading cooperative-java cooperative-kcat
  same "the group after the last new member has left" "$(type_of_group)" Classic

  end_feed
  at_least_once "the group" consumed
}
