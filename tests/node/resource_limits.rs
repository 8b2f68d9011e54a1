//! Tests hosts with too few resources: low ulimits, tmpfs instead of a disk, and a disk that rejects writes.

use std::fs::{DirEntry, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use socket2::{SockFilter, SockRef};

use crate::client::{Connection, request};
use crate::node::start::refused;
use crate::process::{Node, WAIT_TIMEOUT, command, free_port, output, scratch};
use crate::seccomp;
use crate::three_nodes::wait_until;

/// Returns the program, to be started by a shell that first runs `before` (`ulimit`, say).
fn command_after_shell(before: &str, cwd: &Path) -> Command {
    let program = command(cwd);
    let mut shell = Command::new("bash");
    shell
        .current_dir(cwd)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .args(["-c", &format!("{before} && exec \"$0\" \"$@\"")])
        .arg(program.get_program())
        .args(["-port", &free_port().to_string()]);
    shell
}

/// Returns a shell that runs `script` with mounts that no other process sees. `$0` is the program.
pub(crate) fn in_mount_namespace(cwd: &Path, script: &str) -> Command {
    let mut unshare = Command::new("unshare");
    unshare.current_dir(cwd).args(["-m", "bash", "-c", script]).arg(command(cwd).get_program());
    unshare
}

#[test]
fn a_directory_in_memory_is_warned_of() {
    let Ok(tmpfs_dir) = tempfile::tempdir_in("/dev/shm") else {
        println!("skipped: /dev/shm cannot be used");
        return;
    };
    let dir = scratch();
    let data = tmpfs_dir.path().join("data").display().to_string();
    let node = Node::start(dir.path(), &[], &["-cores", "1", "-dir", &data]);
    let printed = node.printed();
    assert!(
        printed.contains(&format!("WARN {data} is in memory (tmpfs): nothing in it survives a reboot\n")),
        "{printed}"
    );
    assert!(node.stop().success());
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    assert!(!node.printed().contains("in memory"), "{}", node.printed());
}

#[test]
fn too_few_files_for_a_start_are_refused() {
    let dir = scratch();
    let (error, hint) = refused(&output(command_after_shell("ulimit -n 40", dir.path()).args(["-cores", "1"])), 1);
    assert_eq!(error, "open-file limit is 40, need at least 49");
    assert!(hint.contains("ulimit -n 65536"), "{hint}");
    assert!(!dir.path().join("data").exists(), "nothing was touched");
}

/// With more tables than the process may have files open, the node goes on, and starts again.
#[test]
#[ignore = "long run"]
fn more_tables_than_open_files() {
    const KEYS: usize = 800;
    let dir = scratch();
    let value = "v".repeat(100_000);
    let before = "ulimit -n 110 && export MEMTABLE_SIZE=1MB MAX_L0_FILES=200 KVSTORE_SHARDS=2";
    let start = || Node::start_under(before, dir.path(), &["-cores", "2"]);
    let read_all = |node: &Node| {
        let mut client = node.connect();
        for at in (0..KEYS).step_by(7) {
            let got = client.get(&format!("/get?key=key{at:04}")).expect("an answer");
            assert_eq!((got.status, got.text().len()), (200, value.len()), "{at}");
        }
        let rows = client.get("/scan?start=key0000&end=key0199");
        let rows = rows.expect("an answer").text().matches("\"key").count();
        assert_eq!(rows, 200);
    };
    let node = start();
    let mut client = node.connect();
    for at in 0..KEYS {
        let put = client.put(&format!("key{at:04}"), &value);
        let put = put.expect("an answer");
        assert_eq!(put.status, 200, "{at}: {}", put.text());
    }
    read_all(&node);
    assert!(node.stop().success());
    let node = start();
    let metrics = node.connect().get("/metrics").expect("an answer").text();
    let (_, tables) = metrics.split_once("\"sstables\":").expect("a metric");
    let tables: String = tables.chars().take_while(char::is_ascii_digit).collect();
    assert!(tables.parse::<usize>().expect("a number") > 60, "{metrics}");
    read_all(&node);
    let put = node.connect().put("new", "v").expect("an answer");
    assert_eq!(put.status, 200, "{}", put.text());
    assert!(node.stop().success());
    let log = std::fs::read_to_string(dir.path().join("data/node.log")).expect("a log");
    assert!(!log.contains("disk_full") && !log.contains("failed"), "{log}");
}

/// Clients beyond the limit wait without being told why, but the operator must be told.
#[test]
fn reaching_the_connection_limit_is_logged() {
    let dir = scratch();
    let node = Node::start_under("ulimit -n 100", dir.path(), &["-cores", "1"]);
    let warned = node.printed();
    assert!(warned.contains("WARN only 100 files may be open"), "{warned}");
    let clients: Vec<_> = (0..120).map(|_| Connection::open(node.port).expect("the kernel lets them wait")).collect();
    let text = "and clients are waiting";
    let log = || std::fs::read_to_string(dir.path().join("data/node.log")).expect("it exists");
    let since = std::time::Instant::now();
    while !log().contains(text) {
        assert!(since.elapsed() < WAIT_TIMEOUT, "no word of it: {}", log());
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    std::thread::sleep(std::time::Duration::from_millis(300));
    let log = log();
    assert_eq!(log.matches(text).count(), 1, "once a minute: {log}");
    assert!(log.contains("ulimit -n"), "{log}");
    drop(clients);
    assert!(node.stop().success());
}

#[test]
fn a_member_without_descriptors_for_clients_answers_health_checks() {
    let dir = scratch();
    let node = Node::start_under("ulimit -n 200", dir.path(), &["-cores", "1", "-join"]);
    let mut idle: Vec<_> = (0..150).map(|_| node.connect()).collect();
    let mut texts = Vec::new();
    // A descriptor that the node has needed for a moment may go to a client.
    while !texts.iter().any(|text: &String| text.contains("limit of open files")) {
        let mut client = node.connect();
        texts.extend(client.get("/kv/k").ok().map(|answer| answer.text()));
        idle.push(client);
        assert!(idle.len() < 170, "{texts:?}");
    }
    assert!(node.connect().get("/health").expect("an answer").text().contains("limit of open files"));
}

#[test]
fn a_single_node_without_descriptors_for_clients_names_the_limit_to_health_checks() {
    let dir = scratch();
    let node = Node::start_under("ulimit -n 200", dir.path(), &["-cores", "1"]);
    let health = || node.connect().get("/health").expect("an answer");
    assert!(!health().text().contains("connection_warning"));
    let _idle: Vec<_> = (0..150).map(|_| node.connect()).collect();
    let answer = health();
    assert_eq!(answer.status, 200);
    assert!(answer.text().contains("\"connection_warning\":\"new clients are refused"), "{}", answer.text());
    wait_until("status names the limit", || {
        let text = node.run("status").out();
        if text.contains("reached the limit of open files") { Ok(()) } else { Err(text) }
    });
}

/// A resource limit damages nothing, so the error must not suggest restoring a backup.
#[test]
fn a_resource_limit_at_startup_is_not_reported_as_damage() {
    let dir = scratch();
    let stderr = output(command_after_shell("ulimit -f 1000", dir.path()).args(["-cores", "1", "-dir", "./data"]))
        .exits(1)
        .err();
    assert!(stderr.contains("error: shard 0 cannot be opened: "), "{stderr}");
    assert!(stderr.contains("ulimit -f") && !stderr.contains("backup"), "{stderr}");
    // Without the limit the same directory opens: nothing was wrong with it.
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    assert!(node.stop().success());
}

#[test]
fn a_write_that_the_disk_rejects_is_not_acknowledged() {
    refuse_a_write(false);
}

/// The page cache must not keep the refused write, because the next start would replay it as if it were on the disk.
#[test]
fn a_write_that_the_disk_rejects_does_not_stay_in_the_page_cache() {
    refuse_a_write(true);
}

/// Runs a node on a file system that has free space, on a disk that has none, as happens with thin provisioning. The
/// disk is a file on tmpfs. While the node runs, the blocks of its WAL are deallocated from that file and the tmpfs is
/// filled.
fn refuse_a_write(is_buffered: bool) {
    const LOST: &str = "a value that the disk refuses";
    let dir = scratch();
    let thin = "mkdir ram data && mount -t tmpfs -o size=400m none ram && truncate -s 1G ram/disk \
        && mkfs.ext4 -q ram/disk && mount -o loop ram/disk data";
    let in_mount_namespace = |script: &str| in_mount_namespace(dir.path(), script);
    let trial = format!("type filefrag fallocate && {thin}; umount data ram; rmdir data ram");
    if !output(&mut in_mount_namespace(&trial)).status.success() {
        println!("skipped: no disk in memory can be mounted");
        return;
    }
    let program = in_mount_namespace(&format!("{thin} && exec \"$0\" \"$@\""));
    let start = || {
        if is_buffered {
            // The node turns direct I/O on with this call.
            let set_flags = (1, libc::F_SETFL.unsigned_abs());
            seccomp::refuse(libc::SYS_fcntl, libc::EINVAL, Some(set_flags));
        }
        Node::try_run(program, dir.path(), free_port(), &["-cores", "1"])
    };
    let node = std::thread::scope(|scope| scope.spawn(start).join().expect("no panic"));
    let node = node.expect("there is room for a start");
    assert_eq!(node.printed().contains("without direct I/O"), is_buffered);
    let mut client = node.connect();
    assert_eq!(client.put("kept", "1").expect("an answer").status, 200);
    let take_back = r#"cd "/proc/$0/root$PWD" && sync -f data && for log in data/shards/*/wal/*; do
        filefrag -v "$log" | awk '/^ *[0-9]+:/ { gsub(/[.:]/, " "); print $4 * 4096, $6 * 4096 }' |
        while read -r at bytes; do fallocate -p -o "$at" -l "$bytes" ram/disk; done
        done; cat /dev/zero >ram/rest"#;
    let mut taker = Command::new("bash");
    let taker = taker.current_dir(dir.path()).args(["-c", take_back]);
    let taken = output(taker.arg(node.pid().to_string()));
    let stderr = taken.err();
    assert!(stderr.contains("No space left on device"), "{stderr}");
    // Open files keep the file system alive after the node has ended.
    let logs = std::fs::read_dir(format!("/proc/{}/cwd/data/shards/0000/wal", node.pid()));
    let open = |log: std::io::Result<DirEntry>| File::open(log.ok()?.path()).ok();
    let logs: Vec<File> = logs.expect("a log").filter_map(open).collect();
    let refused = client.put("lost", LOST).expect("an answer");
    assert_eq!(refused.status, 503, "{}", refused.text());
    assert!(refused.text().starts_with("outcome: unknown"));
    assert_eq!(node.ended().code(), Some(74), "the disk failed while serving");
    assert!(!logs.is_empty());
    for mut log in logs {
        let mut bytes = Vec::new();
        log.read_to_end(&mut bytes).expect("the disk still reads");
        assert_eq!(memchr::memmem::find(&bytes, LOST.as_bytes()), None);
    }
}

#[test]
#[ignore = "long run"]
fn the_watch_of_a_vanished_client_ends_and_that_of_a_silent_one_stays() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let [mut silent, vanished] = [(); 2].map(|()| {
        let mut socket = TcpStream::connect(("127.0.0.1", node.port)).expect("the node listens");
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a valid timeout");
        socket.write_all(&request("GET /watch?prefix=k", "", "")).expect("the node reads");
        socket.read_exact(&mut [0]).expect("the stream begins");
        socket
    });
    let drop_all = SockFilter::new(libc::BPF_RET as u16, 0, 0, 0);
    SockRef::from(&vanished).attach_filter(&[drop_all]).expect("a valid filter");
    let has_watches = |count: u64| {
        let metrics = node.connect().get("/metrics").expect("an answer").text();
        serde_json::from_str::<serde_json::Value>(&metrics).expect("JSON")["watches"] == count
    };
    // The node needs about a minute. The kernel alone would need a quarter of an hour.
    for count in [2, 1] {
        let is_reached = (0..300).any(|_| {
            std::thread::sleep(Duration::from_secs(1));
            has_watches(count)
        });
        assert!(is_reached, "the node never had {count} watches");
    }
    assert_eq!(node.connect().put("k", "still watched").expect("an answer").status, 200);
    // Heartbeats would keep this read going for ever if the change never came.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut lines = BufReader::new(&mut silent).lines().map_while(Result::ok).take_while(|_| Instant::now() < deadline);
    assert!(lines.any(|line| line.contains("still watched")));
}
