# shellcheck shell=bash
# A leader does not give up on a batch because its followers are late. A producer without idempotence would store it twice.
needs=(kafka)

LATE_SECONDS=3

# With one request in flight, a refused batch keeps its place.
produce() { feed | kc -P -t orders -X enable.idempotence=false -X max.in.flight=1; }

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
}
