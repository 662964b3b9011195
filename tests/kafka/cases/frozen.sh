# shellcheck shell=bash
# With the settings that docs/build/kafka-clients.md recommends, producers leave a leader that stays frozen.
needs=(kafka)

JAVA_SETTINGS=(request.timeout.ms=2000 socket.connection.setup.timeout.ms=2000)
LIBRDKAFKA_SETTINGS=(socket.timeout.ms=2000 socket.connection.setup.timeout.ms=2000)
# Longest pause, in seconds. With its defaults, Java waits for 30 s and librdkafka for 60 s.
MAX_PAUSE=25

# The console producer overrides the client's defaults: it would give up after three retries, and has a timeout of 1.5 s.
produce_with_java() {
  feed | tool ConsoleProducer --topic java "${JAVA_SETTINGS[@]/#/--command-property=}" \
    --command-property={enable.idempotence=true,acks=all,retries=2147483647,linger.ms=1}
}

produce_with_librdkafka() { feed | kc -P -t librdkafka -X enable.idempotence=true "${LIBRDKAFKA_SETTINGS[@]/#/-X}"; }

milliseconds() { date +%s%3N; }

# await_record NODE TOPIC OFFSET: waits for a record in that node's replica.
await_record() {
  QUIPU_BOOTSTRAP=127.0.0.1:$((PORT + $1)) timeout --foreground "$MAX_PAUSE" \
    "$quipu" read "$2/0" --replica "$1" --at-least $(($3 + 1)) --wait 60s --max-records 1 >"$run/record" 2>&1
}

# check_client CLIENT: the client's topic has the same name.
check_client() {
  local client=$1 frozen frozen_at follower
  create_topic "$client"
  rm -f "$run/feed-ends"
  start producer "produce_with_$client"
  await "the first records" has_records "$client" 1000
  await "a leader of $client" find_leader "$client"
  frozen=$leader
  follower=$((frozen % 3 + 1))

  kill -STOP "${processes[node-$frozen]}"
  frozen_at=$(milliseconds)
  # The feed has not printed this record yet, so the frozen node cannot have replicated it.
  await_record "$follower" "$client" $(($(sent) + 100)) ||
    fail "$client has not continued within $MAX_PAUSE s while node $frozen was frozen. $(<"$run/record")"
  say "$client has continued $(($(milliseconds) - frozen_at)) ms after node $frozen was frozen"

  kill -CONT "${processes[node-$frozen]}"
  end_feed
  exactly_once "the topic $client" read_topic "$client"
  await "three nodes" "$quipu" status --check
}

main() {
  local setting
  if [ "$broker_kind" = apache ]; then
    say "not tested: one broker cannot be replaced"
    return
  fi
  for setting in "${JAVA_SETTINGS[@]}" "${LIBRDKAFKA_SETTINGS[@]}"; do
    grep -qF "$setting" "$here/../../docs/build/kafka-clients.md" || fail "docs/build/kafka-clients.md does not recommend $setting"
  done
  check_client java
  check_client librdkafka
}
