#!/usr/bin/env bash
# The storage engine beside RocksDB, on the same disk and one CPU, taking turns: the same keys, values and batches, the
# same memory, filters of 10 bits, no compression, direct I/O. One line for each phase, as benches/engine.rs explains.
# Ours runs once more with compression.
#
#   apt-get install rocksdb-tools
#   benches/engine.sh [-keys 3000000] [-rounds 3]
#
# CPU is that of the whole process divided by its operations, without what it takes to open the database. Both finish
# their compactions before they are read.
set -euo pipefail
cd "$(dirname "$0")/.."

keys=3000000 rounds=3
while [ $# -gt 0 ]; do
    case $1 in
        -keys) keys=$2 ;;
        -rounds) rounds=$2 ;;
        *) echo "usage: benches/engine.sh [-keys 3000000] [-rounds 3]" >&2; exit 2 ;;
    esac
    shift 2
done
command -v db_bench >/dev/null || { echo "error: db_bench is not installed: apt-get install rocksdb-tools" >&2; exit 1; }
ours=$(cargo bench --no-run --bench engine 2>&1 | sed -n 's/.*Executable.*(\(.*\))/\1/p')
dir=$(mktemp -d "$PWD/target/engine.XXXXXX")
trap 'rm -rf "$dir"' EXIT

timed() { # benchmark [arguments] -> seconds of CPU
    local benchmark=$1 TIMEFORMAT='%U %S'
    shift
    { time taskset -c 0 db_bench --db="$dir/rocksdb" --benchmarks="$benchmark" --num="$keys" --key_size=16 \
        --value_size=100 --write_buffer_size=8388608 --cache_size=33554432 --bloom_bits=10 --compression_type=none \
        --use_direct_reads --use_direct_io_for_flush_and_compaction --histogram "$@" >"$dir/out" 2>"$dir/err"; } 2>&1 |
        awk '{ print $1 + $2 }'
}

opening=0
rocksdb() { # phase benchmark operations [arguments]
    local phase=$1 benchmark=$2 operations=$3 cpu
    shift 3
    cpu=$(timed "$benchmark" "$@")
    awk -v phase="$phase" -v cpu="$cpu" -v opening="$opening" -v n="$operations" '
        /ops\/sec/ { for (i = 1; i < NF; i++) if ($(i + 1) ~ /^ops\/sec/) rate = $i }
        /^Min:/ { longest = $NF }
        /^Percentiles:/ { p50 = $3; p99 = $7; p999 = $9 }
        END {
            printf "%-8s%10.0f%8.2f%8.1f%9.1f%9.1f%9.0f\n", phase, rate, (cpu - opening) * 1e6 / n, p50, p99, p999, longest
        }' "$dir/out"
}

for round in $(seq "$rounds"); do
    echo "== round $round: kvstore"
    phases=(cold absent scan10 scan100 hot hot10 hot100)
    [ "$round" -gt 1 ] || phases=(load settle "${phases[@]}")
    taskset -c 0 "$ours" "$dir/kvstore/" keys="$keys" "${phases[@]}"
    echo "== round $round: kvstore with lz4"
    taskset -c 0 "$ours" "$dir/lz4/" keys="$keys" compression=lz4 "${phases[@]::${#phases[@]}-3}"
    echo "== round $round: RocksDB"
    if [ "$round" = 1 ]; then
        rocksdb load fillrandom "$keys" --batch_size=1000 --sync
        timed waitforcompaction --use_existing_db >/dev/null
    fi
    opening=$(timed readrandom --use_existing_db --reads=1)
    rocksdb cold readrandom 50000 --use_existing_db --reads=50000
    rocksdb absent readmissing 200000 --use_existing_db --reads=200000
    rocksdb scan10 seekrandom 20000 --use_existing_db --reads=20000 --seek_nexts=10
    rocksdb scan100 seekrandom 10000 --use_existing_db --reads=10000 --seek_nexts=100
    # Twice, and the second counts: the first fills the cache.
    hot=(--use_existing_db --num=$((keys / 100)))
    rocksdb hot readrandom,readrandom 1000000 "${hot[@]}" --reads=500000
    rocksdb hot10 seekrandom,seekrandom 200000 "${hot[@]}" --reads=100000 --seek_nexts=10
    rocksdb hot100 seekrandom,seekrandom 60000 "${hot[@]}" --reads=30000 --seek_nexts=100
done
