//! Tests of wall clocks that are skewed, that jump, or that were wrong before a restart.

use super::*;
use crate::base::test_size::seeds;
use crate::rt::sim::disk::Fault;

/// With N=1, a coordinator stores few of the writes to which it assigns versions, so only `CLOCK` bounds the versions
/// that it has assigned.
#[test]
fn versions_keep_increasing_when_the_wall_clock_is_set_back() {
    for seed in seeds(24) {
        let mut cluster = TestCluster::new(seed);
        cluster.replication_factor = 1;
        let cluster = cluster.started();
        cluster.world.run_for(Duration::from_millis(700 * seed));
        assert_eq!(cluster.request(A, &put("k", "0")), "200 OK", "SEED={seed}");
        for round in 1..4 {
            if seed % 2 == 0 {
                cluster.world.crash(ip_of(A));
            } else {
                cluster.stop(A);
            }
            // Set back all clocks, because a node whose clock alone is set back rejects writes.
            for node in [A, B, C] {
                cluster.world.set_skew_ms(ip_of(node), -3_600_000 * round);
            }
            cluster.boot(A);
            for other in ["b:1", "c:1"] {
                cluster.wait_for_health(A, &format!("{{\"name\":\"{other}\",\"state\":\"up\"}}"));
            }
            let value = round.to_string();
            assert_eq!(cluster.request(A, &put("k", &value)), "200 OK", "SEED={seed}");
            for node in [A, B, C] {
                let got = cluster.request(node, &get("/get?key=k"));
                assert_eq!(got, format!("200 {value}"), "SEED={seed} round {round}");
            }
        }
    }
}

/// Restarts A with all wall clocks set back by `back`, on a disk that fails the write of the first clock bound.
fn without_a_clock_bound(seed: u64, back: Duration) -> TestCluster {
    let cluster = TestCluster::running(seed);
    assert_eq!(cluster.request(A, &put_with("w=3", "k", "0")), "200 OK");
    cluster.world.crash(ip_of(A));
    for node in [A, B, C] {
        cluster.world.set_skew_ms(ip_of(node), -(back.as_millis() as i64));
    }
    // The first clock bound is written only after the peers have responded.
    for node in [B, C] {
        cluster.world.partition(ip_of(A), ip_of(node));
    }
    cluster.launch(A);
    cluster.world.run_for(Duration::from_secs(1));
    let disk = cluster.world.disk(ip_of(A));
    disk.fail_from(disk.ops(), Fault::Io);
    cluster.world.heal();
    cluster.world.run_for(SETTLE_TIME);
    cluster
}

/// Otherwise the next start would begin at the same clock bound, and assign the same versions to other writes.
#[test]
fn a_clock_that_starts_ahead_assigns_no_version_without_a_persisted_bound() {
    for seed in seeds(4) {
        let cluster = without_a_clock_bound(seed, Duration::from_secs(3600));
        // Repeat the request, because any core may respond.
        for response in [A; 6].map(|node| cluster.request(node, &put("k", "1"))) {
            assert!(
                response.starts_with("503 ") && response.contains("refuses the file CLOCK"),
                "SEED={seed}: {response}"
            );
        }
        assert_eq!(cluster.request(A, &get("/get?key=k")), "200 0");
        cluster.world.disk(ip_of(A)).heal();
        cluster.wait_for_health(A, "\"status\":\"ok\"");
        assert_eq!(cluster.request(A, &put("k", "2")), "200 OK", "SEED={seed}");
    }
}

#[test]
fn no_clock_bound_is_needed_once_the_wall_clock_has_caught_up() {
    for seed in seeds(4) {
        let cluster = without_a_clock_bound(seed, 2 * SETTLE_TIME);
        cluster.wait_for_health(A, "\"status\":\"clock_skew\"");
        let before = cluster.file(A, "CLOCK");
        cluster.world.run_for(2 * SETTLE_TIME);
        for health in [A; 6].map(|node| cluster.request(node, &get("/health"))) {
            assert!(health.contains("\"status\"") && !health.contains("clock_skew"), "SEED={seed}: {health}");
        }
        assert_eq!(cluster.file(A, "CLOCK"), before, "SEED={seed}");
    }
}

