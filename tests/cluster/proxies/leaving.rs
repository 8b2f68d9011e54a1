//! A node must see that the client of a proxy has given up, or it could not notice an overload.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use super::proxy::{Program, Proxy};
use super::send;
use crate::three_nodes::ports;

const PATIENCE: Duration = Duration::from_secs(60);

/// Acts as a node that is ready, but answers no request for data. It reports the start and the end of each.
fn serve_slowly(mut stream: TcpStream, events: &Sender<&'static str>) {
    let mut input = [0; 4096];
    let read = stream.read(&mut input).unwrap_or(0);
    let request = String::from_utf8_lossy(&input[..read]);
    if request.contains("/kv/") {
        events.send("arrived").expect("the test waits");
        while stream.read(&mut input).is_ok_and(|read| read > 0) {}
        // A test may end without waiting for this.
        events.send("closed").unwrap_or_default();
    } else {
        // A health check may have left already.
        stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n").unwrap_or_default();
    }
}

fn proxy_of_slow_nodes(program: Program) -> (Proxy, Receiver<&'static str>) {
    let (sender, events) = channel();
    let nodes = ports();
    for port in nodes {
        let listener = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
        let sender = sender.clone();
        std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| serve_slowly(stream, &sender)));
    }
    (Proxy::start(program, program.shipped_file(), nodes), events)
}

#[test]
fn a_proxy_closes_its_connection_to_the_node_when_its_client_leaves() {
    for program in Program::installed() {
        let (proxy, events) = proxy_of_slow_nodes(program);
        for (request, body) in [("GET /kv/a", ""), ("PUT /kv/a", "1")] {
            let client = send(proxy.port, request, "", body.as_bytes()).expect("the proxy listens");
            assert_eq!(events.recv_timeout(PATIENCE), Ok("arrived"), "{program:?}: {request}");
            drop(client);
            assert_eq!(events.recv_timeout(PATIENCE), Ok("closed"), "{program:?}: {request}");
        }
    }
}

#[test]
fn a_forwarded_write_gets_no_answer_of_the_proxy_when_its_client_closes_its_sending_side() {
    for program in Program::installed() {
        let (proxy, events) = proxy_of_slow_nodes(program);
        let mut client = send(proxy.port, "PUT /kv/a", "", b"1").expect("the proxy listens");
        assert_eq!(events.recv_timeout(PATIENCE), Ok("arrived"), "{program:?}");
        client.finish_sending().expect("the connection is open");
        let status = client.answer().map(|answer| answer.status);
        // The node has not answered, so the write may or may not be stored.
        assert!(status.is_err(), "{program:?}: {status:?}");
    }
}
