//! Tests of the levels that rules choose. `node::tests` has those of their effect on stored rows.

use super::*;
use crate::base::consistency::ConsistencyLevel::{All, Default as Unset, LocalQuorum, One, Quorum};
use crate::http::server::parser::{Next, Parser};
use crate::node::api::auth::access_policy::AccessPolicy;
use crate::node::api::request::decode;
use crate::node::api::request::op::{DataOp, Op};
use crate::node::core::admission::DefaultLevels;

fn rules(levels: &[(&str, ConsistencyLevel)]) -> PrefixRules {
    let rule = |&(prefix, level): &(&str, _)| (prefix.to_owned(), Rule { ttl: None, level });
    PrefixRules::new(&levels.iter().map(rule).collect())
}

/// Checks the level of a request, which is given as `line|body|header field`.
fn check(request: &str, node: DefaultLevels, want: ConsistencyLevel) {
    let mut parts = request.split('|');
    let [line, body, field] = ["", "", "A: b"].map(|absent| parts.next().unwrap_or(absent));
    let bytes = format!("{line} HTTP/1.1\r\nHost: h\r\n{field}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut parser = Parser::new(1000);
    let Next::Request { request, .. } = parser.next(bytes.as_bytes(), &|_| None) else {
        panic!("{line} is not a request")
    };
    let Op::Data(mut op) = decode(&request, &AccessPolicy::default(), false, &mut Default::default()).expect(line)
    else {
        panic!("{line} has no keys")
    };
    let levels = [("a/", All), ("a/free/", Unset), ("a/one/", One), ("l/", LocalQuorum), ("o/", One), ("q/", Quorum)];
    rules(&levels).apply(&mut op, node);
    let text = match &op {
        // The options of its items have a level too, which is not used.
        DataOp::Transaction(request) => format!("level: {:?}", request.level),
        op => format!("{op:?}"),
    };
    let is_wanted = text.contains(&format!("level: {want:?}")) || text.ends_with(&format!("], {want:?}, None)"));
    assert!(is_wanted, "{line} {body} on {node:?} is not {want:?}: {text}");
}

/// Requests, and their levels on nodes whose default is `one`, `local_quorum` and `quorum`.
#[rustfmt::skip]
const LEVELS: &[(&str, [ConsistencyLevel; 3])] = &[
    ("GET /kv/a/", [All; 3]),
    ("GET /kv/a/z", [All; 3]),
    ("GET /kv/a", [Unset; 3]),
    ("GET /kv/a0", [Unset; 3]),
    ("GET /kv/a/one/k", [One; 3]),
    ("GET /kv/a/free/k", [Unset; 3]),
    ("GET /kv/a/k?consistency=one", [One; 3]),
    ("GET /kv/q/k?wait=1s", [Quorum; 3]),
    ("GET /mget?key=o/k&key=l/k", [LocalQuorum; 3]),
    ("GET /mget?key=l/k&key=q/k", [Quorum; 3]),
    ("GET /mget?key=l/k&key=x", [LocalQuorum, Unset, Unset]),
    ("GET /tfstate/o/k", [Quorum; 3]),
    ("GET /tfstate/a/k", [Quorum; 3]),
    ("GET /scan", [All; 3]),
    ("GET /scan?prefix=a/one/", [One; 3]),
    ("GET /scan?prefix=a/one", [All; 3]),
    ("GET /scan?prefix=o", [Unset; 3]),
    ("GET /scan?start=p&end=q/", [Quorum, Quorum, Unset]),
    ("GET /scan?start=z&end=a", [Unset; 3]),
    ("DELETE /kv/o/k", [One; 3]),
    ("PUT /kv/o/k||Idempotency-Key: 1", [Unset; 3]),
    ("PUT /kv/o/k?if=absent", [Unset; 3]),
    ("PUT /kv/l/k?ttl=keep", [Unset; 3]),
    ("POST /expire?key=l/k&ttl=1", [Unset; 3]),
    ("POST /incr?key=o/k", [Unset; 3]),
    ("POST /incr?key=a/k", [All; 3]),
    ("POST /delete?prefix=o/", [Unset; 3]),
    ("POST /delete?prefix=l/", [Unset; 3]),
    ("POST /delete?prefix=q/", [Unset, Quorum, Unset]),
    ("POST /delete?prefix=a", [All; 3]),
    (r#"POST /txn|{"items":[{"key":"o/k","by":1},{"key":"l/k"}]}"#, [Unset; 3]),
    (r#"POST /txn|{"items":[{"key":"o/k","by":1},{"key":"a/k"}]}"#, [All; 3]),
    (r#"POST /batch|{"items":[{"key":"o/k","value":""},{"key":"q/k","delete":true}]}"#, [Quorum; 3]),
];

#[test]
fn a_request_gets_the_strictest_level_of_its_keys() {
    for (request, levels) in LEVELS {
        for (default, want) in [One, LocalQuorum, Quorum].into_iter().zip(levels) {
            check(request, DefaultLevels { read: default, write: default, has_zone: true }, *want);
        }
    }
}

#[test]
fn a_node_without_a_zone_uses_quorum_for_local_quorum() {
    check("GET /kv/l/k", DefaultLevels { read: One, write: One, has_zone: false }, Quorum);
}

#[test]
fn the_fingerprint_depends_only_on_the_effect() {
    let of = |levels: &[_]| rules(levels).fingerprint();
    assert_eq!([of(&[]), of(&[("a", Unset)])], [0, 0]);
    assert_eq!(of(&[("a", All)]), of(&[("ab", All), ("a", All)]));
    assert_ne!(of(&[("a", All)]), of(&[("a", One)]));
    assert_ne!(of(&[("a", All)]), of(&[("b", All)]));
}
