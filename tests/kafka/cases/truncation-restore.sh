# shellcheck shell=bash
# The consumers of the case `truncation` also notice the records that a new cluster lacks after `quipu restore`.
. "$here/cases/truncation.sh"

keep_a_copy() {
  mkdir "$run/backups"
  "$quipu" backup create --store "$run/backups" >"$run/backup.log" 2>&1 || fail "$(<"$run/backup.log")"
}

continue_from_the_copy() {
  local node
  for node in 1 2 3; do
    stop "node-$node" KILL
    rm -rf "$run/node-$node"
  done
  start_quipu
  "$quipu" restore --store "$run/backups" >"$run/restore.log" 2>&1 || fail "$(<"$run/restore.log")"
}
