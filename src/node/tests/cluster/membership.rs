//! Tests of membership changes. Rows move to their new replicas, the stored epoch overrides the flags, and no node
//! serves from an outdated data directory.

mod cancelled;
mod drain;
mod full_disks;
mod injected_bugs;
mod new_member;
mod pulls;
mod secrets;

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{A, B, C, SETTLE_TIME, SHARDS, TestCluster, address, fill, ip_of};
use crate::base::checksummed;
use crate::base::hash::partitioner::Partitioner;
use crate::base::member::NodeId;
use crate::base::test_size::{seeds, sized};
use crate::cluster::ring::{Member, Ring, Topology};
use crate::http::Method;
use crate::node::peer::clock_bound::ClockFile;
use crate::node::tests::client::{Client, get, post, put};
use crate::rt::sim::disk::Fault;

const D: u16 = 3;
pub(super) const KEYS: usize = 400;
pub(super) const ADD_C: &str = r#"{"add":["c:1"]}"#;

pub(super) type Files = Vec<(PathBuf, Vec<u8>)>;

/// Starts a cluster in which A and B are members with this replication factor, and C waits to be added.
pub(super) fn two_members(seed: u64, replication_factor: usize) -> TestCluster {
    let mut cluster = TestCluster::new(seed);
    cluster.members = 2;
    cluster.replication_factor = replication_factor;
    cluster.quorum = replication_factor.min(2) as u16;
    (A..=C).for_each(|node| cluster.boot(node));
    (A..=B).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
    cluster
}

/// Starts a cluster in which A, B and C are members with W = R = 2, and D waits to be added.
fn three_members(seed: u64) -> TestCluster {
    let member = |name: &str| Member { name: name.to_owned(), zone: String::new() };
    let mut cluster = TestCluster::of(seed, ["a:1", "b:1", "c:1", "d:1"].map(member).into(), SHARDS);
    cluster.members = 3;
    cluster.quorum = 2;
    cluster.nodes().for_each(|node| cluster.boot(node));
    (A..=C).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
    cluster
}

fn json(response: &str) -> serde_json::Value {
    serde_json::from_str(&response[4..]).unwrap()
}

impl TestCluster {
    /// Restarts a member with this `MOVE_RATE`, so that a joint epoch lasts.
    fn slow_down_streaming(&mut self, node: u16, bytes_per_second: u64) {
        self.adjust = Box::new(move |config| config.cluster.as_mut().unwrap().reconfig.move_rate = bytes_per_second);
        self.boot(node);
        (A..self.members).for_each(|node| self.wait_for_health(node, "\"status\":\"ok\""));
    }

    /// Sends a request on a new connection, and leaves its response unread.
    pub(super) fn start_request(&self, node: u16, request: &str) -> Client {
        let mut client = Client::connect(&self.client, address(node), self.world.seed());
        self.world.run(&self.client, client.send(request.as_bytes()));
        client
    }

    /// Submits a membership change, and asserts that it is accepted.
    pub(super) fn request_change(&self, node: u16, request_change: &str) {
        let response = self.request(node, &post("/cluster", request_change));
        assert!(response.starts_with("202 "), "{}: {request_change}: {response}", self.seed());
    }

    /// Submits a membership change, and waits until it has completed.
    pub(super) fn apply_change(&self, node: u16, change_json: &str) {
        let before = self.metric(node, "epoch");
        self.request_change(node, change_json);
        self.world.run_for(SETTLE_TIME);
        assert_eq!(self.metric(node, "epoch"), before + 2, "{}: {change_json}", self.seed());
    }

    /// Asserts that a scan through `node`, with the consistency parameter `level`, returns all `KEYS` keys.
    pub(super) fn assert_has_all_keys(&self, node: u16, level: &str) {
        let scan = self.request(node, &get(&format!("/scan?prefix=k&{level}")));
        assert_eq!(scan.matches("\"k").count(), KEYS, "{} node {node}: {scan:.200}", self.seed());
    }

