# shellcheck shell=bash
# ListOffsets tells the records in the object store from those on the nodes (KIP-405, KIP-1005).
needs=(kafka)
uses_object_store=true

offset_at() { tool GetOffsetShell --topic events --time "$1" | cut -d : -f 3; }
has_tiered_records() { [ "$(offset_at earliest-local)" -gt 0 ]; }

main() {
  [ "$broker_kind" = quipu ] || return 0
  create_topic events
  head -c 15000000 /dev/urandom | base64 -w 10000 | kc -P -t events
  same "the first local offset before any upload" "$(offset_at earliest-local)" 0
  same "the next upload of a topic without tiering" "$(offset_at earliest-pending-upload)" ""

  "$quipu" topic alter events --local-retention-bytes 200000
  await "an upload" has_tiered_records
  same "the first offset" "$(offset_at earliest)" 0
  local last_tiered
  last_tiered=$(offset_at latest-tiered)
  # Further uploads only raise the first local offset.
  [ "$last_tiered" -ge 0 ] && [ "$last_tiered" -lt "$(offset_at earliest-local)" ] ||
    fail "the last tiered offset is \"$last_tiered\""
  [ "$last_tiered" -lt "$(offset_at earliest-pending-upload)" ] || fail "a tiered record waits for its upload"
}
