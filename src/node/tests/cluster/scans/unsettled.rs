//! Tests of majority scans that meet keys on which the replicas differ.

use std::time::Duration;

use serde_json::json;

use crate::base::bugs::Bug;
use crate::base::test_size::sized;
use crate::node::tests::client::{get, post};
use crate::node::tests::cluster::fixture::{A, B, C, SETTLE_TIME, TestCluster, ip_of, put_with, with_majorities};
use crate::node::tests::cluster::replication::assert_broken_only_by;
use crate::node::tests::cluster::transactions::start_client;

/// Sends these requests to A while it is alone, and loses their hints. B then returns, and C stays down.
fn write_only_to_a(cluster: &TestCluster, requests: &[String]) {
    cluster.stop(B);
    cluster.stop(C);
    for request in requests {
        let response = cluster.request(A, request);
        assert!(response.starts_with("200 "), "{response}");
    }
    cluster.stop(A);
    cluster.lose_hints(A);
    cluster.boot(A);
    cluster.boot(B);
    cluster.world.run_for(SETTLE_TIME);
}

fn replace_a_by_c(cluster: &TestCluster) {
    cluster.world.kill(ip_of(A));
    cluster.boot(C);
    cluster.world.run_for(SETTLE_TIME);
}

#[test]
fn what_a_majority_scan_has_shown_outlasts_the_only_replica_that_had_it() {
    let cases = [
        (A, "", r#"{"a/changed":"new","b/added":"new"}"#),
        (B, "", r#"{"a/changed":"new","b/added":"new"}"#),
        (B, "reverse&limit=5&keys", r#"["b/added","a/changed"]"#),
        (A, "count", r#"{"count":2}"#),
        (B, "delimiter=/&keys", r#"{"prefixes":["a/","b/"],"keys":[]}"#),
    ];
    for (node, query, expected) in cases.into_iter().take(sized(1, cases.len())) {
        let cluster = with_majorities(0).started();
        for key in ["a/changed", "c/deleted"] {
            cluster.expect(A, &format!("PUT /kv/{key}?w=3"), "old", "200");
        }
        let items = json!({"items": [
            {"key": "a/changed", "value": "new"},
            {"key": "b/added", "value": "new"},
            {"key": "c/deleted", "delete": true},
        ]});
        write_only_to_a(&cluster, &[post("/batch?w=1", &items.to_string())]);
        assert_eq!(cluster.request(node, &get(&format!("/scan?{query}"))), format!("200 {expected}\n"));
        replace_a_by_c(&cluster);
        cluster.expect(C, "PUT /kv/b/added?if=absent", "taken", "412");
        cluster.expect(C, "GET /kv/a/changed", "", "200 new");
        cluster.expect(C, "GET /kv/c/deleted", "", "404");
    }
}

#[test]
fn the_deletion_of_a_prefix_leaves_no_key_that_only_one_replica_had_deleted() {
    let cluster = with_majorities(0).started();
    cluster.expect(A, "PUT /kv/job:1?w=3", "old", "200");
    write_only_to_a(&cluster, &[post("/delete?key=job:1&w=1", "")]);
    cluster.expect(B, "POST /delete?prefix=job:", "", "200");
    replace_a_by_c(&cluster);
    cluster.expect(C, "GET /kv/job:1", "", "404");
}

/// Each of these keys takes a round trip and a sync, so one after the other they would take over 10 s.
#[test]
fn many_keys_on_which_replicas_differ_are_read_side_by_side() {
    const KEYS: usize = 200;
    let cluster = with_majorities(0).started();
    let items: Vec<_> = (0..KEYS).map(|number| json!({"key": format!("job:{number:04}"), "value": "v"})).collect();
    write_only_to_a(&cluster, &[post("/batch?w=1", &json!({"items": items}).to_string())]);
    cluster.world.disk(ip_of(B)).slow_down(Duration::from_millis(50));
    let began = cluster.world.now();
    cluster.expect(A, "GET /scan?count", "", &format!("200 {{\"count\":{KEYS}}}\n"));
    assert!(cluster.world.now() - began < Duration::from_secs(3), "{:?}", cluster.world.now() - began);
}

/// A puts a value that reaches B only after B has promised a round of C, which has found the key absent. A and B then
/// have the same row, but the round is about to replace it.
#[test]
#[ignore = "long run"]
fn a_majority_scan_shows_no_row_that_a_round_is_about_to_replace() {
    assert_broken_only_by(Bug::ScanIgnoresPromise, || {
        let mut cluster = with_majorities(0);
        cluster.nodes.iter_mut().for_each(|node| node.cores = 1);
        let cluster = cluster.started();
        cluster.world.partition(ip_of(A), ip_of(C));
        cluster.world.partition(ip_of(C), ip_of(A));
        cluster.wait_for_health(A, "\"state\":\"down\"");
        cluster.wait_for_health(C, "\"state\":\"down\"");
        // C's read, prepare and accept reach B after 100, 200 and 300 ms.
        cluster.world.delay_link(ip_of(C), ip_of(B), Duration::from_millis(100));
        cluster.world.delay_link(ip_of(A), ip_of(B), Duration::from_millis(250));
        // C is the proposer of some of these keys.
        let keys: Vec<String> = (0..8).map(|number| format!("lock{number}")).collect();
        let mut takers = Vec::new();
        for key in &keys {
            start_client(&cluster, A, vec![put_with("w=1", key, "shown")]);
            takers.push(start_client(&cluster, C, vec![put_with("if=absent", key, "taken")]));
        }
        cluster.world.run_for(Duration::from_millis(15));
        let scan = start_client(&cluster, A, vec![get("/scan")]);
        cluster.world.run_for(Duration::from_secs(6));
        let scanned = &scan.borrow()[0];
        assert!(scanned.starts_with("200 "), "{scanned}");
        let is_shown = |key: &String| scanned.contains(&format!("\"{key}\":\"shown\""));
        !keys.iter().zip(&takers).any(|(key, taker)| is_shown(key) && taker.borrow()[0].starts_with("200"))
    });
}