/// After a clean shutdown, no hybrid logical clock may be ahead of the wall clock, or the next writes through other
/// members would lose. After a crash, the node waits for the wall clock instead.
#[test]
fn after_a_stop_or_a_crash_writes_of_other_members_win_at_once() {
    for seed in seeds(16) {
        let cluster = TestCluster::running(seed);
        cluster.world.run_for(Duration::from_millis(300 * (seed / 2)));
        if seed % 2 == 0 {
            cluster.world.stop(ip_of(A));
            cluster.world.run_for(Duration::from_secs(1));
        } else {
            cluster.world.crash(ip_of(A));
        }
        cluster.boot(A);
        for (node, value) in [(A, "1"), (B, "2")] {
            let all = put_with("consistency=all", "k", value);
            while !cluster.request(node, &all).starts_with("200") {
                cluster.world.run_for(Duration::from_millis(20));
            }
        }
        assert_eq!(cluster.request(C, &get("/get?key=k")), "200 2", "SEED={seed}");
    }
}

/// All disks hold versions from a clock that was far ahead. A restarted node must not follow them, just as a running
/// node does not.
#[test]
fn a_restarted_node_does_not_follow_versions_from_the_far_future() {
    for seed in seeds(8) {
        let cluster = TestCluster::running(seed);
        let all = |key, value| put_with("consistency=all", key, value);
        cluster.kill_until_clock_forgotten(B);
        cluster.world.set_skew_ms(ip_of(C), 3_600_000);
        let future_write = all("wild", "1").replace("all", "quorum");
        assert_eq!(cluster.request(C, &future_write), "200 OK", "SEED={seed}");
        cluster.world.set_skew_ms(ip_of(C), 0);
        cluster.boot(B);
        cluster.stop(A);
        cluster.boot(A);
        for (node, value) in [(A, "1"), (B, "2")] {
            while !cluster.request(node, &all("k", value)).starts_with("200") {
                cluster.world.run_for(Duration::from_millis(20));
            }
        }
        assert_eq!(cluster.request(C, &get("/get?key=k")), "200 2", "SEED={seed}");
    }
}

/// A clock is wrong for a while, and the node then restarts. No write through another member may lose because of that.
#[test]
fn a_temporary_clock_jump_has_no_lasting_effect() {
    for seed in seeds(8) {
        let cluster = TestCluster::running(seed);
        let all = |value| put_with("consistency=all", "k", value);
        cluster.world.set_skew_ms(ip_of(A), 3_600_000);
        let refused = cluster.request(A, &all("0"));
        assert!(refused.starts_with("503"), "SEED={seed}: {refused}");
        cluster.wait_for_health(A, "\"status\":\"clock_skew\"");
        cluster.world.set_skew_ms(ip_of(A), 0);
        cluster.wait_for_health(A, "\"status\":\"ok\"");
        cluster.stop(A);
        cluster.boot(A);
        for (node, value) in [(A, "1"), (B, "2")] {
            while !cluster.request(node, &all(value)).starts_with("200") {
                cluster.world.run_for(Duration::from_millis(20));
            }
        }
        assert_eq!(cluster.request(C, &get("/get?key=k")), "200 2", "SEED={seed}");
    }
}

