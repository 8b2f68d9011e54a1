#!/usr/bin/env bash
# A whole cluster: the original's three scenarios and four consistency tests, and the consistency of single requests.
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"

prepare
say "Three nodes"
start_cluster
for at in 1 2 3; do
    for other in $((at % 3 + 1)) $(((at + 1) % 3 + 1)); do
        check_that "node $at sees node $other" within 60 sees "$at" "$other" up
    done
done

say "Scenario 1: write to one node, read from another"
check "PUT through node 1" OK "$(put 1 test:1 hello)"
check "GET through node 2" hello "$(get 2 test:1)"

say "Scenario 2: batch and scan"
check "BATCH of 100" "Batch Processed" "$(for i in {1..100}; do echo "prod:$i=item-$i"; done | batch 1)"
# In byte order prod:6 to prod:9 come after prod:50, and prod:100 comes before it.
check "SCAN from prod:1 to prod:50 through node 2" 47 "$(rows_of "$(scan 2 prod:1 prod:50 consistency=all)")"
check "SCAN of all" 100 "$(rows_of "$(scan 3 prod: prod:~ consistency=all)")"
check "SCAN with limit=10" 10 "$(rows_of "$(scan 3 prod: prod:~ "consistency=all&limit=10")")"

say "Scenario 3: delete"
check "PUT" OK "$(put 1 temp:1 delete-me)"
check "GET" delete-me "$(get 1 temp:1)"
check "DELETE" Deleted "$(delete 1 temp:1)"
check "GET" "Not Found" "$(get 1 temp:1)"
check_that "no node has it any more" within 60 everywhere temp:1 "Not Found"

say "Test 1: all replicas have the same data"
check "PUT through node 1" OK "$(put 1 consistency:test v1)"
check_that "each node by itself has v1" within 60 everywhere consistency:test v1

say "Test 2: write through node 2, read at once through node 3"
check "PUT" OK "$(put 2 cross:node data-from-n2)"
check "GET" data-from-n2 "$(get 3 cross:node)"

say "Test 3: the later write wins everywhere"
check "PUT v1" OK "$(put 1 versioned:key v1)"
check "PUT v2" OK "$(put 1 versioned:key v2)"
check_that "each node by itself has v2" within 60 everywhere versioned:key v2

say "Consistency of one request"
for level in consistency=one consistency=quorum consistency=all r=1 r=2 r=3; do
    check "GET with $level" v2 "$(get 1 versioned:key "$level")"
done
for level in consistency=one consistency=quorum consistency=all w=1 w=2 w=3; do
    check "PUT with $level" OK "$(put 1 level:key "$level" "$level")"
done
check "more copies than there are: 400" 400 "$(status_of "$(url 1)/get?key=level:key&r=4")"
version=$(version_of -X POST "$(url 1)/put" -d '{"key":"token:key","value":"mine"}')
check_that "PUT tells its version" [ ${#version} = 25 ]
check "GET through node 2 of that version or a later one" mine \
    "$(http -H "X-KV-After: $version" "$(url 2)/get?key=token:key")"
check "GET tells the same version" "$version" "$(version_of "$(url 3)/get?key=token:key&r=3")"
future=ffff${version:4}
check "GET of a version that nobody has: 504" 504 \
    "$(status_of -H "X-KV-After: $future" "$(url 2)/get?key=token:key")"

say "Test 4: quorum behaviour with one node down"
crash_node 3
check "PUT through node 1" OK "$(put 1 quorum:test data)"
check "GET through node 1 with two of three nodes" data "$(get 1 quorum:test)"
check_that "node 1 notices" within 60 sees 1 3 down
check "PUT with w=2" OK "$(put 1 quorum:test2 data2 w=2)"
check "PUT with w=3: 503" 503 "$(status_of -X POST "$(url 1)/put?w=3" -d '{"key":"quorum:no","value":"x"}')"
start_node 3
check_that "node 3 is back" await_node 3
check_that "it gets what it missed" within 60 same_rows quorum: quorum:~ 1 2 3
check "GET through node 3" data "$(get 3 quorum:test)"
check "the refused write is on no node" "Not Found" "$(get 1 quorum:no r=3)"

say "Stop"
for at in 1 2 3; do check_that "node $at stops with exit code 0" stop_node "$at"; done

finish
