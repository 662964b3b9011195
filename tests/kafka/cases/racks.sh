# shellcheck shell=bash
# With a consumer of Java and one of librdkafka in each of three zones, at least 95 % of the bytes stay in their zone.
# The variant :kill also kills a node, and erases its disk. Its zone's consumers read from the others until it is rebuilt.
needs=(kafka)
has_zones=true

MIN_PERCENT=95
CONSUMERS=({java,librdkafka}-{1,2,3})

# Each record has its number as the key, so that all partitions get some.
produce() { feed | sed -u 's/.*/&:&/' | kc -P -t orders -K : -X enable.idempotence=true; }

consume_with_librdkafka() { kc -C -u -t orders -o beginning -X client.rack="zone-$1" >"$run/librdkafka-$1.out"; }

# fetched_bytes same|other: prints the sum of the metric over the nodes that run.
fetched_bytes() {
  local node
  for node in 1 2 3; do
    [ -z "${processes[node-$node]:-}" ] || http "http://127.0.0.1:$((PORT + 5 + node))/metrics"
  done | awk -v series="quipu_kafka_fetched_bytes_total{zone=\"$1\"}" '$1 == series { sum += $2 } END { print sum + 0 }'
}

# Waits until each consumer has more records than were sent so far.
await_progress() {
  local consumer count=$(($(sent) + 2000))
  for consumer in "${CONSUMERS[@]}"; do await "$count records at $consumer" has_lines "$run/$consumer.out" "$count"; done
}

# is_local SAME OTHER: prints the share of the bytes that have stayed in their zone since the metric had these values.
is_local() {
  local same=$(($(fetched_bytes same) - $1)) other=$(($(fetched_bytes other) - $2))
  say "$same bytes from the consumer's own zone, and $other from others"
  [ "$same" -gt 0 ] && [ $((100 * same)) -ge $((MIN_PERCENT * (same + other))) ]
}

is_local_from_now_on() {
  local same other
  same=$(fetched_bytes same) other=$(fetched_bytes other)
  await_progress
  is_local "$same" "$other"
}

# A follower leaves it to the leader to refuse an offset. kcat's old librdkafka goes back only if it is referred there.
check_return_to_the_leader() {
  local follower
  create_topic trimmed
  echo first | kc -P -t trimmed
  await "a leader" find_leader trimmed
  follower=$((leader % 3 + 1))
  start slow consume_trimmed "$follower"
  await "the first record" grep first "$run/trimmed.out"
  kill -STOP -- "-${processes[slow]}"
  # The request that is in flight may get the first of these records.
  echo second | kc -P -t trimmed
  echo third | kc -P -t trimmed
  echo last | kc -P -t trimmed
  "$quipu" log trim trimmed/0 --to 3 >"$run/trim.log"
  kill -CONT -- "-${processes[slow]}"
  await "the record after the trim" grep last "$run/trimmed.out"
  # A change of the leader would also have brought the consumer back.
  grep -q "migrating from broker $follower to $leader (leader is $leader): preferred" "$run/kcat.log" ||
    fail "node $follower has not referred the consumer back"
  say "a consumer at a follower has continued after a trim"
  stop slow
}

consume_trimmed() {
  kc -C -u -d topic -t trimmed -o beginning -X client.rack="zone-$1" -X auto.offset.reset=earliest >"$run/trimmed.out"
}

main() {
  local zone consumer
  if [ "$broker_kind" = apache ]; then
    say "not tested: one broker has no followers"
    return
  fi
  create_topic orders 3
  touch "$run/sent"
  start producer produce
  start java "${JAVA[@]}" -cp "$cache/kafka/*" "$here/programs/Racks.java" "$brokers" orders "$run"
  for zone in 1 2 3; do start "librdkafka-$zone" consume_with_librdkafka "$zone"; done
  await "the first records" has_lines "$run/java-1.out" 1
  await_progress
  is_local 0 0 || fail "less than $MIN_PERCENT % of the bytes have stayed in their zone"

  if $kill; then
    say "kill -9 of node 3"
    stop node-3 KILL
    await_progress
    say "all consumers have continued"
    rm -rf "$run/node-3"
    start_node 3
    await "three nodes" "$quipu" status --check
    await "the return of the consumers to node 3" is_local_from_now_on
    tail -n 1 "$run/last-attempt"
  fi

  end_feed
  for consumer in "${CONSUMERS[@]}"; do exactly_once "$consumer" sort -n "$run/$consumer.out"; done
  check_return_to_the_leader
}
