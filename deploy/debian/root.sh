# shellcheck shell=bash
# What try-build.sh and try-systemd.sh share.

fail() {
    echo "error: $*" >&2
    exit 1
}

# make_root FOLDER SUITE PACKAGES: installs a minimal Debian with these comma-separated packages, unless an earlier run
# has done so. DEBIAN_MIRROR names a mirror other than debootstrap's default.
make_root() {
    [ "$(id -u)" = 0 ] || fail "this script needs root"
    [ ! -e "$1/.complete" ] || return 0
    command -v debootstrap >/dev/null || fail "debootstrap is missing: apt install debootstrap"
    rm -rf --one-file-system "$1"
    mkdir -p "$1"
    echo "installing Debian $2 in $1"
    debootstrap --variant=minbase --include="$3" "$2" "$1" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"} >"$1.log" 2>&1 ||
        fail "debootstrap has failed: see $1.log"
    touch "$1/.complete"
}
