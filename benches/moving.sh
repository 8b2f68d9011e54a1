#!/usr/bin/env bash
# What a move costs: three members of one core, W = R = 2, take a fourth in and give it up again, without clients and
# with clients at half of what the machine can serve. One line for each move.
#
#   benches/moving.sh [-keys 400000] [-rounds 3] [-rate N]      values have 1000 bytes; KVSTORE_BIN names another program
#
# The clients' p99 is that of the seconds of the move, beside that of 8 calm seconds before it. A second cluster with
# clients of its own stays calm all the time: what its p99 gains comes from sharing CPUs and disk with a move.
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
peers_of() {
    local first=$(($1 < 5 ? 1 : 5))
    printf '%s,%s,%s' "$(name "$first")" "$(name $((first + 1)))" "$(name $((first + 2)))"
}
cluster() { "$binary" cluster -q -at "$(name 1)" "$@"; }
ticks() { awk '{ print $14 + $15 }' "/proc/${pids[$1]}/stat"; }
is_clean() { [ "$(metric 1 cleaning_bytes)$(metric 2 cleaning_bytes)$(metric 3 cleaning_bytes)" = 000 ]; }
p99() { awk '$1 ~ /^99%/ { print $3 * 1000 }' "$1"; }
# The count of each status, and of each way in which a request got no answer.
outcomes() { awk '$1 ~ /^\[[0-9]+\]$/ { $1 = $1; printf "%s%s", gap, $0; gap = " " }' "$1"; }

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

remove() {
    within 300 is_clean
    cluster remove "$(name 4)"
    crash_node 4
    rm -r "$work/node4"
    start_node 4
    await_node 4
}

with_clients() { # file for the report, command
    local report=$work/$1
    shift
    # In the background a command would ignore SIGINT.
    env --default-signal=INT "${bench[@]}" -rate "$rate" -z 10m "${ours[@]}" >"$report" &
    pids[8]=$!
    env --default-signal=INT "${bench[@]}" -rate "$rate" -z 10m "${theirs[@]}" >"$report.other" &
    pids[9]=$!
    "$@"
    kill -INT "${pids[8]}" "${pids[9]}"
    wait "${pids[8]}" "${pids[9]}" || true
    unset "pids[8]" "pids[9]"
}

prepare
start_cluster
for at in 4 5 6 7; do ports[at]=$((ports[at - 1] + 1)); done
for at in 4 5 6 7; do start_node "$at"; done
for at in 4 5 6 7; do await_node "$at"; done
bench=("$binary" bench -quiet -cpus 1 -workload mixed -keys "$keys" -value-size 1000 -c 48)
ours=("$(name 1)" "$(name 2)" "$(name 3)") theirs=("$(name 5)" "$(name 6)" "$(name 7)")
"${bench[@]}" -load -n 1 "${ours[@]}" >/dev/null 2>&1
"${bench[@]}" -load -n 1 "${theirs[@]}" >/dev/null 2>&1
[ -n "$rate" ] || rate=$("${bench[@]}" -z 5s "${ours[@]}" | awk '/Requests\/sec/ { printf "%d", $2 / 4 }')
for _ in $(seq "$rounds"); do
    add
    echo "no clients: $((bytes >> 20)) MB in $ms ms, $((ms * 1073742 / bytes)) s per GB, busiest sender $share % of a core"
    remove
    with_clients calm sleep 8
    with_clients moving add
    echo "$rate requests/s: $((bytes >> 20)) MB in $ms ms, $((ms * 1073742 / bytes)) s per GB;" \
        "p99 $(p99 "$work/calm") -> $(p99 "$work/moving") ms," \
        "of the other cluster $(p99 "$work/calm.other") -> $(p99 "$work/moving.other") ms;" \
        "answers: $(outcomes "$work/moving"), $(outcomes "$work/moving.other")"
    remove
done
