//! Members started by hand find each other, however they are listed and in whichever order they start.

use crate::process::{Node, command, output, scratch};
use crate::three_nodes::{get, peer_list, ports, put, start_member, wait_for_health, wait_for_log};

/// Starts the three commands of the original README, then the same cluster with every node in its own peer list, then
/// with addresses instead of names and a name listed twice. All describe one topology, so each node may be started in
/// any style.
#[test]
#[ignore = "long run"]
fn three_styles_of_peer_list_form_the_same_cluster() {
    let dir = scratch();
    let [a, b, c] = ports();
    let styles = [
        [peer_list(&[b, c]), peer_list(&[a, c]), peer_list(&[a, b])],
        [peer_list(&[a, b, c]), peer_list(&[c, b, a]), peer_list(&[a, b, c])],
        [
            format!("127.0.0.1:{b},[::1]:{c}"),
            format!("LOCALHOST:{a},localhost:{c},localhost:{c}"),
            format!("127.0.0.1:{c},localhost:{a},localhost:0{b}"),
        ],
    ];
    for (round, style) in styles.iter().enumerate() {
        let start = |name: &str, port: u16, peers: &str| start_member(dir.path(), name, port, &[], &["-peers", peers]);
        let first = start("node1", a, &style[0]);
        let printed = first.printed();
        for line in [
            "Virtual Nodes:    10\n",
            "Replication (N):  3\n",
            "Write Quorum (W): 2\n",
            "Read Quorum (R):  2\n",
            "Cluster:          3 members\n",
            "✓ Hinted Handoff: ACTIVE\n",
        ] {
            assert!(printed.contains(line), "{line}{printed}");
        }
        // No other node is there yet, but W=1 and R=1 ask for one copy only.
        let early = format!("early{round}");
        put(&first, "/put?w=1", &early, "alone");
        assert_eq!(get(&first, &format!("/get?key={early}&r=1")).1, "alone");
        wait_for_health(&first, 200, "degraded");

        let second = start("node2", b, &style[1]);
        let third = start("node3", c, &style[2]);
        let all = [first, second, third];
        for node in &all {
            wait_for_health(node, 200, "ok");
        }
        for (at, node) in all.iter().enumerate() {
            let key = format!("key{round}-{at}");
            put(node, "/put?w=3", &key, "v");
            for other in &all {
                let found = get(other, &format!("/get?key={key}&r=1"));
                assert_eq!(found, (200, "v".to_owned()), "{key} on port {}", other.port);
            }
        }
        for node in &all {
            let found = get(node, &format!("/get?key={early}&r=3"));
            assert_eq!(found, (200, "alone".to_owned()), "what came early reaches all");
        }
        for node in all {
            assert_eq!(node.stop().code(), Some(0));
        }
    }
}

#[test]
fn a_peer_list_without_other_nodes_starts_a_single_node() {
    let dir = scratch();
    let [a] = ports();
    let peers = format!("localhost:{a},127.0.0.1:{a}");
    let node = start_member(dir.path(), "node1", a, &[], &["-peers", &peers]);
    let printed = node.printed();
    assert!(printed.contains("Replication (N):  1\n"), "{printed}");
    assert!(printed.contains("Copies:           1 node, so N is 1 instead of 3\n"), "{printed}");
    put(&node, "/put?consistency=all", "k", "v");
    let health = get(&node, "/health");
    assert!(health.1.starts_with("{\"status\":\"ok\""), "{}", health.1);
    assert!(!health.1.contains("peers"), "{}", health.1);
}

/// A misspelt name counts as another host, and a node with peers on other hosts must be given its own name.
#[test]
fn a_misspelt_name_is_refused_or_reported() {
    let dir = scratch();
    let [a, missing_peer_port] = ports();
    let peers = format!("lcalhost.invalid:8082,localhost:{missing_peer_port}");
    let port = a.to_string();
    let mut started = command(dir.path());
    started.args(["-port", &port, "-peers", &peers, "-dir", "./data"]);
    let told = output(&mut started).exits(1).err();
    assert!(told.contains("lcalhost.invalid:8082 is on another machine") && told.contains("-advertise"), "{told}");
    assert!(!dir.path().join("data").exists(), "nothing was touched");

    let own = format!("me.invalid:{a}");
    let flags = ["-peers", &peers, "-advertise", &own];
    let node = start_member(dir.path(), "node1", a, &[], &flags);
    wait_for_log(&node, "WARN peer lcalhost.invalid:8082: failed to lookup address");
    serves_alone(&node, missing_peer_port);
}

#[test]
fn a_missing_peer_is_reported_and_does_not_affect_w_1() {
    let dir = scratch();
    let [a, missing_peer_port] = ports();
    let peers = peer_list(&[missing_peer_port]);
    let node = start_member(dir.path(), "node1", a, &[], &["-peers", &peers]);
    serves_alone(&node, missing_peer_port);
}

fn serves_alone(node: &Node, missing_peer_port: u16) {
    wait_for_log(node, &format!("WARN peer localhost:{missing_peer_port} is down: Connection refused"));
    wait_for_health(node, 200, "degraded");
    for n in 0..20 {
        put(node, "/put?w=1", &format!("k{n}"), "v");
        assert_eq!(get(node, &format!("/get?key=k{n}&r=1")), (200, "v".to_owned()));
    }
    let (status, text) = get(node, "/get?key=k1");
    assert_eq!(status, 503, "{text}");
    assert!(text.contains("too few replicas can be read"), "{text}");
}

#[test]
fn the_hint_for_a_damaged_file_does_not_depend_on_the_name_of_the_directory() {
    for (file, hint) in [("CLOCK", "restore it, or move it away"), ("EPOCH", "keep this directory")] {
        let dir = scratch();
        let [port, missing_peer_port] = ports();
        let flags = ["-peers", &peer_list(&[missing_peer_port])];
        let start = || Node::try_start(dir.path(), port, &[("KVSTORE_DIR", "EPOCHS")], &flags);
        start().expect("it starts").kill();
        std::fs::write(dir.path().join("EPOCHS").join(file), "damaged").expect("it is ours");
        let printed = start().err().expect("it does not start");
        assert!(printed.contains(hint), "{file}: {printed}");
    }
}
