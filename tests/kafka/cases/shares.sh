# shellcheck shell=bash
# Share groups: the consumers of Java and librdkafka, dead letters, and the tools for settings and offsets.
needs=(kafka confluent-kafka)
auto_create=false

JOBS=200

set_on_group() { tool ConfigCommand --alter --entity-type groups --entity-name "$1" --add-config "$2" >"$run/configs.log"; }
share_groups() { tool consumer.group.ShareGroupCommand "$@"; }

# work GROUP MODE
work() {
  limited "${JAVA[@]}" -cp "$cache/kafka/*" "$here/programs/Shares.java" "$brokers" "$1" jobs $JOBS "$2" 2>"$run/java.log" ||
    fail "$(tail -n 20 "$run/java.log")"
}

# Prints the sums of a group's offsets and lags.
progress() { share_groups --describe --group "$1" | awk '$2 == "jobs" { offsets += $4; lag += $5 } END { print offsets, lag }'; }

check_consumers() {
  local dead_letters=errors.deadletterqueue.topic.name=dlq.jobs,errors.deadletterqueue.copy.record.enable=true
  local expected="$JOBS finished, $((JOBS / 10)) released, 1 renewed"
  tool TopicCommand --create --topic dlq.jobs --config errors.deadletterqueue.group.enable=true >"$run/topic.log" 2>&1
  set_on_group workers "share.auto.offset.reset=earliest,$dead_letters"
  same "Java's consumer" "$(work workers batch_optimized)" "$expected"
  await "the dead letter" has_records dlq.jobs 1
  same "dead letters" "$(read_topic dlq.jobs)" 7
  same "offsets and lag" "$(progress workers)" "$JOBS 0"

  share_groups --reset-offsets --group limited --topic jobs --to-earliest --execute >"$run/reset.log"
  same "Java's consumer with a limit of records" "$(work limited record_limit)" "$expected"

  share_groups --reset-offsets --group workers --all-topics --to-earliest --execute >"$run/reset.log"
  limited "$cache/py/bin/python" "$here/programs/share_consumer.py" "$brokers" workers jobs $JOBS >"$run/python"
  same "librdkafka's consumer" "$(sort -n "$run/python" | cksum)" "$(seq $JOBS | cksum)"
}

check_tools() {
  same "groups" "$(share_groups --list | sort | xargs)" "limited workers"
  tool ConfigCommand --describe --entity-type groups --entity-name workers >"$run/configs.log"
  same "settings" "$(grep -oP '^ +\Kshare.auto.offset.reset=\w+' "$run/configs.log")" share.auto.offset.reset=earliest
  if [ "$broker_kind" = quipu ]; then
    same "quipu group list" "$("$quipu" group list | awk '$1 == "workers" { print $2, $5, $6 }')" "share 3 0"
  fi
  share_groups --delete-offsets --group limited --topic jobs | grep -q Successful || fail "the offsets are not deleted"
  share_groups --delete --group limited --group workers | grep -q "was successful" || fail "the groups are not deleted"
  if [ "$broker_kind" = quipu ]; then same "remaining queues" "$("$quipu" queue list jobs/0 --json)" ""; fi
}

produce() { feed | kc -P -t numbers -X enable.idempotence=true; }
consume() { tool consumer.ConsoleShareConsumer --topic numbers --group followers >"$run/consumed"; }

main() {
  if ! $kill; then
    create_topic jobs 3
    seq $JOBS | kc -P -t jobs -X sticky.partitioning.linger.ms=0
    check_consumers
    check_tools
  fi
  create_topic numbers
  # The records that a killed leader has sent last stay locked for this time.
  set_on_group followers share.auto.offset.reset=earliest,share.record.lock.duration.ms=15000
  start consumer consume
  start producer produce
  let_flow numbers has_lines "$run/consumed"
  at_least_once "the console's share consumer" cat "$run/consumed"
}
