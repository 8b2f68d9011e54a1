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

/// Makes each core connect to all cores of the other members.
fn open_all_links(cluster: &TestCluster) {
    for node in cluster.nodes() {
        fill(cluster, node, "w=3", 200);
    }
    cluster.world.run_for(NOTICE_TIME);
}

/// Returns the mean round trips of these requests, which four clients at each member send without a pause.
fn round_trips_under_load(scene: &Scene, request: Request) -> f64 {
    let times = scene.load(&[A, B, C].repeat(4), request, 30 * ROUND_TRIP, Duration::from_millis(1)).concat();
    times.iter().sum::<Duration>().div_duration_f64(times.len() as u32 * ROUND_TRIP)
}

/// Returns the mean round trips of a request through each member. Its responses must have this status.
fn round_trips(cluster: &TestCluster, request: &str, status: &str) -> f64 {
    [A, B, C].into_iter().map(|node| round_trips_at(cluster, node, request, status)).sum::<f64>() / 3.0
}

fn round_trips_at(cluster: &TestCluster, node: u16, request: &str, status: &str) -> f64 {
    let send = async |client: &mut Client| timed(client, request).await;
    let (response, took, _) = with_client(&cluster.world, &cluster.client, address(node), send);
    assert!(response.starts_with(status), "{request}: {response}");
    cluster.world.run_for(2 * ROUND_TRIP);
    took.div_duration_f64(ROUND_TRIP)
}

#[test]
fn requests_take_the_documented_round_trips() {
    let cluster = distant_cluster(SHARDS, |_| {});
    open_all_links(&cluster);
    let reads = json!({"items": [{"key": "a"}, {"key": "b"}]});
    let writes = json!({"items": [{"key": "a", "value": "1"}, {"key": "b", "value": "1"}]});
    let read_and_write = json!({"items": [{"key": "a", "if": "present"}, {"key": "b", "by": 1}]});
    for (request, expected) in [
        (put("a", "1"), 1.0),
        ("DELETE /kv/c HTTP/1.1\r\nHost: a\r\n\r\n".to_owned(), 1.0),
        (get("/get?key=a"), 1.0),
        (put_with("if=present", "a", "2"), 1.0),
        (post("/incr?key=a", ""), 1.0),
        (post("/expire?key=a&ttl=1h", ""), 1.0),
        (post("/txn", &writes.to_string()), 2.0),
        (post("/txn", &read_and_write.to_string()), 2.0),
        (post("/txn", &reads.to_string()), 2.0),
    ] {
        let counted = round_trips(&cluster, &request, "20");
        assert!((0.9 * expected..1.04 * expected).contains(&counted), "{request}: {counted}");
    }
}

#[test]
#[ignore = "long run"]
fn a_write_with_an_idempotency_key_and_its_repeat_take_two_round_trips() {
    let cluster = distant_cluster(SHARDS, |_| {});
    open_all_links(&cluster);
    let increment = |number: u16| {
        post(&format!("/incr?key=n{number}"), "").replacen("\r\n", &format!("\r\nIdempotency-Key: {number}\r\n"), 1)
    };
    let mut counted = Vec::new();
    for number in 0..30 {
        counted.push([(); 2].map(|()| round_trips_at(&cluster, number / 10, &increment(number), "200 1").round()));
    }
    // A shard may decline its first fast round, and a core that has been idle first reads its record.
    assert!(counted.iter().filter(|counted| **counted == [2.0, 2.0]).count() >= 20, "{counted:?}");
}

#[test]
#[ignore = "long run"]
fn writes_keep_their_round_trips_under_load_with_unequal_clocks() {
    let scene = Scene::of(distant_cluster(SHARDS, |_| {}));
    open_all_links(&scene.cluster);
    for (node, skew_ms) in [(A, 25), (C, -25)] {
        scene.cluster.world.set_skew_ms(ip_of(node), skew_ms);
    }
    let to_other_keys = round_trips_under_load(&scene, write);
    let to_one_key = round_trips_under_load(&scene, |_| put("popular", "v"));
    assert!(to_other_keys < 1.05 && to_one_key < 1.2, "{to_other_keys} and {to_one_key}");
    let creations = round_trips_under_load(&scene, create);
    assert!(creations < 1.2, "{creations}");
    let transactions = round_trips_under_load(&scene, |n| {
        post(
            "/txn",
            &json!({"items": [{"key": format!("a{n}"), "by": 1}, {"key": format!("b{n}"), "by": 1}]}).to_string(),
        )
    });
    assert!(transactions < 2.4, "{transactions}");
}

#[test]
#[ignore = "long run"]
fn a_write_waits_for_one_sync_a_conditional_one_for_two_and_a_transaction_for_three() {
    let cluster = with_majorities(1);
    cluster.world.end_stalls();
    let cluster = cluster.started();
    open_all_links(&cluster);
    let transaction = post("/txn", &json!({"items": [{"key": "a", "value": "1"}, {"key": "b"}]}).to_string());
    // The first rows of these kinds make each shard record a new format.
    for _ in 0..15 {
        round_trips(&cluster, &transaction, "200 ");
    }
    // The syncs that delete their records must not delay the next requests.
    cluster.world.run_for(Duration::from_secs(10));
    for node in cluster.nodes() {
        cluster.world.disk(ip_of(node)).slow_down(ROUND_TRIP);
    }
    for (request, expected) in [(put("c", "1"), 1.0), (post("/incr?key=a", ""), 2.0), (transaction, 3.0)] {
        // With such slow disks, a transaction takes the ordinary rounds if it also waits for another sync.
        let mut syncs: Vec<f64> = (0..9).map(|at| round_trips_at(&cluster, at % 3, &request, "200 ")).collect();
        syncs.sort_by(f64::total_cmp);
        assert!((expected..expected + 0.4).contains(&syncs[4]), "{request}: {syncs:?}");
    }
}

#[test]
#[ignore = "long run"]
fn a_write_to_the_majority_of_a_zone_takes_one_round_trip_within_it() {
    let sites = TestCluster::two_of_three();
    sites.world.end_stalls();
    for from in sites.nodes() {
        for to in sites.nodes() {
            let factor = if from / 3 == to / 3 { 1 } else { 3 };
            sites.world.delay_link(ip_of(from), ip_of(to), factor * ROUND_TRIP / 2);
        }
    }
    open_all_links(&sites);
    let counted = round_trips(&sites, &put("a", "1"), "200 ");
    assert!((1.0..1.05).contains(&counted), "{counted}");
    sites.world.run_for(NOTICE_TIME);
    assert_eq!(sites.request(4, &get("/kv/a")), "200 1");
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
#[ignore = "long run"]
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
