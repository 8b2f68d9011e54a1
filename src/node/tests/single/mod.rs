//! Tests of a single node in a simulated world, and their fixture. The node has several cores and a disk. Its clients
//! send raw bytes over a slow network that fragments them.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use super::boot::{CoreResults, Log, PORT, SERVER, config, init_disk, start, until_announced};
use super::client::{Client, by, get, post, put, put_all, with_client};
use crate::base::limits::{
    HEAD_TIMEOUT, IDLE_TIMEOUT, OUTPUT_BYTES_HIGH, READ_BYTES_GUESS, SHUTDOWN_GRACE, WRITE_TIMEOUT,
};
use crate::base::test_size::seeds;
use crate::http::Method;
use crate::node::shared::error::NodeError;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::rt::sim::disk::Fault;

mod backpressure;
mod backup;
mod balance;
mod binary_values;
mod connection_close;
mod corruption;
mod cross_core;
mod held_reads;
mod listing;
mod memory;
mod mget;
mod multi_key;
mod prefix_delete;
mod prefix_tokens;
mod reserved_keys;
mod scheduling;
mod tfstate;
mod txn_api;

const CLIENT: u16 = 2;

/// A running node under test, and a simulated host for its clients.
struct TestNode {
    world: World,
    client: Rt,
    core_results: CoreResults,
    log: Log,
    cores: Cell<usize>,
}

impl TestNode {
    /// Boots the node, and waits until it announces that it has started.
    fn new(seed: u64, cores: usize, shards: u16) -> TestNode {
        let world = World::new(seed);
        let client = world.boot(CLIENT, 1).remove(0);
        let node = TestNode { world, client, core_results: Rc::default(), log: Rc::default(), cores: Cell::new(cores) };
        init_disk(&node.world, SERVER, shards);
        node.boot(shards);
        node
    }

    fn boot(&self, shards: u16) {
        let cores = self.world.boot(SERVER, self.cores.get());
        let announced = start(cores, || config(shards), &self.log, &self.core_results);
        until_announced(&self.world, &announced);
    }

    fn server(&self) -> SocketAddr {
        SocketAddr::new(World::ip(SERVER), PORT)
    }

    /// Runs `body` to completion on a new connection to the node.
    fn client<T>(&self, body: impl AsyncFnOnce(&mut Client) -> T) -> T {
        with_client(&self.world, &self.client, self.server(), body)
    }

    /// Pipelines the requests on one connection, and asserts that each response begins with the text beside it.
    fn assert_pipelined(&self, cases: &[(String, &str)]) {
        self.client(async |client: &mut Client| {
            let all: String = cases.iter().map(|(request, _)| &**request).collect();
            client.send(all.as_bytes()).await;
            for (request, want) in cases {
                let response = client.read_response(Method::Get).await;
                let seed = client.seed;
                assert!(response.starts_with(want), "SEED={seed}: {request:.200}: {response:.300}");
            }
        });
    }

    /// Requests a graceful shutdown, and waits for `timeout`. Returns true if every core has returned `Ok` and nothing
    /// was logged.
    fn stop(&self, timeout: Duration) -> bool {
        self.world.stop(SERVER);
        self.world.run_for(timeout);
        let core_results = self.core_results.borrow();
        let is_log_empty = self.log.borrow().is_empty();
        is_log_empty && core_results.len() == self.cores.get() && core_results.iter().all(Result::is_ok)
    }
}

