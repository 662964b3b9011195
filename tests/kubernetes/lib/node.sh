# shellcheck shell=bash
# A Kubernetes of one node: control plane, kubelet, containerd, Services, DNS and volumes.
# The names and addresses of Pods and Services work for this shell, and nothing outside does.

NODE_ADDRESS=10.244.0.1
SERVICE_ADDRESSES=10.96.0.0/24
# Each volume serves one claim, once.
VOLUMES=24

# start_kubernetes DISK CGROUP...
start_kubernetes() {
  hide_the_machine "$@"
  set_up_network
  start_api_server
  start_containerd
  await "the API server" kubectl get --raw /readyz
  start_controllers
  start_dns
  create_volumes
  await "the node" is_node_ready
  await "DNS and Services" http --cacert certs/apiserver.crt https://kubernetes.default.svc/readyz
}

# Gives the usual directories to this test, and makes the machine's settings read-only.
hide_the_machine() {
  local group setting file
  mkdir log
  mount --bind log /var/log
  mount --bind "$1" /var/lib
  mount -t tmpfs run /run

  mkdir /run/sys
  mount -t sysfs -o ro sys /run/sys
  mount -t tmpfs cgroups /run/sys/fs/cgroup
  for group in "${@:2}"; do mount --bind --mkdir "$group" "/run$(cut -d/ -f1-5 <<<"$group")"; done
  umount --lazy /sys
  mount --move /run/sys /sys

  mount --bind /proc/sys/net /proc/sys/net
  mount --rbind -o ro /proc/sys /proc/sys
  # The kubelet would set these unless it finds these values, so it gets plain files.
  for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1,keys/root_max{keys=1000000,bytes=25000000}}; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind -o ro "$file" "/proc/sys/${setting%=*}"
  done

  printf '%s\n' "nameserver $NODE_ADDRESS" "search default.svc.cluster.local svc.cluster.local cluster.local" "options ndots:5" >resolv.conf
  mount --bind resolv.conf /etc/resolv.conf
  mount --make-rshared /
  hostname node
}

set_up_network() {
  ip link set lo up
  ip link add cni0 address 02:00:00:00:00:01 up type bridge
  ip address add $NODE_ADDRESS/24 dev cni0
  ip route add $SERVICE_ADDRESSES dev cni0
  mkdir cni
  cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
  "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
END
}

start_api_server() {
  openssl genrsa -out accounts.key 2048 2>/dev/null
  echo 'test,admin,1,system:masters' >tokens.csv
  start etcd etcd --data-dir /var/lib/etcd --unsafe-no-fsync
  start kube-apiserver kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --advertise-address $NODE_ADDRESS \
    --service-cluster-ip-range $SERVICE_ADDRESSES --kubelet-preferred-address-types InternalIP \
    --service-account-{key,signing-key}-file=accounts.key --service-account-issuer https://localhost \
    --token-auth-file tokens.csv --authorization-mode RBAC
  {
    kubectl config set-cluster test --server https://$NODE_ADDRESS:6443 --insecure-skip-tls-verify
    kubectl config set-credentials admin --token test
    kubectl config set-context test --cluster test --user admin
    kubectl config use-context test
  } >/dev/null
}

# Starts containerd, and imports the image of Quipu and one for the sandboxes of Pods.
start_containerd() {
  cat >containerd.toml <<END
version = 2
# These would write to /opt, and load a module of the kernel.
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/busybox:test"
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$run/cni" }
END
  start containerd containerd --config containerd.toml

  mkdir -p images/quipu images/busybox/root/bin
  "$checkout/packaging/rootfs" "$binary" images/quipu/root 2>/dev/null
  import_image localhost/quipu:test --file "$checkout/packaging/Dockerfile" --target from-binary images/quipu
  cp /bin/busybox images/busybox/root/bin
  printf '%s\n' 'FROM scratch' 'COPY root/ /' 'CMD ["/bin/busybox", "sleep", "infinity"]' >images/busybox/Dockerfile
  import_image localhost/busybox:test images/busybox
  rm -r images
}

# import_image NAME ARGUMENT...: builds an image, and hands it to containerd.
import_image() {
  # Without this, buildah leaves a lock in /etc/cni.
  printf '%s\n' '[network]' 'network_config_dir = "/run/buildah-cni"' >buildah.conf
  local buildah=(env "CONTAINERS_CONF=$run/buildah.conf" buildah --root "$run/images/store" --storage-driver vfs)
  "${buildah[@]}" build --quiet --isolation chroot --format docker --tag "$1" "${@:2}" >/dev/null
  "${buildah[@]}" push --quiet "$1" "docker-archive:image.tar:$1"
  ctr --namespace k8s.io images import image.tar >/dev/null
  rm image.tar
}

start_controllers() {
  start kube-controller-manager kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
    --root-ca-file certs/apiserver.crt --flex-volume-plugin-dir /run/flex
  start kube-scheduler kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
  cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
clusterDNS: [$NODE_ADDRESS]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /run/flex
makeIPTablesUtilChains: false
failSwapOn: false
oomScoreAdj: 0
imageGCHighThresholdPercent: 100
evictionHard: { nodefs.available: 100Mi }
# A changed Secret reaches the Pods within this time.
syncFrequency: 10s
END
  start kubelet kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip $NODE_ADDRESS
  start kube-proxy kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --cluster-cidr 10.244.0.0/24 --oom-score-adj 0 \
    --conntrack-{max-per-core,tcp-timeout-established,tcp-timeout-close-wait}=0
}

start_dns() {
  local cache=
  [ "$dns_cache_seconds" -eq 0 ] || cache="cache $dns_cache_seconds"
  cat >Corefile <<END
.:53 {
  bind $NODE_ADDRESS
  kubernetes cluster.local in-addr.arpa {
    kubeconfig $KUBECONFIG test
    ttl 30
  }
  $cache
}
END
  start coredns coredns
}

# Creates the default storage class and its volumes. They are directories, whose size is not enforced.
create_volumes() {
  local number
  kubectl create --filename - >/dev/null <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: local, annotations: { storageclass.kubernetes.io/is-default-class: "true" } }
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
  for ((number = 1; number <= VOLUMES; number++)); do volume "local-$number" local; done | kubectl create --filename - >/dev/null
}

# volume NAME CLASS: creates the directory of a volume, and prints its manifest.
volume() {
  mkdir -p "/var/lib/volumes/$1"
  cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: $1 }
spec:
  storageClassName: $2
  capacity: { storage: 1Ti }
  accessModes: [ReadWriteOnce]
  local: { path: /var/lib/volumes/$1 }
  nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: Exists }] }] } }
END
}

is_node_ready() {
  [ "$(kubectl get node node --output 'jsonpath={.metadata.name}{.spec.taints}')" = node ] && kubectl get serviceaccount default
}
