//! Tests that a node which shuts down, restarts, hangs or is overloaded does not make requests to the other nodes fail.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::{A, B, C, SETTLE_TIME, TestCluster, address, ip_of, put_with, with_majorities};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::SHUTDOWN_DRAIN_PERIOD;
use crate::base::test_size::{seeds, sized};
use crate::http::Method;
use crate::node::tests::client::{Client, get, post, put};
use crate::rt::Rt;
use crate::rt::net::{Event, Net};
use crate::store::format::Owner;
use crate::store::offline::reshard::{NewShard, OldShards};
use crate::store::offline::{Layout, ShardFiles};

/// During shutdown, a core without clients must still forward to peers the last request of another core's client.
#[test]
fn the_last_request_before_shutdown_reaches_all_replicas_from_every_core() {
    for seed in (1..=sized(1, 11)).step_by(2) {
        let cluster = TestCluster::running(seed);
        assert_eq!(cluster.setup(A).cores, 2);
        let items: Vec<String> = (0..20).map(|n| format!("{{\"key\":\"k{n}\",\"value\":\"v\"}}")).collect();
        let body = format!("{{\"items\":[{}]}}", items.join(","));
        let request = post(&format!("/batch?w={}", cluster.replication_factor), &body);
        let (most, last) = request.split_at(request.len() - 1);
        let rt = cluster.client.clone();
        let most = most.to_owned();
        let mut client = cluster.world.run(&cluster.client, async move {
            let mut client = Client::connect(&rt, address(A), seed);
            // A response proves that the connection has been accepted.
            client.request(&get("/health")).await;
            client.send(most.as_bytes()).await;
            client
        });
        cluster.world.run_for(Duration::from_millis(100));
        cluster.world.stop(ip_of(A));
        cluster.world.run_for(Duration::from_secs(1));
        assert_eq!(cluster.setup(A).core_results.borrow().len(), 0, "SEED={seed}: it waits");
        let response = cluster.world.run(&cluster.client, async move { client.request(last).await });
        assert_eq!(response, "200 close Batch Processed", "SEED={seed}");
        cluster.world.run_for(Duration::from_secs(3));
        assert_eq!(cluster.setup(A).core_results.borrow().len(), 2, "SEED={seed}");
        cluster.world.kill(ip_of(A));
        for n in 0..20 {
            let got = cluster.request(B, &get(&format!("/get?r=2&key=k{n}")));
            assert_eq!(got, "200 v", "SEED={seed} k{n}");
        }
    }
}

#[test]
fn a_client_that_connects_at_the_last_moment_is_answered() {
    let cluster = TestCluster::running(0);
    cluster.world.end_stalls();
    let connect = || Client::connect(&cluster.client, address(A), 0);
    // This connection makes the node go on accepting for the whole period.
    let _earlier = connect();
    cluster.world.run_for(Duration::from_millis(100));
    cluster.world.stop(ip_of(A));
    cluster.world.run_for(SHUTDOWN_DRAIN_PERIOD - Duration::from_millis(50));
    let mut client = connect();
    cluster.world.run_for(Duration::from_millis(100));
    assert_eq!(cluster.world.run(&cluster.client, client.request(&put("k", "v"))), "200 close OK");
}

/// Dirty slices are persisted periodically, and once more at shutdown.
#[test]
fn slices_marked_dirty_just_before_shutdown_are_persisted() {
    for seed in seeds(6) {
        let cluster = TestCluster::running(seed);
        assert_eq!(cluster.request(A, &put("k", "1")), "200 OK", "SEED={seed}");
        cluster.wipe(B, 201);
        cluster.boot(B);
        cluster.wait_for_health(A, "{\"name\":\"b:1\",\"state\":\"mismatch\"}");
        assert_eq!(cluster.request(A, &put("k", "2")), "200 OK", "SEED={seed}");
        cluster.stop(A);
        cluster.boot(A);
        assert_eq!(cluster.metric(A, "dirty_slices"), 1, "SEED={seed}");
    }
}

