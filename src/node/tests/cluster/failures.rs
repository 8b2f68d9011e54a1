//! Tests of which errors count as failures of the node, and reach its log.

use super::replication::{wait_for_peer_state, write};
use super::{A, B, C, TestCluster};
use crate::node::tests::client::get;

fn logged_failures(cluster: &TestCluster) -> Vec<String> {
    let mut lines = cluster.setup(A).log.borrow().clone();
    lines.retain(|line| line.starts_with("a request failed"));
    lines
}

#[test]
fn the_mistakes_of_clients_are_no_failures() {
    let cluster = TestCluster::running(0);
    write(&cluster, A, ("a", Some("1")), 3);
    for (head, status) in [
        ("MKCOL / HTTP/1.1", "501 "),
        ("PROPFIND /kv/a HTTP/1.1", "501 "),
        ("GET / HTTP/3.0", "505 "),
        ("PUT /kv/a HTTP/1.1\r\nContent-Range: bytes 0-1/2\r\nContent-Length: 0", "501 "),
        ("GET /kv/a HTTP/1.1\r\nX-KV-After: 7fffffffffff0000.00000000", "504 "),
    ] {
        let response = cluster.request(A, &format!("{head}\r\nHost: node\r\n\r\n"));
        assert!(response.starts_with(status), "{head}: {response}");
    }
    assert!(cluster.metric(A, "errors") >= 4);
    assert_eq!(cluster.metric(A, "failures"), 0);
    assert_eq!(logged_failures(&cluster), [""; 0]);
}

#[test]
fn each_failure_is_counted_and_its_kind_is_logged_once_by_each_core() {
    let cluster = TestCluster::running(0);
    cluster.stop(C);
    wait_for_peer_state(&cluster, A, C, "down");
    for _ in 0..10 {
        assert!(cluster.request(A, &get("/kv/a?r=3")).starts_with("503 "));
    }
    let status = cluster.request(A, &get("/cluster"));
    assert!(status.contains(r#""failures":10"#), "{status}");
    let lines = logged_failures(&cluster);
    assert!(lines.len() as u64 <= cluster.metric(A, "cores"), "{lines:?}");
    assert!(lines[0].contains("503 unavailable: too few replicas"), "{lines:?}");
}

#[test]
fn members_and_health_checks_connect_to_a_node_that_has_no_place_for_clients() {
    let mut cluster = TestCluster::running(0);
    cluster.adjust = Box::new(|config| config.tunables.connections_per_core_max = 0);
    cluster.boot(A);
    cluster.wait_for_health(A, "\"status\":\"ok\"");
    cluster.wait_for_health(B, "\"status\":\"ok\"");
    cluster.expect(B, "PUT /kv/k?w=3", "v", "200");
    cluster.expect(A, "GET /kv/k", "", "503 close overloaded: this node has reached the limit of 65536");
    assert!(cluster.logged(A, "connections per core"));
}
