//! The responses of the real binary to well-framed but invalid requests.

use crate::client::Answer;
use crate::http::conditions::request;
use crate::http::server::{ConnectionEnd, GET, Server, get_request, put_request};

pub(crate) fn expect_response(server: &Server, name: &str, request: &str, status: u16) -> Answer {
    let want = [(GET, status)];
    server.exchange(name, request.as_bytes(), &want, ConnectionEnd::Kept).remove(0)
}

#[test]
fn unusual_targets_methods_and_foreign_requests() {
    let server = Server::start();
    let reply = expect_response(&server, "known, not allowed", &get_request("/put"), 405);
    assert_eq!(reply.field("Allow"), Some("POST, PUT, OPTIONS"));
    for (name, target, status) in [
        ("broken query", "/get?key=%", 400),
        ("broken query", "/get?key=%2", 400),
        ("broken query", "/get?key=%GG", 400),
        ("no key", "/get", 400),
        ("empty key", "/get?key=", 400),
        ("bad number", "/scan?limit=-1", 400),
        ("NUL in a key", "/get?key=a%00b", 404),
        ("no normalisation", "/x/../get?key=a", 404),
        ("no normalisation", "//get?key=a", 404),
        ("no normalisation", "/%67et?key=a", 404),
        ("not our name by target", "http://evil.example/health", 421),
        ("ranges", "/health", 200),
    ] {
        let request = get_request(target).replace("Host", "Range: bytes=0-0,1-1\r\nHost");
        expect_response(&server, name, &request, status);
    }
    for (name, request, status) in [
        ("the target *", "OPTIONS * HTTP/1.1\r\nHost: h", 204),
        ("not our name by Host", "GET /health HTTP/1.1\r\nHost: evil.example", 421),
        ("another origin", "POST /delete?key=a HTTP/1.1\r\nHost: h\r\nOrigin: http://evil", 403),
        ("a cross-site fetch", "POST /put HTTP/1.1\r\nHost: h\r\nSec-Fetch-Site: cross-site", 403),
        ("no length, no body", "POST /put HTTP/1.1\r\nHost: h", 400),
        ("delete needs none", "POST /delete?key=a HTTP/1.1\r\nHost: h", 200),
    ] {
        expect_response(&server, name, &format!("{request}\r\n\r\n"), status);
    }
}

/// What is written through one interface can be read through the other; bytes that are not text stay as they are.
#[test]
pub(crate) fn values_may_be_any_bytes() {
    let server = Server::start();
    let put = |target: &str, value: &[u8]| {
        let head = format!("PUT {target} HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n", value.len());
        let bytes = [head.as_bytes(), value].concat();
        server.exchange(target, &bytes, &[(GET, 200)], ConnectionEnd::Kept);
    };
    put("/kv/photos/1%2B1.bin", b"\x00\xff\r\n\r\n");
    put("/kv/note", "é".as_bytes());
    put("/kv/empty", b"");
    for (target, value, kind) in [
        ("/get?key=photos/1%2B1.bin", &b"\x00\xff\r\n\r\n"[..], "application/octet-stream"),
        ("/kv/note", "é".as_bytes(), "text/plain; charset=utf-8"),
        ("/kv/empty", b"", "text/plain; charset=utf-8"),
    ] {
        let reply = expect_response(&server, target, &get_request(target), 200);
        assert_eq!((&reply.body[..], reply.field("Content-Type")), (value, Some(kind)));
    }
    expect_response(&server, "gone", "DELETE /kv/note HTTP/1.1\r\nHost: h\r\n\r\n", 200);
    expect_response(&server, "gone", &get_request("/get?key=note"), 404);
}

#[test]
fn a_cached_value_is_not_sent_again_and_no_condition_is_ignored() {
    let server = Server::start();
    let ask = |method: &str, condition: &str, value: &str, status: u16| {
        let length = value.len();
        let request =
            format!("{method} /kv/note HTTP/1.1\r\nHost: h\r\n{condition}Content-Length: {length}\r\n\r\n{value}");
        expect_response(&server, condition, &request, status)
    };
    ask("PUT", "", "old", 200);
    let reply = ask("GET", "If-None-Match: \"other\"\r\n", "", 200);
    let tag = reply.field("ETag").expect("a tag").to_owned();
    assert_eq!(reply.body, b"old");
    for held in [tag.clone(), format!("\"other\", W/{tag}")] {
        let reply = ask("GET", &format!("If-None-Match: {held}\r\n"), "", 304);
        assert_eq!((reply.body.len(), reply.field("ETag")), (0, Some(&*tag)));
    }
    for (method, condition) in [
        ("PUT", "If-None-Match: *\r\n"),
        ("PUT", "if-match: \"0000000000000001.00000001\"\r\n"),
        ("DELETE", "If-Match: \"ffffffffffffffff.00000001\"\r\n"),
    ] {
        let value = if method == "PUT" { "new" } else { "" };
        assert_eq!(ask(method, condition, value, 412).field("ETag"), Some(&*tag));
        assert_eq!(ask("GET", "", "", 200).body, b"old", "{method} {condition}");
    }
    ask("PUT", "", "new", 200);
    let reply = ask("GET", &format!("If-None-Match: {tag}\r\n"), "", 200);
    assert_eq!(reply.body, b"new");
}

