#!/usr/bin/env bash
# benches/beside_redis/run.sh PROGRAM prints the CPU time that our Go and Rust clients spend on a call, beside go-redis
# and redis-rs. It needs .ci/install, openssl, and apt, with which it fetches go-redis.
set -euo pipefail
program=$(realpath "${1:?usage: run.sh PROGRAM}")
cd "$(dirname "$0")/../.."
PATH=$PATH:$PWD/target/conda/go/bin:$PWD/target/conda/sources/bin
built=$PWD/target/beside-redis
node_port=21581 valkey_port=21582 valkey_tls_port=21583

cargo build --quiet --release --locked --manifest-path benches/beside_redis/rust/Cargo.toml --target-dir "$built"
# Debian 12 has only version 5 of go-redis.
[ -d target/go-redis/src ] || benches/unpack_unstable.sh target/go-redis usr/share/gocode/src \
    golang-github-{redis-go-redis,cespare-xxhash-v2,dgryski-go-rendezvous}-dev
GO111MODULE=off GOPATH=$PWD/target/go-redis CGO_ENABLED=0 \
    go build -C benches/beside_redis/go -buildvcs=false -gcflags=all=-lang=go1.23 -o "$built/go"

# In memory, a put waits for no disk, as in Valkey.
dir=$(mktemp -d -p /dev/shm)
servers=()
trap 'kill "${servers[@]}"; wait; rm -r "$dir"' EXIT
cd "$dir"
new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1)
"${new[@]}" -subj /CN=ca -keyout ca.key -out ca.pem 2>/dev/null
"${new[@]}" -subj /CN=localhost -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE \
    -addext subjectAltName=DNS:localhost -keyout node.key -out node.pem 2>/dev/null

valkey-server --bind 127.0.0.1 --port $valkey_port --tls-port $valkey_tls_port --tls-cert-file node.pem \
    --tls-key-file node.key --tls-auth-clients no --save "" >valkey.log &
servers+=($!)
TLS_MODE=offer TLS_CERT_FILE=node.pem TLS_KEY_FILE=node.key \
    "$program" -listen 127.0.0.1 -port $node_port -dir data -cores 1 >node.log 2>&1 &
servers+=($!)
timeout 60 sh -c "until grep -q 'running on port' node.log && grep -q 'Ready to accept' valkey.log; do sleep 0.1; done" ||
    { cat node.log valkey.log >&2; exit 1; }

echo "| Client | Transport | Call | Bytes | Ours, µs | Theirs, µs | Ratio |"
echo "|---|---|---|---:|---:|---:|---:|"
for load in "$built/go" "$built/release/beside-redis"; do
    "$load" localhost:$node_port localhost:$valkey_port
    "$load" localhost:$node_port localhost:$valkey_tls_port ca.pem
done
