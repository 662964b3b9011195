# shellcheck shell=bash
# The first process in the namespaces of a test. Starts Kubernetes, and runs the `main` of the test.
#
#   inside.sh NAME QUIPU DISK CGROUP...
set -euo pipefail
tests=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
checkout=$(cd "$tests/../.." && pwd)
PATIENCE=${PATIENCE:-300}
. "$checkout/tests/kafka/lib/sandbox.sh"
. "$tests/lib/node.sh"
. "$tests/lib/release.sh"
. "$tests/cases/${1%%:*}.sh"

binary=$2
open_sandbox "kubernetes-$1"
cd "$run"
export PATH=${QUIPU_CACHE:-$HOME/.cache/quipu}/kubernetes/bin:$PATH
export KUBECONFIG=$run/kubeconfig KUBECACHEDIR=$run/cache HELM_{CACHE,CONFIG,DATA}_HOME=$run/helm {no_proxy,NO_PROXY}='*'

# Saves the state of the Pods, which end with this process.
describe_failure() {
  local pod
  kubectl get pods --output wide >&2 || return 0
  kubectl get events >events.log
  for pod in $(kubectl get pods --output name); do
    kubectl logs --all-containers --ignore-errors "$pod" >"${pod#pod/}.log" 2>&1 || true
  done
}
trap 'status=$?; [ $status -eq 0 ] || describe_failure; (exit $status) && close_sandbox || close_sandbox' EXIT
set -E
trap 'say "exit code $? at ${BASH_SOURCE[0]##*/}:$LINENO in ${FUNCNAME[*]}" >&2' ERR

dns_cache_seconds=0
[[ $1 != *:stale-dns ]] || dns_cache_seconds=30
start_kubernetes "$3" "${@:4}"
say "Kubernetes is up"
main
