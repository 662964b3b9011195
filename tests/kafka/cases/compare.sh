# shellcheck shell=bash
# The same random requests go to Apache Kafka and to Quipu. COMPARE has options, such as "--sequences 10000".
needs=(kafka)
auto_create=false

main() {
  local options
  read -ra options <<<"${COMPARE:-}"
  [ "$broker_kind" = apache ] || start_apache
  python3 -B "$here/compare" "$cache"/kafka/kafka-clients-*.jar "$apache_broker" "${brokers%%,*}" "${options[@]}"
}
