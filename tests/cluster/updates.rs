//! `kvstore incr` and `kvstore expire`, and `put` and `del` with `-ttl keep` and `-if present,VERSION`.

use std::net::TcpListener;

use crate::node::commands::{answer_probe, drop_one_request};
use crate::process::{Node, free_port, scratch};
use crate::three_nodes::{freeze, get, wait_until};

/// Runs a command on the node, asserts its exit code, and returns its standard output without the final line break.
#[track_caller]
fn run(node: &Node, line: &str, exit: i32) -> String {
    node.run(line).exits(exit).out().trim_end().to_owned()
}

/// Returns the hours until a key expires, rounded up.
fn hours_left(node: &Node, key: &str) -> Option<u64> {
    let answer = node.connect().get(&format!("/kv/{key}"));
    let answer = answer.expect("an answer");
    let seconds: u64 = answer.field("x-kv-ttl")?.parse().ok()?;
    Some(seconds.div_ceil(3600))
}

#[test]
fn a_user_counts_within_bounds() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    assert_eq!(run(&node, "incr -ttl 1h n", 0), "1");
    assert_eq!(run(&node, "incr -ttl 5h -by -3 n", 0), "-2");
    assert_eq!(hours_left(&node, "n"), Some(1));
    assert_eq!(run(&node, "incr -by -1 -min -2 n", 1), "");
    assert_eq!(run(&node, "incr -by 9 -max 6 n", 1), "");
    let with_dead_node = format!("localhost:{},localhost:{}", free_port(), node.port);
    assert_eq!(run(&node, &format!("incr -url {with_dead_node} n"), 0), "-1");
    run(&node, "put text hello", 0);
    run(&node, "incr text", 3);
}

#[test]
fn an_increment_is_repeated_after_a_broken_connection_only_with_a_receipt() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let breaks = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = breaks.local_addr().expect("it has an address");
    for (flag, exit) in [("", 0), (" -no-receipt", 4)] {
        freeze(&node);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                answer_probe(&breaks, &node);
                drop_one_request(&breaks);
            });
            run(&node, &format!("incr -url {address},localhost:{}{flag} n", node.port), exit);
        });
        assert_eq!(get(&node, "/kv/n").1, "1");
    }
}

#[test]
fn a_command_with_its_own_idempotency_key_can_be_run_again() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    for _ in 0..2 {
        run(&node, "put -idempotency-key start n 10", 0);
        assert_eq!(run(&node, "incr -idempotency-key order-17 n", 0), "11");
    }
    assert_eq!(run(&node, "get n", 0), "11");
    run(&node, "incr -idempotency-key order-17 -by 2 n", 3);
    for line in
        ["incr -idempotency-key é n", "incr -idempotency-key a -no-receipt n", "del -idempotency-key a -prefix n"]
    {
        run(&node, line, 2);
    }
}

#[test]
fn a_user_changes_and_keeps_an_expiry() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    run(&node, "expire k 1h", 1);
    let first = run(&node, "put -version k a", 0);
    let second = run(&node, &format!("expire -version -if {first} k 2h"), 0);
    run(&node, &format!("expire -if {first} k 3h"), 1);
    run(&node, &format!("put -ttl keep -if present,{second} k b"), 0);
    assert_eq!(hours_left(&node, "k"), Some(2));
    run(&node, "expire k none", 0);
    assert_eq!(hours_left(&node, "k"), None);
    assert_eq!(run(&node, "get k", 0), "b");

    let expired = run(&node, "put -version -ttl 100ms k c", 0);
    wait_until("expired", || match get(&node, "/kv/k") {
        (404, _) => Ok(()),
        (_, value) => Err(value),
    });
    run(&node, &format!("put -if present,{expired} k d"), 1);
    run(&node, &format!("del -if present,{expired} k"), 1);
    run(&node, &format!("del -if {expired} k"), 0);
}
