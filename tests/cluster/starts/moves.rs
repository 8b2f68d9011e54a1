//! Members at other addresses, and a single node that grows. Both keep their history.

use std::fs;

use super::{Machines, THREE};
use crate::process::{Run, command, has_room_for_history};
use crate::three_nodes::{SHORT_TIMEOUT, get, wait_for_health, wait_until};

const HISTORY: (&str, &str) = ("HISTORY", "1h");

/// Writes two values to the key `past`, and returns the version of the first.
fn write_past(cluster: &Machines) -> String {
    let put = |value| {
        let answer = cluster.node(0).request("PUT /kv/past?consistency=all", "", value);
        answer.field("X-KV-Version").unwrap_or_else(|| panic!("{}", answer.text())).to_owned()
    };
    let mut version = String::new();
    wait_until("keeping history", || {
        version = put("first");
        put("second");
        let (status, text) = get(cluster.node(0), &format!("/kv/past?consistency=all&at={version}"));
        (status == 200).then_some(()).ok_or(text)
    });
    version
}

/// Reads the first value of `past` from all its replicas, which fails if one has lost its history.
fn assert_past(cluster: &Machines, version: &str) {
    for node in cluster.running() {
        assert_eq!(get(node, &format!("/kv/past?consistency=all&at={version}")), (200, "first".to_owned()));
    }
}

/// Returns the rows in the directory of a stopped node, whether it replicates them or not.
fn stored_rows(cluster: &Machines, at: usize) -> String {
    command(&cluster.cwd(at)).run("export -partial -keep-stale -dir data").exits(0).out()
}

/// Starts the directories of the stopped members `old` as the nodes `new`.
fn move_members(cluster: &mut Machines, old: &[usize], new: &[usize]) {
    for (from, to) in old.iter().zip(new) {
        fs::rename(cluster.data(*from), cluster.data(*to)).expect("one file system");
    }
    cluster.start(new, new, &[]);
}

#[test]
#[ignore = "long run"]
fn five_members_move_before_and_after_a_change_and_send_no_row() {
    if !has_room_for_history() {
        return;
    }
    // The new names are in another order than the old ones.
    let (first, second) = ([0, 1, 2, 3, 4], [7, 9, 5, 8, 6]);
    let mut cluster = Machines::with_members(&first, &[HISTORY]);
    let rows = cluster.fill(0, "v");
    let version = write_past(&cluster);
    for (old, new) in [(first, second), (second, first)] {
        if old == second {
            cluster.start(&old, &old, &[]);
            cluster.wait_until_healthy();
            cluster.run(old[0], "cluster set virtual-nodes=16").exits(0);
            wait_for_zero(&cluster, "cleaning_bytes", |_| ());
        }
        cluster.stop_all(&old);
        let before = old.map(|at| stored_rows(&cluster, at));
        move_members(&mut cluster, &old, &new);
        cluster.assert_rows(&rows);
        assert_past(&cluster, &version);
        cluster.stop_all(&new);
        assert!(new.map(|at| stored_rows(&cluster, at)) == before, "rows have moved");
    }
}

/// Waits until a metric of each running node is 0, and calls `meanwhile` with the node's port before each look.
fn wait_for_zero(cluster: &Machines, metric: &str, meanwhile: impl Fn(u16)) {
    for node in cluster.running() {
        wait_until(metric, || {
            meanwhile(node.port);
            let metrics = get(node, "/metrics").1;
            metrics.contains(&format!("\"{metric}\":0")).then_some(()).ok_or(metrics)
        });
    }
}

#[test]
#[ignore = "long run"]
fn a_move_leaves_no_deleted_key_behind() {
    let (old, new) = ([0, 1, 2, 3], [4, 5, 6, 7]);
    let mut cluster = Machines::with_members(&old, &[("GC_GRACE", "5s"), ("REPAIR_INTERVAL", "200ms"), SHORT_TIMEOUT]);
    let rows = cluster.fill(0, "v");
    cluster.stop_all(&old);
    move_members(&mut cluster, &old, &new);
    cluster.assert_rows(&rows);
    cluster.run(4, "del -prefix k").exits(0);
    wait_for_zero(&cluster, "tombstones", |port| drop(cluster.run(4, &format!("compact {port}")).exits(0)));
    cluster.stop_all(&new);
    for at in new {
        assert!(!stored_rows(&cluster, at).contains("\"key\""), "node {at}");
    }
}

#[test]
#[ignore = "long run"]
fn a_single_node_grows_by_its_peers_or_by_a_command_and_keeps_its_history() {
    if !has_room_for_history() {
        return;
    }
    for is_by_peers in [true, false] {
        let mut cluster = Machines::with_members(&[0], &[HISTORY]);
        let rows = cluster.fill(0, "v");
        let version = write_past(&cluster);
        cluster.stop(0);
        if is_by_peers {
            cluster.start(&THREE, &THREE, &[]);
        } else {
            cluster.start(&THREE, &[], &["-join"]);
            wait_for_health(cluster.node(0), 200, "ok");
            cluster.run(0, "cluster add @1 @2").exits(0);
        }
        cluster.assert_rows(&rows);
        assert_past(&cluster, &version);
    }
}
