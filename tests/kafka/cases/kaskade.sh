# shellcheck shell=bash
# The terminal UI kaskade shows a topic with its number of records. It stays open while the leader is killed.
needs=(kaskade)

terminal() { tmux -f /dev/null -S "$run/tmux" "$@"; }

shows() { terminal capture-pane -p | tee "$run/screen" | tr -d , | grep -E "$1"; }

main() {
  create_topic numbers
  start terminal terminal -D
  await "tmux" test -S "$run/tmux"
  terminal new-session -d -x 140 -y 20 env HOME="$run" "$cache/py/bin/kaskade" admin -b "$brokers" --refresh-interval 5
  await "the topic on the screen" shows numbers
  start consumer kc -u -G followers -X auto.offset.reset=earliest numbers
  start producer feed_topic numbers
  let_flow numbers
  exactly_once "the topic" read_topic numbers
  await "all records on the screen" shows "numbers.*[^0-9]$(sent)[^0-9]"
  say "the screen shows: $(grep numbers "$run/screen" | tr -s ' ')"
  kill "$(terminal display-message -p '#{pane_pid}')"
}
