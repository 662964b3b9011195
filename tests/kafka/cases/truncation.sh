# shellcheck shell=bash
# Consumers of Java and librdkafka keep running while `quipu recover` loses records that they have read. Those with a
# policy for resets go back to the first lost offset, and the others report it.
needs=(kafka confluent-kafka)

CONSUMERS=({java,librdkafka}-{resets,reports})

append() { printf '%s\n' "$@" | kc -P -t orders; }

# consume_with_librdkafka NAME POLICY
consume_with_librdkafka() {
  "$cache/py/bin/python" -B "$here/programs/truncation.py" "$brokers" orders "$2" >"$run/librdkafka-$1.out"
}

# signal_consumers SIGNAL
signal_consumers() {
  local name
  for name in java librdkafka-{resets,reports}; do kill "-$1" -- "-${processes[$name]}"; done
}

# expect CONSUMER LINE...
expect() {
  await "$(($# - 1)) lines of $1" has_lines "$run/$1.out" $(($# - 1))
  same "$1" "$(xargs <"$run/$1.out")" "${*:2}"
}

# Leaves a copy of the cluster that gets no further records.
keep_a_copy() {
  await "the records on node 1" "$quipu" read orders/0 --replica 1 --at-least 3 --max-records 1
  stop node-1
}

continue_from_the_copy() {
  local node
  for node in 2 3; do
    stop "node-$node" KILL
    rm -rf "$run/node-$node"
  done
  "$quipu" recover --accept-data-loss --node-id 1 --peers "$peers" --data-dir "$run/node-1" \
    --set journal.segment_bytes=16777216 >"$run/recover.log" 2>&1 || fail "$(<"$run/recover.log")"
  for node in 1 2 3; do start_node "$node"; done
  await "three nodes" "$quipu" status --check
}

main() {
  local client consumer
  if [ "$broker_kind" = apache ]; then
    say "not tested: only Quipu has this command"
    return
  fi
  create_topic orders
  append kept-{1,2,3}
  start java "${JAVA[@]}" -cp "$cache/kafka/*" "$here/programs/Truncation.java" "$brokers" orders "$run"
  start librdkafka-resets consume_with_librdkafka resets latest
  start librdkafka-reports consume_with_librdkafka reports error
  for consumer in "${CONSUMERS[@]}"; do expect "$consumer" kept-{1,2,3}; done

  keep_a_copy
  append lost-{1,2}
  for consumer in "${CONSUMERS[@]}"; do expect "$consumer" kept-{1,2,3} lost-{1,2}; done

  # The log grows past the consumers' position while they are frozen. So only the epoch can show them the loss.
  signal_consumers STOP
  continue_from_the_copy
  append new-{1,2,3}
  signal_consumers CONT
  for client in java librdkafka; do
    expect "$client-resets" kept-{1,2,3} lost-{1,2} new-{1,2,3}
    expect "$client-reports" kept-{1,2,3} lost-{1,2} truncated-at-3
  done
}
