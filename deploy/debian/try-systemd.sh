#!/usr/bin/env bash
# deploy/debian/try-systemd.sh PACKAGE: boots Debian 12 in a container without a network, and runs systemd-checks.sh on
# the package there. It needs root, debootstrap and systemd-nspawn, but the host need not run systemd.
set -euo pipefail
package=$(realpath -e "${1:?usage: deploy/debian/try-systemd.sh PACKAGE}")
cd "$(dirname "$0")/../.."
# shellcheck source=deploy/debian/root.sh
. deploy/debian/root.sh
command -v systemd-nspawn >/dev/null || fail "systemd-nspawn is missing: apt install systemd-container"

pristine=$PWD/target/roots/systemd
make_root "$pristine" bookworm systemd,systemd-sysv,dbus,curl
root=$(mktemp -d "$pristine-XXXXXX")
cgroups=()
clean() {
    [ ${#cgroups[@]} = 0 ] || find "${cgroups[@]}" -depth -type d -delete
    rm -rf --one-file-system "$root"
}
trap clean EXIT

cp -a "$pristine/." "$root"
cp "$package" "$root/kvstore.deb"
cp deploy/debian/systemd-checks.sh "$root/checks.sh"
printf '127.0.0.1 localhost\n::1 localhost\n' >"$root/etc/hosts"
cat >"$root/etc/systemd/system/checks.service" <<'END'
[Unit]
Requires=multi-user.target
After=multi-user.target
SuccessAction=poweroff
FailureAction=poweroff

[Service]
Type=oneshot
TimeoutStartSec=10min
ExecStart=/checks.sh
ExecStart=touch /checks.passed
StandardOutput=file:/checks.out
END

# The container's systemd manages the cgroup in which it starts, so it gets a new one below that of this script.
unified=/sys/fs/cgroup/unified
[ -d $unified ] || unified=/sys/fs/cgroup
while IFS=: read -r _ controllers path; do
    case $controllers in
    name=systemd) cgroups+=("/sys/fs/cgroup/systemd$path/kvstore-$$") ;;
    "") cgroups+=("$unified$path/kvstore-$$") ;;
    esac
done </proc/self/cgroup
mkdir "${cgroups[@]}"
(
    for cgroup in "${cgroups[@]}"; do
        echo "$BASHPID" >"$cgroup/cgroup.procs"
    done
    exec systemd-nspawn --boot --private-network --register=no --keep-unit --link-journal=no --console=read-only \
        --directory="$root" systemd.unit=checks.service
) >"$pristine.console" 2>&1 || echo "the container has ended with an error: see $pristine.console" >&2

cat "$root/checks.out"
[ -e "$root/checks.passed" ] || fail "a check has failed"
