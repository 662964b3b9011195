# shellcheck shell=bash
# The tools of Kafka's operators, with their answers. The cluster has TLS, because users and quotas need it.
# ONLY names the parts that run, such as move_partitions. Default: all.
needs=(kafka confluent-kafka)
tls=true

# shows PATTERN COMMAND...: the command succeeds, and a line of its output matches.
shows() {
  { "${@:2}" && echo finished; } >"$run/step.log" 2>&1 && grep -qP -- "$1" "$run/step.log" &&
    ! grep -qE '^[^[].*Exception|^Exception|^Error' "$run/step.log" ||
    fail "${*:2}: expected \"$1\" in: $(head -n 20 "$run/step.log")"
  say "${*:2}"
}

# also PATTERN: a line of the last command's output matches.
also() { grep -qP -- "$1" "$run/step.log" || fail "expected \"$1\" in: $(head -n 20 "$run/step.log")"; }

# is_refused PATTERN COMMAND...: the command fails, and a line of its output matches.
is_refused() {
  ! "${@:2}" >"$run/step.log" 2>&1 || fail "${*:2} has succeeded: $(head -n 20 "$run/step.log")"
  also "$1"
  say "refused: ${*:2}"
}

# subcommand CLASS ARGUMENT...: runs a tool whose flags for the connection come first.
subcommand() {
  limited "${JAVA[@]}" -cp "$cache/kafka/*" "org.apache.kafka.tools.$1" \
    --bootstrap-server "$brokers" --command-config "$run/client.properties" "${@:2}"
}

# plan REPLICAS...: writes a plan with the replicas of each partition of `orders`.
plan() {
  local number=0 replicas partitions=()
  for replicas; do partitions+=("{\"topic\": \"orders\", \"partition\": $((number++)), \"replicas\": [$replicas]}"); done
  (IFS=, && echo "{\"version\": 1, \"partitions\": [${partitions[*]}]}") >"$run/plan.json"
}

reassign() { tool reassign.ReassignPartitionsCommand --reassignment-json-file "$run/plan.json" "$@"; }
elect() { tool LeaderElectionCommand --election-type "$@"; }
users() { tool ConfigCommand --entity-type users "$@"; }
transactions() { subcommand TransactionsCommand "$@"; }

# has_replicas REPLICAS...: true if the partitions of `orders` have these replicas, in this order.
has_replicas() { [ "$(kc -L -m 2 -t orders | grep -oP 'replicas: \K[\d,]+(?=, )' | xargs)" = "$*" ]; }

# completes REPLICAS...: executes a plan, and waits for its end.
completes() {
  plan "$@"
  shows 'Successfully started' reassign --execute
  await "the replicas $*" has_replicas "$@"
  shows 'orders-0 is completed' reassign --verify
  also 'orders-1 is completed'
}

look_at_the_cluster() {
  shows 'DescribeQuorum\(55\): 0 to 2' tool BrokerApiVersionsCommand
  shows "^3 +127.0.0.1 +$((PORT + 13)) .*unfenced" tool ClusterTool list-endpoints
  shows '^CurrentVoters: .*"id": 1,.*"id": 2,.*"id": 3,' subcommand MetadataQuorumCommand describe --status
  also '^LeaderId: +[123]$'
  shows '^\d\s.*Leader' subcommand MetadataQuorumCommand describe --replication
  same "followers with an end" "$(grep -cP '^\d\s+\S+\s+[1-9]\d*\s.*Follower' "$run/step.log")" 2
  shows 'metadata.version.*FinalizedVersionLevel: 4.1-IV1' subcommand FeatureCommand describe
  is_refused 'cannot have the level 1' subcommand FeatureCommand downgrade --feature transaction.version=1
}

look_at_topics_and_groups() {
  shows '^billing +Classic' tool GroupsCommand --list
  shows '^billing +orders +0 .* 9 +9 +0 ' tool consumer.group.ConsumerGroupCommand --describe --all-groups --verbose
  shows 'configs for topic orders' tool ConfigCommand --describe --entity-type topics
  shows 'configs for broker 3' tool ConfigCommand --describe --entity-type brokers
  shows 'configs for broker-logger 1' tool ConfigCommand --describe --entity-type broker-loggers --entity-name 1
  shows 'Partition: 1\sLeader: \d\sReplicas: \d,\d,\d\sIsr: \d,\d,\d' \
    tool TopicCommand --describe --partition-size-limit-per-response 1
  same "under-replicated partitions" "$(tool TopicCommand --describe --under-replicated-partitions)" ""
  shows '"partition":"orders-0","size":[1-9]\d*,"offsetLag":0' tool LogDirsCommand --describe --topic-list orders --broker-list 1
  shows '^1$' tool consumer.ConsoleConsumer --topic orders --from-beginning --max-messages 1 --command-property client.rack=b
  shows '^orders:0:9$' tool GetOffsetShell --topic orders
  same "pending uploads" "$(tool GetOffsetShell --topic orders --time earliest-pending-upload 2>&1)" ""
}

