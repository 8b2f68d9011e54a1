//! `If-Match` and `If-None-Match` with lists, foreign tags, and tags that a proxy has changed.

use crate::client::Answer;
use crate::http::conditions::request;
use crate::http::routes::expect_response;
use crate::http::server::{ConnectionEnd, GET, Server};

/// Well-formed versions below and above every real one.
const LOW: &str = "\"0000000000000001.00000001\"";
const HIGH: &str = "\"7fffffffffffffff.00000001\"";

fn expect_exchange(server: &Server, head: &str, status: u16) -> Answer {
    let body = if head.starts_with("PUT") { "v" } else { "" };
    expect_response(server, head, &request(head, body), status)
}

fn tag(reply: &Answer) -> String {
    reply.field("ETag").expect("a tag").to_owned()
}

#[test]
fn a_write_with_a_list_of_tags_is_done_if_one_of_them_matches() {
    let server = Server::start();
    let mut current = tag(&expect_exchange(&server, "PUT /kv/k", 200));
    for list in [
        "\"other\", TAG".to_owned(),
        "\"with,comma\",TAG,".to_owned(),
        format!("{LOW}, TAG"),
        format!("{LOW}, TAG, {HIGH}"),
        format!("{HIGH} | If-Match: TAG"),
        "TAG | If-Unmodified-Since: Sun, 06 Nov 1994 08:49:37 GMT".to_owned(),
    ] {
        let head = format!("PUT /kv/k | If-Match: {}", list.replace("TAG", &current));
        current = tag(&expect_exchange(&server, &head, 200));
        assert_eq!(tag(&expect_exchange(&server, &head, 412)), current, "{head}");
    }
    let delete = format!("DELETE /kv/k | If-Match: {current}, {HIGH} | Idempotency-Key: a");
    let deleted = tag(&expect_exchange(&server, &delete, 200));
    assert_eq!(tag(&expect_exchange(&server, &delete, 200)), deleted);
    expect_exchange(&server, "GET /kv/k", 404);
}

#[test]
fn a_write_with_a_foreign_tag_does_not_match() {
    let server = Server::start();
    let current = tag(&expect_exchange(&server, "PUT /kv/k", 200));
    for foreign in ["\"xyzzy\"", "\"\"", "\"a\", \"b-gzip\""] {
        for method in ["PUT", "DELETE"] {
            let reply = expect_exchange(&server, &format!("{method} /kv/k | If-Match: {foreign}"), 412);
            assert_eq!(tag(&reply), current);
            expect_exchange(&server, &format!("{method} /kv/new | If-Match: {foreign}"), 412);
        }
    }
    expect_exchange(&server, "GET /kv/new", 404);
}

#[test]
fn a_write_with_a_tag_that_can_never_match_is_refused_with_the_cause() {
    let server = Server::start();
    let current = tag(&expect_exchange(&server, "PUT /kv/k", 200));
    let version = current.trim_matches('"');
    for (list, cause) in [
        (format!("W/{current}"), "proxy that compresses"),
        (format!("\"{version}-gzip\""), "proxy that compresses"),
        (version.to_owned(), "double quotes"),
        (format!("*, {current}"), "double quotes"),
        (String::new(), "double quotes"),
    ] {
        let reply = expect_exchange(&server, &format!("PUT /kv/k | If-Match: {list}"), 400);
        assert!(String::from_utf8_lossy(&reply.body).contains(cause), "{list}");
    }
    expect_exchange(&server, "PUT /kv/k | If-Match: * | Content-Range: bytes 0-0/1", 501);
    assert_eq!(tag(&expect_exchange(&server, "GET /kv/k", 200)), current);
}

#[test]
fn a_read_with_a_list_of_tags_matches_any_of_them() {
    let server = Server::start();
    // With several cores, some of these keys are read at once and the others on another core.
    for key in 0..16 {
        let current = tag(&expect_exchange(&server, &format!("PUT /kv/{key}?ttl=1h"), 200));
        let reads = [
            (format!("If-Match: {LOW}, {current}, {HIGH}"), 200),
            (format!("If-Match: {LOW}, W/{current}, {HIGH}"), 412),
            (format!("If-None-Match: W/{current}, {HIGH}"), 304),
            (format!("If-None-Match: {LOW}, {HIGH}"), 200),
        ];
        let read = |(field, _): &(String, u16)| request(&format!("GET /kv/{key} | {field}"), "");
        let pipelined: String = reads.iter().map(read).collect();
        let statuses = reads.map(|(_, status)| (GET, status));
        server.exchange("lists", pipelined.as_bytes(), &statuses, ConnectionEnd::Kept);
    }
}
