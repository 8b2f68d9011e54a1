//! `kvstore lock` with real processes, signals and terminals.

mod contention;
mod restricted;

use std::fs::{self, File, Permissions};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};

use tempfile::TempDir;

use crate::client::Connection;
use crate::process::{Node, command, free_port, output, scratch};
use crate::test_ca::{Authority, replace, settings};
use crate::three_nodes::{SHORT_TIMEOUT, ThreeNodes, get, put, wait_until};

/// A lease that no test waits for, so a lock that is free again has been released.
const LONG_LEASE: &str = "-ttl 1h";

/// A lease that tests wait for.
const SHORT_LEASE: &str = "-ttl 4s";

/// A script that ignores SIGTERM, as does its grandchild in another session. Both keep the file `busy` locked.
const STUBBORN: &str = "trap '' TERM; exec 9>busy; flock 9; (setsid sleep 120 &); echo $PPID >started; sleep 120";

/// A script that fails if a process of [`STUBBORN`] is alive.
const IS_ALONE: &str = "flock -n busy true";

/// A Python program that makes the start of the program `blocked` hang, with a lease on its file. It prints a line when
/// it has the lease, and writes the file `started` when somebody tries to start the program.
const BLOCKER: &str = "import fcntl, os, signal
signal.signal(signal.SIGIO, lambda *_: os.system('echo >started'))
fcntl.fcntl(os.open('blocked', os.O_RDONLY), fcntl.F_SETLEASE, fcntl.F_WRLCK)
print(flush=True)
os.read(0, 1)";

/// A running program, which is killed when this is dropped.
struct Running(Child);

impl Running {
    fn start(command: &mut Command) -> Running {
        Running(command.spawn().expect("it starts"))
    }

    fn signal(&self, name: &str) {
        kill(name, &self.0.id().to_string());
    }

    /// Returns the exit status if the program has ended. It cannot be signalled afterwards.
    fn status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("it is our child")
    }

    fn exit_code(&mut self) -> Option<i32> {
        wait_until("ended", || self.status().map(drop).ok_or_else(String::new));
        self.0.wait().expect("it has ended").code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().unwrap_or_default();
        self.0.wait().expect("it is our child");
    }
}

/// Sends a signal to a process, or to a process group if `target` is negative.
fn kill(name: &str, target: &str) {
    let script = format!("kill -s {name} -- {target}");
    output(Command::new("sh").args(["-c", &script])).exits(0);
}

/// Returns `kvstore lock FLAGS job --` in a process group of its own. In the group of the tests, the end of a command
/// could make the kernel resume the nodes that other tests have stopped (docs/commands.md).
fn lock(dir: &Path, urls: &str, flags: &str) -> Command {
    let mut lock = command(dir);
    lock.env("PATH", std::env::var_os("PATH").expect("there is a PATH"));
    lock.env("KVSTORE_URL", urls).process_group(0);
    lock.arg("lock").args(flags.split(' ')).args(["job", "--"]);
    lock
}

/// Asserts that `kvstore lock` has ended because its lease was too short, which can happen on a busy machine.
fn assert_lease_was_too_short(status: ExitStatus) {
    assert!(matches!(status.code(), Some(3 | 4)), "{status}");
}

/// Waits until a file contains a whole line, and returns its content.
fn await_line(file: &Path) -> String {
    let read = || fs::read_to_string(file).unwrap_or_default();
    wait_until(&format!("written: {file:?}"), || read().ends_with('\n').then_some(()).ok_or_else(read));
    read().trim().to_owned()
}

/// Waits until the metrics of a node show this many long polls.
fn await_waiters(count: u64, read_metrics: impl Fn() -> String) {
    wait_until("waiting", || {
        let metrics = read_metrics();
        let json: serde_json::Value = serde_json::from_str(&metrics).expect("it is JSON");
        let is_met = json["watches"] == count;
        is_met.then_some(()).ok_or(metrics)
    });
}

