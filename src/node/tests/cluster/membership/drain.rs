//! Tests that a node finishes the requests that it has accepted before it ceases to be a member.

use std::cell::RefCell;
use std::rc::Rc;

use super::*;
use crate::base::limits::DRAIN_TIMEOUT;
use crate::node::tests::cluster::put_with;

const CANCEL: &str = "DELETE /cluster HTTP/1.1\r\nHost: node\r\n\r\n";
const REMOVE_C: &str = r#"{"remove":["c:1"]}"#;
const CLIENTS_PER_NODE: u16 = 3;

/// Runs `change` while clients of the `leaving` nodes repeat transactions until one fails. Asserts that each client is
/// then refused, and that exactly its acknowledged transactions have taken effect.
fn assert_no_transaction_fails(cluster: &TestCluster, leaving: &[u16], change: impl FnOnce()) {
    let ends = Rc::new(RefCell::new(Vec::new()));
    for (&node, delay_ms) in leaving.iter().zip([10, 60]) {
        // The nodes take different times to finish their transactions.
        for peer in cluster.nodes().filter(|peer| *peer != node) {
            cluster.world.delay_link(ip_of(node), ip_of(peer), Duration::from_millis(delay_ms));
        }
        for id in 0..CLIENTS_PER_NODE {
            let rt = cluster.client.clone();
            let ends = Rc::clone(&ends);
            cluster.client.spawn(async move {
                let end =
                    increment_until_failure(Client::connect(&rt, address(node), 0), format!("n{node}.{id}")).await;
                ends.borrow_mut().push(end);
            });
        }
    }
    cluster.world.run_for(Duration::from_millis(100));
    change();
    cluster.world.run_for(DRAIN_TIMEOUT);
    assert_eq!(ends.borrow().len(), leaving.len() * usize::from(CLIENTS_PER_NODE));
    for (key, count, failure) in ends.take() {
        assert!(failure.contains("not_member") && failure.contains("not_applied"), "{}: {failure}", cluster.seed());
        assert_eq!(cluster.request(A, &get(&format!("/kv/{key}?consistency=quorum"))), format!("200 {count}"));
    }
    leaving.iter().for_each(|node| cluster.assert_refuses(*node, "is no member"));
}

/// Returns the key, the number of transactions that have incremented it, and the response to the next.
async fn increment_until_failure(mut client: Client, key: String) -> (String, u32, String) {
    let items = format!(r#"{{"items":[{{"key":"{key}","by":1}},{{"key":"{key}.copy","by":1}}]}}"#);
    let request = post("/txn", &items).replace("Host:", "Accept: application/json\r\nHost:");
    let mut count = 0;
    loop {
        let response = client.request(&request).await;
        if !response.starts_with("200") {
            return (key, count, response);
        }
        count += 1;
    }
}

#[test]
#[ignore = "long run"]
fn removed_members_finish_their_transactions() {
    for seed in seeds(2) {
        let cluster = three_members(seed);
        cluster.apply_change(A, r#"{"add":["d:1"]}"#);
        assert_no_transaction_fails(&cluster, &[C, D], || cluster.request_change(A, r#"{"remove":["c:1","d:1"]}"#));
    }
}

#[test]
fn a_joining_node_finishes_its_transactions_if_the_change_is_cancelled() {
    for seed in seeds(2) {
        let mut cluster = two_members(seed, 3);
        fill(&cluster, A, "w=2", KEYS);
        cluster.slow_down_streaming(B, 1);
        cluster.request_change(A, ADD_C);
        cluster.wait_for_health(C, "\"status\":\"ok\"");
        assert_no_transaction_fails(&cluster, &[C], || assert!(cluster.request(A, CANCEL).starts_with("202")));
    }
}

#[test]
fn a_removed_member_answers_its_long_polls_and_does_not_wait_for_watches() {
    let cluster = TestCluster::running(1);
    let mut poll = cluster.start_request(C, &get("/kv/k?wait=60s"));
    let _watch = cluster.start_request(C, &get("/watch?prefix=k"));
    cluster.request_change(A, REMOVE_C);
    cluster.world.run_for(DRAIN_TIMEOUT / 2);
    assert_eq!(cluster.metric(A, "epoch"), 3);
    let response = cluster.world.run(&cluster.client, poll.read_response(Method::Get));
    assert!(response.starts_with("404"), "{response}");
}

#[test]
#[ignore = "long run"]
fn a_removal_waits_for_slow_scans_but_not_for_ever() {
    let cluster = TestCluster::running(1);
    cluster.world.end_stalls();
    let value = "v".repeat(64 << 10);
    for key in 0..32 {
        assert_eq!(cluster.request(A, &put_with("w=3", &format!("k{key}"), &value)), "200 OK");
    }
    let [mut slow, _stalled] = [(); 2].map(|()| cluster.start_request(C, &get("/scan?r=2")));
    cluster.request_change(A, REMOVE_C);
    while cluster.request(C, &get("/kv/absent")).starts_with("404") {
        cluster.world.run_for(Duration::from_millis(100));
    }
    // The other members begin to complete the vote, and must wait too.
    cluster.world.run_for(DRAIN_TIMEOUT / 2);
    assert_eq!(cluster.metric(A, "epoch"), 2);
    cluster.assert_refuses(C, "is leaving the cluster");
    let rows = cluster.world.run(&cluster.client, slow.read_response(Method::Get));
    assert_eq!(rows.matches("\"k").count(), 32, "{rows:.200}");
    cluster.world.run_for(DRAIN_TIMEOUT);
    assert!(cluster.logged(C, "some requests have not finished"));
    assert_eq!(cluster.metric(A, "epoch"), 3);
}
