# shellcheck shell=bash
# franz-go: its own tests of groups, share groups and transactions, then an idempotent producer and a consumer group.
# FRANZ_TESTS selects other tests by a regular expression.
needs=(franz-go go-clients)
# These tests wait for the topic __consumer_offsets, which Quipu does not have.
needs_consumer_offsets='Test848RegexBrokerResolves|TestConsumeRegexShareSkipsInternal'

produce() { feed | "$cache/bin/franz-client" produce "$brokers" numbers; }
consume() { "$cache/bin/franz-client" consume "$brokers" numbers >"$run/consumed"; }

run_own_tests() {
  local log=$run/franz-go.log
  env -C "$run" KGO_SEEDS="$brokers" KGO_TEST_RF="$replicas" KGO_TEST_RECORDS=5000 KGO_LOG_LEVEL="${KGO_LOG_LEVEL:-none}" \
    "$cache/bin/kgo.test" -test.v -test.timeout "$((2 * PATIENCE))s" -test.parallel 4 \
    -test.run "${FRANZ_TESTS:-TestGroupETL|TestGroupSimple|Txn|Transact|848|Share}" -test.skip "$needs_consumer_offsets" >"$log" 2>&1 ||
    fail "franz-go's tests: $(grep -E -m 20 -e '--- FAIL|^panic' "$log")"
  grep -q -e '--- PASS' "$log" || fail "none of franz-go's tests has run"
  say "franz-go's tests: $(awk '$1 == "---" { n[$2]++ } END { printf "%d passed, %d skipped", n["PASS:"], n["SKIP:"] }' "$log")"
}

main() {
  if ! $kill; then run_own_tests; fi
  create_topic numbers
  start consumer consume
  start producer produce
  let_flow numbers has_lines "$run/consumed"
  exactly_once "the topic" read_topic numbers
  at_least_once "the consumer" cat "$run/consumed"
}
