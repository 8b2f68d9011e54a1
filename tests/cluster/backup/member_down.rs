//! `kvstore backup -allow-down`, and the restore of a member that it has left out.

use std::fs;
use std::path::Path;

use super::replace_data_dir;
use super::restore::{configuration, fill, reconfigured_cluster, restore, start_printed};
use crate::process::{Node, Run, command, scratch};
use crate::three_nodes::{ThreeNodes, get, peer_list, ports, put, start_member, wait_for_health, wait_until};

fn wait_for_status(dir: &Path, ports: &[u16]) {
    let line = format!("status {}", peer_list(ports).replace(',', " "));
    wait_until("filled", || {
        let ended = command(dir).run(&line);
        ended.status.success().then_some(()).ok_or(ended.out())
    });
}

#[test]
#[ignore = "long run"]
fn five_members_are_restored_from_a_backup_of_four() {
    let scratch = scratch();
    let ports = ports::<5>();
    let dir = scratch.path();
    let peers = peer_list(&ports);
    let (first, last) = (ports[0], peer_list(&ports[4..]));
    let flags = ["-cores", "1", "-peers", &peers];
    let start = |port: u16| start_member(&dir.join("old"), &port.to_string(), port, &[], &flags);
    let mut nodes: Vec<Node> = ports.into_iter().map(start).collect();
    wait_for_status(dir, &ports);
    fill(dir, first, "old");
    nodes.pop().expect("the fifth").kill();
    wait_for_health(&nodes[0], 200, "degraded");
    command(dir).run(&format!("del -prefix k1 -url {first}")).exits(0);
    for n in 0..10 {
        put(&nodes[0], "/put?w=2", &format!("k00{n}"), "new");
    }
    let rows = command(dir).run(&format!("scan -r 2 -url {first}")).exits(0).out();
    assert_eq!(rows.lines().count(), 100);

    command(dir).run(&format!("backup -to b {first}")).exits(3);
    let ended = command(dir).run(&format!("backup -allow-down -to b {last} {first}")).exits(0);
    let (summary, warning) = (ended.out(), ended.err());
    assert!(warning.contains(&format!("warning: {last} is down")), "{warning}");
    assert!(summary.contains("4 of 5 members"), "{summary}");
    command(dir).run("check b").exits(0);
    drop(nodes);
    fs::remove_dir_all(dir.join("old")).expect("it is ours");

    let advice = command(dir).run(&format!("restore b spare -member localhost:{first}")).err();
    assert!(advice.contains(&format!("kvstore restore -member {last}")), "{advice}");
    let start = |port: &u16| start_printed(dir, &restore(dir, "b", *port), *port);
    let empty = start(&ports[4]);
    for n in 0..10 {
        assert_eq!(get(&empty, &format!("/get?key=k00{n}&r=1")).0, 503);
    }
    let _others: Vec<Node> = ports[..4].iter().map(start).collect();
    wait_for_status(dir, &ports);
    for (r, port) in [(1, ports[4]), (3, first)] {
        assert_eq!(command(dir).run(&format!("scan -r {r} -url {port}")).exits(0).out(), rows);
    }
}

#[test]
#[ignore = "long run"]
fn a_member_that_was_left_out_gets_the_decided_configuration_despite_its_old_settings() {
    let scratch = scratch();
    let dir = scratch.path();
    let (mut cluster, decided) = reconfigured_cluster(dir);
    let ports = [0, 1, 2].map(|at| cluster.port(at));
    cluster.kill(2);
    cluster.wait_until_failure_detected();
    let rows = fill(dir, ports[0], "v");
    command(dir).run(&format!("backup -allow-down -to b {}", ports[0])).exits(0);
    cluster.start_node(2);
    for (at, port) in ports.iter().enumerate() {
        command(dir).run(&format!("restore b copy -member localhost:{port}")).exits(0);
        replace_data_dir(&mut cluster, at, &dir.join("copy"));
    }
    (0..3).for_each(|at| cluster.start_node(at));
    wait_for_status(dir, &ports);
    assert_eq!(configuration(cluster.node(2)), decided);
    assert_eq!(command(dir).run(&format!("scan -r 1 -url {}", ports[2])).exits(0).out(), rows);
}

#[test]
#[ignore = "long run"]
fn keep_spares_the_newest_backup_with_all_members_and_a_minority_makes_none() {
    let mut cluster = ThreeNodes::start(&[]);
    let scratch = scratch();
    let dir = scratch.path();
    let nightly = format!("backup -into all -keep 1 -allow-down {}", cluster.port(0));
    let latest = || fs::canonicalize(dir.join("all/latest")).expect("a link");
    let back_up = || {
        command(dir).run(&nightly).exits(0);
        latest()
    };
    let full = back_up();
    cluster.kill(2);
    cluster.wait_until_failure_detected();
    let (older, newer) = (back_up(), back_up());
    assert!(full.exists() && !older.exists());

    cluster.kill(1);
    wait_until("a minority", || {
        let error = command(dir).run(&nightly).exits(3).err();
        error.contains("lack a majority").then_some(()).ok_or(error)
    });
    assert_eq!(latest(), newer);

    (1..3).for_each(|at| cluster.start_node(at));
    cluster.wait_until_healthy();
    back_up();
    assert!(!full.exists() && !newer.exists());
}

#[test]
#[ignore = "long run"]
fn a_member_that_was_left_out_gets_the_group_separator_and_its_own_number_of_shards() {
    let scratch = scratch();
    let dir = scratch.path();
    let ports = ports::<3>();
    let peers = peer_list(&ports);
    let start = |at: usize, more: &[&str]| {
        start_member(dir, &at.to_string(), ports[at], &[], &[&["-cores", "1", "-peers", &peers], more].concat())
    };
    let mut nodes = Vec::from([0, 1, 2].map(|at| start(at, &["-group-separator", "::"])));
    wait_for_status(dir, &ports);
    let rows = fill(dir, ports[0], "v");
    nodes.pop().expect("the third").kill();
    wait_for_health(&nodes[0], 200, "degraded");
    command(dir).run(&format!("backup -allow-down -to b {}", ports[0])).exits(0);
    drop(nodes);
    for (at, port) in ports.iter().enumerate() {
        fs::remove_dir_all(dir.join(format!("{at}/data"))).expect("it is ours");
        command(dir).run(&format!("restore b {at}/data -member localhost:{port}")).exits(0);
    }
    let _nodes = [start(0, &[]), start(1, &[]), start(2, &["-shards", "3"])];
    let identity = fs::read_to_string(dir.join("2/data/NODE")).expect("it has started");
    assert!(identity.contains(r#""group_separator":"::""#), "{identity}");
    wait_for_status(dir, &ports);
    assert_eq!(command(dir).run(&format!("scan -r 1 -url {}", ports[2])).exits(0).out(), rows);

    for name in ["NODE", "NODE.bak"] {
        let first = ports[0].min(ports[1]);
        fs::write(dir.join(format!("b/localhost_{first}/{name}")), "damaged").expect("it is ours");
    }
    command(dir).run(&format!("restore b other -member localhost:{}", ports[2])).exits(0);
    let [port] = crate::three_nodes::ports();
    let error = command(dir).run(&format!("-port {port} -dir other -group-separator /")).err();
    assert!(error.contains(r#"was created with the group separator "::""#), "{error}");
}
