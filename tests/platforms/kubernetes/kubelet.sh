# A node of Kubernetes in namespaces of its own: containerd, the kubelet, kube-proxy and CoreDNS.
#
#   kubelet.sh ADDRESS CNI_PLUGINS
#
# It starts in the directory of a control plane, which has admin.conf and the image busybox.tar. Logs go to node/.
set -eu
top=$PWD
mkdir node && cd node
mount --make-rprivate /
mount --make-rshared /
for path in /run /var/log /var/lib; do
  mount -t tmpfs tmpfs $path
done
# The kubelet changes these, and they are the whole computer's.
for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
  cp /proc/sys/$setting "${setting##*/}"
  mount --bind "${setting##*/}" /proc/sys/$setting
done
echo 1 >/proc/sys/net/ipv4/ip_forward
ip route replace default dev "$(ip -o address show to "$1" | cut -d' ' -f2)"

# In place of the Nix daemon, which would download a closure that is not in the store.
mkdir -p /nix/var/nix/profiles
mount -t tmpfs tmpfs /nix/var/nix/profiles
mkdir -p /nix/var/nix/profiles/default/bin
cp /bin/busybox /nix/var/nix/profiles/default/bin/sh
printf '#!/nix/var/nix/profiles/default/bin/sh\ntest "$1" = --realise && test -e "$2"\n' >/nix/var/nix/profiles/default/bin/nix-store
chmod +x /nix/var/nix/profiles/default/bin/nix-store

mkdir cni
echo '{"cniVersion": "0.4.0", "name": "pods", "type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}' >cni/pods.conf
cat >containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "example.com/busybox:1"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni = { bin_dir = "$2", conf_dir = "$PWD/cni" }
[plugins."io.containerd.internal.v1.opt"]
path = "$PWD/opt"
END
containerd --config containerd.toml --root "$PWD/containerd" >containerd.log 2>&1 &
until ctr version >/dev/null 2>&1; do sleep 0.1; done
ctr -n k8s.io images import --index-name example.com/busybox:1 "$top/busybox.tar"
ctr -n k8s.io images tag example.com/busybox:1 registry.k8s.io/pause:3.10

printf 'cluster.local {\n  bind %s\n  kubernetes {\n    kubeconfig %s lab\n  }\n}\n' "$1" "$top/admin.conf" >Corefile
coredns >coredns.log 2>&1 &
kube-proxy --kubeconfig "$top/admin.conf" --hostname-override real --cluster-cidr 10.244.0.0/24 --conntrack-max-per-core 0 \
  --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 --oom-score-adj 0 >kube-proxy.log 2>&1 &
# No systemd manages cgroups here, and those of the computer must stay as they are.
kubelet --kubeconfig "$top/admin.conf" --hostname-override real --node-ip "$1" --cluster-dns "$1" --cluster-domain cluster.local \
  --resolv-conf /dev/null --cgroup-driver cgroupfs --cgroups-per-qos=false --enforce-node-allocatable= --fail-swap-on=false \
  --eviction-hard= --image-gc-high-threshold 100 --oom-score-adj 0 >kubelet.log 2>&1
