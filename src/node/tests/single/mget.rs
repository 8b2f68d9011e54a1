//! Tests of `POST /mget`.

use serde_json::json;

use super::*;
use crate::base::limits::{KEY_BYTES_MAX, MGET_BODY_KEYS_MAX, MGET_BYTES_MAX};
use crate::base::test_size::seeds;

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("k{n:04}")).collect()
}

fn mget(keys: &[String]) -> String {
    post("/mget", &json!({ "keys": keys }).to_string())
}

fn response_for(keys: &[String]) -> String {
    let rows: Vec<String> = keys.iter().map(|key| format!("{key:?}:\"v\"")).collect();
    format!("200 {{{}}}\n", rows.join(","))
}

#[test]
fn keys_in_a_body_are_read_as_those_in_a_query() {
    let all = keys(MGET_BODY_KEYS_MAX);
    let found = response_for(&all);
    let body = |body: &str| post("/mget", body);
    let chunked = "POST /mget HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n8\r\n{\"keys\":\r\n6\r\n[\"a\"]}\r\n0\r\n\r\n";
    let cases = [
        (put_all("", all.iter().map(String::as_str).chain(["a", "\0é"])), "200 "),
        (mget(&all), &*found),
        (put("k0000", "later"), "200 OK"),
        (body("\u{feff}{\"keys\":[\"a\",\"none\",\"\\u0000é\",\"a\"],\"r\":1}"), r#"200 {"\u0000é":"v","a":"v"}"#),
        (chunked.to_owned(), r#"200 {"a":"v"}"#),
        (post("/mget?format=ndjson", r#"{"keys":["a"]}"#), r#"200 {"key":"a","value":"v","version":"#),
        (mget(&[]), "200 {}\n"),
    ];
    for seed in seeds(3) {
        TestNode::new(seed, 1 + seed as usize, 4).assert_pipelined(&cases);
    }
}

#[test]
fn a_malformed_or_oversized_request_is_refused() {
    let body = |body: &str| post("/mget", body);
    let with = |fields: &str| body(r#"{"keys":["a"]}"#).replacen("\r\n", &format!("\r\n{fields}\r\n"), 1);
    TestNode::new(0, 1, 1).assert_pipelined(&[
        (mget(&keys(MGET_BODY_KEYS_MAX + 1)), "400 one request reads up to 100 keys (1000 with POST)"),
        (mget(&["k".repeat(KEY_BYTES_MAX + 1)]), "400 keys[0]: key is too long"),
        (body(r#"{"keys":["a",""]}"#), "400 keys[1]: key must be a non-empty string"),
        (body(r#"{"keys":[1]}"#), "400 keys[0]: key must be a JSON string"),
        (body(r#"{"keys":"a"}"#), "400 keys must be a JSON array"),
        (body(r#"{"keys":[],"keys":["a"]}"#), "400 duplicate field: keys"),
        (body(r#"{"keys":["a"],"R":3}"#), "400 unknown field \"R\""),
        (body(r#"{"keys":["a"],"r":2}"#), "400 a key has 1 copies"),
        (post("/mget?r=1", r#"{"keys":["a"],"consistency":"all"}"#), "400 the query and the body ask"),
        (post("/mget?key=a", r#"{"keys":["b"]}"#), "400 unknown parameter key"),
        (body(""), "400 empty body"),
        (with("X-KV-After: 0000000000010000.00000000"), "400 X-KV-After is for"),
        (with("Origin: https://other.example"), "403 requests from web pages"),
    ]);
}

#[test]
fn a_client_that_waits_for_continue_gets_it() {
    TestNode::new(0, 1, 1).client(async |client: &mut Client| {
        let head = "POST /mget HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 11\r\n\r\n";
        assert_eq!(client.request(head).await, "100");
        assert_eq!(client.request(r#"{"keys":[]}"#).await, "200 {}\n");
    });
}

/// Together, the requests have several times as many keys on other cores as `READS_WAITING_MAX`.
#[test]
fn many_large_requests_at_once_are_all_answered() {
    let node = TestNode::new(1, 3, 3);
    let all = keys(MGET_BODY_KEYS_MAX);
    node.world.widen_sockets();
    node.client(async |client: &mut Client| {
        client.request(&put_all("", &all)).await;
        let mut clients: Vec<Client> = (0..12).map(|_| Client::connect(&node.client, node.server(), 1)).collect();
        client.rt.sleep(Duration::from_secs(1)).await;
        node.world.pause(SERVER);
        for client in &mut clients {
            client.send(mget(&all).as_bytes()).await;
        }
        client.rt.sleep(Duration::from_secs(1)).await;
        node.world.resume(SERVER);
        for client in &mut clients {
            let response = client.read_response(Method::Post).await;
            assert!(response == response_for(&all), "{response:.100}");
        }
    });
}

/// The reads that are still waiting when the limit is exceeded must not reach the requests behind.
#[test]
fn values_beyond_the_limit_fail_only_their_own_request() {
    let value = "v".repeat(MGET_BYTES_MAX / 16);
    let all = keys(20);
    let node = TestNode::new(1, 3, 3);
    node.world.widen_sockets();
    let mut cases: Vec<_> = all.iter().map(|key| (put(key, &value), "200 OK")).collect();
    cases.extend([
        (put_all("", ["a", "b", "c"]), "200 "),
        (mget(&all), "400 one request reads up to 16 MiB of values"),
        (get("/mget?key=c&key=b&key=a"), r#"200 {"a":"v","b":"v","c":"v"}"#),
        (get("/get?key=a"), "200 v"),
    ]);
    node.assert_pipelined(&cases);
}
