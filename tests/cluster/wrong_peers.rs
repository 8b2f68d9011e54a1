//! A mistake in `-peers` that is corrected loses no key.

use std::collections::BTreeSet;
use std::path::Path;

use crate::process::{Node, Run, command, scratch};
use crate::three_nodes::{get, peer_list, ports, start_each, start_member, wait_for_health, wait_until};

const KEYS: usize = 1000;

/// Starts a member in the folder that is named after its port.
fn start(dir: &Path, port: u16, peers: &[u16]) -> Node {
    start_member(dir, &port.to_string(), port, &[], &["-cores", "1", "-peers", &peer_list(peers)])
}

/// Starts all members with the right list, and waits until their rows have moved.
fn start_all(dir: &Path, members: &[u16]) -> Vec<Node> {
    let nodes = start_each(members, |port| start(dir, port, members));
    for node in &nodes {
        wait_for_health(node, 200, "ok");
        wait_until("calm", || {
            let text = node.run("cluster").text();
            text.contains("nothing moves").then_some(()).ok_or(text)
        });
    }
    nodes
}

fn fill(dir: &Path, port: u16) {
    let rows: String = (0..KEYS).map(|n| format!("{{\"key\":\"k{n:04}\",\"value\":\"v\"}}\n")).collect();
    command(dir).input(&rows).run(&format!("import -partial -consistency all {port}")).exits(0);
}

/// Runs an export, and returns the lines of its rows.
fn export(dir: &Path, arguments: &str) -> BTreeSet<String> {
    let printed = command(dir).run(&format!("export {arguments}")).exits(0).out();
    printed.lines().filter(|line| line.contains("\"key\"")).map(str::to_owned).collect()
}

#[test]
fn a_node_that_grows_to_five_keeps_its_keys_although_the_ports_were_mistyped() {
    let scratch = scratch();
    let dir = scratch.path();
    let members = ports::<5>();
    let first = members[0];
    let alone = start_member(dir, &first.to_string(), first, &[], &["-cores", "1"]);
    fill(dir, first);
    assert!(alone.stop().success());
    let mistyped = [&[first][..], &ports::<4>()].concat();
    assert!(start(dir, first, &mistyped).stop().success());

    let _nodes = start_all(dir, &members);
    assert_eq!(export(dir, &first.to_string()).len(), KEYS);
    command(dir).run(&format!("backup -to b {first}")).exits(0);
    let exported = command(dir).run("export -dir b").exits(0);
    assert_eq!(exported.out().matches("\"key\"").count(), KEYS);
    assert!(!exported.err().contains("former replicas"), "{exported:?}");
}

#[test]
#[ignore = "long run"]
fn a_restore_keeps_its_keys_although_its_first_start_had_the_old_addresses() {
    let scratch = scratch();
    let dir = scratch.path();
    let old = ports::<7>();
    let new = ports::<7>();
    let nodes = start_all(dir, &old);
    fill(dir, old[0]);
    command(dir).run(&format!("backup -to b {}", old[0])).exits(0);
    drop(nodes);
    for (old_port, port) in old.into_iter().zip(new) {
        command(dir).run(&format!("restore b {port}/data -member localhost:{old_port}")).exits(0);
    }
    for node in start_each(&new, |port| start(dir, port, &old)) {
        assert!(node.stop().success());
    }
    let _nodes = start_all(dir, &new);
    assert_eq!(export(dir, &new[0].to_string()).len(), KEYS);
}

#[test]
#[ignore = "long run"]
fn a_member_whose_name_was_mistyped_on_a_majority_returns_with_its_directory() {
    let scratch = scratch();
    let dir = scratch.path();
    let [a, b, c, typo] = ports();
    let nodes = start_all(dir, &[a, b, c]);
    fill(dir, a);
    nodes.into_iter().for_each(|node| assert!(node.stop().success()));
    let nodes = start_each(&[a, b], |port| start(dir, port, &[a, b, typo]));
    for node in &nodes {
        wait_for_health(node, 200, "degraded");
        assert_eq!(get(node, "/get?key=k0001"), (200, "v".to_owned()));
    }
    drop(nodes);
    let _nodes = start_all(dir, &[a, b, c]);
    assert_eq!(export(dir, &c.to_string()).len(), KEYS);
}
