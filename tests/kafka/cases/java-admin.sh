# shellcheck shell=bash
# Kafka's administration tools. In the variant :kill, earlier changes have to survive, and later ones to succeed.
needs=(kafka)

# step PATTERN COMMAND...: checks the output too, since several tools exit with 0 after an error.
step() {
  if { "${@:2}" && echo finished; } >"$run/step.log" 2>&1 &&
    grep -qE -- "$1" "$run/step.log" && ! grep -qE '^[^[].*Exception|^Exception|^Error' "$run/step.log"; then
    say "${*:2}"
  else
    say "FAILED: ${*:2}: expected \"$1\" in: $(head -n 15 "$run/step.log")"
    failed_steps=$((failed_steps + 1))
  fi
}

topics() { tool TopicCommand --topic orders "$@"; }
configs() { tool ConfigCommand --entity-type topics --entity-name orders "$@"; }
groups() { tool consumer.group.ConsumerGroupCommand --timeout 30000 "$@"; }

main() {
  local failed_steps=0
  step Created topics --create
  step Completed configs --alter --add-config retention.ms=3600000
  step orders-0 tool LogDirsCommand --describe
  step 'All configs for broker' tool ConfigCommand --entity-type brokers --entity-name 1 --describe --all
  step Completed configs --alter --add-config max.message.bytes=104857600,message.format.version=3.0-IV1
  step max.message.bytes=104857600 tool ConfigCommand --entity-type topics --describe
  step Completed tool ConfigCommand --entity-type broker-loggers --entity-name 1 --alter --add-config quipu_state=WARN
  step quipu_state=WARN tool ConfigCommand --entity-type broker-loggers --entity-name 1 --describe

  start producer feed_topic orders
  await "the first records" has_records orders 100
  step 'orders +0 +100' groups --reset-offsets --group billing --topic orders --to-offset 100 --execute
  let_flow orders
  exactly_once "the topic" read_topic orders

  step retention.ms=3600000 configs --describe
  step billing groups --list
  step " 100 +$(sent) +$(($(sent) - 100)) " groups --describe --group billing
  same "records after the group's offset" "$(read_in_group billing orders | wc -l)" $(($(sent) - 100))
  step successful groups --delete --group billing
  step "orders:0:$(sent)" tool GetOffsetShell --topic orders
  echo '{"version": 1, "partitions": [{"topic": "orders", "partition": 0, "offset": 50}]}' >"$run/delete.json"
  step 'low_watermark: 50' tool DeleteRecordsCommand --offset-json-file "$run/delete.json"
  # A new partition needs three nodes.
  if ! $kill; then
    step finished topics --alter --partitions 2
    step "PartitionCount: 2\sReplicationFactor: $replicas" topics --describe
  fi
  step 'Cluster ID' tool ClusterTool cluster-id
  step finished topics --delete
  same "failed steps" "$failed_steps" 0
}
