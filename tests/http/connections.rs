//! Pipelining, connection shutdown and client disconnects, against the real binary.

use std::io::{Read, Write};

use kvstore::http::Method;

use crate::client::{Answer, Connection};
use crate::http::server::{ConnectionEnd, GET, Received, Server, get_request, put_request, sent_or_closed};

#[test]
pub(crate) fn answers_come_in_order_and_reads_see_the_writes_before_them() {
    let server = Server::start();
    let many = |name: &str, requests: &str, n: usize, status: u16| {
        server.exchange(name, requests.as_bytes(), &vec![(GET, status); n], ConnectionEnd::Kept)
    };
    let health = get_request("/health");
    many("two requests", &health.repeat(2), 2, 200);
    many("many requests", &health.repeat(1000), 1000, 200);
    let target = |n: usize| get_request(&format!("/get?key=none{n}"));
    many("many reads", &(0..1000).map(target).collect::<String>(), 1000, 404);
    for round in 0..50 {
        let key = format!("r{round}");
        let (old, new) = (put_request(&key, "old"), put_request(&key, "new"));
        let requests = format!("{old}{new}{}", get_request(&format!("/get?key={key}")));
        let replies = many("a read after two writes", &requests, 3, 200);
        assert_eq!(replies[2].body, b"new", "round {round}");
    }
}

/// Scans from memory are answered at once but one at a time; other connections on the core are served in between.
#[test]
fn a_pipeline_of_scans_does_not_block_other_connections() {
    const SCANS: usize = 1500;
    let server = Server::start_with(&["-cores", "1"]);
    let item = |n| format!("{{\"key\":\"k{n:03}\",\"value\":\"v\"}}");
    let items: Vec<String> = (0..250).map(item).collect();
    let body = format!("{{\"items\":[{}]}}", items.join(","));
    let length = body.len();
    let batch = format!("POST /batch HTTP/1.1\r\nHost: h\r\nContent-Length: {length}\r\n\r\n{body}");
    assert_eq!(server.request(&batch).status, 200);

    let mut greedy = server.connect();
    let mut other = server.connect();
    assert!(greedy.is_kept_alive() && other.is_kept_alive());
    sent_or_closed(greedy.send("HEAD /scan HTTP/1.1\r\nHost: h\r\n\r\n".repeat(SCANS).as_bytes()));
    assert!(other.is_kept_alive());
    greedy.socket.set_nonblocking(true).unwrap();
    let mut answers = Vec::new();
    // Reads what has arrived so far, up to `WouldBlock`.
    greedy.socket.read_to_end(&mut answers).unwrap_err();
    let answered = answers.windows(8).filter(|found| found == b"HTTP/1.1").count();
    assert!(answered < SCANS, "the other waited for all of them");
}

#[test]
pub(crate) fn requests_after_a_closing_request_are_not_executed() {
    let server = Server::start();
    let (first, last) = (put_request("p", "1"), put_request("p", "2"));
    let get = get_request("/get?key=p");
    let bad = format!("{first}GET /x HTTP/1.1\r\nHost : h\r\n\r\n{last}");
    server.exchange("a bad request", bad.as_bytes(), &[(GET, 200), (GET, 400)], ConnectionEnd::Closed);
    assert_eq!(server.request(&get).body, b"1", "the third was carried out");

    let close = "GET /health HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n";
    server.exchange("Connection: close", close.as_bytes(), &[(GET, 200)], ConnectionEnd::Closed);
    let after = format!("{close}{last}");
    server.exchange("a write after the close", after.as_bytes(), &[(GET, 200)], ConnectionEnd::Closed);
    assert_eq!(server.request(&get).body, b"1", "what follows was carried out");

    let half = &last[..last.len() - 1];
    server.exchange("half a body", half.as_bytes(), &[], ConnectionEnd::HalfClosed);
    let body = r#"{"key":"p","value":"3"}"#;
    let head = "POST /put HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked";
    let chunked = format!("{head}\r\n\r\n17\r\n{body}\r\n");
    server.exchange("no last chunk", chunked.as_bytes(), &[], ConnectionEnd::HalfClosed);
    assert_eq!(server.request(&get).body, b"1", "half a request was carried out");
    let whole = format!("{chunked}0\r\n\r\n");
    server.exchange("all chunks", whole.as_bytes(), &[(GET, 200)], ConnectionEnd::HalfClosed);
    assert_eq!(server.request(&get).body, b"3");
}

