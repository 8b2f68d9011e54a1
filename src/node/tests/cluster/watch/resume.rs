//! Tests of when a watch resumes without the state although its feeds are gone, and of when it must not.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;
use crate::base::bugs::{self, Bug};
use crate::base::changefeed::WatchedKeys;
use crate::base::test_size::sized;
use crate::node::watch::resume_token::checksum;

/// Long enough for a position to pass all earlier writes, and for members to connect.
const REST: Duration = Duration::from_secs(5);

impl TestCluster {
    fn resuming_target(&self, node: u16) -> String {
        self.resuming_target_of(node, "p")
    }

    /// Reads the state of a prefix at rest, and returns the target that resumes after it.
    pub(super) fn resuming_target_of(&self, node: u16, prefix: &str) -> String {
        self.world.run_for(REST);
        let mut stream = self.open(node, &format!("/watch?prefix={prefix}"), "");
        assert_eq!(stream.events(REST).last().unwrap(), "end");
        format!("/watch?prefix={prefix}&after={}", stream.next)
    }

    /// Returns the distinct changes of a resumed stream, or the reason why it sends the state.
    pub(super) fn resumed(&self, node: u16, target: &str) -> Vec<String> {
        let mut stream = self.open(node, target, "");
        let mut events = stream.events(REST);
        events.sort();
        events.dedup();
        stream.reason.map_or(events, |reason| vec![reason])
    }

    fn set_many(&self, keys: &[String], value: &str) {
        for keys in keys.chunks(1000) {
            let items: Vec<_> = keys.iter().map(|key| serde_json::json!({"key": key, "value": value})).collect();
            let body = serde_json::json!({"items": items}).to_string();
            assert!(self.request(A, &post("/batch?consistency=all", &body)).starts_with("200 "));
        }
    }

    fn compact_and_rest(&self, node: u16) {
        assert!(self.request(node, &post("/compact", "")).starts_with("20"));
        self.world.run_for(REST);
    }

    fn crash_and_boot_all(&self) {
        self.nodes().for_each(|node| self.world.crash(ip_of(node)));
        self.nodes().for_each(|node| self.boot(node));
        self.world.run_for(REST);
    }

    /// Makes A trust its wall clock from its next start, as it otherwise would only after a day.
    fn trust_clock_at_next_start(&self) {
        let time = serde_json::json!({"format": 1, "trusted_ms": i64::MAX, "steps": []});
        self.world.disk(ip_of(A)).write("/data/TIME".as_ref(), &crate::base::checksummed::encode(&time));
    }

    fn crash_and_boot_alone(&self) {
        self.world.crash(ip_of(A));
        boot_standalone(self, MemoryPool::default().size());
    }
}

#[test]
#[ignore = "long run"]
fn only_the_changes_are_sent_through_any_node_after_crashes_compactions_and_a_day() {
    let cluster = with_replication_factor(0, 2);
    let keys: Vec<_> = (0..sized(600, 20_000)).map(|key| format!("p{key:05}")).collect();
    cluster.set_many(&keys, "old");
    let target = cluster.resuming_target(B);
    let changed: Vec<_> = keys.iter().step_by(20).cloned().collect();
    cluster.set_many(&changed, "new");
    cluster.set("q", "not watched");
    cluster.request(A, &post("/delete?key=p00001", ""));
    let mut expected = vec!["-p00001".to_owned()];
    expected.extend(changed.iter().map(|key| format!("{key}=new")));
    assert_eq!(cluster.resumed(C, &target), expected);
    cluster.stop(B);
    cluster.boot(B);
    cluster.world.run_for(REST);
    assert_eq!(cluster.resumed(A, &target), expected);
    cluster.nodes().for_each(|node| cluster.compact_and_rest(node));
    cluster.nodes().for_each(|node| cluster.world.set_skew_ms(ip_of(node), 24 * 3_600_000));
    cluster.crash_and_boot_all();
    for node in cluster.nodes() {
        assert_eq!(cluster.resumed(node, &target), expected);
    }
    assert_eq!(cluster.resumed(A, &target.replace("prefix=p", "prefix=q")), ["bad_token"]);
}

#[test]
#[ignore = "long run"]
fn a_row_that_arrives_late_is_sent_from_the_log_or_from_a_table() {
    let cluster = TestCluster::running(0);
    cluster.set("p/early?w=3", "1");
    [B, C].into_iter().for_each(|node| cluster.stop(node));
    cluster.set("p/late", "1");
    cluster.stop(A);
    cluster.boot(B);
    // A row is late only in a shard that has a newer one.
    for key in 0..20 {
        assert_eq!(cluster.request(B, &put(&format!("other{key}"), "1")), "200 OK");
    }
    let target = cluster.resuming_target(B);
    cluster.crash_and_boot_all();
    cluster.world.run_for(SETTLE_TIME);
    for _ in 0..2 {
        cluster.crash_and_boot_all();
        assert_eq!(cluster.resumed(C, &target), ["p/late=1"]);
        cluster.compact_and_rest(B);
    }
}

