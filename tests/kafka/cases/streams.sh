# shellcheck shell=bash
# Kafka Streams' WordCountDemo, exactly once. Each number is a word, so a second result for it is a duplicate.
needs=(apps)

input=streams-plaintext-input
output=streams-wordcount-output

count_is() { [ "$(read_topic $output -s 'value=>q' -f '%k %s\n' | grep '^quipu ' | tail -n 1)" = "quipu $1" ]; }

start_streams() {
  start streams "${JAVA[@]}" -Djava.io.tmpdir="$run" -cp "$cache/apps/*" \
    org.apache.kafka.streams.examples.wordcount.WordCountDemo "$run/streams.properties"
}

# Creates the topics and the settings of the program.
prepare_streams() {
  create_topic $input 2
  create_topic $output 2
  printf '%s\n' "bootstrap.servers=$brokers" application.id=wordcount "state.dir=$run/state" \
    processing.guarantee=exactly_once_v2 group.instance.id=only "replication.factor=$replicas" \
    session.timeout.ms=10000 commit.interval.ms=100 repartition.purge.interval.ms=500 >"$run/streams.properties"
}

main() {
  prepare_streams
  start_streams
  start producer feed_topic $input
  kill_often streams $output
  let_flow $output
  at_least_once "the output" read_topic $output -f '%k\n'
  same "words with a second result" "$doubled" 0
  same "the counts of all words" "$(read_topic $output -s 'value=>q' -f '%s\n' | sort -u)" 1

  printf 'quipu\n%.0s' {1..500} | kc -P -t $input -X enable.idempotence=true
  await "the count of a repeated word" count_is 500
  say "a repeated word is counted 500 times"

  stop streams
  rm -rf "$run/state"
  compact_and_lose_a_disk "$(kc -L | grep -oP 'wordcount-[^"]*-changelog')"
  start_streams
  echo quipu | kc -P -t $input -X enable.idempotence=true
  await "the count after a restore" count_is 501
  say "without its state directory, it counts on from the changelog"
}
