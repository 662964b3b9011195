# shellcheck shell=bash
# Flink copies a topic in a mini cluster, at least once, and commits offsets without joining its group.
needs=(kafka flink)

has_committed_all() {
  tool consumer.group.ConsumerGroupCommand --describe --group flink | grep -E "numbers +0 +$(sent) "
}

main() {
  create_topic numbers
  create_topic copy
  javac -proc:none -cp "$cache/flink/*" -d "$run" "$here/programs/FlinkCopy.java"
  start flink "${JAVA[@]}" -Djava.io.tmpdir="$run" --add-opens=java.base/java.{util,lang}=ALL-UNNAMED \
    -cp "$run:$cache/flink/*" FlinkCopy "$brokers" numbers copy
  start producer feed_topic numbers
  let_flow copy
  at_least_once "the copy" read_topic copy
  await "the group's offset" has_committed_all
}
