# shellcheck shell=bash
# Three nodes of Quipu, or one broker of Apache Kafka as the reference, and the clients' settings for them.

tls=false
# With TLS, gives each node a second listener, for logins without TLS.
has_plaintext_logins=false
uses_object_store=false
has_zones=false
auto_create=true
default_partitions=1
rebalance_delay_ms=0
user=tester
apache_broker=127.0.0.1:$((PORT + 20))

unset QUIPU_CERTS QUIPU_USER QUIPU_SECRET QUIPU_SECRET_FILE QUIPU_CONFIG
export QUIPU_PROFILE=none

# choose_broker QUIPU|apache: sets $broker_kind and $quipu.
choose_broker() {
  if [ "$1" = apache ]; then
    broker_kind=apache quipu=quipu
    "$here/install" kcat kafka
  else
    broker_kind=quipu quipu=$(realpath -e "$1")
    "$here/install" kcat
  fi
}

# Sets $brokers, $replicas, and $certificate_brokers for clients that log in with a certificate.
start_cluster() {
  touch "$run/kcat.conf" "$run/client.properties"
  if $tls; then make_certificates >"$run/certificates.log" 2>&1; fi
  if [ "$broker_kind" = apache ]; then
    brokers=$apache_broker certificate_brokers=127.0.0.1:$((PORT + 23)) replicas=1 secret=secret-of-the-tests
    start_apache
  else
    brokers=127.0.0.1:$((PORT + 11)),127.0.0.1:$((PORT + 12)),127.0.0.1:$((PORT + 13))
    certificate_brokers=$brokers replicas=3
    start_quipu
  fi
  if $tls; then write_logins; fi
  await "the brokers" lists_all_brokers
}

lists_all_brokers() { kcat -F "$run/kcat.conf" -b "$brokers" -L -m 2 | grep " $replicas brokers:"; }

# check_running NAME...: ends the test if a server could not start.
check_running() {
  local name
  for name; do
    ! has_ended "$name" || fail "$name has ended: $(tail -n 10 "$run/$name.log")"
  done
}

# add_node_flags NODE: a case may replace this function, and append to the array $flags.
add_node_flags() { :; }

start_node() {
  local node=$1 flags
  read -ra flags <<<"${SERVE:-}"
  if $tls; then flags+=(--certs "$run/certs/node-$node"); fi
  if $has_plaintext_logins; then flags+=(--kafka "SASL_PLAINTEXT://127.0.0.1:$((PORT + 13 + node))"); fi
  if $has_zones; then flags+=(--zone "zone-$node"); fi
  if $uses_object_store; then
    mkdir -p "$run/store"
    flags+=(--set archive.store="$run/store")
  fi
  add_node_flags "$node"
  start "node-$node" "$quipu" serve --node-id "$node" --peers "$peers" --data-dir "$run/node-$node" \
    --kafka "127.0.0.1:$((PORT + 10 + node))" --metrics "127.0.0.1:$((PORT + 5 + node))" \
    --set kafka.auto_create_topics="$auto_create" \
    --set kafka.default_partitions="$default_partitions" \
    --set kafka.initial_rebalance_delay_ms="$rebalance_delay_ms" \
    --set journal.segment_bytes=16777216 "${flags[@]}"
}

