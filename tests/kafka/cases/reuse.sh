# shellcheck shell=bash
# A batch with the sequences of an aborted one is refused. As a retry it would be confirmed, and lost.
needs=(kafka)
auto_create=false

main() {
  if [ "$broker_kind" = apache ]; then
    say "not tested: this is one of the differences"
    return
  fi
  limited python3 -B "$here/programs/reused_sequences.py" "$cache"/kafka/kafka-clients-*.jar "${brokers%%,*}"
}
