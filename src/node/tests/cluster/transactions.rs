//! Tests of the transaction protocol: contention, dead coordinators and the reuse of records.

mod expiry;
mod groups;
mod guards;
mod limits;
mod overtaken;
mod popular_keys;
mod scans;
mod versions;

use std::cell::RefCell;

use serde_json::{Value, json};

use super::counters::on_every_kind_of_node;
use super::scans::key_groups::grouped;
use super::watch::{boot_standalone, standalone};
use super::*;
use crate::base::test_size::sized;
use crate::node::tests::client::{Client, post};
use crate::rt::memory_pool::MemoryPool;

const ACCOUNTS: usize = 10;

fn txn(items: impl IntoIterator<Item = Value>) -> String {
    post("/txn", &json!({"items": Vec::from_iter(items)}).to_string())
}

fn transfer(from: usize, to: usize) -> String {
    txn([(from, -1), (to, 1)].map(|(key, by)| json!({"key": format!("k{key}"), "by": by})))
}

fn snapshot() -> String {
    txn((0..ACCOUNTS).map(|key| json!({"key": format!("k{key}")})))
}

#[track_caller]
fn balances(response: &str) -> Vec<i64> {
    let body: Value = serde_json::from_str(response.strip_prefix("200 ").expect(response)).unwrap();
    let items = body["items"].as_array().unwrap().iter();
    items.map(|item| item["value"].as_str().map_or(0, |text| text.parse().unwrap())).collect()
}

/// Starts a client that sends these requests one after the other. Returns the list to which it adds the responses.
pub(super) fn start_client(cluster: &TestCluster, node: u16, requests: Vec<String>) -> Rc<RefCell<Vec<String>>> {
    let rt = cluster.client.clone();
    let responses = Rc::new(RefCell::new(Vec::new()));
    let list = Rc::clone(&responses);
    let seed = cluster.world.seed();
    cluster.client.spawn(async move {
        let mut client = Client::connect(&rt, address(node), seed);
        for request in requests {
            let response = client.request(&request).await;
            list.borrow_mut().push(response);
        }
    });
    responses
}

/// Lets A write 96 new keys with a prefix in one transaction, and kills it once the first is applied. The keys from
/// `64` on then still have their intents.
fn interrupt_apply(cluster: &TestCluster, prefix: &str, ttl: &str) {
    let slow_down = |by| cluster.nodes().for_each(|node| cluster.world.disk(ip_of(node)).slow_down(by));
    // The first transaction of a shard takes longer.
    cluster.request(A, &txn((0..24).map(|key| json!({"key": format!("w{key}"), "delete": true}))));
    // A stall of the scan below could outlast the rest of the transaction.
    cluster.world.end_stalls();
    slow_down(Duration::from_millis(20));
    let items = (0..96).map(|key| json!({"key": format!("{prefix}{key:02}"), "value": "new", "ttl": ttl}));
    let responses = start_client(cluster, A, vec![txn(items)]);
    while !cluster.request(A, &get(&format!("/scan?prefix={prefix}&r=1"))).contains("new") {
        assert!(responses.borrow().is_empty(), "{responses:?}");
        cluster.world.run_for(Duration::from_millis(2));
    }
    assert!(responses.borrow().is_empty(), "the transaction has ended before it could be interrupted");
    cluster.world.kill(ip_of(A));
    slow_down(Duration::ZERO);
}

#[test]
fn a_false_bound_changes_no_value_and_no_version() {
    on_every_kind_of_node(|cluster, node| {
        assert_eq!(balances(&cluster.request(node, &transfer(0, 1))), [-1, 1]);
        let before = cluster.request(node, &snapshot());
        let items = [
            json!({"key": "k0", "delete": true}),
            json!({"key": "k1", "by": -2, "min": 0}),
            json!({"key": "k2", "value": "7"}),
        ];
        assert!(cluster.request(node, &txn(items)).starts_with("412"));
        assert_eq!(cluster.request(node, &snapshot()), before);
        assert_eq!(cluster.metric(node, "resolved_intents"), 0);
    });
}

#[test]
#[ignore = "long run"]
fn contending_transfers_and_snapshots_all_succeed_and_leave_no_records() {
    const CLIENTS: u16 = 16;
    let mut rng = fastrand::Rng::with_seed(1);
    let each = sized(6, 60);
    for (cluster, nodes) in [(standalone(), 1), (with_majorities(1).started(), 3)] {
        let mut expected = [0; ACCOUNTS];
        let mut next_transfer = || {
            let from = rng.usize(..ACCOUNTS);
            let to = (from + rng.usize(1..ACCOUNTS)) % ACCOUNTS;
            expected[from] -= 1;
            expected[to] += 1;
            transfer(from, to)
        };
        let start = |n| start_client(&cluster, n % nodes, (0..each).map(|_| next_transfer()).collect());
        let clients: Vec<_> = (0..CLIENTS).map(start).collect();
        while clients.iter().any(|responses| responses.borrow().len() < each) {
            assert_eq!(balances(&cluster.request(A, &snapshot())).iter().sum::<i64>(), 0);
        }
        assert_eq!(balances(&cluster.request(A, &snapshot())), expected);
        cluster.world.run_for(Duration::from_secs(1));
        let records = cluster.metric(A, "transaction_records");
        // Each of the two cores keeps as many record keys as it has once needed.
        assert!((1..=2 * u64::from(CLIENTS) + 4).contains(&records), "{records}");
        cluster.world.run_for(Duration::from_secs(6));
        assert_eq!(cluster.metric(A, "transaction_records"), 0);
    }
}

