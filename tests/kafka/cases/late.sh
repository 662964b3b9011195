# shellcheck shell=bash
# A leader neither gives up on a batch nor refuses one because its followers are late. A producer without idempotence would
# store the batch twice, or behind a later one.
needs=(kafka)

LATE_SECONDS=3

# Further batches arrive while the followers are late. librdkafka retries a refused one, and tells that only in its debug log.
# The batches are small, so that they soon exceed the entries in flight, and wait in the log's queue.
produce() { feed | kc -P -t orders -X enable.idempotence=false -X batch.num.messages=10 -d msg; }

main() {
  local followers
  if [ "$broker_kind" = apache ]; then
    say "not tested: one broker has no followers"
    return
  fi
  create_topic orders
  start producer produce
  await "the first records" has_records orders 1000
  await "a leader of orders" find_leader orders
  followers=("${processes[node-$((leader % 3 + 1))]}" "${processes[node-$(((leader + 1) % 3 + 1))]}")

  kill -STOP "${followers[@]}"
  sleep "$LATE_SECONDS"
  kill -CONT "${followers[@]}"

  end_feed
  exactly_once "the topic orders" read_topic orders
  grep -q 'message(s) .* delivered' "$run/kcat.log" || fail "the debug log does not report the outcomes of batches"
  same "batches with an error" "$(grep -c 'encountered error' "$run/kcat.log" || true)" 0
}
