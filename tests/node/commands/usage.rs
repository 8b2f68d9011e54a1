//! Wrong command lines of all commands, with their errors and hints.

use std::io::ErrorKind;
use std::net::TcpListener;

use crate::process::{command, output, scratch};

/// Each case is a command line and what it prints. `NODE` stands for the address of a node.
const CASES: &str = include_str!("../../golden/help/usage_errors.txt");

#[test]
fn a_wrong_command_line_is_explained_before_anything_is_sent_or_written() {
    let dir = scratch();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let node = listener.local_addr().unwrap().to_string();
    for case in CASES.replace("NODE", &node).split("\n\n") {
        let (line, expected) = case.strip_prefix("$ kvstore ").and_then(|case| case.split_once('\n')).unwrap();
        let run = output(command(dir.path()).env("KVSTORE_URL", &node).args(line.split(' ')));
        assert_eq!((run.status.code(), run.err().trim_end()), (Some(2), expected.trim_end()), "{line}");
    }
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}
