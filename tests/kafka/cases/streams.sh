# shellcheck shell=bash
# Kafka Streams' WordCountDemo, at least once. Each number is a word, so a second result for it is a duplicate.
needs=(apps)

input=streams-plaintext-input
output=streams-wordcount-output

count_is() { [ "$(read_topic $output -s 'value=>q' -f '%k %s\n' | grep '^quipu ' | tail -n 1)" = "quipu $1" ]; }

main() {
  create_topic $input 2
  create_topic $output 2
  printf '%s\n' "bootstrap.servers=$brokers" application.id=wordcount "state.dir=$run/state" \
    processing.guarantee=at_least_once "replication.factor=$replicas" \
    commit.interval.ms=100 repartition.purge.interval.ms=500 >"$run/streams.properties"
  start streams "${JAVA[@]}" -Djava.io.tmpdir="$run" -cp "$cache/apps/*" \
    org.apache.kafka.streams.examples.wordcount.WordCountDemo "$run/streams.properties"
  start producer feed_topic $input
  let_flow $output
  at_least_once "the output" read_topic $output -f '%k\n'

  printf 'quipu\n%.0s' {1..500} | kc -P -t $input -X enable.idempotence=true
  await "the count of a repeated word" count_is 500
  say "a repeated word is counted 500 times"
}
