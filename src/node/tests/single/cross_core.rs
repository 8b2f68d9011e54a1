//! Tests of the requests that travel to another core in batches.

use super::*;
use crate::base::limits::{
    MESH_BATCH_BYTES_MAX, MESH_BATCH_COPIED_BYTES_MAX, OUTPUT_HOLD_MAX, READS_WAITING_MAX, REUSED_VALUE_BYTES_MAX,
};

/// Enough keys that each core owns some.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
/// Long enough for the simulated network to deliver everything that has been sent.
const DELIVERY: Duration = Duration::from_secs(1);

/// Sends requests so that the node finds all of them in one iteration of its loop.
async fn send_at_once(node: &TestNode, client: &mut Client, requests: &str) {
    node.world.pause(SERVER);
    client.send(requests.as_bytes()).await;
    client.rt.sleep(DELIVERY).await;
    node.world.resume(SERVER);
}

fn node_with_two_cores(seed: u64) -> TestNode {
    let node = TestNode::new(seed, 2, 2);
    node.world.widen_sockets();
    node
}

#[test]
fn values_of_any_length_return_in_the_order_of_their_requests() {
    let lengths = [0, 1, 100, REUSED_VALUE_BYTES_MAX, REUSED_VALUE_BYTES_MAX + 1];
    // The values of each core exceed one batch.
    let count = 4 * lengths.len() * MESH_BATCH_BYTES_MAX / REUSED_VALUE_BYTES_MAX;
    let values: Vec<String> = (0..count).map(|n| KEYS[n % KEYS.len()].repeat(lengths[n % lengths.len()])).collect();
    let node = node_with_two_cores(1);
    node.client(async |client: &mut Client| {
        for (n, value) in values.iter().enumerate() {
            assert_eq!(client.request(&put(&format!("k{n}"), value)).await, "200 OK");
        }
        assert_eq!(client.request(&post("/delete?key=k0", "")).await, "200 Deleted");
        let gets: String = (0..=count).map(|n| get(&format!("/get?key=k{n}"))).collect();
        // The second round reuses the buffers of the first.
        for _ in 0..2 {
            send_at_once(&node, client, &gets).await;
            assert_eq!(client.read_response(Method::Get).await, "404 Not Found\n");
            assert!(client.version.is_some(), "a tombstone has a version");
            for (n, value) in values.iter().enumerate().skip(1) {
                assert!(client.read_response(Method::Get).await == format!("200 {value}"), "k{n}");
            }
            assert_eq!(client.read_response(Method::Get).await, "404 Not Found\n");
            assert_eq!(client.version, None);
        }
    });
    assert!(node.stop(Duration::from_secs(3)));
}

#[test]
fn an_answer_from_memory_does_not_wait_for_a_disk_read_of_its_batch() {
    const DISK_DELAY: Duration = Duration::from_secs(5);
    let node = node_with_two_cores(1);
    let large = "v".repeat(1 << 20);
    node.client(async |client: &mut Client| {
        // Each of these values fills a memtable, and so ends up on disk.
        for key in KEYS {
            assert_eq!(client.request(&put(&format!("cold-{key}"), &large)).await, "200 OK");
        }
        client.rt.sleep(Duration::from_secs(5)).await;
        assert_eq!(client.request(&put_all("", KEYS)).await, "200 Batch Processed");
        node.world.disk(SERVER).slow_down(DISK_DELAY);
        let hot = KEYS.map(|key| get(&format!("/get?key={key}"))).concat();
        let cold = KEYS.map(|key| get(&format!("/get?key=cold-{key}"))).concat();
        send_at_once(&node, client, &(hot + &cold)).await;
        let received = client.receive_for(DISK_DELAY / 5).await;
        assert_eq!(String::from_utf8_lossy(&received).matches("HTTP/1.1 200").count(), KEYS.len());
        for key in KEYS {
            assert!(client.read_response(Method::Get).await == format!("200 {large}"), "{key}");
        }
    });
}

#[test]
fn reads_whose_clients_have_gone_free_their_places() {
    let node = node_with_two_cores(1);
    let reads = KEYS.map(|key| get(&format!("/get?key={key}"))).concat().repeat(2);
    node.client(async |client: &mut Client| {
        assert_eq!(client.request(&put_all("", KEYS)).await, "200 Batch Processed");
        for _ in 0..READS_WAITING_MAX / 2 {
            let mut gone = Client::connect(&node.client, node.server(), node.world.seed());
            gone.send(reads.as_bytes()).await;
            gone.net.close(gone.token);
        }
        client.rt.sleep(DELIVERY).await;
        for key in KEYS {
            assert!(client.request(&get(&format!("/get?key={key}"))).await.starts_with("200 "));
        }
    });
}