#[test]
fn invalid_json_is_refused() {
    let server = Server::start();
    let (open, close) = ("[".repeat(100_000), "]".repeat(100_000));
    for (name, body) in [
        ("deep array", format!(r#"{{"items":{open}{close}}}"#)),
        ("deep where nobody looks", format!(r#"{{"items":[],"x":{open}{close}}}"#)),
        ("same field twice", r#"{"items":[{"key":"a","value":"b","key":"c"}]}"#.to_owned()),
        ("NaN", r#"{"items":[],"x":NaN}"#.to_owned()),
        ("1e999", r#"{"items":[],"x":1e999}"#.to_owned()),
        ("lone surrogate", r#"{"items":[{"key":"a","value":"\ud800"}]}"#.to_owned()),
        ("one bad item", r#"{"items":[{"key":"n","value":"1"},{"key":"o"}]}"#.to_owned()),
    ] {
        let length = body.len();
        let head = format!("POST /batch HTTP/1.1\r\nHost: h\r\nContent-Length: {length}");
        expect_response(&server, name, &format!("{head}\r\n\r\n{body}"), 400);
    }
    expect_response(&server, "nothing of a bad batch is applied", &get_request("/get?key=n"), 404);
}

#[test]
pub(crate) fn bodies_too_large_and_keys_with_line_ends() {
    let server = Server::start();
    let too_long = "POST /batch HTTP/1.1\r\nHost: h\r\nContent-Length: 67108865\r\n\r\n";
    let expecting = too_long.replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n");
    let chunks = format!("8000\r\n{}\r\n", "x".repeat(0x8000)).repeat(3);
    let head = "POST /delete?key=k HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked";
    let chunked = format!("{head}\r\n\r\n{chunks}");
    for (name, request) in
        [("before a byte is read", too_long), ("instead of 100", &expecting), ("chunked beyond the limit", &chunked)]
    {
        server.exchange(name, request.as_bytes(), &[(GET, 413)], ConnectionEnd::Closed);
    }

    let zipped = put_request("z", "x").replace("Host", "Content-Encoding: gzip\r\nHost");
    expect_response(&server, "never inflated", &zipped, 415);
    for (key, value) in [(r"k\r\nSet-Cookie: a", "1"), (r"k\r\nX: b", "2")] {
        expect_response(&server, "a key with a line end", &put_request(key, value), 200);
    }
    let scan = get_request("/scan?start=k&end=l&limit=1");
    let reply = expect_response(&server, "line ends stay out of the head", &scan, 200);
    assert_eq!(reply.field("Set-Cookie"), None);
    assert_eq!(reply.body, b"{\"k\\r\\nSet-Cookie: a\":\"1\"}\n");
}

#[test]
fn a_post_of_bytes_is_a_put_that_no_other_site_can_cause() {
    let server = Server::start();
    for (head, status) in [
        ("POST /kv/k | Origin: http://other.example", 403),
        ("POST /kv/k | Origin: null", 403),
        ("POST /kv/k | Sec-Fetch-Site: cross-site | Sec-Fetch-Mode: navigate | Sec-Fetch-Dest: document", 403),
        ("POST /kv/k | Content-Encoding: gzip", 415),
        ("POST /kv/k | If-None-Match: *", 200),
        ("POST /kv/k?if=absent", 412),
    ] {
        expect_response(&server, head, &request(head, "a=b"), status);
    }
    assert_eq!(server.request(&get_request("/kv/k")).text(), "a=b");
}

#[test]
fn propfind_only_says_that_a_directory_exists() {
    let server = Server::start();
    for (head, status, part) in [
        ("PROPFIND /kv/ | Depth: 0", 207, "<D:collection/>"),
        ("PROPFIND /kv/a/<&%20é/ | Depth: 0", 207, "<D:href>/kv/a/%3C%26%20%C3%A9/</D:href>"),
        ("PROPFIND /kv/a/ | Depth: 1", 501, "Depth: 0"),
        ("PROPFIND /kv/a/", 501, "Depth: 0"),
        ("PROPFIND /kv/a | Depth: 0", 501, "ends in /"),
        ("PROPFIND / | Depth: 0", 405, "allowed"),
        ("LOCK /kv/a", 405, "allowed"),
        ("UNLOCK /kv/a", 405, "allowed"),
    ] {
        let text = expect_response(&server, head, &request(head, "<propfind/>"), status).text();
        assert!(text.contains(part), "{head}: {text}");
    }
}
