//! Tests of requests that arrive while the members of a cluster are still starting. They wait, and then succeed.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::town::*;
use crate::node::tests::{Client, get, post, put};

/// An operator starts all nodes with one command, and writes immediately.
#[test]
fn a_client_of_a_cluster_that_was_just_started_waits_and_is_answered() {
    for seed in 0..60 {
        let mut town = Town::new(seed);
        town.quorum = 2;
        let mut late = fastrand::Rng::with_seed(seed);
        for node in [A, B, C] {
            town.launch(node);
            town.world.run_for(Duration::from_millis(late.u64(1..60)));
        }
        let first = ["/put ", "/put?if=absent "][usize::from(seed >= 30)];
        for (node, request, want) in [
            (A, put("k", "v").replace("/put ", first), "200 OK"),
            (C, get("/get?key=k"), "200 v"),
        ] {
            assert_eq!(town.ask_early(node, &request), want, "SEED={seed}");
        }
    }
}

/// W and R can be met before the last member is back. A request that needs that member too waits for it.
#[test]
fn a_request_for_more_replicas_than_usual_waits_for_the_last_member() {
    for seed in 0..12 {
        let town = Town::whole(seed);
        let all = put_with("w=3", "k", "v");
        assert_eq!(town.ask(A, &all), "200 OK", "SEED={seed}");
        for node in [A, B, C] {
            town.world.kill(ip_of(node));
        }
        let mut late = fastrand::Rng::with_seed(seed);
        town.launch(A);
        town.launch(B);
        town.world
            .run_for(Duration::from_millis(late.u64(300..900)));
        let usual = town.ask_early(A, &get("/get?key=k"));
        assert_eq!(usual, "200 v", "SEED={seed}");
        let (request, wanted) = match seed % 4 {
            0 => (all, "200 OK"),
            1 => (post("/delete?key=k&consistency=all", ""), "200 Deleted"),
            2 => (get("/get?key=k&r=3"), "200 v"),
            _ => (get("/scan?consistency=all"), "200 {\"k\":\"v\"}\n"),
        };
        let (rt, answers) = (town.client.clone(), Rc::new(RefCell::new(Vec::new())));
        let to = Rc::clone(&answers);
        town.client.spawn(async move {
            let answer = Client::connect(&rt, address(A), seed).ask(&request).await;
            to.borrow_mut().push(answer);
        });
        town.world.run_for(Duration::from_millis(late.u64(50..500)));
        assert!(answers.borrow().is_empty(), "SEED={seed}: {answers:?}");
        town.launch(C);
        town.world.run_for(Duration::from_secs(3));
        assert_eq!(*answers.borrow(), [wanted], "SEED={seed}");
    }
}

/// Requests stop waiting for a member that has not appeared within three seconds.
#[test]
fn a_request_that_needs_a_lost_member_is_refused_in_the_end() {
    let town = Town::whole(1);
    for node in [A, B, C] {
        town.world.kill(ip_of(node));
    }
    town.launch(A);
    town.launch(B);
    let refused = town.ask_early(A, &get("/get?key=k&r=3"));
    assert!(refused.starts_with("503 "), "{refused}");
    let took = town.world.now();
    let again = town.ask(A, &get("/get?key=k&r=3"));
    assert_eq!(again, refused);
    assert!(town.world.now() - took < Duration::from_millis(100));
}