#[test]
fn more_long_values_than_a_batch_copies_at_once_are_all_answered() {
    let long = "v".repeat(MESH_BATCH_COPIED_BYTES_MAX / 2);
    let node = node_with_two_cores(1);
    node.client(async |client: &mut Client| {
        for key in KEYS {
            assert_eq!(client.request(&put(key, &long)).await, "200 OK");
        }
        send_at_once(&node, client, &KEYS.map(|key| get(&format!("/get?key={key}"))).concat().repeat(2)).await;
        for _ in 0..2 * KEYS.len() {
            assert!(client.read_response(Method::Get).await == format!("200 {long}"));
        }
    });
}

/// The second write is too large for a batch. The third would overtake it if it joined the batch of the first.
#[test]
fn writes_keep_their_order_beside_one_that_travels_alone() {
    let large = "v".repeat(REUSED_VALUE_BYTES_MAX + 1);
    let node = node_with_two_cores(1);
    node.client(async |client: &mut Client| {
        for key in KEYS {
            send_at_once(&node, client, &[put(key, "first"), put(key, &large), put(key, "last")].concat()).await;
            let mut versions = Vec::new();
            for _ in 0..3 {
                assert_eq!(client.read_response(Method::Post).await, "200 OK");
                versions.push(client.version.clone());
            }
            assert!(versions.is_sorted(), "{key}: {versions:?}");
            assert!(client.request(&get(&format!("/get?key={key}"))).await == "200 last", "{key}");
        }
    });
    assert!(node.stop(Duration::from_secs(3)));
}

#[test]
fn the_answers_to_pipelined_reads_leave_in_one_send() {
    const ROUNDS: usize = 96;
    for cores in [2, 4] {
        let node = TestNode::new(1, cores, cores as u16);
        let sends = node.client(async |client: &mut Client| {
            for key in KEYS {
                assert_eq!(client.request(&put(key, key)).await, "200 OK");
            }
            let before = node.world.traffic(SERVER).sends;
            let mut keys = KEYS.repeat(2);
            for _ in 0..ROUNDS {
                keys.rotate_left(1);
                let gets: String = keys.iter().map(|key| get(&format!("/get?key={key}"))).collect();
                send_at_once(&node, client, &gets).await;
                for key in &keys {
                    assert_eq!(client.read_response(Method::Get).await, format!("200 {key}"));
                }
            }
            node.world.traffic(SERVER).sends - before
        });
        // A simulated socket cuts one send in four short, so it takes 4/3 sends for one buffer.
        assert!(sends as f64 <= 1.5 * ROUNDS as f64, "{cores} cores: {sends} sends");
    }
}

/// Returns the keys that the client can read while `core` is paused. There are none if its connection is on that core.
async fn keys_served_without(node: &TestNode, client: &mut Client, core: usize) -> Vec<&'static str> {
    let mut served = Vec::new();
    for key in KEYS {
        node.world.set_paused_core(SERVER, Some(core));
        client.send(get(&format!("/get?key={key}")).as_bytes()).await;
        client.rt.sleep(DELIVERY).await;
        if client.receive() {
            served.push(key);
        }
        node.world.set_paused_core(SERVER, None);
        assert_eq!(client.read_response(Method::Get).await, format!("200 {key}"));
    }
    served
}

#[test]
fn a_held_answer_leaves_at_its_timer_if_the_other_core_is_stalled() {
    let node = node_with_two_cores(1);
    node.client(async |client: &mut Client| {
        for key in KEYS {
            assert_eq!(client.request(&put(key, key)).await, "200 OK");
        }
        let other_core = usize::from(keys_served_without(&node, client, 0).await.is_empty());
        let local_keys = keys_served_without(&node, client, other_core).await;
        let local = local_keys[0];
        let remote = KEYS.into_iter().find(|key| !local_keys.contains(key)).unwrap();

        node.world.set_paused_core(SERVER, Some(other_core));
        let sends_before = node.world.traffic(SERVER).sends;
        let gets = [local, remote].map(|key| get(&format!("/get?key={key}"))).concat();
        send_at_once(&node, client, &gets).await;
        client.rt.sleep(OUTPUT_HOLD_MAX / 2).await;
        assert_eq!(node.world.traffic(SERVER).sends, sends_before, "the first answer is held");
        client.rt.sleep(OUTPUT_HOLD_MAX).await;
        assert!(node.world.traffic(SERVER).sends > sends_before, "the timer ends the hold");
        assert_eq!(client.read_response(Method::Get).await, format!("200 {local}"));
        assert!(client.receive_for(DELIVERY).await.is_empty(), "the second answer waits for its core");

        node.world.set_paused_core(SERVER, None);
        assert_eq!(client.read_response(Method::Get).await, format!("200 {remote}"));
    });
    assert!(node.stop(Duration::from_secs(3)));
}
