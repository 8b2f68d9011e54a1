//! Counts the round trips between members for which requests wait (docs/request-costs.md).

use serde_json::json;

use super::*;
use crate::node::tests::client::with_client;

/// This is so long that all other delays vanish beside it.
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Starts three members with this many shards each, and with distant links.
fn distant_cluster(shards: u16, adjust: impl FnOnce(&mut TestCluster)) -> TestCluster {
    let mut cluster = TestCluster::of(1, TestCluster::new(1).identities, shards);
    cluster.quorum = 2;
    cluster.world.end_stalls();
    cluster.world.widen_sockets();
    adjust(&mut cluster);
    let cluster = cluster.started();
    for node in [A, B, C] {
        for other in others(node) {
            cluster.world.delay_link(ip_of(node), ip_of(other), ROUND_TRIP / 2);
        }
    }
    cluster.world.run_for(NOTICE_TIME);
    cluster
}

/// Returns the mean round trips of a request through each member. Its responses must have this status.
fn round_trips(cluster: &TestCluster, request: &str, status: &str) -> f64 {
    let mut total = Duration::ZERO;
    for node in [A, B, C] {
        let send = async |client: &mut Client| timed(client, request).await;
        let (response, took, _) = with_client(&cluster.world, &cluster.client, address(node), send);
        assert!(response.starts_with(status), "{request}: {response}");
        total += took;
        cluster.world.run_for(2 * ROUND_TRIP);
    }
    total.div_duration_f64(3 * ROUND_TRIP)
}

#[test]
fn requests_take_the_documented_round_trips() {
    let cluster = distant_cluster(SHARDS, |_| {});
    let reads = json!({"items": [{"key": "a"}, {"key": "b"}]});
    let writes = json!({"items": [{"key": "a", "value": "1"}, {"key": "b", "value": "1"}]});
    for (request, expected) in [
        (put("a", "1"), 2.0),
        (get("/get?key=a"), 1.0),
        (put_with("if=present", "a", "2"), 2.7),
        (post("/incr?key=a", ""), 2.7),
        (post("/expire?key=a&ttl=1h", ""), 2.7),
        (post("/txn", &writes.to_string()), 10.0),
        (post("/txn", &reads.to_string()), 2.0),
    ] {
        let counted = round_trips(&cluster, &request, "200 ");
        assert!((0.9 * expected..1.04 * expected).contains(&counted), "{request}: {counted}");
    }
}

#[test]
fn a_taken_lock_and_a_full_rate_limit_cost_only_a_read() {
    let cluster = distant_cluster(SHARDS, |_| {});
    round_trips(&cluster, &put("a", "1"), "200 ");
    for request in [put_with("if=absent", "a", "2"), post("/incr?key=a&max=1", "")] {
        let counted = round_trips(&cluster, &request, "412 ");
        assert!(counted < 1.8, "{request}: {counted}");
    }
}

#[test]
#[ignore = "long run"]
fn a_long_scan_fetches_several_pages_in_a_round_trip() {
    for shards in [1, SHARDS] {
        let cluster = distant_cluster(shards, |_| {});
        // These rows fill 14 pages.
        fill(&cluster, A, "w=3", 3000);
        for target in ["/scan", "/scan?limit=10000", "/scan?reverse=true"] {
            let counted = round_trips(&cluster, &get(target), "200 ");
            assert!(counted < 5.2, "{target} on {shards} shards: {counted}");
            assert_eq!(cluster.request(B, &get(target)).matches("\"vv").count(), 3000);
        }
    }
}

#[test]
fn repair_does_not_pause_for_the_time_that_it_waits_for_the_network() {
    let cluster = distant_cluster(1, |cluster| cluster.repair_every = Some(Duration::from_secs(5)));
    // Each of the other members gets 67 pages, and each page would take 2 s with such pauses.
    fill(&cluster, A, "w=3", 200);
    let before = cluster.metric(A, "repair_passes");
    cluster.world.run_for(3 * SETTLE_TIME);
    assert!(cluster.metric(A, "repair_passes") >= before + 3);
}

/// When the read begins, all replicas have promised, but most do not have the new value yet.
#[test]
fn the_read_of_a_transaction_waits_for_an_open_promise() {
    let cluster = distant_cluster(1, |_| {});
    let read = post("/txn", &json!({"items": [{"key": "a"}]}).to_string());
    for writer in [A, B, C] {
        for reader in [A, B, C] {
            let value = format!("from {writer} to {reader}");
            let response = with_client(&cluster.world, &cluster.client, address(writer), async |client| {
                client.send(put_with("if=any", "a", &value).as_bytes()).await;
                client.rt.sleep(ROUND_TRIP * 6 / 5).await;
                Client::connect(&client.rt, address(reader), 0).request(&read).await
            });
            assert!(response.contains(&value), "{value}: {response}");
            cluster.world.run_for(3 * ROUND_TRIP);
        }
    }
}

/// B proposes for some of the keys, before the write through A has reached it.
#[test]
fn a_wrong_guess_neither_decides_the_answer_nor_reaches_a_watcher() {
    let cluster = distant_cluster(1, |_| {});
    cluster.stop(C);
    let events = with_client(&cluster.world, &cluster.client, address(A), async |watcher| {
        watcher.send(get("/watch?prefix=k").as_bytes()).await;
        watcher.receive_for(10 * ROUND_TRIP).await;
        let [mut first, mut second] = [A, B].map(|node| Client::connect(&watcher.rt, address(node), 0));
        for key in (0..8).map(|number| format!("k{number}")) {
            assert_eq!(first.request(&put_with("w=1", &key, "first")).await, "200 OK");
            let response = second.request(&put_with("if=absent", &key, "second")).await;
            assert!(response.starts_with("412 "), "{response}");
        }
        String::from_utf8(watcher.receive_for(10 * ROUND_TRIP).await).unwrap()
    });
    assert_eq!(events.matches("\"key\"").count(), 8, "{events}");
}
