//! Tests of requests for many keys: batches, multi-gets and scans.

use super::*;
use crate::base::test_size::seeds;

const ITEMS: &str = r#"{"items":[{"key":"a","value":"1"},{"key":"b","base64":"/wA="},{"key":"c","base64":"Mw=="},
    {"key":"d","value":"4"},{"key":"d","delete":true},{"key":"old","delete":true}]}"#;

/// All requests are pipelined. Each must see the writes before it, and none after it.
#[test]
fn batches_can_delete_and_reads_return_rows_in_every_format() {
    let cases = [
        (put("old", "0"), "200 OK"),
        (get("/mget?key=old&key=a"), r#"200 {"old":"0"}"#),
        (post("/batch", ITEMS), "200 Batch Processed"),
        (get("/mget?key=c&key=old&key=a&key=d&key=c"), r#"200 {"a":"1","c":"3"}"#),
        (get("/mget?key=none"), "200 {}"),
        (get("/mget?key=b&format=ndjson"), r#"200 {"key":"b","base64":"/wA=","version":"#),
        (get("/scan?start=c&format=ndjson"), r#"200 {"key":"c","value":"3","version":"#),
        (get("/scan?keys&format=ndjson"), r#"200 {"key":"a","version":"#),
        (get("/scan?start=x&format=ndjson"), r#"200 {"end":true,"rows":0}"#),
        (get("/scan?keys=true"), r#"200 ["a","b","c"]"#),
        (get("/scan?keys=true&start=x"), "200 []"),
        (get("/scan?count=1"), r#"200 {"count":3}"#),
        (get("/scan?count=1&limit=2"), r#"200 {"count":2}"#),
        (get("/scan?reverse=1&limit=1"), r#"200 {"c":"3"}"#),
        (get("/scan?reverse=1&limit=1&start=b&end=a"), "200 {}"),
        (get("/scan?reverse=1&keys"), r#"200 ["c","b","a"]"#),
        (get("/scan?keys=a,b"), "400 keys, count and reverse are true or false"),
        (get("/scan?keys&count"), "400 count cannot be combined"),
        (get("/mget?key=a&key="), "400 missing query parameter: key"),
        (get("/mget?key=a&r=1&r=1"), "400 query parameter r is given more"),
        (post("/batch", r#"{"items":[{"key":"a","base64":"*"}]}"#), "400 items[0].base64: expected"),
        (post("/batch", r#"{"items":[],"delete":true}"#), "400 unknown field \"delete\""),
    ];
    for seed in seeds(12) {
        let node = TestNode::new(seed, 1 + seed as usize % 3, 1 + seed as u16 % 4);
        node.client(async |client: &mut Client| {
            let all: String = cases.iter().map(|(request, _)| &**request).collect();
            client.send(all.as_bytes()).await;
            for (request, want) in &cases {
                let response = client.read_response(Method::Get).await;
                assert!(response.starts_with(want), "SEED={seed}: {request}: {response}");
            }
        });
    }
}

#[test]
fn reverse_scan_pages_contain_every_key_once() {
    let keys: Vec<String> = (0..700).rev().map(|n| format!("k:{n:03}")).collect();
    let items = keys.iter().map(|key| serde_json::json!({"key": key, "value": ""}));
    let batch = serde_json::json!({"items": items.collect::<Vec<_>>()}).to_string();
    TestNode::new(1, 2, 3).client(async |client: &mut Client| {
        client.request(&post("/batch", &batch)).await;
        client.request(&put("l", "beyond")).await;
        for limit in [33, 700] {
            let mut found = Vec::new();
            let mut next = Some(String::new());
            while let Some(end) = next {
                let target = format!("/scan?prefix=k&keys&reverse&limit={limit}&end={end}");
                let page = client.request(&get(&target)).await;
                found.extend(serde_json::from_str::<Vec<String>>(&page[4..]).unwrap());
                next = client.next.take();
            }
            assert_eq!(found, keys);
        }
    });
}
