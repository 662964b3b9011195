# shellcheck shell=bash
# A topic for which a client asks for two replicas survives the loss of a node, as it does in Apache Kafka.
needs=(kafka)
auto_create=false

# Prints the nodes of each partition of a topic.
nodes_of() { kc -L -t "$1" | grep -oP 'replicas: \K[\d,]*\d' | paste -s -d ' '; }

has_nodes() { nodes_of "$1" | grep -xE "$2"; }

main() {
  [ "$broker_kind" = quipu ] || return 0
  local topic partition
  tool TopicCommand --create --topic counted --partitions 3 --replication-factor 2 --config min.insync.replicas=2
  await "three replicas of each partition" has_nodes counted '([1-3],[1-3],[1-3] ?){3}'
  grep -q 'asked for two replicas.*counted' "$run"/node-*.log || fail "no node has logged the third replica"

  tool TopicCommand --create --topic assigned --replica-assignment 3:1,2:3
  tool TopicCommand --alter --topic assigned --partitions 3 --replica-assignment 3:1,2:3,1:3
  await "a third node behind the assigned ones" has_nodes assigned '3,1,2 2,3,1 1,3,2'

  stop node-3 KILL
  for topic in counted assigned; do
    for partition in 0 1 2; do echo "$partition" | kc -P -t "$topic" -p "$partition" -X enable.idempotence=true; done
    same "the records of $topic without node 3" "$(read_topic "$topic" | sort | paste -s -d ' ')" '0 1 2'
  done
}
