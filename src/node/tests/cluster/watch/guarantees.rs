//! Tests of the rules that make a watch right, each with a bug that breaks it, and of many watches on one core.

use super::*;
use crate::base::budget::Budget;
use crate::base::bugs::{self, Bug};
use crate::base::test_size::sized;
use crate::node::tests::cluster::availability::with_defaults;

/// Asserts that a scenario ends well, but not with `bug`.
fn assert_catches(bug: Bug, is_right: impl Fn() -> bool) {
    assert!(is_right());
    bugs::inject(Some(bug));
    let is_caught = !is_right();
    bugs::inject(None);
    assert!(is_caught, "{bug:?} goes unnoticed");
}

/// B reaches only A, so some of its writes stay on B alone. A quorum of the other replicas does not have them.
#[test]
#[ignore = "long run"]
fn a_read_demands_the_reported_version() {
    assert_catches(Bug::ReadWithoutReportedVersion, || {
        let cluster = with_defaults(0, &[""; 5]);
        let mut stream = cluster.open(A, "/watch", "");
        assert_eq!(stream.events(MOMENT), ["begin", "end"]);
        (C..5).for_each(|node| cluster.world.partition(ip_of(B), ip_of(node)));
        cluster.world.delay_link(ip_of(B), ip_of(A), Duration::from_millis(20));
        cluster.world.run_for(SETTLE_TIME);
        let is_written = |key: &usize| cluster.request(B, &put_with("w=1", &key.to_string(), "v")) == "200 OK";
        let written: Vec<usize> = (0..60).filter(is_written).collect();
        let events = stream.events(2 * MOMENT);
        written.iter().all(|key| events.contains(&format!("{key}=v")))
    });
}

#[test]
fn the_state_waits_until_the_replicas_report_its_keys() {
    assert_catches(Bug::StateBeforeConfirmation, || {
        let cluster = with_majorities(0).started();
        let mut streams = ["a", "b"].map(|prefix| {
            let mut stream = cluster.open(A, &format!("/watch?prefix={prefix}"), "");
            assert_eq!(stream.events(MOMENT), ["begin", "end"]);
            stream
        });
        cluster.set("b", "1");
        streams[1].events(MOMENT) == ["b=1"]
    });
}

/// A still hears the other replicas, but its reads do not reach them.
#[test]
fn a_token_stays_behind_a_key_that_is_being_read() {
    assert_catches(Bug::TokenAheadOfRead, || {
        let cluster = with_majorities(0).started();
        let mut stream = cluster.open(A, "/watch?heartbeat=1s", "");
        assert_eq!(stream.events(MOMENT), ["begin", "end"]);
        [B, C].into_iter().for_each(|node| cluster.world.partition(ip_of(A), ip_of(node)));
        assert_eq!(cluster.request(B, &put("k", "1")), "200 OK");
        assert_eq!(stream.events(3 * MOMENT), [""; 0]);
        cluster.open(B, &format!("/watch?after={}", stream.next), "").events(3 * MOMENT) == ["k=1"]
    });
}

/// The token has positions at A and B, and the write is on A and C.
#[test]
#[ignore = "long run"]
fn a_resume_needs_positions_at_a_majority() {
    assert_catches(Bug::ResumedFromMinority, || {
        let cluster = with_majorities(0).started();
        cluster.stop(C);
        let mut stream = cluster.open(A, "/watch", "");
        assert_eq!(stream.events(2 * MOMENT), ["begin", "end"]);
        let resumed = format!("/watch?after={}", stream.next);
        drop(stream);
        cluster.boot(C);
        cluster.stop(B);
        cluster.world.run_for(SETTLE_TIME);
        cluster.set("k", "1");
        cluster.stop(A);
        cluster.boot(B);
        cluster.world.run_for(10 * MOMENT);
        cluster.open(B, &resumed, "").events(2 * MOMENT).contains(&"k=1".to_owned())
    });
}

/// The token has positions at A and B, and C cannot reach A. B has missed the changes.
#[test]
fn a_resume_across_a_cut_link_gets_only_the_changes() {
    let cluster = with_majorities(0).started();
    ["changed", "deleted", "unchanged"].into_iter().for_each(|key| cluster.set(&format!("{key}?w=3"), "old"));
    cluster.stop(C);
    let resumed = cluster.resuming_target_of(A, "");
    cluster.boot(C);
    cluster.stop(B);
    cluster.set("changed", "new");
    cluster.expect(A, "DELETE /kv/deleted", "", "20");
    // A keeps its hints for B.
    cluster.world.partition(ip_of(A), ip_of(B));
    cluster.world.partition(ip_of(C), ip_of(A));
    cluster.boot(B);
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(cluster.resumed(C, &resumed), ["-deleted", "changed=new"]);
}

