//! Tests what `node.log`, `requests.log` and `kvstore top` say about the requests of a real node.

use std::path::Path;

use serde_json::{Value, json};

use crate::node::commands::{printed, url};
use crate::node::tokens::{request, write};
use crate::process::{Node, command, output, scratch};
use crate::three_nodes::wait_until;

const BILLING: &str = "hush-the-token-of-billing";
const SHOP: &str = "hush-the-token-of-the-shop";
const READING_TXN: &str = r#"{"items":[{"key":"r"}]}"#;

/// Requests as line, token and body, each with some fields of its line in `requests.log`.
#[rustfmt::skip]
fn requests() -> Vec<(&'static str, &'static str, &'static str, Value)> {
    vec![
        ("PUT /kv/hot", BILLING, "hush", json!({"route": "/kv/", "key": "hot", "name": "billing", "body_bytes": 4})),
        ("GET /get?key=hot", BILLING, "", json!({"route": "/get", "key": "hot", "client": "127.0.0.1"})),
        ("GET /kv/%0A%22%FF%E2%80%A8", BILLING, "", json!({"key": "\n\"\u{fffd}\u{2028}", "status": 404})),
        ("POST /batch", SHOP, r#"{"items":[{"key":"s/\n1","value":"hush"},{"key":"s/\n2","value":"hush"}]}"#,
            json!({"keys": ["s/\n1", "s/\n2"], "count": 2, "name": "shop"})),
        ("GET /mget?key=a&key=b&key=hot", BILLING, "", json!({"keys": ["a", "b", "hot"]})),
        ("POST /txn", BILLING, r#"{"items":[{"key":"a"},{"key":"t","value":"hush"}]}"#, json!({"keys": ["a", "t"], "status": 200})),
        ("LOCK /tfstate/prod", BILLING, r#"{"ID":"hush"}"#, json!({"route": "/tfstate/", "status": 200})),
        ("GET /scan?prefix=s/", SHOP, "", json!({"prefix": "s/"})),
        ("GET /scan?start=a", BILLING, "", json!({"start": "a", "end": ""})),
        ("POST /txn", BILLING, READING_TXN, json!({"keys": ["r"], "deletes": null})),
        ("POST /txn", BILLING, r#"{"items":[{"key":"c"},{"key":"d","delete":true}]}"#, json!({"deletes": ["d"]})),
        ("POST /batch", BILLING, r#"{"items":[{"key":"e","value":""},{"key":"f","delete":true}]}"#, json!({"deletes": ["f"]})),
        ("GET /top", SHOP, "", json!({"name": "shop", "status": 403})),
        ("PUT /hush", "hush-unknown", "", json!({"name": null, "route": "", "status": 401})),
        ("POST /delete?prefix=s/%0A", SHOP, "", json!({"prefix": "s/\n", "deleted": 2})),
        ("POST /backup?name=b1", BILLING, "", json!({"status": 200})),
        ("POST /compact", BILLING, "", json!({"status": 200})),
        ("POST /cluster", BILLING, r#"{"remove":["c:1"]}"#, json!({"route": "/cluster"})),
    ]
}

/// Starts a node and pipelines all requests. Also returns the statuses of their responses.
fn serve_requests(cwd: &Path, level: &str) -> (Node, Vec<Value>) {
    write(&cwd.join("tokens"), &format!("{BILLING} name=billing\n{SHOP} prefix=s/ name=shop\n"), 0o600);
    let settings = [("CLIENT_TOKEN_FILE", "tokens"), ("ADMIN_TOKEN", BILLING), ("REQUEST_LOG", level)];
    let node = Node::start(cwd, &settings, &["-shards", "2"]);
    let all: String = requests().iter().map(|(line, token, body, _)| request(line, token, body)).collect();
    let mut client = node.connect();
    client.send(all.as_bytes()).expect("the node reads");
    let statuses = requests().iter().map(|_| json!(client.answer().expect("an answer").status)).collect();
    (node, statuses)
}

/// Reads a log, which must show no token and no value.
fn read_log(cwd: &Path, name: &str) -> String {
    let text = std::fs::read_to_string(cwd.join("data").join(name)).expect("the log exists");
    assert!(!text.contains("hush") && !text.contains('\u{2028}'), "{text}");
    text
}

#[test]
fn the_request_log_has_one_line_for_each_chosen_request() {
    for level in ["all", "writes"] {
        let dir = scratch();
        let (node, statuses) = serve_requests(dir.path(), level);
        assert!(node.stop().success());
        let log = read_log(dir.path(), "requests.log");
        let mut lines = log.lines();
        for ((request, _, body, fields), status) in requests().into_iter().zip(statuses) {
            if level == "writes" && (request.starts_with("GET") || body == READING_TXN) {
                continue;
            }
            let line: Value = serde_json::from_str(lines.next().expect(request)).unwrap();
            for (name, value) in fields.as_object().unwrap() {
                assert_eq!(&line[name], value, "{request}: {line}");
            }
            assert_eq!((line["method"].as_str(), &line["status"]), (request.split(' ').next(), &status));
            assert!(line["time"].is_string() && line["duration_us"].is_u64() && line["bytes"].as_u64() > Some(100));
        }
        assert_eq!(lines.next(), None);
    }
}

#[test]
fn a_forced_unlock_and_the_deletion_of_a_state_are_audited_with_the_holder() {
    let dir = scratch();
    write(&dir.path().join("tokens"), &format!("{BILLING} name=billing\n{SHOP} prefix=s/\n"), 0o600);
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN_FILE", "tokens")], &[]);
    let mut client = node.connect();
    let ada = r#"{"ID":"1","Who":"ada\n"}"#;
    for (line, token, body) in [
        ("LOCK /tfstate/s", BILLING, ada),
        ("UNLOCK /tfstate/s", BILLING, ada),
        ("LOCK /tfstate/s", BILLING, ada),
        // This token must not release the lock of `s`.
        ("UNLOCK /tfstate/s/lock", SHOP, ""),
        ("UNLOCK /tfstate/s", BILLING, ""),
        ("LOCK /tfstate/s", BILLING, ada),
        ("UNLOCK /tfstate/s", BILLING, r#"{"ID":"1","Who":""}"#),
        ("DELETE /tfstate/s", BILLING, ""),
    ] {
        client.send(request(line, token, body).as_bytes()).unwrap();
        assert_eq!(client.answer().unwrap().status, 200, "{line}");
    }
    drop(client);
    assert!(node.stop().success());
    let log = read_log(dir.path(), "node.log");
    let actions: Vec<_> = log.lines().filter_map(|line| Some(line.split_once(" asked to ")?.1)).collect();
    let forced = r#"force-unlock Terraform state "s", locked by "ada\n" with ID "1": status 200"#;
    let beyond_scope = r#"force-unlock Terraform state "s/lock", not locked: status 200"#;
    assert_eq!(actions, [beyond_scope, forced, forced, r#"delete Terraform state "s", not locked: status 200"#]);
}

#[test]
fn the_parts_of_a_backup_are_audited_and_rejected_requests_are_throttled() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-shards", "1"]);
    let mut client = node.connect();
    let mut status_of = |line: &str| {
        client.send(request(line, BILLING, "").as_bytes()).unwrap();
        client.answer().unwrap().status
    };
    assert_eq!(status_of("POST /backup?name=b"), 200);
    for _ in 0..100 {
        assert_eq!(status_of("GET /backup?name=nope&part=a/sst/%0A"), 404);
    }
    assert_eq!(status_of("GET /backup?name=b&part=checksums"), 200);
    drop(client);
    assert!(node.stop().success());
    let log = read_log(dir.path(), "node.log");
    let rejected = log.matches(r#"download "a/sst/\n" of backup nope: status 404"#);
    assert!((1..100).contains(&rejected.count()), "{log}");
    assert!(log.contains("download the checksums of backup b: status 200"), "{log}");
}

#[test]
fn top_and_the_node_log_name_the_clients_and_the_status_does_not() {
    let dir = scratch();
    let (node, _) = serve_requests(dir.path(), "off");
    let top = |token| {
        output(command(dir.path()).env("CLIENT_TOKEN", token).args(["top", "-once", "-limit", "1", &url(&node)]))
    };
    let tables = printed(&top(BILLING), 0);
    assert!(tables.contains("%  hot\n\n") && tables.ends_with("%  127.0.0.1 (billing)\n"), "{tables}");
    assert_eq!(top(SHOP).status.code(), Some(3));
    let listing = ["del", "-prefix", "ho", "-r", "1", "-url", &format!("127.0.0.1:{}", node.port)];
    printed(&output(command(dir.path()).env("CLIENT_TOKEN", BILLING).args(listing)), 0);
    for line in ["GET /cluster", "GET /metrics?format=prometheus"] {
        let mut client = node.connect();
        client.send(request(line, SHOP, "").as_bytes()).unwrap();
        let answer = client.answer().unwrap();
        assert_eq!(answer.status, 200);
        assert!(["\"hot", "billing", "127.0.0.1"].iter().all(|secret| !answer.text().contains(secret)));
    }
    assert!(node.stop().success());
    assert!(!dir.path().join("data/requests.log").exists());
    let log = read_log(dir.path(), "node.log");
    for line in [
        "WARN refused token: GET /top from 127.0.0.1 (shop): status 403 outside_prefix\n",
        "INFO 127.0.0.1 (shop) asked to delete prefix \"s/\\n\": status 200, 2 keys deleted\n",
        "INFO 127.0.0.1 (billing) asked to delete prefix \"ho\" by a batch of 1 keys: status 200\n",
        "INFO 127.0.0.1 (billing) asked to create backup b1: status 200\n",
        "INFO 127.0.0.1 (billing) asked to start compaction: status 200\n",
        "INFO 127.0.0.1 (billing) asked to change membership {\"remove\":[\"c:1\"]}: status 4",
    ] {
        assert!(log.contains(line), "{line} is not in {log}");
    }
}

/// Returns the lines of `requests.log` after stopping the node.
fn logged_requests(node: Node) -> Vec<Value> {
    let cwd = node.cwd.clone();
    assert!(node.stop().success());
    let log = read_log(&cwd, "requests.log");
    assert!(log.split_inclusive('\n').all(|line| line.len() <= 16 << 10));
    log.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

#[test]
fn the_request_log_has_the_id_of_a_request_as_text() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[("REQUEST_LOG", "all")], &["-cores", "1"]);
    let long = "x".repeat(200);
    let cases = [
        ("GET /kv/a", "X-Request-Id: a\"b", json!("a\"b")),
        ("PUT /kv/a", "Traceparent: 00-ab-cd-01", json!("00-ab-cd-01")),
        ("POST /incr?key=n", "traceparent: 00-ab-cd-01\r\nx-request-id: 7", json!("7")),
        ("GET /nowhere", &format!("X-Request-Id: {long}"), json!(long[..128])),
        ("GET /kv/a", "X-Other: 8", Value::Null),
    ];
    let mut client = node.connect();
    for (line, fields, _) in &cases {
        let request = format!("{line} HTTP/1.1\r\nHost: localhost\r\n{fields}\r\nContent-Length: 0\r\n\r\n");
        client.send(request.as_bytes()).unwrap();
        client.answer().unwrap();
    }
    drop(client);
    let ids: Vec<Value> = logged_requests(node).iter().map(|line| line["id"].clone()).collect();
    assert_eq!(ids, cases.map(|(_, _, id)| id));
}

#[test]
fn long_lists_of_keys_continue_on_further_lines() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[("REQUEST_LOG", "writes")], &["-cores", "1"]);
    let keys: Vec<String> = (0..1000).map(|number| format!("{number:060}\n")).collect();
    let items: Vec<Value> = keys.iter().map(|key| json!({"key": key, "delete": true})).collect();
    let body = json!({"items": items}).to_string();
    assert_eq!(node.connect().post("/batch", body.as_bytes()).unwrap().status, 200);
    let lines = logged_requests(node);
    for list in ["keys", "deletes"] {
        let logged: Vec<&Value> = lines.iter().filter_map(|line| line[list].as_array()).flatten().collect();
        assert_eq!(json!(logged), json!(keys), "{list}");
    }
    for (at, line) in lines.iter().enumerate() {
        assert_eq!(line["continued"] == true, at > 0);
        assert_eq!(json!([line["route"], line["count"], line["status"]]), json!(["/batch", 1000, 200]));
    }
}

#[test]
fn the_node_log_is_rotated_and_may_be_moved() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let path = |name: &str| dir.path().join("data").join(name);
    let log_deletion = |prefix: &str| {
        node.connect().post(&format!("/delete?prefix={prefix}"), b"").unwrap();
        wait_until(prefix, || {
            let log = std::fs::read_to_string(path("node.log")).unwrap_or_default();
            log.contains(&format!("prefix \"{prefix}\"")).then_some(()).ok_or(format!("{} bytes", log.len()))
        });
    };
    std::fs::rename(path("node.log"), path("moved")).unwrap();
    log_deletion("after-the-move");
    let half_of_limit = 64 << 20;
    std::fs::File::options().write(true).open(path("node.log")).unwrap().set_len(half_of_limit).unwrap();
    log_deletion("after-the-limit");
    assert_eq!(path("node.log.1").metadata().unwrap().len(), half_of_limit);
}

/// Refused requests as line and rest after the token, each with some fields of its line in `requests.log`.
#[rustfmt::skip]
fn refusals() -> Vec<(String, String, Value)> {
    let long = "k".repeat(40_000);
    [
        ("PUT /kv/s/%41", "Content-Length: 9000000\r\n\r\n", json!({"key": "s/A", "body_bytes": 9_000_000, "status": 413})),
        ("PUT /kv/s/a", "Transfer-Encoding: chunked\r\n\r\nhush\r\n", json!({"key": "s/a", "status": 400})),
        ("PUT /kv/s/a", "Expect: more\r\n\r\n", json!({"route": "/kv/", "key": "s/a", "status": 417})),
        ("GET /get?key=s/a", &format!("Cookie: {long}\r\n\r\n"), json!({"key": "s/a", "status": 431})),
        (&format!("GET /kv/{}", &long[..26_000]), "\r\n", json!({"route": "/kv/", "key": null})),
        ("PUT /kv/s/a?ttl=x", "Content-Length: 99000\r\n\r\n", json!({"key": "s/a", "body_bytes": 99_000, "status": 400})),
        ("GET /scan?prefix=s/&limit=0", "\r\n", json!({"route": "/scan", "prefix": "s/", "status": 400})),
        ("GET /kv/s/a", "Origin: http://other.example\r\n\r\n", json!({"route": "/kv/", "key": "s/a", "status": 403})),
        ("POST /mget", "Content-Length: 14\r\n\r\n{\"keys\":[\"t\"]}", json!({"keys": ["t"], "status": 403})),
    ].map(|(line, rest, fields)| (line.to_owned(), rest.to_owned(), fields)).into()
}

#[test]
fn a_refusal_is_logged_with_all_that_is_known() {
    let dir = scratch();
    write(&dir.path().join("tokens"), &format!("{SHOP} prefix=s/ name=shop\n"), 0o600);
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN_FILE", "tokens"), ("REQUEST_LOG", "all")], &["-cores", "1"]);
    for (line, rest, _) in refusals() {
        let mut client = node.connect();
        let request = format!("{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {SHOP}\r\n{rest}");
        client.send(request.as_bytes()).unwrap();
        client.answer().unwrap();
    }
    let lines = logged_requests(node);
    assert_eq!(lines.len(), refusals().len());
    for ((request, _, fields), line) in refusals().iter().zip(lines) {
        assert_eq!((line["method"].as_str(), line["name"].as_str()), (request.split(' ').next(), Some("shop")));
        for (name, value) in fields.as_object().unwrap() {
            assert_eq!(&line[name], value, "{request:.40}: {line}");
        }
    }
}
