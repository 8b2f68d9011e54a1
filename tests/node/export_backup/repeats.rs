//! Which failed writes an import sends again.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::mpsc::channel;

use serde_json::{Value, json};

use super::{TestNode, rows};
use crate::process::{Ended, Node, Run, command, finish, scratch};
use crate::three_nodes::wait_until;

/// These rows have one key, so they are in one batch.
const ROWS: &str = "key,value\nskipped,0\nk,1\nk,2\n";

fn read_body(stream: &TcpStream) -> io::Result<String> {
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    for line in reader.by_ref().lines() {
        let line = line?.to_ascii_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(number) = line.strip_prefix("content-length: ") {
            length = number.parse().map_err(io::Error::other)?;
        }
    }
    io::read_to_string(reader.take(length))
}

fn response(status: u16, server: &str, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\nServer: {server}\r\nConnection: close\r\n\r\n{body}")
}

/// Imports [`ROWS`] into a server that gives `first_response` to the first write, and accepts all other requests. Also
/// returns the bodies of the writes.
fn import(flags: &str, first_response: &str) -> (Ended, Vec<String>) {
    let mut first_response = Some(first_response.to_owned());
    import_with(flags, move |body| first_response.take_if(|_| !body.is_empty()))
}

/// Like [`import`]. `answer` gets the body of each request, and returns `None` to accept it.
fn import_with(flags: &str, mut answer: impl FnMut(&str) -> Option<String> + Send + 'static) -> (Ended, Vec<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it is bound");
    let (sender, bodies) = channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let body = read_body(&stream).expect("a request");
            let response = answer(&body).unwrap_or_else(|| response(200, "kvstore", ""));
            if !body.is_empty() {
                sender.send(body).expect("the test still listens");
            }
            stream.write_all(response.as_bytes()).expect("the command reads");
        }
    });
    let ended = command(scratch().path()).input(ROWS).run(&format!("import -skip 1 {flags} {address}"));
    (ended, bodies.try_iter().collect())
}

#[test]
fn rows_that_may_be_stored_are_named_and_not_sent_again() {
    for failure in [
        String::new(),
        response(502, "proxy", "<html>"),
        response(504, "proxy", r#"{"error":"Gateway Timeout"}"#),
        response(503, "kvstore", r#"{"error":"uncertain","outcome":"unknown"}"#),
        response(503, "kvstore", r#"{"error":"uncertain","outcome":"unknown","failed_items":[1]}"#),
    ] {
        let (ended, bodies) = import("-q", &failure);
        ended.exits(4).says(r#"the 2 rows from the key "k" to the key "k" may be stored"#).says("-skip 1,");
        assert_eq!(bodies.len(), 1, "{failure}");
        // A conditional put has a receipt, so it can be repeated.
        let (ended, bodies) = import("-if absent", &failure);
        ended.exits(0);
        assert_eq!(bodies, ["1", "1", "2"], "{failure}");
    }
}

#[test]
fn refused_rows_are_sent_again() {
    for refusal in ["too many connections", r#"{"error":"stopping","outcome":"not_applied"}"#] {
        let (ended, bodies) = import("-q", &response(503, "kvstore", refusal));
        ended.exits(0);
        assert_eq!(bodies, [bodies[0].as_str(); 2]);
    }
}

#[test]
fn only_the_refused_part_of_a_batch_is_sent_again() {
    let refusal = r#"{"error":"overloaded","outcome":"unknown","failed_items":[1]}"#;
    let (ended, bodies) = import("-q", &response(503, "kvstore", refusal));
    ended.exits(0);
    assert_eq!(bodies.len(), 2);
    assert_eq!(serde_json::from_str::<Value>(&bodies[1]).unwrap(), json!({"items": [{"key": "k", "value": "2"}]}));
}

#[test]
fn a_node_that_is_stopping_gets_no_rows() {
    // The node says that it is stopping, closes the next connection without an answer, and is then back.
    let mut responses = [response(503, "kvstore", r#"{"reasons":["stopping"]}"#), String::new()].into_iter();
    let (ended, bodies) = import_with("-q", move |_| responses.next());
    ended.exits(0);
    assert_eq!(bodies.len(), 1);
}

#[test]
fn an_import_goes_on_after_a_restart_of_its_node() {
    let TestNode(node, dir) = TestNode::new();
    let all = rows(20);
    let (before, after) = all.split_at(rows(10).len());
    let mut import = node.command();
    import.args(["import", "-q"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = import.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(before.as_bytes()).unwrap();
    wait_until("the first rows", || {
        let stored = node.run("scan").out();
        (stored == before).then_some(()).ok_or(stored)
    });
    let port = node.port;
    assert!(node.stop().success());
    input.write_all(after.as_bytes()).unwrap();
    drop(input);
    let node = Node::try_start(dir.path(), port, &[], &["-shards", "2"]).unwrap();
    finish(child).exits(0);
    assert_eq!(node.run("scan").out(), all);
}
