//! What a node does for a service manager. `deploy/debian/try-systemd.sh` tries the same under a real systemd.

use std::fs::File;
use std::os::unix::fs::MetadataExt;

use crate::node::backends::warnings;
use crate::node::resource_limits::in_mount_namespace;
use crate::process::{Node, command, finish, free_port, output, scratch};

#[test]
fn only_invalid_settings_get_the_requested_exit_code() {
    let dir = scratch();
    assert!(Node::start(dir.path(), &[], &["-cores", "1"]).stop().success());
    std::fs::write(dir.path().join("rules"), "prefix=a/ ttl=soon\n").expect("a scratch directory");
    for (name, value, code) in [
        ("HISTORY", "1week", 78),
        ("CLUSTER_WRITE_QUORUM", "4", 78),
        ("MEMORY_LIMIT", "1MB", 78),
        ("KVSTORE_SHARDS", "7", 78),
        ("PREFIX_RULES_FILE", "rules", 78),
        // Another service may yet write the file.
        ("PREFIX_RULES_FILE", "absent", 1),
    ] {
        let mut node = command(dir.path());
        node.args(["-dir", "data", "-port", &free_port().to_string()]).env(name, value);
        assert_eq!(output(&mut node).status.code(), Some(1), "{name}={value}");
        node.env("INVALID_SETTING_EXIT_CODE", "78");
        assert_eq!(output(&mut node).status.code(), Some(code), "{name}={value}");
    }
}

#[test]
fn errors_and_warnings_have_priorities_only_for_journald() {
    let dir = scratch();
    assert!(Node::start(dir.path(), &[], &["-cores", "1"]).stop().success());
    std::fs::rename(dir.path().join("data"), dir.path().join("'data'")).expect("a scratch directory");
    let path = dir.path().join("stderr");
    for (inode_offset, expected) in [(0, ["<4>2", "<3>error:", "<3>hint:"]), (1, ["2", "error:", "hint:"])] {
        let file = File::create(&path).expect("a scratch directory");
        let metadata = file.metadata().expect("it is open");
        let mut node = command(dir.path());
        node.env("JOURNAL_STREAM", format!("{}:{}", metadata.dev(), metadata.ino() + inode_offset));
        // The name of the directory causes a warning, and the changed number of shards an error.
        node.args(["-dir", "'data'", "-port", &free_port().to_string(), "-shards", "7"]);
        assert_eq!(finish(node.stderr(file).spawn().expect("it runs")).status.code(), Some(1));
        let printed = std::fs::read_to_string(&path).expect("text");
        for start in expected {
            assert!(printed.lines().any(|line| line.starts_with(start)), "{start}: {printed}");
        }
    }
}

#[test]
fn a_read_only_disk_is_not_called_full() {
    let dir = scratch();
    assert!(Node::start(dir.path(), &[], &["-cores", "1"]).stop().success());
    let mount = "mount --bind -o ro data data";
    if !output(&mut in_mount_namespace(dir.path(), mount)).status.success() {
        return println!("skipped: nothing can be mounted");
    }
    let program = in_mount_namespace(dir.path(), &format!("{mount} && exec \"$0\" \"$@\""));
    let node = Node::try_run(program, dir.path(), free_port(), &["-cores", "1"]).expect("it serves reads");
    let put = node.connect().put("a", "1").expect("an answer");
    let text = put.text();
    assert_eq!(put.status, 507);
    assert!(text.contains("read-only") && text.contains("ReadWritePaths=") && !text.contains("room"), "{text}");
}

#[test]
fn root_is_warned_in_the_directory_of_another_user() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    assert_eq!(warnings(&node, "chown"), [""; 0]);
    assert!(node.stop().success());
    if std::os::unix::fs::chown(dir.path().join("data"), Some(4321), Some(8765)).is_err() {
        return println!("skipped: it needs root");
    }
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    assert_eq!(warnings(&node, "chown -R 4321:8765").len(), 1, "{}", node.printed());
}
