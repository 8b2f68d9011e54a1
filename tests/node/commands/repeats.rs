//! The attempts of a write with an idempotency key, as a scripted node sees them.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use super::{answer_probe, url};
use crate::process::{Node, Run, command, scratch};
use crate::three_nodes::freeze;

/// The scripted node's clock at a probe, and at any other request.
const PROBE_DATE: (&str, u64) = ("Sun, 09 Sep 2001 01:46:40 GMT", 1_000_000_000);
const LATER_DATE: (&str, u64) = ("Wed, 18 May 2033 03:33:20 GMT", 2_000_000_000);

/// The status of an answer, its `error` and its `outcome`.
type Answer = (u16, &'static str, &'static str);

const DONE: Answer = (200, "", "");
const IN_DOUBT: Answer = (503, "unknown", "unknown");
const TOO_LATE: Answer = (410, "too_late", "unknown");
const NO_RECEIPTS: Answer = (400, "no_receipts", "not_applied");

/// The `Idempotency-Key` and the `X-KV-Until` of a request.
type Attempt = (Option<String>, Option<u64>);

/// Starts a node that gives these answers to the requests other than probes, and returns its address.
fn scripted_node(answers: &'static [Answer]) -> (String, Receiver<Attempt>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, attempts) = channel();
    let mut answers = answers.iter();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let field = |name| head.iter().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
            let ((status, error, outcome), (date, _)) = if head[0].contains("/ready") {
                (DONE, PROBE_DATE)
            } else {
                sender.send((field("Idempotency-Key: "), field("X-KV-Until: ").map(|ms| ms.parse().unwrap()))).unwrap();
                (*answers.next().unwrap(), LATER_DATE)
            };
            let head = format!("HTTP/1.1 {status} X\r\nServer: kvstore\r\nDate: {date}\r\nConnection: close");
            write!(stream, "{head}\r\n\r\n{{\"error\":\"{error}\",\"outcome\":\"{outcome}\"}}").unwrap();
        }
    });
    (address, attempts)
}

#[track_caller]
fn attempts_of(line: &str, answers: &'static [Answer], exit: i32) -> Vec<Attempt> {
    let (address, attempts) = scripted_node(answers);
    command(scratch().path()).run(&format!("{line} -timeout 1h -url {address}")).exits(exit);
    let attempts: Vec<Attempt> = attempts.try_iter().collect();
    assert_eq!(attempts.len(), answers.len());
    attempts
}

/// Returns the whole hours from a date until the time limit of an attempt.
fn hours_after(date: (&str, u64), attempt: &Attempt) -> u64 {
    (attempt.1.unwrap() / 1000 - date.1) / 3600
}

#[test]
fn the_time_limit_follows_the_nodes_clock_until_an_attempt_is_in_doubt() {
    let attempts = attempts_of("incr k", &[TOO_LATE, DONE], 0);
    assert_eq!([hours_after(PROBE_DATE, &attempts[0]), hours_after(LATER_DATE, &attempts[1])], [2, 2]);

    let attempts = attempts_of("del -idempotency-key mine k", &[IN_DOUBT, TOO_LATE, DONE], 0);
    assert_eq!((attempts[0].0.as_deref(), hours_after(PROBE_DATE, &attempts[0])), (Some("mine"), 23));
    assert!(attempts.iter().all(|attempt| *attempt == attempts[0]));
}

#[test]
fn only_an_answer_from_the_receipt_settles_an_attempt_in_doubt() {
    attempts_of("incr k", &[IN_DOUBT, (412, "out_of_bounds", "not_applied")], 1);
    attempts_of("incr k", &[IN_DOUBT, (409, "overflow", "not_applied")], 3);
    attempts_of("incr k", &[IN_DOUBT, (507, "disk_full", "not_applied")], 4);
    attempts_of("incr k", &[IN_DOUBT, NO_RECEIPTS], 4);
}

#[test]
fn a_write_without_a_receipt_is_not_repeated() {
    assert_eq!(attempts_of("del k", &[IN_DOUBT], 4), [(None, None)]);
    assert_eq!(attempts_of("incr k", &[NO_RECEIPTS, IN_DOUBT], 4)[1], (None, None));
    let attempts = attempts_of("del -idempotency-key mine k", &[NO_RECEIPTS, IN_DOUBT], 4);
    assert_eq!(attempts[1], (Some("mine".to_owned()), None));
}

#[test]
fn a_write_goes_to_the_next_node_if_its_own_falls_silent() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    node.run("put text a").exits(0);
    // The attempt at the silent node stays in doubt after a refusal that no receipt holds.
    for (line, exit) in [("incr n", 0), ("incr text", 3), ("incr -w 2 n", 4)] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let urls = format!("{},{}", listener.local_addr().unwrap(), url(&node));
        freeze(&node);
        std::thread::scope(|scope| {
            scope.spawn(|| answer_probe(&listener, &node));
            // A command that waited for this timeout would outlast the test.
            node.run(&format!("{line} -timeout 1h -url {urls}")).exits(exit);
        });
    }
    assert_eq!(node.run("get n").out(), "1");
}