    /// Asserts that `node` is not ready, and rejects reads and writes with a 503 that contains `expected_text`.
    pub(super) fn assert_refuses(&self, node: u16, expected_text: &str) {
        for request in [get("/get?key=k1&r=1"), get("/scan?r=1"), put("k1", "new")] {
            let response = self.request(node, &request);
            assert!(
                response.starts_with("503 ") && response.contains(expected_text),
                "{} node {node}: {response:.200}",
                self.seed()
            );
        }
        assert!(self.request(node, &get("/ready")).starts_with("503 "));
    }

    pub(super) fn stop_and_snapshot(&self, node: u16) -> Files {
        self.stop(node);
        self.snapshot(node)
    }

    /// Returns the node's files as a power loss at this moment would leave them.
    pub(super) fn snapshot(&self, node: u16) -> Files {
        let disk = self.world.disk(ip_of(node));
        let files = disk.files().into_iter().filter_map(|(path, _)| Some((path.clone(), disk.read_durable(&path)?)));
        files.collect()
    }

    /// Kills these nodes, and makes them forget the generations of the others, so that they notice no old copy by that.
    pub(super) fn forget_generations(&self, nodes: &[u16]) {
        for node in nodes {
            self.world.kill(ip_of(*node));
            let mut clock: ClockFile = checksummed::decode(self.file(*node, "CLOCK").as_bytes(), 1).unwrap();
            clock.generations.clear();
            self.world.disk(ip_of(*node)).write(Path::new("/data/CLOCK"), &checksummed::encode(&clock));
        }
    }

    /// Kills the node, and replaces its data directory with `files`.
    pub(super) fn replace_files(&self, node: u16, files: &Files) {
        self.wipe(node, self.setup(node).uuid.get());
        files.iter().for_each(|(path, bytes)| self.world.disk(ip_of(node)).write(path, bytes));
    }

    pub(super) fn restore(&self, node: u16, files: &Files) {
        self.replace_files(node, files);
        self.boot(node);
    }
}

