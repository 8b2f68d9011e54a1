//! Tests of request decoding and of the access checks.

use super::*;
use crate::http::server::parser::{Next, Parser};
use crate::node::api::auth::access_policy::Origin;
use crate::node::api::auth::tokens::Tokens;

/// Decodes one request, and describes its operation or its error in one line.
fn decode_to_text(text: &str) -> String {
    let mut parser = Parser::default();
    let bytes = text.replace('\n', "\r\n");
    let policy = AccessPolicy {
        host_names: vec!["kv.example".into()],
        origins: vec![Origin::new("https://app.example")],
        tokens: Tokens::default(),
    };
    match parser.next(
        bytes.as_bytes(),
        &|head| body_limit(head, &policy, false),
    ) {
        Next::Request { request, .. } => match decode(&request, &policy, true, &mut Caller::default()) {
            Ok(Op::Node(op)) => format!("{op:?}"),
            Ok(Op::Data(op)) => format!("{op:?}")
                .replace(
                    ", expiry: None, condition: None, if_present: false, keeps_expiry: false, any_of: [], until_ms: None, idempotency_key: None",
                    "",
                )
                .replace(", tags: None", "")
                .replace(", delimiter: None", "")
                .replace(", tenant: Tenant(0)", ""),
            Err(error) => {
                let problem = error.problem();
                format!("{} {}", problem.status.code(), problem.text)
            }
        },
        other => format!("{other:?}"),
    }
}

fn get(target: &str) -> String {
    decode_to_text(&format!("GET {target} HTTP/1.1\nHost: localhost\n\n"))
}

#[test]
fn keys_come_from_the_query() {
    assert_eq!(get("/get?key=a"), "Get { key: [97], level: Default, after: Version { hlc: 0, origin: 0 } }");
    assert_eq!(
        get("/get?&key=a+%2B%ff"),
        "Get { key: [97, 32, 43, 255], level: Default, after: Version { hlc: 0, origin: 0 } }"
    );
    assert_eq!(get("/get"), "400 missing query parameter: key");
    assert_eq!(get("/get?key="), "400 missing query parameter: key");
    assert_eq!(get("/get?key=%zz"), "400 bad percent-encoding");
    assert_eq!(get("/get?key=a&r=%zz"), "400 bad percent-encoding");
    let long = "k".repeat(KEY_BYTES_MAX + 1);
    assert_eq!(get(&format!("/get?key={long}")), "400 key is too long: 4097 bytes, at most 4096");
}

#[test]
fn a_prefix_deletion_without_a_limit_stops_after_100_000_keys() {
    let text = decode_to_text("POST /delete?prefix=p HTTP/1.1\nHost: localhost\n\n");
    assert!(text.contains("keys_max: 100000,"), "{text}");
}

#[test]
fn no_write_ignores_a_condition() {
    for line in ["POST /put", "POST /batch", "POST /delete?key=a", "PUT /kv/a", "DELETE /kv/a"] {
        for condition in ["If-Match", "if-none-match", "If-Unmodified-Since", "Content-Range"] {
            let request = format!("{line} HTTP/1.1\nHost: localhost\n{condition}: *\nContent-Length: 0\n\n");
            let answer = decode_to_text(&request);
            let expected = match (condition, line.contains("/kv/")) {
                ("If-Match", true) => "condition: Some(Present)",
                ("if-none-match", true) => "condition: Some(Absent)",
                ("If-Match" | "if-none-match", false) => "400 If-Match and If-None-Match hold",
                _ => "501 ",
            };
            assert!(answer.contains(expected), "{line} {condition}: {answer}");
        }
    }
}

/// A misspelt parameter would otherwise be ignored.
#[test]
fn parameters_without_effect_are_refused() {
    let put =
        |query: &str| decode_to_text(&format!("POST /put{query} HTTP/1.1\nHost: localhost\nContent-Length: 0\n\n"));
    for (name, meant) in [("consistancy", " (did you mean consistency?)"), ("W", " (did you mean w?)"), ("r", "")] {
        let known = format!("400 unknown parameter {name}{meant}; known here: consistency, w, ttl, ends, if");
        assert_eq!(put(&format!("?{name}=3")), known);
    }
    let long = format!("?{}=1", "x".repeat(1000));
    assert!(put(&long).len() < 200);
    let both = "400 consistency is one, quorum or all, or local_quorum; instead of it, w (writes) or r (reads) may be a number of replicas";
    assert_eq!(put("?consistency=one&w=3"), both);
    assert_eq!(get("/get?key=a&consistency=QUORUM"), both);
    assert_eq!(get("/get?Key=a"), "400 unknown parameter Key (did you mean key?); known here: key, consistency, r, at");
    assert_eq!(get("/cluster?x=1"), "400 unknown parameter x; known here: none");
    assert!(get("/put?key=a").starts_with("405 "));
}

