//! Runs every kind of membership change in turn, each with a network partition and a `kill -9` during streaming. The
//! clients of `kvstore verify` run all the time, in a namespace from which they reach every node.

use crate::cluster::members::run_verified;
use crate::cluster::networks::Networks;
use crate::cluster::six_nodes::{assert_preloaded_keys, preloaded_row};
use crate::process::finish;
use crate::three_nodes::wait_until;

/// The namespace of the clients and the operator. Each namespace with a lower number has a node.
const CLIENT_NAMESPACE: usize = 7;
/// The number of keys that are written at the start and never changed. Every fifth one is deleted.
const PRELOADED_KEYS: usize = 100;

const SETTINGS: [(&str, &str); 2] = [("KVSTORE_JOIN", "true"), ("KVSTORE_CORES", "1")];
/// Settings with a streaming rate so low that the preloaded keys never arrive.
const SLOW_STREAMING: [(&str, &str); 3] = [SETTINGS[0], SETTINGS[1], ("MOVE_RATE", "1KB")];

struct Step {
    change: &'static str,
    /// The node to kill. It has rows to stream, so the change cannot finish before the node has been killed and
    /// restarted.
    killed: usize,
    /// The node that is partitioned from all others.
    cut: usize,
    /// The members after the step.
    members: &'static [usize],
}

const fn step(change: &'static str, killed: usize, cut: usize, members: &'static [usize]) -> Step {
    Step { change, killed, cut, members }
}

const STEPS: [Step; 8] = [
    step("add @4", 1, 2, &[1, 2, 3, 4]),
    step("add @5", 2, 5, &[1, 2, 3, 4, 5]),
    step("set n=5", 3, 3, &[1, 2, 3, 4, 5]),
    step("set n=3", 4, 1, &[1, 2, 3, 4, 5]),
    step("remove @1", 1, 4, &[2, 3, 4, 5]),
    step("remove @5", 5, 5, &[2, 3, 4]),
    step("replace @2 @6", 2, 3, &[3, 4, 6]),
    step(LOST_DISK, 4, 6, &[3, 4, 6]),
];
const LOST_DISK: &str = "replace @3";

#[test]
#[ignore = "long run"]
fn every_kind_of_membership_change_survives_partitions_and_crashes() {
    let Some(mut networks) = Networks::unless_skipped(CLIENT_NAMESPACE) else {
        return;
    };
    (1..CLIENT_NAMESPACE).for_each(|at| networks.start_node(at, &SETTINGS));
    wait_until_healthy(&networks, &[1, 2, 3]);
    fill(&networks);
    let outside = std::thread::spawn(move || {
        run_verified(&networks.enter(CLIENT_NAMESPACE), || run_steps(&mut networks));
    });
    outside.join().expect("it has passed");
}

fn run_steps(networks: &mut Networks) {
    let mut members: &[usize] = &[1, 2, 3];
    for (done, step) in STEPS.iter().enumerate() {
        networks.kill(step.killed);
        networks.start_node(step.killed, &SLOW_STREAMING);
        wait_until_healthy(networks, members);
        if step.change == LOST_DISK {
            networks.kill_and_wipe(3);
            networks.start_node(3, &SETTINGS);
        }
        start_change_with_faults(networks, step);
        let stable = format!("epoch {}: {} members", 2 * done + 3, step.members.len());
        step.members.iter().for_each(|at| wait_for_status(networks, *at, &stable));
        members = step.members;
        wait_until_healthy(networks, members);
        for at in members {
            assert_preloaded_keys(PRELOADED_KEYS, *at, |target| networks.request(*at, target, None));
        }
    }
}

/// Starts a membership change, injects the faults, and leaves the change able to finish.
fn start_change_with_faults(networks: &mut Networks, step: &Step) {
    let Step { change, killed, cut, .. } = *step;
    // It waits for copies that are being filled, and for rows that are being removed.
    wait_until(change, || {
        let text = finish(networks.spawn(CLIENT_NAMESPACE, &format!("cluster -at @{killed} {change} -detach"))).text();
        text.contains(": moving").then_some(()).ok_or(text)
    });
    wait_for_status(networks, cut, "moving: ");
    let others = (1..CLIENT_NAMESPACE).filter(|at| *at != cut);
    networks.cut(&others.flat_map(|at| [(at, cut), (cut, at)]).collect::<Vec<_>>());
    let text = finish(networks.spawn(CLIENT_NAMESPACE, &format!("cluster -at @{cut} cancel"))).text();
    assert!(text.contains("nothing was changed: "), "{change}: {text}");
    wait_for_status(networks, killed, "moving: ");
    networks.kill(killed);
    networks.remove_partition();
    networks.start_node(killed, &SETTINGS);
}

fn wait_for_status(networks: &Networks, at: usize, wanted: &str) {
    wait_until(wanted, || {
        let text = finish(networks.spawn(CLIENT_NAMESPACE, &format!("cluster -at @{at}"))).text();
        text.contains(wanted).then_some(()).ok_or(text)
    });
}

fn wait_until_healthy(networks: &Networks, members: &[usize]) {
    for at in members {
        wait_until(&format!("whole: node {at}"), || {
            let (_, text) = networks.request(*at, "/health", None);
            text.contains(r#""status":"ok""#).then_some(()).ok_or(text)
        });
    }
}

fn fill(networks: &Networks) {
    let rows = (0..PRELOADED_KEYS).map(preloaded_row);
    let puts = rows.clone().map(|(key, value)| serde_json::json!({"key": key, "value": value}));
    let deletions = rows.step_by(5).map(|(key, _)| serde_json::json!({"key": key, "delete": true}));
    for items in [puts.collect::<Vec<_>>(), deletions.collect()] {
        let body = serde_json::json!({"items": items}).to_string();
        let (status, text) = networks.request(1, "/batch?w=3", Some(&body));
        assert_eq!(status, 200, "{text}");
    }
}
