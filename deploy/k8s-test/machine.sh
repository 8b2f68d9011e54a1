#!/usr/bin/env bash
# One machine of the test cluster: containerd, kube-proxy and kubelet. cluster.sh starts it through isolate.sh.
set -euo pipefail
number=$1
name=machine-$number

hostname "$name"
ip link add eth0 type veth peer name "$name" netns control
nsenter --net=/run/netns/control ip link set "$name" master machines up
ip address add "10.0.0.$number/24" dev eth0
ip link set eth0 up
ip route add default via 10.0.0.254
echo 1 >/proc/sys/net/ipv4/ip_forward

mkdir "$WORK/$name"
mount --bind "$WORK/$name" /var/lib
for directory in /run /var/log; do mount -t tmpfs tmpfs $directory; done
# kubelet insists on these values, which would apply to the real machine. It is shown plain files instead.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
mount --make-rshared /
install -D -m 644 "$(dirname "$0")/../docker/seccomp.json" /var/lib/kubelet/seccomp/kvstore.json

mkdir /run/cni-config
cat >/run/cni-config/pods.conflist <<END
{ "cniVersion": "1.0.0", "name": "pods", "plugins": [{ "type": "ptp",
  "ipam": { "type": "host-local", "subnet": "10.1.$number.0/24", "routes": [{ "dst": "0.0.0.0/0" }] } }] }
END

# RuntimeDefault refuses io_uring since containerd 2.0. This wrapper of runc makes the same change to the profile of an
# earlier containerd. It recognises that profile by a call that kvstore's own profile does not allow.
cat >/run/runc-without-io-uring <<'END'
#!/bin/bash
if [[ " $* " =~ \ create\ .*--bundle\ ([^ ]+) ]]; then
    config=${BASH_REMATCH[1]}/config.json
    changed=$(jq '(.linux.seccomp.syscalls[]?.names | select(index("inotify_init"))) |= map(select(test("^io_uring") | not))' \
        "$config") && echo "$changed" >"$config"
fi
exec runc "$@"
END
chmod +x /run/runc-without-io-uring

cat >/run/containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "/run/cni-config" }
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = { BinaryName = "/run/runc-without-io-uring" }
END
containerd --config /run/containerd.toml &
ctr --connect-timeout 60s --namespace k8s.io images import "$WORK/images.tar"

# The size of the connection tracking table is a setting of the real machine: 0 leaves it alone.
kube-proxy --kubeconfig "$KUBECONFIG" --conntrack-max-per-core 0 --oom-score-adj 0 &

cat >/run/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
clusterDNS: [10.0.0.254]
clusterDomain: cluster.local
resolvConf: ""
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
volumePluginDir: /run/volume-plugins
# What others do to the memory and the disk of the real machine evicts no pod and removes no image.
evictionHard: { memory.available: "0%" }
imageGCHighThresholdPercent: 100
END
exec kubelet --config /run/kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "10.0.0.$number"
