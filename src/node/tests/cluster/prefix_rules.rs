//! Tests of a cluster with a rule for the prefix `k`.

mod size_limits;

use super::*;
use crate::base::consistency::ConsistencyLevel;
use crate::node::api::prefix_rules::{PrefixRules, Rule};
use crate::rt::reload::Latest;

fn rules(ttl_seconds: u64, level: ConsistencyLevel) -> PrefixRules {
    let ttl = Some(Duration::from_secs(ttl_seconds));
    PrefixRules::new(&[("k".to_owned(), Rule { ttl, level })].into())
}

/// Starts a cluster with W = R = 2.
fn start_with(level: ConsistencyLevel) -> (TestCluster, Latest<PrefixRules>) {
    let mut cluster = with_majorities(1);
    let latest = Latest::new(rules(60, level));
    let adjust = cluster.adjust;
    let shared = latest.clone();
    cluster.adjust = Box::new(move |config| {
        adjust(config);
        config.prefix_rules = Some(shared.clone());
    });
    (cluster.started(), latest)
}

/// Writes that create `k`, and whether its value then expires.
#[rustfmt::skip]
const WRITES: &[(&str, &str, bool)] = &[
    ("PUT /kv/k", "1", true),
    ("PUT /kv/k?if=absent", "1", true),
    ("PUT /kv/k?ttl=none", "1", false),
    ("PUT /kv/k?ttl=keep", "1", false),
    ("POST /put", r#"{"key":"k","value":"1","ttl":"none"}"#, false),
    ("POST /batch", r#"{"items":[{"key":"a","value":"1"},{"key":"k","value":"1"}]}"#, true),
    ("POST /batch?ttl=none", r#"{"items":[{"key":"k","value":"1"}]}"#, false),
    ("POST /batch?ttl=9", r#"{"items":[{"key":"k","value":"1","ttl":"none"}]}"#, false),
    ("POST /txn", r#"{"items":[{"key":"k","value":"1"}]}"#, true),
    ("POST /txn", r#"{"items":[{"key":"k","by":1}]}"#, true),
    ("POST /txn", r#"{"items":[{"key":"k","value":"1","ttl":"none"}]}"#, false),
    ("POST /tfstate/k", "1", false),
    ("POST /incr?key=k", "", true),
    ("POST /incr?key=k&ttl=none", "", false),
];

#[test]
fn a_write_without_a_ttl_gets_that_of_its_rule() {
    let (cluster, _) = start_with(ConsistencyLevel::Default);
    for (line, body, expires) in WRITES {
        cluster.expect(A, "DELETE /kv/k", "", "200");
        cluster.expect(A, line, body, "200");
        let expiry_ms = cluster.expiry_ms(B);
        assert_eq!(expiry_ms.is_some(), *expires, "{line} {body}");
        cluster.expect(A, "POST /incr?key=k", "", "200 2");
        assert_eq!(cluster.expiry_ms(B), expiry_ms, "an increment after {line}");
    }
    cluster.expect(A, "POST /expire?key=k&ttl=none", "", "200");
    assert_eq!(cluster.expiry_ms(B), None);
}

#[test]
fn a_retry_is_recognised_after_the_rule_has_changed() {
    let (cluster, latest) = start_with(ConsistencyLevel::One);
    let put = || cluster.expect(A, "PUT /kv/k?if=absent | Idempotency-Key: a", "v", "200");
    let version = put();
    let hash = cluster.metric(A, "prefix_rules_hash");
    latest.set(rules(90, ConsistencyLevel::One));
    assert_eq!(put(), version);
    assert_ne!(cluster.metric(A, "prefix_rules_hash"), hash);
}

#[test]
fn an_expired_value_counts_as_a_miss() {
    let (cluster, latest) = start_with(ConsistencyLevel::Default);
    latest.set(rules(1, ConsistencyLevel::Default));
    for target in ["k1", "k2?ttl=1h", "other"] {
        cluster.expect(A, &format!("PUT /kv/{target}"), "v", "200");
    }
    cluster.world.run_for(Duration::from_secs(2));
    for (key, status) in [("k1", "404"), ("k2", "200"), ("other", "200")] {
        cluster.expect(B, &format!("GET /kv/{key}"), "", status);
    }
    assert_eq!(["get_hits", "get_misses"].map(|name| cluster.metric(B, name)), [2, 1]);
}

#[test]
fn a_rule_lowers_the_level_only_of_its_own_keys() {
    let (cluster, _) = start_with(ConsistencyLevel::One);
    cluster.stop(B);
    cluster.stop(C);
    cluster.expect(A, "PUT /kv/k", "v", "200");
    cluster.expect(A, "GET /scan?prefix=k", "", "200");
    for line in ["GET /mget?key=k&key=a", "GET /kv/k?r=2", "PUT /kv/k?if=present"] {
        cluster.expect(A, line, "", "50");
    }
}

#[test]
fn an_error_names_the_rule_that_has_chosen_the_level() {
    let (cluster, latest) = start_with(ConsistencyLevel::All);
    let rule = Rule { ttl: None, level: ConsistencyLevel::All };
    latest.set(PrefixRules::new(&[("k".to_owned(), rule), ("k/".to_owned(), rule)].into()));
    cluster.stop(C);
    for (line, body, prefix) in [
        ("GET /scan?delimiter=/&limit=9", "", Some("k")),
        ("GET /kv/k/1", "", Some("k/")),
        ("GET /mget?key=a&key=k", "", Some("k")),
        ("PUT /kv/k", "1", Some("k")),
        ("POST /batch", r#"{"items":[{"key":"a","value":"1"},{"key":"k","value":"1"}]}"#, Some("k")),
        ("POST /delete?prefix=k", "", Some("k")),
        ("POST /txn", r#"{"items":[{"key":"k2","by":1}]}"#, Some("k")),
        ("GET /kv/k?consistency=all", "", None),
    ] {
        let (response, _) = cluster.send_line(A, line, body);
        assert!(response.starts_with("50"), "{line}: {response}");
        assert_eq!(response.split('"').nth(1), prefix, "{line}: {response}");
        assert_eq!(response.contains("sets consistency=all: "), prefix.is_some(), "{line}: {response}");
    }
}
