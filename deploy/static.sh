#!/bin/sh
# Builds a kvstore that needs no library, for the architecture of this machine, and prints its path.
set -eu
cd "$(dirname "$0")/.."
# The target is named so that the flag does not apply to build scripts.
target=$(rustc -vV | sed -n 's/^host: //p')
RUSTFLAGS="${RUSTFLAGS:-} -C target-feature=+crt-static" cargo build --release --locked --target "$target"
realpath "${CARGO_TARGET_DIR:-target}/$target/release/kvstore"
