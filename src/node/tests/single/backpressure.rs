//! Tests of backpressure: clients that read slowly or not at all, and requests that exceed the memory or disk space.

use super::*;
use crate::base::bugs::Bug;
use crate::base::test_size::seeds;
use crate::base::{bugs, checksummed};
use crate::node::tests::client::POLL_PAUSE_MIN;

#[test]
fn a_client_that_does_not_read_is_paused_and_later_gets_all_responses() {
    for seed in seeds(8) {
        let node = TestNode::new(seed, 2, 2);
        let value = "v".repeat(100_000);
        node.client(async |client: &mut Client| {
            assert_eq!(client.request(&put("big", &value)).await, "200 OK");
            let count = 100;
            let mut sent = 0;
            let request = get("/get?key=big");
            // Send without reading, for at most half of the write timeout, even if the server stops accepting bytes.
            let all = request.repeat(count);
            let until = client.rt.now() + WRITE_TIMEOUT / 2;
            while client.rt.now() < until && sent < all.len() {
                if let Ok(taken) = client.net.write(client.token, &all.as_bytes()[sent..]) {
                    sent += taken;
                }
                client.rt.sleep(Duration::from_millis(50)).await;
            }
            client.send(&all.as_bytes()[sent..]).await;
            for n in 0..count {
                let response = client.read_response(Method::Get).await;
                assert_eq!(response.len(), value.len() + 4, "SEED={seed}: answer {n}");
            }
        });
    }
}

/// A client that sends requests without reading makes the node hold a bounded amount of memory, whichever core owns the
/// values.
#[test]
fn pipelined_reads_of_large_values_use_bounded_memory() {
    let value = "v".repeat(OUTPUT_BYTES_HIGH);
    for seed in seeds(4) {
        let node = TestNode::new(seed, 2, 2);
        let server = node.server();
        let held = node.client(async |client: &mut Client| {
            for key in ["a", "b", "c", "d"] {
                assert_eq!(client.request(&put(key, &value)).await, "200 OK");
            }
            let mut other = Client::connect(&client.rt, server, seed);
            let all = ["a", "b", "c", "d"].map(|key| get(&format!("/get?key={key}")));
            client.send(all.concat().repeat(32).as_bytes()).await;
            client.rt.sleep(Duration::from_secs(1)).await;
            let metrics = other.request(&get("/metrics")).await;
            let (_, held) = metrics.split_once("\"held_bytes\":").expect("a gauge");
            let (held, _) = held.split_once(',').expect("more gauges");
            held.parse::<usize>().expect("a number")
        });
        // The bound covers unsent output, and the reads that were admitted before the first response revealed the size
        // of the values.
        let bound = (2 + OUTPUT_BYTES_HIGH / READ_BYTES_GUESS) * value.len();
        assert!(held > value.len() / 2 && held <= bound, "SEED={seed}: {held} of {bound}");
    }
}

#[test]
fn a_client_that_never_reads_is_disconnected_at_the_write_timeout() {
    let node = TestNode::new(3, 1, 1);
    let value = "v".repeat(4 * OUTPUT_BYTES_HIGH);
    let received_bytes = node.client(async |client: &mut Client| {
        assert_eq!(client.request(&put("big", &value)).await, "200 OK");
        client.send(get("/get?key=big").as_bytes()).await;
        client.rt.sleep(WRITE_TIMEOUT + Duration::from_secs(5)).await;
        client.until_closed().await;
        client.input.len()
    });
    assert!(received_bytes < value.len(), "cut in the middle, not after everything");
    let log = node.log.borrow();
    assert!(log.iter().any(|line| line.contains("has read nothing of its answer for 30 s")), "{log:?}");
}

