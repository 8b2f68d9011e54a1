//! Tests of rollback detection: a member that starts on an old snapshot of its data directory serves no requests, even
//! if the membership has not changed since the snapshot.

use std::path::Path;
use std::time::Duration;

use super::super::tests::{get, post};
use super::members_tests::{Files, KEYS};
use super::{A, B, C, SOON, Town, fill, ip_of, put_with};
use crate::base::planted::{self, Bug};
use crate::rt::sim::disk::Fault;

/// A rollback is detected if it undoes at least this much of the member's running time.
const NOTICED_AFTER: Duration = Duration::from_secs(2);

/// Takes a snapshot of C's directory, while C is running or stopped, and then writes the key `late` and kills C.
/// Returns the snapshot, which lacks that key.
fn outrun(town: &Town, is_running: bool) -> Files {
    let all = format!("w={}", town.copies);
    fill(town, A, &all, KEYS);
    town.world.run_for(NOTICED_AFTER);
    let old = match is_running {
        true => town.snapshot(C),
        false => town.copy_of(C),
    };
    if !is_running {
        town.boot(C);
        town.until(A, "\"status\":\"ok\"");
    }
    assert_eq!(town.ask(A, &put_with(&all, "late", "v")), "200 OK");
    town.world.run_for(NOTICED_AFTER);
    town.world.kill(ip_of(C));
    old
}

/// Starts C on the snapshot, and reads from it as soon as its port is open. It reads six times, because any core may
/// respond.
fn first_answers(town: &Town, old: &Files) -> [String; 6] {
    town.put_back(C, old);
    town.launch(C);
    [C; 6].map(|node| town.ask_early(node, &get("/get?key=late&r=1")))
}

#[test]
fn an_old_copy_serves_nobody_until_it_is_replaced() {
    for seed in 0..12 {
        let town = Town::whole(seed);
        if seed % 3 == 0 {
            town.change(A, r#"{"set":{"virtual_nodes":3}}"#);
        }
        let old = outrun(&town, seed % 4 < 2);
        for answer in first_answers(&town, &old) {
            assert!(answer.starts_with("503 "), "SEED={seed}: {answer}");
        }
        assert!(town.logged(C, "has heard this node in a later state"));
        town.world.run_for(SOON);
        town.refuses(C, "old copy");
        assert!(town.ask(A, &get("/get?key=late&r=3")).starts_with("503 "));
        // After this restart no peer remembers the rollback, and only the directory itself records it.
        (A..=C).for_each(|node| town.boot(node));
        town.refuses(C, "old copy");
        town.wipe(C, 201);
        town.boot(C);
        town.change(A, r#"{"replace":{"c:1":"c:1"}}"#);
        (A..=B).for_each(|node| town.world.kill(ip_of(node)));
        town.until(C, "\"status\":\"degraded\"");
        town.has_all(C, "r=1");
        assert_eq!(town.ask(C, &get("/get?key=late&r=1")), "200 v");
    }
}

#[test]
fn an_old_copy_that_serves_is_noticed() {
    let town = Town::whole(0);
    let old = outrun(&town, true);
    planted::plant(Some(Bug::OldCopyServes));
    let answers = first_answers(&town, &old);
    planted::plant(None);
    assert!(answers[0].starts_with("404 "), "{answers:?}");
}

#[test]
fn one_member_that_remembers_is_enough() {
    for seed in 0..8 {
        let town = Town::whole(seed);
        let old = outrun(&town, true);
        town.boot([A, B][seed as usize / 4]);
        for answer in first_answers(&town, &old) {
            assert!(answer.starts_with("503 "), "SEED={seed}: {answer}");
        }
        town.world.run_for(SOON);
        town.refuses(C, "old copy");
    }
}

#[test]
fn an_old_copy_does_not_catch_up_while_it_is_cut_off() {
    for seed in 0..4 {
        let town = Town::whole(seed);
        let old = outrun(&town, true);
        town.boot(B);
        for node in [A, B] {
            town.world.partition(ip_of(node), ip_of(C));
            town.world.partition(ip_of(C), ip_of(node));
        }
        town.restore(C, &old);
        town.world.run_for(SOON);
        town.boot(C);
        town.world.run_for(SOON);
        town.world.kill(ip_of(B));
        town.world.heal();
        town.world.run_for(SOON);
        town.refuses(C, "old copy");
        town.boot(B);
        town.world.run_for(SOON);
        assert!(town.ask(B, &get("/get?key=k1&r=3")).starts_with("503 "));
        let order = post("/cluster", r#"{"set":{"virtual_nodes":3}}"#);
        assert!(!town.ask(C, &order).starts_with("202 "), "SEED={seed}");
    }
}

#[test]
fn an_old_copy_serves_without_its_clock_file_or_where_there_is_no_other_copy() {
    for copies in [3, 1] {
        let mut town = Town::new(1);
        town.copies = copies;
        let town = town.started();
        let old = outrun(&town, true);
        town.restore(C, &old);
        if copies > 1 {
            town.refuses(C, "old copy");
            town.stop(C);
            assert!(town.world.disk(ip_of(C)).remove(Path::new("/data/CLOCK")));
            town.boot(C);
        }
        (A..=C).for_each(|node| town.until(node, "\"status\":\"ok\""));
        town.has_all(C, "r=1");
    }
}

#[test]
fn copies_of_different_moments_are_put_back_together() {
    let town = Town::whole(0);
    fill(&town, A, "w=3", KEYS);
    let copies = [A, B, C].map(|node| {
        town.world.run_for(SOON);
        (node, town.snapshot(node))
    });
    (A..=C).for_each(|node| town.stop(node));
    for (node, copy) in copies.iter().rev() {
        town.restore(*node, copy);
    }
    (A..=C).for_each(|node| town.until(node, "\"status\":\"ok\""));
    town.has_all(A, "r=3");
}

/// If a generation were sent to peers before it was durable, the member's own directory could appear rolled back.
#[test]
fn a_disk_that_refuses_writes_does_not_make_a_directory_old() {
    for seed in 0..4 {
        let town = Town::whole(seed);
        town.world.run_for(SOON);
        let disk = town.world.disk(ip_of(C));
        disk.fail_from(disk.ops() + seed, Fault::Io);
        town.world.run_for(SOON);
        town.world.kill(ip_of(C));
        disk.heal();
        town.boot(C);
        (A..=C).for_each(|node| town.until(node, "\"status\":\"ok\""));
    }
}

/// A process may exit between the rename of `CLOCK` and the sync of its directory.
#[test]
fn a_file_that_was_replaced_but_not_synced_does_not_make_a_directory_old() {
    for seed in 0..8 {
        let town = Town::whole(seed);
        town.world.run_for(NOTICED_AFTER);
        let (disk, path) = (town.world.disk(ip_of(C)), Path::new("/data/CLOCK"));
        while disk.read(path) == disk.read_durable(path) {
            town.world.run_for(Duration::from_micros(50));
        }
        town.world.kill(ip_of(C));
        // While the new process waits for B, it responds to A's pings and writes no newer file.
        town.world.pause(ip_of(B));
        town.launch(C);
        town.ask_early(C, &get("/health"));
        town.world.run_for(Duration::from_millis(1_900));
        town.world.crash(ip_of(C));
        town.world.resume(ip_of(B));
        town.boot(C);
        (A..=C).for_each(|node| town.until(node, "\"status\":\"ok\""));
    }
}
