//! Tests of responses with many rows whose values are not UTF-8, which a JSON string cannot hold.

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

#[test]
fn every_object_of_rows_has_the_exact_bytes() {
    const ROWS: &str = "{\"a\":\"\u{fffd}\",\"b\":{\"base64\":\"zczMPQ==\"},\"c\":{\"base64\":\"/w==\"}}";
    let object = format!("200 {ROWS}");
    node_with_binary_values().assert_pipelined(&[
        (get("/mget?key=a&key=b&key=c&key=none"), &object),
        (post("/mget", r#"{"keys":["a","b","c"]}"#), &object),
        (get("/scan"), &object),
        (get("/scan?limit=3"), &object),
        (get("/scan?delimiter=/"), &format!("200 {{\"prefixes\":[],\"rows\":{ROWS}}}")),
    ]);
}

#[test]
fn accept_chooses_ndjson_for_mget_unless_json_or_a_format_is_named() {
    const LINES: &str = r#"200 {"key":"b","base64":"zczMPQ==","#;
    const OBJECT: &str = r#"200 {"b":{"base64":"zczMPQ=="}}"#;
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