start_quipu() {
  local node
  peers=1=127.0.0.1:$((PORT + 1)),2=127.0.0.1:$((PORT + 2)),3=127.0.0.1:$((PORT + 3))
  for node in 1 2 3; do start_node "$node"; done
  export QUIPU_BOOTSTRAP=${peers//?=/}
  if $tls; then export QUIPU_CERTS=$run/certs/admin; fi
  await "three nodes" quipu_is_up_or_ended
  check_running node-{1,2,3}
  if $tls; then
    "$quipu" user create "$user" --secret-out "$run/secret"
    "$quipu" access grant "$user" administer '*'
    secret=$(<"$run/secret")
  fi >"$run/users.log" 2>&1
}

quipu_is_up_or_ended() { ! (check_running node-{1,2,3}) || "$quipu" status --check --timeout 2; }

start_apache() {
  local protocol=${apache_protocol:-PLAINTEXT} format=() settings=$run/apache.properties
  local listeners=CLIENT://$apache_broker,INTERNAL://127.0.0.1:$((PORT + 21))
  if $tls; then
    protocol=SASL_SSL listeners+=,SSL://$certificate_brokers
    format=(--add-scram=SCRAM-SHA-{256,512}"=[name=$user,password=$secret]")
    cat "$run"/certs/node-1/tls.{key,crt} >"$run/certs/apache.pem"
    cat >"$settings" <<END
ssl.enabled.protocols=TLSv1.3
ssl.keystore.type=PEM
ssl.keystore.location=$run/certs/apache.pem
ssl.truststore.type=PEM
ssl.truststore.location=$run/certs/admin/ca.crt
ssl.client.auth=required
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
listener.name.client.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_$user="$secret";
listener.name.client.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.client.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
END
  fi
  cat >>"$settings" <<END
process.roles=broker,controller
node.id=1
log.dirs=$run/apache
listeners=$listeners,CONTROLLER://127.0.0.1:$((PORT + 22))
listener.security.protocol.map=CLIENT:$protocol,SSL:SSL,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT
controller.quorum.voters=1@127.0.0.1:$((PORT + 22))
controller.listener.names=CONTROLLER
inter.broker.listener.name=INTERNAL
auto.create.topics.enable=$auto_create
num.partitions=$default_partitions
group.initial.rebalance.delay.ms=$rebalance_delay_ms
group.min.session.timeout.ms=1000
group.consumer.assignment.interval.ms=0
group.consumer.assignor.offload.enable=false
offsets.topic.num.partitions=2
offsets.topic.replication.factor=1
group.share.min.record.lock.duration.ms=1000
group.share.assignment.interval.ms=0
group.share.assignor.offload.enable=false
share.coordinator.state.topic.num.partitions=2
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.num.partitions=2
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
END
  "${JAVA[@]}" -cp "$cache/kafka/*" kafka.tools.StorageTool format --cluster-id 4L6g3nShT-eMCtK--X86sw \
    --config "$settings" "${format[@]}" >"$run/apache.log" 2>&1
  launch_apache
}

launch_apache() {
  start apache "${JAVA[@]}" -cp "$cache/kafka/*" kafka.Kafka "$run/apache.properties"
  await "Apache Kafka" kcat -b "127.0.0.1:$((PORT + 21))" -L -m 2
}

make_certificates() {
  local name ca=$run/certs/ca
  mkdir "$run/certs"
  "$quipu" certs init "$ca"
  for name in 1 2 3; do "$quipu" certs node "$name" --ca "$ca" --out "$run/certs/node-$name" --host 127.0.0.1; done
  for name in admin "$user"; do "$quipu" certs user "$name" --ca "$ca" --out "$run/certs/$name"; done
}

write_logins() {
  # Before version 2.6.1, librdkafka repeats its nonce in SCRAM's final message. Apache Kafka 4 refuses that.
  kcat_mechanisms=(SCRAM-SHA-256 SCRAM-SHA-512 PLAIN)
  [ "$broker_kind" = quipu ] || kcat_mechanisms=(PLAIN)
  cat >"$run/kcat.conf" <<END
security.protocol=SASL_SSL
ssl.ca.location=$run/certs/$user/ca.crt
sasl.mechanism=${kcat_mechanisms[0]}
sasl.username=$user
sasl.password=$secret
END
  cat >"$run/client.properties" <<END
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location=$run/certs/$user/ca.crt
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="$user" password="$secret";
END
}

# Runs kcat. With -E, it survives the loss of a broker.
kc() { limited kcat -q -E -F "${kcat_settings:-$run/kcat.conf}" -b "$brokers" "$@" 2>>"$run/kcat.log"; }

# tool CLASS ARGUMENT...: runs one of Kafka's command-line tools.
tool() {
  limited "${JAVA[@]}" -cp "$cache/kafka/*" "org.apache.kafka.tools.$1" "${@:2}" \
    --bootstrap-server "$brokers" --command-config "${java_settings:-$run/client.properties}"
}

# create_topic TOPIC [PARTITIONS]
create_topic() {
  if [ "$broker_kind" = apache ]; then
    tool TopicCommand --create --topic "$1" --partitions "${2:-1}"
  else
    "$quipu" topic create "$1" --partitions "${2:-1}" --replicas "$replicas"
  fi >"$run/topic.log" 2>&1 || fail "cannot create the topic $1: $(<"$run/topic.log")"
}

# Lists all topics, since a request for one could create it.
topic_exists() { kc -L -m 2 | grep -F "topic \"$1\""; }

read_topic() { kc -C -e -X fetch.wait.max.ms=50 -t "$@"; }

# read_in_group GROUP TOPIC: prints the records after the group's offsets, and commits.
read_in_group() { kc -G "$1" -X auto.offset.reset=earliest -e "$2"; }

# has_records TOPIC COUNT
has_records() { [ "$(read_topic "$1" -c "$2" -f '.\n' | wc -l)" -ge "$2" ]; }

# find_leader TOPIC [EXCEPT]: sets $leader to the broker that leads partition 0.
find_leader() {
  leader=$(kc -L -m 2 -t "$1" | grep -oP 'partition 0, leader \K\d+') && [ "$leader" != "${2:-}" ]
}

# Kills the leader of a topic's partition 0. A node of Quipu stays down; the only broker of Apache Kafka restarts.
kill_leader() {
  await "a leader of $1" find_leader "$1"
  say "kill -9 of node $leader, the leader of partition 0 of \"$1\""
  if [ "$broker_kind" = apache ]; then
    stop apache KILL
    launch_apache
  else
    check_running "node-$leader"
    stop "node-$leader" KILL
    await "another leader of $1" find_leader "$1" "$leader"
  fi
  say "node $leader leads now"
}

# is_compacted TOPIC: true once key compaction has reached the end of each partition.
is_compacted() {
  local log
  for log in $("$quipu" log list --json | grep -oP "\"\K$1/\\d+"); do
    "$quipu" log describe "$log" | grep -zP '(?s)records +0\.\.(0 |(\d+) .*compacted up to \2\n)' >/dev/null || return
  done
  [ -n "${log:-}" ]
}

# compact_and_lose_a_disk TOPIC...: compacts the topics. Then their clients depend on a node that has lost its disk.
compact_and_lose_a_disk() {
  local topic log
  [ "$broker_kind" = quipu ] || return 0
  for topic; do
    "$quipu" topic alter "$topic" --max-compaction-lag-ms 100 >"$run/topic.log"
    await "the compaction of $topic" is_compacted "$topic"
  done
  say "compacted: $*"
  # Not beside a killed node.
  "$quipu" status --check >/dev/null 2>&1 || return 0
  stop node-1 KILL
  rm -rf "$run/node-1"
  start_node 1
  await "the resync of node 1" "$quipu" status --check
  for topic; do
    for log in $("$quipu" log list --json | grep -oP "\"\K$topic/\\d+"); do await "node 1 as the leader" "$quipu" log lead "$log" --node 1; done
  done
  say "node 1 has lost its disk, and leads these topics now"
}

# Fails if a node has crashed. The two others would hide that from the clients.
check_nodes() {
  local name
  for name in "${!processes[@]}"; do
    [[ $name != node-* ]] || check_running "$name"
  done
  ! grep -s -A 2 'panicked at' "$run"/node-*.log || fail "a node has panicked"
}
