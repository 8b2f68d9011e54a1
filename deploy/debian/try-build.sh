#!/usr/bin/env bash
# deploy/debian/try-build.sh [SUITE]: runs the README's quick start and tests on another Debian, by default testing,
# which has the newest glibc and C compiler. It needs root and debootstrap, and builds the last commit.
#
# The root in target/roots has no network, so this machine's Rust is mounted into it, and the crates are vendored.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=deploy/debian/root.sh
. deploy/debian/root.sh

run_readme() {
    ip link set lo up
    getconf GNU_LIBC_VERSION
    : >/tmp/node.out
    cargo run --release -- -port 8081 -dir ./data/node1 >/tmp/node.out &
    local node=$!
    until grep -q "Node running on port 8081" /tmp/node.out; do
        kill -0 "$node" 2>/dev/null || fail "the node has not started"
        sleep 1
    done
    cat /tmp/node.out
    grep -q "I/O Backend: *io_uring" /tmp/node.out || fail "the node does not use io_uring"
    set -x
    cargo run -q --release -- put greeting hello
    cargo run -q --release -- get greeting | grep -x hello
    kill "$node"
    wait "$node"
    cargo test
}

# enter ROOT: the tests create user namespaces, which the kernel refuses after chroot, but not after pivot_root.
enter() {
    mount --bind "$1" "$1"
    mount --bind -o ro "$(rustc --print sysroot)" "$1/opt/rust"
    mount -t proc proc "$1/proc"
    mount --rbind /sys "$1/sys"
    mount --rbind /dev "$1/dev"
    cd "$1"
    pivot_root . mnt
    umount --lazy /mnt
    env -i HOME=/root PATH=/opt/rust/bin:/usr/sbin:/usr/bin /src/deploy/debian/try-build.sh -inside
}

case ${1:-} in
-enter) enter "$2" ;;
-inside) run_readme ;;
-* | *[!a-z]*) fail "usage: deploy/debian/try-build.sh [SUITE]" ;;
*)
    suite=${1:-testing}
    root=$PWD/target/roots/build-$suite
    make_root "$root" "$suite" build-essential,git,curl,iproute2
    rm -rf "$root/src"
    mkdir -p "$root/opt/rust" "$root/root/.cargo"
    printf '127.0.0.1 localhost\n::1 localhost\n' >"$root/etc/hosts"
    git clone --quiet . "$root/src"
    cargo vendor --quiet --locked --respect-source-config "$root/vendor" >/dev/null
    printf 'source.crates-io.replace-with = "vendored"\nsource.vendored.directory = "/vendor"\n' \
        >"$root/root/.cargo/config.toml"
    unshare --mount --net --pid --kill-child deploy/debian/try-build.sh -enter "$root"
    echo "both commands of the README work on Debian $suite"
    ;;
esac
