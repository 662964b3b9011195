# Runs the test `$1` of tests/packages/cases in a new directory, and has the verbs that the tests share.
# tests/packages/run starts it in namespaces of its own, and sets ARTIFACTS and DEBIAN.
set -euo pipefail
shopt -s inherit_errexit
directory=$(dirname "${BASH_SOURCE[0]}")
. "$directory/../../packaging/release/facts"

# The longest wait for a machine or a node, in seconds.
PATIENCE=120
name=quipu-$version-linux-$machine
deb=$(basename "$ARTIFACTS"/*.deb)
rpm=$(basename "$ARTIFACTS"/*.rpm)

# A node writes whole journal files, and /tmp may be in memory.
work=$(mktemp --directory --tmpdir="${TMPDIR:-/var/tmp}" quipu-packages.XXXXXX)
# The signals that end the test's processes in the background, by the ids of these.
declare -A children=()
cgroups=()

clean_up() {
  local status=$? child cgroup
  if [ "$status" -ne 0 ]; then
    [ -z "${init:-}" ] || on_machine journalctl --no-pager --lines 30 --unit quipu >&2 || true
    tail --verbose --lines 20 "$work"/*.log >&2 2>/dev/null || true
  fi
  for child in "${!children[@]}"; do
    kill -s "${children[$child]}" "$child" 2>/dev/null || true
    wait "$child" 2>/dev/null || true
  done
  for cgroup in "${cgroups[@]}"; do
    find "$cgroup" -depth -type d -delete
  done
  rm -rf --one-file-system "$work"
}
trap clean_up EXIT
trap 'exit 130' INT TERM HUP

fail() {
  echo "FAILED: $1" >&2
  exit 1
}

# check CLAIM COMMAND…: the command succeeds.
check() {
  "${@:2}" || fail "$1"
  echo "ok: $1"
}

# check_equal CLAIM EXPECTED ACTUAL
check_equal() {
  [ "$2" = "$3" ] || fail "$1: expected \"$2\", and got \"$3\""
  echo "ok: $1"
}

# check_contains CLAIM PART TEXT
check_contains() {
  [[ $3 == *"$2"* ]] || fail "$1: \"$2\" is missing from: $3"
  echo "ok: $1"
}

# Repeats a command until it succeeds.
eventually() {
  local deadline=$((SECONDS + PATIENCE)) output
  until output=$("$@" 2>&1); do
    [ "$SECONDS" -lt "$deadline" ] || fail "\`$*\` did not succeed within $PATIENCE s: $output"
    sleep 0.2
  done
}

# check_round_trip COMMAND…: a new log returns a record. The command runs quipu.
check_round_trip() {
  "$@" log create orders
  echo tea | "$@" append orders
  check_equal "a record is read back" tea "$("$@" read orders)"
}

# Creates a child of this process's cgroup in each hierarchy that systemd uses to follow processes.
create_cgroups() {
  local controller path hierarchy
  while IFS=: read -r _ controller path; do
    case $controller in
      name=systemd) hierarchy=/sys/fs/cgroup/systemd ;;
      '') hierarchy=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) || continue ;;
      *) continue ;;
    esac
    cgroups+=("$hierarchy${path%/}/quipu-packages-$$")
    mkdir "${cgroups[-1]}"
  done </proc/self/cgroup
}

# Replaces this subshell by a command, in these cgroups.
in_cgroups() {
  local cgroup
  for cgroup in "${cgroups[@]}"; do
    echo "$BASHPID" >"$cgroup/cgroup.procs"
  done
  exec "$@"
}

# Boots a copy of the new Debian, which has the release in /release and no network but its loopback.
boot_machine() {
  local options=(--quiet --boot --private-network --register=no --link-journal=no --console=read-only)
  # Only a running systemd can give the machine a unit of its own.
  if [ ! -d /run/systemd/system ]; then
    options+=(--keep-unit)
    create_cgroups
  fi
  cp --archive --reflink=auto "$DEBIAN" "$work/root"
  in_cgroups systemd-nspawn "${options[@]}" --directory "$work/root" --bind-ro "$ARTIFACTS:/release" >"$work/boot.log" 2>&1 &
  local nspawn=$!
  children[$nspawn]=TERM

  eventually pgrep --parent "$nspawn" --exact systemd
  init=$(pgrep --parent "$nspawn" --exact systemd)
  eventually on_machine systemctl is-active multi-user.target
  check "the machine has neither Rust nor a C compiler" on_machine sh -c '! command -v cargo && ! command -v cc'
}

# Runs a command as root of the machine.
on_machine() {
  nsenter --target "$init" --all --root --wd env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root \
    DEBIAN_FRONTEND=noninteractive QUIPU_BOOTSTRAP=127.0.0.1:7001 "$@"
}

# Prints a property of the node's service, such as MainPID.
service_property() {
  on_machine systemctl show --value --property "$1" quipu
}

# Prints the addresses on which the machine listens, other than 127.0.0.1. The kernel writes them in hexadecimal.
public_listeners() {
  local listening=0A loopback=0100007F
  awk -v listening="$listening" -v loopback="^$loopback:" '$4 == listening && $2 !~ loopback { print $2 }' "/proc/$init"/net/tcp*
}

# Follows a package from its installation to its removal. The test defines install_package, upgrade_package and remove_package.
check_life_of_package() {
  local began=$SECONDS output process
  output=$(install_package)
  check_contains "the installation says how to start the node" "systemctl enable --now quipu" "$output"
  check_equal "the installation starts no node" inactive "$(service_property ActiveState)"
  check_equal "the next boot starts none either" disabled "$(service_property UnitFileState)"
  on_machine systemctl enable --now quipu
  check_round_trip on_machine quipu
  check "that took $((SECONDS - began)) s, which is less than a minute" test $((SECONDS - began)) -lt 60

  process=$(service_property MainPID)
  check_equal "the node runs as its own user" quipu "$(on_machine stat --format %U "/proc/$process")"
  check_equal "the node listens only on loopback" "" "$(public_listeners)"
  check "the man page is installed" on_machine test -s /usr/share/man/man1/quipu-serve.1.gz
  check "and that of quipu-postgres" on_machine test -s /usr/share/man/man1/quipu-postgres-receive.1.gz
  check "the book is installed" on_machine test -s /usr/share/doc/quipu/docs/operate/failures/recover.md
  check "the completions are installed" on_machine test -s /usr/share/bash-completion/completions/quipu
  check_contains "quipu-postgres runs" "$version" "$(on_machine quipu-postgres --version)"

  on_machine sh -c 'echo "# An edit by the operator." >>/etc/quipu/quipu.toml'
  output=$(upgrade_package)
  check_equal "the upgrade restarts no node" "$process" "$(service_property MainPID)"
  check_contains "the upgrade replaces the program" "(deleted)" "$(on_machine readlink "/proc/$process/exe")"
  check_equal "the upgrade leaves the service enabled" enabled "$(service_property UnitFileState)"
  check_contains "the upgrade says what to do" "one at a time" "$output"
  check "the upgrade keeps the configuration" on_machine grep --quiet "An edit by the operator" /etc/quipu/quipu.toml
  on_machine sh -c 'quipu node may-stop 1 --wait && systemctl restart quipu'
  check_equal "the restarted node has the record" tea "$(on_machine quipu read orders)"

  process=$(service_property MainPID)
  on_machine install -D /dev/null /etc/quipu/certs/tls.key
  output=$(remove_package)
  check "the removal stops the node" on_machine test ! -e "/proc/$process"
  check "the removal deletes the program" on_machine test ! -e /usr/bin/quipu
  check "the removal keeps certificates" on_machine test -e /etc/quipu/certs/tls.key
  check_contains "the removal says where the data is" /var/lib/quipu "$output"

  output=$(install_package)
  check_contains "a new installation mentions the data" "has the data of a node" "$output"
  on_machine systemctl start quipu
  check_equal "a new installation finds the record" tea "$(on_machine quipu read orders)"
}

ip link set lo up
cd "$work"
. "$repository/tests/packages/cases/$1"
