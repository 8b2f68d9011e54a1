//! Tests that small requests are served before bulk work, and that the bulk work still finishes.

use super::*;
use crate::base::limits::{BULK_BYTES_MIN, BULK_STEPS_MAX, SCANS_PER_CORE_MAX, SHUTDOWN_DRAIN_PERIOD};
use crate::base::test_size::seeds;

const BULK_CLIENTS: usize = 4 * BULK_STEPS_MAX;
/// Long enough for the simulated network to deliver everything that has been sent.
const DELIVERY: Duration = Duration::from_millis(200);

/// A batch that is just large enough to be bulk work, and that sets `key` to 1.
fn large_batch(key: &str) -> String {
    let padding = "p".repeat(BULK_BYTES_MIN);
    let body = format!(r#"{{"items":[{{"key":"{key}","value":"1"}},{{"key":"padding","value":"{padding}"}}]}}"#);
    post("/batch", &body)
}

/// Opens connections that the node has accepted, and then pauses the node.
async fn connect_and_pause(node: &TestNode, count: usize) -> Vec<Client> {
    node.world.widen_sockets();
    let connect = |_| Client::connect(&node.client, node.server(), node.world.seed());
    let clients = (0..count).map(connect).collect();
    node.client.sleep(DELIVERY).await;
    node.world.pause(SERVER);
    clients
}

#[test]
fn a_small_request_overtakes_the_batches_that_arrived_before_it() {
    for seed in seeds(4) {
        let node = TestNode::new(seed, 1, 1);
        node.client(async |small: &mut Client| {
            let mut bulk = connect_and_pause(&node, BULK_CLIENTS).await;
            for (at, client) in bulk.iter_mut().enumerate() {
                client.send(large_batch(&format!("k{at}")).as_bytes()).await;
            }
            small.send(get("/metrics").as_bytes()).await;
            small.rt.sleep(DELIVERY).await;
            node.world.resume(SERVER);
            let metrics = small.read_response(Method::Get).await;
            assert!(metrics.contains("\"batches\":0,"), "SEED={seed}: {metrics}");
            for client in &mut bulk {
                let response = client.read_response(Method::Post).await;
                assert_eq!(response, "200 Batch Processed", "SEED={seed}");
            }
        });
    }
}

/// Each bulk client sends a PUT behind its scan, so that the metric `writes` counts the scans that have finished. A
/// core accepts only some connections per iteration, so new clients sample that metric over several iterations.
#[test]
fn new_clients_are_served_between_the_scans_that_arrived_before_them() {
    for seed in seeds(4) {
        let node = TestNode::new(seed, 1, 1);
        node.client(async |_: &mut Client| {
            let mut bulk = connect_and_pause(&node, BULK_CLIENTS).await;
            for client in &mut bulk {
                client.send((get("/scan") + &put("a", "1")).as_bytes()).await;
            }
            let mut small = Vec::new();
            for _ in 0..BULK_CLIENTS {
                let mut client = Client::connect(&node.client, node.server(), seed);
                client.send(get("/metrics").as_bytes()).await;
                small.push(client);
            }
            node.client.sleep(DELIVERY).await;
            node.world.resume(SERVER);
            let mut finished = Vec::new();
            for client in &mut small {
                let metrics = client.read_response(Method::Get).await;
                let metrics: serde_json::Value = serde_json::from_str(&metrics["200 ".len()..]).expect("JSON");
                finished.push(metrics["writes"].as_u64().expect("a counter") as usize);
            }
            finished.sort_unstable();
            finished.dedup();
            let is_one_quantum = |pair: &[usize]| pair[1] - pair[0] <= BULK_STEPS_MAX;
            assert!(
                finished[0] == 0 && finished.len() > 2 && finished.windows(2).all(is_one_quantum),
                "SEED={seed}: {finished:?}"
            );
            for client in &mut bulk {
                assert!(client.read_response(Method::Get).await.starts_with("200 "));
                assert_eq!(client.read_response(Method::Post).await, "200 OK");
            }
        });
    }
}

/// Behind its scan, each client overwrites one key. The value that remains belongs to the scan that ended last.
#[test]
fn scans_with_a_small_limit_overtake_long_scans() {
    for seed in seeds(12) {
        let node = TestNode::new(seed, 1, 1);
        node.client(async |reader: &mut Client| {
            let mut clients = connect_and_pause(&node, BULK_CLIENTS).await;
            for (at, client) in clients.iter_mut().enumerate() {
                let requests = if at % 5 < 2 {
                    get("/scan?prefix=z&limit=1") + &put("last", "short")
                } else {
                    get("/scan?prefix=z") + &put("last", "long")
                };
                client.send(requests.as_bytes()).await;
            }
            node.client.sleep(DELIVERY).await;
            node.world.resume(SERVER);
            for client in &mut clients {
                assert_eq!(client.read_response(Method::Get).await, "200 {}\n");
                assert_eq!(client.read_response(Method::Post).await, "200 OK");
            }
            let last = reader.request(&get("/get?key=last")).await;
            assert_eq!(last, "200 long", "SEED={seed}");
        });
    }
}

#[test]
fn a_batch_that_waits_for_its_turn_keeps_its_place_in_the_pipeline() {
    for seed in seeds(4) {
        let node = TestNode::new(seed, 2, 2);
        node.client(async |_: &mut Client| {
            let mut client = connect_and_pause(&node, 1).await.remove(0);
            let read = get("/get?key=a");
            client.send([&*read, &large_batch("a"), &read].concat().as_bytes()).await;
            client.rt.sleep(DELIVERY).await;
            node.world.resume(SERVER);
            for expected in ["404 Not Found", "200 Batch Processed", "200 1"] {
                let response = client.read_response(Method::Get).await;
                assert_eq!(response.trim_end(), expected, "SEED={seed}");
            }
        });
    }
}

/// The node reads the batches either as it begins to shut down, or as it closes its idle connections.
#[test]
fn batches_that_wait_for_their_turn_are_answered_during_a_shutdown() {
    for is_drain_over in [false, true] {
        let node = TestNode::new(1, 1, 1);
        node.client(async |_: &mut Client| {
            let mut bulk = connect_and_pause(&node, BULK_CLIENTS).await;
            node.world.stop(SERVER);
            if is_drain_over {
                node.world.resume(SERVER);
                node.client.sleep(DELIVERY).await;
                node.world.pause(SERVER);
            }
            for client in &mut bulk {
                client.send(large_batch("a").as_bytes()).await;
            }
            node.client.sleep(SHUTDOWN_DRAIN_PERIOD).await;
            node.world.resume(SERVER);
            for client in &mut bulk {
                let response = client.read_response(Method::Post).await;
                assert_eq!(response.replace(" close", ""), "200 Batch Processed");
            }
        });
    }
}

#[test]
fn more_clients_than_the_limit_of_scans_get_their_short_scans_answered() {
    for (request, want) in [
        (get("/scan?limit=1"), "200 {}\n"),
        (get("/scan?delimiter=/"), "200 {\"prefixes\":[],\"rows\":{}}\n"),
        (post("/delete?prefix=p", ""), "200 {\"deleted\":0,\"more\":false}\n"),
    ] {
        let node = TestNode::new(1, 1, 1);
        node.client(async |_: &mut Client| {
            let mut clients = connect_and_pause(&node, 2 * SCANS_PER_CORE_MAX).await;
            for client in &mut clients {
                client.send(request.as_bytes()).await;
            }
            node.client.sleep(DELIVERY).await;
            node.world.resume(SERVER);
            for client in &mut clients {
                assert_eq!(client.read_response(Method::Get).await, want);
            }
        });
    }
}

#[test]
fn a_prefix_deletion_waits_behind_scans_of_a_slow_disk_unless_its_connection_breaks() {
    const LEAVING: u16 = CLIENT + 1;
    let node = TestNode::new(1, 1, 1);
    let value = "v".repeat(4000);
    node.world.widen_sockets();
    node.client(async |client: &mut Client| {
        for at in 0..300 {
            client.request(&put(&format!("k{at:03}"), &value)).await;
        }
    });
    // After a restart, no block is in the cache.
    node.world.run_for(Duration::from_secs(1));
    assert!(node.stop(SHUTDOWN_GRACE));
    node.boot(1);
    let disk = node.world.disk(SERVER);
    let leaving = node.world.boot(LEAVING, 1);
    node.client(async |staying: &mut Client| {
        let mut leaving = Client::connect(&leaving[0], node.server(), 1);
        let mut scanners = connect_and_pause(&node, SCANS_PER_CORE_MAX).await;
        for (at, client) in scanners.iter_mut().enumerate() {
            let scan = get(&format!("/scan?limit=1&start=k{:03}", at / 2));
            client.send(scan.as_bytes()).await;
        }
        disk.slow_down(10 * DELIVERY);
        node.world.resume(SERVER);
        node.client.sleep(DELIVERY).await;
        for (client, prefix) in [(&mut leaving, "k28"), (&mut *staying, "k29")] {
            let delete = post(&format!("/delete?prefix={prefix}"), "");
            client.send(delete.as_bytes()).await;
        }
        node.client.sleep(DELIVERY).await;
        node.world.crash(LEAVING);
        node.client.sleep(DELIVERY).await;
        disk.heal();
        let response = staying.read_response(Method::Post).await;
        assert_eq!(response, "200 {\"deleted\":10,\"more\":false}\n");
        for client in &mut scanners {
            assert!(client.read_response(Method::Get).await.starts_with("200 "));
        }
        let left = staying.request(&get("/scan?prefix=k28&count")).await;
        assert_eq!(left, "200 {\"count\":10}\n");
        // The event loop would spin if a closed connection were still in the queue.
        let since = node.world.now();
        node.client.sleep(DELIVERY).await;
        assert!(node.world.last_idle() >= since);
    });
}

/// The response is not checked, because the node closes a connection whose socket takes only a part of it.
#[test]
fn a_batch_is_executed_although_other_requests_have_used_up_the_memory() {
    let node = TestNode::new(1, 1, 1);
    let cores = node.world.boot(SERVER, 1);
    let pool = cores[0].memory_pool().clone();
    let announced = start(cores, || config(1), &node.log, &node.core_results);
    until_announced(&node.world, &announced);
    let excess = 2 * pool.size() as i64;
    pool.count(excess);
    node.client(async |reader: &mut Client| {
        let mut client = connect_and_pause(&node, 1).await.remove(0);
        client.send(large_batch("a").as_bytes()).await;
        node.client.sleep(DELIVERY).await;
        node.world.resume(SERVER);
        client.read_response(Method::Post).await;
        pool.count(-excess);
        assert_eq!(reader.request(&get("/get?key=a")).await, "200 1");
    });
}
