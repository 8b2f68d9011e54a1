//! Tests many clients with large requests against nodes with little memory: no request is rejected needlessly, and the
//! process stays within its memory limit.

use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::client::{Answer, Connection, request};
use crate::process::{Node, free_port, scratch};
use crate::three_nodes::wait_until;

/// The memory limit of the nodes. `PEAK_BYTES_MAX` is higher, because the program and the kernel need memory too.
const LIMIT: (&str, &str) = ("MEMORY_LIMIT", "192MB");
const PEAK_BYTES_MAX: u64 = 256 << 20;

const MB: usize = 1_000_000;

/// The most memory that the process has had so far.
fn peak_bytes(node: &Node) -> u64 {
    status_bytes(node, "VmHWM:")
}

fn status_bytes(node: &Node, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid()));
    let status = status.expect("the process runs");
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kilobytes = line.and_then(|line| line.trim().strip_suffix(" kB"));
    let kilobytes = kilobytes.and_then(|text| text.parse::<u64>().ok());
    kilobytes.expect("a number of kB") << 10
}

fn check_peak(node: &Node) {
    let peak = peak_bytes(node);
    assert!(peak < PEAK_BYTES_MAX, "{} MiB", peak >> 20);
}

/// Runs all clients concurrently. Each calls `send_request` `rounds` times, and every response must have status 200.
fn run_clients(
    ports: &[u16],
    clients: usize,
    rounds: usize,
    send_request: impl Fn(&mut Connection, usize) -> Answer + Sync,
) {
    thread::scope(|scope| {
        for client in 0..clients {
            let send_request = &send_request;
            let port = ports[client % ports.len()];
            scope.spawn(move || {
                let mut connection = Connection::open(port).expect("a running node accepts");
                for round in 0..rounds {
                    let answer = send_request(&mut connection, client * rounds + round);
                    assert_eq!(answer.status, 200, "client {client}: {:.200}", answer.text());
                }
            });
        }
    });
}

fn put(connection: &mut Connection, key: usize, value: &[u8]) -> Answer {
    put_with_query(connection, key, "", value)
}

fn put_with_query(connection: &mut Connection, key: usize, query: &str, value: &[u8]) -> Answer {
    // The node may close the connection of a rejected request. The response gives the reason.
    connection.send(&request(&format!("PUT /kv/k{key}{query}"), "", value)).unwrap_or_default();
    connection.answer().expect("an answer")
}

fn metric(node: &Node, name: &str) -> u64 {
    let metrics: serde_json::Value = serde_json::from_slice(&node.request("GET /metrics", "", "").body).expect("JSON");
    metrics[name].as_u64().expect("a number")
}

/// Writes more than the cache can hold. The values are too long to be compressed.
///
/// Each write waits for all replicas, because what is queued for a lagging one takes its memory from the cache.
fn fill_cache(node: &Node) {
    let value = vec![b'c'; MB];
    run_clients(&[node.port], 1, 150, |client, key| put_with_query(client, 1000 + key, "?consistency=all", &value));
    // Values enter the cache when their memtable is flushed.
    wait_until("cached", || {
        let bytes = metric(node, "memory_cache_bytes");
        if bytes > 32 << 20 { Ok(()) } else { Err(format!("{bytes} bytes")) }
    });
}

#[test]
fn after_a_restart_status_waits_until_reads_need_no_disk() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &[]);
    run_clients(&[node.port], 4, 25, |client, key| put(client, key, &vec![b'v'; 100 * key]));
    node.run("compact").exits(0);
    assert!(node.stop().success());

    let node = Node::start(dir.path(), &[], &[]);
    node.run("status -wait 2m").exits(0);
    run_clients(&[node.port], 4, 25, |client, key| client.get(&format!("/kv/k{key}")).expect("an answer"));
    assert!(metric(&node, "disk_warming_bytes") > 0 && metric(&node, "cache_hits") >= 100);
    assert_eq!(metric(&node, "cache_misses"), 0);
}

#[test]
#[ignore = "long run"]
fn values_of_a_megabyte_are_stored_and_read_in_little_memory() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[LIMIT], &[]);
    fill_cache(&node);
    let value = vec![b'v'; MB];
    run_clients(&[node.port], 16, 20, |client, key| put(client, key, &value));
    check_peak(&node);
    run_clients(&[node.port], 16, 20, |client, key| {
        let answer = client.get(&format!("/kv/k{key}")).expect("an answer");
        assert_eq!(answer.body.len(), MB);
        answer
    });
    check_peak(&node);
    assert!(node.stop().success());
}