#[test]
#[ignore = "long run"]
fn rows_move_when_members_join_or_leave_and_old_replicas_are_cleaned_up() {
    for seed in seeds(4) {
        let mut cluster = two_members(seed, 1);
        cluster.assert_refuses(C, "waits to be taken in");
        fill(&cluster, A, "w=1", KEYS);
        let bytes = |cluster: &TestCluster| {
            (A..=C)
                .map(|node| cluster.metric(node, "sstable_bytes") + cluster.metric(node, "memtable_bytes"))
                .collect::<Vec<_>>()
        };
        let before = bytes(&cluster);
        cluster.apply_change(B, ADD_C);
        let after = bytes(&cluster);
        assert!(after[2] > before[2] && after[0] < before[0] && after[1] < before[1], "{before:?} {after:?}");
        (A..=C).for_each(|node| cluster.assert_has_all_keys(node, "r=1"));
        cluster.apply_change(A, r#"{"remove":["b:1"]}"#);
        cluster.assert_refuses(B, "is no member");
        // The flags list the original members, or no peers at all.
        for members in [2, 0] {
            cluster.members = members;
            [A, C].into_iter().for_each(|node| cluster.boot(node));
            cluster.wait_for_health(A, "\"status\":\"ok\"");
            assert!(cluster.logged(A, "epoch 5 counts, not the flags: members=a:1,c:1"));
            [A, C].into_iter().for_each(|node| cluster.assert_has_all_keys(node, "r=1"));
        }
    }
}

/// One core splits a batch by replica set, and another writes the parts. The two cores learn of a new epoch at
/// different times.
#[test]
#[ignore = "long run"]
fn batches_in_flight_during_an_epoch_change_are_written_completely() {
    const BATCHES: usize = 200;
    const ITEMS: usize = 24;
    let batch = |at: usize| {
        let items = (0..ITEMS).map(|n| format!(r#"{{"key":"k{at}.{n}","value":"v"}}"#));
        let items = items.collect::<Vec<_>>().join(",");
        post("/batch", &format!(r#"{{"items":[{items}]}}"#))
    };
    for seed in (1..=sized(1, 7)).step_by(2) {
        let cluster = two_members(seed, 1);
        assert_eq!(cluster.setup(A).cores, 2);
        let rt = &cluster.client;
        cluster.world.run(rt, async {
            let mut operator = Client::connect(rt, address(A), seed);
            operator.send(post("/cluster", ADD_C).as_bytes()).await;
            let mut clients = Vec::new();
            for at in 0..BATCHES {
                let mut client = Client::connect(rt, address(A), seed);
                client.send(batch(at).as_bytes()).await;
                clients.push(client);
                rt.sleep(Duration::from_micros(100)).await;
            }
            assert!(operator.read_response(Method::Get).await.starts_with("202 "));
            for mut client in clients {
                let response = client.read_response(Method::Get).await;
                assert_eq!(response, "200 Batch Processed", "SEED={seed}");
            }
        });
        cluster.world.run_for(SETTLE_TIME);
        assert_eq!(cluster.metric(A, "epoch"), 3, "SEED={seed}");
        let scan = cluster.request(C, &get("/scan?prefix=k"));
        assert_eq!(scan.matches("\"k").count(), BATCHES * ITEMS, "SEED={seed}");
    }
}

#[test]
#[ignore = "long run"]
fn a_member_with_a_new_disk_is_replaced_without_a_restart() {
    for (seed, members) in [(0, 3), (1, 3), (2, 2), (3, 2)] {
        let mut cluster = TestCluster::new(seed);
        cluster.members = members;
        (A..members).for_each(|node| cluster.boot(node));
        (A..members).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
        fill(&cluster, A, "consistency=all", KEYS);
        cluster.wipe(B, 201);
        cluster.boot(B);
        cluster.assert_refuses(B, "another data directory");
        let change_response = cluster.request(B, &post("/cluster", r#"{"set":{"virtual_nodes":3}}"#));
        assert!(change_response.starts_with("409 ask another member"), "{change_response}");
        cluster.apply_change(A, r#"{"replace":{"b:1":"b:1"}}"#);
        [A, C].into_iter().for_each(|node| cluster.world.kill(ip_of(node)));
        cluster.wait_for_health(B, "\"status\":\"degraded\"");
        cluster.assert_has_all_keys(B, "r=1");
    }
}

#[test]
#[ignore = "long run"]
fn a_directory_from_before_a_membership_change_serves_nothing() {
    for seed in seeds(4) {
        let cluster = TestCluster::running(seed);
        fill(&cluster, A, "w=3", KEYS);
        let (old_b, old_c) = (cluster.stop_and_snapshot(B), cluster.stop_and_snapshot(C));
        (B..=C).for_each(|node| cluster.boot(node));
        cluster.wait_for_health(A, "\"status\":\"ok\"");
        cluster.apply_change(A, r#"{"remove":["c:1"]}"#);
        cluster.apply_change(A, r#"{"set":{"virtual_nodes":3}}"#);
        for (node, old, expected_text) in [(C, old_c, "is no member"), (B, old_b, "old copy")] {
            cluster.restore(node, &old);
            cluster.assert_refuses(node, "");
            cluster.world.run_for(Duration::from_secs(2));
            cluster.assert_refuses(node, expected_text);
        }
    }
}

/// If the write of the epoch file fails after the rename, the new file is on the disk although the node does not know
/// that.
#[test]
#[ignore = "long run"]
fn a_change_dropped_after_disk_errors_does_not_reappear_after_a_restart() {
    let mut dropped = 0;
    for op in 0..30 {
        let cluster = TestCluster::running(op);
        cluster.apply_change(A, r#"{"set":{"virtual_nodes":3}}"#);
        let before = cluster.metric(A, "epoch");
        let disks = [A, B, C].map(|node| cluster.world.disk(ip_of(node)));
        for disk in &disks {
            disk.fail_at(disk.ops() + op, Fault::Io);
        }
        let response = cluster.request(A, &post("/cluster", r#"{"set":{"virtual_nodes":5}}"#));
        disks.iter().for_each(|disk| disk.heal());
        cluster.world.run_for(SETTLE_TIME);
        if !response.contains("not known yet") || cluster.metric(A, "epoch") != before {
            continue;
        }
        dropped += 1;
        (A..=C).for_each(|node| cluster.boot(node));
        cluster.world.run_for(SETTLE_TIME);
        assert_eq!(cluster.metric(A, "epoch"), before, "SEED={op}");
    }
    assert!(dropped > 0);
}

#[test]
fn a_node_with_a_different_member_list_serves_nothing() {
    for seed in seeds(4) {
        let mut cluster = two_members(seed, 1);
        fill(&cluster, A, "w=1", KEYS);
        cluster.world.kill(ip_of(C));
        // Only B is started with `-reform` and a third member in its flags, twice.
        cluster.members = 3;
        cluster.reforms = true;
        for _ in 0..2 {
            cluster.boot(B);
            cluster.assert_refuses(B, "a:1 has data, and runs without -reform");
            cluster.world.run_for(SETTLE_TIME);
        }
        assert!(!cluster.request(A, &get("/get?key=k1")).contains("another list"));
        (cluster.members, cluster.reforms) = (2, false);
        cluster.boot(B);
        cluster.world.run_for(SETTLE_TIME);
        (A..=B).for_each(|node| cluster.assert_has_all_keys(node, "r=1"));
    }
}

#[test]
fn a_member_that_a_reform_has_left_out_does_not_return_by_being_listed() {
    let mut cluster = TestCluster::running(0);
    fill(&cluster, A, "w=3", KEYS);
    for members in [2, 3] {
        (A..=C).for_each(|node| cluster.stop(node));
        cluster.members = members;
        cluster.reforms = members == 2;
        (A..members).for_each(|node| cluster.boot(node));
        cluster.world.run_for(SETTLE_TIME);
    }
    cluster.assert_refuses(C, "has another list of members");
    assert_eq!(cluster.stored_epoch(A).list.names(), ["a:1", "b:1"]);
}

#[test]
#[ignore = "long run"]
fn after_a_reform_the_survivors_continue_and_the_others_stay_out() {
    let mut cluster = two_members(0, 3);
    fill(&cluster, A, "w=2", KEYS);
    cluster.apply_change(A, ADD_C);
    (B..=C).for_each(|node| cluster.world.kill(ip_of(node)));
    let refused = cluster.request(A, &post("/cluster", r#"{"remove":["b:1","c:1"],"lost":["b:1","c:1"]}"#));
    assert!(refused.starts_with("503 nothing was changed: 1 of 3") && refused.contains("-reform"), "{refused}");
    cluster.members = 1;
    cluster.reforms = true;
    cluster.boot(A);
    cluster.world.run_for(SETTLE_TIME);
    cluster.assert_has_all_keys(A, "r=1");
    cluster.reforms = false;
    cluster.boot(C);
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!([A, C].map(|node| cluster.metric(node, "epoch")), [5, 3]);
    cluster.wipe(B, 201);
    (cluster.members, cluster.reforms) = (0, true);
    (A..=B).for_each(|node| cluster.boot(node));
    cluster.apply_change(A, r#"{"add":["b:1"]}"#);
    // A `-reform` flag that was left in place does no harm.
    cluster.boot(A);
    assert!(cluster.logged(A, "-reform is ignored"));
    cluster.world.kill(ip_of(A));
    cluster.wait_for_health(B, "\"status\":\"degraded\"");
    cluster.assert_has_all_keys(B, "r=1");
}

#[test]
#[ignore = "long run"]
fn an_expired_hint_for_a_key_of_other_replicas_does_not_block_the_handoff() {
    let mut cluster = TestCluster::new(0);
    cluster.members = 2;
    cluster.replication_factor = 2;
    cluster.gc_grace = Some(Duration::from_secs(4));
    cluster.repair_every = Some(Duration::from_secs(60));
    (A..=C).for_each(|node| cluster.boot(node));
    cluster.wait_for_health(A, "\"status\":\"ok\"");
    cluster.apply_change(A, ADD_C);
    cluster.world.kill(ip_of(C));
    cluster.world.run_for(SETTLE_TIME);
    let status = json(&cluster.request(A, &get("/cluster")));
    let ring = Ring::new(&Topology::of_fields(status["topology"].as_str().unwrap()).unwrap());
    let is_foreign = |key: &String| {
        let slice = Partitioner::UNGROUPED.hash(key.as_bytes()).slice();
        !ring.replicas(slice).contains(&NodeId(A))
    };
    let key = (0..).map(|n| format!("k{n}")).find(is_foreign).unwrap();
    assert_eq!(cluster.request(A, &put(&key, "v")), "200 OK");
    cluster.world.run_for(SETTLE_TIME);
    assert_ne!(cluster.metric(A, "hint_bytes"), 0);
    cluster.boot(C);
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(cluster.metric(A, "hints_dropped"), 1);
    assert_eq!(cluster.metric(A, "hint_bytes"), 0);
}

#[test]
fn a_new_member_fails_no_request_because_another_has_stored_the_epoch_late() {
    let cluster = three_members(1);
    cluster.world.end_stalls();
    // C refuses several handshakes of D, but accepts one within the second for which D waits.
    cluster.world.disk(ip_of(C)).slow_down(Duration::from_millis(60));
    let _change = cluster.start_request(A, &post("/cluster", r#"{"add":["d:1"]}"#));
    let mut response = String::new();
    for _ in 0..100 {
        cluster.world.run_for(Duration::from_millis(30));
        response = cluster.send_line(D, "GET /scan?consistency=all | Accept: application/json", "").0;
        assert!(response.starts_with("200") || response.contains("not_member"), "{response}");
    }
    assert!(response.starts_with("200"), "{response}");
}

#[test]
fn a_new_cluster_takes_a_change_as_soon_as_it_takes_a_write() {
    let member = |name: &str| Member { name: name.to_owned(), zone: String::new() };
    let mut cluster = TestCluster::of(0, ["a:1", "b:1", "c:1", "d:1"].map(member).into(), SHARDS);
    cluster.members = 3;
    [D, A, B].into_iter().for_each(|node| cluster.boot(node));
    cluster.launch(C);
    while cluster.request(A, &put("k", "v")) != "200 OK" {
        cluster.world.run_for(Duration::from_millis(1));
    }
    let response = cluster.request(A, &post("/cluster", r#"{"add":["d:1"],"dry_run":true}"#));
    assert!(!response.contains("ask another member"), "{response}");
}

#[test]
#[ignore = "long run"]
fn an_added_member_evens_out_the_ring_as_its_dry_run_has_shown() {
    let cluster = three_members(1);
    let dry_run = json(&cluster.request(B, &post("/cluster", r#"{"add":["d:1"],"dry_run":true}"#)));
    assert_eq!(json(&cluster.request(A, &post("/cluster", r#"{"add":["d:1"]}"#))), dry_run);
    assert!(dry_run["transfers"].as_array().unwrap().iter().all(|transfer| transfer["to"] == "d:1"));
    cluster.world.run_for(Duration::from_secs(5));
    let status = json(&cluster.request(D, &get("/cluster")));
    for member in status["members"].as_array().unwrap() {
        assert!(member["copies"].as_u64().unwrap() < 3072 * 11 / 10, "{status}");
    }
    assert!(status["topology"].as_str().unwrap().contains(";places=a:1,b:1,c:1,t"), "{status}");
    cluster.apply_change(A, r#"{"set":{"virtual_nodes":1,"n":2}}"#);
    cluster.boot(A);
    assert!(cluster.logged(A, "kvstore cluster set virtual-nodes=128"));
}
