//! Tests of wall clocks that are skewed, that jump, or that were wrong before a restart.

use super::*;
use crate::rt::sim::disk::Fault;

/// With N=1, a coordinator stores few of the writes to which it assigns versions, so only `CLOCK` bounds the versions
/// that it has assigned.
#[test]
fn stamps_go_on_above_all_before_when_the_wall_clock_is_set_back() {
    for seed in 0..24 {
        let mut town = Town::new(seed);
        town.copies = 1;
        let town = town.started();
        town.world.run_for(Duration::from_millis(700 * seed));
        assert_eq!(town.ask(A, &put("k", "0")), "200 OK", "SEED={seed}");
        for round in 1..4 {
            if seed % 2 == 0 {
                town.world.crash(ip_of(A));
            } else {
                town.stop(A);
            }
            // Set back all clocks, because a node whose clock alone is set back rejects writes.
            for node in [A, B, C] {
                town.world.set_skew_ms(ip_of(node), -3_600_000 * round);
            }
            town.boot(A);
            for other in ["b:1", "c:1"] {
                town.until(A, &format!("{{\"name\":\"{other}\",\"state\":\"up\"}}"));
            }
            let value = round.to_string();
            assert_eq!(town.ask(A, &put("k", &value)), "200 OK", "SEED={seed}");
            for node in [A, B, C] {
                let got = town.ask(node, &get("/get?key=k"));
                assert_eq!(got, format!("200 {value}"), "SEED={seed} round {round}");
            }
        }
    }
}

/// Restarts A with all wall clocks set back by `back`, on a disk that fails the write of the first clock bound.
fn without_a_ceiling(seed: u64, back: Duration) -> Town {
    let town = Town::whole(seed);
    assert_eq!(town.ask(A, &put_with("w=3", "k", "0")), "200 OK");
    town.world.crash(ip_of(A));
    for node in [A, B, C] {
        town.world
            .set_skew_ms(ip_of(node), -(back.as_millis() as i64));
    }
    // The first clock bound is written only after the peers have responded.
    for node in [B, C] {
        town.world.partition(ip_of(A), ip_of(node));
    }
    town.launch(A);
    town.world.run_for(Duration::from_secs(1));
    let disk = town.world.disk(ip_of(A));
    disk.fail_from(disk.ops(), Fault::Io);
    town.world.heal();
    town.world.run_for(SOON);
    town
}

/// Otherwise the next start would begin at the same clock bound, and assign the same versions to other writes.
#[test]
fn clocks_that_began_ahead_stamp_nothing_that_the_disk_does_not_bound() {
    for seed in 0..4 {
        let town = without_a_ceiling(seed, Duration::from_secs(3600));
        // Repeat the request, because any core may respond.
        for answer in [A; 6].map(|node| town.ask(node, &put("k", "1"))) {
            assert!(
                answer.starts_with("503 ") && answer.contains("refuses the file CLOCK"),
                "SEED={seed}: {answer}"
            );
        }
        assert_eq!(town.ask(A, &get("/get?key=k")), "200 0");
        town.world.disk(ip_of(A)).heal();
        town.until(A, "\"status\":\"ok\"");
        assert_eq!(town.ask(A, &put("k", "2")), "200 OK", "SEED={seed}");
    }
}

#[test]
fn clocks_that_began_ahead_need_no_ceiling_once_the_wall_clock_has_caught_up() {
    for seed in 0..4 {
        let town = without_a_ceiling(seed, 2 * SOON);
        town.until(A, "\"status\":\"clock_skew\"");
        let before = town.file(A, "CLOCK");
        town.world.run_for(2 * SOON);
        for health in [A; 6].map(|node| town.ask(node, &get("/health"))) {
            assert!(
                health.contains("\"status\"") && !health.contains("clock_skew"),
                "SEED={seed}: {health}"
            );
        }
        assert_eq!(town.file(A, "CLOCK"), before, "SEED={seed}");
    }
}

/// After a clean shutdown, no hybrid logical clock may be ahead of the wall clock, or the next writes through other
/// members would lose. After a crash, the node waits for the wall clock instead.
#[test]
fn after_a_stop_or_a_crash_writes_of_other_members_win_at_once() {
    for seed in 0..16 {
        let town = Town::whole(seed);
        town.world.run_for(Duration::from_millis(300 * (seed / 2)));
        if seed % 2 == 0 {
            town.world.stop(ip_of(A));
            town.world.run_for(Duration::from_secs(1));
        } else {
            town.world.crash(ip_of(A));
        }
        town.boot(A);
        for (node, value) in [(A, "1"), (B, "2")] {
            let all = put_with("consistency=all", "k", value);
            while !town.ask(node, &all).starts_with("200") {
                town.world.run_for(Duration::from_millis(20));
            }
        }
        assert_eq!(town.ask(C, &get("/get?key=k")), "200 2", "SEED={seed}");
    }
}

/// All disks hold versions from a clock that was far ahead. A restarted node must not follow them, just as a running
/// node does not.
#[test]
fn a_restart_does_not_follow_a_clock_gone_wild() {
    for seed in 0..8 {
        let town = Town::whole(seed);
        let all = |key, value| put_with("consistency=all", key, value);
        town.hide(B);
        town.world.set_skew_ms(ip_of(C), 3_600_000);
        let wild = all("wild", "1").replace("all", "quorum");
        assert_eq!(town.ask(C, &wild), "200 OK", "SEED={seed}");
        town.world.set_skew_ms(ip_of(C), 0);
        town.boot(B);
        town.stop(A);
        town.boot(A);
        for (node, value) in [(A, "1"), (B, "2")] {
            while !town.ask(node, &all("k", value)).starts_with("200") {
                town.world.run_for(Duration::from_millis(20));
            }
        }
        assert_eq!(town.ask(C, &get("/get?key=k")), "200 2", "SEED={seed}");
    }
}

