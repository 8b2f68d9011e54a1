//! Tests of scans in which peers send only versions, because the coordinator has every key.

use crate::node::tests::client::{get, post, put};
use crate::node::tests::cluster::fixture::{A, B, C, SETTLE_TIME, TestCluster, ip_of, with_majorities};

const VALUE_BYTES: usize = 1000;

fn bytes_sent_by_peers(cluster: &TestCluster) -> u64 {
    [B, C].map(|node| cluster.world.traffic(ip_of(node)).bytes_sent).iter().sum()
}

#[test]
fn peers_send_less_than_a_tenth_of_the_values() {
    let cluster = with_majorities(1);
    cluster.world.widen_sockets();
    let cluster = cluster.started();
    for batch in 0..15 {
        let item = |n| format!(r#"{{"key":"customers/{batch:04}/{n:04}","value":"{}"}}"#, "v".repeat(VALUE_BYTES));
        let items: Vec<String> = (0..200).map(item).collect();
        let body = format!(r#"{{"items":[{}]}}"#, items.join(","));
        assert_eq!(cluster.request(A, &post("/batch?w=3", &body)), "200 Batch Processed");
    }
    for target in ["/scan", "/scan?limit=100", "/scan?limit=10000", "/scan?reverse=true&limit=10000"] {
        let before = bytes_sent_by_peers(&cluster);
        let rows = cluster.request(A, &get(target)).matches("\"vv").count();
        let sent = (bytes_sent_by_peers(&cluster) - before) as usize;
        assert!(rows >= 100 && 10 * sent < rows * VALUE_BYTES, "{target}: {sent} bytes for {rows} rows");
    }
}

#[test]
fn a_value_that_the_coordinator_lacks_is_fetched() {
    let mut cluster = with_majorities(0);
    cluster.nodes.iter_mut().for_each(|node| node.cores = 1);
    let cluster = cluster.started();
    for (key, value) in [("a", ""), ("b", "old"), ("d", "same")] {
        cluster.expect(A, &format!("PUT /kv/{key}?w=3"), value, "200");
    }
    cluster.stop(A);
    for key in ["b", "c"] {
        assert_eq!(cluster.request(C, &put(key, "new")), "200 OK");
    }
    cluster.world.kill(ip_of(C));
    cluster.boot(A);
    cluster.world.run_for(SETTLE_TIME);
    let expected = "200 {\"a\":\"\",\"b\":\"new\",\"c\":\"new\",\"d\":\"same\"}\n";
    assert_eq!(cluster.request(A, &get("/scan")), expected);
}
