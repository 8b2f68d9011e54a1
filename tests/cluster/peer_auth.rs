//! Peers that are not members: other programs, nodes of other clusters or with another secret, and clones of the node
//! itself. The log names each of them, and none receives any data. A formed cluster serves requests that need no peer.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use crate::process::{Node, scratch};
use crate::three_nodes::{
    form_cluster, get, log, peer_list, ports, put, start_member, wait_for_health, wait_for_log, wait_until,
};

/// Answers every connection to a port with the same bytes, for as long as the test runs.
fn server(port: u16, answer: &'static [u8]) {
    let listener = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            let mut request = [0; 4096];
            // A client that has gone away needs no answer.
            if stream.read(&mut request).is_ok_and(|count| count > 0) {
                stream.write_all(answer).unwrap_or_default();
            }
        }
    });
}

/// Asserts that the node serves requests that need no other replica, and refuses the others at once.
fn assert_serves_alone(node: &Node) {
    put(node, "/put?w=1", "own", "v");
    assert_eq!(get(node, "/get?key=own&r=1"), (200, "v".to_owned()));
    let (status, text) = get(node, "/get?key=own&consistency=all");
    assert_eq!(status, 503, "{text}");
    let body = br#"{"key":"other","value":"v"}"#;
    let answer = node.connect().post("/put?consistency=all", body);
    let answer = answer.expect("an answer");
    assert_eq!(answer.status, 503);
    assert!(answer.text().contains("not_applied"), "{}", answer.text());
    assert_eq!(get(node, "/get?key=other&r=1").0, 404, "nothing was written");
}

#[test]
#[ignore = "long run"]
fn servers_with_another_protocol_are_rejected() {
    const BANNER: &[u8] = b"SSH-2.0-OpenSSH_9.2\r\n";
    const NGINX: &[u8] = b"HTTP/1.1 404 Not Found\r\nServer: nginx/1.22.1\r\nContent-Type: text/html\r\n\
        Content-Length: 13\r\nConnection: close\r\n\r\n<html></html>";
    const HALF: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: kvpeer/1\r\n\r\n";
    for (answer, told) in [
        (BANNER, "it speaks something else"),
        (NGINX, "it refuses us with 404: <html></html>"),
        (HALF, "bad answer to the handshake: "),
    ] {
        let dir = scratch();
        let [a, other] = ports();
        drop(form_cluster(dir.path(), &[a, other], &[]));
        server(other, answer);
        let peers = peer_list(&[other]);
        let node = start_member(dir.path(), "node1", a, &[], &["-peers", &peers]);
        wait_for_log(&node, &format!("WARN peer localhost:{other}: {told}"));
        wait_for_health(&node, 503, "mismatch");
        assert_serves_alone(&node);
    }
}

/// A server that accepts connections and sends nothing is reported as down, like one that is not running.
#[test]
fn a_silent_server_is_reported_as_down() {
    let dir = scratch();
    let [a, other] = ports();
    drop(form_cluster(dir.path(), &[a, other], &[]));
    let listener = TcpListener::bind(("127.0.0.1", other)).expect("the port is free");
    let peers = peer_list(&[other]);
    // Where `localhost` has an IPv6 address too, the node tries both.
    let _second = TcpListener::bind(("::1", other));
    let node = start_member(dir.path(), "node1", a, &[], &["-peers", &peers]);
    wait_for_log(&node, &format!("WARN peer localhost:{other} is down: it does not answer the handshake"));
    assert_serves_alone(&node);
    drop(listener);
}

/// Starts two nodes that disagree about the cluster.
fn pair(dir: &Path, first: NodeSpec<'_>, second: NodeSpec<'_>) -> [Node; 2] {
    let start = |name: &str, who: NodeSpec<'_>| start_member(dir, name, who.port, who.settings, &["-peers", who.peers]);
    [start("node1", first), start("node2", second)]
}

#[derive(Clone, Copy)]
struct NodeSpec<'a> {
    port: u16,
    peers: &'a str,
    settings: &'a [(&'a str, &'a str)],
}

/// Checks that a new node forms no cluster, and names the node on `port` as the reason.
fn assert_waits_for(node: &Node, port: u16) {
    wait_for_health(node, 503, "mismatch");
    wait_until("refused with the reason", || {
        let (status, text) = get(node, "/get?key=k&r=1");
        assert_eq!(status, 503, "{text}");
        text.contains(&peer_list(&[port])).then_some(()).ok_or(text)
    });
}

/// Checks that two new nodes form no cluster.
fn assert_both_wait(nodes: &[Node; 2]) {
    assert_waits_for(&nodes[0], nodes[1].port);
    assert_waits_for(&nodes[1], nodes[0].port);
}

/// Checks that no data goes from either node to the other.
fn assert_no_data_exchanged(nodes: &[Node; 2]) {
    for node in nodes {
        wait_for_health(node, 503, "mismatch");
    }
    for node in nodes {
        assert_serves_alone(node);
        put(node, "/put?w=1", &format!("of{}", node.port), "v");
    }
    let (a, b) = (&nodes[0], &nodes[1]);
    for (here, there) in [(a, b), (b, a)] {
        let found = get(here, &format!("/get?key=of{}&r=1", there.port));
        assert_eq!(found.0, 404, "data went from {} to {}", there.port, here.port);
        let metrics = get(here, "/metrics").1;
        assert!(metrics.contains("\"hints_replayed\":0,"), "{metrics}");
    }
}

