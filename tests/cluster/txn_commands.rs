//! `kvstore txn`, and `kvstore bench -workload transfer`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::net::TcpListener;

use crate::process::{Node, command, scratch};
use crate::three_nodes::get;

const TRANSFER: &str =
    "\u{feff}{\"items\":[\r\n{\"key\":\"é\",\"by\":-5,\"min\":-10},\r\n{\"key\":\"b\",\"by\":5}]}\r\n";

/// Runs a command on the node with `input`, asserts its exit code, and returns all that it has printed.
#[track_caller]
fn run(node: &Node, line: &str, input: &[u8], exit: i32) -> String {
    let path = node.cwd.join("input");
    std::fs::write(&path, input).expect("a scratch file");
    let mut command = command(&node.cwd);
    command.env("KVSTORE_URL", format!("localhost:{}", node.port));
    command.stdin(File::open(path).expect("it was written"));
    let run = command.args(line.split(' ')).output().expect("it starts");
    assert_eq!(run.status.code(), Some(exit), "{line}: {run:?}");
    String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned()
}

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
        let printed = run(&node, "txn", input, exit);
        assert!(printed.contains(part), "{printed}");
    }
    assert!(run(&node, "txn input", b"", 2).contains("< FILE"));
    assert_eq!(get(&node, "/kv/b").1, "10");
}

#[test]
fn a_transaction_is_not_repeated_after_a_broken_connection() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let breaks = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = breaks.local_addr().expect("it has an address");
    let server = std::thread::spawn(move || {
        let (mut stream, _) = breaks.accept().expect("a connection");
        stream.read_exact(&mut [0]).expect("a request");
    });
    let line = format!("txn -url {address},localhost:{}", node.port);
    run(&node, &line, TRANSFER.as_bytes(), 4);
    server.join().expect("it has read the request");
    assert_eq!(get(&node, "/kv/b").0, 404);
}

#[test]
fn the_transfer_workload_keeps_the_total_and_cleans_up() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let accounts_after = |flags: &str| -> BTreeMap<String, String> {
        let line = format!("bench -workload transfer -keys 2 -c 2 {flags} localhost:{}", node.port);
        run(&node, &line, b"", 0);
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
        let printed = run(&node, &line, b"", 2);
        assert!(printed.contains(part), "{printed}");
    }
}
