# shellcheck shell=bash
# The life of a cluster with TLS, with its operator's mistakes. A producer of Kafka and one of the SDK write all the time.
# In the end, each log has exactly what its producer has sent, in that order.

main() {
  restrict_pods
  install
  start_writers
  local cluster step steps=(
    upgrade_without_hooks restart grow_and_shrink delete_all_pods lose_a_claim lose_an_only_copy mount_wrongly
    evict_beside_a_cut renew_certificates
  )
  cluster=$(cluster_id)
  for step in ${STEPS:-${steps[*]}}; do
    "$step"
    say "$step: done"
  done
  stop_writers
  has_all_records
  reinstall
  same "cluster" "$(cluster_id)" "$cluster"
  has_all_records
  restore_into_a_second_release
}

install() {
  kubectl create secret generic billing --from-literal password=a-long-password-for-billing >/dev/null
  kubectl create --filename - >/dev/null <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: backups }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
END
  cat >values.yaml <<END
resources: { requests: { memory: 512Mi }, limits: { memory: 512Mi } }
kafka: { outside: { advertise: "$NODE_ADDRESS:{node+31000}", type: NodePort } }
backup: { schedule: "0 0 1 1 *", store: /backups/quipu, claim: backups }
definitions:
  logs: { sdk: {} }
  topics: { kafka: { partitions: 1 } }
  users: { billing: { permissions: ["read kafka/*", "append kafka/*"] } }
passwords: { billing: billing }
END
  install_release --values values.yaml
  settles 3
  helm test "$release" >/dev/null
  say "installed"
}

# Prints a number every 20 ms, until the file `stop` exists. Writes the last one to the file `$1`.
count_up() {
  local number=0
  until [ -e stop ]; do
    echo $((++number))
    sleep 0.02
  done
  echo $number >"$1"
}

write_by_sdk() { count_up sdk.last | quipu append sdk --timeout 10m; }

# Logs in as the user of the values. With -E, kcat goes on while all nodes are down.
write_by_kafka() {
  count_up kafka.last | kcat -P -E -b "$release:9092" -t kafka -X enable.idempotence=true -X message.timeout.ms=0 \
    -X security.protocol=SASL_SSL -X "ssl.ca.location=$release-admin/ca.crt" -X ssl.endpoint.identification.algorithm=https \
    -X sasl.mechanism=SCRAM-SHA-512 -X sasl.username=billing -X sasl.password=a-long-password-for-billing
}

start_writers() {
  start sdk-writer write_by_sdk
  start kafka-writer write_by_kafka
}

stop_writers() {
  touch stop
  finish sdk-writer
  finish kafka-writer
}

has_all_records() {
  same "records of the SDK" "$(quipu read sdk | cksum)" "$(seq "$(cat sdk.last)" | cksum)"
  same "records of Kafka's client" "$(limited bash -c "$(declare -f kafka); run=$run release=$release kafka -C -e -t kafka" | cksum)" \
    "$(seq "$(cat kafka.last)" | cksum)"
}

restart() {
  kubectl rollout restart statefulset "$release" >/dev/null
  settles 3
  same "crashes" "$(restarts)" "0 0 0"
  # The node has no DNS name that a certificate could have.
  local outside=(-b "$NODE_ADDRESS:31002" -X ssl.endpoint.identification.algorithm=none)
  same "brokers outside" "$(kafka "${outside[@]}" -L | grep -c "at $NODE_ADDRESS:3100[123]")" 3
}

scale_to() {
  upgrade_release --set "replicas=$1"
  settles "$1"
  say "$1 nodes"
}

# The second growth finds the claims of the removed nodes.
grow_and_shrink() {
  local before
  before=$(kubectl get pods "$release"-{1,2,3} --output 'jsonpath={..uid}')
  scale_to 5
  quipu log move sdk --from 1 --to 5 >/dev/null
  scale_to 3
  scale_to 5
  scale_to 3
  [ "$(kubectl get pods "$release"-{1,2,3} --output 'jsonpath={..uid}')" = "$before" ] || fail "scaling has replaced a Pod"
}

delete_all_pods() {
  kubectl delete pods "$release"-{1,2,3} --grace-period 1 >/dev/null
  settles 3
}

lose_a_claim() {
  kubectl delete --wait=false persistentvolumeclaim "data-$release-2" >/dev/null
  kubectl delete pod "$release-2" >/dev/null
  settles 3
}

# A rollout gives node 3 another directory, while it has the only replica of a log. It stops there, and is rolled back.
# Then the same mistake hits all Pods at once, and the rollback goes to the revision that has created the cluster.
mount_wrongly() {
  create_single_on 3
  upgrade_release --set-json 'env=[{"name": "QUIPU_DATA_DIR", "value": "/var/lib/quipu/wrong"}]'
  await "the doctor to name the empty directory" doctor_finds '[empty-directory:3]'
  helm rollback "$release" --timeout "${PATIENCE}s" >/dev/null
  settles 3
  same "the log with one replica" "$(quipu read single)" tea

  upgrade_release --set-json 'env=[{"name": "QUIPU_DATA_DIR", "value": "/var/lib/quipu/also-wrong"}]'
  kubectl delete pods "$release"-{1,2,3} --grace-period 1 >/dev/null
  await "node 1 to find no cluster" logs_mention 1 'has a cluster to join'
  helm rollback "$release" 1 --no-hooks >/dev/null
  kubectl delete pods "$release"-{1,2,3} --grace-period 1 >/dev/null
  settles 3
  same "the log with one replica" "$(quipu read single)" tea
  quipu log delete single --yes >/dev/null
}

