//! A rolling restart behind the proxies, while clients use every route, watch and wait.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use super::proxy::Proxy;
use super::routes::{CASES, prepare};
use super::{HOST, cluster, ports_of, send, send_expecting_response, wait_until_ready};
use crate::process::WAIT_TIMEOUT;

/// The value of the key `signal` that ends the watchers and the long polls.
const LAST_VALUE: &str = "restarted";

/// Acts as a browser's `EventSource`, which connects again when a stream ends, but gives up after any status but 200.
fn watch_until_the_last_value(proxy: &Proxy) {
    let mut resume = String::new();
    let since = Instant::now();
    loop {
        assert!(since.elapsed() < 3 * WAIT_TIMEOUT, "the value never arrives");
        let mut stream = TcpStream::connect(("127.0.0.1", proxy.port)).expect("the proxy accepts");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        let request = format!(
            "GET /watch?key=signal HTTP/1.1\r\nHost: {HOST}\r\nAccept: text/event-stream\r\n\
             Connection: close\r\n{resume}\r\n"
        );
        stream.write_all(request.as_bytes()).expect("it reads");
        let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
        let status = lines.next().unwrap_or_default();
        assert!(status.contains(" 200 "), "{:?}: {status}", proxy.program);
        for line in lines {
            if let Some(id) = line.strip_prefix("id: ") {
                resume = format!("Last-Event-ID: {id}\r\n");
            }
            if line.contains(LAST_VALUE) {
                return;
            }
        }
    }
}

fn poll_until_the_last_value(proxy: &Proxy) {
    loop {
        let answer = send_expecting_response(proxy.port, "GET /kv/signal?wait=30s", "", b"");
        match answer.status {
            200 => return assert_eq!(answer.text(), LAST_VALUE),
            404 => {}
            status => panic!("{:?}: {status} {}", proxy.program, answer.text()),
        }
    }
}

/// Ends the clients when the restart is over, even if it has failed.
struct StopClients<'a> {
    is_over: &'a AtomicBool,
    proxies: &'a [Proxy],
}

impl Drop for StopClients<'_> {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for proxy in self.proxies {
            // After a failure, the cluster may be unable to take this write. The clients then fail too.
            let sent = send(proxy.port, "PUT /kv/signal", "", LAST_VALUE.as_bytes());
            drop(sent.and_then(|mut client| client.answer()));
        }
    }
}

#[test]
#[ignore = "long run"]
fn a_rolling_restart_fails_no_read_and_closes_no_stream_for_good() {
    let mut nodes = cluster();
    prepare(&nodes);
    let proxies = &Proxy::all(ports_of(&nodes));
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopClients { is_over, proxies };
        for proxy in proxies {
            for _ in 0..6 {
                scope.spawn(|| watch_until_the_last_value(proxy));
                scope.spawn(|| poll_until_the_last_value(proxy));
            }
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    CASES.iter().for_each(|case| case.check(proxy, true));
                }
            });
        }
        for at in 0..3 {
            nodes.stop(at);
            nodes.start_node(at);
            wait_until_ready(nodes.node(at));
        }
    });
}

/// The proxies have not yet noticed that the node is gone, so they try it too.
#[test]
#[ignore = "long run"]
fn reads_and_writes_go_to_another_node_when_one_has_just_crashed() {
    let mut nodes = cluster();
    let proxies = Proxy::all(ports_of(&nodes));
    nodes.kill(0);
    // This is more than nginx buffers in memory.
    let value = vec![b'v'; 100_000];
    for round in 0..4 {
        for proxy in &proxies {
            let key = format!("/kv/{}-{round}", proxy.port);
            let through = |method: &str, body: &[u8]| {
                let sent = send(proxy.port, &format!("{method} {key}"), "", body);
                sent.and_then(|mut client| client.answer()).map(|answer| answer.status).ok()
            };
            let stored = || send_expecting_response(nodes.port(1), &format!("GET {key}"), "", b"");
            let what = format!("{:?}: {key}", proxy.program);
            assert_eq!(through("PUT", &value), Some(200), "{what}");
            assert!(stored().body == value, "{what}");
            assert_eq!(through("DELETE", b""), Some(200), "{what}");
            for _ in 0..2 {
                assert_eq!(through("GET", b""), Some(404), "{what}");
            }
        }
    }
}