/// One node, and a directory in which commands run.
struct Fixture {
    node: Node,
    dir: TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        let dir = scratch();
        let node = Node::start(dir.path(), &[], &["-cores", "1"]);
        Fixture { node, dir }
    }

    fn url(&self) -> String {
        format!("localhost:{}", self.node.port)
    }

    fn lock(&self, flags: &str, script: &str) -> Command {
        let mut lock = lock(self.dir.path(), &self.url(), flags);
        lock.args(["sh", "-c", script]);
        lock
    }

    /// Returns a shell that runs `script` with `lock` as its arguments.
    fn in_shell(&self, script: &str, lock: &Command) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", script, "sh"]).arg(lock.get_program());
        shell.args(lock.get_args()).env("KVSTORE_URL", self.url());
        shell.current_dir(self.dir.path()).process_group(0);
        shell
    }

    fn exit_code(&self, flags: &str, script: &str) -> Option<i32> {
        output(&mut self.lock(flags, script)).status.code()
    }

    /// Starts a holder with its standard error in the file `errors`, and waits until its script has written the file
    /// `started`. Returns that file's content too. A holder that loses its lease earlier is replaced.
    fn hold(&self, flags: &str, script: &str) -> (Running, String) {
        self.hold_with(self.lock(flags, script))
    }

    /// Like [`Fixture::hold`], for any command.
    fn hold_with(&self, mut command: Command) -> (Running, String) {
        let started = self.dir.path().join("started");
        let mut start = || {
            fs::write(&started, "").expect("it is writable");
            let errors = File::create(self.dir.path().join("errors")).expect("it is writable");
            Running::start(command.stderr(errors))
        };
        let mut holder = start();
        wait_until("started", || {
            if fs::read_to_string(&started).is_ok_and(|text| text.ends_with('\n')) {
                return Ok(());
            }
            if let Some(status) = holder.status() {
                assert_lease_was_too_short(status);
                holder = start();
            }
            Err(String::new())
        });
        (holder, await_line(&started))
    }

    /// Runs a shell script on a terminal, and returns the terminal and its keyboard, unless `script` is missing.
    fn on_terminal(&self, script: &str) -> Option<(Running, ChildStdin)> {
        if Command::new("script").arg("-V").output().is_err() {
            println!("skipped: script is not installed");
            return None;
        }
        // A shell starts its background jobs, which may include this test, with SIGINT ignored.
        let mut terminal = Command::new("env");
        terminal.args(["--default-signal=INT", "script", "-qec", script, "/dev/null"]);
        terminal.env("KVSTORE", command(self.dir.path()).get_program());
        terminal.env("KVSTORE_URL", self.url()).env("SHELL", "/bin/bash");
        terminal.current_dir(self.dir.path());
        let mut terminal = Running::start(terminal.stdin(Stdio::piped()).stdout(Stdio::null()));
        let keyboard = terminal.0.stdin.take().expect("it is piped");
        Some((terminal, keyboard))
    }

    fn errors(&self) -> String {
        await_line(&self.dir.path().join("errors"))
    }

    fn is_free(&self) -> bool {
        get(&self.node, "/kv/job").0 == 404
    }
}

