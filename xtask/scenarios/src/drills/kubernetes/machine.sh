# Kubernetes cluster of one machine, in the namespaces of this shell. It ends with its standard input.
#
# Arguments: directory for its files, which are in memory and not visible outside, and the name of its control group.
# Prints its process number as soon as others can enter the namespaces.
directory=$1 group=$2
# The process file system is still that of the caller.
read -r pid _ </proc/self/stat
mount -t tmpfs -o mode=755 tmpfs "$directory"
cd "$directory"
mount --make-rshared /
mount -t proc proc /proc
mkdir kubelet logs
# Programs write to fixed paths, too. Nothing of that may reach the system.
mount -t tmpfs tmpfs /run
for part in etc var; do
    mkdir "$part" "$part.work"
    mount -t overlay -o "lowerdir=/$part,upperdir=$part,workdir=$part.work" overlay "/$part"
done
# The kubelet checks these values of the kernel, and would change them for the whole system.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=kubelet/$(basename "${setting%=*}")
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done

hostname machine
ip link set lo up
ip address add 10.96.0.10/32 dev lo
ip link add eth0 type bridge
ip address add 10.0.0.1/24 dev eth0
ip link set eth0 up
ip route add default dev eth0
echo 1 >/proc/sys/net/ipv4/ip_forward
# As in a pod of the namespace `default`.
printf 'search default.svc.cluster.local svc.cluster.local cluster.local\nnameserver 10.96.0.10\noptions ndots:5\n' >/etc/resolv.conf

cat >containerd.toml <<EOF
version = 2
root = "$PWD/containerd"
disabled_plugins = ["io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$TOOLS/lib/cni"
conf_dir = "$PWD/network"
EOF
mkdir network
cat >network/pods.conflist <<EOF
{ "cniVersion": "0.4.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "pods", "isGateway": true,
  "ipam": { "type": "host-local", "ranges": [[{ "subnet": "10.244.0.0/24" }]], "routes": [{ "dst": "0.0.0.0/0" }] }
}] }
EOF
cat >kubelet.yaml <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
cgroupRoot: /$group
enforceNodeAllocatable: []
failSwapOn: false
address: 10.0.0.1
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
resolvConf: ""
evictionHard: { memory.available: 0% }
makeIPTablesUtilChains: false
volumePluginDir: $PWD/kubelet/plugins
EOF
cat >"$KUBECONFIG" <<EOF
apiVersion: v1
kind: Config
current-context: test
clusters: [{ name: test, cluster: { server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true } }]
users: [{ name: test, user: { token: test } }]
contexts: [{ name: test, context: { cluster: test, user: test } }]
EOF
# The controllers have their usual name, which admission policies look at.
sed 's/token: test/token: controllers/' "$KUBECONFIG" >controllers.kubeconfig
printf 'test,test,test,system:masters\ncontrollers,system:kube-controller-manager,controllers\n' >tokens.csv
openssl genrsa -out accounts.key 2048 2>/dev/null
cat >Corefile <<EOF
. {
    bind 10.96.0.10
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG test
        ttl 0
    }
}
EOF

background() { "$@" >"logs/$1" 2>&1 & }
background containerd --config containerd.toml
background etcd --data-dir etcd
background kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certificates \
    --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none \
    --service-cluster-ip-range 10.96.0.0/24 --kubelet-preferred-address-types InternalIP \
    --service-account-issuer test --service-account-key-file accounts.key \
    --service-account-signing-key-file accounts.key --token-auth-file tokens.csv --authorization-mode AlwaysAllow
echo "$pid"
exec >&2
until kubectl get --raw /readyz >/dev/null 2>&1; do sleep 0.2; done
background kube-controller-manager --kubeconfig controllers.kubeconfig --leader-elect=false --bind-address 127.0.0.1 \
    --cert-dir certificates --service-account-private-key-file accounts.key
background kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --bind-address 127.0.0.1 --cert-dir certificates
background kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --root-dir "$PWD/kubelet" --node-ip 10.0.0.1
background coredns -conf Corefile

# Disks for the volume claims of the pods. Each serves only one claim.
for number in $(seq 30); do
    mkdir -p "disks/$number/lost+found"
    cat <<EOF
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: disk-$number }
spec:
  capacity: { storage: 10Gi }
  accessModes: [ReadWriteOnce]
  local: { path: $PWD/disks/$number }
  nodeAffinity:
    required: { nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: In, values: [machine] }] }] }
EOF
done | kubectl apply --filename - >logs/disks
cat >/dev/null
