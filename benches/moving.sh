#!/usr/bin/env bash
# What a move costs: three members of one core, W = R = 2, take a fourth in and give it up again, without clients and
# with clients at half of what the cluster can serve. One line for each move.
#
#   benches/moving.sh [-keys 400000] [-rounds 3] [-rate N]      values have 1000 bytes; KVSTORE_BIN names another program
#
# The clients' p99 is that of the seconds of the move, beside that of 8 calm seconds before it.
set -euo pipefail
cd "$(dirname "$0")/.."

keys=400000 rounds=3 rate=
while [ $# -gt 0 ]; do
    case $1 in
        -keys) keys=$2 ;;
        -rounds) rounds=$2 ;;
        -rate) rate=$2 ;;
        *) echo "usage: benches/moving.sh [-keys 400000] [-rounds 3] [-rate N]" >&2; exit 2 ;;
    esac
    shift 2
done
export KVSTORE_JOIN=true KVSTORE_CORES=1 CLUSTER_WRITE_QUORUM=2 CLUSTER_READ_QUORUM=2
# shellcheck source=tests/scripts/lib.sh
. tests/scripts/lib.sh

name() { printf 'localhost:%s' "${ports[$1]}"; }
peers_of() { printf '%s,%s,%s' "$(name 1)" "$(name 2)" "$(name 3)"; }
cluster() { "$binary" cluster -q -at "$(name 1)" "$@"; }
ticks() { awk '{ print $14 + $15 }' "/proc/${pids[$1]}/stat"; }
is_clean() { [ "$(metric 1 cleaning_bytes)$(metric 2 cleaning_bytes)$(metric 3 cleaning_bytes)" = 000 ]; }
p99() { awk '$1 ~ /^99%/ { print $3 * 1000 }' "$1"; }

# Adds node 4; sets `ms` and `bytes`, and `share`: the percent of a core that the busiest sender took.
add() {
    local began at used before=()
    for at in 1 2 3; do before[at]=$(ticks "$at"); done
    began=$(now_ms)
    cluster add "$(name 4)"
    ms=$(($(now_ms) - began)) share=0
    for at in 1 2 3; do
        used=$((($(ticks "$at") - before[at]) * 100000 / $(getconf CLK_TCK) / ms))
        share=$((used > share ? used : share))
    done
    bytes=$(metric 4 wal_bytes)
}

start_spare() {
    start_node 4
    await_node 4
}

remove() {
    within 300 is_clean
    cluster remove "$(name 4)"
    crash_node 4
    rm -r "$work/node4"
    start_spare
}

prepare
start_cluster
ports[4]=$((ports[3] + 1))
start_spare
bench=("$binary" bench -quiet -cpus 1 -workload mixed -keys "$keys" -value-size 1000 -c 48 "$(name 1)" "$(name 2)" "$(name 3)")
"${bench[@]}" -load -n 1 >/dev/null 2>&1
[ -n "$rate" ] || rate=$("${bench[@]}" -z 5s | awk '/Requests\/sec/ { printf "%d", $2 / 2 }')
for _ in $(seq "$rounds"); do
    add
    echo "no clients: $((bytes >> 20)) MB in $ms ms, $((ms * 1073742 / bytes)) s per GB, busiest sender $share % of a core"
    remove
    "${bench[@]}" -rate "$rate" -z 8s >"$work/calm"
    # In the background a command would ignore SIGINT.
    env --default-signal=INT "${bench[@]}" -rate "$rate" -z 10m >"$work/moving" &
    pids[0]=$!
    add
    kill -INT "${pids[0]}"
    wait "${pids[0]}" || true
    echo "$rate requests/s: $((bytes >> 20)) MB in $ms ms, $((ms * 1073742 / bytes)) s per GB," \
        "p99 $(p99 "$work/moving") ms, calm $(p99 "$work/calm") ms; answers:" "$(grep -o '\[[0-9]*\].*responses' "$work/moving" | xargs)"
    remove
done
