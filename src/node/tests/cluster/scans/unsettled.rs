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

/// Lets A put values that take `delay` to reach B, while C begins rounds that find their keys absent. Returns false if
/// a scan through A shows a value that a round then replaces.
fn scanned_values_outlast_rounds(delay: Duration) -> bool {
    let mut cluster = with_majorities(0).without_fast_rounds();
    cluster.nodes.iter_mut().for_each(|node| node.cores = 1);
    let cluster = cluster.started();
    cluster.world.end_stalls();
    cluster.world.partition(ip_of(A), ip_of(C));
    cluster.world.partition(ip_of(C), ip_of(A));
    cluster.wait_for_health(A, "\"state\":\"down\"");
    cluster.wait_for_health(C, "\"state\":\"down\"");
    // Each phase of a round takes this long.
    cluster.world.delay_link(ip_of(C), ip_of(B), Duration::from_millis(100));
    cluster.world.delay_link(ip_of(A), ip_of(B), delay);
    let keys: Vec<String> = (0..24).map(|number| format!("lock{number}")).collect();
    for (node, query, value) in [(A, "w=1", "shown"), (C, "if=absent", "taken")] {
        for key in &keys {
            start_client(&cluster, node, vec![put_with(query, key, value)]);
        }
        cluster.world.run_for(Duration::from_millis(5));
    }
    let scanned = cluster.request(A, &get("/scan"));
    assert!(scanned.starts_with("200 "), "{scanned}");
    cluster.world.run_for(Duration::from_secs(3));
    let mut shown = keys.iter().filter(|key| scanned.contains(&format!("\"{key}\":\"shown\"")));
    shown.all(|key| cluster.request(B, &get(&format!("/kv/{key}"))) == "200 shown")
}

/// A value that reaches B between a round's prepare and its accept is on a majority, but is about to be replaced.
#[test]
#[ignore = "long run"]
fn a_majority_scan_shows_no_row_that_a_round_is_about_to_replace() {
    let delays = [150, 250].map(Duration::from_millis);
    assert_broken_only_by(Bug::ScanIgnoresPromise, || delays.into_iter().all(scanned_values_outlast_rounds));
}
