//! `kvstore revert` against a scripted node, for answers that real replicas give only by chance.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::process::Ended;

/// The times of the key `k`, in order.
const WRITTEN: &str = "01a2c9dd91000000.00000000";
const TO: &str = "01a2c9dd92000000.00000000";
const UNTIL: &str = "01a2c9dd93000000.00000000";
const DELETED: &str = "01a2c9dd94000000.00000000";
const NOW: &str = "01a2c9dd95000000.00000000";

/// What a script finds at the end of the target of a request with an `Idempotency-Key`.
const WITH_RECEIPT: &str = " with a receipt";

/// Returns the response for a request target, or `None` for the usual one.
type Script = fn(&str) -> Option<String>;

fn response(status: u16, header: &str, body: &str) -> String {
    format!("HTTP/1.1 {status} \r\nServer: kvstore\r\n{header}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn error(status: u16, code: &str) -> String {
    response(status, "Content-Type: application/json", &json!({"error": code, "message": code}).to_string())
}

/// Answers as a node on which `k` has been deleted, and its tombstone purged.
fn usual_response(target: &str) -> String {
    if target.starts_with("/get") {
        return error(404, "not_found");
    }
    let at = [TO, UNTIL].into_iter().find(|time| target.contains(time)).unwrap_or(NOW);
    let row = format!("{{\"key\":\"k\",\"value\":\"good\",\"version\":\"{WRITTEN}\"}}\n");
    let count = usize::from(at != NOW);
    response(200, &format!("X-KV-At: {at}"), &format!("{}{{\"end\":true,\"count\":{count}}}\n", row.repeat(count)))
}

fn serve(mut stream: &TcpStream, script: Script) {
    let mut target = String::new();
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        if let Some(method) = ["GET ", "PUT "].into_iter().find(|method| line.starts_with(method)) {
            target = word_after(&line, method).to_owned();
        } else if line.starts_with("Idempotency-Key:") {
            target += WITH_RECEIPT;
        } else if line.is_empty() {
            let response = script(&target).unwrap_or_else(|| usual_response(&target));
            stream.write_all(response.as_bytes()).expect("the command reads");
        }
    }
}

fn dry_run(flags: &str, script: Script) -> Ended {
    revert(&format!("-dry-run {flags}"), script)
}

fn revert(flags: &str, script: Script) -> Ended {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            std::thread::spawn(move || serve(&stream, script));
        }
    });
    command(scratch().path()).env("KVSTORE_URL", address.to_string()).run(&format!("revert k {flags}"))
}

#[test]
fn a_later_deletion_is_found_behind_an_empty_page_of_history() {
    let ended = dry_run(&format!("-to {TO} -until {UNTIL}"), |target| {
        if target.contains("cursor=second") {
            let deletion = json!([{"deleted": true, "version": DELETED}]);
            return Some(response(200, "Content-Type: application/json", &deletion.to_string()));
        }
        target.starts_with("/history").then(|| response(200, "X-KV-Cursor: second", "[]"))
    });
    assert_eq!(ended.exits(0).out(), "spare k\n");
}

#[test]
fn a_deletion_that_only_a_minority_has_is_undone() {
    let ended = dry_run(&format!("-to {TO}"), |target| {
        target.starts_with("/get").then(|| response(200, &format!("X-KV-Version: {WRITTEN}"), "good"))
    });
    assert_eq!(ended.exits(0).out(), "restore k\n");
}

#[test]
fn a_revert_says_if_it_has_read_only_a_majority() {
    let ended = dry_run(&format!("-q -to {TO}"), |target| {
        (target.starts_with("/scan") && target.contains(TO)).then(|| error(410, "no_history"))
    });
    assert_eq!(ended.exits(0).says("only a majority").out(), "restore k\n");
}

#[test]
fn a_write_in_doubt_is_sent_again() {
    static PUTS: AtomicUsize = AtomicUsize::new(0);
    /// Leaves the outcome of the first put unknown, and accepts the others.
    fn answer_put(target: &str) -> Option<String> {
        target.starts_with("/kv/").then(|| match PUTS.fetch_add(1, Ordering::Relaxed) {
            0 => response(503, "Connection: close", r#"{"error":"unknown","outcome":"unknown"}"#),
            _ => response(200, "Connection: close", ""),
        })
    }
    revert(&format!("-to {TO}"), answer_put).exits(0);
    assert_eq!(PUTS.load(Ordering::Relaxed), 2);
}

#[test]
fn a_write_that_requires_a_version_asks_for_no_receipt() {
    let ended = revert(&format!("-to {TO}"), |target| {
        if target.ends_with(WITH_RECEIPT) {
            return Some(error(400, "a_needless_receipt"));
        }
        if target.starts_with("/get") {
            return Some(response(404, &format!("X-KV-Version: {DELETED}"), r#"{"error":"not_found"}"#));
        }
        target.starts_with("/kv/").then(|| response(200, "Connection: close", ""))
    });
    ended.exits(0).says("1 restored");
}

#[test]
fn a_write_that_has_made_its_own_repeat_fail_is_no_conflict() {
    static PUTS: AtomicUsize = AtomicUsize::new(0);
    /// The key has a tombstone until the first put, whose answer is lost.
    fn answer(target: &str, value_then: &str) -> Option<String> {
        if target.starts_with("/kv/") {
            let is_first = PUTS.fetch_add(1, Ordering::Relaxed) == 0;
            let (status, body) = if is_first {
                (503, r#"{"error":"unknown","outcome":"unknown"}"#)
            } else {
                (412, r#"{"error":"unmatched"}"#)
            };
            return Some(response(status, "Connection: close", body));
        }
        target.starts_with("/get").then(|| match PUTS.load(Ordering::Relaxed) {
            0 => response(404, &format!("X-KV-Version: {DELETED}"), r#"{"error":"not_found"}"#),
            _ => response(200, &format!("X-KV-Version: {NOW}"), value_then),
        })
    }
    revert(&format!("-to {TO}"), |target| answer(target, "good")).exits(0).says("1 restored");
    PUTS.store(0, Ordering::Relaxed);
    assert_eq!(revert(&format!("-to {TO}"), |target| answer(target, "other")).exits(1).out(), "conflict k\n");
}

#[test]
fn a_write_that_stays_in_doubt_is_named() {
    let ended = revert(&format!("-timeout 1s -to {TO}"), |target| {
        let unknown = r#"{"error":"unknown","outcome":"unknown"}"#;
        target.starts_with("/kv/").then(|| response(503, "Connection: close", unknown))
    });
    ended.exits(4).says(r#"may have been reverted or not: "k""#);
}
