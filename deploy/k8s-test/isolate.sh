#!/usr/bin/env bash
# Runs a command as if on a machine of its own, so that a container engine or a kubelet cannot affect the real one. The
# command has its own processes, mounts, host name and control groups, a network with nothing but loopback, and read-only
# kernel settings apart from those of that network. Everything that it starts ends with it.
#
#   deploy/k8s-test/isolate.sh COMMAND...       # as root, on a machine with cgroup v1
set -euo pipefail

# Prints the controllers of each cgroup v1 hierarchy, and this process's group in it.
hierarchies() { awk -F: '$2 != "" { print $2, $3 }' /proc/self/cgroup; }

if [ "${1-}" = --inside ]; then
    shift
    ip link set lo up
    mount -t sysfs -o ro sysfs /sys
    # Mounted in the new cgroup namespace, each hierarchy shows only the subtree that was made for the command.
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while read -r controllers _; do
        mkdir "/sys/fs/cgroup/${controllers#name=}"
        mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
    done < <(hierarchies)
    for settings in /proc/sys/{fs,kernel,vm}; do mount --bind -o ro "$settings" "$settings"; done
    # The shell stays as process 1, which reaps orphans.
    "$@"
    exit
fi

[ -d /sys/fs/cgroup/memory ] || { echo "error: this script needs cgroup v1" >&2; exit 1; }
groups=()
while read -r controllers path; do
    parent=/sys/fs/cgroup/${controllers#name=}${path%/}
    group=$(mktemp -d "$parent/isolated-XXXXXX")
    chmod 755 "$group"
    groups+=("$group")
    [ "$controllers" != cpuset ] || for file in cpuset.{cpus,mems}; do cat "$parent/$file" >"$group/$file"; done
done < <(hierarchies)
trap 'find "${groups[@]}" -depth -type d -delete' EXIT
(
    for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done
    exec unshare --net --mount --uts --ipc --cgroup --pid --kill-child --mount-proc "$0" --inside "$@"
)
