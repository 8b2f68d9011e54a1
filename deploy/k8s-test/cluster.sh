#!/usr/bin/env bash
# Starts a Kubernetes cluster of four machines inside namespaces of this one, runs a command with `kubectl` pointing at it,
# and removes the cluster. The cluster has no route out and pulls no image: its image of kvstore is built around PROGRAM.
#
#   deploy/k8s-test/cluster.sh PROGRAM deploy/k8s-test/scenarios.sh
#   deploy/k8s-test/cluster.sh PROGRAM bash
#
# It needs root, cgroup v1, and these on the PATH: etcd, coredns, kube-apiserver, kube-controller-manager, kube-scheduler,
# kube-proxy, kubelet and kubectl (all in conda-forge), and Debian's packages catatonit, conntrack, containerd,
# containernetworking-plugins, iproute2, iptables, jq, openssl, podman and runc.
#
# Addresses: the control plane and DNS 10.0.0.254, machine N 10.0.0.N, its pods 10.1.N.0/24, Services 10.2.0.0/24.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

if [ "${1-}" != --isolated ]; then
    [ $# -ge 2 ] || { echo "usage: cluster.sh PROGRAM COMMAND..." >&2; exit 2; }
    # /tmp may be in memory, and the volumes need a disk.
    WORK=$(mktemp -d /var/tmp/kvstore-k8s.XXXXXX)
    trap 'rm -rf "$WORK"' EXIT
    WORK=$WORK "$here/isolate.sh" "$0" --isolated "$@"
    exit
fi
program=$2
shift 2
export KUBECONFIG=$WORK/kubeconfig KUBECACHEDIR=$WORK/cache

background() { "$@" >"$WORK/$1.log" 2>&1 & }

await() { # command: repeats it until it succeeds, for at most two minutes
    local end=$((SECONDS + 120))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || { tail -n 5 "$WORK"/*.log; echo "error: timed out: $*"; exit 1; } >&2
        sleep 1
    done
}

build_images() {
    local podman=(podman --root "$WORK/podman" --storage-driver vfs --cgroup-manager cgroupfs --events-backend none)
    "$here/../docker/assemble.sh" "$program" "${podman[@]}" >/dev/null
    # Pods ask for a name without a registry, which containerd completes like this.
    local image
    image=$(sed -n 's/^  image: //p' "$here/../docker/compose.yaml")
    "${podman[@]}" tag "$image" "docker.io/library/$image"
    mkdir "$WORK/pause"
    cp "$(command -v catatonit)" "$WORK/pause"
    printf 'FROM scratch\nCOPY catatonit /\nENTRYPOINT ["/catatonit", "-P"]\n' >"$WORK/pause/Dockerfile"
    "${podman[@]}" build -q -t localhost/pause:1 "$WORK/pause" >/dev/null
    "${podman[@]}" save -q -m -o "$WORK/images.tar" "docker.io/library/$image" localhost/pause:1
}

start_control_plane() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$WORK/tokens.csv"
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -addext subjectAltName=IP:10.0.0.254 \
        -keyout "$WORK/api.key" -out "$WORK/api.crt" 2>/dev/null
    {
        kubectl config set-cluster test --server https://10.0.0.254:6443 --certificate-authority "$WORK/api.crt"
        kubectl config set-credentials admin --token "$token"
        kubectl config set-context test --cluster test --user admin
        kubectl config use-context test
    } >/dev/null
    background etcd --data-dir "$WORK/etcd"
    # The watch cache needs a later etcd than 3.4.16, the version in conda-forge.
    background kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.0.0.254 \
        --tls-cert-file "$WORK/api.crt" --tls-private-key-file "$WORK/api.key" --token-auth-file "$WORK/tokens.csv" \
        --service-account-issuer test --service-account-key-file "$WORK/api.key" \
        --service-account-signing-key-file "$WORK/api.key" --service-cluster-ip-range 10.2.0.0/24 \
        --kubelet-preferred-address-types InternalIP --watch-cache=false
    await kubectl get --raw /readyz
    background kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
        --flex-volume-plugin-dir "$WORK/plugins"
    background kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
    # Answers are cached for 30 s, as in many clusters, so a restarted pod's name leads to its old address for a while.
    cat >"$WORK/Corefile" <<END
. {
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG test
        ttl 30
    }
    cache 30
}
END
    background coredns -conf "$WORK/Corefile"
}

# Keeps what the programs write to fixed paths away from the real machine.
for directory in /run /var/lib /var/cache; do mount -t tmpfs tmpfs $directory; done
ip link add machines type bridge
ip address add 10.0.0.254/24 dev machines
ip link set machines up
echo 1 >/proc/sys/net/ipv4/ip_forward
ip netns attach control $$

build_images
start_control_plane
for number in 1 2 3 4; do
    ip route add "10.1.$number.0/24" via "10.0.0.$number"
    "$here/isolate.sh" "$here/machine.sh" $number >"$WORK/machine-$number.log" 2>&1 &
done
await kubectl wait --for condition=Ready --timeout 0 node/machine-{1,2,3,4}
"$@"