#[test]
fn probes_and_pages_ignore_their_query() {
    for path in ["/health", "/ready", "/", "/ui"] {
        for query in ["_=1", "utm_source=chat&utm_source=mail", "sale=50%"] {
            assert_eq!(get(&format!("{path}?{query}")), get(path), "{path}?{query}");
        }
    }
}

#[test]
fn only_reads_ignore_the_parameter_against_caches() {
    for target in
        ["/get?key=a&", "/kv/a?", "/mget?key=a&", "/scan?", "/watch?", "/history?key=a&", "/metrics?", "/cluster?"]
    {
        assert_eq!(get(&format!("{target}_=1&_=2")), get(target), "{target}");
        assert!(get(&format!("{target}_x=1")).starts_with("400 unknown parameter _x"), "{target}");
    }
    for line in ["PUT /kv/a?", "POST /delete?key=a&", "POST /incr?key=a&", "POST /compact?"] {
        let answer = decode_to_text(&format!("{line}_=1 HTTP/1.1\nHost: localhost\nContent-Length: 0\n\n"));
        assert!(answer.starts_with("400 unknown parameter _"), "{line}: {answer}");
    }
}

#[test]
fn ranges_and_limits() {
    assert_eq!(
        get("/scan"),
        "Scan(ScanRequest { from: None, to: None, rows_max: None, level: Default, row_format: Object, reverse: false })"
    );
    assert_eq!(
        get("/scan?start=a&end=&limit=10"),
        "Scan(ScanRequest { from: Some([97]), to: None, rows_max: Some(10), level: Default, row_format: Object, reverse: false })"
    );
    for (query, from, to) in [
        ("prefix=b", &b"b"[..], &b"b\xff"[..]),
        ("prefix=b&start=a&end=c", b"b", b"b\xff"),
        ("prefix=b&start=b1&end=b2", b"b1", b"b2"),
    ] {
        let want = format!(
            "Scan(ScanRequest {{ from: Some({from:?}), to: Some({to:?}), rows_max: None, level: Default, row_format: Object, reverse: false }})"
        );
        assert_eq!(get(&format!("/scan?{query}")), want, "{query}");
    }
    for bad in ["", "0", "-1", "+1", "1.5", "x", "99999999999999999999"] {
        assert_eq!(get(&format!("/scan?limit={bad}")), "400 limit must be a whole number above 0", "{bad}");
    }
}

#[test]
fn consistency_is_a_name_or_a_number() {
    for (query, level) in [
        ("consistency=one", "One"),
        ("consistency=quorum", "Quorum"),
        ("consistency=local_quorum", "LocalQuorum"),
        ("consistency=all", "All"),
        ("r=2", "Exactly(2)"),
        ("", "Default"),
    ] {
        let op = get(&format!("/get?key=a&{query}"));
        assert!(op.contains(&format!("level: {level},")), "{query}: {op}");
    }
    for bad in ["consistency=two", "consistency=", "r=", "r=x", "r=-1", "r=99999"] {
        let answer = get(&format!("/get?key=a&{bad}"));
        assert!(answer.starts_with("400 consistency is one"), "{bad}: {answer}");
    }
    let after = |text: &str| {
        let head = format!("GET /get?key=a HTTP/1.1\nHost: localhost\nX-KV-After: {text}\n\n");
        decode_to_text(&head)
    };
    assert!(after("000000000000000a.00000002").contains("after: Version { hlc: 10, origin: 2 }"));
    assert!(after("10").starts_with("400 X-KV-After"));
}

