//! Follows docs/full-disk.md with real nodes, each on a small tmpfs. Mounting needs root.

use std::process::Command;

use crate::node::resource_limits::in_mount_namespace;
use crate::nodes::Nodes;
use crate::process::{Ended, command, output};
use crate::three_nodes::{peer_list, ports, wait_until};

const MOUNT: &str = "mkdir -p data && mount -t tmpfs -o size=24m none data";
const VALUE_BYTES: usize = 50_000;

/// Returns a value that cannot be compressed.
fn value(key: u64) -> String {
    let mut rng = fastrand::Rng::with_seed(key);
    std::iter::repeat_with(|| rng.alphanumeric()).take(VALUE_BYTES).collect()
}

fn start(nodes: &mut Nodes, at: usize) {
    let mut program = in_mount_namespace(&nodes.cwd(at), &format!("{MOUNT} && exec \"$0\" \"$@\""));
    program.env("KVSTORE_PEERS", peer_list(&nodes.ports[..3])).env("KVSTORE_JOIN", "true");
    program.env("NETWORK_TIMEOUT", "30s");
    nodes.launch(at, program, &["-cores", "1", "-consistency", "quorum"]).expect("the node starts");
}

/// Grows the file system of a running node.
fn enlarge_disk(nodes: &Nodes, at: usize) {
    let mut nsenter = Command::new("nsenter");
    nsenter.args(["-m", "-t", &nodes.node(at).pid().to_string(), "mount", "-o", "remount,size=96m"]);
    output(nsenter.arg(nodes.cwd(at).join("data"))).exits(0);
}

fn run(nodes: &Nodes, line: &str) -> Ended {
    output(command(&nodes.cwd(0)).env("KVSTORE_URL", nodes.name(0)).args(line.split(' ')))
}

#[test]
fn a_full_cluster_grows_and_accepts_puts_again() {
    let mut nodes = Nodes::new(&ports::<4>());
    if !output(&mut in_mount_namespace(&nodes.cwd(0), MOUNT)).status.success() {
        return println!("skipped: no tmpfs can be mounted");
    }
    (0..3).for_each(|at| start(&mut nodes, at));
    nodes.wait_until_healthy();
    let mut client = nodes.node(0).connect();
    let mut stored = Vec::new();
    let refusal = (0..2000).find_map(|key| {
        let answer = client.put(&key.to_string(), &value(key)).expect("an answer");
        stored.extend((answer.status == 200).then_some(key));
        (answer.status == 507).then(|| answer.text())
    });
    assert!(refusal.expect("the disks fill up").contains("docs/full-disk.md"));
    let deleted = stored.pop().expect("some puts have succeeded");
    run(&nodes, &format!("del {deleted}")).exits(0);
    let members = |count| (0..count).map(|at| format!("localhost:{}", nodes.port(at))).collect::<Vec<_>>().join(" ");
    let (old_members, all_members) = (members(3), members(4));
    assert!(run(&nodes, &format!("status {old_members}")).exits(1).text().contains("the disk is full"));
    assert_eq!(run(&nodes, "export -q -prefix 10 -end 10").exits(0).out().lines().count(), 2, "a row and the end");

    start(&mut nodes, 3);
    let new = nodes.name(3);
    let replace = run(&nodes, &format!("cluster replace {} {new} -dry-run -force", nodes.name(0))).exits(0).text();
    assert!(replace.contains("will be full afterwards"), "{replace}");
    let added = run(&nodes, &format!("cluster add {new}")).exits(0).text();
    assert!(!added.contains("will be full") && !added.contains("-lost"), "{added}");
    wait_until("no disk is full", || {
        let status = run(&nodes, &format!("status {all_members}")).text();
        if status.contains("the disk is full") { Err(status) } else { Ok(()) }
    });

    for key in 0..8 {
        wait_until("puts work again", || {
            let answer = client.request(&format!("PUT /kv/again{key}?consistency=all"), "", value(key));
            let answer = answer.expect("an answer");
            if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
        });
    }
    for key in stored {
        assert!(client.get(&format!("/kv/{key}")).expect("an answer").text() == value(key), "key {key}");
    }
    assert_eq!(client.get(&format!("/kv/{deleted}")).expect("an answer").status, 404);

    // Three quarters of a full disk can still count as nearly full, so all is well only on larger disks.
    (0..4).for_each(|at| enlarge_disk(&nodes, at));
    run(&nodes, &format!("status -wait 2m {all_members}")).exits(0);
}