#[test]
#[ignore = "long run"]
fn the_cache_leaves_room_for_many_shards() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[("MEMORY_LIMIT", "128MB")], &["-cores", "1", "-shards", "32"]);
    let load = "bench -workload get -load -keys 200000 -value-size 1000 -n 200000";
    node.run(&format!("{load} localhost:{}", node.port)).exits(0);
    assert!(metric(&node, "memory_cache_bytes") > 32 << 20);
    // This leaves out the pages of the program, whose size depends on the build.
    let bytes = status_bytes(&node, "RssAnon:");
    assert!(bytes < 128 << 20, "{} MiB", bytes >> 20);
}

#[test]
#[ignore = "long run"]
fn large_batches_queue_for_the_memory_budget() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[LIMIT], &[]);
    fill_cache(&node);
    let value = "v".repeat(100_000);
    let items: Vec<String> = (0..180).map(|n| format!(r#"{{"key":"k{n}","value":"{value}"}}"#)).collect();
    let body = format!(r#"{{"items":[{}]}}"#, items.join(","));
    run_clients(&[node.port], 8, 3, |client, _| client.post("/batch", body.as_bytes()).expect("an answer"));
    check_peak(&node);
}

#[test]
#[ignore = "long run"]
fn a_start_with_a_log_longer_than_memory_works() {
    let dir = scratch();
    let large_memtable = ("MEMTABLE_SIZE", "1GB");
    let node = Node::start(dir.path(), &[large_memtable, ("MEMORY_LIMIT", "16GB")], &[]);
    let value = vec![b'v'; MB];
    run_clients(&[node.port], 8, 38, |client, key| put(client, key, &value));
    assert!(peak_bytes(&node) > PEAK_BYTES_MAX, "all of it is in memory");
    node.kill();
    let node = Node::start(dir.path(), &[LIMIT], &[]);
    check_peak(&node);
    let mut client = node.connect();
    for key in [0, 303] {
        let answer = client.get(&format!("/kv/k{key}")).expect("an answer");
        assert_eq!((answer.status, answer.body.len()), (200, MB));
    }
}

/// Stalled uploads keep their share of the memory budget. Other large requests wait for it, and small requests need
/// none.
#[test]
#[ignore = "long run"]
fn stalled_uploads_block_only_large_requests() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[LIMIT], &[]);
    fill_cache(&node);
    let part = vec![b'v'; 7 << 20];
    thread::scope(|scope| {
        let uploads: Vec<_> = (0..72)
            .map(|key| {
                let node = &node;
                let part = &part;
                scope.spawn(move || {
                    let timeout = Duration::from_secs(20);
                    let mut client = Connection::with_timeout(node.port, timeout).expect("it accepts");
                    let length = 8 << 20;
                    let head =
                        format!("PUT /kv/k{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n");
                    client.send(head.as_bytes()).expect("it takes a head");
                    // The node closes the connection of a rejected client that goes on sending.
                    client.send(part).unwrap_or_default();
                    client.answer().ok()
                })
            })
            .collect();
        let mut small = node.connect();
        for n in 0..100 {
            let answer = small.put(&format!("small{n}"), "v").expect("an answer");
            assert_eq!(answer.status, 200);
        }
        let refused = uploads.into_iter().filter_map(|thread| thread.join().expect("no panic"));
        let refused: Vec<_> = refused.collect();
        assert!(refused.len() > 60, "{} of 72", refused.len());
        for answer in refused {
            assert_eq!((answer.status, answer.field("retry-after")), (503, Some("1")));
        }
    });
    check_peak(&node);
}

/// Starts the member on this port.
fn member(dir: &Path, port: u16, peers: &str) -> Node {
    std::fs::create_dir_all(dir).expect("the scratch directory is writable");
    // At the level `one`, clients do not wait for the peers, so most requests to them are outstanding.
    let flags = ["-peers", peers, "-cores", "1", "-consistency", "one"];
    // This is about memory: all members share one disk here, which may take its time.
    let long_timeout = ("NETWORK_TIMEOUT", "60s");
    Node::try_start(dir, port, &[LIMIT, long_timeout], &flags).unwrap_or_else(|text| panic!("{text}"))
}

#[test]
#[ignore = "long run"]
fn a_hung_member_costs_its_peers_bounded_memory() {
    let dir = scratch();
    let ports = [free_port(), free_port(), free_port()];
    let peers = ports.map(|port| format!("localhost:{port}")).join(",");
    let nodes: Vec<Node> = thread::scope(|scope| {
        let start = |port: u16| {
            let dir = dir.path().join(port.to_string());
            let peers = &peers;
            scope.spawn(move || member(&dir, port, peers))
        };
        let starting = ports.map(start);
        starting.map(|thread| thread.join().expect("it starts")).into()
    });
    fill_cache(&nodes[0]);
    nodes[2].signal("STOP");
    let value = vec![b'v'; MB];
    run_clients(&ports[..2], 16, 12, |client, key| put(client, key, &value));
    check_peak(&nodes[0]);
    check_peak(&nodes[1]);
    nodes[2].signal("CONT");
}