#[test]
fn a_catch_up_has_large_values_and_expiries_of_any_age() {
    let cluster = standalone();
    for key in ["p/compacted?ttl=20", "p/expired?ttl=45", "p/later?ttl=70", "p/seen?ttl=1", "p/stays?ttl=1h"] {
        cluster.set(key, "1");
    }
    let target = cluster.resuming_target(A);
    let long = "v".repeat(100_000);
    cluster.set("p", &long);
    cluster.world.run_for(SETTLE_TIME);
    cluster.compact_and_rest(A);
    cluster.crash_and_boot_alone();
    cluster.world.run_for(SETTLE_TIME);
    let mut stream = cluster.open(A, &target, "");
    assert_eq!(stream.events(REST), [&format!("p={long}"), "-p/compacted", "-p/expired"]);
    assert_eq!(stream.events(SETTLE_TIME), ["-p/later"]);
    cluster.crash_and_boot_alone();
    assert_eq!(cluster.resumed(A, &format!("/watch?prefix=p&after={}", stream.next)), [""; 0]);
}

#[test]
fn an_unseen_purge_sends_the_state_even_if_the_file_has_missed_it() {
    for expires in [true, false] {
        let mut cluster = standalone();
        cluster.gc_grace = Some(Duration::from_secs(1));
        cluster.set(if expires { "p?ttl=30" } else { "p" }, "1");
        cluster.compact_and_rest(A);
        let target = cluster.resuming_target(A);
        cluster.crash_and_boot_alone();
        let file = cluster.file(A, "shards/0000/REPAIR");
        if !expires {
            cluster.request(A, &post("/delete?key=p", ""));
        }
        cluster.world.run_for(6 * SETTLE_TIME);
        cluster.compact_and_rest(A);
        cluster.crash_and_boot_alone();
        assert_eq!(cluster.resumed(A, &target), ["purged"]);
        cluster.world.crash(ip_of(A));
        cluster.world.disk(ip_of(A)).write("/data/shards/0000/REPAIR".as_ref(), file.as_bytes());
        cluster.crash_and_boot_alone();
        assert_eq!(cluster.resumed(A, &target), ["unknown_position"]);
    }
}

/// Random runs seldom show these, because the other replicas name the key that one has left out.
#[test]
#[ignore = "long run"]
fn each_bug_of_a_catch_up_is_caught() {
    let tests: [(Bug, fn()); 4] = [
        (Bug::LateArrivalIgnored, a_row_that_arrives_late_is_sent_from_the_log_or_from_a_table),
        (Bug::LateArrivalLostInCrash, a_row_that_arrives_late_is_sent_from_the_log_or_from_a_table),
        (Bug::CompactedExpirySkipped, a_catch_up_has_large_values_and_expiries_of_any_age),
        (Bug::PurgeIgnoredByWatch, an_unseen_purge_sends_the_state_even_if_the_file_has_missed_it),
    ];
    let mut unnoticed = Vec::new();
    for (bug, test) in tests {
        bugs::inject(Some(bug));
        unnoticed.extend(std::panic::catch_unwind(test).is_ok().then_some(bug));
        bugs::inject(None);
    }
    assert_eq!(unnoticed, []);
}

#[test]
fn an_old_value_is_not_purged_right_after_its_expiry() {
    let mut cluster = standalone();
    cluster.gc_grace = Some(Duration::from_secs(60));
    cluster.crash_and_boot_alone();
    cluster.set("unwatched?ttl=100", "1");
    cluster.world.run_for(4 * SETTLE_TIME);
    let target = cluster.resuming_target(A);
    cluster.world.run_for(SETTLE_TIME);
    cluster.compact_and_rest(A);
    cluster.set("p", "1");
    // The crash would set the trusted time back by up to a minute.
    cluster.trust_clock_at_next_start();
    cluster.crash_and_boot_alone();
    assert_eq!(cluster.resumed(A, &target), ["p=1"]);
    assert_eq!(cluster.metric(A, "tombstones"), 1);
    cluster.world.run_for(4 * SETTLE_TIME);
    assert_eq!(cluster.metric(A, "tombstones"), 0);
    assert!(cluster.metric(A, "compactions") <= 2);
}