/// The clock bound is persisted only after the peers have responded. A write before that could get the same version as
/// one of an earlier run.
#[test]
fn a_node_that_stops_before_reaching_its_peers_writes_nothing() {
    let cluster = with_majorities(1);
    cluster.launch(A);
    assert!(cluster.request_when_listening(A, &get("/health")).contains("joining"));
    let response = cluster.world.run(&cluster.client, async {
        let mut client = Client::connect(&cluster.client, address(A), 1);
        client.send(put("k", "v").as_bytes()).await;
        client.rt.sleep(Duration::from_millis(100)).await;
        cluster.world.stop(ip_of(A));
        client.read_response(Method::Get).await
    });
    assert_eq!(response, "503 close the node is stopping; nothing was done\n");
}

/// Responds to each request as an overloaded node does, and counts the requests.
async fn refuse_all(rt: Rt, mut net: Net, refused: Rc<Cell<usize>>) {
    const ANSWER: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 11\r\n\r\noverloaded\n";
    let mut events = Vec::new();
    loop {
        net.poll(&mut events).expect("poll");
        for event in events.drain(..) {
            match event {
                Event::Accept => drop(net.accept().expect("accept")),
                Event::Ready { token, .. } => match net.read(token, &mut [0; 4096]) {
                    Ok(1..) => {
                        let mut rest = ANSWER;
                        while let Ok(sent @ 1..) = net.write(token, rest) {
                            rest = &rest[sent..];
                        }
                        refused.update(|count| count + 1);
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Ok(_) | Err(_) => net.close(token),
                },
            }
        }
        rt.sleep(Duration::from_millis(1)).await;
    }
}

/// An overloaded member has not validated the handshake. The writes that it misses are stored as hints, and `/health`
/// reports no mismatch of settings.
#[test]
fn an_overloaded_member_counts_as_down_and_not_as_mismatched() {
    for seed in seeds(4) {
        let cluster = TestCluster::running(seed);
        let full = cluster.world.boot(ip_of(C), 1).remove(0);
        let net = full.net(&[address(C)]).expect("listen");
        let refused = Rc::default();
        full.spawn(refuse_all(full.clone(), net, Rc::clone(&refused)));
        cluster.boot(A);
        cluster.boot(B);
        cluster.world.run_for(SETTLE_TIME);
        assert!(refused.get() > 10, "SEED={seed}: {}", refused.get());
        cluster.wait_for_health(A, "{\"name\":\"c:1\",\"state\":\"down\"}");
        assert_eq!(cluster.request(A, &put("k", "v")), "200 OK", "SEED={seed}");
        cluster.world.run_for(Duration::from_secs(3));
        let kept = ["hints_kept", "dirty_slices"].map(|name| cluster.metric(A, name));
        assert_eq!(kept, [1, 0], "SEED={seed}");
    }
}

/// Kubernetes restarts the next node as soon as the previous one is ready. With W = R = 2 of three nodes, both running
/// nodes are needed, so a node must be usable once it reports that it is ready.
#[test]
#[ignore = "long run"]
fn a_rolling_restart_gated_on_ready_fails_no_request_to_running_nodes() {
    for seed in seeds(8) {
        let cluster = with_majorities(seed).started();
        let mut requests_sent = 0;
        let mut serve = |cluster: &TestCluster, down: u16| {
            for node in [A, B, C].into_iter().filter(|node| *node != down) {
                requests_sent += 1;
                let value = requests_sent.to_string();
                let response = cluster.request(node, &put("k", &value));
                assert_eq!(response, "200 OK", "SEED={seed} node {node} while {down} is away");
                let response = cluster.request(node, &get("/get?key=k"));
                assert_eq!(response, format!("200 {value}"), "SEED={seed} node {node}");
            }
        };
        for node in [A, B, C] {
            cluster.world.stop(ip_of(node));
            for _ in 0..100 {
                cluster.world.run_for(Duration::from_millis(30));
                serve(&cluster, node);
            }
            cluster.world.kill(ip_of(node));
            cluster.launch(node);
            while !cluster.request(node, &get("/ready")).starts_with("200") {
                serve(&cluster, node);
            }
        }
    }
}

/// All three nodes have started only seconds ago. A load balancer must still have two of them.
#[test]
fn a_node_stays_ready_while_another_restarts() {
    for seed in seeds(4) {
        let cluster = with_majorities(seed).started();
        let is_ready = |node| cluster.request(node, &get("/ready")).starts_with("200");
        while !(is_ready(B) && is_ready(C)) {
            cluster.world.run_for(Duration::from_millis(50));
        }
        cluster.world.kill(ip_of(A));
        cluster.world.run_for(Duration::from_millis(500));
        cluster.launch(A);
        for _ in 0..60 {
            assert!(is_ready(B) && is_ready(C), "SEED={seed}");
            cluster.world.run_for(Duration::from_millis(50));
        }
    }
}

/// The failure detectors of the other nodes take longer to trust a member that fails repeatedly.
#[test]
fn a_node_that_was_restarted_several_times_is_used_once_it_is_ready() {
    for seed in seeds(4) {
        let cluster = with_majorities(seed).started();
        for _ in 0..3 {
            cluster.world.kill(ip_of(A));
            cluster.world.run_for(Duration::from_secs(1));
            cluster.launch(A);
            while !cluster.request(A, &get("/ready")).starts_with("200") {
                cluster.world.run_for(Duration::from_millis(50));
            }
        }
        cluster.world.kill(ip_of(B));
        cluster.world.run_for(Duration::from_millis(100));
        assert_eq!(cluster.request(C, &put("k", "v")), "200 OK", "SEED={seed}");
    }
}

/// B forwards the conditional writes to the proposer of each key. A shuts down while some of them are in flight.
#[test]
#[ignore = "long run"]
fn conditional_writes_through_other_nodes_succeed_during_a_shutdown() {
    for seed in seeds(60) {
        let cluster = with_majorities(seed).started();
        let responses = Rc::new(RefCell::new(Vec::new()));
        for writer in 0..8 {
            let rt = cluster.client.clone();
            let responses = responses.clone();
            cluster.client.spawn(async move {
                let mut client = Client::connect(&rt, address(B), seed);
                for n in 0..12 {
                    let request = put_with("if=absent", &format!("k{writer}.{n}"), "v");
                    let response = client.request(&request).await;
                    responses.borrow_mut().push(response);
                }
            });
        }
        while responses.borrow().len() < 24 {
            cluster.world.run_for(Duration::from_millis(1));
        }
        cluster.stop(A);
        let mut responses = responses.take();
        assert_eq!(responses.len(), 96, "SEED={seed}");
        responses.dedup();
        assert_eq!(responses, ["200 OK"], "SEED={seed}");
    }
}

#[test]
fn a_hung_peer_delays_shutdown_only_briefly() {
    let cluster = TestCluster::running(1);
    cluster.world.pause(ip_of(B));
    cluster.world.stop(ip_of(A));
    cluster.world.run_for(Duration::from_secs(1));
    assert_eq!(cluster.setup(A).core_results.borrow().len(), cluster.setup(A).cores);
}

/// Writes rows of 2 KB to all replicas, enough for many scan pages in each shard.
fn fill(cluster: &TestCluster, rows: usize) {
    let value = "v".repeat(2_000);
    for first in (0..rows).step_by(50) {
        let items: Vec<String> =
            (first..first + 50).map(|n| format!("{{\"key\":\"k{n:04}\",\"value\":\"{value}\"}}")).collect();
        let body = format!("{{\"items\":[{}]}}", items.join(","));
        let stored = cluster.request(A, &post(&format!("/batch?w={}", cluster.replication_factor), &body));
        assert_eq!(stored, "200 Batch Processed", "{}", cluster.seed());
    }
}

/// Sends a scan of all rows, without reading the response. With odd seeds, the scan runs in reverse.
async fn begin_scan(cluster: &TestCluster) -> Client {
    let mut client = Client::connect(&cluster.client, address(A), cluster.world.seed());
    let target = format!("/scan?reverse={}", cluster.world.seed() % 2 == 1);
    client.send(get(&target).as_bytes()).await;
    client
}

/// Reads the response to a scan, and asserts that it has `rows` rows.
fn end_scan(cluster: &TestCluster, mut client: Client, rows: usize) {
    let response = cluster.world.run(&cluster.client, async move { client.read_response(Method::Get).await });
    let seed = cluster.seed();
    let body = response.strip_prefix("200 ").unwrap_or_else(|| {
        let start = response.chars().take(100).collect::<String>();
        panic!("{seed}: {start}")
    });
    let got: BTreeMap<String, String> = serde_json::from_str(body).expect("complete JSON");
    assert_eq!(got.len(), rows, "{seed}");
}

/// A slow client keeps a scan open while the two other nodes are restarted in turn. With R = 2, the scan fails over
/// from one to the other.
#[test]
#[ignore = "long run"]
fn a_scan_outlives_the_restart_of_every_replica_that_it_reads() {
    const ROWS: usize = 3_000;
    for seed in seeds(4) {
        let cluster = with_majorities(seed).started();
        fill(&cluster, ROWS);
        let mut client = cluster.world.run(&cluster.client, begin_scan(&cluster));
        for (round, node) in [B, C, B, C].into_iter().enumerate() {
            match round % 2 {
                0 => cluster.stop(node),
                _ => cluster.world.kill(ip_of(node)),
            }
            cluster.world.run(&cluster.client, client.receive_more(ROWS / 6 * 2_000));
            cluster.boot(node);
            cluster.wait_for_health(A, "\"status\":\"ok\"");
        }
        end_scan(&cluster, client, ROWS);
    }
}

/// Gives a stopped node twice as many shards.
fn double_shards(cluster: &TestCluster, node: u16) {
    let setup = cluster.setup(node);
    let disk = cluster.world.disk(ip_of(node));
    let count = setup.shards.replace(2 * setup.shards.get());
    let tree = |dir: &str, shard| ShardFiles {
        dir: dir.into(),
        below: PathBuf::new(),
        owner: Owner { node: setup.uuid.get(), shard },
    };
    let new_shard = |shard| NewShard {
        tree: tree("/new", shard),
        sources: shard / 2..shard / 2 + 1,
        added_rows: Vec::new(),
        is_required: true,
    };
    let layout = Layout { keys_per_block_max: 16, bloom: 10 };
    let rt = cluster.world.boot(ip_of(node), 1).remove(0);
    let written = cluster.world.run(&rt, async {
        let mut old = OldShards::new(&rt, count, Partitioner::UNGROUPED, layout, Path::new("/scratch")).await?;
        for shard in 0..count {
            old.load(&tree("/data", shard)).await?;
        }
        let new: Vec<NewShard> = (0..2 * count).map(new_shard).collect();
        old.write(&new, |row| Some(row.key), &mut |_| {}).await
    });
    written.expect("nothing is damaged");
    cluster.world.kill(ip_of(node));
    let paths: Vec<PathBuf> = disk.files().into_iter().map(|(path, _)| path).collect();
    for path in paths.iter().filter(|path| path.starts_with("/data/shards")) {
        disk.remove(path);
    }
    for path in &paths {
        if let Ok(name) = path.strip_prefix("/new") {
            disk.write(&Path::new("/data").join(name), &disk.read(path).expect("it is listed"));
        }
    }
}

/// The client reads nothing meanwhile, so the scan sends no request that would reveal that a member was down.
#[test]
#[ignore = "long run"]
fn a_scan_misses_no_row_of_members_that_return_with_more_shards() {
    const ROWS: usize = 3_000;
    let cluster = TestCluster { replication_factor: 2, ..TestCluster::new(0) }.started();
    fill(&cluster, ROWS);
    let client = cluster.world.run(&cluster.client, begin_scan(&cluster));
    cluster.world.run_for(Duration::from_secs(1));
    for node in [B, C] {
        cluster.world.kill(ip_of(node));
        double_shards(&cluster, node);
        cluster.boot(node);
        cluster.wait_for_health(A, "\"status\":\"ok\"");
    }
    end_scan(&cluster, client, ROWS);
}

/// A hung replica keeps its links open. The scan continues without it after `NETWORK_TIMEOUT`.
#[test]
fn a_scan_goes_on_without_a_replica_that_hangs() {
    for seed in seeds(4) {
        let cluster = with_majorities(seed).started();
        fill(&cluster, 200);
        cluster.world.pause(ip_of(B));
        let client = cluster.world.run(&cluster.client, begin_scan(&cluster));
        end_scan(&cluster, client, 200);
    }
}
