#!/usr/bin/env bash
# What try-systemd.sh runs in its container. Each check goes on from the state that the one before has left.
set -Eeuo pipefail
[ -e /kvstore.deb ] || { echo "error: this changes the system; run try-systemd.sh instead" >&2; exit 2; }
trap 'echo "FAIL  line $LINENO: $BASH_COMMAND"; journalctl -n 30 -u "kvstore*"' ERR

eventually() { # a command
    for _ in $(seq 120); do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.5
    done
    "$@"
}
unit_has() { [ "$(systemctl show --value -p "$2" "$1")" = "$3" ]; }
journal_has() { [[ $(journalctl -o cat -u 'kvstore*' -p "$1..$1") == *"$2"* ]]; }
has_the_key() { [ "$(kvstore get "$@" greeting)" = hello ]; }

override() { # a unit, then lines for its section [Service]
    mkdir -p "/etc/systemd/system/$1.service.d"
    printf '%s\n' '[Service]' "${@:2}" >"/etc/systemd/system/$1.service.d/override.conf"
    systemctl daemon-reload
}

restart_with() { # settings
    printf '%s\n' "$@" >/etc/kvstore/kvstore.env
    systemctl reset-failed kvstore
    systemctl --quiet restart kvstore
}

fails_to_start_with() { ! restart_with "$@"; }

the_package_installs_disabled_and_serves() {
    dpkg -i /kvstore.deb >/dev/null
    unit_has kvstore UnitFileState disabled
    unit_has kvstore-backup.timer UnitFileState disabled
    test -f /etc/kvstore/backup.env
    systemctl --quiet enable --now kvstore kvstore-backup.timer
    kvstore put greeting hello
    has_the_key
    eventually journal_has info "I/O Backend:      io_uring"
}

a_killed_node_comes_back() {
    systemctl kill --kill-whom=main --signal=KILL kvstore
    eventually unit_has kvstore NRestarts 1
    eventually has_the_key
}

an_invalid_setting_leaves_the_unit_failed() {
    fails_to_start_with HISTORY=1week
    unit_has kvstore ActiveState failed
    eventually journal_has err 1week
}

epoll_serves() {
    restart_with IO_BACKEND=epoll
    has_the_key
}

a_passing_failure_is_retried() {
    fails_to_start_with PREFIX_RULES_FILE=/etc/kvstore/rules
    echo "prefix=cache/ ttl=1h" >/etc/kvstore/rules
    eventually has_the_key
}

a_moved_directory_is_called_read_only_and_the_hint_works() {
    systemctl stop kvstore
    cp -a /var/lib/kvstore /srv/kvstore
    restart_with KVSTORE_DIR=/srv/kvstore
    [[ $(curl -s -X PUT -d 1 localhost:8081/kv/moved) == *read-only*ReadWritePaths=* ]]
    override kvstore ReadWritePaths=/srv/kvstore
    restart_with KVSTORE_DIR=/srv/kvstore
    kvstore put moved 1
}

the_hint_for_port_443_works() {
    fails_to_start_with NET_PORT=443
    eventually journal_has err PrivateUsers=no
    override kvstore {AmbientCapabilities,CapabilityBoundingSet}=CAP_NET_BIND_SERVICE PrivateUsers=no
    restart_with NET_PORT=443
    has_the_key -url http://localhost:443
    override kvstore
}

a_failed_backup_is_repeated() {
    systemctl stop kvstore
    systemctl start --no-block kvstore-backup
    eventually unit_has kvstore-backup SubState auto-restart
    restart_with NET_PORT=8081
    override kvstore-backup RestartSec=1
    eventually unit_has kvstore-backup ActiveState inactive
    kvstore check /var/lib/kvstore-backups/2* >/dev/null
}

only_failed_backups_count_towards_the_limit() {
    for _ in $(seq 7); do
        sleep 1 # backups are named after their second
        systemctl start kvstore-backup
    done
    systemctl stop kvstore
    systemctl start --no-block kvstore-backup
    eventually unit_has kvstore-backup ActiveState failed
}

root_is_warned_and_the_hint_works() {
    systemd-run --quiet --unit=kvstore-as-root -p Type=notify kvstore -dir /var/lib/kvstore
    eventually journal_has warning "chown -R $(id -u kvstore):$(id -g kvstore) /var/lib/kvstore"
    systemctl stop kvstore-as-root
    chown -R kvstore: /var/lib/kvstore
    restart_with NET_PORT=8081
    has_the_key
}

an_upgrade_leaves_the_node_running() {
    local pid
    pid=$(systemctl show --value -p MainPID kvstore)
    dpkg -i /kvstore.deb >/dev/null
    unit_has kvstore MainPID "$pid"
}

purging_removes_the_units_and_keeps_the_data() {
    dpkg --purge kvstore >/dev/null 2>&1
    for unit in kvstore kvstore-backup kvstore-backup.timer; do
        unit_has $unit LoadState not-found
        unit_has $unit ActiveState inactive
    done
    test -f /var/lib/kvstore/NODE
}

for check in \
    the_package_installs_disabled_and_serves \
    a_killed_node_comes_back \
    an_invalid_setting_leaves_the_unit_failed \
    epoll_serves \
    a_passing_failure_is_retried \
    a_moved_directory_is_called_read_only_and_the_hint_works \
    the_hint_for_port_443_works \
    a_failed_backup_is_repeated \
    only_failed_backups_count_towards_the_limit \
    root_is_warned_and_the_hint_works \
    an_upgrade_leaves_the_node_running \
    purging_removes_the_units_and_keeps_the_data; do
    $check
    echo "PASS  ${check//_/ }"
done
