//! Follows docs/full-disk.md with real nodes, each on a small tmpfs. Mounting needs root.

use std::process::Command;

use crate::client::Connection;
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
    // With few tokens, some ports make a member hand over too little to have room again.
    program.env("CLUSTER_VIRTUAL_NODES", "128");
    // At this rate, the failed puts during a change would be enough to fill the new member.
    program.env("NETWORK_TIMEOUT", "30s").env("MOVE_RATE", "1MB");
    nodes.launch(at, program, &["-cores", "1", "-consistency", "quorum"]).expect("the node starts");
}

/// Runs a command among the mounts of a running node. Its last argument is this path in the node's directory.
fn run_on_disk(nodes: &Nodes, at: usize, line: &str, path: &str) {
    let mut nsenter = Command::new("nsenter");
    nsenter.args(["-m", "-t", &nodes.node(at).pid().to_string()]).args(line.split(' '));
    output(nsenter.arg(nodes.cwd(at).join(path))).exits(0);
}

fn run(nodes: &Nodes, line: &str) -> Ended {
    output(command(&nodes.cwd(0)).env("KVSTORE_URL", nodes.name(0)).args(line.split(' ')))
}

fn urls(nodes: &Nodes, count: usize) -> String {
    (0..count).map(|at| format!("localhost:{}", nodes.port(at))).collect::<Vec<_>>().join(" ")
}

/// The answers to the puts of keys that are numbered from 0.
#[derive(Default)]
struct Puts {
    statuses: Vec<u16>,
}

impl Puts {
    fn put_next(&mut self, client: &mut Connection) -> u16 {
        let key = self.statuses.len() as u64;
        let answer = client.put(&key.to_string(), &value(key)).expect("an answer");
        assert!(answer.status != 507 || answer.text().contains("docs/full-disk.md"), "{}", answer.text());
        self.statuses.push(answer.status);
        answer.status
    }

    fn fill(&mut self, client: &mut Connection) {
        assert!((0..2000).any(|_| self.put_next(client) == 507), "the disks fill up");
    }

    fn keys_with(&self, status: u16) -> impl Iterator<Item = u64> {
        (0..).zip(&self.statuses).filter_map(move |(key, other)| (*other == status).then_some(key))
    }
}

/// Fills two disks, on which another program has a file, and removes those files again. These are steps 1 and 2.
fn fill_two_disks_and_remove_other_files(nodes: &Nodes, puts: &mut Puts) {
    let mut client = nodes.node(0).connect();
    (0..2).for_each(|at| run_on_disk(nodes, at, "fallocate -l 8m", "data/other"));
    puts.fill(&mut client);
    assert!(run(nodes, &format!("status {}", urls(nodes, 3))).exits(1).text().contains("the disk is full"));
    assert_eq!(client.request("PUT /kv/weak?consistency=one", "", value(0)).expect("an answer").status, 200);
    for at in 0..3 {
        let mut reader = nodes.node(at).connect();
        for key in puts.keys_with(503).map(|key| key.to_string()).chain(["weak".to_owned()]) {
            let answer = reader.get(&format!("/kv/{key}")).expect("an answer");
            assert!(matches!(answer.status, 200 | 404), "{key}: {}", answer.text());
        }
    }
    (0..2).for_each(|at| run_on_disk(nodes, at, "rm", "data/other"));
    wait_until_puts_work(&mut client, 1);
}

fn wait_until_puts_work(client: &mut Connection, count: u64) {
    for key in 0..count {
        wait_until("puts work again", || {
            let answer = client.request(&format!("PUT /kv/again{key}?consistency=all"), "", value(key));
            let answer = answer.expect("an answer");
            if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
        });
    }
}

/// Plans a replacement by the fourth node while another file takes a part of its disk. A full member's rows may just
/// fit on an empty disk of the same size, because its log takes a varying share.
fn plan_for_too_small_a_disk(nodes: &Nodes) {
    let wait_for_plan = |change: String, is_too_small: bool| {
        wait_until("the plan knows the free space", || {
            let plan = run(nodes, &format!("cluster {change} -dry-run -force")).exits(0).text();
            if plan.contains("will be full afterwards") == is_too_small { Ok(()) } else { Err(plan) }
        });
    };
    run_on_disk(nodes, 3, "fallocate -l 8m", "data/other");
    wait_for_plan(format!("replace {} {}", nodes.name(0), nodes.name(3)), true);
    run_on_disk(nodes, 3, "rm", "data/other");
    wait_for_plan(format!("add {}", nodes.name(3)), false);
}

/// Adds the fourth node while a client goes on putting. The client stops early rather than fill the new room.
fn add_amid_puts(nodes: &Nodes, puts: &mut Puts) {
    let mut client = nodes.node(1).connect();
    let mut add = command(&nodes.cwd(0));
    add.env("KVSTORE_URL", nodes.name(0)).args(["cluster", "add", &nodes.name(3)]);
    let added = std::thread::scope(|scope| {
        let adding = scope.spawn(|| output(&mut add));
        let mut stored = 0;
        while !adding.is_finished() && stored < 10 {
            stored += u32::from(puts.put_next(&mut client) == 200);
        }
        adding.join().expect("the command ends")
    });
    let added = added.exits(0).text();
    assert!(!added.contains("will be full") && !added.contains("-lost"), "{added}");
}

#[test]
#[ignore = "long run"]
fn a_full_cluster_grows_and_accepts_puts_again() {
    let mut nodes = Nodes::new(&ports::<4>());
    if !output(&mut in_mount_namespace(&nodes.cwd(0), MOUNT)).status.success() {
        return println!("skipped: no tmpfs can be mounted");
    }
    (0..3).for_each(|at| start(&mut nodes, at));
    nodes.wait_until_healthy();
    let mut puts = Puts::default();
    fill_two_disks_and_remove_other_files(&nodes, &mut puts);

    let mut client = nodes.node(0).connect();
    let deleted = puts.keys_with(200).next().expect("some puts have succeeded");
    run(&nodes, &format!("del {deleted}")).exits(0);
    puts.fill(&mut client);
    assert_eq!(run(&nodes, "export -q -prefix 10 -end 10").exits(0).out().lines().count(), 2, "a row and the end");

    start(&mut nodes, 3);
    plan_for_too_small_a_disk(&nodes);
    add_amid_puts(&nodes, &mut puts);
    wait_until("no disk is full", || {
        let status = run(&nodes, &format!("status {}", urls(&nodes, 4))).text();
        if status.contains("the disk is full") { Err(status) } else { Ok(()) }
    });
    wait_until_puts_work(&mut client, 8);

    // Three quarters of a full disk can still count as nearly full, so step 4 may lead back to step 3.
    (0..4).for_each(|at| run_on_disk(&nodes, at, "mount -o remount,size=96m", "data"));
    run(&nodes, &format!("status -wait 2m {}", urls(&nodes, 4))).exits(0);
    let mut read = |key: &str| client.get(&format!("/kv/{key}?consistency=all")).expect("an answer");
    for key in puts.keys_with(200).filter(|key| *key != deleted) {
        assert!(read(&key.to_string()).text() == value(key), "key {key}");
    }
    for key in puts.keys_with(507).chain([deleted]) {
        assert_eq!(read(&key.to_string()).status, 404, "key {key}");
    }
    assert!(read("weak").text() == value(0));
}