#[test]
#[ignore = "long run"]
fn a_peer_with_another_member_list_is_rejected() {
    let dir = scratch();
    let [a, b, c] = ports();
    let (short, long) = (peer_list(&[b]), peer_list(&[a, c]));
    let who = |port, peers| NodeSpec { port, peers, settings: &[] };
    let nodes = pair(dir.path(), who(a, &short), who(b, &long));
    let own = format!("localhost:{a}");
    let other = format!("localhost:{b}");
    wait_for_log(&nodes[0], &format!("topology differs in members: {other} has localhost:{c}, {own} has nothing more"));
    wait_for_log(&nodes[1], &format!("topology differs in members: {other} has localhost:{c}, {own} has nothing more"));
    assert_waits_for(&nodes[0], b);
    assert_waits_for(&nodes[1], c);
}

#[test]
#[ignore = "long run"]
fn a_peer_with_other_virtual_nodes_is_rejected() {
    let dir = scratch();
    let [a, b] = ports();
    let peers = peer_list(&[a, b]);
    let who = |port, settings| NodeSpec { port, peers: &peers, settings };
    let more = [("CLUSTER_VIRTUAL_NODES", "128")];
    let nodes = pair(dir.path(), who(a, &[]), who(b, &more));
    for node in &nodes {
        wait_for_log(node, &format!("topology differs in vnodes: localhost:{b} has 128, localhost:{a} has 10"));
        super::cluster_status::wait_for_cause(node, "topology");
    }
    assert_both_wait(&nodes);
    // A node that disagrees with most of the others is not ready, so that nobody asks it.
    for node in &nodes {
        let (status, text) = get(node, "/ready");
        assert!(status == 503 && text.contains("[\"mismatch\""), "{text}");
    }
}

#[test]
#[ignore = "long run"]
fn a_peer_with_other_zones_is_rejected() {
    let dir = scratch();
    let [a, b] = ports();
    let peers = peer_list(&[a, b]);
    let who = |port, settings| NodeSpec { port, peers: &peers, settings };
    let zones = format!("localhost:{a}=east,localhost:{b}=west");
    let zoned = [("CLUSTER_ZONES", &zones[..])];
    let nodes = pair(dir.path(), who(a, &[]), who(b, &zoned));
    for node in &nodes {
        wait_for_log(node, "topology differs in zones: ");
        wait_for_log(node, &format!("localhost:{b} has east,west"));
    }
    assert_both_wait(&nodes);
}

#[test]
fn peers_with_different_secrets_exchange_no_data() {
    const SECRET: &str = "correct horse battery staple";
    const WRONG: &str = "incorrect horse battery staple";
    let with = |secret| [("CLUSTER_SECRET", secret)];
    let dir = scratch();
    let [a, b] = ports();
    let peers = peer_list(&[a, b]);
    let who = |port, settings| NodeSpec { port, peers: &peers, settings };
    let (right, wrong) = (with(SECRET), with(WRONG));
    drop(form_cluster(dir.path(), &[a, b], &right));

    let nodes = pair(dir.path(), who(a, &right), who(b, &wrong));
    for (node, other) in [(&nodes[0], b), (&nodes[1], a)] {
        wait_for_log(node, &format!("localhost:{other} does not know our cluster secret"));
    }
    assert_no_data_exchanged(&nodes);
    let logs = nodes.each_ref().map(log).concat();
    assert!(!logs.contains("horse"), "a secret is in a log:\n{logs}");
    let [first, second] = nodes;
    assert!(second.stop().success());

    // A secret on one side only.
    let second = start_member(dir.path(), "node2", b, &[], &["-peers", &peers]);
    let nodes = [first, second];
    for node in &nodes {
        wait_for_log(node, &format!("cluster secret: localhost:{b} has none, localhost:{a} has a secret"));
    }
    assert_no_data_exchanged(&nodes);
    let [first, second] = nodes;
    assert!(second.stop().success());

    // Correcting the setting is enough: the first node has not been started again.
    let second = start_member(dir.path(), "node2", b, &right, &["-peers", &peers]);
    wait_for_health(&first, 200, "ok");
    wait_for_health(&second, 200, "ok");
    put(&first, "/put?consistency=all", "both", "v");
    assert_eq!(get(&second, "/get?key=both&r=1"), (200, "v".to_owned()));
}

/// Two data directories with the same identity could each be mistaken for the other.
#[test]
#[ignore = "long run"]
fn a_peer_on_a_cloned_data_directory_is_rejected() {
    let dir = scratch();
    let [a, b] = ports();
    let peers = peer_list(&[a, b]);
    let first = start_member(dir.path(), "node1", a, &[], &["-peers", &peers]);
    assert!(first.stop().success());
    let copied = Command::new("cp").args(["-r", "node1", "node2"]).current_dir(dir.path()).status();
    assert!(copied.expect("there is a cp").success());
    let who = |port| NodeSpec { port, peers: &peers, settings: &[] };
    let nodes = pair(dir.path(), who(a), who(b));
    for node in &nodes {
        wait_for_log(node, "are one node, ");
        wait_for_log(node, "its data directory was copied");
        super::cluster_status::wait_for_cause(node, "shared_directory");
    }
    assert_both_wait(&nodes);
}
