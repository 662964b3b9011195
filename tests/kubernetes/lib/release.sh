# shellcheck shell=bash
# A release of the chart, and its clients. They run on the node, outside of any Pod.

# The release to which the commands below apply.
release=quipu

# The namespace refuses every Pod that is not `restricted`.
restrict_pods() { kubectl label namespace default pod-security.kubernetes.io/enforce=restricted >/dev/null; }

# install_release FLAG...
install_release() {
  helm install "$release" "$checkout/packaging/helm" --wait --wait-for-jobs --timeout "${PATIENCE}s" \
    --set image.repository=localhost/quipu,image.tag=test,resources.requests.cpu=50m "$@" >/dev/null
  fetch_certificates
}

# upgrade_release FLAG...: keeps the earlier values.
upgrade_release() { helm upgrade "$release" "$checkout/packaging/helm" --reuse-values --timeout "${PATIENCE}s" "$@" >/dev/null; }

fetch_certificates() {
  local file
  mkdir -p "$release-admin"
  for file in ca.crt tls.crt tls.key; do
    kubectl get secret "$release-admin" --output "jsonpath={.data.${file/./\\.}}" | base64 --decode >"$release-admin/$file"
  done
}

# Runs the command line as the administrator.
quipu() { "$binary" "$@" --bootstrap "$release:7001" --certs "$run/$release-admin"; }

# Runs kcat as the administrator.
kafka() {
  local certs=$run/$release-admin
  kcat -q -b "$release:9092" -X security.protocol=SSL -X "ssl.ca.location=$certs/ca.crt" \
    -X "ssl.certificate.location=$certs/tls.crt" -X "ssl.key.location=$certs/tls.key" "$@"
}

pods() { kubectl get pods --selector "app.kubernetes.io/instance=$release,app.kubernetes.io/component=node" "$@"; }

# is_whole COUNT: succeeds if so many Pods exist and are ready, and they are the members of the cluster, and up.
is_whole() {
  [ "$(pods --no-headers | awk '{ print $2, $3 }' | uniq -c | xargs)" = "$1 1/1 Running" ] || { pods; return 1; }
  quipu status --check --timeout 5s || return 1
  [ "$(quipu node list --timeout 5s | grep -c ' active ')" = "$1" ]
}

# settles COUNT: waits until the StatefulSet has replaced its Pods, and the cluster is whole.
settles() {
  kubectl rollout status statefulset "$release" --timeout "${PATIENCE}s" >/dev/null
  await "$1 nodes to be up" is_whole "$1"
}

is_unready() { kubectl wait pod "$release-$1" --for condition=Ready=false --timeout 0; }

doctor_finds() { { quipu doctor --timeout 5s || true; } | grep -F "$1"; }

cluster_id() { quipu status --json | grep -o '"cluster[a-z_]*":"[^"]*"'; }

restarts() { pods --output 'jsonpath={..restartCount}'; }
