# shellcheck shell=bash
# Kafka Connect: file -> topic (exactly once) -> file, and a restart of the worker.
needs=(apps)
. "$here/lib/connect.sh"

# has_stored CONNECTOR OFFSET
has_stored() { http "$worker/connectors/$1/offsets" | grep -E "\"(position|kafka_offset)\":$2}"; }

main() {
  touch "$run/input"
  start_worker exactly.once.source.support=enabled
  add_source connector.class=FileStreamSource "file=$run/input" topic=numbers
  start producer feed_file "$run/input"
  await "the topic" topic_exists numbers
  add_connector sink connector.class=FileStreamSink "file=$run/output" topics=numbers consumer.override.isolation.level=read_committed
  let_flow numbers has_lines "$run/output"
  await "the source's offset" has_stored source "$(wc -c <"$run/input")"
  exactly_once "the topic" read_topic numbers
  await "the sink's offset" has_stored sink "$(($(read_topic numbers -f '%o\n' | tail -n 1) + 1))"

  # Only a second start reads the internal topics back, and checks that they are compacted.
  stop worker
  compact_and_lose_a_disk connect-{configs,offsets,status}
  seq -f 'after the restart: %g' 100 | tee -a "$run/sent" >>"$run/input"
  start_worker exactly.once.source.support=enabled
  exactly_once "the topic" read_topic numbers
  at_least_once "the sink's file" cat "$run/output"
}
