//! The error messages of a node that cannot start, and how a running node locks its port and its directory.

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use kvstore::rt::linux::{Holder, RunError, StartError, claim_port, lock_dir, preflight, raise_on_signals, run};
use kvstore::rt::stop::Stop;
use signal_hook::consts::SIGTERM;

use crate::durable::{fill, is_filled_with, zeroed};
use crate::{
    assert_succeeded, command, cpus, data_dir, forbid_io_uring, free_addr, in_child, isolated, on_one_core,
    skip_without_io_uring, text, with_io_uring,
};

fn holder(error: StartError) -> Holder {
    match error {
        StartError::PortTaken { holder, .. } | StartError::DirLocked { holder, .. } => {
            holder.expect("we may look into our own processes")
        }
        other => panic!("{other}"),
    }
}

#[test]
fn a_second_node_reports_the_holder_of_its_port_and_directory() {
    const NAME: &str = "start::a_second_node_reports_the_holder_of_its_port_and_directory";
    const PLACE: &str = "KVSTORE_TEST_PLACE";
    if in_child(NAME) {
        let place = std::env::var(PLACE).expect("the parent sets it");
        let (addr, dir) = place.split_once(' ').expect("two words");
        let _claim = claim_port(&[addr.parse().expect("an address")]).expect("free");
        let _lock = lock_dir(dir.as_ref()).expect("free");
        println!("held");
        // Waits until the parent kills us.
        std::io::stdin().lines().for_each(drop);
        return;
    }
    let addr = free_addr();
    let dir = data_dir();
    let path = dir.path().join("new/node");
    let mut first = command(NAME)
        .env(PLACE, format!("{addr} {}", path.display()))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("this binary can be started");
    let stdout = BufReader::new(first.stdout.take().expect("piped"));
    let held = stdout.lines().map_while(Result::ok).any(|line| line.contains("held"));
    assert!(held, "the child could take what is free");

    for error in [claim_port(&[addr]).map(drop).expect_err("held"), lock_dir(&path).map(drop).expect_err("held")] {
        let message = error.to_string();
        let holder = holder(error);
        assert_eq!(holder.pid, first.id(), "{message}");
        assert!(holder.command.contains(NAME), "{message}");
        assert!(message.contains(&holder.to_string()), "{message}");
    }
    // However the process dies, the kernel releases both.
    first.kill().expect("it is our child");
    first.wait().expect("it is our child");
    let _claim = claim_port(&[addr]).expect("free again");
    let _lock = lock_dir(&path).expect("free again");
    let again = holder(lock_dir(&path).map(drop).expect_err("held by ourselves"));
    assert_eq!(again.pid, std::process::id());
}

/// A machine has many loopback addresses, and each has all ports.
#[test]
fn two_nodes_may_have_one_port_on_different_addresses() {
    isolated("start::two_nodes_may_have_one_port_on_different_addresses", || {
        let addr = free_addr();
        let with = |ip: &str| SocketAddr::new(ip.parse().expect("an address"), addr.port());
        let _one = claim_port(&[with("127.0.0.1")]).expect("free");
        let _other = claim_port(&[with("127.0.0.2")]).expect("free");
        for taken in ["127.0.0.1", "0.0.0.0"] {
            let error = claim_port(&[with(taken)]).map(drop).expect_err(taken);
            assert_eq!(holder(error).pid, std::process::id(), "{taken}");
        }
    });
}

#[test]
fn another_program_on_the_port_is_reported() {
    isolated("start::another_program_on_the_port_is_reported", || {
        let other_listener = TcpListener::bind("127.0.0.1:0").expect("loopback exists");
        let addr = other_listener.local_addr().expect("bound");
        let error = claim_port(&[addr]).map(drop).expect_err("in use");
        assert!(error.to_string().starts_with(&format!(
            "port {} is in use by pid {} (",
            addr.port(),
            std::process::id()
        )));
        drop(other_listener);
        // Connections left over from an earlier process are not a listener.
        let addr = free_addr();
        let former = TcpListener::bind(addr).expect("loopback exists");
        let client = TcpStream::connect(addr).expect("connect");
        let (accepted, _) = former.accept().expect("accept");
        drop((accepted, former));
        drop(client);
        // A plain std listener sets SO_REUSEADDR, as ours do, so its connections in TIME_WAIT do not conflict.
        let claim = claim_port(&[addr]).expect("nobody listens");
        assert_eq!(claim.addrs(), [addr]);
    });
}

#[test]
fn an_address_of_another_host_is_refused() {
    let error = claim_port(&["192.0.2.1:8081".parse().expect("an address")]).map(drop).expect_err("not ours");
    assert!(error.to_string().starts_with("cannot listen on 192.0.2.1:8081: "), "{error}");
}

#[test]
fn all_cores_listen_on_a_claimed_port() {
    isolated("start::all_cores_listen_on_a_claimed_port", || {
        let addr = free_addr();
        let claim = claim_port(&[addr]).expect("free");
        let dir = data_dir();
        let stop = Stop::default();
        let client = {
            let stop = stop.clone();
            thread::spawn(move || {
                // Connections are spread by the kernel: each core ends once it has had one.
                while !stop.is_raised() {
                    drop(TcpStream::connect(addr));
                }
            })
        };
        let seeds = vec![claim.addrs().to_vec(); 2];
        let ended = run(&cpus(2), dir.path(), &stop, seeds, |rt, addrs| async move {
            let mut net = rt.net(&addrs)?;
            while net.accept()?.is_none() {
                net.park(None, &mut |_| false).await?;
            }
            Ok::<(), std::io::Error>(())
        });
        stop.raise();
        client.join().expect("the client does not panic");
        ended.expect("both cores had a connection");
    });
}

