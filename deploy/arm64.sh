#!/usr/bin/env bash
# deploy/arm64.sh [-build]: cross-builds a static kvstore for arm64, tests it under qemu-user, and prints its path. The
# tests are the smoke test and the stored fixtures, with memory pages of 4 and of 64 KiB. -build leaves them out.
# KVSTORE_PROFILE=dev builds faster than the default, release.
set -euo pipefail
cd "$(dirname "$0")/.."
target=aarch64-unknown-linux-gnu
compiler=aarch64-linux-gnu-gcc

fail() {
    echo "error: $*" >&2
    exit 1
}

case $* in
"") qemu=$(command -v qemu-aarch64 || command -v qemu-aarch64-static) || fail "qemu is missing: apt install qemu-user" ;;
-build) qemu= ;;
*) echo "usage: deploy/arm64.sh [-build]" >&2 && exit 2 ;;
esac
command -v $compiler >/dev/null || fail "$compiler is missing: apt install gcc-aarch64-linux-gnu libc6-dev-arm64-cross"
[ -d "$(rustc --print target-libdir --target $target)" ] ||
    fail "the Rust standard library for arm64 is missing: rustup target add $target"

program=$(CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=$compiler CC_aarch64_unknown_linux_gnu=$compiler \
    KVSTORE_TARGET=$target deploy/static.sh)

# test_with_pages BYTES: runs the tests with memory pages of this size, if qemu can emulate it.
test_with_pages() {
    local emulator=("$qemu")
    [ "$1" = "$("$qemu" "$work/page-size")" ] || emulator+=(-p "$1")
    if [ "$1" != "$("${emulator[@]}" "$work/page-size")" ]; then
        echo "skipped: this qemu cannot emulate pages of $1 bytes"
        return
    fi
    echo "== arm64 with pages of $1 bytes"
    # The tests run on this machine and start the program through this script, so no binfmt handler is needed.
    printf '#!%s\nexec %s"$@"\n' "$BASH" "$(printf '%q ' "${emulator[@]}" "$program")" >"$work/kvstore"
    chmod +x "$work/kvstore"
    KVSTORE_BIN=$work/kvstore .ci/smoke
    KVSTORE_BIN=$work/kvstore cargo test --locked --test processes -- --include-ignored compat::stored::
}

if [ -n "$qemu" ]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    $compiler -static -o "$work/page-size" -x c - <<'END'
#include <stdio.h>
#include <unistd.h>
int main(void) { printf("%ld\n", sysconf(_SC_PAGESIZE)); }
END
    test_with_pages 4096 >&2
    test_with_pages 65536 >&2
fi
echo "$program"
