//! A proxy may repeat a read that a node did not answer, but never a write.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Sender, channel};

use super::proxy::{Program, Proxy};
use super::send_expecting_response;
use crate::three_nodes::ports;

/// Acts as a node that is ready, but dies on each request for data. The exception is a request that it sees for the
/// second time, to which it answers `200`.
fn start_dying_nodes(received: Sender<String>) -> [u16; 3] {
    let (connections, accepted) = channel::<TcpStream>();
    let nodes = ports();
    for port in nodes {
        let listener = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
        let connections = connections.clone();
        std::thread::spawn(move || {
            listener.incoming().flatten().try_for_each(|connection| connections.send(connection))
        });
    }
    std::thread::spawn(move || {
        let mut seen = Vec::new();
        for mut stream in accepted {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let Some(request) = head.first() else {
                continue;
            };
            let is_probe = request.contains("/ready");
            if !is_probe && received.send(request.clone()).is_err() {
                return;
            }
            if is_probe || seen.contains(request) {
                let answer = "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
                // A health check may have left already.
                stream.write_all(answer.as_bytes()).unwrap_or_default();
            }
            seen.push(request.clone());
        }
    });
    nodes
}

#[test]
fn a_read_is_repeated_when_a_node_dies_and_a_write_is_not() {
    for program in Program::installed() {
        let (sender, received) = channel();
        let proxy = Proxy::start(program, program.shipped_file(), start_dying_nodes(sender));
        for (request, body, status, attempts) in [
            ("GET /kv/a", "", 200, 2),
            ("HEAD /kv/a", "", 200, 2),
            ("PUT /kv/a", "1", 502, 1),
            ("PUT /kv/empty", "", 502, 1),
            ("DELETE /kv/a", "", 502, 1),
            ("POST /delete?key=a", "", 502, 1),
            ("POST /txn", r#"{"items":[{"key":"a","by":1}]}"#, 502, 1),
            ("POST /tfstate/a", "{}", 502, 1),
            ("LOCK /tfstate/a", r#"{"ID":"1"}"#, 502, 1),
            ("UNLOCK /tfstate/a", "", 502, 1),
            ("GET /kv/b", "", 200, 2),
        ] {
            let answer = send_expecting_response(proxy.port, request, "", body.as_bytes());
            let found = (answer.status, received.try_iter().count());
            assert_eq!(found, (status, attempts), "{program:?}: {request}");
        }
    }
}

#[test]
fn nginx_says_that_a_write_was_not_applied_when_no_node_runs() {
    if Program::installed().contains(&Program::Nginx) {
        let proxy = Proxy::start(Program::Nginx, Program::Nginx.shipped_file(), ports());
        let answer = send_expecting_response(proxy.port, "PUT /kv/a", "", b"1");
        assert_eq!(answer.status, 502);
        assert!(answer.text().ends_with("outcome: not_applied\n"));
    }
}