#[test]
fn methods_and_paths() {
    let with = |method: &str, target: &str| decode_to_text(&format!("{method} {target} HTTP/1.1\nHost: localhost\n\n"));
    assert_eq!(with("HEAD", "/get?key=a"), "Get { key: [97], level: Default, after: Version { hlc: 0, origin: 0 } }");
    assert_eq!(
        with("DELETE", "/delete?key=a"),
        "Write(KeyWrite { key: [97], content: Deleted, effect: Replace, options: WriteOptions { level: Default } })"
    );
    assert_eq!(
        with("POST", "/delete?key=a"),
        "Write(KeyWrite { key: [97], content: Deleted, effect: Replace, options: WriteOptions { level: Default } })"
    );
    assert_eq!(with("GET", "/delete?key=a"), "405 method not allowed; allowed: POST, DELETE, OPTIONS");
    assert_eq!(with("PATCH", "/put"), "405 method not allowed; allowed: POST, PUT, OPTIONS");
    assert_eq!(with("TRACE", "/get"), "405 method not allowed; allowed: GET, HEAD, OPTIONS");
    assert!(with("OPTIONS", "*").starts_with("Options"));
    assert!(with("OPTIONS", "/batch").contains("POST, OPTIONS"));
    for path in ["/GET", "/get/", "//get", "/../get", "/kv", "/kva"] {
        assert!(with("GET", path).starts_with("404 no such endpoint"), "{path}");
    }
}

#[test]
fn below_kv_the_path_is_the_key_and_the_body_the_value() {
    let with = |method: &str, target: &str, body: &str| {
        let length = body.len();
        decode_to_text(&format!("{method} {target} HTTP/1.1\nHost: localhost\nContent-Length: {length}\n\n{body}"))
    };
    assert_eq!(
        with("PUT", "/kv/a/b+c%20d?w=2", "x"),
        format!(
            r#"Write(KeyWrite {{ key: {:?}, content: Text("x"), effect: Replace, options: WriteOptions {{ level: Exactly(2) }} }})"#,
            b"a/b+c d"
        )
    );
    assert_eq!(with("GET", "/kv/%ff", ""), "Get { key: [255], level: Default, after: Version { hlc: 0, origin: 0 } }");
    assert_eq!(
        with("DELETE", "/kv/a", ""),
        "Write(KeyWrite { key: [97], content: Deleted, effect: Replace, options: WriteOptions { level: Default } })"
    );
    for (method, target, answer) in [
        ("PUT", "/kv/", "400 missing key: it must follow /kv/"),
        ("PUT", "/kv/%ff", "400 a key must be UTF-8"),
        ("PATCH", "/kv/a", "405 method not allowed; allowed: GET, HEAD, POST, PUT, DELETE, PROPFIND, OPTIONS"),
    ] {
        assert_eq!(with(method, target, ""), answer);
    }
}

