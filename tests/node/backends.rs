//! The choice of the I/O backend: a node serves wherever io_uring is refused, and says which backend it runs on.

use std::path::Path;
use std::process::Command;

use crate::node::start::refused;
use crate::process::{Node, command, free_port, has_io_uring, output, scratch};
use crate::seccomp;

/// Runs `body` on a thread for which `call` fails with `errno`. The programs that it starts inherit the filter.
pub(crate) fn with_failing_syscall(call: libc::c_long, errno: i32, body: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            seccomp::refuse(call, errno, None);
            body();
        });
    });
}

/// The warnings that a node has printed and that contain `about`.
pub(crate) fn warnings(node: &Node, about: &str) -> Vec<String> {
    let is_one = |line: &&str| line.contains(" WARN ") && line.contains(about);
    let printed = node.printed();
    printed.lines().filter(is_one).map(str::to_owned).collect()
}

fn start(cwd: &Path, backend: &str) -> Node {
    Node::start(cwd, &[("IO_BACKEND", backend)], &["-cores", "1"])
}

/// Checks that the node stores a value, and that the banner, both forms of `/metrics` and `kvstore status` name
/// `backend`.
fn assert_serves_on(node: &Node, backend: &str) {
    let mut client = node.connect();
    assert_eq!(client.put(backend, "v").expect("an answer").status, 200);
    let mut get = |target: &str| client.get(target).expect("an answer").text();
    assert_eq!(get(&format!("/kv/{backend}")), "v");
    let printed = node.printed();
    assert!(printed.contains(&format!("\nI/O Backend:      {backend}\n")), "{printed}");
    let flag = format!("\"io_uring\":{},", u8::from(backend == "io_uring"));
    assert!(get("/metrics").contains(&flag));
    let sample = format!("\nkvstore_io_backend_info{{backend=\"{backend}\"}} 1\n");
    assert!(get("/metrics?format=prometheus").contains(&sample));
    let url = format!("localhost:{}", node.port);
    let status = output(command(&node.cwd).args(["status", &url])).stdout;
    let status = String::from_utf8_lossy(&status);
    assert!(status.contains("  IO\n") && status.ends_with(&format!("  {backend}\n")), "{status}");
}

#[test]
fn a_node_falls_back_to_epoll_under_a_seccomp_filter() {
    for (call, errno, why) in [
        (libc::SYS_io_uring_setup, libc::EPERM, "Operation not permitted"),
        (libc::SYS_io_uring_setup, libc::ENOSYS, "has no io_uring"),
        (libc::SYS_io_uring_enter, libc::EPERM, "Operation not permitted"),
        (libc::SYS_io_uring_register, libc::EPERM, "Operation not permitted"),
    ] {
        // Otherwise the machine's own reason may come first.
        let why = if has_io_uring() { why } else { "" };
        with_failing_syscall(call, errno, || {
            let dir = scratch();
            let node = start(dir.path(), "auto");
            assert_serves_on(&node, "epoll");
            let [warning] = &warnings(&node, "")[..] else {
                panic!("not one warning: {}", node.printed());
            };
            assert!(warning.contains(why), "{warning}");
            assert!(warning.contains("to allow io_uring: "), "{warning}");
            assert!(node.stop().success());
            output(command(dir.path()).args(["check", "data"])).exits(0);
        });
    }
}

#[test]
fn a_node_falls_back_to_epoll_with_little_locked_memory() {
    let dir = scratch();
    let before = "ulimit -l 64 && export IO_BACKEND=auto";
    let node = Node::start_under(before, dir.path(), &["-cores", "1"]);
    assert_serves_on(&node, "epoll");
    assert_eq!(warnings(&node, "locked-memory limit is 64 KiB").len(), 1);
}

#[test]
fn a_node_falls_back_to_epoll_with_few_threads() {
    // The limit counts all threads of the real user, and does not apply to a process with either capability.
    let user = format!("--ruid={}", 1_000_000 + std::process::id());
    let limited = |threads: usize| {
        let mut setpriv = Command::new("setpriv");
        setpriv.args([&user, "--bounding-set=-sys_admin,-sys_resource", "prlimit"]);
        setpriv.arg(format!("--nproc={threads}")).env_clear();
        setpriv
    };
    if !limited(1).arg("true").output().is_ok_and(|output| output.status.success()) {
        return println!("skipped: it takes root and setpriv to run as an unused user");
    }
    // With 13 threads the node just stays on io_uring.
    for threads in [9, 10, 13] {
        let dir = scratch();
        let mut program = limited(threads);
        program.current_dir(dir.path()).arg(command(dir.path()).get_program());
        let node = Node::try_run(program, dir.path(), free_port(), &["-cores", "1"]);
        let node = node.unwrap_or_else(|printed| panic!("{threads}: {printed}"));
        assert_eq!(node.connect().put("k", "v").expect("an answer").status, 200);
        assert_eq!(warnings(&node, "more threads are needed").len(), usize::from(threads < 13));
    }
}

/// Kernels before 5.11 lack `epoll_pwait2`, which an idle core uses for short waits, and some sandboxes forbid pinning
/// a thread.
#[test]
fn a_node_serves_without_optional_system_calls() {
    for (call, errno) in [
        (libc::SYS_epoll_pwait2, libc::ENOSYS),
        (libc::SYS_sched_setaffinity, libc::EPERM),
        (libc::SYS_fallocate, libc::EOPNOTSUPP),
    ] {
        with_failing_syscall(call, errno, || {
            let dir = scratch();
            let node = start(dir.path(), "epoll");
            assert_serves_on(&node, "epoll");
            assert!(node.stop().success());
        });
    }
}

#[test]
fn an_explicit_backend_is_used_or_the_start_fails() {
    let dir = scratch();
    let fails = |backend: &str, exit| {
        let mut program = command(dir.path());
        program.args(["-port", &free_port().to_string(), "-dir", "data"]);
        let refusal = refused(&output(program.env("IO_BACKEND", backend)), exit);
        assert!(!dir.path().join("data").exists(), "nothing was touched");
        refusal
    };
    assert_eq!(fails("aio", 1).1, "allowed: auto, io_uring or epoll");
    if has_io_uring() {
        with_failing_syscall(libc::SYS_io_uring_setup, libc::EPERM, || {
            let (error, _) = fails("io_uring", 78);
            assert!(error.starts_with("io_uring_setup: Operation not permitted"), "{error}");
        });
    }
    let node = start(dir.path(), "EPOLL");
    assert_serves_on(&node, "epoll");
    assert_eq!(warnings(&node, ""), [""; 0]);
}

#[test]
fn both_backends_use_the_same_directory() {
    if !has_io_uring() {
        return println!("skipped: io_uring cannot be used here");
    }
    let dir = scratch();
    let value = "v".repeat(20_000);
    for (run, backend) in ["io_uring", "epoll", "auto"].into_iter().enumerate() {
        let settings = [("IO_BACKEND", backend), ("MEMTABLE_SIZE", "64KB")];
        let node = Node::start(dir.path(), &settings, &["-cores", "1"]);
        assert_serves_on(&node, &backend.replace("auto", "io_uring"));
        let mut client = node.connect();
        for key in 0..run * 20 {
            let found = client.get(&format!("/kv/{key}")).expect("an answer");
            assert!(found.text() == value, "key {key} on {backend}");
        }
        for key in run * 20..run * 20 + 20 {
            let put = client.put(&key.to_string(), &value).expect("an answer");
            assert_eq!(put.status, 200);
        }
        node.kill();
    }
}
