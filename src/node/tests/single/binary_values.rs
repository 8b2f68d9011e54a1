//! Tests of responses with many rows whose values are not UTF-8, which JSON cannot show exactly.

use super::*;

/// A node whose key `a` has a text, and whose keys `b` and `c` have other bytes. The value of `c` expires.
fn node_with_binary_values() -> TestNode {
    let node = TestNode::new(0, 2, 4);
    node.assert_pipelined(&[
        (put("a", "\u{fffd}"), "200 OK"),
        (post("/put", r#"{"key":"b","base64":"zczMPQ=="}"#), "200 OK"),
        (post("/put", r#"{"key":"c","base64":"/w==","ttl":3600}"#), "200 OK"),
    ]);
    node
}

fn assert_altered(cases: &[(String, Option<&str>)]) {
    node_with_binary_values().client(async |client: &mut Client| {
        for (request, altered) in cases {
            assert!(client.request(request).await.starts_with("200 "), "{request}");
            assert_eq!(client.altered.as_deref(), *altered, "{request}");
        }
    });
}

#[test]
fn mget_counts_the_values_that_it_has_altered() {
    assert_altered(&[
        (get("/mget?key=a&key=b&key=c&key=none"), Some("2")),
        (post("/mget", r#"{"keys":["a","b"]}"#), Some("1")),
        (get("/mget?key=a"), None),
        (get("/mget?key=b&format=ndjson"), None),
    ]);
}

#[test]
fn accept_chooses_ndjson_for_mget_unless_json_or_a_format_is_named() {
    const LINES: &str = r#"200 {"key":"b","base64":"zczMPQ==","#;
    const OBJECT: &str = "200 {\"b\":\"\u{fffd}\u{fffd}\u{fffd}=\"}";
    let with = |request: String, accept: &str| request.replacen("\r\n", &format!("\r\naccept: {accept}\r\n"), 1);
    node_with_binary_values().assert_pipelined(&[
        (with(get("/mget?key=b"), "application/x-ndjson"), LINES),
        (with(post("/mget", r#"{"keys":["b"]}"#), "text/plain, application/x-ndjson;q=0.5"), LINES),
        (with(get("/mget?key=b&format=ndjson"), "application/json"), LINES),
        (with(get("/mget?key=b&format=json"), "application/x-ndjson"), OBJECT),
        (with(get("/mget?key=b"), "application/x-ndjson, application/json"), OBJECT),
        (with(get("/mget?key=b"), "application/x-ndjson;q=0"), OBJECT),
        (with(get("/mget?key=b"), "*/*"), OBJECT),
    ]);
}

#[test]
fn a_scan_counts_the_values_that_it_has_altered() {
    assert_altered(&[
        (get("/scan"), Some("2")),
        (get("/scan?limit=2"), Some("1")),
        (get("/scan?delimiter=c"), Some("1")),
        (get("/scan?end=a"), None),
        (get("/scan?keys=true"), None),
        (get("/scan?format=ndjson"), None),
    ]);
}
