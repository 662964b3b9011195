# shellcheck shell=bash
# The values that need other controllers, which this Kubernetes lacks, and a release without TLS under another user.

main() {
  restrict_pods
  local chart=$checkout/packaging/helm rendered
  ! helm template "$release" "$chart" --set replica=5 >/dev/null 2>&1 || fail "a misspelt value was accepted"
  rendered=$(helm template "$release" "$chart" --set monitoring.enabled=true,tls.issuerRef.name=internal)
  same "objects for other controllers" "$(grep -cE '^kind: (Certificate|ServiceMonitor|PrometheusRule)$' <<<"$rendered")" 4
  helm template "$release" "$chart" --set console.ingress.host=quipu.example.com,console.ingress.tlsSecret=console \
    --set placement.separateMachines=true,kafka.outside.advertise='kafka-{node}.example.com:9094' |
    kubectl create --dry-run=server --warnings-as-errors --filename - >/dev/null

  # OpenShift adds such ids to each Pod.
  helm template "$release" "$chart" --api-versions security.openshift.io/v1 --skip-tests --set replicas=1,tls.enabled=false \
    --set image.repository=localhost/quipu,image.tag=test,resources.requests.cpu=50m |
    sed -E 's/^( *)runAsNonRoot: true/&\n\1runAsUser: 1000730000\n\1runAsGroup: 0\n\1fsGroup: 1000730000/' |
    kubectl create --filename - >/dev/null
  await "the node" "$binary" log create orders --bootstrap "$release:7001" --timeout 5s
  echo tea | "$binary" append orders --bootstrap "$release:7001" >/dev/null
  same "record under an arbitrary user" "$("$binary" read orders --bootstrap "$release:7001")" tea
}
