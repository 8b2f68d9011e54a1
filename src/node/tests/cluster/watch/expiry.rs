//! Tests of expiries in watches: which are reported, how late, and what a resumed watch sends. All times are simulated.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::base::budget::Budget;
use crate::base::limits::MEMORY_BYTES_MIN;
use crate::base::limits::WATCH_QUEUE_BYTES_MAX;

const SECOND: Duration = Duration::from_secs(1);

impl TestCluster {
    fn set_all(&self, keys: impl Iterator<Item = usize>, ttl: Duration) {
        let items: Vec<_> = keys.map(|key| format!(r#"{{"key":"services/{key}","value":"up"}}"#)).collect();
        let body = format!(r#"{{"items":[{}]}}"#, items.join(","));
        let response = self.request(A, &post(&format!("/batch?ttl={}", ttl.as_secs()), &body));
        assert!(response.starts_with("200 "), "{response}");
    }
}

#[test]
#[ignore = "long run"]
fn a_watch_without_the_state_reports_the_expiry_of_an_earlier_write() {
    for replication_factor in [1, 3] {
        let mut cluster = TestCluster::new(replication_factor as u64);
        cluster.replication_factor = replication_factor;
        cluster.on_disk = true;
        let cluster = cluster.started();
        for (key, ttl) in [("lock", 4), ("locked", 4), ("lock/renewed", 4), ("other", 4), ("lock/gone", 1)] {
            cluster.set(&format!("{key}?ttl={ttl}&consistency=all"), "me");
        }
        // These writes move the keys above into tables.
        (0..40).for_each(|key| cluster.set(&format!("plain/{key}"), &"v".repeat(1000)));
        cluster.set("lock/renewed?consistency=all", "for good");
        cluster.world.run_for(SECOND);
        let mut streams = [A, B, C]
            .map(|node| ["key", "prefix"].map(|by| cluster.open(node, &format!("/watch?state=no&{by}=lock"), "")));
        assert_eq!(streams[0][0].events(SECOND), [""; 0]);
        cluster.world.run_for(2 * SECOND);
        for [one, all] in &mut streams {
            assert_eq!(one.events(MOMENT), ["-lock"]);
            let mut events = all.events(MOMENT);
            events.sort();
            assert_eq!(events, ["-lock", "-locked"]);
        }
    }
}

#[test]
fn a_resume_sends_only_what_has_changed_or_expired() {
    for replication_factor in [1, 3] {
        let cluster = with_replication_factor(0, replication_factor);
        for key in ["expires?ttl=3", "stays?ttl=1h", "renewed?ttl=3", "later?ttl=8"] {
            cluster.set(&format!("{key}&consistency=all"), "1");
        }
        let mut first = cluster.open(B, "/watch", "");
        assert_eq!(first.events(MOMENT).len(), 6);
        let resumed = format!("/watch?after={}", first.next);
        drop(first);
        cluster.set("renewed?ttl=1h", "2");
        cluster.world.run_for(6 * SECOND);
        let mut second = cluster.open(B, &resumed, "");
        let mut events = second.events(MOMENT);
        events.sort();
        assert_eq!(events, ["-expires", "renewed=2"]);
        assert_eq!(second.events(2 * SECOND), ["-later"]);
    }
}

/// The node has the smallest `MEMORY_LIMIT`, in which only a sixth of the expiries fit. Each key is renewed every 4 s,
/// except for one in a hundred. The client reconnects halfway through.
#[test]
#[ignore = "long run"]
fn expiries_among_100_000_watched_keys_are_at_most_a_second_late() {
    const BATCH: usize = 2500;
    const TTL: Duration = Duration::from_secs(6);
    let budget = Budget { limit: MEMORY_BYTES_MIN, cores: 1, shards: 1 };
    let cluster = standalone_with_memory(budget.request_bytes());
    let mut expiries = BTreeMap::new();
    let mut stream = None::<OpenRequest<'_>>;
    let start = cluster.world.now();
    let mut held_max = 0;
    for round in 0..110 {
        let keys = (0..BATCH).map(|at| at * 40 + round % 40);
        let is_abandoned = |key: &usize| (key / 40).is_multiple_of(100);
        if round < 40 {
            let abandoned = keys.clone().filter(is_abandoned);
            expiries.extend(abandoned.map(|key| (format!("-services/{key}"), cluster.world.now() + TTL)));
        }
        if round < 90 {
            cluster.set_all(keys.filter(|key| round < 40 || !is_abandoned(key)), TTL);
        }
        if round == 45 || round == 75 {
            let after = stream.take().map(|position| position.next).unwrap_or_default();
            let target = format!("/watch?prefix=services/&state=no&after={after}");
            stream = Some(cluster.open(A, &target, ""));
        }
        let pause = (start + SECOND / 10 * (round as u32 + 1)).since(cluster.world.now());
        let Some(stream) = &mut stream else {
            cluster.world.run_for(pause);
            continue;
        };
        for line in stream.events(pause).iter().filter(|line| !line.ends_with("=up")) {
            let Some(expiry) = expiries.remove(line) else {
                // Only the resume may repeat a line, and it must not send the state.
                assert!((75..85).contains(&round) && line.starts_with('-'), "round {round}: {line}");
                continue;
            };
            let now = cluster.world.now();
            assert!(expiry <= now && now <= expiry + SECOND, "{line}: {:?} late", now.since(expiry));
        }
        held_max = held_max.max(cluster.metric(A, "memory_request_bytes"));
    }
    assert_eq!(expiries.len(), 0);
    let share = budget.request_bytes() / 8;
    // The metric also counts the lines that wait in the queue of the stream.
    assert!((share / 2..share + WATCH_QUEUE_BYTES_MAX as u64).contains(&held_max), "{held_max} of {share}");
}

#[test]
#[ignore = "long run"]
fn more_keys_than_a_feed_holds_expire_together_without_the_state() {
    let cluster = standalone();
    let count = FEED_KEYS_MAX + 5000;
    cluster.set_all(0..count / 2, 60 * SECOND);
    cluster.set_all(count / 2..count, 60 * SECOND);
    let mut stream = cluster.open(A, "/watch?state=no", "");
    assert_eq!(stream.events(SECOND), [""; 0]);
    // The clock jump makes both batches expire in the same instant.
    cluster.world.set_skew_ms(ip_of(A), 60_000);
    let events = stream.events(4 * SECOND);
    assert!(events.iter().all(|line| line.starts_with('-')));
    assert_eq!(BTreeSet::from_iter(events).len(), count);
}

#[test]
fn a_resume_after_its_subscription_has_ended_gets_the_expiry() {
    let cluster = standalone();
    cluster.set("p?ttl=11m", "1");
    cluster.world.run_for(5 * SECOND);
    let mut other = cluster.open(A, "/watch?prefix=q", "");
    let mut first = cluster.open(A, "/watch?prefix=p", "");
    assert_eq!(first.events(MOMENT), ["begin", "p=1", "end"]);
    let resumed = format!("/watch?prefix=p&after={}", first.next);
    drop(first);
    cluster.world.run_for(FEED_LINGER + 4 * SETTLE_TIME);
    assert_eq!(cluster.open(A, &resumed, "").events(MOMENT), ["-p"]);
    assert_eq!(other.events(MOMENT), ["begin", "end"]);
}

/// A shard without memory for another subscription reports those of all keys.
#[test]
fn expiries_are_reported_although_the_shard_has_no_memory_for_the_range() {
    let cluster = standalone_with_memory(1 << 20);
    let long = "k".repeat(4000);
    let other_watches: Vec<_> = (0..20).map(|at| cluster.open(A, &format!("/watch?key={at}{long}"), "")).collect();
    cluster.set(&format!("{long}?ttl=3"), "1");
    cluster.world.run_for(MOMENT);
    let mut stream = cluster.open(A, &format!("/watch?state=no&key={long}"), "");
    assert_eq!(stream.events(SECOND), [""; 0]);
    cluster.set("unwatched", "1");
    assert_eq!(stream.events(2 * SECOND), [format!("-{long}")]);
    drop(other_watches);
}

/// With N=1, some of the keys are stored on C. A watch may begin after C has reported their expiry, but before they
/// expire by A's clock. It must not keep those values without ever receiving their expiry.
#[test]
fn a_replica_whose_clock_is_ahead_leaves_no_expired_value_behind() {
    let cluster = with_replication_factor(0, 1);
    cluster.world.set_skew_ms(ip_of(C), 400);
    let mut early = cluster.open(A, "/watch", "");
    assert_eq!(early.events(MOMENT), ["begin", "end"]);
    cluster.set_all(0..30, 2 * SECOND);
    let first = early.events(2 * SECOND - SECOND / 4);
    assert!(first.iter().any(|line| line.starts_with('-')), "{first:?}");
    let late = cluster.open(A, "/watch", "").events(SECOND);
    for events in [[first, early.events(MOMENT)].concat(), late] {
        for key in events.iter().filter_map(|line| line.strip_suffix("=up")) {
            let last = events.iter().rfind(|event| event.trim_matches('-').split('=').next() == Some(key));
            assert_eq!(last, Some(&format!("-{key}")));
        }
    }
}
