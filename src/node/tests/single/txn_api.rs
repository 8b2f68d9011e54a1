//! Tests of the requests and responses of `POST /txn`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::*;
use crate::base::limits::{TRANSACTION_ITEMS_MAX, TRANSACTION_WRITE_BYTES_MAX};

fn txn(items: &str) -> String {
    post("/txn", &format!(r#"{{"items":[{items}]}}"#))
}

fn with_field(request: &str, field: &str) -> String {
    request.replacen("\r\n", &format!("\r\n{field}\r\n"), 1)
}

/// Sends a transaction, and returns its status and its response as JSON.
async fn run(client: &mut Client, items: &str) -> (u16, Value) {
    let request = with_field(&txn(items), "Accept: application/json");
    let response = client.request(&request).await;
    let (status, body) = response.split_once(' ').expect("a status");
    (status.parse().unwrap(), serde_json::from_str(body).unwrap())
}

#[test]
fn the_response_has_each_item_in_the_order_of_the_request() {
    TestNode::new(0, 2, 4).client(async |client: &mut Client| {
        let items = r#"{"key":"t\"é","value":"a\n"}, {"key":"n","by":-5,"min":"-5"}, {"key":"b","base64":"/w=="},
                       {"key":"d","delete":true}, {"key":"e","value":"","by":null,"delete":false}"#;
        let (_, written) = run(client, items).await;
        let version = |at: usize| written["items"][at]["version"].as_str().expect("a version");
        assert_eq!(written["items"][0], json!({"key": "t\"é", "version": version(0)}));
        let items = r#"{"key":"t\"é"}, {"key":"n"}, {"key":"b"}, {"key":"d"}, {"key":"e"}, {"key":"never"}"#;
        let want = json!({"items": [
            {"key": "t\"é", "value": "a\n", "version": version(0)},
            {"key": "n", "value": "-5", "version": version(1)},
            {"key": "b", "base64": "/w==", "version": version(2)},
            {"key": "d", "version": version(3)},
            {"key": "e", "value": "", "version": version(4)},
            {"key": "never", "version": "0000000000000000.00000000"},
        ]});
        assert_eq!(written["items"][1], want["items"][1]);
        assert_eq!(run(client, items).await, (200, want.clone()));
        for item in want["items"].as_array().unwrap() {
            let write = json!({"key": item["key"], "if": item["version"], "value": "new"}).to_string();
            assert_eq!(run(client, &write).await.0, 200, "{write}");
            assert_eq!(run(client, &write).await.0, 412, "{write}");
        }
    });
}

#[test]
fn a_rejected_item_is_named_and_nothing_changes() {
    TestNode::new(1, 1, 2).client(async |client: &mut Client| {
        run(client, r#"{"key":"n","by":1}, {"key":"text","value":"x"}"#).await;
        let all = r#"{"key":"n"}, {"key":"text"}, {"key":"new"}"#;
        let before = run(client, all).await;
        for (item, status, code) in [
            (r#"{"key":"n","if":"absent"}"#, 412, "unmatched"),
            (r#"{"key":"n","by":1,"if":"absent"}"#, 412, "unmatched"),
            (r#"{"key":"n","by":-2,"min":0}"#, 412, "out_of_bounds"),
            (r#"{"key":"n","by":9223372036854775807}"#, 409, "overflow"),
            (r#"{"key":"text","by":1}"#, 409, "not_an_integer"),
        ] {
            let (got, error) = run(client, &format!(r#"{{"key":"new","value":"v"}},{item}"#)).await;
            assert_eq!((got, &error["error"]), (status, &json!(code)), "{item}");
            assert_eq!(error["failed_items"], json!([1]), "{item}");
            assert_eq!(error["outcome"], "not_applied", "{item}");
        }
        assert_eq!(run(client, all).await, before);
        let metrics = client.request(&get("/metrics?format=prometheus")).await;
        for line in [
            "kvstore_requests_total{op=\"txn\"} 8\n",
            "kvstore_write_duration_seconds_count{op=\"txn\"} 1\n",
            "kvstore_failed_writes_total 0\n",
        ] {
            assert!(metrics.contains(line), "{line}");
        }
    });
}

#[test]
fn a_rejection_lists_every_false_item_with_as_many_values_as_fit() {
    let node = TestNode::new(1, 1, 2);
    node.world.widen_sockets();
    node.client(async |client: &mut Client| {
        let large = "v".repeat(600_000);
        let items = r#"{"key":"n","by":1,"ttl":60}, {"key":"a","value":"LARGE"}, {"key":"b","value":"LARGE"}"#;
        run(client, &items.replace("LARGE", &large)).await;
        let (_, read) = run(client, r#"{"key":"n"}"#).await;
        let version = &read["items"][0]["version"];
        let ends = read["items"][0]["ends"].as_u64().expect("an expiry");
        let items = r#"{"key":"true","if":"absent"}, {"key":"n","by":1,"max":1}, {"key":"a","if":"absent"},
                       {"key":"b","if":"absent"}, {"key":"never","if":"present","value":"v"}"#;
        let (status, error) = run(client, items).await;
        assert_eq!((status, &error["failed_items"]), (412, &json!([2])));
        let listed = json!([
            {"index": 1, "key": "n", "value": "1", "ends": ends, "version": version},
            {"index": 2, "key": "a", "value": large, "version": version},
            {"index": 3, "key": "b", "bytes": 600_000, "version": version},
            {"index": 4, "key": "never", "version": "0000000000000000.00000000"},
        ]);
        assert!(error["items"] == listed, "{}", error.to_string().replace(&large, "LARGE"));
    });
}

#[test]
fn pipelined_transactions_and_plain_requests_keep_their_order() {
    let add = txn(r#"{"key":"n","by":1},{"key":"m","by":1}"#);
    let read = txn(r#"{"key":"n"}"#);
    let cases = [
        (put("n", "10"), "200 OK"),
        (add.clone(), r#"200 {"items":[{"key":"n","value":"11""#),
        (add.clone(), r#"200 {"items":[{"key":"n","value":"12""#),
        (get("/get?key=m"), "200 2"),
        (add.clone(), r#"200 {"items":[{"key":"n","value":"13""#),
        (put("n", "20"), "200 OK"),
        (read.clone(), r#"200 {"items":[{"key":"n","value":"20""#),
        (put("n", "text"), "200 OK"),
        (add, "409 items[0]: the value is not a decimal integer"),
        (read, r#"200 {"items":[{"key":"n","value":"text""#),
    ];
    for seed in seeds(3) {
        TestNode::new(seed, 1 + seed as usize, 4).assert_pipelined(&cases);
    }
}

#[test]
fn an_invalid_item_is_refused_with_its_cause() {
    #[rustfmt::skip]
    let cases = [
        ("", "400 a transaction needs at least one item"),
        (r#""a""#, "400 items[0] must be a JSON object"),
        (r#"{"value":"v"}"#, "400 items[0].key: key must be a non-empty string"),
        (r#"{"key":"a"},{"key":"\u0061","by":1}"#, "400 items[1]: repeated key"),
        (r#"{"key":"a","vaule":"v"}"#, "400 items[0]: unknown field \"vaule\" (did you mean value?); known here: key, value"),
        (r#"{"key":"a","if":"absent","if":"any"}"#, "400 items[0]: duplicate field: if"),
        (r#"{"key":"a","value":"v","by":1}"#, "400 items[0]: an item has only one of"),
        (r#"{"key":"a","base64":"","delete":true}"#, "400 items[0]: an item has only one of"),
        (r#"{"key":"a","value":null}"#, "400 items[0]: null writes nothing"),
        (r#"{"key":"a","value":-1}"#, "400 items[0].value: value must be a JSON string (got number)"),
        (r#"{"key":"a","base64":"?"}"#, "400 items[0].base64: expected"),
        (r#"{"key":"a","delete":"yes"}"#, "400 items[0]: delete is true or false"),
        (r#"{"key":"a","by":1.5}"#, "400 items[0]: by, min and max are whole numbers"),
        (r#"{"key":"a","by":9223372036854775808}"#, "400 items[0]: by, min and max are whole numbers"),
        (r#"{"key":"a","by":1,"min":2,"max":1}"#, "400 items[0]: min is above max"),
        (r#"{"key":"a","by":1,"ttl":"keep"}"#, "400 items[0]: ttl=keep is for puts"),
        (r#"{"key":"a","min":0}"#, "400 items[0]: min and max bound an increment"),
        (r#"{"key":"a","ttl":5}"#, "400 items[0]: ttl and ends need"),
        (r#"{"key":"a","value":"v","ttl":-5}"#, "400 items[0]: ttl is a whole number"),
        (r#"{"key":"a","value":"v","ttl":"keep","ends":5}"#, "400 items[0]: ttl=keep excludes"),
        (r#"{"key":"a","value":"v","ends":99999999999999}"#, "400 items[0]: ends is a whole number"),
        (r#"{"key":"a","if":"maybe"}"#, "400 items[0]: if is absent"),
    ];
    TestNode::new(0, 1, 1).assert_pipelined(&cases.map(|(items, want)| (txn(items), want)));
}

#[test]
fn an_invalid_request_is_refused_with_its_cause() {
    let body = r#"{"items":[{"key":"a"}]}"#;
    let beside = |field: &str| body.replacen('{', &format!("{{{field},"), 1);
    let with = |field| with_field(&post("/txn", body), field);
    let reads = |count: usize| {
        let items: Vec<_> = (0..count).map(|n| format!(r#"{{"key":"{n}"}}"#)).collect();
        txn(&items.join(","))
    };
    #[rustfmt::skip]
    let cases = [
        (post("/txn", "{}"), "400 items must be a JSON array (got nothing)"),
        (post("/txn", &beside(r#""if":"absent""#)), "400 unknown field \"if\""),
        (post("/txn", &beside(r#""items":[]"#)), "400 duplicate field: items"),
        (post("/txn", &beside(r#""w":2"#)), "400 a key has 1 copies"),
        (post("/txn?w=1", &beside(r#""consistency":"all""#)), "400 the query and the body ask"),
        (post("/txn?consistency=local_quorum", body), "400 a conditional write needs a majority"),
        (post("/txn?ttl=5", body), "400 unknown parameter ttl"),
        (with("X-KV-Until: 5"), "400 X-KV-Until needs an Idempotency-Key"),
        (with("If-None-Match: *"), "400 If-Match and If-None-Match hold only"),
        (with("X-KV-After: 0000000000010000.00000000"), "400 X-KV-After is for"),
        (reads(TRANSACTION_ITEMS_MAX + 1), "413 a transaction has at most 256 items"),
        (reads(TRANSACTION_ITEMS_MAX), "200 "),
    ];
    TestNode::new(0, 1, 1).assert_pipelined(&cases);
}

#[test]
#[ignore = "long run"]
fn the_limits_count_the_bytes_of_the_values() {
    let encoded = STANDARD.encode(vec![0xff; TRANSACTION_WRITE_BYTES_MAX]);
    let large = |key| format!(r#"{{"key":"{key}","base64":"{encoded}"}}"#);
    let small = r#"{"key":"c","value":"v"}"#;
    let node = TestNode::new(0, 1, 2);
    node.world.widen_sockets();
    #[rustfmt::skip]
    let cases = [
        (txn(&format!("{},{small}", large("a"))), "413 the new values are too long together"),
        (txn(&large("a")), "200 "),
        (txn(&large("b")), "200 "),
        (txn(&format!(r#"{{"key":"a"}},{{"key":"b"}},{small}"#)), r#"200 {"items":[{"key":"a","base64":"////"#),
        (txn(r#"{"key":"a"},{"key":"b"},{"key":"c"},{"key":"d","value":"v"}"#), "400 a transaction reads up to 16 MiB"),
        (get("/get?key=d"), "404 "),
    ];
    node.assert_pipelined(&cases);
}
