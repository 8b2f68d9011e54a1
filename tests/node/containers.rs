//! Tests cgroup CPU and memory limits, and the warnings about a shard count that does not suit the cores.

use std::path::Path;

use crate::node::backends::warnings;
use crate::node::resource_limits::in_mount_namespace;
use crate::process::{Node, free_port, output, scratch};

/// Starts a node that finds these files, each with its text, in its control group. They are on a private mount over the
/// real hierarchy, so the kernel enforces nothing. `None` if that cannot be done here.
fn start_with(files: &[(&str, &str)], cwd: &Path, flags: &[&str]) -> Option<Node> {
    let mut mount = "group=$(findmnt -nfo TARGET -t cgroup2) && mount -t tmpfs none $group".to_owned();
    for (name, text) in files {
        mount.push_str(&format!(" && echo '{text}' >$group/{name}"));
    }
    if !output(&mut in_mount_namespace(cwd, &mount)).status.success() {
        println!("skipped: the control groups cannot be covered by a mount");
        return None;
    }
    let program = in_mount_namespace(cwd, &format!("{mount} && exec \"$0\" \"$@\""));
    let node = Node::try_run(program, cwd, free_port(), flags);
    Some(node.unwrap_or_else(|printed| panic!("{printed}")))
}

/// The value in a row of the banner.
fn banner_value(node: &Node, name: &str) -> String {
    let printed = node.printed();
    let value = printed.lines().find_map(|line| line.strip_prefix(name));
    value.expect("the banner has the row").trim().to_owned()
}

#[test]
fn a_cpu_quota_limits_the_cores_of_a_new_directory() {
    if std::thread::available_parallelism().map_or(1, usize::from) < 2 {
        return println!("skipped: it takes two CPUs to tell the difference");
    }
    let (new, old) = (scratch(), scratch());
    for (dir, flags, shards, cores, warns) in [
        (&new, &[][..], "1", "1", false),
        (&new, &[], "1", "1", false),
        (&old, &["-cores", "2"], "2", "2", false),
        (&old, &[], "2", "2", true),
    ] {
        let Some(node) = start_with(&[("cpu.max", "50000 100000")], dir.path(), flags) else {
            return;
        };
        assert_eq!([banner_value(&node, "Shards:"), banner_value(&node, "Cores:")], [shards, cores]);
        let matching = warnings(&node, "CPU quota");
        assert_eq!(matching.len(), usize::from(warns), "{}", node.printed());
    }
}

#[test]
fn memory_high_shrinks_the_memtable_and_refuses_no_request() {
    let dir = scratch();
    let high = (40 << 20).to_string();
    let start = |flags| start_with(&[("memory.high", &high)], dir.path(), flags);
    let Some(node) = start(&["-cores", "1"]) else {
        return;
    };
    assert_ne!(banner_value(&node, "MemTable Size:"), "64 MB");
    assert!(banner_value(&node, "Memory Limit:").ends_with("/memory.high)"));
    // The escapes make the body longer than the node would accept if `memory.high` were treated as a hard limit.
    let put = node.connect().put("k", &"\\u0041".repeat(2 << 20));
    assert_eq!(put.expect("an answer").status, 200);
    drop(node);
    let node = start(&["-cores", "1", "-memory-limit", "2GB"]).expect("it worked before");
    assert_eq!(banner_value(&node, "MemTable Size:"), "64 MB");
}

#[test]
fn a_node_takes_most_of_its_container_and_keeps_its_ceilings() {
    let dir = scratch();
    let Some(node) = start_with(&[("memory.max", &(512 << 20).to_string())], dir.path(), &["-cores", "1"]) else {
        return;
    };
    assert!(banner_value(&node, "Memory Limit:").starts_with("448 MB (64 MB less than "), "{}", node.printed());
    assert_eq!(banner_value(&node, "MemTable Size:"), "31424 KB", "as with a limit of 384 MB");
}

#[test]
fn the_log_and_status_say_that_a_full_container_holds_the_cache_down() {
    let dir = scratch();
    let size = (128 << 20).to_string();
    let files = [("memory.max", &*size), ("memory.current", &*size)];
    let Some(mut node) = start_with(&files, dir.path(), &["-cores", "1"]) else {
        return;
    };
    // Values of this length are not compressed.
    let value = vec![b'v'; 1 << 20];
    for key in 0..60 {
        assert_eq!(node.request(&format!("PUT /kv/k{key}"), "", &value).status, 200);
    }
    let reason = "because the container has little memory available";
    assert!(node.has_printed(&format!("WARN the cache is held down, {reason}")), "{}", node.printed());
    node.run("compact").exits(0);
    let status = node.run("status").exits(0).out();
    assert!(status.contains(reason), "{status}");
}

#[test]
fn too_few_and_too_many_shards_are_warned_of() {
    for (shards, cores, warning) in
        [("1", "2", "only 1 of the 2 cores can store data"), ("5", "1", "a core serves 5 shards")]
    {
        let dir = scratch();
        let node = Node::start(dir.path(), &[], &["-shards", shards, "-cores", cores]);
        let matching = warnings(&node, warning);
        let remedy = format!("kvstore reshard -shards {cores} ");
        assert!(matching.len() == 1 && matching[0].contains(&remedy), "{}", node.printed());
    }
}
