# shellcheck shell=bash
# A temporary directory, background processes, waits and assertions.

here=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cache=${QUIPU_CACHE:-$HOME/.cache/quipu}/kafka
export PATH=$PATH:/usr/sbin LC_ALL=C.UTF-8

# Ports, as distances from PORT: Quipu 1-3, metrics 6-8, Kafka's protocol 11-16 and 24-29, Apache Kafka 20-23, other programs 30-33.
PORT=${PORT:-24000}
# Longest wait for a command or a condition, in seconds.
PATIENCE=${PATIENCE:-120}

# These flags halve the start time of a JVM. They are not suitable for measurements.
JAVA=(java -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData -Xmx512m
  "-Dorg.slf4j.simpleLogger.defaultLogLevel=${JAVA_LOG:-warn}")

# Process groups in the background, by name.
declare -A processes=()

# Creates the directory $run. At exit, all processes end, and only a failure or KEEP keeps the directory.
open_sandbox() {
  run=$(mktemp -d -t "quipu-${1//:/-}.XXXXXX")
  # PostgreSQL and Elasticsearch may run as other users.
  chmod 755 "$run"
  SECONDS=0
  trap close_sandbox EXIT
  trap 'exit 130' INT TERM HUP
}

close_sandbox() {
  local status=$? name
  trap '' INT TERM HUP
  # On SIGQUIT, PostgreSQL frees its shared memory.
  [ -z "${processes[postgres]:-}" ] || stop postgres QUIT
  for name in "${!processes[@]}"; do stop "$name" KILL; done
  if [ "$status" -eq 0 ] && [ -z "${KEEP:-}" ]; then rm -rf "$run"; else say "logs and data: $run"; fi
}

say() { printf '%5d s  %s\n' "$SECONDS" "$*"; }

fail() {
  say "FAILED: $*" >&2
  exit 1
}

# start NAME COMMAND...: runs a program or function in the background, with its output in $run/NAME.log.
start() {
  # Job control gives it a process group of its own.
  set -m
  "${@:2}" >>"$run/$1.log" 2>&1 </dev/null &
  set +m
  processes[$1]=$!
}

has_ended() { ! kill -0 "${processes[$1]}" 2>/dev/null; }

# stop NAME [SIGNAL]
stop() {
  local deadline=$((SECONDS + PATIENCE))
  kill "-${2:-TERM}" -- "-${processes[$1]}" || true
  until has_ended "$1" || [ "$SECONDS" -ge "$deadline" ]; do sleep 0.02; done
  kill -KILL -- "-${processes[$1]}" || true
  wait "${processes[$1]}" || true
  unset "processes[$1]"
} 2>/dev/null

# finish NAME: waits for the end of a process, which has to succeed.
finish() {
  await "the end of $1" has_ended "$1"
  wait "${processes[$1]}" || fail "$1 exited with $?: $(tail -n 10 "$run/$1.log")"
  unset "processes[$1]"
}

# await EVENT COMMAND...: repeats a command until it succeeds.
await() {
  local deadline=$((SECONDS + PATIENCE))
  until "${@:2}" >"$run/last-attempt" 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || fail "waited $PATIENCE s for $1. $(tail -n 5 "$run/last-attempt")"
    sleep 0.3
  done
}

# same SUBJECT ACTUAL EXPECTED
same() {
  [ "$2" = "$3" ] || fail "$1: expected \"$3\", and got \"$2\""
  say "$1: $2"
}

limited() { timeout --foreground --kill-after 5 "$PATIENCE" "$@"; }

http() { curl -fsS --noproxy '*' --max-time 60 -H 'Content-Type: application/json' "$@"; }

# Sets $unprivileged to a command prefix for programs that refuse root, and gives its user this directory.
drop_privileges() {
  unprivileged=()
  [ "$(id -u)" -eq 0 ] || return 0
  chown -R nobody "$1"
  unprivileged=(setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups)
}
