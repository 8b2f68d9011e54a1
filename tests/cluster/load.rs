//! Runs the clients of `kvstore verify` while nodes are killed and paused, one at a time. No guarantee may be violated,
//! and in the end all replicas must be equal.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use kvstore::checker::live;
use kvstore::checker::live::{Node, summary};
use kvstore::rt::stop::Stop;
use kvstore::rt::threaded::Clock;

use crate::three_nodes::{SHORT_TIMEOUT, ThreeNodes, get, log, plan, wait_for_health, wait_until};

const ROUNDS: usize = 3;
/// Requests that must arrive while a fault lasts: enough for every client to have run into it.
const REQUESTS_PER_FAULT: u64 = 200;

#[test]
#[ignore = "long run"]
fn guarantees_hold_while_nodes_are_killed_and_paused() {
    let mut cluster = ThreeNodes::start(&[SHORT_TIMEOUT]);
    let nodes = [0, 1, 2].map(|at| Node {
        host: format!("localhost:{}", cluster.port(at)),
        address: SocketAddr::from((Ipv4Addr::LOCALHOST, cluster.port(at))),
    });
    let plan = plan("k");
    let clock = Clock::start();
    let over = Stop::default();
    let at_work = {
        let plan = plan.clone();
        let nodes = nodes.clone();
        let over = over.clone();
        let workloads = live::Workloads { conditions: true, ..Default::default() };
        // Not in a scope: a failed assertion would wait for the clients.
        std::thread::spawn(move || live::run_clients(&plan, &nodes, clock, &over, workloads, None))
    };
    for round in 0..ROUNDS {
        kill_and_pause(&mut cluster, round % 3, (round + 1) % 3);
    }
    over.raise();
    let mut watched = at_work.join().expect("the clients end");
    let stop = Stop::default();
    let timeout = Duration::from_secs(60);
    let settled = live::await_convergence(&plan, &nodes, clock, &stop, timeout, &mut watched);
    let settled = settled.expect("sockets");
    println!("{}", summary(&watched.history, watched.unanswered));
    assert_eq!((watched.invalid_responses, watched.refusal), (Vec::new(), None));
    assert!(settled.is_complete() && settled.unequal == 0, "{settled:?}");
    assert!(watched.calls.len() > 100, "{}", watched.calls.len());
    if let Err(broken) = plan.check_history(&watched.history).and(plan.check_calls(&watched.calls)) {
        panic!("key {}: {}", broken.key, broken.text);
    }
    // A hint may have died with its node, and `settle` has not read these keys.
    for key in watched.calls.iter().map(|call| call.key).collect::<BTreeSet<_>>() {
        get(cluster.node(0), &format!("/get?key=k{key}&r=3"));
    }
    // A read answers before it repairs, and a key may expire between two scans.
    wait_until("the replicas are equal", || {
        let scans: Vec<_> = cluster.running().map(|node| get(node, "/scan?r=1")).collect();
        let are_equal = scans.windows(2).all(|pair| pair[0] == pair[1]);
        are_equal.then_some(()).ok_or(format!("{scans:?}"))
    });
}

/// Kills one node and starts it again, then pauses another one for a while.
fn kill_and_pause(cluster: &mut ThreeNodes, killed: usize, paused: usize) {
    cluster.kill(killed);
    wait_for_requests(cluster, killed);
    cluster.start_node(killed);
    cluster.wait_until_healthy();
    wait_for_requests(cluster, paused);

    cluster.node(paused).signal("STOP");
    for at in (0..3).filter(|at| *at != paused) {
        wait_for_health(cluster.node(at), 200, "degraded");
    }
    wait_for_requests(cluster, paused);
    let told = log(cluster.node(paused)).len();
    cluster.node(paused).signal("CONT");
    cluster.wait_until_healthy();
    wait_for_requests(cluster, killed);
    // The node must know that it was paused itself, and not take its peers for down.
    let told = log(cluster.node(paused)).split_off(told);
    assert!(!told.contains(" is down: "), "{told}");
}

/// Waits until the clients have sent [`REQUESTS_PER_FAULT`] more requests to all nodes but one.
fn wait_for_requests(cluster: &ThreeNodes, except: usize) {
    let asked = || -> u64 {
        let nodes = (0..3).filter(|at| *at != except);
        let counted = nodes.map(|at| {
            let (_, text) = get(cluster.node(at), "/metrics");
            let metrics: serde_json::Value = serde_json::from_str(&text).expect("JSON");
            let count = |name: &str| metrics[name].as_u64().expect(name);
            count("reads") + count("writes")
        });
        counted.sum()
    };
    let enough = asked() + REQUESTS_PER_FAULT;
    wait_until("at work", || {
        let missing = enough.saturating_sub(asked());
        (missing == 0).then_some(()).ok_or(format!("{missing} requests too few"))
    });
}