#[test]
fn the_readme_examples_work() {
    for seed in seeds(30) {
        let node = TestNode::new(seed, 1 + seed as usize % 3, 1 + seed as u16 % 5);
        node.client(async |client: &mut Client| {
            let batch = "{\"items\":[{\"key\":\"product:101\",\"value\":\"Laptop\"},\
                {\"key\":\"product:103\",\"value\":\"Keyboard\"},{\"key\":\"product:102\",\"value\":\"x\"},\
                {\"key\":\"product:102\",\"value\":\"Mouse\"}]}";
            for (request, want) in [
                (put("user:1001", "Alice Smith"), "200 OK"),
                (get("/get?key=user:1001"), "200 Alice Smith"),
                (get("/get?key=nobody"), "404 Not Found\n"),
                (post("/batch", batch), "200 Batch Processed"),
                (
                    get("/scan?start=product:101&end=product:199"),
                    "200 {\"product:101\":\"Laptop\",\"product:102\":\"Mouse\",\"product:103\":\"Keyboard\"}\n",
                ),
                (get("/scan?start=b&end=a"), "200 {}\n"),
                (get("/scan?start=product:102&limit=1"), "200 {\"product:102\":\"Mouse\"}\n"),
                (post("/delete?key=user:1001", ""), "200 Deleted"),
                (get("/get?key=user:1001"), "404 Not Found\n"),
                (post("/batch", "{\"items\":[]}"), "200 Batch Processed"),
                (get("/health"), concat!("200 {\"status\":\"ok\",\"version\":\"", env!("CARGO_PKG_VERSION"), "\"}\n")),
                ("HEAD /get?key=product:101 HTTP/1.1\r\nHost: h\r\n\r\n".to_owned(), "200 "),
                (put("", "x"), "400 key must be a non-empty string\n"),
            ] {
                assert_eq!(client.request(&request).await, want, "SEED={seed}: {request}");
            }
            let metrics = client.request(&get("/metrics")).await;
            let want = "200 {\"writes\":1,\"reads\":4,\"batches\":2,\"scans\":3,\"deletes\":1,\"errors\":0,";
            assert!(metrics.starts_with(want), "SEED={seed}: {metrics}");
        });
        assert!(node.stop(Duration::from_secs(3)), "SEED={seed}");
    }
}

/// A standalone node may have been restored from a backup. It must not return an older version than the one that
/// `X-KV-After` requires.
#[test]
fn a_read_that_requires_a_newer_version_fails() {
    let node = TestNode::new(1, 2, 3);
    let after = |key: &str, version: &str| {
        format!("GET /get?key={key} HTTP/1.1\r\nHost: node\r\nX-KV-After: {version}\r\n\r\n")
    };
    node.client(async |client: &mut Client| {
        for key in ["a", "b", "c", "d", "e", "f"] {
            assert_eq!(client.request(&put(key, "1")).await, "200 OK");
            let past = after(key, "0000000000010000.00000000");
            assert_eq!(client.request(&past).await, "200 1", "{key}");
            let future = after(key, "7fffffffffff0000.00000000");
            assert!(client.request(&future).await.starts_with("504 "), "{key}");
            let future = after("none", "7fffffffffff0000.00000000");
            assert_eq!(client.request(&future).await, "404 Not Found\n");
        }
    });
    assert!(node.stop(Duration::from_secs(3)));
}

/// Random requests are pipelined, and fragmented at arbitrary points. Their responses must arrive in order, and every
/// read must see the writes that precede it.
#[test]
fn pipelined_requests_are_answered_in_order_and_reads_see_earlier_writes() {
    for seed in seeds(60) {
        let node = TestNode::new(seed, 2, 3);
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut model = std::collections::BTreeMap::new();
        let mut requests = Vec::new();
        let mut wants = Vec::new();
        for n in 0..300 {
            let key = format!("k{}", rng.u8(..12));
            match rng.u8(..10) {
                0..4 => {
                    requests.push(put(&key, &n.to_string()));
                    wants.push("200 OK".to_owned());
                    model.insert(key, n.to_string());
                }
                4 => {
                    requests.push(post(&format!("/delete?key={key}"), ""));
                    wants.push("200 Deleted".to_owned());
                    model.remove(&key);
                }
                5 => {
                    requests.push(get("/scan?start=k&end=l"));
                    let rows: Vec<_> = model.iter().map(|(key, value)| format!("{key:?}:{value:?}")).collect();
                    wants.push(format!("200 {{{}}}\n", rows.join(",")));
                }
                _ => {
                    requests.push(get(&format!("/get?key={key}")));
                    let value = model.get(&key);
                    wants.push(value.map_or("404 Not Found\n".into(), |value| format!("200 {value}")));
                }
            }
        }
        node.client(async |client: &mut Client| {
            client.send(requests.concat().as_bytes()).await;
            for (n, want) in wants.iter().enumerate() {
                let response = client.read_response(Method::Get).await;
                assert_eq!(&response, want, "SEED={seed} request {n}: {}", requests[n]);
            }
        });
        assert!(node.stop(Duration::from_secs(3)), "SEED={seed}");
    }
}

