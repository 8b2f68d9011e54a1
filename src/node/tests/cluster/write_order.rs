//! Tests of the order of writes to one key, of conditional writes, and of expiry.

use super::*;
use crate::base::bugs::{self, Bug};
use crate::base::test_size::seeds;
use crate::http::Method;
use crate::node::tests::client::put_all;

#[test]
fn a_later_write_wins_over_a_future_version_without_affecting_other_keys() {
    for seed in seeds(4) {
        let cluster = with_majorities(seed);
        cluster.setup(C).shards.set(SHARDS + 2);
        cluster.wipe(C, 102);
        let cluster = cluster.started();
        cluster.kill_until_clock_forgotten(B);
        cluster.world.set_skew_ms(ip_of(C), 3_600_000);
        let keys = || (0..12).map(|n| format!("k{n}"));
        for key in keys() {
            assert_eq!(cluster.request(C, &put(&key, "ahead")), "200 OK");
        }
        cluster.world.set_skew_ms(ip_of(C), 0);
        let items: Vec<_> = keys().map(|key| format!(r#"{{"key":"{key}","value":"later"}}"#)).collect();
        let batch = post("/batch", &format!(r#"{{"items":[{}]}}"#, items.join(",")));
        assert_eq!(cluster.request(A, &batch), "200 Batch Processed");
        for key in keys() {
            assert_eq!(cluster.request(C, &get(&format!("/kv/{key}"))), "200 later");
        }
        assert_eq!(cluster.request(A, &put("other", "1")), "200 OK");
        assert_eq!(cluster.request(A, &put_with("w=1", "other", "2")), "200 OK");
        assert_eq!(cluster.request(A, &get("/kv/other")), "200 2");
    }
}

/// A member that freezes during the version query is in the same position as this one, whose peers are far away.
#[test]
fn a_batch_gets_no_version_after_its_time_limit() {
    let cluster = with_majorities(0).started();
    for peer in [B, C] {
        cluster.world.delay_link(ip_of(peer), ip_of(A), Duration::from_millis(300));
    }
    cluster.world.run_for(Duration::from_secs(5));
    for (left_ms, status, rows) in [(-1000, "412", 0), (200, "503", 0), (5000, "200", 40)] {
        let until_ms = cluster.client.wall_ms().saturating_add_signed(left_ms);
        let field = format!("\r\nX-KV-Until: {until_ms}\r\n");
        let batch = put_all("?w=2", (0..40).map(|n| format!("k{n}"))).replacen("\r\n", &field, 1);
        let answer = cluster.request(A, &batch);
        assert!(answer.starts_with(status), "{answer}");
        assert_eq!(cluster.request(B, &get("/scan?prefix=k")).matches("\"k").count(), rows);
    }
}

#[test]
#[ignore = "long run"]
fn a_later_write_wins_over_a_future_version_that_only_its_coordinator_can_show() {
    for (bug, expected) in [(None, "200 later"), (Some(Bug::OwnReplicaIgnored), "200 ahead")] {
        let mut cluster = with_majorities(0);
        cluster.nodes.iter_mut().for_each(|node| node.cores = 1);
        let cluster = cluster.started();
        cluster.kill_until_clock_forgotten(B);
        cluster.world.set_skew_ms(ip_of(C), 3_600_000);
        assert_eq!(cluster.request(C, &put("k", "ahead")), "200 OK");
        cluster.world.kill(ip_of(C));
        cluster.boot(B);
        cluster.world.run_for(SETTLE_TIME);
        // The write takes the fast path only if A has just heard from B.
        assert!(cluster.request(A, &get("/kv/other")).starts_with("404"));
        bugs::inject(bug);
        let written = cluster.request(A, &put("k", "later"));
        bugs::inject(None);
        assert_eq!((&*written, &*cluster.request(B, &get("/kv/k"))), ("200 OK", expected));
    }
}

/// The peers decline because a table may have a newer row. A reader would see the value under two versions.
#[test]
fn a_declined_write_is_not_seen_before_it_has_its_new_version() {
    for (bug, expected) in [(None, "404"), (Some(Bug::DeclinedRowStored), "200")] {
        let mut cluster = TestCluster::of(0, TestCluster::new(0).identities, 1);
        cluster.quorum = 2;
        cluster.nodes.iter_mut().for_each(|node| node.cores = 1);
        cluster.world.end_stalls();
        let cluster = cluster.started();
        cluster.world.set_skew_ms(ip_of(A), -300);
        for peer in [B, C] {
            cluster.world.delay_link(ip_of(peer), ip_of(A), Duration::from_millis(300));
        }
        cluster.world.run_for(Duration::from_secs(5));
        assert_eq!(cluster.request(B, &put("other", "v")), "200 OK");
        for peer in [B, C] {
            assert!(cluster.request(peer, &post("/compact", "")).starts_with("20"));
        }
        cluster.world.run_for(Duration::from_millis(50));

        bugs::inject(bug);
        let mut writer = cluster.start_request(A, &put("k", "v"));
        cluster.world.run_for(Duration::from_millis(100));
        bugs::inject(None);
        assert_eq!(&cluster.request(B, &get("/kv/k?r=1"))[..3], expected);
        assert_eq!(cluster.world.run(&cluster.client, writer.read_response(Method::Post)), "200 OK");
        assert_eq!(cluster.metric(A, "fast_writes_with_new_version"), 1);
    }
}

#[test]
#[ignore = "long run"]
fn an_expired_value_is_hidden_on_all_replicas_and_resurrects_nothing() {
    for seed in seeds(4) {
        let mut cluster = with_majorities(seed);
        cluster.on_disk = true;
        cluster.repair_every = Some(Duration::from_secs(2));
        let cluster = cluster.started();
        assert_eq!(cluster.request(A, &put_with("w=3", "k", "older")), "200 OK");
        cluster.stop(C);
        let value = "x".repeat(3000);
        let query = ["ttl=10", "ttl=10&if=present"][seed as usize / 2];
        assert_eq!(cluster.request(A, &put_with(query, "k", &value)), "200 OK");
        assert_eq!(cluster.request(B, &get("/kv/k")), format!("200 {value}"));
        cluster.world.run_for(2 * SETTLE_TIME);
        // C receives the value only now, and by its own clock the value has not expired yet.
        cluster.world.set_skew_ms(ip_of(C), -3_600_000);
        cluster.boot(C);
        cluster.world.run_for(SETTLE_TIME);
        for node in [C, B, A] {
            assert!(cluster.request(node, &get("/kv/k?r=1")).starts_with("404"), "SEED={seed}");
            for target in ["/scan?r=1", "/scan?r=3&reverse=true&limit=1", "/mget?key=k"] {
                assert_eq!(cluster.request(node, &get(target)).trim_end(), "200 {}");
            }
        }
        let repaired = || [A, B, C].map(|node| cluster.metric(node, "rows_repaired"));
        let before = repaired();
        cluster.world.run_for(SETTLE_TIME);
        assert_eq!(repaired(), before);
        assert_eq!(cluster.request(B, &put_with("if=absent", "k", "new")), "200 OK");
    }
}

#[test]
fn a_down_member_does_not_block_conditional_writes() {
    let cluster = with_majorities(1).started();
    cluster.stop(C);
    assert_eq!(cluster.request(A, &put_with("if=absent", "k", "1")), "200 OK");
    assert!(
        cluster.request(A, &put_with("if=any&w=1", "k", "2")).starts_with("400 a conditional write needs a majority")
    );
    assert!(cluster.request(A, &put_with("if=any&w=3", "k", "2")).contains("not_applied"));
    cluster.boot(C);
    cluster.wait_for_health(A, "\"status\":\"ok\"");
    cluster.stop(C);
    cluster.boot(A);
    cluster.world.run_for(SETTLE_TIME);
    assert!(cluster.request(A, &put_with("if=absent", "k", "2")).starts_with("412"));
}

#[test]
#[ignore = "long run"]
fn a_conditional_write_is_readable_through_the_same_node() {
    let cluster = TestCluster::running(3);
    for n in 0..300 {
        assert_eq!(cluster.request(n % 3, &put_with("if=absent", &format!("k{n}"), "v")), "200 OK");
        assert_eq!(cluster.request(n % 3, &get(&format!("/kv/k{n}"))), "200 v");
    }
}

#[test]
fn a_repeat_after_the_expiry_does_not_acquire_the_lock_again() {
    let cluster = with_majorities(0).started();
    let acquire_lock = put_with("if=absent&ttl=5", "lock", "me").replacen("\r\n", "\r\nIdempotency-Key: 1\r\n", 1);
    for state in ["200 me", "404 Not Found\n"] {
        assert_eq!(cluster.request(A, &acquire_lock), "200 OK");
        assert_eq!(cluster.request(B, &get("/kv/lock")), state);
        cluster.world.run_for(SETTLE_TIME);
    }
}
