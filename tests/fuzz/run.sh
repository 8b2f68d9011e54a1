#!/usr/bin/env bash
# Builds and runs one fuzz target. It needs a C++ compiler and `cargo install --locked cargo-fuzz`, but no nightly Rust.
#
#   tests/fuzz/run.sh http|peer|stored|text SECONDS    fuzzes, and keeps the corpus in target/fuzz/corpus
#   tests/fuzz/run.sh http|peer|stored|text FILE       repeats a finding from tests/fuzz/artifacts
#
# FUZZ_CASE=N runs only one parser of the target. They are listed in harness/mod.rs, and counted from 0.
set -euo pipefail
if [ $# != 2 ]; then
    echo "usage: $0 http|peer|stored|text SECONDS|FILE" >&2
    exit 2
fi
root=$(realpath "$(dirname "$0")/../..")

options=(-max_len=32768 -timeout=10 -entropic_scale_per_exec_time=1 -print_final_stats=1)
if [[ $2 =~ ^[0-9]+$ ]]; then
    inputs=$root/target/fuzz/corpus/$1
    mkdir -p "$inputs"
    options+=("-max_total_time=$2")
else
    inputs=$(realpath -e "$2")
fi

# Archives are unpacked and synced, which is fast only in memory.
FUZZ_SCRATCH=$(mktemp -d /dev/shm/kvstore-fuzz.XXXXXX)
export FUZZ_SCRATCH
trap 'rm -rf "$FUZZ_SCRATCH"' EXIT

cd "$root"
# The targets use the same versions of all crates as the product.
cp Cargo.lock tests/fuzz/
cargo fuzz run --fuzz-dir tests/fuzz --target-dir target/fuzz --dev --sanitizer none "$1" "$inputs" -- "${options[@]}"
