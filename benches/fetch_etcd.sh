#!/usr/bin/env bash
# Unpacks the etcd of Debian's unstable suite as target/etcd/etcd, for the comparison in benches/compare.
set -euo pipefail
cd "$(dirname "$0")/.."

benches/unpack_unstable.sh target/etcd usr/bin/etcd etcd-server
target/etcd/etcd --version