/// A clock is wrong for a while, and the node then restarts. No write through another member may lose because of that.
#[test]
fn a_clock_that_leaps_and_comes_back_leaves_nothing_behind() {
    for seed in 0..8 {
        let town = Town::whole(seed);
        let all = |value| put_with("consistency=all", "k", value);
        town.world.set_skew_ms(ip_of(A), 3_600_000);
        let refused = town.ask(A, &all("0"));
        assert!(refused.starts_with("503"), "SEED={seed}: {refused}");
        town.until(A, "\"status\":\"clock_skew\"");
        town.world.set_skew_ms(ip_of(A), 0);
        town.until(A, "\"status\":\"ok\"");
        town.stop(A);
        town.boot(A);
        for (node, value) in [(A, "1"), (B, "2")] {
            while !town.ask(node, &all(value)).starts_with("200") {
                town.world.run_for(Duration::from_millis(20));
            }
        }
        assert_eq!(town.ask(C, &get("/get?key=k")), "200 2", "SEED={seed}");
    }
}

#[test]
fn a_node_whose_clock_is_far_from_the_others_takes_no_writes() {
    for (seed, skew_ms) in [(0, 3_600_000), (1, -3_600_000), (2, 700), (3, -700)] {
        let town = Town::whole(seed);
        let all = |value: &str| put_with("consistency=all", "k", value);
        assert_eq!(town.ask(A, &all("1")), "200 OK", "SEED={seed}");
        town.world.set_skew_ms(ip_of(A), skew_ms);
        town.until(A, "\"status\":\"clock_skew\"");
        let refused = town.ask(A, &all("2"));
        let side = if skew_ms > 0 { "ahead of" } else { "behind" };
        assert!(
            refused.starts_with("503 this node's clock is "),
            "{refused}"
        );
        assert!(refused.contains(side), "SEED={seed}: {refused}");
        let json = all("2").replacen("\r\n", "\r\nAccept: application/json\r\n", 1);
        let refused = town.ask(A, &json);
        assert!(refused.contains("\"error\":\"clock_skew\""), "{refused}");
        assert!(refused.contains("\"outcome\":\"not_applied\""), "{refused}");
        assert!(
            town.logged(A, "it takes no writes from clients"),
            "SEED={seed}"
        );
        // The node still serves reads, and stores the writes that other nodes coordinate.
        assert_eq!(town.ask(A, &get("/get?key=k")), "200 1", "SEED={seed}");
        town.until(B, "\"status\":\"ok\"");
        assert_eq!(town.ask(B, &all("3")), "200 OK", "SEED={seed}");
        // An earlier, more precise sample of the clock is preferred for five seconds.
        town.world.run_for(Duration::from_secs(6));
        assert!(town.logged(B, "the clock of peer a:1"), "SEED={seed}");
        assert_eq!(town.ask(A, &get("/get?key=k")), "200 3", "SEED={seed}");
        town.world.set_skew_ms(ip_of(A), 0);
        town.until(A, "\"status\":\"ok\"");
        assert_eq!(town.ask(A, &all("4")), "200 OK", "SEED={seed}");
    }
}

#[test]
fn a_clock_file_that_makes_no_sense_is_refused() {
    let town = Town::whole(3);
    assert!(town.file(A, "CLOCK").starts_with("{\"format\":1,"));
    town.stop(A);
    let path = PathBuf::from("/data/CLOCK");
    assert!(town.world.disk(ip_of(A)).flip(&path, 20, 1));
    let (rt, port) = (town.world.boot(ip_of(A), 1).remove(0), mesh(1).remove(0));
    let node = run(
        rt.clone(),
        port,
        town.config(A),
        Box::new(|_| {}),
        Rc::new(|_: &str| {}),
    );
    let refused = town.world.run(&rt, node);
    let text = format!("{refused:?}");
    assert!(
        text.contains("/data/CLOCK: checksum does not match"),
        "{text}"
    );
}

/// The hardware clock was in local time, and NTP corrects it a minute later.
#[test]
fn a_node_that_boots_an_hour_ahead_leaves_no_key_that_cannot_be_overwritten() {
    for seed in 0..6 {
        let town = Town::whole(seed);
        town.world.kill(ip_of(B));
        town.world.set_skew_ms(ip_of(B), 3_600_000);
        let announced = town.launch(B);
        // The first request that the node receives is a write.
        let answer = town.ask_early(B, &put("k", "early"));
        assert!(
            answer.starts_with("503 this node's clock is 3600.0 s ahead"),
            "SEED={seed}: {answer}"
        );
        assert!(announced.get(), "SEED={seed}");
        town.world.run_for(Duration::from_secs(60));
        town.world.set_skew_ms(ip_of(B), 0);
        // Nothing that the node has persisted about the wrong time may have a lasting effect.
        town.world.crash(ip_of(B));
        town.boot(B);
        for (node, value) in [(B, "1"), (A, "2")] {
            let all = put_with("consistency=all", "k", value);
            while !town.ask(node, &all).starts_with("200") {
                town.world.run_for(Duration::from_millis(20));
            }
        }
        assert_eq!(town.ask(C, &get("/get?key=k")), "200 2", "SEED={seed}");
    }
}
