//! Tests that a token with prefixes reaches only those keys, on every route.

use super::super::routes::ROUTES;
use super::super::{Caller, body_limit, decode};
use super::*;
use crate::http::server::parser::{Next, Parser};
use crate::node::api::auth::access_policy::AccessPolicy;
use crate::node::api::auth::tokens::Right;

const SCOPED: &str = "a-token-for-two-prefixes";
const UNSCOPED: &str = "a-token-for-all-keys";

/// What a token with prefixes may do on a route.
#[derive(Clone, Copy, PartialEq)]
enum Rule {
    /// The request is allowed if `KEY` is inside a prefix.
    Keys,
    Never,
    /// The response has neither keys nor values.
    Always,
}

/// Valid requests for every method of every route, as methods, target and body.
#[rustfmt::skip]
const REQUESTS: &[(&str, &str, &str, Rule)] = &[
    ("GET HEAD", "/get?key=KEY", "", Rule::Keys),
    ("POST PUT", "/put", r#"{"key":"KEY","value":"v"}"#, Rule::Keys),
    ("POST PUT", "/put?if=absent", r#"{"key":"KEY","base64":"/w=="}"#, Rule::Keys),
    ("POST", "/batch", r#"{"items":[{"key":"app1/a","value":"v"},{"key":"KEY","delete":true}]}"#, Rule::Keys),
    ("POST DELETE", "/delete?key=KEY", r#"{"key":"KEY"}"#, Rule::Keys),
    ("POST DELETE", "/delete", r#"{"key":"KEY"}"#, Rule::Keys),
    ("POST DELETE", "/delete?prefix=KEY&start=app1/a", "", Rule::Keys),
    ("POST", "/txn", r#"{"items":[{"key":"app1/a"},{"key":"KEY","by":1}]}"#, Rule::Keys),
    ("POST", "/txn", r#"{"items":[{"key":"app1/a","by":1},{"key":"KEY","if":"absent"}]}"#, Rule::Keys),
    ("GET HEAD DELETE UNLOCK", "/tfstate/KEY", "", Rule::Keys),
    ("POST PUT DELETE LOCK UNLOCK", "/tfstate/KEY", r#"{"ID":"1"}"#, Rule::Keys),
    ("POST", "/incr?key=KEY", "", Rule::Keys),
    ("POST", "/expire?key=KEY&ttl=1", "", Rule::Keys),
    ("GET HEAD", "/scan?prefix=KEY", "", Rule::Keys),
    ("GET HEAD", "/scan?prefix=KEY&delimiter=/&reverse", "", Rule::Keys),
    ("GET HEAD", "/scan?start=KEY&end=KEYz&count", "", Rule::Keys),
    ("GET HEAD POST PUT DELETE", "/kv/KEY", "", Rule::Keys),
    ("PROPFIND", "/kv/KEYdirectory/", "", Rule::Keys),
    ("PROPFIND", "/kv/", "", Rule::Never),
    ("GET HEAD", "/kv/KEY?wait=1s", "", Rule::Keys),
    ("GET HEAD", "/mget?key=app1/a&key=KEY", "", Rule::Keys),
    ("POST", "/mget", r#"{"keys":["app1/a","KEY"]}"#, Rule::Keys),
    ("GET HEAD", "/history?key=KEY", "", Rule::Keys),
    ("GET HEAD", "/kv/KEY?at=now", "", Rule::Keys),
    ("GET HEAD", "/scan?prefix=KEY&at=now", "", Rule::Keys),
    ("POST", "/mget?at=now", r#"{"keys":["app1/a","KEY"]}"#, Rule::Keys),
    ("GET HEAD", "/watch?prefix=KEY", "", Rule::Keys),
    ("GET HEAD", "/watch?key=KEY&after=1", "", Rule::Keys),
    ("GET HEAD", "/watch", "", Rule::Never),
    ("GET HEAD", "/config", "", Rule::Never),
    ("GET HEAD", "/top", "", Rule::Never),
    ("GET HEAD", "/top?cluster=true", "", Rule::Never),
    ("GET HEAD POST", "/compact", "", Rule::Never),
    ("GET HEAD POST", "/repair", "", Rule::Never),
    ("GET HEAD", "/backup", "", Rule::Never),
    ("GET HEAD POST DELETE", "/backup?name=n", "", Rule::Never),
    ("POST", "/backup/hold?name=n&step=begin", "", Rule::Never),
    ("POST", "/backup/download?name=n&state=running", "", Rule::Never),
    ("POST DELETE", "/cluster", "{}", Rule::Never),
    ("GET HEAD", "/cluster", "", Rule::Always),
    ("GET HEAD", "/metrics", "", Rule::Always),
    ("GET HEAD", "/health", "", Rule::Always),
    ("GET HEAD", "/ready", "", Rule::Always),
    ("GET HEAD", "/", "", Rule::Always),
    ("GET HEAD", "/openapi.json", "", Rule::Always),
    ("GET HEAD", "/ui", "", Rule::Always),
    ("GET HEAD", "/ui/page.js", "", Rule::Always),
    ("GET HEAD", "/favicon.ico", "", Rule::Always),
    ("GET", "/internal/peer", "", Rule::Always),
];

/// Returns the error code of a request, or `ok`. The token [`SCOPED`] has `right` for `app1/` and `b`.
fn outcome(line: &str, body: &str, token: &str, right: Right) -> &'static str {
    let mut policy = AccessPolicy::default();
    let prefixes = vec!["app1/".to_owned(), "b".to_owned()];
    policy.tokens.add(SCOPED, right, Some(Scope { prefixes }));
    policy.tokens.add(UNSCOPED, Right::Admin, None);
    let length = body.len();
    let bytes = format!(
        "{line} HTTP/1.1\r\nHost: h\r\nDepth: 0\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    let mut parser = Parser::default();
    let Next::Request { request, .. } = parser.next(bytes.as_bytes(), &|head| body_limit(head, &policy, false)) else {
        panic!("{line} is not a request");
    };
    decode(&request, &policy, false, &mut Caller::default()).map_or_else(|error| error.problem().code, |_| "ok")
}

#[test]
fn every_method_of_every_route_keeps_a_token_inside_its_prefixes() {
    for route in ROUTES {
        for method in route.allow.split(", ").filter(|method| *method != "OPTIONS") {
            let requests = REQUESTS.iter().filter(|(methods, target, ..)| {
                let path = target.split('?').next().expect("a path");
                methods.split(' ').any(|allowed| allowed == method) && route.matches(path.as_bytes())
            });
            let path = String::from_utf8_lossy(route.path);
            assert!(requests.clone().count() > 0, "{method} {path} needs a rule");
            for (_, target, body, rule) in requests {
                for key in ["app1/", "app1/k", "b", "app1", "app10", "app2/k", "a", "c", "x/app1/"] {
                    let line = format!("{method} {target}").replace("KEY", key);
                    let body = body.replace("KEY", key);
                    let is_inside = key.starts_with("app1/") || key == "b";
                    let is_allowed = *rule == Rule::Always || *rule == Rule::Keys && is_inside;
                    let want = if is_allowed { "ok" } else { "outside_prefix" };
                    assert_eq!(outcome(&line, &body, SCOPED, Right::Write), want, "{line} {body}");
                    assert_eq!(outcome(&line, &body, UNSCOPED, Right::Write), "ok", "{line} {body}");
                }
            }
        }
    }
}

#[test]
fn a_range_must_lie_wholly_inside_one_prefix() {
    for (query, want) in [
        ("", "outside_prefix"),
        ("prefix=&delimiter=/", "outside_prefix"),
        ("start=app1/", "outside_prefix"),
        ("end=app1/z", "outside_prefix"),
        ("start=app1/&end=app10", "outside_prefix"),
        ("start=app1&end=app1/z", "outside_prefix"),
        ("start=app1/&end=b", "outside_prefix"),
        ("start=app1/&end=app1/%ff%ff", "ok"),
        ("prefix=app1/&start=a&end=z", "ok"),
        ("prefix=app1/&start=z", "ok"),
        ("prefix=app1/&end=a", "ok"),
        ("prefix=app&start=app1/a&end=app1/b", "ok"),
    ] {
        assert_eq!(outcome(&format!("GET /scan?{query}"), "", SCOPED, Right::Read), want, "{query}");
    }
}

#[test]
fn a_read_only_token_with_prefixes_does_not_write_inside_them() {
    let outcome = |line, body| outcome(line, body, SCOPED, Right::Read);
    assert_eq!(outcome("POST /mget", r#"{"keys":["b"]}"#), "ok");
    assert_eq!(outcome("POST /kv/b", ""), "read_only_token");
    assert_eq!(outcome("PUT /kv/b", ""), "read_only_token");
    assert_eq!(outcome("POST /delete?prefix=b", ""), "read_only_token");
}

#[test]
fn a_read_only_token_runs_only_transactions_that_do_not_write() {
    for (field, want) in [
        (r#""if":"present""#, "ok"),
        (r#""value":"""#, "read_only_token"),
        (r#""base64":"""#, "read_only_token"),
        (r#""delete":true"#, "read_only_token"),
        (r#""by":0"#, "read_only_token"),
    ] {
        let body = format!(r#"{{"items":[{{"key":"b1"}},{{"key":"b2",{field}}}]}}"#);
        assert_eq!(outcome("POST /txn", &body, SCOPED, Right::Read), want);
    }
}

#[test]
fn a_read_only_token_reads_a_terraform_state_but_cannot_lock_it() {
    let outcome = |method| outcome(&format!("{method} /tfstate/b"), "", SCOPED, Right::Read);
    assert_eq!(outcome("GET"), "ok");
    assert_eq!(["POST", "PUT", "DELETE", "LOCK", "UNLOCK"].map(outcome), ["read_only_token"; 5]);
}
