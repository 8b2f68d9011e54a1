//! Lost disks, lost machines, partial restores and old copies of directories.

use std::fs;

use super::{Machines, THREE};
use crate::process::{command, output};
use crate::three_nodes::{get, wait_for_health, wait_until};

const REFORM: &str = "start all nodes that are left, empty ones too, with -reform and a -peers that names only them";

/// Backs up three members, loses all, restores `restored`, and starts all three. Returns their rows too.
fn restore_some(restored: &[usize]) -> (Machines, String) {
    let mut cluster = Machines::with_members(&THREE, &[]);
    let rows = cluster.fill(0, "v");
    cluster.run(0, "backup -to ../b @0").exits(0);
    THREE.into_iter().for_each(|at| cluster.kill_and_wipe(at));
    for at in restored {
        let mut restore = command(&cluster.cwd(*at));
        output(restore.args(["restore", "../b", "data", "-member", &cluster.name(*at)])).exits(0);
    }
    cluster.start(&THREE, &THREE, &[]);
    (cluster, rows)
}

#[test]
#[ignore = "long run"]
fn empty_members_beside_a_restored_minority_are_refused_until_a_reform() {
    let (mut cluster, rows) = restore_some(&[0]);
    for at in THREE {
        cluster.wait_for_advice(at, "restore each member from the same backup");
        cluster.wait_for_advice(at, REFORM);
        let status = cluster.run(at, &format!("status @{at}")).exits(1).text();
        assert!(status.contains(REFORM), "{status}");
    }
    cluster.stop_all(&THREE);
    cluster.start(&THREE, &THREE, &["-reform"]);
    cluster.assert_rows(&rows);
}

#[test]
#[ignore = "long run"]
fn an_empty_member_beside_a_restored_majority_is_filled() {
    let (cluster, rows) = restore_some(&[0, 2]);
    cluster.assert_rows(&rows);
}

#[test]
#[ignore = "long run"]
fn a_grown_single_node_never_serves_as_a_new_store() {
    let mut cluster = Machines::new(&[]);
    cluster.start(&[0], &[0], &["-join"]);
    cluster.start(&[1, 2], &[], &["-join"]);
    wait_for_health(cluster.node(0), 200, "ok");
    let rows = cluster.fill(0, "v");
    cluster.run(0, "cluster add @1 @2").exits(1).says("-join and no -peers");
    cluster.stop(0);
    cluster.start(&[0], &[], &["-join"]);
    wait_for_health(cluster.node(0), 200, "ok");
    cluster.run(0, "cluster add @1 @2").exits(0);

    cluster.stop(0);
    for (peers, flags) in [(&[][..], &[][..]), (&[0], &["-join"])] {
        let printed = cluster.try_start(0, peers, flags).expect_err("it does not start");
        assert!(printed.contains("cannot run alone"), "{printed}");
    }
    fs::remove_dir_all(cluster.data(0)).expect("it has data");
    cluster.start(&[0], &[], &["-join"]);
    cluster.wait_for_advice(0, &format!("replace {}", cluster.name(0)));
    cluster.run(1, "cluster replace @0").exits(0);
    cluster.assert_rows(&rows);
}

#[test]
#[ignore = "long run"]
fn survivors_in_different_epochs_serve_after_a_reform() {
    const FIVE: [usize; 5] = [0, 1, 2, 3, 4];
    // With five copies, any survivor has all keys.
    let mut cluster = Machines::with_members(&FIVE, &[("CLUSTER_REPLICATION_FACTOR", "5")]);
    let rows = cluster.fill(0, "v");
    cluster.kill(4);
    cluster.run(0, "cluster set virtual-nodes=16").exits(0);
    (0..4).for_each(|at| cluster.kill(at));
    assert_ne!(cluster.stored(0, "EPOCH")["epoch"]["number"], cluster.stored(4, "EPOCH")["epoch"]["number"]);
    cluster.start(&[0, 4], &[0, 4], &["-reform"]);
    cluster.assert_rows(&rows);
}

#[test]
#[ignore = "long run"]
fn two_lost_disks_after_a_change_and_a_reform_are_cured_as_advised() {
    let mut cluster = Machines::with_members(&THREE, &[]);
    cluster.run(0, "cluster set virtual-nodes=16").exits(0);
    let rows = cluster.fill(0, "v");
    cluster.stop_all(&THREE);
    cluster.start(&THREE, &THREE, &["-reform"]);
    cluster.assert_rows(&rows);

    (1..3).for_each(|at| cluster.kill_and_wipe(at));
    cluster.start(&[1, 2], &THREE, &[]);
    cluster.wait_for_advice(1, REFORM);
    cluster.wait_for_advice(1, "restart it once without the flag, and then with it");
    cluster.run(0, "cluster replace @1,@2").exits(1).says("-reform");
    cluster.stop(0);
    cluster.start(&[0], &THREE, &[]);
    cluster.stop_all(&THREE);
    cluster.start(&THREE, &THREE, &["-reform"]);
    cluster.assert_rows(&rows);
}

