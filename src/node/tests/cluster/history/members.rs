//! Tests of members whose rules or clocks differ.

use super::*;

/// Overwrites the key `k`, and returns two reads of its old value.
fn overwrite(cluster: &TestCluster) -> [String; 2] {
    let version = cluster.expect(A, "PUT /kv/k?w=3", "old", "200");
    cluster.expect(A, "PUT /kv/k?w=3", "new", "200");
    [format!("/mget?key=k&at={version}"), format!("/scan?prefix=k&at={version}")]
}

#[track_caller]
fn assert_old(cluster: &TestCluster, node: u16, reads: &[String]) {
    for target in reads {
        cluster.expect(node, &format!("GET {target}"), "", "200 {\"k\":\"old\"}\n");
    }
}

#[test]
fn members_with_different_rules_answer_only_from_a_majority_with_history() {
    let mut cluster = with_majorities(1);
    let [_, rules_of_b, _] = [(A, HOUR), (B, HOUR), (C, Duration::ZERO)].map(|(node, window)| {
        let latest = cluster.keep_history(window);
        cluster.boot(node);
        latest
    });
    cluster.world.run_for(Duration::from_secs(5));
    let reads = overwrite(&cluster);
    (A..=B).for_each(|node| assert_old(&cluster, node, &reads));
    for target in &reads {
        cluster.expect_error(C, target, 410, "no_history");
        cluster.expect_error(A, &format!("{target}&consistency=all"), 410, "no_history");
    }
    // History that was off for a while does not come back.
    for window in [Duration::ZERO, HOUR] {
        rules_of_b.set(rules(window));
        cluster.world.run_for(Duration::from_secs(3));
        for target in &reads {
            cluster.expect_error(A, target, 410, "no_history");
        }
    }
    assert_old(&cluster, A, &overwrite(&cluster));
}

/// Overwrites `k` through a member whose clock is ahead, and then turns history on without that member.
fn turn_on_after_a_write_from_the_future(ahead_ms: i64) -> TestCluster {
    let mut cluster = with_majorities(1);
    let latest = cluster.keep_history(Duration::ZERO);
    let cluster = cluster.started();
    cluster.kill_until_clock_forgotten(C);
    cluster.expect(B, "PUT /kv/k", "old", "200");
    cluster.world.set_skew_ms(ip_of(B), ahead_ms);
    cluster.expect(B, "PUT /kv/k", "new", "200");
    cluster.world.kill(ip_of(B));
    cluster.boot(C);
    cluster.world.run_for(SETTLE_TIME);
    cluster.expect(A, "GET /kv/k", "", "200 new");
    latest.set(rules(HOUR));
    cluster.world.run_for(Duration::from_secs(5));
    cluster
}

#[test]
#[ignore = "long run"]
fn history_begins_after_a_version_from_the_future() {
    let cluster = turn_on_after_a_write_from_the_future(60_000);
    let before_new = cluster.mark_ms();
    cluster.world.run_for(Duration::from_secs(60));
    cluster.expect_error(A, &format!("/kv/k?at={before_new}"), 410, "no_history");
    cluster.expect(A, "GET /kv/k?at=now", "", "200 new");
    assert!(cluster.logged(A, "a row was written by a clock that was ahead"));
}

#[test]
#[ignore = "long run"]
fn history_does_not_wait_for_a_version_that_is_days_ahead() {
    let cluster = turn_on_after_a_write_from_the_future(48 * 3_600_000);
    cluster.expect_error(A, "/kv/k?at=now", 409, "future_version");
    cluster.expect(A, "GET /scan?prefix=other&at=now", "", "200");
}

#[test]
#[ignore = "long run"]
fn a_read_that_meets_a_version_from_the_future_names_its_key() {
    let mut cluster = with_majorities(1);
    cluster.keep_history(HOUR);
    let cluster = cluster.started();
    cluster.kill_until_clock_forgotten(C);
    cluster.world.set_skew_ms(ip_of(B), 600_000);
    cluster.expect(B, "PUT /kv/k-ahead", "1", "200");
    cluster.world.kill(ip_of(B));
    cluster.boot(C);
    cluster.world.run_for(SETTLE_TIME);
    for target in ["/kv/k-ahead?at=now", "/scan?prefix=k&at=now", "/history?key=k-ahead"] {
        assert!(cluster.expect_error(A, target, 409, "future_version").contains("k-ahead"), "{target}");
    }
    cluster.expect(A, "GET /kv/k?at=now", "", "404");
}

