# shellcheck shell=bash
# Flink counts a topic in a mini cluster, exactly once, and commits offsets without joining its group.
needs=(kafka flink)

has_committed_all() {
  tool consumer.group.ConsumerGroupCommand --describe --group flink | grep -E "numbers +0 +$(sent) "
}

# Continues at the newest checkpoint, if there is one.
start_flink() {
  local newest
  newest=$(find "$run/checkpoints" -name _metadata -printf '%T@ %h\n' | sort -n | tail -n 1 | cut -d ' ' -f 2-)
  start flink "${JAVA[@]}" -Djava.io.tmpdir="$run" --add-opens=java.base/java.{util,lang}=ALL-UNNAMED \
    -cp "$run:$cache/flink/*" FlinkCount "$brokers" numbers counts "$run/checkpoints" ${newest:+"$newest"}
}

main() {
  create_topic numbers
  create_topic counts
  mkdir "$run/checkpoints"
  javac -proc:none -cp "$cache/flink/*" -d "$run" "$here/programs/FlinkCount.java"
  start_flink
  start producer feed_topic numbers
  kill_often flink counts
  let_flow counts
  exactly_once "the counts" read_topic counts
  await "the group's offset" has_committed_all
}
