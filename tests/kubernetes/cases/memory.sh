# shellcheck shell=bash
# Nodes with a limit of 256 MiB serve 24 producers and 24 consumers of 200 partitions, as fast as they can.
# Halfway, one Pod is deleted, so that it has to catch up under that load. No Pod is killed.

CLIENTS=${CLIENTS:-24}
PARTITIONS=200

produce() { while cat lines; do :; done | kafka -P -E -m 120 -t big -X sticky.partitioning.linger.ms=0 -X queue.buffering.max.kbytes=16384 -X message.timeout.ms=0; }

# consume NUMBER: writes one byte for each record to a file. kcat ends if it has to look up an offset while the name of
# that partition's Pod does not resolve, so it is started again.
consume() {
  while true; do
    kafka -C -E -u -m 120 -t big -o beginning -X auto.offset.reset=earliest -X queued.max.messages.kbytes=8192 -f . >>"received-$1" || true
  done
}

# Prints the anonymous memory of each node every second, in KiB.
watch_memory() {
  local process
  while sleep 1; do
    for process in $(pgrep --full '^/quipu serve'); do awk '/^RssAnon/ { print $2 }' "/proc/$process/status" 2>/dev/null || true; done
  done
}

end_offset_sum() { quipu topic describe big --json | grep -o '"end":[0-9]*' | awk -F: '{ sum += $2 } END { print sum }'; }

main() {
  local number halfway half=$((${MINUTES:-5} * 30))
  install_release --set resources.requests.memory=256Mi,resources.limits.memory=256Mi
  settles 3
  quipu topic create big --partitions $PARTITIONS --retention-bytes 8MB >/dev/null
  head --bytes 6MB /dev/urandom | base64 --wrap 10000 >lines

  start memory watch_memory
  for ((number = 1; number <= CLIENTS; number++)); do
    start "producer-$number" produce
    start "consumer-$number" consume "$number"
  done
  sleep $half
  same "kills in the first half" "$(restarts)" "0 0 0"
  halfway=$(end_offset_sum)
  kubectl delete pod "$release-2" --grace-period 1 >/dev/null
  sleep $half
  for ((number = 1; number <= CLIENTS; number++)); do
    ! has_ended "producer-$number" || fail "a producer has ended: $(tail -n 3 "producer-$number.log")"
    [ -s "received-$number" ] || fail "a consumer has received nothing: $(tail -n 3 "consumer-$number.log")"
    stop "producer-$number" KILL
    stop "consumer-$number" KILL
  done

  settles 3
  say "most anonymous memory of a node: $(($(sort --numeric-sort memory.log | tail -n 1) / 1024)) MiB"
  same "kills" "$(restarts)" "0 0 0"
  say "records that the consumers have received: $(cat received-* | wc --bytes)"
  say "records of 10 kB: $halfway after the first half, and $(end_offset_sum) in the end"
  [ "$halfway" -gt 0 ] && [ "$(end_offset_sum)" -gt "$halfway" ] || fail "the appends have stopped"
}
