# shellcheck shell=bash
# Kafka Streams continues exactly once from backups that were made while it ran.
#
# BACKUPS is the number of backups (default: 50), and RESTORES that of those which are restored (default: 3).
. "$here/cases/streams.sh"

backups=${BACKUPS:-50}
restores=${RESTORES:-3}

# Deletes all topics, the group and the state of the program.
delete_everything() {
  local topic
  for topic in $(kc -L | grep -oP 'topic "\K[^"]+'); do
    "$quipu" topic delete "$topic" --yes >/dev/null
  done
  # The session of its static member has to end first.
  await "the deletion of the group" "$quipu" group delete wordcount
  rm -rf "$run/state"
}

# continue_from ID: each word that the backup has in the input has to get one result, with the count 1.
continue_from() {
  local partition results
  delete_everything
  "$quipu" restore --id "$1" >/dev/null
  read_topic $input >"$run/sent"
  results=$(read_topic $output -f '.\n' | wc -l)
  start_streams
  at_least_once "the output of backup $1, which had $results results" read_topic $output -f '%k\n'
  # Each partition of the input gets a last word. Once these are counted, no earlier word can be counted again.
  for partition in 0 1; do
    seq -f "last${partition}x%.0f" 20 | tee -a "$run/sent" | kc -P -t $input -p $partition -X enable.idempotence=true
  done
  at_least_once "the output after further words" read_topic $output -f '%k\n'
  same "the counts of all words" "$(read_topic $output -s 'value=>q' -f '%s\n' | sort -u)" 1
  stop streams
}

main() {
  local ids=() number
  if [ "$broker_kind" = apache ]; then
    say "not tested: it has no backups"
    return
  fi
  export QUIPU_BACKUP_STORE=$run/backups
  prepare_streams
  start_streams
  start producer feed_topic $input
  await "the first results" has_records $output 100
  for ((number = 0; number < backups; number++)); do
    ids+=("$("$quipu" backup create --max-pause-ms 800 --json | grep -oP '"id":"\K[^"]+')")
  done
  end_feed
  stop streams
  say "$backups backups were made while it ran"

  for ((number = 1; number <= restores; number++)); do
    continue_from "${ids[number * backups / restores - 1]}"
  done
}
