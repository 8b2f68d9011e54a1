//! Tests of listings, multi-gets and the deletion of a prefix in a cluster.

use serde_json::{Value, json};

use super::*;
use crate::base::test_size::seeds;
use crate::http::Method;
use crate::node::tests::client::{put_all, with_client};

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}{n:04}")).collect()
}

fn assert_ok(cluster: &TestCluster, node: u16, request: &str) -> String {
    let response = cluster.request(node, request);
    assert!(response.starts_with("200 "), "{}: {response}", cluster.seed());
    response[4..].trim_end().to_owned()
}

#[test]
fn a_replica_that_missed_writes_lists_and_deletes_what_a_majority_has() {
    for seed in seeds(2) {
        let mut cluster = TestCluster::new(seed);
        cluster.on_disk = seed == 1;
        let cluster = cluster.started();
        assert_ok(&cluster, A, &put_all("?w=3", [keys("p/gone/", 100), keys("p/old/", 300)].concat()));
        cluster.world.kill(ip_of(C));
        cluster.world.run_for(SETTLE_TIME);
        assert_eq!(assert_ok(&cluster, A, &post("/delete?prefix=p/gone/", "")), r#"{"deleted":100,"more":false}"#);
        assert_ok(&cluster, A, &put_all("?w=2", keys("p/new/", 50)));
        assert_ok(&cluster, A, &put_with("if=absent", "p/lock", "held"));
        // The hints for C are unavailable while A is down.
        cluster.world.kill(ip_of(A));
        cluster.boot(C);
        cluster.world.run_for(SETTLE_TIME);
        let list = |query: &str| assert_ok(&cluster, C, &get(&format!("/scan?prefix=p/&delimiter=/&keys&{query}")));
        assert_eq!(list("r=2"), r#"{"prefixes":["p/new/","p/old/"],"keys":["p/lock"]}"#);
        assert_eq!(list("r=2&reverse"), r#"{"prefixes":["p/old/","p/new/"],"keys":["p/lock"]}"#);
        assert_eq!(assert_ok(&cluster, C, &post("/delete?prefix=p/", "")), r#"{"deleted":351,"more":false}"#);
        assert_eq!(list("r=2"), r#"{"prefixes":[],"keys":[]}"#);
        assert_ok(&cluster, B, &put_with("if=absent", "p/lock", "again"));
    }
}

#[test]
fn a_listing_transfers_only_a_few_rows_of_each_prefix() {
    let cluster = TestCluster::running(0);
    cluster.world.widen_sockets();
    for prefix in ["a/", "b/"] {
        assert_ok(&cluster, A, &put_all("?w=3", keys(prefix, 3000)));
    }
    let bytes_of = |target| {
        let before = cluster.world.traffic(ip_of(B)).bytes_sent;
        assert_eq!(assert_ok(&cluster, A, &get(target)).find("count"), Some(2));
        cluster.world.traffic(ip_of(B)).bytes_sent - before
    };
    let listing = bytes_of("/scan?r=3&count&delimiter=/");
    let scan = bytes_of("/scan?r=3&count");
    println!("a replica sent {listing} bytes for the listing, and {scan} for the scan");
    assert!(listing * 10 < scan);
}

#[test]
fn a_watch_sees_each_key_of_a_deleted_prefix() {
    let cluster = TestCluster::running(0);
    assert_ok(&cluster, A, &put_all("?w=3", keys("p/", 20)));
    with_client(&cluster.world, &cluster.client, address(A), async |client| {
        let mut watcher = Client::connect(&cluster.client, address(B), 0);
        watcher.send(get("/watch?prefix=p/").as_bytes()).await;
        watcher.receive_for(Duration::from_secs(2)).await;
        client.request(&post("/delete?prefix=p/", "")).await;
        let events = String::from_utf8(watcher.receive_for(Duration::from_secs(2)).await).unwrap();
        assert_eq!(events.matches("\"deleted\":true").count(), 20, "{events}");
    });
}

#[test]
fn a_deletion_that_loses_its_majority_says_how_many_keys_it_has_deleted() {
    let cluster = TestCluster::running(0);
    cluster.world.widen_sockets();
    assert_ok(&cluster, A, &put_all("?w=3", keys("p/", 4000)));
    for node in [B, C] {
        cluster.world.delay_link(ip_of(A), ip_of(node), Duration::from_millis(200));
    }
    let request = post("/delete?prefix=p/", "").replacen("\r\n", "\r\nAccept: application/json\r\n", 1);
    let response = with_client(&cluster.world, &cluster.client, address(A), async |client| {
        client.send(request.as_bytes()).await;
        let mut reader = Client::connect(&cluster.client, address(A), 0);
        while reader.request(&get("/kv/p/1000")).await.starts_with("200 ") {}
        [B, C].into_iter().for_each(|node| cluster.world.kill(ip_of(node)));
        client.read_response(Method::Post).await
    });
    let error: Value = serde_json::from_str(response.strip_prefix("503 ").expect(&response)).unwrap();
    assert_eq!((&error["deleted"], &error["outcome"]), (&json!(1000), &json!("unknown")), "{error}");
    cluster.world.run_for(SETTLE_TIME);
    let refused = cluster.request(A, &post("/delete?prefix=p/&w=1", ""));
    assert!(refused.starts_with("503 keys deleted so far: 0; "), "{refused}");
}

#[test]
fn the_keys_of_a_multi_get_travel_to_a_replica_together() {
    let cluster = TestCluster::running(0);
    let all = keys("k", 1000);
    cluster.world.widen_sockets();
    assert_ok(&cluster, A, &put_all("?w=3", &all));
    let before = cluster.world.traffic(ip_of(A)).sends;
    let rows = assert_ok(&cluster, A, &post("/mget?r=3", &json!({ "keys": all }).to_string()));
    let sends = cluster.world.traffic(ip_of(A)).sends - before;
    println!("{sends} sends for 1000 keys on two other replicas");
    assert_eq!(rows.matches(":\"v\"").count(), 1000);
    assert!(sends < 100);
}

#[test]
fn a_deletion_on_all_replicas_is_not_complete_without_the_keys_of_each() {
    let cluster = TestCluster::running(0);
    cluster.world.kill(ip_of(C));
    cluster.world.run_for(SETTLE_TIME);
    assert_ok(&cluster, A, &post("/delete?prefix=p/", ""));
    let response = cluster.request(A, &post("/delete?prefix=p/&consistency=all", ""));
    assert!(response.starts_with("503 "), "{response}");
}