change_users() {
  shows 'Completed' users --alter --entity-name ann --add-config 'SCRAM-SHA-512=[password=a-password-of-ann]'
  shows 'Completed' users --alter --entity-name ann --add-config producer_byte_rate=1000,consumer_byte_rate=2000
  shows 'Completed' users --alter --entity-name ann --delete-config consumer_byte_rate
  shows 'Completed' users --alter --entity-default --add-config consumer_byte_rate=900000000
  shows "'ann' are producer_byte_rate=1000.0$" users --describe
  also 'default user-principal are consumer_byte_rate=9.0E8$'
  shows 'append-rate +1,000 ' "$quipu" user quota ann
  also 'read-rate +900,000,000 '
  shows '^\[default_quotas\]' "$quipu" export
  is_refused 'no quota request_percentage' users --alter --entity-name ann --add-config request_percentage=50
  is_refused 'only for users' tool ConfigCommand --alter --entity-type clients --entity-name a --add-config producer_byte_rate=9
  same "quotas of client ids" "$(tool ConfigCommand --describe --entity-type clients)" ""
  shows 'principal=User:tester' tool AclCommand --list
}

move_partitions() {
  echo '{"version": 1, "topics": [{"topic": "orders"}]}' >"$run/topics.json"
  shows 'Proposed partition reassignment' \
    tool reassign.ReassignPartitionsCommand --generate --topics-to-move-json-file "$run/topics.json" --broker-list 1,2,3
  tail -n 2 "$run/step.log" | head -n 1 >"$run/plan.json"
  shows 'Successfully started' reassign --execute
  plan 1,2 2,3
  is_refused 'name 3 nodes' reassign --execute
  completes 1 2

  # At this rate, the copy takes longer than the test waits for anything.
  head -c 30M /dev/urandom | base64 -w 100000 | kc -P -t orders -p 1
  "$quipu" node policy --copy-rate 100kB >/dev/null
  plan 1 3
  shows 'Successfully started' reassign --execute
  shows 'orders-1: replicas: 3,2. adding: 3. removing: 2.' tool reassign.ReassignPartitionsCommand --list
  shows '"partition":"orders-1","size":\d+,"offsetLag":[1-9]' tool LogDirsCommand --describe --broker-list 3
  shows 'Successfully cancelled partition reassignment for: orders-1' reassign --cancel
  await "the way back" has_replicas 1 2
  shows 'No partition reassignments found' tool reassign.ReassignPartitionsCommand --list
  "$quipu" node policy --copy-rate off >/dev/null

  completes 3,2,1 2
  "$quipu" topic alter orders --max-batch-bytes 2000000 >/dev/null
  shows '"replicas": ?1\b' "$quipu" log describe orders/1 --json
  completes 3,2,1 1,3,2
  same "records after the moves" "$(read_topic orders -p 0 | xargs)" "$(seq 9 | xargs)"
}

elect_leaders() {
  await "node 1 as the leader" "$quipu" log lead orders/0 --node 1
  plan 3,2,1
  shows 'Successfully started' reassign --execute
  shows 'already elected for partitions orders-0' elect unclean --topic orders --partition 0
  shows 'Successfully completed .*orders-0' elect preferred --all-topic-partitions
  find_leader orders
  same "the leader" "$leader" 3
  shows 'already elected for partitions orders-0' elect preferred --topic orders --partition 0
}

# open_transaction ID: starts a producer that commits once the file ID.commit exists.
open_transaction() {
  start "$1" "$cache/py/bin/python" -B "$here/programs/open_transaction.py" "$run/kcat.conf" "$brokers" payments "$1" "$run/$1.commit"
  await "the transaction $1" grep open "$run/$1.log"
}

cannot_commit() {
  touch "$run/$1.commit"
  finish "$1"
  same "the commit of $1" "$(tail -n 1 "$run/$1.log")" refused
}

end_transactions() {
  create_topic payments 2
  open_transaction teller
  shows '^teller\s.*Ongoing' transactions list
  shows 'Ongoing.*payments-\d,payments-\d' transactions describe --transactional-id teller
  shows '^\d+\s+0\s.*\s0\s*$' transactions describe-producers --topic payments --partition 0
  shows '^Topic\s+Partition' transactions find-hanging --topic payments --max-transaction-timeout 0
  same "hanging transactions" "$(sed -n /^payments/p "$run/step.log")" ""
  shows finished transactions abort --topic payments --partition 0 --start-offset 0
  cannot_commit teller

  open_transaction clerk
  shows finished transactions forceTerminateTransaction --transactionalId clerk
  cannot_commit clerk
  echo later | kc -P -t payments -p 1
  await "the last record" has_records payments 1
  same "committed records of both partitions" "$(read_topic payments | xargs)" later
}

main() {
  if [ "$broker_kind" = apache ]; then
    say "not tested: it needs three brokers"
    return
  fi
  create_topic orders 2
  seq 9 | kc -P -t orders -p 0
  read_in_group billing orders >/dev/null
  for part in ${ONLY:-look_at_the_cluster look_at_topics_and_groups change_users move_partitions elect_leaders end_transactions}; do
    "$part"
  done
}
