//! JSON fields and headers of writes. The API accepts its own output as input, and never ignores a request for a
//! guarantee.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::client::Answer;
use crate::http::conditions::request;
use crate::http::routes::expect_response;
use crate::http::server::Server;

fn expect_exchange(server: &Server, head: &str, body: &str, status: u16) -> Answer {
    expect_response(server, &format!("{head} {body}"), &request(head, body), status)
}

fn in_an_hour_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_millis() as u64 + 3_600_000
}

/// The rows of a scan, without the end line.
fn rows(server: &Server) -> Vec<Value> {
    let body = expect_exchange(server, "GET /scan?format=ndjson", "", 200).body;
    let lines = serde_json::Deserializer::from_slice(&body).into_iter::<Value>();
    let lines = lines.map(Result::unwrap);
    lines.filter(|line| line["key"].is_string()).collect()
}

fn without_versions(mut rows: Vec<Value>) -> Vec<Value> {
    rows.iter_mut().for_each(|row| row["version"] = Value::Null);
    rows
}

/// Every place where `ttl` can stand, with `ends` instead.
#[rustfmt::skip]
const WRITES_WITH_EXPIRY: [(&str, &str); 8] = [
    ("PUT /kv/k?ends=MS", "v"),
    ("PUT /kv/k?ends=MS&if=present | Idempotency-Key: MS", "v"),
    ("POST /put?ends=MS", r#"{"key":"k","value":"v"}"#),
    ("POST /put", r#"{"key":"k","value":"v","ends":MS}"#),
    ("POST /put?ends=MS", r#"{"key":"k","value":"v","ends":"MS","ttl":null}"#),
    ("POST /batch?ends=MS", r#"{"items":[{"key":"k","value":"v"}]}"#),
    ("POST /batch", r#"{"items":[{"key":"k","value":"v"}],"ends":MS}"#),
    ("POST /batch?ttl=9", r#"{"items":[{"key":"k","value":"v","ends":MS}]}"#),
];

#[test]
fn the_rows_of_a_scan_are_copied_with_their_expiry() {
    let server = Server::start();
    let items = r#"{"items":[{"key":"a","value":"1","ttl":"3653d"},{"key":"b","base64":"/wA=","ttl":900},
        {"key":"c","value":"3"}]}"#;
    expect_exchange(&server, "POST /batch", items, 200);
    let original = rows(&server);
    let deletions = ["a", "b", "c"].map(|key| json!({"key": key, "deleted": true, "version": "x"}));
    let delete_as_a_watch_prints_it = || {
        expect_exchange(&server, "POST /batch", &json!({"items": deletions}).to_string(), 200);
        assert!(rows(&server).is_empty());
    };
    let expected = without_versions(original.clone());

    delete_as_a_watch_prints_it();
    expect_exchange(&server, "POST /batch", &json!({"items": original}).to_string(), 200);
    assert_eq!(without_versions(rows(&server)), expected);

    delete_as_a_watch_prints_it();
    for mut row in original {
        row.as_object_mut().unwrap().remove("version");
        expect_exchange(&server, "POST /put", &row.to_string(), 200);
    }
    assert_eq!(without_versions(rows(&server)), expected);
}

#[test]
fn ends_works_wherever_ttl_does_and_a_time_in_the_past_deletes() {
    let server = Server::start();
    for (head, body) in WRITES_WITH_EXPIRY {
        let write = |expiry_ms: u64, status| {
            let with = |text: &str| text.replace("MS", &expiry_ms.to_string());
            expect_exchange(&server, &with(head), &with(body), status)
        };
        let expiry_ms = in_an_hour_ms();
        expect_exchange(&server, "PUT /kv/k", "old", 200);
        write(expiry_ms, 200);
        for (wrong, words) in [
            (3600, "before 2001"),
            (expiry_ms / 1000, "before 2001"),
            (978_307_199_999, "before 2001"),
            (expiry_ms * 1000, "10 years"),
            (u64::MAX, "10 years"),
        ] {
            assert!(String::from_utf8_lossy(&write(wrong, 400).body).contains(words), "{head}");
        }
        assert_eq!(rows(&server)[0]["ends"], expiry_ms, "{head} {body}");
        write(expiry_ms - 7_200_000, 200);
        expect_exchange(&server, "GET /kv/k", "", 404);
    }
}

#[test]
fn a_field_that_would_be_ignored_is_refused_with_the_right_name() {
    let server = Server::start();
    expect_exchange(&server, "PUT /kv/k", "old", 200);
    #[rustfmt::skip]
    let fields = [
        (r#""condition":"absent""#, "known here: "), (r#""dry_run":false"#, "dry_run"), (r#""expires":null"#, "ttl, ends"),
        (r#""ttl_seconds":60"#, "mean ttl?"), (r#""TTL":60"#, "mean ttl?"), (r#""Ends":60"#, "mean ends?"),
        (r#""ttl":60,"ends":60"#, "only one"), (r#""ends":"soon""#, "milliseconds"), (r#""ends":-1"#, "milliseconds"),
    ];
    let mut refused = Vec::new();
    for (field, words) in fields {
        let item = format!(r#"{{"key":"k","value":"v",{field}}}"#);
        let beside_items = format!(r#"{{"items":[{{"key":"k","value":"v"}}],{field}}}"#);
        refused.push(("POST /batch", format!(r#"{{"items":[{item}]}}"#), words));
        refused.extend([("POST /put", item, words), ("POST /batch", beside_items, words)]);
    }
    #[rustfmt::skip]
    refused.extend([
        ("POST /put", r#"{"key":"k","value":"v","version":"1"}"#, "unknown field"),
        ("POST /put", r#"{"key":"k","value":"v","base64":"dg=="}"#, "only one"),
        ("POST /batch", r#"{"items":[{"key":"k","value":"v","delete":"true"}]}"#, "true or false"),
        ("POST /batch", r#"{"items":[{"key":"k","value":"v","deleted":true}]}"#, "only one"),
        ("POST /batch", r#"{"items":[{"key":"k","delete":true,"ttl":60}]}"#, "need value"),
        ("POST /delete", r#"{"key":"k","dry_run":true}"#, "dry_run"),
        ("POST /delete?key=k", r#"{"If":"absent"}"#, "mean if?"),
        ("DELETE /kv/k", r#"{"ttl":60}"#, "unknown field"),
        ("PUT /kv/k | X-KV-TTL: 3600", "v", "mean the parameter ttl?"),
        ("POST /put?ttl=60", r#"{"key":"k","value":"v","ends":60}"#, "only one"),
        ("PUT /kv/k?ttl=60&ends=60", "v", "only one"),
        ("PUT /kv/k?ends=", "v", "milliseconds"),
    ].map(|(head, body, words)| (head, body.to_owned(), words)));
    for (head, body, words) in refused {
        let text = expect_exchange(&server, head, &body, 400).body;
        assert!(String::from_utf8_lossy(&text).contains(words), "{head} {body}");
    }
    assert_eq!(expect_exchange(&server, "GET /kv/k", "", 200).body, b"old");
}

#[test]
fn a_known_field_may_be_unset() {
    let server = Server::start();
    #[rustfmt::skip]
    let accepted = [
        ("POST /put", r#"{"key":"k","value":"v","base64":null,"ttl":null,"ends":null,"if":null}"#),
        ("POST /batch", r#"{"items":[{"key":"k","value":"v","delete":false},{"key":"d","delete":true,"ends":0}]}"#),
        ("POST /delete?key=d", "{}"),
        ("POST /put", r#"{"key":"k","value":"v","ends":0}"#),
        ("POST /batch", r#"{"items":[{"key":"k","value":"v"}],"ends":0}"#),
    ];
    for (head, body) in accepted {
        expect_exchange(&server, head, body, 200);
        let expected = json!({"key": "k", "value": "v", "version": null});
        assert_eq!(without_versions(rows(&server)), [expected], "{body}");
    }
}

#[test]
fn a_condition_in_the_body_counts_when_the_key_of_a_deletion_is_in_the_url() {
    let server = Server::start();
    for head in ["POST /delete?key=k", "DELETE /kv/k"] {
        expect_exchange(&server, "PUT /kv/k", "v", 200);
        expect_exchange(&server, head, r#"{"if":"absent"}"#, 412);
        expect_exchange(&server, head, r#"{"if":"present"}"#, 200);
        expect_exchange(&server, "GET /kv/k", "", 404);
    }
}

#[test]
fn a_retry_with_only_an_idempotency_key_gets_the_first_answer() {
    let server = Server::start();
    let version = |head: &str, key: &str, body| {
        let reply = expect_exchange(&server, &format!("{head} | Idempotency-Key: {key}"), body, 200);
        reply.field("X-KV-Version").unwrap().to_owned()
    };
    for (head, body) in [
        ("PUT /kv/k?w=1", "v"),
        ("POST /delete?key=k", ""),
        ("POST /put?ttl=60", r#"{"key":"k","value":"v"}"#),
        ("DELETE /kv/k?w=1", ""),
    ] {
        let longest = format!("{head:k<64}");
        let first = version(head, &longest, body);
        assert_eq!(version(head, &longest, body), first, "{head}");
        assert_eq!(version(head, &format!("\"{longest}\""), body), first, "{head}");
        assert_eq!(version(&format!("{head}&if=any"), &longest, body), first, "{head}");
        assert!(version(head, head, body) > first, "{head}");
    }
    for invalid in ["ü", "", &"k".repeat(65), "a | Idempotency-Key: a"] {
        expect_exchange(&server, &format!("PUT /kv/k | Idempotency-Key: {invalid}"), "v", 400);
    }
}