#[test]
fn bodies_are_validated_before_execution() {
    let put = |body: &str| {
        decode_to_text(&format!("POST /put HTTP/1.1\nHost: localhost\nContent-Length: {}\n\n{body}", body.len()))
    };
    assert_eq!(
        put(r#"{"key":"a","value":"b"}"#),
        r#"Write(KeyWrite { key: [97], content: Text("b"), effect: Replace, options: WriteOptions { level: Default } })"#
    );
    assert_eq!(put("{}"), "400 key must be a non-empty string");
}

/// Every method of every route except `HEAD` and `OPTIONS`, with the right that it needs. This repeats the route table
/// on purpose, so that access to a route cannot be widened by a change in only one place.
const RIGHTS: &[(&str, &str, Option<Right>)] = &[
    ("GET", "/", None),
    ("GET", "/health", None),
    ("GET", "/ready", None),
    ("GET", "/ui", None),
    ("GET", "/ui/", None),
    ("GET", "/favicon.ico", None),
    ("GET", "/internal/peer", None),
    ("GET", "/get", Some(Right::Read)),
    ("GET POST", "/mget", Some(Right::Read)),
    // A transaction that writes is refused once its body is decoded.
    ("POST", "/txn", Some(Right::Read)),
    ("GET", "/scan", Some(Right::Read)),
    ("GET", "/history", Some(Right::Read)),
    ("GET", "/watch", Some(Right::Read)),
    ("GET PROPFIND", "/kv/", Some(Right::Read)),
    ("GET", "/tfstate/", Some(Right::Read)),
    ("GET", "/backup", Some(Right::Read)),
    ("GET", "/top", Some(Right::Read)),
    ("GET", "/compact", Some(Right::Read)),
    ("GET", "/repair", Some(Right::Read)),
    ("GET", "/metrics", Some(Right::Read)),
    ("GET", "/cluster", Some(Right::Read)),
    ("GET", "/openapi.json", Some(Right::Read)),
    ("POST PUT", "/put", Some(Right::Write)),
    ("POST", "/batch", Some(Right::Write)),
    ("POST", "/incr", Some(Right::Write)),
    ("POST", "/expire", Some(Right::Write)),
    ("POST DELETE", "/delete", Some(Right::Write)),
    ("POST PUT DELETE", "/kv/", Some(Right::Write)),
    ("POST PUT DELETE LOCK UNLOCK", "/tfstate/", Some(Right::Write)),
    ("POST DELETE", "/backup", Some(Right::Write)),
    ("POST", "/backup/hold", Some(Right::Write)),
    ("POST", "/backup/download", Some(Right::Write)),
    ("POST DELETE", "/cluster", Some(Right::Admin)),
    ("POST", "/compact", Some(Right::Maintain)),
    ("GET", "/config", Some(Right::Maintain)),
    ("POST", "/repair", Some(Right::Maintain)),
];

#[test]
fn every_method_of_every_route_is_listed_with_its_right() {
    let mut listed = Vec::new();
    let mut routed = Vec::new();
    for (methods, path, _) in RIGHTS {
        listed.extend(methods.split(' ').map(|method| (*path, method)));
    }
    for route in ROUTES {
        let path = str::from_utf8(route.path).expect("ASCII");
        routed.extend(route.allow.split(", ").map(|method| (path, method)));
    }
    routed.retain(|(_, method)| !matches!(*method, "HEAD" | "OPTIONS"));
    listed.sort_unstable();
    routed.sort_unstable();
    assert_eq!(listed, routed);
}

/// Returns the expected right. A method that is not listed needs the lowest right of its path, and an unknown path
/// needs the right to read.
fn listed_right(method: &str, path: &str) -> Option<Right> {
    let rows = || RIGHTS.iter().filter(|row| row.1 == path);
    let row = rows().find(|row| row.0.contains(method));
    let row = row.or_else(|| rows().min_by_key(|row| row.2));
    row.map_or(Some(Right::Read), |row| row.2).filter(|_| method != "OPTIONS")
}

/// Tries each route and an unknown path, with each method, as each kind of client.
#[test]
fn every_route_requires_its_right() {
    let clients = [
        ("Bearer a-token-that-reads", Right::Read),
        ("Bearer a-token-that-writes", Right::Write),
        ("Bearer a-token-that-maintains", Right::Maintain),
        ("Bearer a-token-of-operators", Right::Admin),
    ];
    let mut policy = AccessPolicy::default();
    for (field, right) in clients {
        policy.tokens.add(&field[7..], right, None);
    }
    let status = |method: &str, path: &str, authorization: Option<&str>| {
        let field = authorization.map_or_else(String::new, |value| format!("Authorization: {value}\r\n"));
        let head = format!("{method} {path}?key=%zz HTTP/1.1\r\nHost: h\r\n{field}Content-Length: 99999999\r\n\r\n");
        let mut parser = Parser::default();
        let limit = std::cell::Cell::new(None);
        let next = parser.next(head.as_bytes(), &|request| {
            limit.set(
                check_access(request, &policy, false, &mut Caller::default())
                    .err()
                    .map(|error| error.problem().status.code()),
            );
            body_limit(request, &policy, false)
        });
        if matches!(limit.get(), Some(401 | 403)) {
            assert!(matches!(next, Next::Request { request, .. } if request.body.is_empty()));
            assert_eq!(parser.memory_bytes(), 0, "its body is not taken in");
        }
        limit.get().unwrap_or(200)
    };
    let paths = ROUTES.iter().map(|route| std::str::from_utf8(route.path).expect("ASCII"));
    for path in paths.chain(["/nope"]) {
        for method in
            ["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "TRACE", "OPTIONS", "PROPFIND", "LOCK", "UNLOCK"]
        {
            let needed = listed_right(method, path);
            let is_open = needed.is_none();
            let lets_in = |authorization| !matches!(status(method, path, authorization), 401 | 403);
            let name = format!("{method} {path}");
            for wrong in [None, Some("Bearer a-token-that-write"), Some("Basic eDp5"), Some("")] {
                assert_eq!(lets_in(wrong), is_open, "{name} {wrong:?}");
                assert!(is_open || status(method, path, wrong) == 401, "{name} {wrong:?}");
            }
            for (field, right) in clients {
                assert_eq!(lets_in(Some(field)), Some(right) >= needed, "{name} {right:?}");
                assert_ne!(status(method, path, Some(field)), 401, "{name} {right:?}");
            }
        }
    }
}

#[test]
fn foreign_hosts_and_origins_are_refused() {
    let from = |fields: &str| decode_to_text(&format!("GET /health HTTP/1.1\n{fields}\n\n"));
    assert_eq!(from("Host: localhost:8081"), "Health");
    assert_eq!(from("Host: kv.example"), "Health");
    assert!(from("Host: evil.example").starts_with("421 "));
    assert!(from("Host: localhost\nOrigin: http://evil.example").starts_with("403 "));
    let listed = "Host: localhost\nOrigin: https://app.example\nSec-Fetch-Site: cross-site";
    assert_eq!(from(listed), "Health");
    assert!(from("Host: localhost\nOrigin: http://app.example").starts_with("403 "));
    let image = from("Host: localhost\nSec-Fetch-Site: cross-site");
    assert!(image.starts_with("403 ") && image.contains("crossorigin"));
    assert_eq!(from("Host: localhost:1\nOrigin: http://localhost:1"), "Health");
}

#[test]
fn an_idempotency_key_is_found_in_any_letter_case() {
    for name in ["Idempotency-Key", "idempotency-key", "IDEMPOTENCY-KEY"] {
        let op = decode_to_text(&format!("PUT /kv/a HTTP/1.1\nHost: localhost\n{name}: abc\n\n"));
        assert!(op.contains("idempotency_key: Some("), "{op}");
    }
}

#[test]
fn one_of_our_headers_is_refused_where_it_has_no_effect() {
    for (line, field, want) in [
        ("PUT /kv/a", "x-kv-ttl: 60", "400 this request takes no header x-kv-ttl (did you mean the parameter ttl?);"),
        ("HEAD /kv/a", "X-KV-Aftr: 1", "400 this request takes no header X-KV-Aftr (did you mean X-KV-After?);"),
        ("POST /batch", "Idempotency-Key: a", "400 this request takes no header Idempotency-Key;"),
        ("HEAD /kv/a", "X-KV-After: 000000000000000a.00000002", "Get "),
        ("PUT /kv/a", "X-KV-Until: soon", "400 X-KV-Until is one whole number"),
        ("PUT /kv/a", "X-KV-Until: 5\nIdempotency-Key: 1", "Write"),
        ("DELETE /kv/a", "X-KV-Until: 5", "400 X-KV-Until needs an Idempotency-Key"),
        ("GET /kv/a", "X-Request-Id: 1", "Get "),
        ("GET /internal/peer", "X-KV-Later: 1", "Peer"),
    ] {
        let decoded = decode_to_text(&format!("{line} HTTP/1.1\nHost: localhost\n{field}\n\n"));
        assert!(decoded.starts_with(want), "{line} {field}: {decoded}");
    }
}

#[test]
fn options_in_the_body_count_when_the_url_names_the_deleted_key() {
    let delete = |line: &str, body: &str| {
        let length = body.len();
        decode_to_text(&format!("{line} HTTP/1.1\nHost: localhost\nContent-Length: {length}\n\n{body}"))
    };
    for line in ["POST /delete?key=a", "DELETE /kv/a"] {
        for (body, want) in [
            (r#"{"consistency":"all"}"#, "level: All"),
            (r#"{"consistency":"al"}"#, "400 consistency is"),
            (r#"{"Consistency":"all"}"#, "400 "),
            (r#"{"if":"absent",}"#, "400 bad JSON"),
            ("\u{feff} {if:absent}", "400 bad JSON"),
            (r#"{"key":"a"}"#, "key: [97]"),
            (r#"{"key":"b"}"#, "400 the URL and the body name different keys"),
            (r#"{"w":3}"#, "Exactly(3)"),
            ("null", "level: Default"),
            ("if=absent", "400 expected JSON, got a form"),
        ] {
            let decoded = delete(line, body);
            assert!(decoded.contains(want), "{line} {body}: {decoded}");
        }
    }
    assert!(delete("POST /delete?key=a&w=2", r#"{"w":3}"#).starts_with("400 "));
}