/// Waits until the other members have stored a generation of `at` that is later than the one in its snapshot.
fn wait_until_outdated(cluster: &Machines, at: usize, snapshot: &str) {
    let directory = cluster.stored(at, "NODE")["node_uuid"].as_str().expect("an identity").to_owned();
    let old = cluster.stored(at, &format!("../{snapshot}/CLOCK"))["beat"].as_u64().expect("a generation");
    for other in THREE.into_iter().filter(|other| *other != at) {
        wait_until("a later generation", || {
            let clock = cluster.stored(other, "CLOCK");
            (clock["generations"][&directory].as_u64() > Some(old + 2)).then_some(()).ok_or(clock.to_string())
        });
    }
}

/// Returns three stopped members with the value `new`, each of which has the snapshot `old` with another value. Returns
/// the old and the new rows too.
fn members_with_snapshots() -> (Machines, [String; 2]) {
    let mut cluster = Machines::with_members(&THREE, &[]);
    let old = cluster.fill(0, "old");
    for at in THREE {
        wait_until("counting", || cluster.stored(at, "CLOCK")["beat"].as_u64().map(drop).ok_or_else(String::new));
    }
    cluster.stop_all(&THREE);
    THREE.into_iter().for_each(|at| cluster.take_snapshot(at, "old"));
    cluster.start(&THREE, &THREE, &[]);
    cluster.wait_until_healthy();
    let new = cluster.fill(0, "new");
    THREE.into_iter().for_each(|at| wait_until_outdated(&cluster, at, "old"));
    cluster.stop_all(&THREE);
    (cluster, [old, new])
}

#[test]
#[ignore = "long run"]
fn an_old_copy_is_refused_although_all_members_have_restarted() {
    let (mut cluster, [_, rows]) = members_with_snapshots();
    cluster.put_back(2, "old");
    cluster.start(&THREE, &THREE, &[]);
    cluster.wait_for_advice(2, "old copy of its data directory");
    cluster.wait_for_advice(2, &format!("kvstore cluster replace {}", cluster.name(2)));
    cluster.run(0, "status @0").exits(1);
    cluster.kill_and_wipe(2);
    cluster.start(&[2], &THREE, &[]);
    cluster.run(0, "cluster replace @2").exits(0);
    cluster.assert_rows(&rows);
}

#[test]
#[ignore = "long run"]
fn snapshots_of_all_members_from_different_times_serve_after_a_reform() {
    let (mut cluster, [_, rows]) = members_with_snapshots();
    (1..3).for_each(|at| cluster.put_back(at, "old"));
    cluster.start(&THREE, &THREE, &[]);
    cluster.wait_for_advice(2, "start all of them once with -reform");
    cluster.stop_all(&THREE);
    cluster.start(&THREE, &THREE, &["-reform"]);
    cluster.assert_rows(&rows);
}

#[test]
#[ignore = "long run"]
fn a_member_that_is_being_filled_is_ready_only_if_the_others_need_it() {
    let mut cluster = Machines::with_members(&THREE, &[("MOVE_RATE", "1KB"), ("MEMTABLE_SIZE", "64KB")]);
    cluster.fill(0, &"v".repeat(4000));
    cluster.kill_and_wipe(2);
    cluster.start(&[2], &THREE, &[]);
    cluster.run(0, "cluster replace @2 -detach").exits(0);
    let wait_for_readiness = |cluster: &Machines, expected: &str| {
        wait_until(expected, || {
            let (_, text) = get(cluster.node(2), "/ready");
            text.contains(expected).then_some(()).ok_or(text)
        });
    };
    wait_for_readiness(&cluster, r#""reasons":["filling"]"#);
    cluster.run(2, "status -ready @2").exits(0);
    cluster.kill(1);
    wait_until("no longer spared", || {
        let (_, text) = get(cluster.node(2), "/ready");
        (!text.contains("filling")).then_some(()).ok_or(text)
    });
}

#[test]
#[ignore = "long run"]
fn a_node_that_is_emptied_before_the_cluster_has_formed_needs_no_cure() {
    let mut cluster = Machines::new(&[]);
    cluster.start(&[0, 1], &THREE, &[]);
    cluster.wait_for_advice(1, &format!("waits for {}", cluster.name(2)));
    cluster.kill_and_wipe(1);
    cluster.start(&[1, 2], &THREE, &[]);
    cluster.wait_until_healthy();
    let rows = cluster.fill(1, "v");
    cluster.assert_rows(&rows);
}

#[test]
#[ignore = "long run"]
fn a_reform_that_still_lists_a_lost_member_says_so_and_changes_nothing() {
    let mut cluster = Machines::with_members(&THREE, &[]);
    let rows = cluster.fill(0, "v");
    (1..3).for_each(|at| cluster.kill_and_wipe(at));
    cluster.run(0, "cluster remove -lost @2").exits(1).says(REFORM);
    cluster.stop(0);
    cluster.start(&[0], &THREE, &["-reform"]);
    cluster.wait_for_advice(0, "-reform needs every node in -peers");
    cluster.stop(0);
    cluster.start(&[0], &[0], &["-reform"]);
    cluster.assert_rows(&rows);

    // The old list brings no member back.
    cluster.stop(0);
    cluster.start(&[0], &THREE, &[]);
    cluster.assert_rows(&rows);
    cluster.run(0, "cluster").exits(0).says(": 1 member");
}