#[test]
fn a_client_that_reads_too_slowly_to_make_its_socket_writable_gets_everything() {
    const ROWS: usize = 300;
    let node = TestNode::new(3, 2, 2);
    let value = "v".repeat(10_000);
    node.assert_pipelined(&(0..ROWS).map(|n| (put(&format!("row{n}"), &value), "200 OK")).collect::<Vec<_>>());
    for (target, end) in [("/scan", "\r\n0\r\n\r\n"), ("/watch?prefix=row", r#""state":"end""#)] {
        let received = node.client(async |client: &mut Client| {
            client.send(get(target).as_bytes()).await;
            for _ in 0..20 {
                client.rt.sleep(WRITE_TIMEOUT / 2).await;
                let mut piece = [0; 1000];
                let read = client.net.read(client.token, &mut piece).unwrap();
                client.input.extend_from_slice(&piece[..read]);
            }
            String::from_utf8(client.receive_for(WRITE_TIMEOUT).await).unwrap()
        });
        assert_eq!(received.matches("\"row").count(), ROWS, "{target}");
        assert_eq!(received.matches(end).count(), 1, "{target}");
    }
    assert!(node.stop(Duration::from_secs(3)));
}

#[test]
fn the_download_of_a_backup_outlasts_the_write_timeout() {
    let node = TestNode::new(3, 1, 1);
    node.world.disk(SERVER).write("/data/NODE".as_ref(), &checksummed::encode(&serde_json::json!({"format": 1})));
    let mut rng = fastrand::Rng::with_seed(1);
    let value: String = (0..4 * OUTPUT_BYTES_HIGH).map(|_| rng.alphanumeric()).collect();
    node.client(async |client: &mut Client| {
        assert_eq!(client.request(&put("big", &value)).await, "200 OK");
        assert!(client.request(&post("/backup?name=b", "")).await.starts_with("200"));
        client.send(b"GET /backup?name=b HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await;
        client.rt.sleep(2 * WRITE_TIMEOUT).await;
        client.until_closed().await;
        assert!(client.input.ends_with(b"\0\r\n0\r\n\r\n"), "it ends after {} bytes", client.input.len());
    });
}

#[test]
fn large_scans_stream_and_survive_slow_readers() {
    for seed in seeds(6) {
        let node = TestNode::new(seed, 2, 3);
        let value = "v".repeat(10_000);
        node.client(async |client: &mut Client| {
            for batch in 0..6 {
                let items: Vec<String> =
                    (0..50).map(|n| format!("{{\"key\":\"k{:03}\",\"value\":\"{value}\"}}", batch * 50 + n)).collect();
                let body = format!("{{\"items\":[{}]}}", items.join(","));
                assert_eq!(client.request(&post("/batch", &body)).await, "200 Batch Processed");
            }
            client.send(get("/scan").as_bytes()).await;
            client.send(get("/get?key=none").as_bytes()).await;
            client.rt.sleep(Duration::from_secs(5)).await;
            let response = client.read_response(Method::Get).await;
            let body = response.strip_prefix("200 ").expect("200");
            let rows: std::collections::BTreeMap<String, String> = serde_json::from_str(body).expect("complete JSON");
            assert_eq!(rows.len(), 300, "SEED={seed}");
            assert!(rows.values().all(|got| *got == value), "SEED={seed}");
            assert_eq!(client.read_response(Method::Get).await, "404 Not Found\n");
            // The pages of a scan with a limit end at about 1 MB, and each gives the start key of the next.
            let mut start = String::new();
            let mut rows = Vec::new();
            loop {
                let page = client.request(&get(&format!("/scan?limit=250&start={start}"))).await;
                assert!(page.len() < 1_100_000, "SEED={seed}: {} bytes", page.len());
                let page = page.strip_prefix("200 ").expect("200");
                let page: std::collections::BTreeMap<String, String> =
                    serde_json::from_str(page).expect("complete JSON");
                rows.extend(page.into_keys());
                match client.next.take() {
                    Some(next) => start = next,
                    None => break,
                }
            }
            assert_eq!(rows.len(), 300, "SEED={seed}");
            assert!(rows.is_sorted(), "SEED={seed}");
            client.send(b"HEAD /scan HTTP/1.1\r\nHost: h\r\n\r\n").await;
            assert_eq!(client.read_response(Method::Head).await, "200 ", "SEED={seed}");
            assert_eq!(client.request(&get("/get?key=none")).await, "404 Not Found\n");
        });
        assert!(node.stop(Duration::from_secs(3)), "SEED={seed}");
    }
}

/// Sends twelve concurrent puts of 1 MiB to a node with little memory. Returns how many are rejected.
fn rejected_concurrent_puts(seed: u64) -> usize {
    let node = TestNode::new(seed, 1, 1);
    node.world.widen_sockets();
    let cores = node.world.boot(SERVER, 1);
    cores[0].memory_pool().resize(8 << 20);
    let announced = start(cores, || config(1), &node.log, &node.core_results);
    until_announced(&node.world, &announced);
    let server = node.server();
    node.client(async |client: &mut Client| {
        let request = put("big", &"v".repeat(1 << 20));
        let request = request.as_bytes();
        let connect = |n| (Client::connect(&client.rt, server, n), 0);
        let mut others: Vec<(Client, usize)> = (0..12).map(connect).collect();
        while others.iter().any(|(_, sent)| *sent < request.len()) {
            for (other, sent) in &mut others {
                let taken = other.net.write(other.token, &request[*sent..]);
                *sent += taken.unwrap_or(0);
            }
            client.rt.sleep(POLL_PAUSE_MIN).await;
        }
        let mut refused = 0;
        for (mut other, _) in others {
            refused += usize::from(other.read_response(Method::Post).await != "200 OK");
        }
        refused
    })
}

#[test]
fn a_value_in_a_blob_file_is_read_only_once_there_is_memory_for_it() {
    let node = TestNode::new(1, 1, 1);
    node.world.widen_sockets();
    let cores = node.world.boot(SERVER, 1);
    let core = cores[0].clone();
    core.memory_pool().resize(8 << 20);
    let announced = start(cores, || config(1), &node.log, &node.core_results);
    until_announced(&node.world, &announced);
    let value = "v".repeat(1 << 20);
    let disk = node.world.disk(SERVER);
    node.client(async |client: &mut Client| {
        assert_eq!(client.request(&put("big", &value)).await, "200 OK");
        client.rt.sleep(Duration::from_secs(2)).await;
        let taken = core.memory_pool().take(7 << 20).expect("the node is idle");
        let reads = || disk.log().into_iter().filter(|op| *op == crate::rt::sim::disk::Op::Read).count();
        let before = reads();
        client.send(get("/get?key=big").as_bytes()).await;
        client.rt.sleep(Duration::from_millis(500)).await;
        assert_eq!(reads(), before, "the flush has cached the block, and the blob is not read");
        drop(taken);
        assert!(client.read_response(Method::Get).await == format!("200 {value}"));
    });
}

#[test]
fn large_requests_wait_for_memory_instead_of_being_refused() {
    for seed in seeds(4) {
        assert_eq!(rejected_concurrent_puts(seed), 0, "SEED={seed}");
    }
    bugs::inject(Some(Bug::BodyUncounted));
    assert!(rejected_concurrent_puts(0) > 0);
    bugs::inject(None);
}

#[test]
fn a_disk_full_error_states_the_remaining_space() {
    let node = TestNode::new(5, 1, 1);
    let disk = node.world.disk(SERVER);
    let used: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
    disk.set_capacity(used + (20 << 20));
    let value = "v".repeat(1_000_000);
    let refused = node.client(async |client: &mut Client| {
        for at in 0..100 {
            let response = client.request(&put(&format!("k{at}"), &value)).await;
            if response != "200 OK" {
                return response;
            }
        }
        "never".to_owned()
    });
    let left = refused
        .strip_prefix("507 the disk has no room for writes: the ")
        .and_then(|rest| rest.split_once(" MiB that are left are kept for deletions"));
    let (mib, _) = left.expect(&refused);
    assert!((1..20).contains(&mib.parse().expect("a number")), "{mib}");
}

#[test]
fn a_413_names_the_limit_of_its_route() {
    use crate::base::limits::{MGET_BODY_BYTES_MAX, VALUE_BYTES_MAX};
    let node = TestNode::new(1, 1, 1);
    for (line, limit) in [("PUT /kv/a", VALUE_BYTES_MAX), ("POST /mget", MGET_BODY_BYTES_MAX)] {
        let length = limit + 1;
        for (field, body) in [
            (format!("Content-Length: {length}"), String::new()),
            ("Transfer-Encoding: chunked".into(), format!("{length:x}\r\n")),
        ] {
            let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\n{field}\r\n\r\n");
            let response = node.client(async |client: &mut Client| {
                client.send(head.as_bytes()).await;
                node.client.sleep(Duration::from_millis(100)).await;
                client.request(&body).await
            });
            let want = format!("413 close body too large: this endpoint takes up to {limit} bytes\n");
            assert_eq!(response, want, "{head}");
        }
    }
}
