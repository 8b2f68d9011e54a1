//! Tests of requests that arrive while the members of a cluster are still starting. They wait, and then succeed.

mod slips;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::fixture::*;
use crate::base::test_size::seeds;
use crate::cluster::standing::DOWN_AFTER;
use crate::node::tests::client::{Client, get, post, put};
use crate::rt::sim::World;

/// An operator starts all nodes with one command, and writes immediately.
#[test]
fn requests_to_a_starting_cluster_wait_and_then_succeed() {
    for seed in seeds(60) {
        let mut cluster = TestCluster::new(seed);
        cluster.quorum = 2;
        let mut rng = fastrand::Rng::with_seed(seed);
        for node in [A, B, C] {
            cluster.launch(node);
            cluster.world.run_for(Duration::from_millis(rng.u64(1..60)));
        }
        let first = ["/put ", "/put?if=absent "][usize::from(seed >= 30)];
        for (node, request, want) in
            [(A, put("k", "v").replace("/put ", first), "200 OK"), (C, get("/get?key=k"), "200 v")]
        {
            assert_eq!(cluster.request_when_listening(node, &request), want, "SEED={seed}");
        }
    }
}

/// W and R can be met before the last member is back. A request that needs that member too waits for it.
#[test]
fn a_request_for_more_replicas_than_usual_waits_for_the_last_member() {
    for seed in seeds(12) {
        let cluster = TestCluster::running(seed);
        let all = put_with("w=3", "k", "v");
        assert_eq!(cluster.request(A, &all), "200 OK", "SEED={seed}");
        for node in [A, B, C] {
            cluster.world.kill(ip_of(node));
        }
        let mut rng = fastrand::Rng::with_seed(seed);
        cluster.launch(A);
        cluster.launch(B);
        cluster.world.run_for(Duration::from_millis(rng.u64(300..900)));
        let usual = cluster.request_when_listening(A, &get("/get?key=k"));
        assert_eq!(usual, "200 v", "SEED={seed}");
        let (request, expected) = match seed % 4 {
            0 => (all, "200 OK"),
            1 => (post("/delete?key=k&consistency=all", ""), "200 Deleted"),
            2 => (get("/get?key=k&r=3"), "200 v"),
            _ => (get("/scan?consistency=all"), "200 {\"k\":\"v\"}\n"),
        };
        let rt = cluster.client.clone();
        let responses = Rc::new(RefCell::new(Vec::new()));
        let to = Rc::clone(&responses);
        cluster.client.spawn(async move {
            let response = Client::connect(&rt, address(A), seed).request(&request).await;
            to.borrow_mut().push(response);
        });
        cluster.world.run_for(Duration::from_millis(rng.u64(50..500)));
        assert!(responses.borrow().is_empty(), "SEED={seed}: {responses:?}");
        cluster.launch(C);
        cluster.world.run_for(Duration::from_secs(3));
        assert_eq!(*responses.borrow(), [expected], "SEED={seed}");
    }
}

/// Requests stop waiting for a member that has not appeared within three seconds.
#[test]
fn a_request_that_needs_a_lost_member_is_eventually_refused() {
    let cluster = TestCluster::running(1);
    for node in [A, B, C] {
        cluster.world.kill(ip_of(node));
    }
    cluster.launch(A);
    cluster.launch(B);
    let refused = cluster.request_when_listening(A, &get("/get?key=k&r=3"));
    assert!(refused.starts_with("503 "), "{refused}");
    let started_at = cluster.world.now();
    let again = cluster.request(A, &get("/get?key=k&r=3"));
    assert_eq!(again, refused);
    assert!(cluster.world.now() - started_at < Duration::from_millis(100));
}

/// The members that started first refuse to read for the last one until they have connected to it.
#[test]
fn scans_and_prefix_deletions_wait_for_a_new_cluster() {
    for seed in seeds(10) {
        for request in [
            get("/scan?consistency=all"),
            get("/scan?consistency=quorum&limit=1"),
            get("/scan?consistency=all&delimiter=/"),
            post("/delete?prefix=k&consistency=all", ""),
        ] {
            let cluster = TestCluster::new(seed);
            for node in [A, B, C] {
                cluster.world.run_for(Duration::from_millis(200 + 20 * seed));
                cluster.launch(node);
            }
            let response = cluster.request_when_listening(C, &request);
            assert!(response.starts_with("200 "), "SEED={seed}: {request}{response}");
        }
    }
}

#[test]
fn a_restarted_member_serves_quorums_without_waiting_for_a_stopped_or_frozen_one() {
    for seed in seeds(6) {
        for silence in [World::kill, World::pause] {
            let cluster = TestCluster::running(seed);
            assert_eq!(cluster.request(A, &put_with("w=3", "k", "v")), "200 OK");
            cluster.stop(A);
            silence(&cluster.world, ip_of(C));
            let started_at = cluster.world.now();
            cluster.launch(A);
            assert_eq!(cluster.request_when_listening(A, &get("/get?key=k&consistency=quorum")), "200 v");
            assert_eq!(cluster.request(A, &put_with("w=2", "k", "w")), "200 OK");
            assert!(cluster.world.now() - started_at < DOWN_AFTER, "SEED={seed}");
        }
    }
}
