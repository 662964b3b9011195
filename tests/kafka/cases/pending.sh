# shellcheck shell=bash
# A consumer of librdkafka waits for the offset of an open transaction, also if its assignment changes meanwhile.
needs=(kafka confluent-kafka)

main() {
  local first
  if [ "$broker_kind" = apache ]; then
    say "not tested: this is one of the differences"
    return
  fi
  create_topic orders 2
  first=$(limited "$cache/py/bin/python" -B "$here/programs/pending_offsets.py" "$brokers" orders)
  same "the first offset" "$first" 2
}
