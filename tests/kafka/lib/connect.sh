# shellcheck shell=bash
# One worker of Kafka Connect in distributed mode.

worker=http://127.0.0.1:$((PORT + 30))

# A worker restarts its tasks after one heartbeat interval without a coordinator, and a restarted source repeats
# records. With a long interval and idempotence, which is off by default, only a broker can cause a duplicate.
NO_DUPLICATES=(heartbeat.interval.ms=45000 session.timeout.ms=120000 producer.enable.idempotence=true)

# start_worker [SETTING...]
start_worker() {
  printf '%s\n' "bootstrap.servers=$brokers" "listeners=$worker" group.id=connect \
    plugin.discovery=service_load offset.flush.interval.ms=1000 scheduled.rebalance.max.delay.ms=0 \
    "${NO_DUPLICATES[@]}" \
    {key,value}.converter=org.apache.kafka.connect.storage.StringConverter \
    config.storage.topic=connect-configs offset.storage.topic=connect-offsets status.storage.topic=connect-status \
    {config,offset,status}.storage.replication.factor="$replicas" "$@" >"$run/worker.properties"
  start worker "${JAVA[@]}" -cp "$cache/apps/*" org.apache.kafka.connect.cli.ConnectDistributed "$run/worker.properties"
  await "the worker" http "$worker/health"
  say "the worker is up"
}

# add_connector NAME KEY=VALUE...
add_connector() {
  local setting fields="\"name\": \"$1\""
  for setting in "${@:2}"; do fields+=", \"${setting%%=*}\": \"${setting#*=}\""; done
  await "the connector $1" http -X PUT "$worker/connectors/$1/config" -d "{$fields}"
}

# add_source KEY=VALUE...: adds a connector that creates its topic.
add_source() {
  add_connector source topic.creation.default.{partitions=1,replication.factor="$replicas"} "$@"
}
