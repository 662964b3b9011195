# shellcheck shell=bash
# A stream of numbers that spans the loss of a leader, and checks of its copies.

# Prints 1, 2, 3, … at up to 1,000 lines a second, until `end_feed`. Keeps a copy in $run/sent.
feed() {
  local number=0 idle
  # Reading this pipe pauses without starting a process.
  exec {idle}<> <(:)
  until [ -e "$run/feed-ends" ]; do
    printf '%d\n' $((++number)) $((++number)) $((++number))
    read -r -t "0.0$((kills > 0))3" -u "$idle" || true
  done | tee "$run/sent"
}

feed_file() { feed >>"$1"; }

feed_topic() { feed | PATIENCE=$((PATIENCE * (1 + kills))) kc -P -t "$1" -X enable.idempotence=true; }

sent() { wc -l <"$run/sent"; }

# Ends the feed, and waits for the process `producer` that runs it.
end_feed() {
  touch "$run/feed-ends"
  finish producer
}

# let_flow TOPIC [COMMAND...]: lets the feed run, kills the topic's leader in the variant :kill, and ends the feed.
#
# `COMMAND COUNT` succeeds once that many records have reached their destination (default: the topic).
# Records arrive before the kill, and more records arrive than had been sent until then. So it is mid-stream.
let_flow() {
  local topic=$1
  shift
  [ $# -gt 0 ] || set -- has_records "$topic"
  await "the first records" "$@" 1000
  if $kill; then
    check_running producer
    kill_leader "$topic"
    await "records from after the kill" "$@" $(($(sent) + 1000))
  fi
  end_feed
}

# kill_often PROCESS TOPIC: in the variant :kills, kills a node and then the process, each while its output grows.
kill_often() {
  local round node
  for ((round = 1; round <= kills; round++)); do
    node=$((1 + RANDOM % 3))
    await_growth "$2"
    stop "node-$node" KILL
    await_growth "$2"
    stop "$1" KILL
    start_node "$node"
    "start_$1"
    await "three nodes" "$quipu" status --check
    say "kill -9 of node $node and of $1 ($round of $kills)"
  done
}

await_growth() { await "new records in $1" has_records "$1" $(($(read_topic "$1" -f '.\n' | wc -l) + 1)); }

# has_lines FILE COUNT
has_lines() { [ "$(sort -u "$1" | wc -l)" -ge "$2" ]; }

# count_differences EXPECTED ACTUAL: sets $missing, $doubled and $foreign to numbers of lines.
count_differences() {
  missing=$(comm -23 <(sort "$1") <(sort "$2") | wc -l)
  foreign=$(comm -13 <(sort -u "$1") <(sort -u "$2") | wc -l)
  doubled=$(($(comm -13 <(sort "$1") <(sort "$2") | wc -l) - foreign))
}

# Saves the output of a command in $run/received, and succeeds if it has all that was sent.
has_received_all() {
  "$@" >"$run/received" || return
  count_differences "$run/sent" "$run/received"
  echo "$missing of $(sent) are missing."
  [ "$missing" -eq 0 ]
}

# at_least_once PLACE COMMAND...: the command has to print all that was sent. Only a kill permits duplicates.
at_least_once() {
  await "all records in $1" has_received_all "${@:2}"
  say "$1: $(sent) records, $missing missing, $doubled doubled"
  [ "$foreign" -eq 0 ] || fail "$1 has $foreign records that were never sent"
  $kill || [ "$doubled" -eq 0 ] || fail "$1 has duplicates without a fault"
}

# exactly_once PLACE COMMAND...: the command has to print all that was sent, once and in order.
exactly_once() {
  at_least_once "$@"
  cmp "$run/sent" "$run/received" || fail "$1 has duplicates, or another order"
}
