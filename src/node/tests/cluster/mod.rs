//! Tests of a simulated cluster of three nodes, with N=3 unless a test changes it. This file covers member identities,
//! handshakes, anti-entropy, read failover and address changes. The submodules cover the other topics.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::boot::PORT;
use super::client::{Client, get, post, put};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::OUTPUT_BYTES_HIGH;
use crate::base::test_size::{seeds, sized};
use crate::node::run_core;
use crate::rt::mesh::mesh;
use crate::rt::sim::World;
use crate::wire::hello::{Hello, HelloRequest, PROTOCOL_VERSION, Purpose};
use crate::wire::proof::Secret;
use crate::wire::protocol::Message;
use crate::wire::protocol::frame;

mod availability;
mod clocks;
mod counters;
mod epoch_fence;
mod failures;
mod fast_rounds;
pub(crate) mod fixture;
mod history;
mod large_values;
mod latency;
mod membership;
mod monitoring;
mod multi_reads;
mod old_members;
mod prefix_rules;
mod ranges;
mod receipts;
mod repair;
mod replication;
mod rollback;
mod scans;
mod shard_rebuild;
mod shutdown;
mod silent_proposer;
mod startup;
mod tombstone_purge;
mod transactions;
mod trusted_time;
mod watch;
mod write_order;
mod zones;

use self::fixture::*;

/// Asserts that a node with a new, unaccepted disk rejects all client requests, and that its errors name the remedy.
fn assert_not_accepted(cluster: &TestCluster, node: u16) {
    for request in [
        put("k1", "w"),
        get("/get?key=k1"),
        get("/scan"),
        post("/delete?key=k1", ""),
        post("/batch", "{\"items\":[{\"key\":\"k1\",\"value\":\"w\"}]}"),
    ] {
        let refused = cluster.request(node, &request);
        assert!(refused.starts_with("503 "), "{refused}");
        assert!(refused.contains("run kvstore cluster replace b:1"), "{refused}");
        let json = request.replacen("\r\n", "\r\nAccept: application/json\r\n", 1);
        let refused = cluster.request(node, &json);
        assert!(refused.contains("\"error\":\"not_accepted\""), "{refused}");
        let writes = !request.starts_with("GET");
        let outcome = refused.contains("\"outcome\":\"not_applied\"");
        assert_eq!(outcome, writes, "{refused}");
    }
}

/// Asserts that A and C reject the new disk of B, and that both sides log how to accept it.
fn assert_remedy_is_logged(cluster: &TestCluster, seed: u64) {
    for node in [A, C] {
        cluster.wait_for_health(node, "{\"name\":\"b:1\",\"state\":\"mismatch\"}");
        let remedy = "kvstore cluster replace b:1";
        assert!(cluster.logged(node, remedy), "SEED={seed}");
        let log_of_b = cluster.setup(B).log.borrow().clone();
        assert!(cluster.logged(B, remedy), "SEED={seed}: the new node logs it too, {log_of_b:#?}");
    }
}

#[test]
#[ignore = "long run"]
fn a_member_with_a_new_disk_is_refused_until_it_has_replaced_the_old_one() {
    for seed in seeds(6) {
        let cluster = TestCluster::running(seed);
        for n in 0..40 {
            let request = put(&format!("k{n}"), "v");
            let request = request.replace("/put ", "/put?consistency=all ");
            assert_eq!(cluster.request(A, &request), "200 OK", "SEED={seed}");
        }
        assert!(cluster.file(A, "EPOCH").contains(&uuid(101)), "SEED={seed}");
        cluster.wipe(B, 201);
        cluster.boot(B);
        for node in [A, B, C] {
            cluster.wait_for_health(node, "\"status\":\"mismatch\"");
        }
        assert_remedy_is_logged(&cluster, seed);
        // A write that a rejected member misses marks its slice dirty, and stores no hint.
        let one = put_with("consistency=one", "k40", "v");
        assert_eq!(cluster.request(A, &one), "200 OK", "SEED={seed}");
        cluster.world.run_for(Duration::from_secs(5));
        let recorded = ["hints_kept", "hint_bytes", "dirty_slices"].map(|name| cluster.metric(A, name));
        assert_eq!(recorded, [0, 0, 1], "SEED={seed}");
        assert_not_accepted(&cluster, B);
        // The identities of members survive a restart, and the rejected member counts towards no write quorum.
        cluster.boot(A);
        cluster.wait_for_health(A, "{\"name\":\"b:1\",\"state\":\"mismatch\"}");
        cluster.wait_for_health(A, "{\"name\":\"c:1\",\"state\":\"up\"}");
        let all = post("/delete?key=none&consistency=all", "");
        let refused = cluster.request(A, &all);
        assert!(refused.starts_with("503 2 of the 3"), "SEED={seed}: {refused}");
        let refused = cluster.request(A, &get("/get?key=k1&consistency=all"));
        let want = "503 too few replicas can be read: 2 of the 3 needed\n";
        assert_eq!(refused, want, "SEED={seed}");
        assert!(cluster.file(A, "EPOCH").contains(&uuid(101)), "SEED={seed}");

        cluster.replace_in_place(A, B);
        for node in [A, B, C] {
            cluster.wait_for_health(node, "\"status\":\"ok\"");
        }
        cluster.world.run_for(3 * SETTLE_TIME);
        assert!(cluster.file(A, "EPOCH").contains(&uuid(201)), "SEED={seed}");
        cluster.boot(A);
        cluster.wait_for_health(A, "\"status\":\"ok\"");
        cluster.world.kill(ip_of(A));
        cluster.world.kill(ip_of(C));
        cluster.wait_for_health(B, "\"status\":\"degraded\"");
        for n in 0..=40 {
            let response = cluster.request(B, &get(&format!("/get?key=k{n}")));
            assert_eq!(response, "200 v", "SEED={seed} k{n}");
        }
    }
}

