//! Tests of the limits on requests that are held back for a proposer that does not answer.

use super::*;
use crate::base::limits::HELD_FOR_PROPOSERS_MAX;
use crate::base::member::NodeId;
use crate::cluster::ring::Ring;
use crate::http::Method;

/// Starts three members with one core each, and with this `NETWORK_TIMEOUT`.
fn start(timeout: Duration) -> TestCluster {
    let mut cluster = with_majorities(0);
    cluster.nodes.iter_mut().for_each(|node| node.cores = 1);
    cluster.adjust = Box::new(move |config| config.cluster.as_mut().expect("a member").timeout = timeout);
    cluster.world.end_stalls();
    cluster.world.widen_sockets();
    cluster.without_fast_rounds().started()
}

/// Returns keys for which C proposes, and B in its place.
fn keys_of_c(cluster: &TestCluster) -> impl Iterator<Item = String> {
    let ring = Ring::new(&cluster.config(A).cluster.expect("a member").topology);
    let keys = (0..).map(|number| format!("k{number}"));
    keys.filter(move |key| ring.replicas(Partitioner::UNGROUPED.hash(key.as_bytes()).slice()) == [C, B, A].map(NodeId))
}

/// A loses C half a second before B does. A holds the increment for 0.9 s, and B would hold it for another 0.5 s.
#[test]
fn the_time_of_a_held_request_runs_on_at_the_next_member() {
    for (timeout_ms, expected, value) in [(2000, "200 2", "200 2"), (1100, "outcome: not_applied", "200 1")] {
        let cluster = start(Duration::from_millis(timeout_ms));
        let key = keys_of_c(&cluster).next().unwrap();
        assert_eq!(cluster.request(A, &put_with("w=3", &key, "0")), "200 OK");
        cluster.world.partition(ip_of(A), ip_of(C));
        cluster.world.partition(ip_of(C), ip_of(A));
        cluster.world.run_for(Duration::from_millis(500));
        assert_eq!(cluster.request(B, &put_with("w=3", &key, "1")), "200 OK");
        cluster.world.pause(ip_of(C));
        cluster.world.run_for(Duration::from_millis(100));

        let response = cluster.request(A, &post(&format!("/incr?key={key}"), ""));
        assert!(response.contains(expected), "{response}");
        cluster.world.run_for(SETTLE_TIME);
        assert_eq!(cluster.request(B, &get(&format!("/kv/{key}"))), value);
    }
}

#[test]
#[ignore = "long run"]
fn requests_beyond_the_limit_are_refused_and_the_held_ones_succeed() {
    const PIPELINED: usize = 100;
    let cluster = start(Duration::from_secs(10));
    let mut keys = keys_of_c(&cluster);
    cluster.world.pause(ip_of(C));
    cluster.world.run_for(Duration::from_millis(300));
    let mut clients = Vec::new();
    for _ in 0..=HELD_FOR_PROPOSERS_MAX / PIPELINED {
        let requests: String = keys.by_ref().take(PIPELINED).map(|key| put_with("if=absent", &key, "v")).collect();
        clients.push(cluster.start_request(A, &requests));
    }
    let mut succeeded = 0;
    for client in &mut clients {
        for _ in 0..PIPELINED {
            let response = cluster.world.run(&cluster.client, client.read_response(Method::Post));
            assert!(
                response == "200 OK" || response.contains("did not answer in time; nothing was done"),
                "{response}"
            );
            succeeded += usize::from(response == "200 OK");
        }
    }
    assert_eq!(succeeded, HELD_FOR_PROPOSERS_MAX);
}
