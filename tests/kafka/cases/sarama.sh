# shellcheck shell=bash
# Sarama, the client of Filebeat: a new topic, an idempotent producer, a consumer group and its offset.
needs=(go-clients)

sarama() { "$cache/bin/sarama-client" "$1" "$brokers" numbers; }
produce() { feed | sarama produce; }
consume() { sarama consume >"$run/consumed"; }
has_committed_all() { [ "$(sarama committed)" = "$(sent)" ]; }

main() {
  sarama create
  start consumer consume
  start producer produce
  let_flow numbers has_lines "$run/consumed"
  exactly_once "the topic" read_topic numbers
  at_least_once "the consumer" cat "$run/consumed"
  await "the group's offset" has_committed_all
}