/// With N = 1, no other member has the rows of a lost disk. Reads of them fail until the operator gives them up.
#[test]
fn a_new_disk_causes_no_false_not_found() {
    for seed in seeds(4) {
        let mut cluster = TestCluster::new(seed);
        cluster.replication_factor = 1;
        let cluster = cluster.started();
        for n in 0..20 {
            assert_eq!(cluster.request(A, &put(&format!("k{n}"), "v")), "200 OK");
        }
        cluster.wipe(B, 201);
        cluster.boot(B);
        cluster.wait_for_health(A, "{\"name\":\"b:1\",\"state\":\"mismatch\"}");
        let mut refused = 0;
        for n in 0..20 {
            let got = cluster.request(A, &get(&format!("/get?key=k{n}")));
            assert!(!got.starts_with("404 "), "SEED={seed} k{n}: {got}");
            refused += u32::from(got.starts_with("503 "));
        }
        let scan = cluster.request(A, &get("/scan"));
        assert!(!scan.starts_with("200 "), "SEED={seed}: {scan}");
        assert!((2..15).contains(&refused), "SEED={seed}: {refused}");
        cluster.replace_in_place(A, B);
        cluster.world.run_for(SETTLE_TIME);
        let gone = |n: &u32| cluster.request(A, &get(&format!("/get?key=k{n}"))).starts_with("404 ");
        assert_eq!((0..20).filter(gone).count() as u32, refused, "SEED={seed}");
    }
}

/// Writes this many keys, starting with `k0`, with values of 300 bytes. `level` is the query parameter that sets the
/// consistency level.
fn fill(cluster: &TestCluster, node: u16, level: &str, keys: usize) {
    let value = "v".repeat(300);
    for first in (0..keys).step_by(200) {
        let items: Vec<String> =
            (first..first + 200).map(|n| format!("{{\"key\":\"k{n}\",\"value\":\"{value}\"}}")).collect();
        let body = format!("{{\"items\":[{}]}}", items.join(","));
        let done = cluster.request(node, &post(&format!("/batch?{level}"), &body));
        assert_eq!(done, "200 Batch Processed", "{}", cluster.seed());
    }
}

/// A node learns only from its peers that it has lost its disk. Until it has reached them, it must not serve data.
#[test]
fn a_new_data_directory_serves_nothing_before_peers_are_probed() {
    for seed in seeds(6) {
        let cluster = TestCluster::running(seed);
        let all = put_with("consistency=all", "k", "v");
        assert_eq!(cluster.request(A, &all), "200 OK", "SEED={seed}");
        cluster.wipe(B, 201);
        for other in [A, C] {
            cluster.world.partition(ip_of(other), ip_of(B));
            cluster.world.partition(ip_of(B), ip_of(other));
        }
        let announced = cluster.launch(B);
        cluster.world.run_for(Duration::from_millis(700));
        let ready = cluster.request(B, &get("/ready"));
        assert!(ready.starts_with("503 ") && ready.contains("joining"), "SEED={seed}: {ready}");
        assert!(!announced.get(), "SEED={seed}");
        cluster.world.heal();
        // The request waits until the peers respond. They know this node with a different data directory.
        for _ in 0..20 {
            let response = cluster.request(B, &get("/get?key=k"));
            assert!(response.contains("kvstore cluster replace b:1"), "SEED={seed}: {response}");
            cluster.world.run_for(Duration::from_millis(50));
        }
        assert!(announced.get(), "SEED={seed}");
        // If no peer is reachable, the node starts, but goes on waiting for them.
        for other in [A, C] {
            cluster.world.kill(ip_of(other));
        }
        cluster.boot(B);
        let response = cluster.request(B, &get("/get?key=k"));
        assert!(response.starts_with("503 this node waits for a:1, c:1,"), "SEED={seed}: {response}");
    }
}

