//! Transactions in a cluster that is being upgraded.

use super::{MixedCluster, RELEASED, released};
use crate::process::Node;
use crate::three_nodes::{get, wait_until};

const WRITES: &str = r#"{"items":[{"key":"a","value":"1"},{"key":"b","value":"2"}]}"#;
const READS: &str = r#"{"items":[{"key":"a"},{"key":"b"}]}"#;

fn transact(node: &Node, body: &str) -> (u16, String) {
    let answer = node.connect().post("/txn", body.as_bytes());
    let answer = answer.expect("an answer");
    (answer.status, answer.text())
}

fn transact_once_upgraded(node: &Node, body: &str) {
    wait_until("upgraded", || {
        let (status, text) = transact(node, body);
        (status == 200).then_some(()).ok_or(text)
    });
}

#[test]
fn transactions_need_all_nodes_upgraded_and_those_that_write_prevent_a_downgrade() {
    let program = match released(RELEASED[2]) {
        Ok(program) => program,
        Err(why) => return println!("skipped: {why}"),
    };
    let mut mixed = MixedCluster::start(&program);
    let assert_upgrading = |mixed: &MixedCluster| {
        for body in [WRITES, READS] {
            let (status, text) = transact(mixed.node(2), body);
            let old = format!("localhost:{}", mixed.ports[0]);
            assert!(status == 503 && text.contains(&old), "{status} {text}");
        }
    };
    (1..3).for_each(|at| mixed.restart(at, None));
    assert_upgrading(&mixed);
    mixed.restart(0, None);
    transact_once_upgraded(mixed.node(0), READS);
    mixed.restart(0, Some(&program));
    assert_upgrading(&mixed);

    mixed.restart(0, None);
    transact_once_upgraded(mixed.node(0), WRITES);
    mixed.stop(0);
    let refusal = mixed.try_start_node(0, Some(&program)).err();
    let refusal = refusal.expect("it does not start");
    assert!(refusal.contains("format 4 is unknown"), "{refusal}");
    mixed.start_node(0, None);
    mixed.wait_until_healthy();
    assert_eq!(get(mixed.node(0), "/kv/b?r=3"), (200, "2".to_owned()));
}

/// With this many keys, each version almost certainly forwards to the other, and proposes to it.
#[test]
fn members_decide_transactions_increments_and_conditions_together_with_0_10() {
    let program = match released(RELEASED[3]) {
        Ok(program) => program,
        Err(why) => return println!("skipped: {why}"),
    };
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
fn a_transaction_that_0_10_has_half_applied_is_finished_after_the_upgrade() {
    let program = match released(RELEASED[3]) {
        Ok(program) => program,
        Err(why) => return println!("skipped: {why}"),
    };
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
