#!/usr/bin/env bash
# Tries the image: three containers with 256 MiB of memory each form a cluster, and are restarted one after the other while
# `kvstore verify` writes, reads and judges the answers. Builds the image first unless it is there.
#
#   deploy/docker/try.sh            # with docker
#   deploy/docker/try.sh podman     # or another engine, with its global options
#   IO_BACKEND=io_uring deploy/docker/try.sh     # with seccomp.json instead of the engine's default profile
#   LIMITS="--ulimit nofile=20000:20000 --ulimit nproc=4096:4096" deploy/docker/try.sh     # instead of the engine's limits
set -euo pipefail
cd "$(dirname "$0")/../.."

engine=("${@:-docker}")
options=(-e IO_BACKEND="${IO_BACKEND:-auto}")
if [ "${IO_BACKEND-}" = io_uring ]; then
    options+=(--security-opt seccomp=deploy/docker/seccomp.json)
    : "${LIMITS=--ulimit memlock=-1}"
fi
read -ra limits <<<"${LIMITS-}"
image=$(sed -n 's/^  image: //p' deploy/docker/compose.yaml)
net=kvstore-try-$$
members=$net-1:8081,$net-2:8081,$net-3:8081
secret=$(head -c 32 /dev/urandom | od -An -tx1 | tr -d ' \n')

end() {
    "${engine[@]}" rm -f -v "$net-1" "$net-2" "$net-3" "$net-judge" >/dev/null 2>&1 || true
    "${engine[@]}" network rm "$net" >/dev/null 2>&1 || true
}
trap end EXIT
trap 'exit 130' INT TERM

start() { # name, options and arguments
    "${engine[@]}" run -d --name "$net-$1" -m 256m --read-only --cap-drop ALL "${limits[@]}" \
        --security-opt no-new-privileges "${options[@]}" "${@:2}" >/dev/null
}

until_well() { # node
    local tries=0
    until "${engine[@]}" exec "$net-$1" /kvstore status -q -url "$net-1,$net-2,$net-3" 2>/dev/null; do
        [ $((++tries)) -lt 100 ] || { "${engine[@]}" logs "$net-$1" | tail -n 20 >&2; exit 1; }
        sleep 0.3
    done
}

"${engine[@]}" image inspect "$image" >/dev/null 2>&1 ||
    "${engine[@]}" build -f deploy/docker/Dockerfile -t "$image" .
"${engine[@]}" network create "$net" >/dev/null
for at in 1 2 3; do
    start $at --network "$net" -p 127.0.0.1:2848$at:8081 -e KVSTORE_PEERS="$members" \
        -e KVSTORE_ADVERTISE="$net-$at:8081" -e CLUSTER_SECRET="$secret" \
        -e KVSTORE_INSECURE_NO_AUTH=true "$image"
done
until_well 1
"${engine[@]}" logs "$net-1" 2>&1 | grep "I/O Backend:" || true
# Through ports of this machine: a container may have another address after a restart.
start judge --network host "$image" verify -duration 40s localhost:28481 localhost:28482 localhost:28483
for at in 1 2 3; do
    "${engine[@]}" restart -t 30 "$net-$at" >/dev/null
    until_well $at
    echo "node $at is back, and no member lacks anything"
done
code=$("${engine[@]}" wait "$net-judge")
"${engine[@]}" logs "$net-judge"
exit "$code"