#[test]
fn two_names_with_one_data_directory_form_no_cluster() {
    for seed in seeds(6) {
        let cluster = TestCluster::new(seed);
        cluster.wipe(C, 101);
        cluster.nodes().for_each(|node| cluster.boot(node));
        cluster.world.run_for(SETTLE_TIME);
        cluster.assert_refuses(A, "b:1 and c:1 have one data directory");
        (B..=C).for_each(|node| cluster.assert_refuses(node, "nothing was done"));
    }
}

#[test]
#[ignore = "long run"]
fn a_failed_write_of_the_first_epoch_is_retried() {
    for seed in seeds(6) {
        let cluster = TestCluster::new(seed);
        cluster.boot(A);
        let disk = cluster.world.disk(ip_of(A));
        disk.set_capacity(0);
        cluster.boot(B);
        cluster.boot(C);
        cluster.world.run_for(SETTLE_TIME);
        assert!(cluster.logged(A, "EPOCH cannot be written"), "SEED={seed}");
        cluster.assert_refuses(A, "nothing was done");
        disk.heal();
        cluster.world.run_for(SETTLE_TIME);
        assert_eq!(cluster.stored_epoch(A), cluster.stored_epoch(B), "SEED={seed}");
        cluster.expect(A, "PUT /kv/k?w=3", "1", "200");
    }
}

/// The peers must report the lost disk, and not only the mismatched setting, because the node would otherwise serve.
#[test]
fn a_member_with_a_new_disk_and_a_wrong_setting_serves_nothing() {
    for seed in seeds(4) {
        let mut cluster = TestCluster::running(seed);
        cluster.wipe(B, 201);
        cluster.replication_factor = 2;
        cluster.boot(B);
        cluster.wait_for_health(B, "\"status\":\"mismatch\"");
        assert_not_accepted(&cluster, B);
    }
}

/// The replicas have different numbers of shards, the node that stored the hints has lost them, and no read triggers a
/// read repair.
#[test]
#[ignore = "long run"]
fn anti_entropy_repairs_writes_whose_hints_are_lost() {
    for seed in seeds(6) {
        let mut cluster = TestCluster::new(seed);
        cluster.repair_every = Some(Duration::from_secs(5));
        cluster.on_disk = seed % 2 == 0;
        for (node, shards) in [(B, 2), (C, 5)] {
            cluster.setup(node).shards.set(shards);
            cluster.wipe(node, cluster.setup(node).uuid.get());
        }
        let cluster = cluster.started();
        let write = |at: u32, value: &str| {
            let put = put(&format!("key{at}"), value);
            let response = cluster.request(A, &put);
            assert!(response.starts_with("200 "), "SEED={seed}: {response}");
        };
        (0..30).for_each(|at| write(at, "old"));
        cluster.world.run_for(SETTLE_TIME);
        cluster.stop(C);
        cluster.wait_for_health(A, "\"state\":\"down\"");
        (20..60).for_each(|at| write(at, "new"));
        let deleted = cluster.request(A, &post("/delete?key=key0", ""));
        assert!(deleted.starts_with("200 "), "SEED={seed}: {deleted}");
        cluster.stop(A);
        cluster.lose_hints(A);
        cluster.boot(A);
        cluster.boot(C);
        cluster.wait_for_health(C, "\"status\":\"ok\"");
        cluster.world.run_for(2 * SETTLE_TIME);
        assert_eq!(cluster.metric(A, "hints_replayed"), 0, "SEED={seed}");
        let repaired = cluster.metric(A, "rows_repaired") + cluster.metric(B, "rows_repaired");
        // A and B may both have sent the same row.
        assert!((41..=82).contains(&repaired), "SEED={seed}: {repaired}");
        for at in 0..60 {
            let got = cluster.request(C, &get(&format!("/get?r=1&key=key{at}")));
            let expected = match at {
                0 => "404 ",
                1..20 => "old",
                _ => "new",
            };
            assert!(got.contains(expected), "SEED={seed} key{at}: {got}");
        }
        let before = cluster.metric(A, "repair_passes");
        cluster.world.run_for(SETTLE_TIME);
        assert!(cluster.metric(A, "repair_passes") > before, "SEED={seed}");
        let after = cluster.metric(A, "rows_repaired") + cluster.metric(B, "rows_repaired");
        assert_eq!(after, repaired, "SEED={seed}: equal now");
    }
}