may_found() { kubectl get configmap "$release-founding" --output 'jsonpath={.data.argument}' | grep -c -e --nodes || true; }

# Even without hooks, the first upgrade withdraws the right to create a cluster, and no rollback restores it.
upgrade_without_hooks() {
  same "right to create a cluster after the installation" "$(may_found)" 1
  upgrade_release --no-hooks
  helm rollback "$release" 1 --no-hooks >/dev/null
  same "right to create a cluster after a rollback" "$(may_found)" 0
  settles 3
}

# The claim with the only replica of a log is gone for good. Its Pod waits until the operator gives that log up.
lose_an_only_copy() {
  create_single_on 3
  kubectl delete --wait=false persistentvolumeclaim "data-$release-3" >/dev/null
  kubectl delete pod "$release-3" >/dev/null
  await "the doctor to name the empty directory" doctor_finds '[empty-directory:3]'
  quipu node confirm-loss 3 --yes >/dev/null
  await "node 3 to join" logs_mention 3 'joining a cluster'
  await "the deletion of the lost log" quipu log delete single --yes
  settles 3
}

# create_single_on NODE: creates the log `single`, whose only replica is on that node.
create_single_on() {
  local home
  quipu log create single --replicas 1 >/dev/null
  echo tea | quipu append single >/dev/null
  home=$(quipu log describe single --json | grep -o '"node":[0-9]*' | head -n 1 | cut -d: -f2)
  [ "$home" = "$1" ] || quipu log move single --from "$home" --to "$1" >/dev/null
}

logs_mention() { kubectl logs "$release-$1" | grep -F "$2"; }

# in_network_of NODE COMMAND...: runs a command in the network namespace of a Pod.
in_network_of() {
  local address namespace
  address=$(kubectl get pod "$release-$1" --output 'jsonpath={.status.podIP}')
  for namespace in /run/netns/*; do
    nsenter --net="$namespace" ip address | grep -F "inet $address/" >/dev/null || continue
    nsenter --net="$namespace" "${@:2}"
  done
}

evict() {
  kubectl create --raw "/api/v1/namespaces/default/pods/$release-$1/eviction" --filename - \
    <<<"{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$release-$1\"}}" 2>&1
}

is_replaced() { [ "$(kubectl get pod "$release-$1" --output 'jsonpath={.metadata.uid}')" != "$2" ]; }

evict_beside_a_cut() {
  in_network_of 1 nft --file - <<END
table ip cut {
  chain input { type filter hook input priority 0; ip saddr != { $NODE_ADDRESS, 127.0.0.1 } drop; }
}
END
  await "Pod 1 to become unready" is_unready 1
  kubectl wait poddisruptionbudget "$release" --for 'jsonpath={.status.disruptionsAllowed}=0' >/dev/null
  same "an eviction beside the cut" "$(evict 2 | grep -o TooManyRequests || true)" TooManyRequests

  # A deletion ignores the budget. The Pod then waits by itself, so that the logs keep their majorities.
  local deleted
  deleted=$(kubectl get pod "$release-3" --output 'jsonpath={.metadata.uid}')
  kubectl delete pod "$release-3" --wait=false >/dev/null
  ! kubectl wait pod "$release-3" --for delete --timeout 15s >/dev/null 2>&1 || fail "a Pod has stopped beside the cut"
  same "the waiting Pod" "$(kubectl get pod "$release-3" --output 'jsonpath={.metadata.uid}')" "$deleted"

  in_network_of 1 nft delete table ip cut
  await "Pod 3 to be replaced" is_replaced 3 "$deleted"
  settles 3
  await "an eviction after the cut" evict 2
  await "Pod 2 to go" is_unready 2
  settles 3
}

# Prints the serial number of the certificate that a node presents.
served_certificate() { openssl s_client -connect "$release-$1.$release-nodes:7001" </dev/null 2>/dev/null | openssl x509 -noout -serial; }

serves_certificate() { [ "$(served_certificate "$1")" = "$2" ]; }

renew_certificates() {
  local before renewed node
  kubectl get secret "$release-nodes" --output 'jsonpath={.data.tls\.crt}' | base64 --decode >former.crt
  ! quipu certs revoke former.crt >/dev/null 2>&1 || fail "the key of all Pods was revoked"
  before=$(pods --output 'jsonpath={..uid}')
  upgrade_release
  renewed=$(kubectl get secret "$release-nodes" --output 'jsonpath={.data.tls\.crt}' | base64 --decode | openssl x509 -noout -serial)
  for node in 1 2 3; do await "node $node to use its new certificate" serves_certificate $node "$renewed"; done
  quipu certs revoke former.crt >/dev/null 2>&1
  settles 3
  [ "$(pods --output 'jsonpath={..uid}')" = "$before" ] || fail "the renewal has replaced a Pod"
}

reinstall() {
  helm uninstall "$release" --wait --cascade foreground --timeout "${PATIENCE}s" >/dev/null
  install_release --values values.yaml
  settles 3
}

restore_into_a_second_release() {
  local volume
  kubectl create job backup --from "cronjob/$release-backup" >/dev/null
  kubectl wait job backup --for condition=Complete --timeout "${PATIENCE}s" >/dev/null
  volume=$(kubectl get persistentvolumeclaim backups --output 'jsonpath={.spec.volumeName}')

  release=second
  install_release --set resources.requests.memory=512Mi,resources.limits.memory=512Mi
  settles 3
  quipu restore --store "/var/lib/volumes/$volume/quipu" >/dev/null
  has_all_records
}
