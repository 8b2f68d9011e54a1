#!/bin/sh
# Builds a kvstore that needs no library, and prints its path. KVSTORE_TARGET names a Rust target other than this
# machine's, and KVSTORE_PROFILE a Cargo profile other than release.
set -eu
cd "$(dirname "$0")/.."
# The target is always named, so that the flag does not apply to build scripts.
target=${KVSTORE_TARGET:-$(rustc -vV | sed -n 's/^host: //p')}
profile=${KVSTORE_PROFILE:-release}
RUSTFLAGS="${RUSTFLAGS:-} -C target-feature=+crt-static" cargo build --profile "$profile" --locked --target "$target"
[ "$profile" != dev ] || profile=debug
realpath "${CARGO_TARGET_DIR:-target}/$target/$profile/kvstore"
