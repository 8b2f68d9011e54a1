//! Tests that a wrong setting or a wrong clock does no lasting harm to history.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Returns rules that give only these prefixes a window.
fn only(windows: &[(&str, Duration)]) -> PrefixRules {
    let by_prefix = windows.iter().map(|(prefix, window)| ((*prefix).to_owned(), *window)).collect();
    PrefixRules::new(&[].into()).with_history(Windows::new(Duration::ZERO, &by_prefix))
}

/// Starts A without a cluster, and returns its rules.
fn standalone(rules: PrefixRules) -> (TestCluster, Latest<PrefixRules>) {
    let mut single = TestCluster::new(1);
    let latest = Latest::new(rules);
    let shared = latest.clone();
    single.adjust = Box::new(move |config| {
        config.cluster = None;
        config.prefix_rules = Some(shared.clone());
    });
    single.boot(A);
    single.world.run_for(SECOND);
    (single, latest)
}

impl TestCluster {
    /// Writes `old` and then `new` to `shop/k`, and returns the target that reads the former.
    fn overwrite(&self) -> String {
        let version = self.expect(A, "PUT /kv/shop/k?consistency=all", "old", "200");
        self.expect(A, "PUT /kv/shop/k?consistency=all", "new", "200");
        format!("/kv/shop/k?at={version}")
    }

    fn compact_a(&self) {
        self.expect(A, "POST /compact", "", "20");
        self.world.run_for(3 * SECOND);
    }
}

#[test]
fn the_whole_past_returns_with_a_window_that_was_missing_mistyped_or_shortened() {
    let right = only(&[("shop/", HOUR)]);
    let (single, latest) = standalone(right.clone());
    let mut reads = Vec::new();
    for slip in [only(&[]), only(&[("shpo/", HOUR)]), only(&[("shop/", 10 * SECOND)])] {
        // These rows are only in the log when the node starts with the wrong rules.
        reads.push(single.overwrite());
        single.world.crash(ip_of(A));
        latest.set(slip);
        single.boot(A);
        reads.push(single.overwrite());
        single.world.run_for(12 * SECOND);
        single.compact_a();
        single.expect_error(A, &reads[0], 410, "no_history");
        assert!(!single.page(A, "/history?key=shop/k").response.contains("old"));
        assert_eq!(single.metric(A, "history_grace_seconds") / 60, 24 * 60 - 1);
        latest.set(right.clone());
        single.world.run_for(3 * SECOND);
        for target in &reads {
            single.expect(A, &format!("GET {target}"), "", "200 old");
        }
        assert_eq!(single.metric(A, "history_grace_seconds"), 0);
    }
    assert!(single.logged(A, "the window of the prefix \"shop/\" has been removed") && !single.logged(A, "shpo"));
}

#[test]
fn the_reported_reach_is_that_of_the_refusal_after_one_prefix_has_lost_its_past() {
    let (single, latest) = standalone(only(&[("a/", HOUR), ("shop/", HOUR)]));
    let read = single.overwrite();
    for window in [Duration::ZERO, HOUR] {
        latest.set(only(&[("a/", HOUR), ("shop/", window)]));
        single.world.run_for(5 * SECOND);
    }
    single.expect_error(A, &read, 410, "no_history");
    let since_ms = single.metric(A, "history_since") * 1000;
    single.expect(A, &format!("GET /scan?prefix=shop/&at={since_ms}"), "", "200");
    single.expect_error(A, &format!("/scan?prefix=shop/&at={}", since_ms - 1000), 410, "no_history");
    assert!(single.logged(A, "history of the prefix \"shop/\" is erased"));
}

#[test]
fn a_clock_that_is_briefly_days_ahead_ends_neither_a_window_nor_a_grace() {
    let (single, latest) = standalone(rules(HOUR));
    let read = single.overwrite();
    single.compact_a();
    for (meanwhile, restarts) in [(rules(HOUR), true), (only(&[]), true), (only(&[]), false)] {
        latest.set(meanwhile);
        single.world.run_for(3 * SECOND);
        single.world.set_skew_ms(ip_of(A), 48 * 3_600_000);
        if restarts {
            single.boot(A);
        }
        single.world.run_for(3 * SECOND);
        single.world.set_skew_ms(ip_of(A), 0);
        latest.set(rules(HOUR));
        single.world.run_for(3 * SECOND);
        single.expect(A, &format!("GET {read}"), "", "200 old");
    }
}

