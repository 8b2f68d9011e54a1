//! Conditional writes and TTLs in the HTTP API.

use crate::http::routes::expect_response;
use crate::http::server::Server;

/// `head`: method, target and header fields, with ` | ` before each field.
pub(crate) fn request(head: &str, body: &str) -> String {
    let mut parts = head.split(" | ");
    let line = parts.next().unwrap_or_default();
    let fields: String = parts.map(|field| format!("{field}\r\n")).collect();
    format!("{line} HTTP/1.1\r\nHost: h\r\n{fields}Content-Length: {}\r\n\r\n{body}", body.len())
}

#[test]
pub(crate) fn conditions_hold_and_a_retry_gets_the_first_response() {
    let server = Server::start();
    let ask = |head: &str, body, status| {
        let reply = expect_response(&server, head, &request(head, body), status);
        reply.field("X-KV-Version").unwrap_or_default().to_owned()
    };
    assert_eq!(ask("PUT /kv/k | If-Match: *", "a", 412), "");
    let create = "PUT /kv/k | If-None-Match: * | Idempotency-Key: one";
    let first = ask(create, "a", 200);
    assert_eq!(ask(create, "a", 200), first);
    assert_eq!(ask(create, "another value", 422), "");
    assert_eq!(ask("POST /put", r#"{"key":"k","value":"b","if":"absent"}"#, 412), first);
    let delete = format!("DELETE /kv/k?if={first} | Idempotency-Key: two");
    let tombstone = ask(&delete, "", 200);
    assert_eq!(ask(&delete, "", 200), tombstone);
    assert_eq!(ask("GET /kv/k", "", 404), tombstone);
    assert_eq!(expect_response(&server, "scan", &request("GET /scan", ""), 200).body, b"{}\n");
    assert_eq!(ask("POST /delete", r#"{"key":"k","if":"present"}"#, 412), tombstone);
    let again = ask(&format!("PUT /kv/k | If-Match: \"{tombstone}\""), "c", 200);
    assert_eq!(ask(&delete, "", 200), tombstone);
    assert!(first < tombstone && tombstone < again);
}

#[test]
fn a_value_reports_its_expiry() {
    let server = Server::start();
    let ask = |head: &str, body: &str| expect_response(&server, head, &request(head, body), 200);
    let longest = "x".repeat(8 << 20);
    for (head, body, value, hours) in [
        ("PUT /kv/k?ttl=7d&if=any | Idempotency-Key: k", &*longest, &*longest, Some(168)),
        ("POST /put", r#"{"key":"k","value":"","ttl":3600}"#, "", Some(1)),
        ("PUT /kv/k", "v", "v", None),
        ("POST /batch?ttl=2h", r#"{"items":[{"key":"k","value":"v"}]}"#, "v", Some(2)),
        ("POST /batch", r#"{"items":[{"key":"k","value":"v","ttl":"180m"}],"ttl":5}"#, "v", Some(3)),
    ] {
        ask(head, body);
        let read = ask("GET /kv/k", "");
        let left = read.field("X-KV-TTL").map(|text| text.parse::<u64>().expect("seconds").div_ceil(3600));
        assert!(left == hours && read.body == value.as_bytes(), "{head}: {left:?}");
    }
    assert_eq!(ask("GET /scan", "").body, b"{\"k\":\"v\"}\n");
    assert!(ask("GET /scan?format=ndjson", "").body.starts_with(br#"{"key":"k","value":"v","ends":"#));
}

#[test]
fn unsupported_write_options_are_reported_and_nothing_is_written() {
    let server = Server::start();
    #[rustfmt::skip]
    let refused = [
        ("PUT /kv/k?ttl=0", "v", "from 1 second to 10 years"),
        ("PUT /kv/k?ttl=4000d", "v", "from 1 second to 10 years"),
        ("PUT /kv/k?ttl=", "v", "from 1 second to 10 years"),
        ("POST /put", r#"{"key":"k","value":"v","ttl":-1}"#, "from 1 second to 10 years"),
        ("POST /put?ttl=9", r#"{"key":"k","value":"v","ttl":8}"#, "different times to live"),
        ("POST /batch", r#"{"items":[{"key":"k","value":"v","ttl":"soon"}]}"#, "items[0].ttl"),
        ("POST /batch", r#"{"items":[{"key":"k","value":"v","if":"absent"}]}"#, "unknown field \"if\""),
        ("POST /batch", r#"{"items":[{"key":"k","value":"v"}],"if":"absent"}"#, "unknown field \"if\""),
        ("POST /put", r#"{"key":"k","value":"v","if":true}"#, "absent, present, any"),
        ("PUT /kv/k?if=", "v", "absent, present, any"),
        ("PUT /kv/k?if=absent | If-None-Match: *", "v", "one condition"),
        ("PUT /kv/k | If-Match: W/\"0000000000000001.00000001\"", "v", "one ETag"),
        ("PUT /kv/k | If-None-Match: \"0000000000000001.00000001\"", "v", "of a write is *"),
        ("PUT /kv/k?if=any | Idempotency-Key: ü", "v", "printable"),
    ];
    for (head, body, text) in refused {
        let reply = expect_response(&server, head, &request(head, body), 400);
        assert!(String::from_utf8_lossy(&reply.body).contains(text), "{head} {body}");
    }
    expect_response(&server, "nothing", &request("GET /kv/k", ""), 404);
}