#[test]
#[ignore = "long run"]
fn a_forwarded_write_is_sent_again_if_its_proposer_stops_waiting_for_an_intent() {
    // One of these nodes forwards to the other.
    for node in [B, C] {
        let cluster = with_majorities(1).started();
        cluster.world.end_stalls();
        interrupt_apply(&cluster, "k", "none");
        // A write that was forwarded to A before its links are seen to close would rightly be `unknown`.
        cluster.world.run_for(Duration::from_millis(20));
        // The intent cannot be resolved before the proposer stops waiting, after three quarters of the timeout.
        let slow_down = |by| cluster.nodes().for_each(|node| cluster.world.disk(ip_of(node)).slow_down(by));
        let responses = start_client(&cluster, node, vec![put_with("if=present", "k95", "v")]);
        cluster.world.run_for(NETWORK_TIMEOUT / 8);
        let until = cluster.world.now() + NETWORK_TIMEOUT * 7 / 10;
        while cluster.world.now() < until {
            slow_down(until.since(cluster.world.now()));
            cluster.world.run_for(Duration::from_millis(10));
        }
        slow_down(Duration::ZERO);
        assert!(responses.borrow().is_empty(), "node {node}: {responses:?}");
        cluster.world.run_for(NETWORK_TIMEOUT);
        assert_eq!(responses.take(), ["200 OK"], "node {node}");
    }
}

#[test]
fn a_stopping_node_retries_conflicts() {
    let cluster = with_majorities(1).started();
    let start = |n: usize| start_client(&cluster, A, vec![transfer(n % 3, (n + 1) % 3)]);
    let clients: Vec<_> = (0..12).map(start).collect();
    let others: Vec<_> = [B, C].map(|node| start_client(&cluster, node, vec![transfer(0, 1); 3])).into();
    cluster.world.run_for(Duration::from_millis(5));
    cluster.world.stop(ip_of(A));
    cluster.world.run_for(Duration::from_secs(3));
    for response in clients.iter().chain(&others).flat_map(|client| client.take()) {
        assert!(response.starts_with("200"), "{response}");
    }
    assert_eq!(balances(&cluster.request(B, &snapshot()))[..3], [-6, 6, 0]);
}

/// Kills the coordinator of a transaction ever later, until it has answered. `check` gets the cluster, and returns how
/// many of the four new values it shows.
fn kill_coordinator_at_each_step(start: impl Fn() -> TestCluster, check: impl Fn(&TestCluster) -> usize) {
    let request = txn((0..4).map(|key| json!({"key": format!("k{key}"), "value": "new"})));
    let warm_up = txn((0..4).map(|key| json!({"key": format!("k{key}"), "value": "old"})));
    let mut outcomes = Vec::new();
    let steps = sized(6, 60);
    for step in 0..=steps {
        let cluster = start();
        cluster.request(A, &warm_up);
        let began = cluster.client.now();
        assert!(cluster.request(A, &warm_up).starts_with("200"));
        let duration = cluster.client.now().since(began);
        let responses = start_client(&cluster, A, vec![request.clone()]);
        cluster.world.run_for(duration * step / steps);
        while step == steps && responses.borrow().is_empty() {
            cluster.world.run_for(duration / steps);
        }
        cluster.world.kill(ip_of(A));
        outcomes.push(check(&cluster));
    }
    outcomes.dedup();
    assert!(outcomes.iter().all(|outcome| [0, 4].contains(outcome)), "{outcomes:?}");
    assert!(outcomes.starts_with(&[0]) && outcomes.ends_with(&[4]), "{outcomes:?}");
}

fn new_values_after_ten_seconds(cluster: &TestCluster, node: u16) -> usize {
    cluster.world.run_for(Duration::from_secs(10));
    assert_eq!(cluster.metric(node, "transaction_records"), 0);
    let rows = cluster.request(node, &get("/scan?prefix=k"));
    assert!(rows.starts_with("200"), "{rows}");
    rows.matches("new").count()
}

#[test]
#[ignore = "long run"]
fn the_other_replicas_finish_the_transaction_of_a_dead_coordinator() {
    kill_coordinator_at_each_step(|| with_majorities(1).started(), |cluster| new_values_after_ten_seconds(cluster, B));
}

#[test]
fn a_restarted_node_finishes_its_transactions_and_reads_see_them_whole_at_once() {
    kill_coordinator_at_each_step(standalone, |cluster| {
        boot_standalone(cluster, MemoryPool::default().size());
        // The lease is renewed in time, while the transaction that tests it waits for an intent.
        cluster.request(A, &put_with("ttl=300ms", "lease", "v"));
        let items = [json!({"key": "k1"}), json!({"key": "lease", "if": "present"})];
        let guarded = start_client(cluster, A, vec![txn(items)]);
        cluster.world.run_for(Duration::from_millis(100));
        cluster.request(A, &put("lease", "v"));
        let is_new = cluster.request(A, &get("/kv/k0")) == "200 new";
        let count = new_values_after_ten_seconds(cluster, A);
        assert_eq!(is_new, count > 0);
        assert!(guarded.borrow()[0].starts_with("200"), "{guarded:?}");
        count
    });
}

#[test]
fn a_former_replica_leaves_its_records_to_the_current_ones() {
    let mut cluster = TestCluster::running(1);
    assert!(cluster.request(A, &txn([json!({"key": "k", "value": "v"})])).starts_with("200"));
    cluster.nodes().for_each(|node| cluster.world.kill(ip_of(node)));
    cluster.replication_factor = 1;
    cluster.reforms = true;
    let cluster = cluster.started();
    cluster.world.run_for(SETTLE_TIME);
    cluster.nodes().for_each(|node| assert_eq!(cluster.metric(node, "transaction_records"), 0));
}
