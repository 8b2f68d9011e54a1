//! Follows the steps of docs/backup.md with a backup that three nodes made under load.

mod failover;
mod member_down;
mod restore;
mod stale_rows;
mod transactions;

use std::fs::{self};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::process::{Node, Run, command, scratch};
use crate::three_nodes::{ThreeNodes, get, peer_list, ports, put, start_member, wait_for_health, wait_until};

/// Stops a node and replaces its data directory with a copy.
fn replace_data_dir(cluster: &mut ThreeNodes, at: usize, copy: &Path) {
    let data = cluster.node(at).cwd.join("data");
    cluster.kill(at);
    fs::remove_dir_all(&data).expect("it is ours");
    fs::rename(copy, data).expect("one file system");
}

/// Makes the backups `0`, `1` and `2` in `dir` while keys are written. Returns the number of writes that were
/// acknowledged before the backups.
fn back_up(cluster: &ThreeNodes, dir: &Path) -> usize {
    let written = AtomicUsize::new(0);
    let nodes = peer_list(&[0, 1, 2].map(|at| cluster.port(at)));
    let before = std::thread::scope(|scope| {
        let backup = scope.spawn(|| {
            let count = || written.load(Ordering::SeqCst);
            wait_until("under load", || (count() > 50).then_some(()).ok_or_else(String::new));
            let before = count();
            assert_eq!(command(dir).run(&format!("backup b {nodes}")).exits(0).out().lines().count(), 3);
            before
        });
        for n in (0..).take_while(|_| !backup.is_finished()) {
            cluster.put(n % 3, &format!("load{n}"), "v");
            written.store(n + 1, Ordering::SeqCst);
        }
        backup.join().expect("it is made")
    });
    for at in 0..3 {
        fs::rename(cluster.node(at).cwd.join("data/backups/b"), dir.join(at.to_string())).expect("it is there");
    }
    before
}

#[test]
#[ignore = "long run"]
fn backups_restore_the_same_cluster_or_one_of_another_size() {
    // No node has all keys.
    let mut cluster = ThreeNodes::start(&[("CLUSTER_REPLICATION_FACTOR", "2")]);
    let scratch = scratch();
    let dir = scratch.path();
    let first = peer_list(&[cluster.port(0)]);
    let rows: String = (0..3000).map(|n| format!("{{\"key\":\"k{n:04}\",\"base64\":\"/wAK{n:04}\"}}\n")).collect();
    command(dir).input(&rows).run(&format!("import -partial {first}")).exits(0);
    let before = back_up(&cluster, dir);
    let all = command(dir).run("export -dir 0 -dir 1 -dir 2").exits(0).out();
    assert!((0..before).all(|n| all.contains(&format!("\"load{n}\""))));
    command(dir).run(&format!("del -prefix k -url {first}")).exits(0);
    (0..3).for_each(|at| replace_data_dir(&mut cluster, at, &dir.join(at.to_string())));
    (0..3).for_each(|at| cluster.start_node(at));
    cluster.wait_until_healthy();
    assert!(command(dir).run(&format!("export {first}")).exits(0).out() == all);
    let want = command(dir).run(&format!("scan -r 2 -url {first}")).exits(0).out();
    assert!(want.starts_with(&rows));
    assert!(
        command(dir).run(&format!("scan -reverse -r 2 -url {first}")).exits(0).out().lines().eq(want.lines().rev())
    );
    let several = get(cluster.node(1), "/mget?key=load0&key=none&key=load1&r=2").1;
    assert_eq!(several, "{\"load0\":\"v\",\"load1\":\"v\"}\n");
    drop(cluster);
    for ports in [&ports::<1>()[..], &ports::<5>()] {
        let peers = peer_list(ports);
        let start = |port: &u16| start_member(dir, &port.to_string(), *port, &[], &["-cores", "1", "-peers", &peers]);
        let nodes: Vec<Node> = ports.iter().map(start).collect();
        nodes.iter().for_each(|node| wait_for_health(node, 200, "ok"));
        command(dir).input(&all).run(&format!("import {peers}")).exits(0);
        assert!(command(dir).run(&format!("scan -r {} -url {peers}", ports.len().min(2))).exits(0).out() == want);
    }
}

#[test]
fn a_restored_member_is_refused_until_it_replaces_itself_and_then_catches_up() {
    let mut cluster = ThreeNodes::start(&[]);
    let scratch = scratch();
    let dir = scratch.path();
    let third = peer_list(&[cluster.port(2)]);
    back_up(&cluster, dir);
    put(cluster.node(0), "/put?w=3", "load0", "new");
    command(dir).run(&format!("del -w 3 load1 -url {third}")).exits(0);
    command(dir).run(&format!("backup later {third}")).exits(0);
    fs::rename(cluster.node(2).cwd.join("data/backups/later"), dir.join("later")).expect("it is there");
    let merged = command(dir).run("export -dir 0 -dir later -dir 1 -end load1").exits(0).out();
    assert!(merged.contains("\"new\"") && !merged.contains("load1"), "{merged}");
    replace_data_dir(&mut cluster, 2, &dir.join("2"));
    cluster.start_node(2);
    wait_for_health(cluster.node(0), 503, "mismatch");
    assert_eq!(cluster.get(2, "load0").0, 503);
    cluster.node(0).run(&format!("cluster replace {third} -force")).exits(0);
    wait_until("up to date", || {
        let found = get(cluster.node(2), "/scan?end=load1&r=1").1;
        (found == "{\"load0\":\"new\"}\n").then_some(()).ok_or(found)
    });
}

/// Replicas log a Paxos promise for each conditional write. A promise is not a row, and must not hide one from an
/// export.
#[test]
#[ignore = "long run"]
fn paxos_promises_hide_no_row_from_an_offline_export() {
    let mut cluster = ThreeNodes::start(&[]);
    let scratch = scratch();
    put(cluster.node(0), "/put?w=3&if=absent", "k", "v");
    let data = cluster.node(0).cwd.join("data");
    cluster.kill(0);
    fs::rename(data, scratch.path().join("data")).expect("one file system");
    assert!(
        command(scratch.path())
            .run("export -partial -dir data")
            .exits(0)
            .out()
            .starts_with(r#"{"key":"k","value":"v","#)
    );
}

#[test]
fn an_offline_export_needs_a_majority_of_the_replicas() {
    let mut cluster = ThreeNodes::start(&[]);
    let scratch = scratch();
    let [first, _, third] = [0, 1, 2].map(|at| cluster.node(at).cwd.join("data").display().to_string());
    cluster.stop(2);
    cluster.put(0, "missed", "v");
    cluster.stop(0);
    let export = |flags: &str| command(scratch.path()).run(&format!("export {flags}"));
    assert_eq!(export(&format!("-dir {third}")).exits(3).says("no majority").says("-partial").out(), "");
    assert!(!export(&format!("-dir {third} -partial")).exits(0).out().contains("missed"));
    assert!(export(&format!("-dir {third} -dir {first}")).exits(0).out().contains("missed"));
}