#[test]
fn requests_split_at_any_byte_get_the_same_responses() {
    let node = TestNode::new(5, 2, 2);
    let bytes = [put("a", "1"), get("/get?key=a"), get("/nowhere")].concat();
    for cut in 1..bytes.len() {
        node.client(async |client: &mut Client| {
            let (head, tail) = bytes.as_bytes().split_at(cut);
            client.send(head).await;
            client.rt.sleep(Duration::from_millis(40)).await;
            client.send(tail).await;
            assert_eq!(client.read_response(Method::Get).await, "200 OK", "cut at {cut}");
            assert_eq!(client.read_response(Method::Get).await, "200 1", "cut at {cut}");
            let last = client.read_response(Method::Get).await;
            assert!(last.starts_with("404 no such endpoint"), "cut at {cut}: {last}");
        });
    }
}

#[test]
fn bad_framing_gets_one_error_and_later_requests_are_ignored() {
    for seed in seeds(20) {
        let node = TestNode::new(seed, 2, 2);
        node.client(async |client: &mut Client| {
            let bytes = [
                put("a", "1"),
                "GET /get?key=a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n".into(),
                put("a", "2"),
            ]
            .concat();
            client.send(bytes.as_bytes()).await;
            assert_eq!(client.read_response(Method::Get).await, "200 OK", "SEED={seed}");
            let bad = client.read_response(Method::Get).await;
            assert!(bad.starts_with("400 close "), "SEED={seed}: {bad}");
            assert!(!client.until_closed().await, "SEED={seed}: a reset may discard the response");
            assert_eq!(client.input, b"", "SEED={seed}");
        });
        let after = node.client(async |client: &mut Client| client.request(&get("/get?key=a")).await);
        assert_eq!(after, "200 1", "SEED={seed}");
    }
}

#[test]
fn data_survives_a_restart_with_another_number_of_cores() {
    for seed in seeds(5) {
        let node = TestNode::new(seed, 2, 3);
        for (round, cores) in [1, 4, 2].into_iter().enumerate() {
            node.client(async |client: &mut Client| {
                for n in 0..20 {
                    let put = put(&format!("k{n:02}"), &format!("{round}"));
                    assert_eq!(client.request(&put).await, "200 OK", "SEED={seed}");
                }
            });
            assert!(node.stop(Duration::from_secs(3)), "SEED={seed} round {round}");
            node.cores.set(cores);
            node.boot(3);
            let rows: Vec<String> = (0..20).map(|n| format!("\"k{n:02}\":\"{round}\"")).collect();
            let want = format!("200 {{{}}}\n", rows.join(","));
            let scan = node.client(async |client: &mut Client| client.request(&get("/scan")).await);
            assert_eq!(scan, want, "SEED={seed} round {round}");
        }
    }
}

/// A WAL write fails. The client gets the outcome `unknown`, the failure is logged, and the node exits.
#[test]
fn a_wal_failure_stops_the_node_and_reports_an_unknown_outcome() {
    for seed in seeds(40) {
        let node = TestNode::new(seed, 2, 2);
        let response = node.client(async |client: &mut Client| {
            assert_eq!(client.request(&put("a", "1")).await, "200 OK", "SEED={seed}");
            // After this pause the WAL is sealed and its next segment is ready, so the next write is the first to hit
            // the fault.
            client.rt.sleep(Duration::from_secs(1)).await;
            let disk = node.world.disk(SERVER);
            disk.fail_from(disk.ops(), Fault::Io);
            client.request(&put("a", "2")).await
        });
        let outcomes = ["503 outcome: unknown;", "503 close outcome: unknown;"];
        let is_unknown = outcomes.iter().any(|text| response.starts_with(text));
        assert!(is_unknown, "SEED={seed}: {response}");
        node.world.run_for(Duration::from_secs(5));
        let core_results = node.core_results.borrow();
        assert_eq!(core_results.len(), 2, "SEED={seed}");
        let faults = core_results.iter().filter(|result| matches!(result, Err(NodeError::Log(_))));
        assert_eq!(faults.count(), 1, "SEED={seed}: {core_results:?}");
        let log = node.log.borrow();
        assert!(log.iter().any(|line| line.contains("WAL write")), "SEED={seed}: the failure is logged, {log:?}");
    }
}
