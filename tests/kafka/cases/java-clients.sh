# shellcheck shell=bash
# Kafka's own producers and consumers: the console, verifiable and performance tools.
needs=(kafka)

# The console producer overrides the client's default, and would give up after three retries.
produce() {
  feed | tool ConsoleProducer --topic numbers \
    --command-property={enable.idempotence=true,acks=all,retries=2147483647,linger.ms=1}
}

consume() { tool consumer.ConsoleConsumer --topic numbers --group followers --from-beginning >"$run/consumed"; }

check_tools() {
  create_topic events 3
  tool VerifiableProducer --topic events --max-messages 1000 --acks -1 >"$run/produced.json"
  same "verifiable producer" "$(grep -c producer_send_success "$run/produced.json")" 1000
  tool VerifiableConsumer --topic events --group-id verifiers --max-messages 1000 --verbose >"$run/consumed.json"
  same "verifiable consumer" "$(grep -c record_data "$run/consumed.json")" 1000
  tool ProducerPerformance --topic events --num-records 20000 --record-size 100 --throughput -1 >"$run/performance.log"
  tool ConsumerPerformance --topic events --num-records 21000 --timeout 60000 >>"$run/performance.log"
  same "performance tools" "$(awk -F ', ' 'END { print $5 }' "$run/performance.log")" 21000
}

main() {
  if ! $kill; then check_tools; fi
  create_topic numbers
  start consumer consume
  start producer produce
  let_flow numbers has_lines "$run/consumed"
  exactly_once "the topic" read_topic numbers
  at_least_once "the consumer" cat "$run/consumed"
}
