#!/usr/bin/env bash
# What `kubectl scale` does to the pods of deploy/k8s, with processes: 3, 5, 4 and 3 members, a new volume, and a pod that
# is scaled away before it was removed. All have the same settings, and `kvstore verify` is at work meanwhile.
#
#   SECONDS_OF_LOAD=60 tests/scripts/test_scaling.sh
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"

export KVSTORE_JOIN=true

name() { printf 'localhost:%s' "${ports[$1]}"; }
peers_of() { printf '%s,%s,%s' "$(name 1)" "$(name 2)" "$(name 3)"; }
cluster() { "$binary" cluster -at "$(name 1)" "$@"; }
is_ready() { [ "$(status_of "$(url "$1")/ready")" = 200 ]; }
is_calm_with() { cluster | grep -q "^epoch .*: $1 members.*nothing moves"; }

start_pod() {
    start_node "$1"
    await_node "$1" || die "pod $1 does not start"
}

has_all() { # what, nodes
    local at
    for at in "${@:2}"; do
        within 20 is_ready "$at" || true
        check "$1: all keys through pod $at" 300 "$(rows_of "$(scan "$at" key: 'key;' r=1)")"
    done
}

prepare
say "Three pods"
start_cluster
for at in 4 5; do
    ports[at]=$((ports[at - 1] + 1))
    until is_free "${ports[at]}"; do ports[at]=$((ports[at] + 1)); done
done
check "300 keys" "Batch Processed" "$(for i in {1..300}; do echo "key:$i=$i"; done | batch 1)"
"$binary" verify -duration "${SECONDS_OF_LOAD:-30}s" -c 2 "$(name 1)" "$(name 2)" "$(name 3)" "$(name 4)" "$(name 5)" \
    >"$work/verify" 2>&1 &
pids[0]=$!

say "Up to five: one is added, one asks for it"
start_pod 4
check "a new pod is not ready" 503 "$(status_of "$(url 4)/ready")"
check_that "it is added" cluster add "$(name 4)"
KVSTORE_JOIN=auto start_pod 5
check_that "the fifth has itself added" within 40 is_calm_with 5
has_all "five members" 1 4 5

say "Down to four: removed first, then scaled"
check_that "pod 5 is removed" cluster remove "$(name 5)"
check_that "and stopped" stop_node 5

say "Down to three, the other way round"
crash_node 4
check "a pod that is down is not removed unasked" 1 "$(cluster remove "$(name 4)" 2>&1 | grep -c "is down")"
start_pod 4
within 20 is_ready 4
check_that "scaled up again, it is" cluster remove "$(name 4)"
check_that "and stopped" stop_node 4
has_all "three members" 1 2 3

say "A pod gets a new volume"
crash_node 2
rm -r "$work/node2"
start_pod 2
check_that "it is replaced" cluster replace "$(name 2)"
has_all "after the new volume" 2

say "What the clients have seen"
check_that "all promises were kept" wait "${pids[0]}"
unset "pids[0]"
cat "$work/verify"
finish