#[test]
#[ignore = "long run"]
fn a_node_with_a_skewed_clock_rejects_writes() {
    for (seed, skew_ms) in [(0, 3_600_000), (1, -3_600_000), (2, 700), (3, -700)] {
        let cluster = TestCluster::running(seed);
        let all = |value: &str| put_with("consistency=all", "k", value);
        assert_eq!(cluster.request(A, &all("1")), "200 OK", "SEED={seed}");
        cluster.world.set_skew_ms(ip_of(A), skew_ms);
        cluster.wait_for_health(A, "\"status\":\"clock_skew\"");
        let refused = cluster.request(A, &all("2"));
        let side = if skew_ms > 0 { "ahead of" } else { "behind" };
        assert!(refused.starts_with("503 this node's clock is "), "{refused}");
        assert!(refused.contains(side), "SEED={seed}: {refused}");
        let json = all("2").replacen("\r\n", "\r\nAccept: application/json\r\n", 1);
        let refused = cluster.request(A, &json);
        assert!(refused.contains("\"error\":\"clock_skew\""), "{refused}");
        assert!(refused.contains("\"outcome\":\"not_applied\""), "{refused}");
        assert!(cluster.logged(A, "it takes no writes from clients"), "SEED={seed}");
        // The node still serves reads, and stores the writes that other nodes coordinate.
        assert_eq!(cluster.request(A, &get("/get?key=k")), "200 1", "SEED={seed}");
        cluster.wait_for_health(B, "\"status\":\"ok\"");
        assert_eq!(cluster.request(B, &all("3")), "200 OK", "SEED={seed}");
        // An earlier, more precise sample of the clock is preferred for five seconds.
        cluster.world.run_for(Duration::from_secs(6));
        assert!(cluster.logged(B, "the clock of peer a:1"), "SEED={seed}");
        assert_eq!(cluster.request(A, &get("/get?key=k")), "200 3", "SEED={seed}");
        cluster.world.set_skew_ms(ip_of(A), 0);
        cluster.wait_for_health(A, "\"status\":\"ok\"");
        assert_eq!(cluster.request(A, &all("4")), "200 OK", "SEED={seed}");
    }
}

#[test]
fn a_corrupt_clock_file_is_refused() {
    let cluster = TestCluster::running(3);
    assert!(cluster.file(A, "CLOCK").starts_with("{\"format\":1,"));
    cluster.stop(A);
    let path = PathBuf::from("/data/CLOCK");
    assert!(cluster.world.disk(ip_of(A)).flip(&path, 20, 1));
    let rt = cluster.world.boot(ip_of(A), 1).remove(0);
    let port = mesh(1).remove(0);
    let node = run_core(rt.clone(), port, cluster.config(A), Box::new(|_| {}), Rc::new(|_: &str| {}));
    let refused = cluster.world.run(&rt, node);
    let text = format!("{refused:?}");
    assert!(text.contains("/data/CLOCK: checksum does not match"), "{text}");
}

/// The hardware clock was in local time, and NTP corrects it a minute later.
#[test]
fn a_node_that_boots_an_hour_ahead_leaves_no_key_that_cannot_be_overwritten() {
    for seed in seeds(6) {
        let cluster = TestCluster::running(seed);
        cluster.world.kill(ip_of(B));
        cluster.world.set_skew_ms(ip_of(B), 3_600_000);
        let announced = cluster.launch(B);
        // The first request that the node receives is a write.
        let response = cluster.request_when_listening(B, &put("k", "early"));
        assert!(response.starts_with("503 this node's clock is 3600.0 s ahead"), "SEED={seed}: {response}");
        assert!(announced.get(), "SEED={seed}");
        cluster.world.run_for(Duration::from_secs(60));
        cluster.world.set_skew_ms(ip_of(B), 0);
        // Nothing that the node has persisted about the wrong time may have a lasting effect.
        cluster.world.crash(ip_of(B));
        cluster.boot(B);
        for (node, value) in [(B, "1"), (A, "2")] {
            let all = put_with("consistency=all", "k", value);
            while !cluster.request(node, &all).starts_with("200") {
                cluster.world.run_for(Duration::from_millis(20));
            }
        }
        assert_eq!(cluster.request(C, &get("/get?key=k")), "200 2", "SEED={seed}");
    }
}

#[test]
#[ignore = "long run"]
fn a_pause_between_two_readings_of_clocks_is_no_skew() {
    let cluster = TestCluster::running(0);
    for readings in 0..40 {
        cluster.world.pause_at_clock_reading(readings, Duration::from_millis(700));
        cluster.world.run_for(Duration::from_secs(2));
        for node in [A, B, C] {
            assert_eq!(cluster.request(node, &put("k", "v")), "200 OK");
            assert!(!cluster.logged(node, "clock"), "{:#?}", cluster.setup(node).log);
        }
    }
    cluster.world.set_skew_ms(ip_of(A), 700);
    cluster.wait_for_health(A, "clock_skew");
    assert!(cluster.logged(A, "clock"));
}
