//! Refills a member while a client overwrites and deletes, and kills it and one of its senders meanwhile.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use crate::client::Connection;
use crate::cluster::six_nodes::SixNodes;
use crate::test_size::sized;
use crate::three_nodes::{get, wait_until};

const COORDINATOR: usize = 0;
const SENDER: usize = 1;
const RECEIVER: usize = 2;
/// Small memtables make small pieces. Without anti-entropy, only the refill can bring the rows that no client touches.
const SETTINGS: [(&str, &str); 3] = [("MEMTABLE_SIZE", "64KB"), ("BLOB_THRESHOLD", "4KB"), ("REPAIR_INTERVAL", "0s")];
/// A rate at which the refill lasts until its sender is restarted without it.
const SLOW: [(&str, &str); 1] = [("MOVE_RATE", "200KB")];

/// The value of each key, or `None` if it is deleted.
type Model = BTreeMap<String, Option<String>>;

fn key(at: usize) -> String {
    format!("row:{at:06}")
}

/// One value in twenty goes to a blob file.
fn value(at: usize, round: usize) -> String {
    format!("{at} in round {round}. ").repeat(if at.is_multiple_of(20) { 400 } else { 50 })
}

fn metric(cluster: &SixNodes, at: usize, name: &str) -> u64 {
    let metrics: Value = serde_json::from_str(&get(cluster.node(at), "/metrics").1).expect("JSON");
    metrics[name].as_u64().expect("a number")
}

fn wait_for_metric(cluster: &SixNodes, at: usize, name: &str, is_reached: impl Fn(u64) -> bool) {
    wait_until(name, || {
        let value = metric(cluster, at, name);
        is_reached(value).then_some(()).ok_or(value.to_string())
    });
}

/// Repeats a batch until it is acknowledged, and then applies it to the model.
fn write(port: u16, model: &mut Model, rows: Vec<(String, Option<String>)>) {
    let item = |(key, value): &(String, Option<String>)| match value {
        Some(value) => json!({"key": key, "value": value}),
        None => json!({"key": key, "delete": true}),
    };
    let body = json!({"items": rows.iter().map(item).collect::<Vec<_>>()}).to_string();
    wait_until("a write", || {
        let answer = Connection::open(port).and_then(|mut client| client.post("/batch", body.as_bytes()));
        let answer = answer.map_err(|error| error.to_string())?;
        (answer.status == 200).then_some(()).ok_or(answer.text())
    });
    model.extend(rows);
}

/// Overwrites and deletes random keys of the even half, until `is_done` is set.
fn keep_writing(port: u16, model: &mut Model, is_done: &AtomicBool) {
    let mut rng = fastrand::Rng::with_seed(1);
    for round in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let at = 2 * rng.usize(..model.len() / 2);
        write(port, model, vec![(key(at), (rng.u8(..3) > 0).then(|| value(at, round)))]);
    }
}

fn refill_with_crashes(cluster: &mut SixNodes) {
    cluster.assert_command(COORDINATOR, "replace @2 -detach", 0, "moving");
    wait_for_metric(cluster, RECEIVER, "pulled_bytes", |bytes| bytes > 0);
    cluster.kill(RECEIVER);
    cluster.start_node(RECEIVER);
    wait_for_metric(cluster, RECEIVER, "pulled_bytes", |bytes| bytes > 0);
    assert_eq!(metric(cluster, SENDER, "epoch"), 2);
    cluster.kill(SENDER);
    cluster.start_node(SENDER);
    // The refill may take long on a busy machine, so the time limit applies only to each step of its progress.
    let is_done = || metric(cluster, RECEIVER, "epoch") == 3;
    while !is_done() {
        let pulled = metric(cluster, RECEIVER, "pulled_bytes");
        wait_for_metric(cluster, RECEIVER, "pulled_bytes", |bytes| bytes > pulled || is_done());
    }
}

#[test]
#[ignore = "long run"]
fn a_refilled_member_agrees_with_its_clients_although_it_and_a_sender_are_killed() {
    let mut cluster = SixNodes::start(&SETTINGS);
    let port = cluster.port(COORDINATOR);
    let mut model = Model::new();
    let all: Vec<usize> = (0..sized(6_000, 60_000)).collect();
    for batch in all.chunks(200) {
        write(port, &mut model, batch.iter().map(|at| (key(*at), Some(value(*at, 0)))).collect());
    }
    cluster.kill_and_wipe(RECEIVER);
    cluster.start_node(RECEIVER);
    cluster.stop(SENDER);
    cluster.start_node_with(SENDER, &SLOW);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| keep_writing(port, &mut model, &is_done));
        let refill = scope.spawn(|| refill_with_crashes(&mut cluster)).join();
        is_done.store(true, Ordering::Relaxed);
        refill.expect("the refill has ended");
    });
    // Hints bring the writes that the receiver has missed while it was down.
    for name in ["hint_bytes", "dirty_slices"] {
        wait_for_metric(&cluster, COORDINATOR, name, |value| value == 0);
    }
    assert!(metric(&cluster, RECEIVER, "blob_files") > 0);
    cluster.kill(COORDINATOR);
    cluster.kill(SENDER);

    let mut client = cluster.node(RECEIVER).connect();
    for (key, value) in &model {
        let answer = client.get(&format!("/kv/{key}?consistency=one")).expect("an answer");
        assert_eq!(answer.status, if value.is_some() { 200 } else { 404 }, "{key}");
        assert!(value.as_ref().is_none_or(|value| *value == answer.text()), "{key}");
    }
    let scan = client.get("/scan?prefix=row:&consistency=one").expect("an answer");
    model.retain(|_, value| value.is_some());
    assert!(serde_json::from_slice::<Model>(&scan.body).expect("JSON") == model, "the scan differs");
}