#[test]
fn the_guard_of_a_command_holds_in_no_later_term() {
    let fixture = Fixture::start();
    let write = |guard: &str| {
        let body = format!(r#"printf '{{"items":[%s,{{"key":"count","by":1}}]}}' "{guard}""#);
        format!(r#"{body} | "$PROGRAM" txn >/dev/null 2>&1; echo $?"#)
    };
    let run = |script: &str| {
        let mut lock = fixture.lock(LONG_LEASE, script);
        let program = lock.get_program().to_owned();
        output(lock.env("PROGRAM", program)).exits(0).out()
    };
    assert_eq!(run(&format!(r#"printf %s "$KVSTORE_GUARD" >guard; {}"#, write("$KVSTORE_GUARD"))), "0\n");
    assert_eq!(run(&format!("{}; {}", write("$(cat guard)"), write("$KVSTORE_GUARD"))), "1\n0\n");
}

#[test]
fn a_command_gets_a_growing_fence_and_its_exit_code_is_returned() {
    let fixture = Fixture::start();
    let mut last_fence = Vec::new();
    for (ending, exit) in [("true", 0), ("exit 7", 7), ("kill -9 $$", 137)] {
        let script = format!("echo $KVSTORE_FENCE; {ending}");
        let run = output(&mut fixture.lock(LONG_LEASE, &script)).exits(exit);
        assert!(run.stdout.len() > 1 && run.stdout > last_fence, "{run:?}");
        assert!(run.stderr.is_empty() && fixture.is_free(), "{run:?}");
        last_fence = run.stdout;
    }
    for (program, exit) in [("./no-such-program", 127), ("./printed", 126)] {
        let run = output(lock(fixture.dir.path(), &fixture.url(), LONG_LEASE).arg(program)).exits(exit);
        assert!(run.err().contains(program) && fixture.is_free());
    }
    let leaves_a_child = "exec 9>busy; flock 9; setsid sleep 120 & exit 5";
    let run = output(&mut fixture.lock(LONG_LEASE, leaves_a_child)).exits(5);
    assert!(run.err().contains("(sleep)"), "{run:?}");
    assert_eq!(fixture.exit_code(LONG_LEASE, IS_ALONE), Some(0));
    let nowhere = format!("-url localhost:{}", free_port());
    assert_eq!(fixture.exit_code(&nowhere, "true"), Some(3));
}

#[test]
fn the_end_of_a_pipeline_finishes_after_the_command() {
    let fixture = Fixture::start();
    let script = "(while kill -0 $$ 2>/dev/null; do sleep 0.1; done; sleep 0.2; echo whole) &";
    let run = output(&mut fixture.lock(LONG_LEASE, script));
    assert!(run.status.success() && run.stderr.is_empty(), "{run:?}");
    assert_eq!(run.stdout, b"whole\n");
}

#[test]
fn user_defined_signals_reach_only_the_first_process_and_end_no_wait() {
    let fixture = Fixture::start();
    let script = "trap 'echo >USR1' USR1; trap 'kill $!; wait $!; exit $?' USR2; \
        sh -c 'echo >started; exec sleep 120' & until wait; do :; done";
    let (mut holder, _) = fixture.hold(LONG_LEASE, script);
    let mut waiter = Running::start(&mut fixture.lock(LONG_LEASE, "exit 6"));
    await_waiters(1, || get(&fixture.node, "/metrics").1);
    waiter.signal("USR1");
    holder.signal("USR1");
    await_line(&fixture.dir.path().join("USR1"));
    holder.signal("USR2");
    assert_eq!((holder.exit_code(), waiter.exit_code()), (Some(143), Some(6)));
}

#[test]
#[ignore = "long run"]
fn a_waiter_says_what_it_waits_for() {
    let fixture = Fixture::start();
    let assert_explained = |expected: &str| {
        let file = fixture.dir.path().join("waiting");
        let errors = File::create(&file).expect("it is writable");
        let _waiter = Running::start(fixture.lock(LONG_LEASE, "true").stderr(errors));
        let text = await_line(&file);
        assert!(text.contains(expected) && !text.contains("secret"), "{text}");
    };
    let (holder, _) = fixture.hold(LONG_LEASE, "echo >started; exec sleep 120");
    assert_explained(&format!("\"job\": process {} on ", holder.0.id()));
    put(&fixture.node, "/put?ttl=90m", "job", "process 7 on old");
    assert_explained("process 7 on old holds it");
    put(&fixture.node, "/put?ttl=90m", "job", "secret");
    assert_explained("a value that expires in 1h");
    put(&fixture.node, "/put", "job", "secret");
    assert_explained("never expires");
}

#[test]
fn waiters_use_a_long_poll_and_a_signal_reaches_the_command_and_frees_the_lock() {
    let fixture = Fixture::start();
    let script = "trap 'exit 9' TERM; sh -c 'echo >started; exec sleep 120'";
    let (mut holder, _) = fixture.hold(LONG_LEASE, script);
    let mut waiters = [0, 1].map(|_| Running::start(&mut fixture.lock(LONG_LEASE, "exit 6")));
    await_waiters(2, || get(&fixture.node, "/metrics").1);
    assert_eq!(fixture.exit_code("-wait 0", "true"), Some(1));
    assert_eq!(fixture.exit_code("-wait 100ms", "true"), Some(1));
    waiters[0].signal("TERM");
    assert_eq!(waiters[0].exit_code(), Some(143));
    holder.signal("TERM");
    assert_eq!(holder.exit_code(), Some(9));
    assert_eq!(waiters[1].exit_code(), Some(6));
    assert!(fixture.is_free());
}

#[test]
fn the_processes_of_a_killed_holder_end_before_the_next_holder_starts() {
    let fixture = Fixture::start();
    let (holder, _) = fixture.hold(SHORT_LEASE, STUBBORN);
    holder.signal("KILL");
    assert_eq!(fixture.exit_code(LONG_LEASE, IS_ALONE), Some(0));
}

#[test]
fn the_processes_of_a_stopped_job_end_before_the_next_holder_starts() {
    let fixture = Fixture::start();
    let (mut holder, _) = fixture.hold(SHORT_LEASE, STUBBORN);
    kill("STOP", &format!("-{}", holder.0.id()));
    assert_eq!(fixture.exit_code(LONG_LEASE, IS_ALONE), Some(0));
    holder.signal("CONT");
    assert_eq!(holder.exit_code(), Some(4));
}

#[test]
fn a_command_whose_start_hangs_is_killed_before_the_next_holder_starts() {
    let fixture = Fixture::start();
    let dir = fixture.dir.path();
    // A shell writes the file, because a child that another test forks could keep a descriptor of this process open.
    let mut blocker = Command::new("sh");
    let script = r#"echo '#!/bin/sh' >blocked; chmod +x blocked; exec python3 -c "$0""#;
    blocker.args(["-c", script, BLOCKER]).current_dir(dir);
    let mut blocker = Running::start(blocker.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let printed = BufReader::new(blocker.0.stdout.take().expect("it is piped"));
    if printed.lines().next().is_none() {
        println!("skipped: python3 is not installed, or the file system has no leases");
        return;
    }
    let mut blocked = lock(dir, &fixture.url(), SHORT_LEASE);
    let script = r#"exec 9>busy; flock 9; exec "$@""#;
    let (holder, _) = fixture.hold_with(fixture.in_shell(script, blocked.arg("./blocked")));
    holder.signal("KILL");
    assert_eq!(fixture.exit_code(LONG_LEASE, IS_ALONE), Some(0));
}

#[test]
fn a_command_does_not_outlive_its_watchdog() {
    let fixture = Fixture::start();
    let (mut holder, watchdog) = fixture.hold(LONG_LEASE, STUBBORN);
    kill("KILL", &watchdog);
    assert_eq!(fixture.exit_code(LONG_LEASE, IS_ALONE), Some(0));
    assert_eq!(holder.exit_code(), Some(4));
    assert!(fixture.errors().contains("watchdog"), "{}", fixture.errors());
}

#[test]
fn a_child_from_before_the_lock_survives_the_death_of_the_watchdog() {
    let fixture = Fixture::start();
    let dir = fixture.dir.path();
    let script = r#"exec 3<&0; (read line <&3; echo $line >sidecar) & exec "$@""#;
    let mut shell = fixture.in_shell(script, &fixture.lock(LONG_LEASE, STUBBORN));
    let mut holder = Running::start(shell.stdin(Stdio::piped()).stderr(Stdio::null()));
    let mut input = holder.0.stdin.take().expect("it is piped");
    kill("KILL", &await_line(&dir.join("started")));
    assert_eq!(holder.exit_code(), Some(4));
    assert_eq!(fixture.exit_code(LONG_LEASE, IS_ALONE), Some(0));
    input.write_all(b"alive\n").expect("the sidecar reads");
    assert_eq!(await_line(&dir.join("sidecar")), "alive");
}

#[test]
#[ignore = "long run"]
fn a_command_is_terminated_when_no_node_renews_its_lease() {
    let has_handled_sigterm = |_| {
        let fixture = Fixture::start();
        let script = "trap 'echo >terminated' TERM; echo >started; sleep 120 & wait";
        let (mut holder, _) = fixture.hold(SHORT_LEASE, script);
        fixture.node.signal("STOP");
        assert_eq!(holder.exit_code(), Some(4));
        assert!(fixture.errors().contains("not renewed"), "{}", fixture.errors());
        fixture.dir.path().join("terminated").exists()
    };
    // On a busy machine, the grace period can pass before the handler runs.
    assert!((0..5).any(has_handled_sigterm));
}

#[test]
fn a_silent_node_does_not_delay_the_lock() {
    let fixture = Fixture::start();
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let urls = format!("{},{}", silent.local_addr().expect("it has an address"), fixture.url());
    // A command that waited for this timeout would outlast the test.
    output(lock(fixture.dir.path(), &urls, &format!("-timeout 1h {LONG_LEASE}")).arg("true")).exits(0);
}

#[test]
fn a_waiter_that_gives_up_leaves_the_lock_free_although_an_answer_was_lost() {
    let fixture = Fixture::start();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = listener.local_addr().expect("it has an address").to_string();
    let port = fixture.node.port;
    std::thread::spawn(move || {
        for (number, client) in listener.incoming().enumerate() {
            let mut client = client.expect("the command connects");
            let mut request = [0; 4096];
            let length = client.read(&mut request).expect("it sends a request");
            let mut node = TcpStream::connect(("localhost", port)).expect("the node listens");
            node.write_all(&request[..length]).expect("the node reads");
            let length = node.read(&mut request).expect("the node answers");
            if number > 0 {
                client.write_all(&request[..length]).expect("the command reads");
            }
        }
    });
    output(lock(fixture.dir.path(), &url, &format!("-wait 0 -timeout 1m {LONG_LEASE}")).arg("true")).exits(3);
    assert!(fixture.is_free());
}

#[test]
#[ignore = "long run"]
fn renewals_move_on_from_a_node_that_hangs() {
    let cluster = ThreeNodes::start(&[SHORT_TIMEOUT]);
    let dir = scratch();
    let urls = [0, 1, 2].map(|at| format!("localhost:{}", cluster.port(at)));
    let mut command = lock(dir.path(), &urls.join(","), "-ttl 15s");
    command.args(["sh", "-c", "echo $KVSTORE_FENCE >started; read line"]);
    let mut holder = Running::start(command.stdin(Stdio::piped()));
    let fence = await_line(&dir.path().join("started"));
    cluster.node(0).signal("STOP");
    wait_until("renewed", || {
        let answer = cluster.connect(1).get("/kv/job?r=1").expect("an answer");
        let version = answer.field("x-kv-version").unwrap_or_default();
        (version > &*fence).then_some(()).ok_or(answer.text())
    });
    let mut input = holder.0.stdin.take().expect("it is piped");
    input.write_all(b"\n").expect("the command reads");
    assert_eq!(holder.exit_code(), Some(0));
    assert_eq!(get(cluster.node(1), "/kv/job?r=2").0, 404);
}

#[test]
fn a_command_reads_the_terminal_and_gets_ctrl_c() {
    let fixture = Fixture::start();
    let line = r#"exec "$KVSTORE" lock -ttl 1h job -- sh -c 'read line; echo $line >started; exec sleep 120'"#;
    let Some((mut terminal, mut keyboard)) = fixture.on_terminal(line) else {
        return;
    };
    keyboard.write_all(b"typed\n").expect("it is open");
    assert_eq!(await_line(&fixture.dir.path().join("started")), "typed");
    keyboard.write_all(b"\x03").expect("it is open");
    assert_eq!(terminal.exit_code(), Some(130));
    assert!(fixture.is_free());
}

#[test]
fn a_command_that_handles_ctrl_c_gets_it_once() {
    let fixture = Fixture::start();
    let dir = fixture.dir.path();
    let script = "trap 'echo INT >>signals' INT; trap 'echo TERM >>signals; exit 7' TERM; \
        sleep 120 & echo >started; until wait; do :; done";
    fs::write(dir.join("script"), script).expect("it is writable");
    let line = r#"echo $$ >holder; exec "$KVSTORE" lock -ttl 1h job -- sh script"#;
    let Some((mut terminal, mut keyboard)) = fixture.on_terminal(line) else {
        return;
    };
    await_line(&dir.join("started"));
    keyboard.write_all(b"\x03").expect("it is open");
    await_line(&dir.join("signals"));
    // Signals are passed on in order, so a second SIGINT would arrive before this one.
    kill("TERM", &await_line(&dir.join("holder")));
    assert_eq!(terminal.exit_code(), Some(7));
    assert_eq!(await_line(&dir.join("signals")), "INT\nTERM");
}

#[test]
fn ctrl_c_ends_a_command_in_another_process_group_and_the_calling_script() {
    let fixture = Fixture::start();
    let line = r#""$KVSTORE" lock -ttl 1h job -- setsid sh -c 'echo >started; exec sleep 120'; echo >continued"#;
    let Some((mut terminal, mut keyboard)) = fixture.on_terminal(line) else {
        return;
    };
    await_line(&fixture.dir.path().join("started"));
    keyboard.write_all(b"\x03").expect("it is open");
    assert_eq!(terminal.exit_code(), Some(130));
    assert!(fixture.is_free() && !fixture.dir.path().join("continued").exists());
}

#[test]
fn a_holder_keeps_its_token_while_the_token_file_is_missing_or_ahead_of_the_node() {
    let scratch = scratch();
    let dir = scratch.path();
    let token = "the-token-of-all-clients";
    let node = Node::start(dir, &[("CLIENT_TOKEN", token)], &["-cores", "1"]);
    for script in ["rm token", "echo the-next-token-of-all-clients >token"] {
        fs::write(dir.join("token"), token).expect("it is writable");
        fs::set_permissions(dir.join("token"), Permissions::from_mode(0o600)).expect("it is ours");
        let mut command = lock(dir, &format!("localhost:{}", node.port), LONG_LEASE);
        command.env("CLIENT_TOKEN_FILE", "token");
        let run = output(command.args(["sh", "-c", script]));
        // A release that fails causes a warning.
        assert!(run.status.success() && run.stderr.is_empty(), "{run:?}");
    }
}

#[test]
fn a_holder_keeps_a_token_that_it_has_reloaded_while_it_waited() {
    let (old, new) = ("the-token-of-all-clients", "the-next-token-of-all-clients");
    let scratch = scratch();
    let dir = scratch.path();
    replace(&dir.join("accepted"), format!("{old}\n{new}"));
    replace(&dir.join("token"), old);
    let mut node = Node::start(dir, &[("CLIENT_TOKEN_FILE", "accepted")], &["-cores", "1"]);
    let port = node.port;
    let send = |line: &str| {
        let mut client = Connection::open(port).expect("the node accepts");
        client.request(line, &format!("Authorization: Bearer {new}"), "").expect("an answer")
    };
    assert_eq!(send("PUT /kv/job").status, 200);
    let mut command = lock(dir, &format!("localhost:{port}"), LONG_LEASE);
    command.args(["sh", "-c", "rm token; echo >started; cat"]);
    command.env("CLIENT_TOKEN_FILE", "token");
    let mut holder = Running::start(command.stdin(Stdio::piped()));
    await_waiters(1, || send("GET /metrics").text());
    replace(&dir.join("token"), new);
    assert_eq!(send("DELETE /kv/job").status, 200);
    await_line(&dir.join("started"));
    replace(&dir.join("accepted"), new);
    assert!(node.has_printed("tokens were read again"));
    drop(holder.0.stdin.take());
    assert_eq!(holder.exit_code(), Some(0));
    assert_eq!(send("GET /kv/job").status, 404);
}

#[test]
fn a_lock_is_taken_with_tls_and_a_token_past_a_node_that_is_down() {
    let scratch = scratch();
    let dir = scratch.path();
    let token = ("CLIENT_TOKEN", "the-token-of-all-clients");
    Authority::new().issue(dir, "localhost", 4000);
    let node_settings = [&settings("require")[..], &[token]].concat();
    let node = Node::start(dir, &node_settings, &["-cores", "1"]);
    let urls = [free_port(), node.port].map(|port| format!("https://localhost:{port}"));
    let mut command = lock(dir, &urls.join(","), &format!("-wait 0 {LONG_LEASE}"));
    command.arg("true").env("TLS_CA_FILE", "ca.pem");
    let refused = output(&mut command).exits(3);
    assert!(refused.err().contains("CLIENT_TOKEN"));
    let run = output(command.envs([token]));
    assert!(run.status.success() && run.stderr.is_empty(), "{run:?}");
}
