//! The guarantees of W and R while nodes stop and start: the consistency tests of the original README, refused
//! requests, hinted handoff and read repair.

use crate::process::{Node, has_io_uring, scratch};
use crate::three_nodes::{
    HEALTH_POLLS, ThreeNodes, form_cluster, get, peer_list, ports, put, start_member, wait_for_health, wait_until,
};

/// Data Consistency tests 1 to 4 of the original README, request by request, at default settings.
#[test]
fn consistency_tests_of_the_original_readme_pass() {
    let mut cluster = ThreeNodes::start(&[]);
    // 1. Cross-node read consistency.
    cluster.put(0, "consistency:test", "v1");
    assert_value(&cluster, "consistency:test", "v1");
    // 2. Write-read from different nodes.
    cluster.put(1, "cross:node", "data-from-n2");
    assert_value(&cluster, "cross:node", "data-from-n2");
    // 3. Timestamp consistency.
    cluster.put(0, "versioned:key", "v1");
    cluster.put(0, "versioned:key", "v2");
    assert_value(&cluster, "versioned:key", "v2");
    // 4. Quorum behaviour: one node dies after the write, the others can read it, and it can after its return.
    for node in cluster.running() {
        assert_eq!(get(node, "/metrics").0, 200);
    }
    cluster.put(0, "quorum:test", "data");
    cluster.kill(2);
    assert_value(&cluster, "quorum:test", "data");
    cluster.start_node(2);
    cluster.wait_until_healthy();
    assert_value(&cluster, "quorum:test", "data");
    wait_for_value(&cluster, "quorum:test", "data");
}

/// Reads a key once through each running node, at the default level.
fn assert_value(cluster: &ThreeNodes, key: &str, value: &str) {
    for node in cluster.running() {
        assert_eq!(get(node, &format!("/get?key={key}")), (200, value.to_owned()), "port {}", node.port);
    }
}

