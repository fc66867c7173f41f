# shellcheck shell=bash
# A Kubernetes cluster. Its workers are virtual machines with containerd and a kubelet. The control plane and CoreDNS run
# beside the test's clients.

PATH=$TOOLS/kubernetes/bin:$PATH
WORKERS=(alpha beta gamma delta)

need_kubernetes() {
  need_packages buildah openssl
  need_from_conda kubernetes kubernetes-{client,node,server}=1.34 coredns etcd
  need_extended_image worker
}

install_worker() {
  install_into "$1" catatonit conntrack containerd containernetworking-plugins crun iptables
  chroot "$1" systemctl disable containerd
  install "$TOOLS"/kubernetes/bin/{kubelet,kube-proxy} "$1/usr/local/bin"
  build_image pause localhost/pause:1 --file - "$1/usr/bin" <<<$'FROM scratch\nCOPY catatonit /\nCMD ["/catatonit", "-P"]'
  cat >"$1/etc/containerd/config.toml" <<'END'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
disable_apparmor = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d" }
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = { BinaryName = "crun" }
END
  cat >"$1/etc/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$GATEWAY]
clusterDomain: cluster.local
resolvConf: ""
END
}

start_daemon() { "$@" >"$1.log" 2>&1 & }

# Puts these images on the test's disk of images. This containerd starts no container.
unpack_for_containerd() {
  local image
  printf '%s\n' 'version = 2' 'disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt",' \
    '"io.containerd.snapshotter.v1.aufs"]' >containerd.toml
  "$STORE/worker/usr/bin/containerd" --config containerd.toml --root "$RUN/images" >containerd.log 2>&1 &
  for image in "$@"; do "$STORE/worker/usr/bin/ctr" --namespace k8s.io images import "$STORE/$image.tar"; done
  kill $!
  wait $!
  make_disk images
}

start_control_plane() {
  export KUBECONFIG=$RUN/kubeconfig KUBECACHEDIR=$RUN/kube-cache
  openssl genrsa -out accounts.key
  echo test-token,admin,admin,system:masters >kube-tokens
  cat >kubeconfig <<END
clusters: [{name: test, cluster: {server: "https://$GATEWAY:6443", insecure-skip-tls-verify: true}}]
users: [{name: test, user: {token: test-token}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
END
  sysctl -qw net.ipv4.ip_forward=1
  ip route add 198.19.0.0/24 via "192.0.2.${HOST_NUMBERS[delta]}"
  start_daemon etcd --data-dir /run/etcd
  start_daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$GATEWAY" --cert-dir kube-certs \
    --token-auth-file kube-tokens --service-cluster-ip-range 198.19.0.0/24 --kubelet-preferred-address-types InternalIP \
    --service-account-{key-file,signing-key-file}=accounts.key --service-account-issuer https://kubernetes.default.svc
  wait_until kubectl get --raw /readyz
  start_daemon kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --flex-volume-plugin-dir "$RUN/plugins"
  start_daemon kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
  # The TTL and the cache are those of kubeadm.
  printf '%s\n' '. {' 'kubernetes cluster.local {' "kubeconfig $KUBECONFIG test" 'ttl 30' '}' 'cache 30' '}' >Corefile
  start_daemon coredns
}

start_kubelet() {
  local number=${HOST_NUMBERS[$1]}
  ip route add "198.18.$number.0/24" via "192.0.2.$number"
  wait_for_clock "$1"
  ssh "$1" 'cat >/etc/kubeconfig' <kubeconfig
  # shellcheck disable=SC2087
  ssh "$1" install -D /dev/stdin /etc/cni/net.d/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true,
  "ipam": {"type": "host-local", "subnet": "198.18.$number.0/24"}}]}
END
  run_on "$1" <<END
sysctl -qw net.ipv4.ip_forward=1
mount --mkdir /dev/vdb /var/lib/containerd
systemctl start containerd
# An emulated kubelet must leave some time for the pods.
systemctl set-property --runtime system.slice CPUWeight=20
systemd-run --unit kubelet -p TimerSlackNSec=200ms -E GOGC=400 kubelet --config /etc/kubelet.yaml \
  --kubeconfig /etc/kubeconfig --node-ip 192.0.2.$number --housekeeping-interval 10m
END
}

# Starts a cluster whose workers have the image $1. All traffic for services goes through one kube-proxy.
start_kubernetes() {
  local name starts=() start
  step "starting Kubernetes"
  unpack_for_containerd pause "$1"
  create_machines worker "${WORKERS[@]}"
  start_control_plane
  for name in "${WORKERS[@]}"; do
    power_on "$name" "${IMAGE_DRIVE[@]}"
    start_kubelet "$name" &
    starts+=($!)
  done
  for start in "${starts[@]}"; do wait "$start"; done
  wait_until kubectl wait --for condition=Ready "${WORKERS[@]/#/node/}"
  ssh delta systemd-run --unit kube-proxy kube-proxy --kubeconfig /etc/kubeconfig --masquerade-all
}

# Adds an empty local volume to each worker. A claim gets one on the worker that the scheduler picks for its pod.
add_volumes() {
  local name
  kubectl apply -f - <<'END'
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
  for name in "${WORKERS[@]}"; do
    kubectl create -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {generateName: $name-}
spec:
  storageClassName: local
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $(ssh -n "$name" mktemp -d /srv/volume.XXX)}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$name]}]}]}
END
  done
}

use_namespace() { kubectl config set-context test --namespace "$1"; }

has_pods() {
  kubectl get pods --selector "$1" -o json | jq -e --argjson count "$2" '.items | length == $count
    and all(.[]; .status.containerStatuses[0].ready and (.metadata.deletionTimestamp | not))' && return
  kubectl get pods
  return 1
}

# Runs a kubectl command, and waits until $WORKLOAD has exactly its desired pods, all ready. $PODS selects them.
change() {
  "$@"
  kubectl rollout status --timeout 10m "$WORKLOAD"
  wait_until has_pods "$PODS" "$(kubectl get "$WORKLOAD" -o 'jsonpath={.spec.replicas}')"
}

worker_of_first_pod() { kubectl get pods --selector "$PODS" -o 'jsonpath={.items[0].spec.nodeName}'; }

# Evicts the pods of one worker, and runs a command before they may return.
drain_a_worker() {
  local worker
  worker=$(worker_of_first_pod)
  kubectl drain "$worker" --delete-emptydir-data --timeout 5m
  "$@"
  change kubectl uncordon "$worker"
}