#[test]
pub(crate) fn http_versions_head_requests_and_half_closes() {
    let server = Server::start();
    let old = "GET /health HTTP/1.0\r\n";
    let once = format!("{old}\r\n");
    server.exchange("HTTP/1.0", once.as_bytes(), &[(GET, 200)], ConnectionEnd::Closed);
    let kept = format!("{old}Connection: keep-alive\r\n\r\n");
    let replies = server.exchange("HTTP/1.0 with keep-alive", kept.as_bytes(), &[(GET, 200)], ConnectionEnd::Kept);
    assert_eq!(replies[0].field("Connection"), Some("keep-alive"));

    server.request(&put_request("p", "1"));
    let get = get_request("/get?key=p");
    let both = format!("{}{get}", get.replace("GET", "HEAD"));
    let want = [(Method::Head, 200), (GET, 200)];
    let replies = server.exchange("HEAD, then GET", both.as_bytes(), &want, ConnectionEnd::Kept);
    assert_eq!(replies[0].field("Content-Length"), Some("1"));
    assert_eq!((replies[0].body.len(), replies[1].body.as_slice()), (0, &b"1"[..]));

    let health = get_request("/health").repeat(3);
    server.exchange("reads before a half-close", health.as_bytes(), &[(GET, 200); 3], ConnectionEnd::HalfClosed);
    let put = put_request("q", "1");
    server.exchange("a write before a half-close", put.as_bytes(), &[(GET, 200)], ConnectionEnd::HalfClosed);
    server.exchange("half a head", b"GET /health HTTP/1.1\r\nHo", &[], ConnectionEnd::HalfClosed);

    let mut connection = server.connect();
    for byte in put_request("slow", "1").as_bytes() {
        sent_or_closed(connection.send(&[*byte]));
    }
    assert!(matches!(connection.answer_to(GET), Received::Answer(Answer { status: 200, .. })), "byte by byte");
    assert!(connection.is_kept_alive(), "byte by byte");
}

#[test]
pub(crate) fn large_responses_early_errors_and_client_disconnects() {
    let server = Server::start();
    let value = "v".repeat(8 << 20);
    let put = put_request("big", &value);
    server.exchange("large", put.as_bytes(), &[(GET, 200)], ConnectionEnd::Kept);
    let get = get_request("/get?key=big");
    let gets = get.repeat(3);
    let replies = server.exchange("large", gets.as_bytes(), &[(GET, 200); 3], ConnectionEnd::Kept);
    assert!(replies.iter().all(|reply| reply.body == value.as_bytes()));

    // The client is still sending its body when it is refused, and yet sees why.
    let head = "POST /put HTTP/1.1\r\nHost : h\r\nContent-Length: 200000";
    let early = format!("{head}\r\n\r\n{}", "x".repeat(200_000));
    server.exchange("an early error", early.as_bytes(), &[(GET, 400)], ConnectionEnd::Closed);

    // The client disconnects with answers or half a body on their way; unread answers make its close a reset.
    let half = "POST /put HTTP/1.1\r\nHost: h\r\nContent-Length: 50\r\n\r\nhalf";
    let leave = [get.repeat(2), format!("{}{half}", get_request("/health"))];
    for request in leave.iter().cycle().take(40) {
        let mut connection = server.connect();
        sent_or_closed(connection.send(request.as_bytes()));
        assert!(connection.socket.read(&mut [0; 10]).unwrap() > 0, "no answer has begun");
    }
    server.assert_serves("after disconnects");
}

/// Most clients do not look for an answer until they have sent everything, and give up when that fails.
#[test]
fn a_client_may_send_all_of_a_body_that_is_refused() {
    let server = Server::start();
    for (path, bytes) in [("/kv/a", 20 << 20), ("/batch", 80 << 20)] {
        let mut connection = server.connect();
        let head = format!("POST {path} HTTP/1.1\r\nHost: h\r\nContent-Length: {bytes}\r\n\r\n");
        let head = head.replace("POST /kv", "PUT /kv");
        sent_or_closed(connection.send(head.as_bytes()));
        let sent = connection.socket.write_all(&vec![b'x'; bytes]);
        sent.expect("the server reads on");
        let Received::Answer(reply) = connection.answer_to(GET) else {
            panic!("{path}: no answer");
        };
        assert_eq!(reply.status, 413, "{path}");
    }
}

#[test]
fn clients_wait_when_descriptors_run_out() {
    let server = Server::start_under("ulimit -n 100", &["-cores", "1"]);
    server.request(&put_request("a", "1"));
    let started = std::time::Instant::now();
    let mut talks: Vec<Connection> = (0..300).map(|_| server.connect()).collect();
    for connection in &mut talks {
        sent_or_closed(connection.send(put_request("b", "1").as_bytes()));
    }
    // There is one core, so connections are accepted in order: each one that closes makes room for one that waits.
    for (n, mut connection) in talks.into_iter().enumerate() {
        let received = connection.answer_to(GET);
        // Clients are refused once no descriptor has become free for a second, which can happen on a busy machine.
        let may_be_refused = started.elapsed().as_secs() >= 1;
        let is_expected = |status| status == 200 || status == 503 && may_be_refused;
        let is_answered = matches!(&received, Received::Answer(Answer { status, .. }) if is_expected(*status));
        assert!(is_answered, "connection {n}: {received:?}");
    }
    server.assert_serves("after descriptors ran out");
}