/// One client adds 1 a thousand times. Each read follows an acknowledged write through another node.
#[test]
fn at_default_settings_a_read_through_another_node_has_the_last_write() {
    let cluster = ThreeNodes::start(&[]);
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    cluster.put(2, "counter", "0");
    for count in 0..1000 {
        let client = &mut clients[count % 3];
        assert_eq!(client.get("/get?key=counter").expect("an answer").text(), count.to_string());
        let body = format!(r#"{{"key":"counter","value":"{}"}}"#, count + 1);
        assert_eq!(client.post("/put", body.as_bytes()).expect("an answer").status, 200);
    }
    assert_value(&cluster, "counter", "1000");
}

#[test]
fn the_benchmark_names_the_default_level() {
    let cluster = ThreeNodes::start(&[]);
    let bench = |flags: &str| {
        cluster.node(0).run(&format!("bench -workload put -n 4 -c 1 {flags}localhost:{}", cluster.port(0)))
    };
    bench("").exits(0).says("Consistency:\tquorum\n");
    bench("-consistency one ").exits(0).says("Consistency:\tone\n");
}

#[test]
#[ignore = "long run"]
fn members_on_different_backends_form_one_cluster() {
    if !has_io_uring() {
        return println!("skipped: io_uring cannot be used here");
    }
    let dir = scratch();
    let ports = ports::<3>();
    let flags = ["-peers", &peer_list(&ports), "-cores", "1"];
    let start = |(port, backend): (u16, &str)| {
        start_member(dir.path(), &port.to_string(), port, &[("IO_BACKEND", backend)], &flags)
    };
    let backends = ["io_uring", "epoll", "epoll"];
    let nodes: Vec<Node> = ports.into_iter().zip(backends).map(start).collect();
    nodes.iter().for_each(|node| wait_for_health(node, 200, "ok"));
    for writer in &nodes {
        let value = writer.port.to_string();
        put(writer, "/put?w=3&if=any", "k", &value);
        for reader in &nodes {
            assert_eq!(get(reader, "/kv/k?r=1"), (200, value.clone()));
        }
    }
}

/// Waits until the local replica of each running node has the value.
fn wait_for_value(cluster: &ThreeNodes, key: &str, value: &str) {
    for node in cluster.running() {
        wait_until(&format!("{value} on port {}", node.port), || {
            let found = get(node, &format!("/get?key={key}&r=1"));
            let so = found == (200, value.to_owned());
            so.then_some(()).ok_or(format!("{found:?}"))
        });
    }
}

/// A consistency test of the original README as curl sends it: with a form's content type, no `charset`, and a host
/// name instead of an address.
#[test]
#[ignore = "long run"]
fn a_consistency_test_of_the_original_readme_passes_with_curl() {
    if std::process::Command::new("curl").arg("-V").output().is_err() {
        println!("skipped: curl is not installed");
        return;
    }
    let cluster = ThreeNodes::start(&[]);
    let curl = |args: &[&str]| {
        let output = std::process::Command::new("curl").arg("-s").args(args).output();
        String::from_utf8(output.expect("curl runs").stdout).expect("text")
    };
    let at = |node: usize, target: &str| format!("http://localhost:{}{target}", cluster.port(node));
    let body = r#"{"key":"consistency:test","value":"v1"}"#;
    assert_eq!(curl(&["-X", "POST", &at(0, "/put"), "-d", body]), "OK");
    for node in 0..3 {
        assert_eq!(curl(&[&at(node, "/get?key=consistency:test")]), "v1");
    }
}

/// A write that too few replicas can take is refused at once and never appears on any node.
#[test]
#[ignore = "long run"]
fn w_3_with_one_node_down_writes_nothing_anywhere() {
    let mut cluster = ThreeNodes::start(&[("CLUSTER_WRITE_QUORUM", "3"), ("CLUSTER_READ_QUORUM", "2")]);
    cluster.put(0, "before", "v");
    cluster.kill(1);
    cluster.wait_until_failure_detected();
    for (at, target, body) in [
        (0, "/put", r#"{"key":"never1","value":"v"}"#),
        (2, "/put?consistency=all", r#"{"key":"never2","value":"v"}"#),
        (0, "/batch", r#"{"items":[{"key":"never3","value":"v"},{"key":"never4","value":"v"}]}"#),
        (2, "/delete?key=before", ""),
    ] {
        let answer = cluster.connect(at).post(target, body.as_bytes());
        let answer = answer.expect("an answer");
        let text = answer.text();
        assert_eq!(answer.status, 503, "{target}: {text}");
        assert!(text.contains("outcome: not_applied"), "{target}: {text}");
    }
    // A request that asks for W=2 is served.
    put(cluster.node(0), "/put?w=2", "two", "v");
    let metrics = get(cluster.node(0), "/metrics").1;
    assert!(metrics.contains("\"hints_kept\":1,"), "{metrics}");
    cluster.start_node(1);
    cluster.wait_until_healthy();
    wait_for_value(&cluster, "two", "v");
    for at in 0..3 {
        assert_eq!(cluster.get(at, "before"), (200, "v".to_owned()));
        for n in 1..=4 {
            assert_eq!(cluster.get(at, &format!("never{n}")).0, 404, "node {at}");
        }
        let scan = get(cluster.node(at), "/scan?consistency=all");
        assert_eq!(scan, (200, "{\"before\":\"v\",\"two\":\"v\"}\n".to_owned()));
    }
}

/// With two of three nodes down, the third serves requests that need one replica, refuses the rest at once, and later
/// delivers the writes that the others missed. The settings are those of the original's `.env`.
#[test]
fn a_node_serves_w_1_while_both_peers_are_down_and_updates_them_later() {
    let mut cluster = ThreeNodes::start(&[("CLUSTER_WRITE_QUORUM", "1"), ("CLUSTER_READ_QUORUM", "1")]);
    put(cluster.node(0), "/put?w=3", "kept", "v");
    put(cluster.node(0), "/put?w=3", "dropped", "v");
    put(cluster.node(0), "/put?w=3", "changed", "old");
    cluster.kill(1);
    cluster.kill(2);
    cluster.wait_until_failure_detected();
    let mut client = cluster.connect(0);
    assert_eq!(cluster.get(0, "kept"), (200, "v".to_owned()));
    cluster.put(0, "changed", "new");
    let deleted = client.post("/delete?key=dropped", b"").expect("an answer");
    assert_eq!(deleted.text(), "Deleted");
    for n in 0..200 {
        cluster.put(0, &format!("missed{n}"), &n.to_string());
    }
    for target in ["/get?key=kept&r=2", "/scan?r=2", "/scan?consistency=all"] {
        let refused = client.get(target).expect("an answer");
        assert_eq!(refused.status, 503, "{target}: {}", refused.text());
    }
    let refused = client.post("/put?w=2", br#"{"key":"never","value":"v"}"#);
    let refused = refused.expect("an answer");
    assert_eq!(refused.status, 503);
    assert!(refused.text().contains("1 of the 2 replicas"), "{}", refused.text());

    // The hints are on disk: the node that owes them may stop too.
    cluster.stop(0);
    cluster.start_node(0);
    wait_until("owing what it owed", || {
        let metrics = get(cluster.node(0), "/metrics").1;
        let owes = !metrics.contains("\"hint_bytes\":0,");
        owes.then_some(()).ok_or(metrics)
    });
    cluster.start_node(1);
    cluster.start_node(2);
    wait_for_value(&cluster, "changed", "new");
    for n in 0..200 {
        wait_for_value(&cluster, &format!("missed{n}"), &n.to_string());
    }
    for at in 0..3 {
        wait_until("deleted everywhere", || {
            let found = cluster.get(at, "dropped");
            (found.0 == 404).then_some(()).ok_or(format!("{found:?}"))
        });
        assert_eq!(cluster.get(at, "never").0, 404);
    }
    wait_until("without hints to hand over", || {
        let metrics = get(cluster.node(0), "/metrics").1;
        let empty = metrics.contains("\"hint_bytes\":0,");
        empty.then_some(()).ok_or(metrics)
    });
    let metrics = get(cluster.node(0), "/metrics").1;
    assert!(!metrics.contains("\"hints_replayed\":0,"), "{metrics}");
}

/// A stale replica whose hints are lost is repaired by any read with R = 2, including its missed deletions.
#[test]
#[ignore = "long run"]
fn a_quorum_read_repairs_stale_replicas() {
    let dir = scratch();
    let [a, b, nobody] = ports();
    let peers = peer_list(&[a, b, nobody]);
    let start = |name: &str, port: u16| start_member(dir.path(), name, port, &[], &["-peers", &peers]);
    drop(form_cluster(dir.path(), &[a, b, nobody], &[]));
    let (first, second) = (start("node1", a), start("node2", b));
    wait_for_peer_up(&first, b);
    put(&first, "/put?w=2", "k", "old");
    put(&first, "/put?w=2", "d", "old");
    second.kill();
    put(&first, "/put?w=1", "k", "new");
    let deleted = first.connect().post("/delete?key=d&w=1", b"");
    assert_eq!(deleted.expect("an answer").text(), "Deleted");
    first.kill();
    let hints = dir.path().join("node1/data/hints");
    if hints.exists() {
        std::fs::remove_dir_all(hints).expect("scratch is writable");
    }

    let (first, second) = (start("node1", a), start("node2", b));
    for node in [&first, &second] {
        wait_for_peer_up(node, if node.port == a { b } else { a });
    }
    assert_eq!(get(&second, "/get?key=k&r=2"), (200, "new".to_owned()));
    assert_eq!(get(&second, "/get?key=d&r=2").0, 404);
    first.kill();
    assert_eq!(get(&second, "/get?key=k&r=1"), (200, "new".to_owned()));
    assert_eq!(get(&second, "/get?key=d&r=1").0, 404);
}

/// Waits until all cores of a node report the peer on `port` as up.
fn wait_for_peer_up(node: &Node, port: u16) {
    let up = format!("{{\"name\":\"localhost:{port}\",\"state\":\"up\"}}");
    wait_until("up", || {
        let answers = (0..HEALTH_POLLS).map(|_| get(node, "/health").1);
        let blind = answers.into_iter().find(|health| !health.contains(&up));
        blind.map_or(Ok(()), Err)
    });
}
