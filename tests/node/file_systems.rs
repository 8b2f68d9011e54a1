//! Devices and file systems other than the usual ones. The tests that mount something need root.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::node::backends::{warnings, with_failing_syscall};
use crate::node::resource_limits::in_mount_namespace;
use crate::process::{Node, command, free_port, has_io_uring, output, scratch};

const KEYS: usize = 40;

fn value(key: usize) -> String {
    format!("{key:05}").repeat(2000)
}

/// Writes enough for several tables of 64 KiB.
fn fill(node: &Node) {
    let mut client = node.connect();
    for key in 0..KEYS {
        let put = client.put(&key.to_string(), &value(key)).expect("an answer");
        assert_eq!(put.status, 200, "{}", put.text());
    }
}

fn assert_has_all_keys(node: &Node) {
    let mut client = node.connect();
    for key in 0..KEYS {
        let found = client.get(&format!("/kv/{key}")).expect("an answer");
        assert!(found.text() == value(key), "key {key}: {}", found.status);
    }
}

/// Starts a node on what `mount` mounts at `data`. `None` if that cannot be done here.
fn start_on(mount: &str, cwd: &Path) -> Option<Node> {
    let mount = format!("mkdir -p data && {mount}");
    if !output(&mut in_mount_namespace(cwd, &mount)).status.success() {
        return None;
    }
    let mut program = in_mount_namespace(cwd, &format!("{mount} && exec \"$0\" \"$@\""));
    program.env("MEMTABLE_SIZE", "64KB").env_remove("IO_BACKEND");
    let node = Node::try_run(program, cwd, free_port(), &["-cores", "1"]);
    Some(node.unwrap_or_else(|printed| panic!("{printed}")))
}

/// ramfs refuses direct I/O and `fallocate`, and reports a size of zero.
#[test]
fn without_direct_io_a_node_warns_once_and_keeps_its_data() {
    let dir = scratch();
    let Some(node) = start_on("mount -t ramfs none data", dir.path()) else {
        return println!("skipped: no ramfs can be mounted");
    };
    fill(&node);
    assert_has_all_keys(&node);
    assert_eq!(node.connect().get("/health").expect("an answer").status, 200);
    let matching = warnings(&node, "is on ramfs without direct I/O");
    assert_eq!(matching.len(), 1, "{}", node.printed());
    // An open directory handle keeps the file system alive after the node and its mount namespace are gone.
    let mounted = format!("/proc/{}/cwd/data", node.pid());
    let kept = std::fs::File::open(mounted).expect("root may look into any process");
    node.kill();
    let fd = std::os::fd::AsRawFd::as_raw_fd(&kept);
    let data = format!("/proc/{}/fd/{fd}", std::process::id());
    let node = Node::start(dir.path(), &[("KVSTORE_DIR", &data)], &["-cores", "1"]);
    assert_has_all_keys(&node);
    assert!(node.stop().success());
    output(command(dir.path()).args(["check", &data])).exits(0);
}

/// A partition of a loop device has the major number 259, as NVMe disks do, but device 259:0 is then no whole disk.
#[test]
fn a_node_uses_io_uring_and_direct_io_on_a_partition_with_major_259() {
    let dir = scratch();
    let mount = "truncate -s 300M disk && loop=$(losetup -fP --show disk) && \
        { addpart $loop 1 2048 600000 && mkfs.ext4 -qF ${loop}p1 && mount ${loop}p1 data; \
        mounted=$?; losetup -d $loop; [ $mounted = 0 ]; }";
    let Some(node) = start_on(mount, dir.path()) else {
        return println!("skipped: no partition of a loop device can be mounted");
    };
    fill(&node);
    assert_has_all_keys(&node);
    let printed = node.printed();
    assert_eq!(printed.contains("I/O Backend:      io_uring"), has_io_uring(), "{printed}");
    assert_eq!(warnings(&node, "direct I/O"), [""; 0]);
    assert!(node.stop().success());
}

#[test]
fn without_hard_links_a_backup_copies() {
    let dir = scratch();
    with_failing_syscall(libc::SYS_linkat, libc::EPERM, || {
        let node = Node::start(dir.path(), &[("MEMTABLE_SIZE", "64KB")], &["-cores", "1"]);
        fill(&node);
        let url = format!("localhost:{}", node.port);
        output(command(dir.path()).args(["backup", "-url", &url, "b"])).exits(0);
        assert!(node.stop().success());
    });
    let tables = std::fs::read_dir(dir.path().join("data/backups/b/shards/0000/sst"));
    let links = |table: std::io::Result<std::fs::DirEntry>| table?.metadata().map(|metadata| metadata.nlink());
    let links: Vec<_> = tables.expect("a backup").map(|table| links(table).ok()).collect();
    assert!(!links.is_empty() && links.iter().all(|count| *count == Some(1)), "{links:?}");
    let backup = [("KVSTORE_DIR", "data/backups/b")];
    assert_has_all_keys(&Node::start(dir.path(), &backup, &["-cores", "1"]));
}
