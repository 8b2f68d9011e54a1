#!/usr/bin/env bash
# What many cores cost each other: three nodes with W = R = 2 and more and more cores each, all on the CPUs of this
# machine, with 64 connections for each core of the node they use. Prints a table in Markdown: CPU of all three nodes per
# request.
#
# Threads that share a CPU pay for taking turns on it. So beside each cluster stand as many separate clusters of one core
# as it has cores: the same threads and connections, and nothing that one core tells another. The nodes give way to the
# load generator, as if it had a machine of its own; otherwise requests would wait in it, and come one by one.
#
#   benches/cores.sh [-seconds 3] [-cores "1 2 4 8 16"] [-bin target/release/kvstore]
set -euo pipefail
cd "$(dirname "$0")/.."

seconds=3 cores="1 2 4 8 16" kvstore=
while [ $# -gt 0 ]; do
    case $1 in
        -seconds) seconds=$2 ;;
        -cores) cores=$2 ;;
        -bin) kvstore=$(realpath "$2") ;;
        *) echo "usage: benches/cores.sh [-seconds 3] [-cores \"1 2 4 8 16\"] [-bin path]" >&2; exit 2 ;;
    esac
    shift 2
done
if [ -z "$kvstore" ]; then
    cargo build --release --quiet
    kvstore=$PWD/target/release/kvstore
fi
dir=$(mktemp -d "$PWD/target/cores.XXXXXX")
nodes=() doors=()
end() {
    [ ${#nodes[@]} = 0 ] || kill "${nodes[@]}" 2>/dev/null || true
    wait
    rm -rf "$dir"
}
trap end EXIT
trap 'exit 130' INT TERM

cpu_ticks() {
    local pid
    for pid in "${nodes[@]}"; do sed 's/.*) //' "/proc/$pid/stat"; done | awk '{ sum += $12 + $13 } END { print sum }'
}

port_of() { printf '%s' $((28580 + 3 * $1 + $2)); } # cluster from 0, node from 1

start() { # clusters cores
    local cluster at
    for ((cluster = 0; cluster < $1; cluster++)); do
        for at in 1 2 3; do
            nice -n 19 "$kvstore" -port "$(port_of $cluster $at)" -cores "$2" -dir "$dir/data/$cluster-$at" \
                -peers "$(printf '127.0.0.1:%s,' "$(port_of $cluster 1)" "$(port_of $cluster 2)")127.0.0.1:$(port_of $cluster 3)" \
                >>"$dir/log" 2>&1 &
            nodes+=($!)
        done
    done
    for ((cluster = 0; cluster < $1; cluster++)); do
        doors+=("127.0.0.1:$(port_of $cluster 1)")
        until curl -sf -o "$dir/ready" "${doors[-1]}/ready"; do
            kill -0 "${nodes[3 * cluster]}" || { cat "$dir/log" >&2; exit 1; }
            sleep 0.1
        done
        "$kvstore" bench -quiet -load -n 1 -workload get -keys 2000 "${doors[-1]}" >"$dir/load"
    done
}

stop() {
    kill "${nodes[@]}"
    wait "${nodes[@]}" || true
    nodes=() doors=()
    rm -r "$dir/data"
}

measure() { # workload connections -> CPU µs per request
    local before after requests
    before=$(cpu_ticks)
    "$kvstore" bench -quiet -workload "$1" -keys 2000 -c "$2" -z "${seconds}s" -o json "${doors[@]}" >"$dir/one.json"
    after=$(cpu_ticks)
    requests=$(sed -n '/"totals":/,$p' "$dir/one.json" | grep -m 1 -o '"requests": *[0-9]*' | grep -o '[0-9]*')
    awk -v ticks=$((after - before)) -v hz="$(getconf CLK_TCK)" -v n="$requests" 'BEGIN { printf "%.0f", ticks * 1e6 / hz / n }'
}

both() { printf '%s, %s' "$(measure put $((64 * $1)))" "$(measure get $((64 * $1)))"; }

export CLUSTER_WRITE_QUORUM=2 CLUSTER_READ_QUORUM=2 KVSTORE_SHARED_CPUS=true
echo "| Cores of a node | CPU µs: PUT, GET | as many clusters of one core | files open, one node |"
echo "|---|---:|---:|---:|"
for count in $cores; do
    start 1 "$count"
    together=$(both "$count") files=$(ls "/proc/${nodes[0]}/fd" | wc -l)
    stop
    start "$count" 1
    echo "| $count | $together | $(both "$count") | $files |"
    stop
done
