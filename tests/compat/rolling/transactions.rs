//! Transactions in a cluster that is being upgraded.

use super::{MixedCluster, previous_release};
use crate::process::Node;
use crate::three_nodes::{get, wait_until};

fn transact(node: &Node, body: &str) -> (u16, String) {
    let answer = node.connect().post("/txn", body.as_bytes());
    let answer = answer.expect("an answer");
    (answer.status, answer.text())
}

/// With this many keys, each version almost certainly forwards to the other, and proposes to it.
#[test]
fn members_decide_transactions_increments_and_conditions_together_with_the_previous_release() {
    let Some(program) = previous_release() else { return };
    let mut mixed = MixedCluster::start(&program);
    mixed.restart(2, None);
    for key in 0..12 {
        let [first, second, third] = [0, 1, 2].map(|offset| mixed.node((key + offset) % 3));
        let writes = format!(r#"{{"items":[{{"key":"a{key}","value":"1"}},{{"key":"b{key}","value":"2"}}]}}"#);
        let (status, text) = transact(first, &writes);
        assert_eq!(status, 200, "{text}");

        let increment = second.connect().post(&format!("/incr?key=a{key}&by=10"), b"").expect("an answer");
        assert_eq!((increment.status, increment.text().as_str()), (200, "11"));
        let put = format!(r#"{{"key":"b{key}","value":"3"}}"#);
        assert_eq!(third.connect().post("/put?if=absent", put.as_bytes()).expect("an answer").status, 412);

        let (status, text) = transact(third, &format!(r#"{{"items":[{{"key":"a{key}"}},{{"key":"b{key}"}}]}}"#));
        assert!(status == 200 && text.contains(r#""value":"11""#) && text.contains(r#""value":"2""#), "{text}");
    }
}

#[test]
fn a_transaction_that_the_previous_release_has_half_applied_is_finished_after_the_upgrade() {
    let Some(program) = previous_release() else { return };
    let mut mixed = MixedCluster::start(&program);
    let items: Vec<String> = (0..128).map(|key| format!(r#"{{"key":"half/{key}","value":"v"}}"#)).collect();
    let body = format!(r#"{{"items":[{}]}}"#, items.join(","));
    let mut client = mixed.node(0).connect();
    let writer = std::thread::spawn(move || {
        (0..10).any(|_| !client.post("/txn", body.as_bytes()).is_ok_and(|answer| answer.status == 503))
    });
    let count = |node: &Node| get(node, "/scan?prefix=half/&count&r=1").1;
    while count(mixed.node(1)) == "{\"count\":0}\n" && !writer.is_finished() {}
    (0..3).for_each(|at| mixed.kill(at));
    assert!(writer.join().unwrap(), "the transaction was refused");

    (0..3).for_each(|at| mixed.start_node(at, None));
    wait_until("finished", || {
        let (_, text) = get(mixed.node(1), "/scan?prefix=half/&count&r=2");
        (text == "{\"count\":128}\n").then_some(()).ok_or(text)
    });
}

#[test]
#[ignore = "long run"]
fn a_guard_is_refused_by_the_previous_release_and_evaluated_beside_it() {
    let Some(old) = previous_release() else { return };
    let mut mixed = MixedCluster::start(&old);
    mixed.restart(0, None);
    assert_eq!(transact(mixed.node(1), r#"{"items":[{"key":"lock","value":"mine"}]}"#).0, 200);
    let write = |at, holder| {
        let body = format!(r#"{{"items":[{{"key":"lock","if_value":"{holder}"}},{{"key":"count","by":1}}]}}"#);
        transact(mixed.node(at), &body).0
    };
    assert_eq!([write(1, "mine"), write(0, "other"), write(0, "mine")], [400, 412, 200]);
    assert_eq!(get(mixed.node(2), "/kv/count"), (200, "1".to_owned()));
}
