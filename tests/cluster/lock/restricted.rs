//! `kvstore lock` under the restrictions of containers and service managers. Only root can set these up.

use std::io::Write;
use std::process::Command;

use super::{Fixture, LONG_LEASE, await_line};
use crate::process::output;

/// Runs a program as process 1 of a PID namespace with its own `/proc`.
const IN_NAMESPACE: &str = "unshare --pid --kill-child --mount-proc";
const AS_NOBODY: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups --pdeathsig keep";

fn fixture() -> Option<Fixture> {
    let probe = format!("{IN_NAMESPACE} {AS_NOBODY} prlimit");
    if !output(Command::new("sh").args(["-c", &probe])).status.success() {
        println!("skipped: this needs root, PID namespaces and util-linux");
        return None;
    }
    Some(Fixture::start())
}

/// Runs `setup` as root in a PID namespace, and then `script` under an unprivileged `kvstore lock`, which is process 1.
/// Expects this exit code, no warning and a released lock.
fn assert_unprivileged_run(setup: &str, script: &str, exit: i32) {
    let Some(fixture) = fixture() else { return };
    // The program is passed as a descriptor, because the user may have no access to its directory.
    let inner = format!(r#"{setup} && exec {AS_NOBODY} /proc/self/fd/8 "$@" 8<"$0""#);
    let outer = format!(r#"chmod 755 . && exec {IN_NAMESPACE} sh -c '{inner}' "$@""#);
    let run = output(&mut fixture.in_shell(&outer, &fixture.lock(LONG_LEASE, script))).exits(exit);
    assert!(run.stderr.is_empty() && fixture.is_free(), "{run:?}");
}

#[test]
fn a_command_and_its_orphan_are_signalled_although_proc_hides_them() {
    // A process whose program is unreadable is not dumpable.
    let setup = "mount -t proc -o hidepid=2 proc /proc && install -m 111 /bin/sh hidden && mkfifo -m 666 silent";
    let script = "exec ./hidden -c '(read line <silent &); kill 1; read line <silent'";
    assert_unprivileged_run(setup, script, 143);
}

#[test]
fn the_lock_is_released_when_no_more_threads_can_start() {
    assert_unprivileged_run("true", "prlimit --pid 1 --nproc=1", 0);
}

#[test]
fn a_command_reads_the_terminal_in_a_new_pid_namespace() {
    let Some(fixture) = fixture() else { return };
    let line = format!(r#"exec {IN_NAMESPACE} "$KVSTORE" lock -ttl 1h job -- sh -c 'read line; echo $line >started'"#);
    let Some((mut terminal, mut keyboard)) = fixture.on_terminal(&line) else {
        return;
    };
    keyboard.write_all(b"typed\n").expect("it is open");
    assert_eq!(await_line(&fixture.dir.path().join("started")), "typed");
    assert_eq!(terminal.exit_code(), Some(0));
}
