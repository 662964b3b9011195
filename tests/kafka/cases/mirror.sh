# shellcheck shell=bash
# MirrorMaker 2 copies a topic, its ACLs and a group's offset from Apache Kafka.
needs=(kafka apps)
. "$here/lib/connect.sh"

# Quipu has ACLs only with certificates. The source has no logins.
[ "${broker_kind:-}" != quipu ] || tls=true

at_source() { brokers=$apache_broker broker_kind=apache kcat_settings=/dev/null java_settings=/dev/null "$@"; }

start_source() {
  printf '%s\n' authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer \
    super.users=User:ANONYMOUS >"$run/apache.properties"
  tls=false start_apache
  "$quipu" user create reader --secret-out "$run/reader.secret" >>"$run/users.log" 2>&1
  at_source tool AclCommand --add --topic numbers --allow-principal User:reader --operation Read --operation Write >/dev/null
  at_source tool AclCommand --add --topic numbers --deny-principal User:reader --operation Delete >/dev/null
}

# MirrorMaker leaves out ALLOW WRITE.
has_acls() {
  tool AclCommand --list --topic old.numbers | grep -oP 'User:reader.*operation=\K\w+, permissionType=\w+' | sort |
    diff - <(printf '%s\n' 'DELETE, permissionType=DENY' 'READ, permissionType=ALLOW')
}

has_group_offset() {
  tool consumer.group.ConsumerGroupCommand --describe --group billing | grep -E 'old.numbers +0 +[1-9]'
}

main() {
  [ "$broker_kind" = apache ] || start_source
  at_source create_topic numbers
  printf '%s\n' clusters=old,new "old.bootstrap.servers=$apache_broker" "new.bootstrap.servers=$brokers" \
    'old->new.'{enabled=true,topics=numbers,groups=billing} 'new->old.emit.heartbeats.enabled=false' \
    "${NO_DUPLICATES[@]/#/new.}" plugin.discovery=service_load \
    sync.group.offsets.enabled=true offset.lag.max=0 offset-syncs.topic.location=target offset.flush.interval.ms=1000 \
    {sync.group.offsets,emit.checkpoints,refresh.groups,sync.topic.{configs,acls}}.interval.seconds=2 \
    {,{checkpoints,heartbeats,offset-syncs}.topic.,{offset,status,config}.storage.}replication.factor="$replicas" \
    >"$run/mirror.properties"
  sed 's/^/new./' "$run/client.properties" >>"$run/mirror.properties"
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

  [ "$broker_kind" = quipu ] || return 0
  await "the copy of the ACLs" has_acls
  say "the copy has the topic's ACLs"
}
