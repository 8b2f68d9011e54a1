//! Runs every kind of membership change in turn, each with a network partition and a `kill -9` during streaming. The
//! clients of `kvstore verify` run all the time, in a namespace from which they reach every node.

use crate::fleet::{has_lasting, lasting_row};
use crate::members::verified;
use crate::networks::{Networks, said_by};
use crate::trio::until;

/// The namespace of the clients and the operator. Each namespace with a lower number has a node.
const OUTSIDE: usize = 7;
/// The number of keys that are written at the start and never changed. Every fifth one is deleted.
const LASTING: usize = 100;

const USUAL: [(&str, &str); 2] = [("KVSTORE_JOIN", "true"), ("KVSTORE_CORES", "1")];
/// Settings with a streaming rate so low that the preloaded keys never arrive.
const CRAWLING: [(&str, &str); 3] = [USUAL[0], USUAL[1], ("MOVE_RATE", "1KB")];

struct Step {
    order: &'static str,
    /// The node to kill. It has rows to stream, so the change cannot finish before the node has been killed and
    /// restarted.
    killed: usize,
    /// The node that is partitioned from all others.
    cut: usize,
    /// The members after the step.
    members: &'static [usize],
}

const fn step(order: &'static str, killed: usize, cut: usize, members: &'static [usize]) -> Step {
    Step {
        order,
        killed,
        cut,
        members,
    }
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
fn members_change_in_every_way_among_cuts_and_kills() {
    let Some(mut networks) = Networks::unless_skipped(OUTSIDE) else {
        return;
    };
    (1..OUTSIDE).for_each(|at| networks.begin(at, &USUAL));
    are_whole(&networks, &[1, 2, 3]);
    fill(&networks);
    let outside = std::thread::spawn(move || {
        verified(&networks.enter(OUTSIDE), || go_through(&mut networks));
    });
    outside.join().expect("it has passed");
}

fn go_through(networks: &mut Networks) {
    let mut members: &[usize] = &[1, 2, 3];
    for (done, step) in STEPS.iter().enumerate() {
        networks.kill(step.killed);
        networks.begin(step.killed, &CRAWLING);
        are_whole(networks, members);
        if step.order == LOST_DISK {
            networks.lose(3);
            networks.begin(3, &USUAL);
        }
        disturb(networks, step);
        let calm = format!("epoch {}: {} members", 2 * done + 2, step.members.len());
        step.members
            .iter()
            .for_each(|at| shows(networks, *at, &calm));
        members = step.members;
        are_whole(networks, members);
        for at in members {
            has_lasting(LASTING, *at, |target| networks.ask(*at, target, None));
        }
    }
}

/// Starts a membership change, injects the faults, and leaves the change able to finish.
fn disturb(networks: &mut Networks, step: &Step) {
    let Step {
        order, killed, cut, ..
    } = *step;
    // It waits for copies that are being filled, and for rows that are being removed.
    until(order, || {
        let text =
            said_by(networks.spawn(OUTSIDE, &format!("cluster -at @{killed} {order} -detach")));
        text.contains(": moving").then_some(()).ok_or(text)
    });
    shows(networks, cut, "moving: ");
    let others = (1..OUTSIDE).filter(|at| *at != cut);
    networks.cut(
        &others
            .flat_map(|at| [(at, cut), (cut, at)])
            .collect::<Vec<_>>(),
    );
    let text = said_by(networks.spawn(OUTSIDE, &format!("cluster -at @{cut} cancel")));
    assert!(text.contains("nothing was changed: "), "{order}: {text}");
    shows(networks, killed, "moving: ");
    networks.kill(killed);
    networks.mend();
    networks.begin(killed, &USUAL);
}

fn shows(networks: &Networks, at: usize, wanted: &str) {
    until(wanted, || {
        let text = said_by(networks.spawn(OUTSIDE, &format!("cluster -at @{at}")));
        text.contains(wanted).then_some(()).ok_or(text)
    });
}

fn are_whole(networks: &Networks, members: &[usize]) {
    for at in members {
        until(&format!("whole: node {at}"), || {
            let (_, text) = networks.ask(*at, "/health", None);
            text.contains(r#""status":"ok""#).then_some(()).ok_or(text)
        });
    }
}

fn fill(networks: &Networks) {
    let rows = (0..LASTING).map(lasting_row);
    let puts = rows
        .clone()
        .map(|(key, value)| serde_json::json!({"key": key, "value": value}));
    let deletions = rows
        .step_by(5)
        .map(|(key, _)| serde_json::json!({"key": key, "delete": true}));
    for items in [puts.collect::<Vec<_>>(), deletions.collect()] {
        let body = serde_json::json!({"items": items}).to_string();
        let (status, text) = networks.ask(1, "/batch?w=3", Some(&body));
        assert_eq!(status, 200, "{text}");
    }
}
