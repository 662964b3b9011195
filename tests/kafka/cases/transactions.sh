# shellcheck shell=bash
# Transactions of the Java client (version 2) and of librdkafka (version 1), and group.protocol=consumer.
needs=(kafka)

main() {
  create_topic payments 2
  limited "${JAVA[@]}" -cp "$cache/kafka/*" "$here/programs/Transactions.java" "$brokers" payments 2>"$run/java.log" ||
    fail "$(tail -n 20 "$run/java.log")"
  echo kcat | kc -P -t payments -p 0 -X transactional.id=kcat
  await "the commit" has_records payments 3
  same "committed records" "$(read_topic payments -p 0 | xargs)" "committed kcat"
  same "all records" "$(read_topic payments -p 0 -X isolation.level=read_uncommitted | xargs)" "aborted fenced committed kcat"
}
