#!/usr/bin/env bash
# Compares kvstore with other servers. The program is benches/compare/main.py, and -help lists its flags.
set -euo pipefail
cd "$(dirname "$0")/.."

# The tests of the releases source this line.
# shellcheck disable=SC2034,SC2154
on_core_0() { taskset -c 0 "$@" >"$dir/log.${#started[@]}.${1##*/}" 2>&1 & started+=($!); last=$!; }

exec python3 -B benches/compare/main.py "$@"
