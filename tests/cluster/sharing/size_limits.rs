//! Size limits of prefixes. The simulated tests check the times.

use super::*;
use crate::process::{Run, scratch};
use crate::three_nodes::{ThreeNodes, wait_until};

/// Returns a connection on which an empty value for `a/probe` has got `status`.
fn wait_for_status(node: &Node, status: u16) -> Connection {
    let mut connection = node.connect();
    wait_until(&format!("answered with {status}"), || {
        let answer = request(&mut connection, WRITER, "PUT /kv/a/probe", "");
        (answer.status == status).then_some(()).ok_or(answer.text())
    });
    connection
}

#[test]
fn a_full_prefix_refuses_every_write_of_a_value_and_nothing_else() {
    let dir = scratch();
    let rules = write_private(dir.path(), "rules", "prefix=a/ max-size=1KB\nprefix=b/ max-size=1MB");
    let node = Node::start(dir.path(), &[("PREFIX_RULES_FILE", &rules)], &[]);
    wait_for_status(&node, 200);
    assert_eq!(send(&node, "PUT /kv/a/big", &"v".repeat(2036)).status, 200);
    let mut connection = wait_for_status(&node, 507);
    let mixed = r#"{"items":[{"key":"c","value":"1"},{"key":"a/k","value":"1"}]}"#;
    for (line, body) in [
        ("POST /put", r#"{"key":"a/k","value":"1"}"#),
        ("PUT /kv/a/big?ttl=keep", "1"),
        ("PUT /kv/a%2Fk?if=absent", "1"),
        ("POST /incr?key=a/k", ""),
        ("POST /batch", mixed),
        ("POST /txn", mixed),
        ("POST /txn", r#"{"items":[{"key":"a/k","by":1}]}"#),
        ("POST /tfstate/a/k", "{}"),
        ("LOCK /tfstate/a/k", r#"{"ID":"1"}"#),
    ] {
        assert_not_applied(&request(&mut connection, WRITER, line, body), 507, "quota_exceeded");
    }
    assert_eq!(send(&node, "GET /kv/c", "").status, 404);
    for (line, body) in [
        ("GET /kv/a/big", ""),
        ("POST /expire?key=a/big&ttl=1h", ""),
        ("DELETE /kv/a/k", ""),
        ("POST /batch", r#"{"items":[{"key":"b/k","value":"1"},{"key":"a/k","delete":true}]}"#),
        ("POST /txn", r#"{"items":[{"key":"c","by":1},{"key":"a/big"},{"key":"a/k","delete":true}]}"#),
        ("UNLOCK /tfstate/a/k", ""),
        ("DELETE /tfstate/a/k", ""),
    ] {
        assert_eq!(request(&mut connection, WRITER, line, body).status, 200, "{line}");
    }
    wait_until("counted", || {
        let page = send(&node, "GET /metrics?format=prometheus", "").text();
        page.contains("\nkvstore_prefix_used_bytes{prefix=\"a/\"} 2048\n").then_some(()).ok_or(page)
    });
    assert_eq!(json(&send(&node, "GET /metrics", ""))["failures"], 0);
    assert!(
        node.command()
            .env("CLIENT_TOKEN", WRITER)
            .run("du a/")
            .exits(0)
            .stdout
            .ends_with(b"USE%  PREFIX\n   2.0 KB      1.0 KB  200%  a/\n")
    );
    assert_eq!(
        node.command().env("CLIENT_TOKEN", WRITER).run("du -json a/x/").exits(0).stdout,
        b"{\"limit\":\"a/\",\"max_bytes\":1024,\"used_bytes\":2048}\n"
    );
    assert_eq!(send(&node, "POST /delete?prefix=a/", "").status, 200);
    wait_for_status(&node, 200);
}

#[test]
fn a_token_for_a_prefix_sees_only_the_limits_that_concern_it() {
    let dir = scratch();
    let rules = ["a/", "a/b/c/", "a/other/"].map(|prefix| format!("prefix={prefix} max-size=1\n")).concat();
    let rules = write_private(dir.path(), "rules", &rules);
    let tokens = write_private(dir.path(), "tokens", &format!("{WRITER} prefix=a/b/"));
    let node = Node::start(dir.path(), &[("PREFIX_RULES_FILE", &rules), ("CLIENT_TOKEN_FILE", &tokens)], &[]);
    for line in ["GET /metrics", "GET /metrics?format=prometheus"] {
        let text = send(&node, line, "").text();
        assert_eq!(["a/\"", "a/b/c/", "a/other/"].map(|prefix| text.contains(prefix)), [true, true, false]);
    }
}

#[test]
#[ignore = "long run"]
fn the_limit_of_a_key_group_holds_with_a_member_down_and_after_a_restart() {
    let dir = scratch();
    let rules = write_private(dir.path(), "rules", "prefix=a/ max-size=1KB");
    let mut cluster = ThreeNodes::start(&[
        ("PREFIX_RULES_FILE", &rules),
        ("CLUSTER_REPLICATION_FACTOR", "2"),
        ("CLUSTER_CONSISTENCY", "one"),
        ("KEY_GROUP_SEPARATOR", "/"),
    ]);
    assert_eq!(send(cluster.node(0), "PUT /kv/a/big?w=2", &"v".repeat(2000)).status, 200);
    cluster.running().for_each(|node| drop(wait_for_status(node, 507)));
    (0..3).for_each(|at| cluster.kill(at));
    (0..2).for_each(|at| cluster.start_node(at));
    cluster.running().for_each(|node| drop(wait_for_status(node, 507)));
    wait_until("deleted", || {
        let answer = send(cluster.node(0), "DELETE /kv/a/big", "");
        (answer.status == 200).then_some(()).ok_or(answer.text())
    });
    cluster.running().for_each(|node| drop(wait_for_status(node, 200)));
}