#[test]
fn an_impossible_cpu_or_folder_is_an_error_not_a_panic() {
    isolated("start::an_impossible_cpu_or_folder_is_an_error_not_a_panic", || {
        let body = |_, ()| async { Ok::<(), ()>(()) };
        let dir = data_dir();
        let stop = Stop::default();
        let two = vec![cpus(1)[0], 4095];
        match run(&two, dir.path(), &stop, vec![(), ()], body) {
            Err(RunError::Start(StartError::Cpu { cpu: 4095, .. })) => {}
            other => panic!("{other:?}"),
        }
        match run(&cpus(1), "/proc/nothing".as_ref(), &stop, vec![()], body) {
            Err(RunError::Start(StartError::DirUnusable { dir, .. })) => {
                assert_eq!(dir, std::path::Path::new("/proc/nothing"));
            }
            other => panic!("{other:?}"),
        }
        // The failed starts have left nothing in the way.
        run(&cpus(1), dir.path(), &stop, vec![()], body).expect("the machine is as before");
    });
}

#[test]
fn the_first_signal_stops_gracefully_and_a_later_one_forces_an_exit() {
    const NAME: &str = "start::the_first_signal_stops_gracefully_and_a_later_one_forces_an_exit";
    if in_child(NAME) {
        let stop = Stop::default();
        raise_on_signals(&stop, || {}, "error: enough\n").expect("handlers can be set");
        signal_hook::low_level::raise(SIGTERM).expect("to ourselves");
        loop {
            if stop.is_raised() {
                signal_hook::low_level::raise(SIGTERM).expect("to ourselves");
            }
            thread::sleep(Duration::from_millis(10));
        }
    }
    let began = Instant::now();
    let output = command(NAME).output().expect("it runs");
    assert_eq!((output.status.code(), &*text(&output.stderr)), (Some(130), "error: enough\n"));
    // A slow machine can only make this time longer.
    assert!(began.elapsed() > Duration::from_secs(1), "the signals of the first second are one request");
}

#[test]
fn too_little_lockable_memory_is_reported() {
    let Some(output) = with_io_uring("start::too_little_lockable_memory_is_reported", || {
        let limit = std::process::id().to_string();
        let lowered = std::process::Command::new("prlimit").args(["--memlock=65536:65536", "--pid", &limit]).status();
        if !lowered.is_ok_and(|status| status.success()) {
            println!("skipped: prlimit(1) cannot be used");
            return;
        }
        let error = preflight().expect_err("64 KiB are too little");
        println!("error: {error}\nhint: {}", error.hint());
    }) else {
        return;
    };
    let stdout = text(&output.stdout);
    if stdout.contains("skipped: ") {
        eprintln!("{stdout}");
        return;
    }
    assert!(
        stdout.contains("error: locked-memory limit is 64 KiB, need at least 512 KiB\nhint: ulimit -l unlimited"),
        "{stdout}{}",
        text(&output.stderr)
    );
}

#[test]
fn a_sandbox_without_io_uring_is_reported() {
    for (errno, message) in [
        (
            libc::EPERM,
            "error: io_uring_setup: Operation not permitted. kernel.io_uring_disabled=0, seccomp=2: \
             a container seccomp profile blocks io_uring\nhint: allow io_uring_setup",
        ),
        (libc::ENOSYS, "or sandbox (gVisor, old WSL, old podman) has no io_uring"),
        (
            libc::ENOMEM,
            "error: io_uring_setup: Cannot allocate memory (os error 12)\n\
             hint: other processes of this user may have used up the limit of locked memory",
        ),
    ] {
        const ERRNO: &str = "KVSTORE_TEST_ERRNO";
        let name = "start::a_sandbox_without_io_uring_is_reported";
        if in_child(name) {
            let errno = std::env::var(ERRNO).expect("the parent sets it");
            forbid_io_uring(errno.parse().expect("a number"), None);
            let error = preflight().expect_err("the filter is in place");
            println!("error: {error}\nhint: {}", error.hint());
            std::process::exit(0);
        }
        if skip_without_io_uring(name) {
            return;
        }
        let output = command(name).env(ERRNO, errno.to_string()).output();
        let output = output.expect("this binary can be started");
        let stdout = text(&output.stdout);
        assert!(stdout.contains(message), "{stdout}{}", text(&output.stderr));
    }
}

/// Durable writes go on without a ring of their own, and this is reported once.
#[test]
fn a_refused_second_ring_is_reported_once() {
    let name = "start::a_refused_second_ring_is_reported_once";
    let output = with_io_uring(name, || {
        // That ring has 64 entries; glommio's rings have another size.
        forbid_io_uring(libc::EPERM, Some(64));
        let dir = data_dir();
        on_one_core(dir.path(), |rt, dir| async move {
            let why = rt.ring_error().expect("there is no such ring");
            assert!(why.contains("not permitted"), "{why}");
            assert_eq!(rt.ring_error(), None);
            let file = zeroed(&rt, &dir.join("file"), 1).await;
            fill(&file, 0, 7).await;
            assert!(is_filled_with(&rt, &dir.join("file"), 1, 7).await);
        });
    });
    output.iter().for_each(|output| assert_succeeded(name, output));
}