/// A corrupt block on the coordinator must not determine the response when other replicas have the row.
#[test]
#[ignore = "long run"]
fn locally_unreadable_rows_are_read_from_another_replica() {
    for seed in seeds(4) {
        let mut cluster = TestCluster::new(seed);
        cluster.on_disk = true;
        let cluster = cluster.started();
        let key = |at: u32| format!("key{at}");
        let value = "v".repeat(300);
        for at in 0..60 {
            let body = format!("{{\"key\":\"{}\",\"value\":\"{value}\"}}", key(at));
            let put = post("/put?w=3", &body);
            let response = cluster.request(A, &put);
            assert!(response.starts_with("200 "), "SEED={seed}: {response}");
        }
        cluster.world.run_for(SETTLE_TIME);
        cluster.world.disk(ip_of(A)).rot_reads("/sst/", 1);
        for at in 0..60 {
            let got = cluster.request(A, &get(&format!("/get?r=1&key={}", key(at))));
            assert!(got.starts_with("200 ") && got.contains(&value), "SEED={seed}: {got}");
        }
        assert!(cluster.world.disk(ip_of(A)).rotten_reads() > 20, "SEED={seed}");
        cluster.world.disk(ip_of(A)).end_rot();
        // These rows exist only on A. Their absence on the other replicas must not be returned as "not found".
        cluster.stop(B);
        cluster.stop(C);
        for at in 60..90 {
            let response = cluster.request(A, &put(&key(at), &value));
            assert!(response.starts_with("200 "), "SEED={seed}: {response}");
        }
        cluster.world.run_for(SETTLE_TIME);
        cluster.stop(A);
        cluster.lose_hints(A);
        (A..=C).for_each(|node| cluster.boot(node));
        (A..=C).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
        cluster.world.disk(ip_of(A)).rot_reads("/sst/", 1);
        let got: Vec<String> =
            (60..90).map(|at| cluster.request(A, &get(&format!("/get?r=1&key={}", key(at))))).collect();
        let unreadable = got.iter().filter(|got| got.starts_with("500 ")).count();
        assert!(unreadable > 5, "SEED={seed}: {got:#?}");
        assert!(!got.iter().any(|got| got.starts_with("404 ")), "SEED={seed}: {got:#?}");
        // Without the other replicas, an unreadable row is an error and never a 404.
        cluster.world.kill(ip_of(B));
        cluster.world.kill(ip_of(C));
        let alone: Vec<String> =
            (0..60).map(|at| cluster.request(A, &get(&format!("/get?r=1&key={}", key(at))))).collect();
        assert!(alone.iter().any(|got| got.starts_with("50")), "SEED={seed}: {alone:#?}");
        assert!(!alone.iter().any(|got| got.starts_with("404 ")), "SEED={seed}: {alone:#?}");
    }
}

/// Returns the HTTP upgrade request with which B opens a link to A.
fn handshake_request(cluster: &TestCluster) -> String {
    handshake_request_for(cluster, Purpose::Link { initiator_core: 0 }, 1)
}

fn handshake_request_for(cluster: &TestCluster, purpose: Purpose, epoch: u64) -> String {
    let topology = cluster.config(B).cluster.expect("a member").topology;
    let hello = Hello {
        from: NAMES[1],
        to: NAMES[0],
        node: cluster.setup(B).uuid.get(),
        core: 0,
        topology: cluster.stored_epoch(B).era,
        fields: &topology.fields(),
        nonce: cluster.world.seed(),
        secret: cluster.secret.is_some(),
        protocol_version: PROTOCOL_VERSION,
        epoch,
        seen_generation: None,
        purged_ms: 0,
        partitioner: Partitioner::UNGROUPED,
    };
    let request = HelloRequest { hello, purpose };
    String::from_utf8(request.head("a")).expect("text")
}

/// The client connects under the name of a member, but does not know the cluster secret.
#[test]
fn an_unauthenticated_peer_is_rejected_for_a_long_frame() {
    let mut cluster = TestCluster::new(1);
    cluster.secret = Secret::new(b"correct horse battery").ok();
    let cluster = cluster.started();
    let mut long = Vec::new();
    let message = Message::Read { key: &[b'k'; 1000], digest_only: true };
    frame::put(&mut long, 1, &message);
    let rt = cluster.client.clone();
    let handshake_request = handshake_request(&cluster);
    cluster.world.run(&cluster.client, async move {
        let mut client = Client::connect(&rt, address(A), 1);
        assert_eq!(client.request(&handshake_request).await, "101 ");
        client.send(&long[..500]).await;
        client.until_closed().await;
    });
    assert!(cluster.logged(A, "link of peer b:1: it sent an invalid frame: Length("));
}

