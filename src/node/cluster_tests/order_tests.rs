//! Tests of the order of writes to one key, of conditional writes, and of expiry.

use super::*;

#[test]
fn a_later_write_wins_over_a_clock_that_is_an_hour_ahead_and_takes_no_other_key_along() {
    for seed in 0..4 {
        let town = with_majorities(seed);
        town.setup(C).shards.set(SHARDS + 2);
        town.wipe(C, 102);
        let town = town.started();
        town.hide(B);
        town.world.set_skew_ms(ip_of(C), 3_600_000);
        let keys = || (0..12).map(|n| format!("k{n}"));
        for key in keys() {
            assert_eq!(town.ask(C, &put(&key, "ahead")), "200 OK");
        }
        town.world.set_skew_ms(ip_of(C), 0);
        let items: Vec<_> = keys()
            .map(|key| format!(r#"{{"key":"{key}","value":"later"}}"#))
            .collect();
        let batch = post("/batch", &format!(r#"{{"items":[{}]}}"#, items.join(",")));
        assert_eq!(town.ask(A, &batch), "200 Batch Processed");
        for key in keys() {
            assert_eq!(town.ask(C, &get(&format!("/kv/{key}"))), "200 later");
        }
        assert_eq!(town.ask(A, &put("other", "1")), "200 OK");
        assert_eq!(town.ask(A, &put_with("w=1", "other", "2")), "200 OK");
        assert_eq!(town.ask(A, &get("/kv/other")), "200 2");
    }
}

#[test]
fn an_ended_value_is_shown_by_no_replica_and_brings_no_older_one_back() {
    for seed in 0..4 {
        let mut town = with_majorities(seed);
        (town.on_disk, town.repair_every) = (true, Some(Duration::from_secs(2)));
        let town = town.started();
        assert_eq!(town.ask(A, &put_with("w=3", "k", "older")), "200 OK");
        town.stop(C);
        let (value, query) = (
            "x".repeat(3000),
            ["ttl=10", "ttl=10&if=present"][seed as usize / 2],
        );
        assert_eq!(town.ask(A, &put_with(query, "k", &value)), "200 OK");
        assert_eq!(town.ask(B, &get("/kv/k")), format!("200 {value}"));
        town.world.run_for(2 * SOON);
        // C receives the value only now, and by its own clock the value has not expired yet.
        town.world.set_skew_ms(ip_of(C), -3_600_000);
        town.boot(C);
        town.world.run_for(SOON);
        for node in [C, B, A] {
            assert!(
                town.ask(node, &get("/kv/k?r=1")).starts_with("404"),
                "SEED={seed}"
            );
            for target in ["/scan?r=1", "/scan?r=3&reverse=true&limit=1", "/mget?key=k"] {
                assert_eq!(town.ask(node, &get(target)).trim_end(), "200 {}");
            }
        }
        let repaired = || [A, B, C].map(|node| town.metric(node, "rows_repaired"));
        let before = repaired();
        town.world.run_for(SOON);
        assert_eq!(repaired(), before);
        assert_eq!(town.ask(B, &put_with("if=absent", "k", "new")), "200 OK");
    }
}

#[test]
fn a_member_that_is_away_holds_up_no_condition() {
    let town = with_majorities(1);
    town.boot(A);
    town.boot(B);
    town.until(A, "{\"name\":\"b:1\",\"state\":\"up\"}");
    town.until(B, "{\"name\":\"a:1\",\"state\":\"up\"}");
    // No node has ever been in contact with C.
    assert_eq!(town.ask(A, &put_with("if=absent", "k", "1")), "200 OK");
    assert!(
        town.ask(A, &put_with("if=any&w=1", "k", "2"))
            .starts_with("400 a conditional write needs a majority")
    );
    assert!(
        town.ask(A, &put_with("if=any&w=3", "k", "2"))
            .contains("not_applied")
    );
    town.boot(C);
    town.until(A, "\"status\":\"ok\"");
    town.stop(C);
    // A must remember C's protocol version across a restart.
    town.boot(A);
    town.world.run_for(SOON);
    assert!(
        town.ask(A, &put_with("if=absent", "k", "2"))
            .starts_with("412")
    );
}

#[test]
fn what_was_written_under_a_condition_is_read_through_the_same_node() {
    let town = Town::whole(3);
    for n in 0..300 {
        assert_eq!(
            town.ask(n % 3, &put_with("if=absent", &format!("k{n}"), "v")),
            "200 OK"
        );
        assert_eq!(town.ask(n % 3, &get(&format!("/kv/k{n}"))), "200 v");
    }
}

#[test]
fn a_repetition_is_not_told_that_it_holds_a_lock_that_has_ended() {
    let town = with_majorities(0).started();
    let take =
        put_with("if=absent&ttl=5", "lock", "me").replacen("\r\n", "\r\nIdempotency-Key: 1\r\n", 1);
    for _ in 0..2 {
        assert_eq!(town.ask(A, &take), "200 OK");
        assert_eq!(town.ask(B, &get("/kv/lock")), "200 me");
        town.world.run_for(SOON);
    }
}