/// The token has positions at A and B, and A is frozen just before the stream resumes at C.
#[test]
fn a_resume_does_not_wait_for_a_member_that_has_just_fallen_silent() {
    let cluster = with_majorities(0).started();
    cluster.stop(C);
    let resumed = cluster.resuming_target_of(A, "");
    cluster.boot(C);
    cluster.world.run_for(SETTLE_TIME);
    cluster.set("k?w=3", "new");
    cluster.world.pause(ip_of(A));
    assert_eq!(cluster.open(C, &resumed, "").events(Duration::from_secs(1)), ["k=new"]);
}

#[test]
fn a_cut_link_delays_no_change_and_leaves_no_state_stale() {
    let cluster = with_majorities(0).started();
    cluster.set("k?w=3", "old");
    let mut open = cluster.open(A, "/watch", "");
    assert_eq!(open.events(MOMENT), ["begin", "k=old", "end"]);
    let mut poll = cluster.open(A, "/kv/k?wait=1m", &format!("If-None-Match: \"{}\"\r\n", open.version));
    cluster.world.run_for(MOMENT);
    cluster.world.partition(ip_of(C), ip_of(A));
    let since = cluster.world.now();
    assert_eq!(cluster.request(C, &put("k", "new")), "200 OK");
    assert_eq!(poll.response(), "200 close new");
    assert!(cluster.world.now().since(since) < Duration::from_secs(1));
    assert_eq!(open.events(MOMENT), ["k=new"]);
    assert_eq!(cluster.open(A, "/watch", "").events(3 * MOMENT), ["begin", "k=new", "end"]);
}

/// A third each watch a prefix, watch a key, and wait for a key. All connect at once, twice.
#[test]
#[ignore = "long run"]
fn one_core_with_1_gb_serves_50_000_watches() {
    const INSTANT: Duration = Duration::from_micros(1);
    let count = sized(1500, 50_000);
    let request_bytes = Budget { limit: 1 << 30, cores: 1, shards: 8 }.request_bytes();
    let cluster = standalone_with_shards(request_bytes, 8);
    let mut tokens = vec![String::new(); count];
    for (value, first_events) in [("1", &["begin", "end"][..]), ("2", &[])] {
        let open = |at: usize| match at % 3 {
            0 => cluster.open(A, &format!("/watch?prefix={at}/&after={}", tokens[at]), ""),
            1 => cluster.open(A, &format!("/watch?key={at}/k&after={}", tokens[at]), ""),
            _ => cluster.open(A, &format!("/kv/{at}/{value}?wait=10m"), ""),
        };
        cluster.world.pause(ip_of(A));
        let mut watches: Vec<_> = (0..count).map(open).collect();
        cluster.world.resume(ip_of(A));
        cluster.set("other", value);
        cluster.world.run_for(2 * SETTLE_TIME);
        assert_eq!(cluster.metric(A, "watches"), count as u64);
        assert!(cluster.metric(A, "memory_request_bytes") < request_bytes / 4);
        for (at, watch) in watches.iter_mut().enumerate() {
            let mut events = watch.events(INSTANT);
            // A resumed stream may repeat the last change.
            events.retain(|event| !event.ends_with("=1"));
            assert_eq!(events, if at % 3 == 2 { &[] } else { first_events }, "{at}");
        }
        for at in [0, 1, count / 3 * 3 - 3] {
            cluster.set(&format!("{at}/k"), value);
            assert_eq!(watches[at].events(2 * MOMENT), [format!("{at}/k={value}")]);
        }
        cluster.set(&format!("2/{value}"), value);
        assert_eq!(watches[2].response(), format!("200 close {value}"));
        tokens = watches.into_iter().map(|watch| watch.next).collect();
        cluster.world.run_for(SETTLE_TIME);
    }
}

/// The state came from A, which might have lacked a write. The positions at B and C do not cover such a write.
#[test]
#[ignore = "long run"]
fn at_the_level_one_a_single_lost_position_brings_the_state() {
    for (quorum, expected) in [(1, &["unknown_position"][..]), (2, &[])] {
        let mut cluster = TestCluster::new(0);
        cluster.quorum = quorum;
        let cluster = cluster.started();
        cluster.set("k?w=3", "1");
        let resumed = cluster.resuming_target_of(A, "");
        cluster.stop(A);
        let disk = cluster.world.disk(ip_of(A));
        for (path, _) in disk.files().into_iter().filter(|(path, _)| path.ends_with("REPAIR")) {
            assert!(disk.remove(&path));
        }
        cluster.boot(A);
        cluster.world.run_for(SETTLE_TIME);
        let mut events = cluster.resumed(B, &resumed);
        events.retain(|event| event != "k=1");
        assert_eq!(events, expected, "R = {quorum}");
    }
}