/// A member sends its handshake on a connection that still has a large response pending. The handshake waits until the
/// output has drained, and is then validated like any other.
#[test]
#[ignore = "long run"]
fn a_handshake_pipelined_after_a_large_response_is_handled() {
    let mut accepted = 0;
    for seed in 0..8 {
        let cluster = TestCluster::running(seed);
        cluster.world.widen_sockets();
        let value = "v".repeat(OUTPUT_BYTES_HIGH + 1);
        assert_eq!(cluster.request(A, &put("large", &value)), "200 OK");
        assert_eq!(cluster.request(A, &put("small", "s")), "200 OK");
        let rt = cluster.client.clone();
        let both = get("/get?key=large") + &handshake_request(&cluster);
        let response = cluster.world.run(&cluster.client, async move {
            let mut client = Client::connect(&rt, address(A), seed);
            assert!(client.request(&both).await.ends_with(&value), "SEED={seed}");
            client.request("").await
        });
        accepted += usize::from(response == "101 ");
        let refused = response.contains("requests came before the upgrade");
        assert!(refused || response == "101 ", "SEED={seed}: {response}");
        assert_eq!(cluster.request(A, &get("/get?key=small")), "200 s");
    }
    assert!(accepted > 0);
}

/// Each event is logged once, however many cores detect it.
#[test]
#[ignore = "long run"]
fn a_peer_going_down_and_coming_back_is_logged_once_each() {
    for seed in (1..=sized(1, 5)).step_by(2) {
        let cluster = TestCluster::running(seed);
        assert_eq!(cluster.setup(A).cores, 2);
        let down = "{\"name\":\"b:1\",\"state\":\"down\"}";
        // The members start one after another, which is logged too.
        cluster.world.run_for(SETTLE_TIME);
        cluster.setup(A).log.borrow_mut().clear();
        match seed % 3 {
            0 => cluster.world.crash(ip_of(B)),
            1 => cluster.stop(B),
            _ => {
                cluster.world.partition(ip_of(A), ip_of(B));
                cluster.world.partition(ip_of(B), ip_of(A));
            }
        }
        cluster.wait_for_health(A, down);
        cluster.world.run_for(SETTLE_TIME);
        match seed % 3 {
            2 => cluster.world.heal(),
            _ => cluster.boot(B),
        }
        cluster.wait_for_health(A, "\"status\":\"ok\"");
        cluster.world.run_for(SETTLE_TIME);
        let log = cluster.setup(A).log.borrow();
        assert_eq!(log.len(), 2, "SEED={seed}: {log:#?}");
        assert!(log[0].starts_with("peer b:1 is down: "), "SEED={seed}: {log:#?}");
        assert!(log[1].starts_with("peer b:1 is back after "), "SEED={seed}: {log:#?}");
    }
}

#[test]
fn a_member_is_found_when_its_address_becomes_known_and_when_it_moves() {
    for seed in seeds(6) {
        let mut cluster = TestCluster::new(seed);
        let nowhere = SocketAddr::new(World::ip(77), PORT);
        cluster.nodes[usize::from(A)].address_cache = [vec![], vec![], vec![nowhere]].into_iter().collect();
        for node in [A, B, C] {
            cluster.boot(node);
        }
        cluster.wait_for_health(B, "\"status\":\"ok\"");
        let down = |name: &str| format!("{{\"name\":\"{name}\",\"state\":\"down\"}}");
        cluster.wait_for_health(A, &down("b:1"));
        cluster.wait_for_health(A, &down("c:1"));
        let address_cache = &cluster.setup(A).address_cache;
        let to_resolve = address_cache.take_pending();
        assert!(to_resolve.contains(&usize::from(C)), "SEED={seed}: {to_resolve:?}");
        assert!(address_cache.set(usize::from(B), vec![address(B)]));
        assert!(address_cache.set(usize::from(C), vec![address(C)]));
        cluster.wait_for_health(A, "\"status\":\"ok\"");
        // The addresses of members that are up are not resolved again. A's own address stays requested, because its
        // cache has none.
        address_cache.take_pending();
        cluster.world.run_for(SETTLE_TIME);
        assert_eq!(address_cache.take_pending(), [usize::from(A)], "SEED={seed}");
    }
}
