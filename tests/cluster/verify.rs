//! `kvstore verify` against three nodes, one of which is killed and started again meanwhile.

use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

use crate::process::{Node, command, finish, output, scratch};
use crate::three_nodes::{SHORT_TIMEOUT, ThreeNodes, get, peer_list, ports, start_member, wait_for_health, wait_until};

/// `verify` prints its first line when its clients are about to start, so the node dies while they are at work.
#[test]
#[ignore = "long run"]
fn verify_runs_through_the_crash_and_restart_of_a_node() {
    let mut cluster = ThreeNodes::start(&[SHORT_TIMEOUT]);
    let dir = scratch();
    let urls = [0, 1, 2].map(|at| format!("http://localhost:{}", cluster.port(at)));
    let mut child = command(dir.path())
        .args(["verify", "-duration", "3s", "-seed", "7", "-conditions"])
        .args(&urls)
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program starts");
    let mut told = BufReader::new(child.stdout.take().expect("a pipe"));
    let mut text = String::new();
    told.read_line(&mut text).expect("text");
    assert!(text.starts_with("3 nodes, N=3 W=2 R=2, 8 clients, 24 keys at a time, 3s, seed 7, "), "{text}");
    cluster.kill(1);
    cluster.wait_until_failure_detected();
    cluster.start_node(1);
    told.read_to_string(&mut text).expect("text");
    let ended = child.wait().expect("it ends");
    assert_eq!(ended.code(), Some(0), "{text}");
    assert!(text.ends_with("all promises kept\n"), "{text}");
    assert!(text.contains(" requests for counters "), "{text}");
    println!("{text}");
    // `verify` leaves no keys behind.
    cluster.wait_until_healthy();
    for node in cluster.running() {
        assert_eq!(get(node, "/scan?r=3"), (200, "{}\n".to_owned()));
    }
}

#[test]
#[ignore = "long run"]
fn the_total_of_a_bank_holds_in_every_snapshot_while_nodes_are_killed() {
    assert!(!verify_bank_amid_kills(&[]).contains("paged scans"));
}

#[test]
#[ignore = "long run"]
fn the_total_of_a_bank_holds_in_paged_scans_of_the_past_while_nodes_are_killed() {
    assert!(verify_bank_amid_kills(&[("HISTORY", "1h")]).contains(" paged scans of their past checked\n"));
}

/// Returns the output of `verify`. A node is killed once the accounts have changed again, so that it dies amid
/// transactions.
fn verify_bank_amid_kills(settings: &[(&str, &str)]) -> String {
    let mut cluster = ThreeNodes::start(&[settings, &[SHORT_TIMEOUT]].concat());
    let dir = scratch();
    let mut child = command(dir.path())
        .args(["verify", "-duration", "6s", "-c", "4", "-transactions"])
        .args([0, 1, 2].map(|at| format!("localhost:{}", cluster.port(at))))
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program starts");
    let accounts = |cluster: &ThreeNodes| {
        let (_, rows) = get(cluster.node(2), "/scan?format=ndjson");
        rows.lines().filter(|row| row.contains(":6552")).collect::<String>()
    };
    for at in [0, 1] {
        let before = accounts(&cluster);
        wait_until("a transfer", || {
            let is_over = child.try_wait().expect("a child").is_some();
            (is_over || accounts(&cluster) != before).then_some(()).ok_or_else(|| before.clone())
        });
        cluster.kill(at);
        cluster.start_node(at);
        cluster.wait_until_healthy();
    }
    let text = finish(child).exits(0).out();
    assert!(text.contains(" snapshots of their accounts checked\n"));
    assert_eq!(get(cluster.node(2), "/scan?r=3"), (200, "{}\n".to_owned()));
    text
}

#[test]
#[ignore = "long run"]
fn verify_needs_a_reachable_node_and_quorums_that_can_be_met() {
    let dir = scratch();
    let [nobody] = ports();
    let url = format!("localhost:{nobody}");
    let text = output(command(dir.path()).args(["verify", &url])).exits(3).err();
    assert!(text.contains("no answer from"), "{text}");

    let cluster = ThreeNodes::start(&[]);
    let url = format!("localhost:{}", cluster.port(0));
    let text = output(command(dir.path()).args(["verify", "-w", "4", &url])).exits(2).err();
    assert!(text.contains("-w 4 is more than the 3 replicas there are of a key"), "{text}");

    let text = output(command(dir.path()).args(["verify", "-duration", "1s", &url])).exits(0).out();
    assert!(text.contains("\nthe copies on 1 of 3 nodes were equal after "), "{text}");
}

#[test]
fn nodes_of_two_clusters_are_reported_at_once() {
    let (one, other) = (scratch(), scratch());
    let nodes = [&one, &other].map(|dir| Node::start(dir.path(), &[], &["-cores", "1"]));
    let urls = nodes.each_ref().map(|node| format!("localhost:{}", node.port));
    let text = output(command(one.path()).arg("verify").args(&urls)).exits(3).err();
    let [one, other] = &urls;
    let wanted = format!("{other} does not find a key that {one} has just taken");
    assert!(text.contains(&wanted), "{text}");
    for node in &nodes {
        assert_eq!(get(node, "/scan"), (200, "{}\n".to_owned()));
    }
}

/// Members need no token among themselves, because they authenticate with the cluster secret.
#[test]
fn verify_authenticates_with_the_token_of_a_cluster() {
    let dir = scratch();
    let ports: [u16; 2] = ports();
    let peers = peer_list(&ports);
    let settings = [
        ("CLIENT_TOKEN", "a token of these clients".replace(' ', "-")),
        ("CLUSTER_SECRET", "the secret of these members".to_owned()),
    ];
    let settings = settings.each_ref().map(|(name, value)| (*name, value.as_str()));
    let nodes = ports.map(|port| {
        let flags = ["-peers", &peers, "-cores", "1"];
        start_member(dir.path(), &port.to_string(), port, &settings, &flags)
    });
    for node in &nodes {
        wait_for_health(node, 200, "ok");
        assert_eq!(get(node, "/get?key=a").0, 401);
    }
    let urls = ports.map(|port| format!("localhost:{port}"));
    let verify = |settings: &[(&str, &str)]| {
        let mut command = command(dir.path());
        command.args(["verify", "-duration", "4s", "-c", "2"]).args(&urls);
        output(command.envs(settings.iter().copied()))
    };
    let found = verify(&settings);
    let text = found.out();
    assert_eq!(found.status.code(), Some(0), "{text}");
    assert!(text.contains("2 nodes, N=2 W=2 R=2"), "{text}");
    let found = verify(&[]);
    let text = found.err();
    assert_eq!(found.status.code(), Some(3), "{text}");
    assert!(text.contains("CLIENT_TOKEN"), "{text}");
}
