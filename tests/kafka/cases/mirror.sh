# shellcheck shell=bash
# MirrorMaker 2 copies a topic and a group's offset from Apache Kafka.
needs=(kafka apps)
. "$here/lib/connect.sh"

at_source() { brokers=$apache_broker broker_kind=apache "$@"; }

has_group_offset() {
  tool consumer.group.ConsumerGroupCommand --describe --group billing | grep -E 'old.numbers +0 +[1-9]'
}

main() {
  [ "$broker_kind" = apache ] || start_apache
  at_source create_topic numbers
  printf '%s\n' clusters=old,new "old.bootstrap.servers=$apache_broker" "new.bootstrap.servers=$brokers" \
    'old->new.'{enabled=true,topics=numbers,groups=billing} 'new->old.emit.heartbeats.enabled=false' \
    "${NO_DUPLICATES[@]/#/new.}" plugin.discovery=service_load \
    sync.group.offsets.enabled=true offset.lag.max=0 offset-syncs.topic.location=target offset.flush.interval.ms=1000 \
    {sync.group.offsets,emit.checkpoints,refresh.groups,sync.topic.configs}.interval.seconds=2 \
    {,{checkpoints,heartbeats,offset-syncs}.topic.,{offset,status,config}.storage.}replication.factor="$replicas" \
    >"$run/mirror.properties"
  start mirror "${JAVA[@]}" -cp "$cache/apps/*" org.apache.kafka.connect.mirror.MirrorMaker \
    "$run/mirror.properties" --clusters new
  await "the copy of the topic" topic_exists old.numbers
  await "the topic of checkpoints" topic_exists old.checkpoints.internal

  start producer at_source feed_topic numbers
  let_flow old.numbers
  exactly_once "the copy" read_topic old.numbers

  at_source read_in_group billing numbers >/dev/null
  await "a checkpoint" has_records old.checkpoints.internal 1
  await "the group's offset" has_group_offset
  say "the group has an offset in the copy"
}
