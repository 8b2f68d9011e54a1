//! Responses that come from a gateway in front of the nodes.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use crate::process::{Run, command, scratch};

/// Starts a server that is ready, and gives `response` to all other requests. Returns its address and those requests.
fn gateway(response: String) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it is bound").to_string();
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut buffer = [0; 4096];
            let length = stream.read(&mut buffer).unwrap_or_default();
            let request = String::from_utf8_lossy(&buffer[..length]).into_owned();
            let mut answer = "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n";
            if length > 0 && !request.starts_with("GET /ready") {
                sender.send(request).expect("the test still listens");
                answer = &response;
            }
            // The command resets a probe that another node has answered first.
            stream.write_all(answer.as_bytes()).unwrap_or_default();
        }
    });
    (address, requests)
}

#[test]
fn a_write_without_a_receipt_is_not_repeated_after_a_gateways_error_in_json() {
    let dir = scratch();
    for (status, body, exit, sent) in [
        (504, r#"{"error":"Gateway Timeout"}"#, 4, 1),
        (503, r#"{"error":"overloaded"}"#, 4, 1),
        (503, r#"{"error":"stopping","outcome":"not_applied"}"#, 3, 2),
    ] {
        let response = format!("HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n{body}");
        let [(first, to_first), (second, to_second)] = [response.clone(), response].map(gateway);
        for line in ["incr -no-receipt n", "put k v", "del k"] {
            command(dir.path()).run(&format!("{line} -url {first},{second}")).exits(exit);
            assert_eq!(to_first.try_iter().chain(to_second.try_iter()).count(), sent, "{line}: {body}");
        }
    }
}

#[test]
fn an_interim_response_is_read_past() {
    let dir = scratch();
    let response = "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nServer: kvstore\r\nConnection: close\r\n\r\nv";
    let (address, _requests) = gateway(response.to_owned());
    for urls in [address.clone(), format!("{address},{address}")] {
        assert_eq!(command(dir.path()).run(&format!("get k -url {urls}")).exits(0).out(), "v");
    }
}