#[test]
#[ignore = "long run"]
fn a_transaction_on_a_value_from_the_future_never_shows_in_half() {
    // The keys have different proposers, of which A still has a clock that gives ballots from the future.
    const PAIRS: std::ops::Range<u16> = 0..6;
    let mut cluster = with_majorities(1);
    cluster.keep_history(HOUR);
    let cluster = cluster.started();
    cluster.nodes().for_each(|node| cluster.stop(node));
    cluster.world.set_skew_ms(ip_of(A), 30_000);
    cluster.boot(A);
    cluster.world.run_for(Duration::from_secs(3));
    for pair in PAIRS {
        cluster.expect(A, &format!("PUT /kv/p{pair}a?w=1"), "100", "200");
    }
    cluster.world.set_skew_ms(ip_of(A), 0);
    (B..=C).for_each(|node| cluster.boot(node));
    cluster.world.run_for(Duration::from_secs(5));
    for pair in PAIRS {
        cluster.expect(B, &format!("GET /kv/p{pair}a?r=3"), "", "200 100");
        let items = format!(r#"{{"items":[{{"key":"p{pair}a","by":-30}},{{"key":"p{pair}b","by":30}}]}}"#);
        cluster.expect(B, "POST /txn", &items, "200");
    }
    let at_ms = cluster.mark_ms() + 2000;
    cluster.world.run_for(Duration::from_secs(35));
    for pair in PAIRS {
        for target in [format!("/mget?key=p{pair}a&key=p{pair}b"), format!("/scan?prefix=p{pair}")] {
            cluster.expect_error(B, &format!("{target}&at={at_ms}"), 409, "future_version");
            let both = format!("200 {{\"p{pair}a\":\"70\",\"p{pair}b\":\"30\"}}\n");
            cluster.expect(B, &format!("GET {target}&at=-2s"), "", &both);
        }
        let changes = cluster.page(B, &format!("/history?key=p{pair}a")).response;
        assert!(changes.contains("\"70\"") && changes.contains("\"100\""), "{changes}");
        cluster.expect(pair % 3, "POST /compact", "", "20");
    }
}

#[test]
fn a_transaction_on_a_value_from_the_future_never_shows_in_half_with_one_replica() {
    let mut cluster = TestCluster::new(1);
    cluster.replication_factor = 1;
    cluster.keep_history(HOUR);
    let cluster = cluster.started();
    cluster.nodes().for_each(|node| cluster.world.kill(ip_of(node)));
    cluster.world.set_skew_ms(ip_of(A), 30_000);
    cluster.boot(A);
    cluster.world.run_for(Duration::from_secs(3));
    let is_stored = |key: &String| cluster.request(A, &put(key, "100")).starts_with("200");
    let (of_a, of_others): (Vec<_>, Vec<_>) = (0..16).map(|number| format!("k{number}")).partition(is_stored);
    let (from, to) = (&of_a[0], &of_others[0]);
    cluster.world.set_skew_ms(ip_of(A), 0);
    (B..=C).for_each(|node| cluster.boot(node));
    cluster.world.run_for(Duration::from_secs(5));
    let items = format!(r#"{{"items":[{{"key":"{from}","by":-30}},{{"key":"{to}","by":30}}]}}"#);
    cluster.expect(B, "POST /txn", &items, "200");
    let at_ms = cluster.mark_ms() + 2000;
    cluster.world.run_for(Duration::from_secs(35));
    cluster.expect_error(B, &format!("/mget?key={from}&key={to}&at={at_ms}"), 409, "future_version");
    cluster.expect(B, &format!("GET /kv/{from}?at=-2s"), "", "200 70");
}

#[test]
fn history_moves_at_the_move_rate_even_if_one_core_has_all_of_it() {
    const RATE: u64 = 4_000;
    const SECONDS: u64 = 8;
    let mut cluster = with_majorities(1);
    cluster.members = 2;
    cluster.adjust = Box::new(|config| {
        config.prefix_rules = Some(Latest::new(rules(HOUR)));
        config.cluster.as_mut().unwrap().reconfig.move_rate = RATE;
    });
    cluster.nodes.iter_mut().for_each(|node| node.cores = 2);
    cluster.nodes().for_each(|node| cluster.boot(node));
    (A..=B).for_each(|node| cluster.wait_for_health(node, HEALTHY));
    for _ in 0..4 * SECONDS {
        cluster.mark_ms();
        cluster.expect(A, "PUT /kv/k", &"v".repeat(RATE as usize / 4), "200");
    }
    cluster.request_change(A, r#"{"add":["c:1"]}"#);
    cluster.world.run_for(Duration::from_secs(SECONDS / 2));
    assert!(cluster.metric(A, "moved_bytes") < RATE * (SECONDS / 2 + 2));
    cluster.world.run_for(Duration::from_secs(SECONDS));
    assert_eq!(cluster.metric(A, "epoch"), 3);
}