#[test]
fn a_size_is_right_again_after_the_clock_was_ahead_of_an_expiry() {
    let (single, _) = standalone(only(&[]).with_size_limits([("k".to_owned(), 100)].into()));
    single.expect(A, "PUT /kv/k?ttl=1h", "value", "200");
    for (skew_ms, bytes) in [(0, 6), (7_200_000, 0), (0, 6)] {
        single.world.set_skew_ms(ip_of(A), skew_ms);
        single.world.run_for(3 * SECOND);
        assert_eq!(single.metric(A, "prefix_used_bytes:k"), bytes);
    }
}

#[test]
fn a_time_before_a_dropped_expiry_stays_refused_when_the_clock_goes_back() {
    // The value is dropped before history is turned on, or when it has left a short window.
    for at_first in [only(&[]), rules(10 * SECOND)] {
        let (single, latest) = standalone(at_first);
        single.expect(A, "PUT /kv/k?ttl=5s", "v", "200");
        let read = format!("/kv/k?at={}", single.mark_ms());
        single.world.run_for(20 * SECOND);
        single.compact_a();
        single.stop(A);
        latest.set(rules(HOUR));
        single.boot(A);
        single.world.run_for(2 * SECOND);
        single.expect_error(A, &read, 410, "no_history");
        single.world.set_skew_ms(ip_of(A), -600_000);
        single.boot(A);
        single.world.run_for(2 * SECOND);
        assert!(single.logged(A, "the clock was set back"));
        assert_eq!(single.metric(A, "history_shortfall_seconds"), HOUR.as_secs());
        single.world.set_skew_ms(ip_of(A), 0);
        single.expect_error(A, &read, 410, "no_history");
    }
}

#[test]
fn history_that_was_turned_on_under_a_fast_clock_begins_once_that_is_right() {
    for restarts in [false, true] {
        let (single, latest) = standalone(only(&[]));
        // One value has been dropped on its expiry, and another has yet to expire.
        single.expect(A, "PUT /kv/gone?ttl=1s", "v", "200");
        single.expect(A, "PUT /kv/shop/k?ttl=24h", "v", "200");
        single.world.run_for(3 * SECOND);
        single.compact_a();
        single.world.set_skew_ms(ip_of(A), 7_200_000);
        latest.set(rules(HOUR));
        single.boot(A);
        single.world.run_for(3 * SECOND);
        single.world.set_skew_ms(ip_of(A), 0);
        if restarts {
            single.boot(A);
        }
        single.world.run_for(2 * SECOND);
        single.expect(A, &format!("GET {}", single.overwrite()), "", "200 old");
        assert!(!single.logged(A, "the clock was set back"));
    }
}

#[test]
fn a_single_node_shows_no_half_of_a_transaction_on_a_value_from_the_future() {
    // Only the core of `a` has a clock that is ahead, and either core may coordinate.
    for other in 0..6 {
        let (single, _) = standalone(rules(HOUR));
        single.world.set_skew_ms(ip_of(A), 4000);
        single.expect(A, "PUT /kv/a", "100", "200");
        single.world.set_skew_ms(ip_of(A), 0);
        for _ in 0..other {
            single.request(A, &get("/health"));
        }
        let items = format!(r#"{{"items":[{{"key":"a","by":-30}},{{"key":"b{other}","by":30}}]}}"#);
        single.expect(A, "POST /txn", &items, "200");
        let at_ms = single.mark_ms() + 1000;
        single.world.run_for(6 * SECOND);
        single.expect(A, &format!("GET /scan?end=c&at={at_ms}"), "", "200 {}\n");
        single.expect(A, "GET /scan?end=c&at=-1s", "", &format!("200 {{\"a\":\"70\",\"b{other}\":\"30\"}}\n"));
    }
}
