//! Tests of a past on which the replicas differ, at W = R = 1.

use serde_json::Value;

use super::*;

/// Starts three members, and returns the rules of each.
fn with_own_rules(windows: [PrefixRules; 3]) -> (TestCluster, [Latest<PrefixRules>; 3]) {
    let mut cluster = TestCluster::new(1);
    let all = windows.map(Latest::new);
    let shared = all.clone();
    cluster.adjust = Box::new(move |config| {
        config.prefix_rules = config.cluster.as_ref().map(|settings| shared[settings.me.index()].clone());
    });
    (cluster.started(), all)
}

/// Rules that keep the history of all keys except those that begin with `k`.
fn without_k() -> PrefixRules {
    PrefixRules::new(&[].into()).with_history(Windows::new(HOUR, &[("k".to_owned(), Duration::ZERO)].into()))
}

/// Cuts A off, and gives it `good` and then `bad` for three keys. Returns a scan of the time in between.
fn overwritten_in_isolation() -> (TestCluster, String) {
    let (cluster, _) = with_own_rules([HOUR; 3].map(rules));
    for peer in [B, C] {
        cluster.world.partition(ip_of(A), ip_of(peer));
        cluster.world.partition(ip_of(peer), ip_of(A));
    }
    // Once the links are down, no write can wait in one of them.
    cluster.world.run_for(SETTLE_TIME);
    let [then_ms, _] = ["good", "bad"].map(|value| {
        for key in ["k1", "k2", "k3"] {
            cluster.expect(A, &format!("PUT /kv/{key}"), value, "200");
        }
        cluster.mark_ms()
    });
    (cluster, format!("/scan?prefix=k&limit=9&at={then_ms}"))
}

const GOOD: &str = "200 {\"k1\":\"good\",\"k2\":\"good\",\"k3\":\"good\"}\n";

#[test]
fn hints_deliver_every_version_of_a_key() {
    let (cluster, scan) = overwritten_in_isolation();
    cluster.world.heal();
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(cluster.metric(A, "hints_replayed"), 12);
    cluster.stop(A);
    assert_eq!(cluster.page(B, &scan).response, GOOD);
}

#[test]
fn a_thorough_scan_finds_the_writes_of_one_replica_or_names_it() {
    let (cluster, scan) = overwritten_in_isolation();
    let thorough = |node| {
        let page = cluster.page(node, &format!("{scan}&thorough=true"));
        (page.response, page.skipped)
    };
    let without_a = ("200 {}\n".to_owned(), Some("a:1=unavailable".to_owned()));
    assert_eq!(thorough(B), without_a);
    assert!(thorough(A).0.starts_with("503 "), "a majority is still needed");

    cluster.stop(A);
    cluster.lose_hints(A);
    cluster.world.heal();
    cluster.boot(A);
    cluster.world.run_for(SETTLE_TIME);
    for node in [A, B, C] {
        assert_eq!(thorough(node), (GOOD.to_owned(), None));
    }
    // A still counts as up, and is given up at the deadline.
    cluster.world.pause(ip_of(A));
    assert_eq!(thorough(B), without_a);
}

#[test]
fn a_thorough_scan_names_a_replica_without_history_and_needs_a_time_and_a_limit() {
    let (cluster, _) = with_own_rules([rules(HOUR), rules(HOUR), without_k()]);
    cluster.expect(A, "PUT /kv/k", "v", "200");
    let page = cluster.page(B, "/scan?prefix=k&at=now&limit=9&thorough=true");
    assert_eq!((&*page.response, page.skipped.as_deref()), ("200 {\"k\":\"v\"}\n", Some("c:1=no_history")));
    assert_eq!(cluster.page(B, "/scan?prefix=k&at=now&limit=9").skipped, None);
    for query in ["at=now&thorough=true", "limit=9&thorough=true", "at=now&limit=9&thorough=very"] {
        cluster.expect(B, &format!("GET /scan?prefix=k&{query}"), "", "400 thorough ");
    }
}

#[test]
fn a_record_from_which_one_member_has_dropped_a_key_hides_no_write() {
    let (cluster, _) = with_own_rules([without_k(), rules(HOUR), rules(HOUR)]);
    for value in 1..=6 {
        // Without `k`, the record has the greater bytes, and wins a tie.
        let body = format!(r#"{{"items":[{{"key":"k","value":"{value}"}},{{"key":"z","value":"z"}}]}}"#);
        cluster.expect(value % 3, "POST /txn?consistency=all", &body, "200");
    }
    cluster.world.run_for(SETTLE_TIME);
    for node in [B, C] {
        let entries: Vec<Value> = serde_json::from_str(&cluster.pages(node, "/history?key=k")[0][4..]).unwrap();
        let values: Vec<_> = entries.iter().map(|entry| &entry["value"]).collect();
        assert_eq!(values, ["6", "5", "4", "3", "2", "1"]);
        // The member without history does not hide since when the others have it.
        let refusal = cluster.expect_error(node, "/kv/k?at=-10m", 410, "no_history");
        assert!(refusal.contains("the earliest time is "), "{refusal}");
    }
}

#[test]
fn a_list_of_changes_fails_if_the_replicas_stop_keeping_history() {
    let (cluster, all_rules) = with_own_rules([HOUR; 3].map(rules));
    for value in ["1", "2"] {
        cluster.expect(A, "PUT /kv/k?consistency=all", value, "200");
    }
    let cursor = cluster.page(A, "/history?key=k&limit=1").cursor.unwrap();
    for rules in &all_rules[1..] {
        rules.set(without_k());
    }
    cluster.world.run_for(Duration::from_secs(3));
    cluster.expect_error(A, &format!("/history?key=k&cursor={cursor}"), 410, "no_history");
}

#[test]
fn a_read_of_the_past_waits_for_a_new_cluster() {
    for seed in 0..4 {
        let mut cluster = TestCluster::new(seed);
        cluster.keep_history(HOUR);
        for node in [A, B, C] {
            cluster.world.run_for(Duration::from_millis(200 + 20 * seed));
            cluster.launch(node);
        }
        let response = cluster.request_when_listening(C, &get("/history?key=k&consistency=all"));
        assert!(response.starts_with("200 "), "SEED={seed}: {response}");
    }
}
