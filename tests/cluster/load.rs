//! Runs the clients of `kvstore verify` while nodes are killed and paused, one at a time. No guarantee may be violated,
//! and in the end all replicas must be equal.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use kvstore::judge::live::{self, Node, summary};
use kvstore::rt::plain::Clock;
use kvstore::rt::stop::Stop;

use crate::trio::{Trio, get, is, log, plan, until};

const ROUNDS: usize = 3;
/// Requests that must arrive while a fault lasts: enough for every client to have run into it.
const REQUESTS_PER_FAULT: u64 = 200;

#[test]
fn promises_are_kept_while_nodes_die_and_pause() {
    let mut trio = Trio::start(&[]);
    let nodes = [0, 1, 2].map(|at| Node {
        host: format!("localhost:{}", trio.port(at)),
        address: SocketAddr::from((Ipv4Addr::LOCALHOST, trio.port(at))),
    });
    let plan = plan("k");
    let (clock, over) = (Clock::start(), Stop::default());
    let at_work = {
        let (plan, nodes, over) = (plan.clone(), nodes.clone(), over.clone());
        // Not in a scope: a failed assertion would wait for the clients.
        std::thread::spawn(move || live::work_with_conditions(&plan, &nodes, clock, &over))
    };
    for round in 0..ROUNDS {
        disturb(&mut trio, round % 3, (round + 1) % 3);
    }
    over.raise();
    let mut watched = at_work.join().expect("the clients end");
    let (stop, patience) = (Stop::default(), Duration::from_secs(60));
    let settled = live::settle(&plan, &nodes, clock, &stop, patience, &mut watched);
    let settled = settled.expect("sockets");
    println!("{}", summary(&watched.history, watched.unanswered));
    assert_eq!((watched.wrong, watched.refused), (Vec::new(), None));
    assert!(settled.is_complete() && settled.unequal == 0, "{settled:?}");
    assert!(watched.calls.len() > 100, "{}", watched.calls.len());
    if let Err(broken) = plan
        .judge(&watched.history)
        .and(plan.judge_calls(&watched.calls))
    {
        panic!("key {}: {}", broken.key, broken.text);
    }
    // A hint may have died with its node, and `settle` has not read these keys.
    for key in watched
        .calls
        .iter()
        .map(|call| call.key)
        .collect::<BTreeSet<_>>()
    {
        get(trio.node(0), &format!("/get?key=k{key}&r=3"));
    }
    let scans: Vec<_> = trio.running().map(|node| get(node, "/scan?r=1")).collect();
    assert!(scans.windows(2).all(|pair| pair[0] == pair[1]), "{scans:?}");
}

/// Kills one node and starts it again, then pauses another one for a while.
fn disturb(trio: &mut Trio, killed: usize, paused: usize) {
    trio.kill(killed);
    is_asked(trio, killed);
    trio.begin(killed);
    trio.is_whole();
    is_asked(trio, paused);

    trio.node(paused).signal("STOP");
    for at in (0..3).filter(|at| *at != paused) {
        is(trio.node(at), 200, "degraded");
    }
    is_asked(trio, paused);
    let told = log(trio.node(paused)).len();
    trio.node(paused).signal("CONT");
    trio.is_whole();
    is_asked(trio, killed);
    // The node must know that it was paused itself, and not take its peers for down.
    let told = log(trio.node(paused)).split_off(told);
    assert!(!told.contains(" is down: "), "{told}");
}

/// Waits until the clients have sent [`REQUESTS_PER_FAULT`] more requests to all nodes but one.
fn is_asked(trio: &Trio, except: usize) {
    let asked = || -> u64 {
        let nodes = (0..3).filter(|at| *at != except);
        let counted = nodes.map(|at| {
            let (_, text) = get(trio.node(at), "/metrics");
            let metrics: serde_json::Value = serde_json::from_str(&text).expect("JSON");
            let count = |name: &str| metrics[name].as_u64().expect(name);
            count("reads") + count("writes")
        });
        counted.sum()
    };
    let enough = asked() + REQUESTS_PER_FAULT;
    until("at work", || {
        let missing = enough.saturating_sub(asked());
        (missing == 0)
            .then_some(())
            .ok_or(format!("{missing} requests too few"))
    });
}