#[test]
fn a_purge_by_a_wrong_clock_does_not_count_against_later_tokens() {
    let cluster = standalone();
    cluster.set("p?ttl=24h", "1");
    let earlier = cluster.resuming_target(A);
    cluster.world.set_skew_ms(ip_of(A), 11 * 24 * 3_600_000);
    cluster.trust_clock_at_next_start();
    cluster.crash_and_boot_alone();
    cluster.world.run_for(6 * SETTLE_TIME);
    cluster.compact_and_rest(A);
    cluster.world.set_skew_ms(ip_of(A), 0);
    cluster.crash_and_boot_alone();
    let later = cluster.resuming_target(A);
    cluster.crash_and_boot_alone();
    assert_eq!(cluster.resumed(A, &later), [""; 0]);
    assert_eq!(cluster.resumed(A, &earlier), ["unknown_position"]);
}

#[test]
fn a_rollback_behind_a_row_that_was_sent_sends_the_state() {
    let cluster = standalone();
    let mut stream = cluster.open(A, "/watch", "");
    assert_eq!(stream.events(MOMENT), ["begin", "end"]);
    let snapshot = cluster.snapshot(A);
    cluster.set("lost", "1");
    assert_eq!(stream.events(3 * MOMENT), ["lost=1"]);
    cluster.replace_files(A, &snapshot);
    for _ in 0..2 {
        cluster.crash_and_boot_alone();
        cluster.set("other", "1");
    }
    assert_eq!(cluster.resumed(A, &format!("/watch?after={}", stream.next)), ["unknown_position"]);
}

#[test]
fn an_expiry_by_a_wrong_clock_is_taken_back_even_without_a_token_after_it() {
    let cluster = standalone();
    cluster.set("p?ttl=5m", "1");
    let mut stream = cluster.open(A, &cluster.resuming_target(A), "");
    assert_eq!(stream.events(MOMENT), [""; 0]);
    cluster.world.set_skew_ms(ip_of(A), 3_600_000);
    assert_eq!(stream.events(MOMENT), ["-p"]);
    cluster.world.set_skew_ms(ip_of(A), 0);
    cluster.crash_and_boot_alone();
    assert_eq!(cluster.resumed(A, &format!("/watch?prefix=p&after={}", stream.next)), ["clock_set_back"]);
}

