#!/usr/bin/env bash
# Compares kvstore with other servers. The program is benches/compare/main.py, and -help lists its flags.
set -euo pipefail
cd "$(dirname "$0")/.."

exec python3 -B benches/compare/main.py "$@"
