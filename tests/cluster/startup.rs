//! Members started by hand find each other, however they are listed and in whichever order they start.

use std::os::unix::net::UnixDatagram;
use std::path::Path;

use crate::process::{Node, WAIT_TIMEOUT, command, output, scratch};
use crate::three_nodes::{
    form_cluster, get, peer_list, ports, put, start_each, start_member, start_without_peer, wait_for_health,
    wait_for_log, wait_until,
};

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
        let early = format!("early{round}");
        if round == 0 {
            assert_waits_for(&first, &[b, c]);
        } else {
            // The cluster has formed, and these requests ask for one copy only.
            put(&first, "/put?w=1", &early, "alone");
            assert_eq!(get(&first, &format!("/get?key={early}&r=1")).1, "alone");
            wait_for_health(&first, 200, "degraded");
        }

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
        for node in all.iter().filter(|_| round > 0) {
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
    assert_waits_for(&node, &[missing_peer_port]);
}

#[test]
fn a_missing_peer_is_reported_and_does_not_affect_w_1() {
    let dir = scratch();
    let (node, peer) = start_without_peer(dir.path(), &[]);
    wait_for_log(&node, &format!("WARN peer {peer} is down: "));
    for n in 0..20 {
        put(&node, "/put?w=1", &format!("k{n}"), "v");
        assert_eq!(get(&node, &format!("/get?key=k{n}&r=1")), (200, "v".to_owned()));
    }
    let (status, text) = get(&node, "/get?key=k1&r=2");
    assert_eq!(status, 503, "{text}");
    assert!(text.contains("too few replicas can be read"), "{text}");
}

/// Asserts that a node refuses even a read of one copy, and names these members as the reason.
fn assert_waits_for(node: &Node, ports: &[u16]) {
    wait_for_health(node, 503, "joining");
    let (status, text) = get(node, "/get?key=k&r=1");
    assert_eq!(status, 503, "{text}");
    assert!(ports.iter().all(|port| text.contains(&peer_list(&[*port]))), "{text}");
}

#[test]
fn the_first_member_of_a_new_cluster_prints_its_banner_and_notifies_systemd() {
    let dir = scratch();
    // The path of a socket has at most 107 bytes, which one in the checkout may exceed.
    let sockets = tempfile::tempdir().expect("there is a /tmp");
    let path = sockets.path().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    systemd.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a socket");
    let [a, b, c] = ports();
    let settings = [("NOTIFY_SOCKET", path.to_str().expect("text"))];
    let node = start_member(dir.path(), "node1", a, &settings, &["-peers", &peer_list(&[b, c])]);
    let mut message = [0; 64];
    let length = systemd.recv(&mut message).expect("a message");
    assert!(message[..length].starts_with(b"READY=1"));
    let printed = node.printed();
    for line in ["kv-store Starting...", "✓ Hinted Handoff: ACTIVE", &format!("kv-store Node running on port {a}")] {
        assert!(printed.contains(line), "{line}{printed}");
    }
    assert_waits_for(&node, &[b, c]);
}

/// Starts a member as the original README does: with the other two in `-peers`.
fn start_with_others(dir: &Path, port: u16, members: [u16; 3]) -> Node {
    let others: Vec<u16> = members.into_iter().filter(|other| *other != port).collect();
    start_member(dir, &port.to_string(), port, &[], &["-peers", &peer_list(&others)])
}

fn assert_all_serve(nodes: &[Node]) {
    for node in nodes {
        wait_for_health(node, 200, "ok");
        wait_until("served by all replicas", || {
            let found = get(node, "/get?key=k&consistency=all");
            assert_ne!(found.0, 404);
            (found == (200, "v".to_owned())).then_some(()).ok_or(found.1)
        });
    }
}

#[test]
#[ignore = "long run"]
fn a_single_node_grows_to_three_in_any_order() {
    // The two new members are alike, so only the turn of the old one matters.
    for turn in 0..3 {
        let dir = scratch();
        let members = ports::<3>();
        let old = members[turn];
        let single = start_member(dir.path(), &old.to_string(), old, &[], &[]);
        put(&single, "/put", "k", "v");
        assert!(single.stop().success());
        let mut nodes = Vec::new();
        for port in members {
            nodes.push(start_with_others(dir.path(), port, members));
            for node in &nodes {
                let found = get(node, "/get?key=k");
                assert!(found.0 == 503 || found.1 == "v", "{found:?}");
                let taken = node.connect().post("/put?if=absent", br#"{"key":"k","value":"other"}"#);
                assert_ne!(taken.expect("an answer").status, 200);
            }
        }
        assert_all_serve(&nodes);
    }
}

#[test]
#[ignore = "long run"]
fn a_typo_in_the_peers_is_cured_by_a_restart_and_harmless_to_a_member() {
    let dir = scratch();
    let [a, b, c, typo] = ports();
    let start = |port| start_with_others(dir.path(), port, [a, b, c]);
    let mut nodes = start_each(&[b, c], start);
    for has_formed in [false, true] {
        let mistyped = start_with_others(dir.path(), a, [a, b, typo]);
        if has_formed {
            assert_all_serve(std::slice::from_ref(&mistyped));
        } else {
            assert_eq!(get(&mistyped, "/get?key=k&r=1").0, 503);
        }
        assert!(mistyped.stop().success());
        nodes.push(start(a));
        if !has_formed {
            nodes.iter().for_each(|node| wait_for_health(node, 200, "ok"));
            put(&nodes[2], "/put?consistency=all", "k", "v");
        }
        assert_all_serve(&nodes);
        assert!(nodes.remove(2).stop().success());
    }
}

#[test]
fn a_member_keeps_its_members_whatever_its_settings_and_runs_alone_only_after_a_reform() {
    let dir = scratch();
    let [a, b, c, d] = ports();
    let nodes = form_cluster(dir.path(), &[a, b, c], &[]);
    put(&nodes[0], "/put?consistency=all", "k", "v");
    let cwd = nodes[0].cwd.clone();
    nodes.into_iter().for_each(|node| assert!(node.stop().success()));
    let stored = || std::fs::read(cwd.join("data/EPOCH")).expect("it has met the others");
    let before = stored();
    let printed = Node::try_start(&cwd, a, &[], &[]).err().expect("it does not start");
    assert!(printed.contains(&peer_list(&[c])) && printed.contains("with kvstore cluster"), "{printed}");
    for (listed, n) in [(&[a, b][..], "3"), (&[a, b, c, d], "3"), (&[a, b, c], "1")] {
        let settings = [("KVSTORE_PEERS", &*peer_list(listed)), ("CLUSTER_REPLICATION_FACTOR", n)];
        let member = start_member(dir.path(), "node1", a, &settings, &[]);
        wait_for_log(&member, "epoch 1 counts, not the flags");
        assert_eq!(get(&member, "/get?key=k").0, 503);
        assert!(member.stop().success());
        assert_eq!(stored(), before);
    }
    for flags in [&["-reform"][..], &[]] {
        let survivor = start_member(dir.path(), "node1", a, &[], flags);
        assert_all_serve(std::slice::from_ref(&survivor));
        assert!(survivor.stop().success());
    }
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