#[test]
#[ignore = "long run"]
fn a_change_of_placement_that_was_undone_sends_the_state() {
    let cluster = with_replication_factor(0, 2);
    let target = cluster.resuming_target(A);
    for replication_factor in [3, 2] {
        cluster.apply_change(A, &format!(r#"{{"set":{{"n":{replication_factor}}}}}"#));
    }
    assert_eq!(cluster.resumed(A, &target), ["unknown_position"]);
}

#[test]
#[ignore = "long run"]
fn a_voted_change_ends_only_the_positions_from_before_it() {
    let cluster = membership::two_members(0, 1);
    let before = cluster.resuming_target(A);
    cluster.apply_change(A, membership::ADD_C);
    assert_eq!(cluster.resumed(A, &before), ["other_replica"]);
    let after = cluster.resuming_target(C);
    cluster.set("p", "1");
    cluster.crash_and_boot_all();
    assert_eq!(cluster.resumed(B, &after), ["p=1"]);
    cluster.apply_change(A, r#"{"remove":["c:1"]}"#);
    assert_eq!(cluster.resumed(A, &before), ["unknown_position"]);
}

#[test]
fn amid_writes_a_resume_repeats_at_most_ten_seconds() {
    let cluster = standalone();
    let mut stream = cluster.open(A, "/watch?state=no", "");
    assert_eq!(stream.events(MOMENT), [""; 0]);
    for second in 10..40 {
        cluster.set(&second.to_string(), "1");
        assert_eq!(stream.events(Duration::from_secs(1)), [format!("{second}=1")]);
    }
    cluster.set("40", "1");
    cluster.crash_and_boot_alone();
    let events = cluster.resumed(A, &format!("/watch?after={}", stream.next));
    assert!(events.len() <= 11 && events.last().unwrap() == "40=1", "{events:?}");
}

#[test]
fn a_node_whose_clock_is_slightly_behind_accepts_the_token() {
    let cluster = TestCluster::running(0);
    cluster.world.set_skew_ms(ip_of(A), 450);
    cluster.set("p?ttl=100ms", "1");
    cluster.world.run_for(Duration::from_millis(100));
    let mut stream = cluster.open(A, "/watch", "");
    assert_eq!(stream.events(MOMENT / 2), ["begin", "end"]);
    // The other replicas report the expiry later.
    assert_eq!(cluster.resumed(B, &format!("/watch?after={}", stream.next)), ["-p"]);
}

#[test]
#[ignore = "long run"]
fn a_rolling_restart_costs_neither_an_open_nor_a_resumed_stream_its_state() {
    let cluster = with_majorities(0).started();
    cluster.stop(C);
    let mut target = cluster.resuming_target(A);
    let mut open = cluster.open(A, &target, "");
    cluster.boot(C);
    assert_eq!(open.events(2 * REST), [""; 0]);
    for node in [B, C, A] {
        target = format!("/watch?prefix=p&after={}", open.next);
        cluster.stop(node);
        let through = if node == A { B } else { A };
        assert_eq!(cluster.request(through, &put(&format!("p{node}"), "1")), "200 OK");
        let line = format!("p{node}=1");
        assert!(cluster.resumed(through, &target).contains(&line));
        assert!(node == A || open.events(MOMENT).contains(&line));
        cluster.boot(node);
        assert!(!open.events(3 * REST).contains(&"begin".to_owned()));
    }
}

#[test]
#[ignore = "long run"]
fn failover_waits_for_a_quorum_until_its_time_is_up() {
    let cluster = with_majorities(0).started();
    let mut stream = cluster.open(A, &format!("{}&failover=1m", cluster.resuming_target(A)), "");
    assert_eq!(stream.events(MOMENT), [""; 0]);
    cluster.cut(|node| node == A);
    assert_eq!(cluster.request(B, &put("p", "1")), "200 OK");
    assert_eq!((stream.events(2 * REST).len(), stream.waiting_for.as_deref()), (0, Some("b:1")));
    cluster.world.heal();
    let mut events = stream.events(2 * REST);
    events.dedup();
    assert_eq!((events, &stream.waiting_for), (vec!["p=1".to_owned()], &None));
    cluster.cut(|node| node == A);
    assert_eq!(stream.events(Duration::from_secs(58)), [""; 0]);
    assert_eq!(stream.events(2 * REST), ["unavailable"]);
}

#[test]
#[ignore = "long run"]
fn a_replica_that_is_slow_full_or_in_another_zone_costs_no_state_and_no_change() {
    for flaw in ["slow", "full", "zone"] {
        let mut cluster = with_majorities(0);
        for (member, zone) in cluster.identities.iter_mut().zip(["x", if flaw == "zone" { "y" } else { "x" }, "x"]) {
            member.zone = zone.to_owned();
        }
        let cluster = cluster.started();
        let target = cluster.resuming_target(B);
        match flaw {
            "slow" => cluster.world.delay_link(ip_of(B), ip_of(A), Duration::from_millis(100)),
            "full" => cluster.world.disk(ip_of(B)).set_capacity(0),
            _ => {}
        }
        cluster.world.run_for(SETTLE_TIME);
        let mut streams = [A, B].map(|node| cluster.open(node, &target, ""));
        cluster.world.run_for(REST);
        cluster.set("p", "new");
        for stream in &mut streams {
            assert_eq!(stream.events(2 * MOMENT), ["p=new"], "{flaw}");
        }
    }
}

#[test]
#[ignore = "long run"]
fn a_node_with_more_shards_than_a_token_can_name_has_watches() {
    let cluster = standalone_with_shards(MemoryPool::default().size(), 600);
    let mut stream = cluster.open(A, "/watch", "");
    assert_eq!(stream.events(REST), ["begin", "end"]);
    cluster.set("p", "1");
    assert_eq!((stream.events(REST), stream.next.as_str()), (vec!["p=1".to_owned()], "0"));
}

#[test]
fn an_altered_token_never_shows_other_keys() {
    let cluster = standalone();
    let target = cluster.resuming_target(A);
    for key in ["o", "p", "q"] {
        cluster.set(key, "1");
    }
    cluster.crash_and_boot_alone();
    let (path, token) = target.split_once("after=4").unwrap();
    let token = URL_SAFE_NO_PAD.decode(token).unwrap();
    let (content, _checksum) = token.split_last_chunk::<4>().unwrap();
    for at in 0..content.len() {
        for byte in [0, 0x7f, 0xff] {
            let mut forged = content.to_vec();
            forged[at] = byte;
            forged.extend(checksum(&WatchedKeys { prefix: (*b"p").into(), exact: false }, &forged));
            let altered = format!("{path}after=4{}", URL_SAFE_NO_PAD.encode(forged));
            for event in cluster.open(A, &altered, "").events(MOMENT) {
                assert!(["begin", "p=1", "end"].contains(&event.as_str()), "{altered}: {event}");
            }
        }
    }
}
