//! `kvstore txn`, and `kvstore bench -workload transfer`.

use std::collections::BTreeMap;
use std::net::TcpListener;

use crate::node::commands::{answer_probe, drop_one_request};
use crate::process::{Node, Run, scratch};
use crate::three_nodes::{freeze, get};

const TRANSFER: &str =
    "\u{feff}{\"items\":[\r\n{\"key\":\"é\",\"by\":-5,\"min\":-10},\r\n{\"key\":\"b\",\"by\":5}]}\r\n";

#[test]
fn a_user_transfers_from_a_file_until_a_bound_is_reached() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let utf_16: Vec<u8> = TRANSFER.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (input, exit, part) in [
        (TRANSFER.as_bytes(), 0, r#"{"items":[{"key":"é","value":"-5","#),
        (&utf_16, 0, r#"{"key":"é","value":"-10","#),
        (TRANSFER.as_bytes(), 1, "items[0]: the result would be below min"),
        (br#"{"items":[{"key":"b","if":"absent"}]}"#, 1, "the condition is false"),
        (b"{\"items\":[{\"key\":\"b\",\"value\":\"\xe9\"}]}", 3, "neither UTF-8"),
        (b"", 3, "empty body"),
    ] {
        let printed = node.command().input(input).run("txn").exits(exit).text();
        assert!(printed.contains(part), "{printed}");
    }
    assert!(node.run("txn input").exits(2).text().contains("< FILE"));
    assert_eq!(get(&node, "/kv/b").1, "10");
}

#[test]
fn a_transaction_is_repeated_after_a_broken_connection() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let breaks = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = breaks.local_addr().expect("it has an address");
    freeze(&node);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            answer_probe(&breaks, &node);
            drop_one_request(&breaks);
        });
        node.command().input(TRANSFER.as_bytes()).run(&format!("txn -url {address},localhost:{}", node.port)).exits(0);
    });
    assert_eq!(get(&node, "/kv/b").1, "5");
}

#[test]
fn the_transfer_workload_keeps_the_total_and_cleans_up() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let accounts_after = |flags: &str| -> BTreeMap<String, String> {
        let line = format!("bench -workload transfer -keys 2 -c 2 {flags} localhost:{}", node.port);
        node.run(&line).exits(0);
        serde_json::from_str(&get(&node, "/scan").1).expect("rows")
    };
    let accounts = accounts_after("-n 21");
    let balance = |n| accounts[&format!("bench-account:{n:08}")].parse::<i64>().expect("a counter");
    assert_eq!((balance(0) + balance(1), balance(0).abs() % 2), (0, 1));
    assert_eq!(accounts_after("-n 1 -clean"), BTreeMap::new());
}

#[test]
fn flags_that_do_not_suit_transfers_are_refused() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    for (flags, part) in [
        ("-keys 1", "at least 2 accounts"),
        ("-load", "-load does not go with"),
        ("-verify", "-verify does not go with"),
        ("-value-size 5", "-value-size does not go with"),
    ] {
        let line = format!("bench -workload transfer {flags} localhost:{}", node.port);
        let printed = node.run(&line).exits(2).text();
        assert!(printed.contains(part), "{printed}");
    }
}
