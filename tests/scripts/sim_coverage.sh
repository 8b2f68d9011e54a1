#!/usr/bin/env bash
# Reports which lines of the code that decides about data the simulator reaches.
#
#   tests/scripts/sim_coverage.sh [FIRST..END [JOBS]]      seeds 0..2000 on all cores if none are named
#
# It exits with 1 if a seed fails, and with 77 if the LLVM tools are missing. See docs/simulator.md.
set -euo pipefail
cd "$(dirname "$0")/../.."

seeds=${1:-0..2000}
jobs=${2:-$(nproc)}
place=$PWD/target/coverage
program=$place/kvstore

PATH=$(rustc --print target-libdir)/../bin:$PATH
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
for tool in llvm-cov llvm-profdata; do
    if [[ $("$tool" --version 2>&1) != *"version $llvm."* ]]; then
        echo "skipped: $tool $llvm is not installed: rustup component add llvm-tools" >&2
        exit 77
    fi
done

# Cargo uses this wrapper only for our own crate, so the dependencies are shared with the long run.
mkdir -p "$place"
printf '#!/bin/sh\nexec "$@" -C instrument-coverage\n' >"$place/instrument"
chmod +x "$place/instrument"
CARGO_INCREMENTAL=0 RUSTC_WORKSPACE_WRAPPER=$place/instrument cargo build --profile long --bin kvstore
rm -f "$program"
mv "${CARGO_TARGET_DIR:-target}/long/kvstore" "$program"
rm -f "$place"/*.profraw

# With -keep-going each seed has its own process, so no two threads contend for the counters.
code=0
LLVM_PROFILE_FILE=$place/%4m.profraw "$program" sim -seeds "$seeds" -jobs "$jobs" -keep-going || code=$?
[ "$code" -le 1 ] || exit "$code"
llvm-profdata merge -sparse -o "$place/profile" "$place"/*.profraw

# Each line of the listing is "number|count|source", under a line with the path of its file.
llvm-cov show "$program" -instr-profile "$place/profile" -show-instantiations=false \
    -ignore-filename-regex 'store/offline/|header_recovery' src/cluster src/store src/node/coordinator |
    awk -F '|' -v unreached="$place/unreached.txt" '
        /^\/.*:$/ {
            file = $0; sub(/.*\/src\//, "", file); sub(/:$/, "", file)
            layer = file; sub(/\/.*/, "", layer); sub(/node/, "node/coordinator", layer)
        }
        $2 ~ /[0-9]/ { lines[file]++; lines[layer]++ }
        $2 ~ /^ *0$/ {
            missed[file]++; missed[layer]++
            print "src/" file ":" $1 + 0 ":" substr($0, length($1 $2) + 3) >unreached
        }
        END {
            for (it in lines)
                printf "%5d of %5d lines unreached, %5.1f %% reached  %s\n",
                    missed[it], lines[it], 100 - 100 * missed[it] / lines[it], it
        }' | sort -n
exit "$code"
