# shellcheck shell=bash
# Nodes work on file systems of 500 MB. Once these are full, the Service still leads to them, and a deletion heals them.
# Their Pods are also limited to one core.

appends() { echo tea | quipu append "$1" --timeout 5s; }

main() {
  local number
  for number in 1 2 3; do
    volume "small-$number" small | kubectl create --filename - >/dev/null
    mount -t tmpfs -o size=500000000 small "/var/lib/volumes/small-$number"
  done
  install_release --set storage.className=small,resources.limits.cpu=1
  settles 3
  kubectl exec "$release-1" -- /quipu config show --config /config/quipu.toml >settings
  same "cores" "$(awk '$1 == "server.cores" { print $2 }' settings)" 1
  head --bytes 75MB /dev/urandom | base64 --wrap 100000 >lines

  quipu log create rolling --retention-bytes 100MB >/dev/null
  for number in {1..8}; do quipu append rolling --compression none <lines >/dev/null; done
  say "800 MB have passed through a log that keeps 100 MB"

  quipu log create growing >/dev/null
  ! cat lines lines lines lines lines | quipu append growing --compression none --timeout 10s >/dev/null 2>&1 || fail "the disks are not full"
  await "the doctor to find full disks" doctor_finds '[full-disk:'
  # The kubelet needs two probes to notice a change.
  sleep 10
  same "ready Pods with full disks" "$(pods --no-headers | grep -c 1/1)" 3
  quipu log delete growing --yes >/dev/null
  await "an append" appends rolling
  settles 3
}
