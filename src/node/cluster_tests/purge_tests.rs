//! Tests that tombstones are purged only when every replica has them, and that a data directory which has missed purged
//! tombstones does not serve.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use super::super::tests::{get, post};
use super::copies_tests::{own, sees, write};
use super::members_tests::Files;
use super::{A, B, C, SOON, Town, fill, ip_of, put_with};
use crate::base::planted::{self, PurgeBug};

const GRACE: Duration = Duration::from_secs(60);
const DELETED_KEYS: usize = 20;
const NOT_FOUND: &str = "404 Not Found\n";

/// Starts three members with a short `GC_GRACE` and frequent anti-entropy. All of them hold the keys `gone0`, `gone1`
/// and so on.
fn cluster(seed: u64) -> Town {
    let mut town = Town::new(seed);
    (town.on_disk, town.gc_grace) = (true, Some(GRACE));
    town.repair_every = Some(Duration::from_secs(2));
    let town = town.started();
    for at in 0..DELETED_KEYS {
        write(&town, A, (&format!("gone{at}"), Some("old")), 3);
    }
    town
}

/// Deletes half of the keys, and overwrites the others with a value that expires.
fn delete_keys(town: &Town) {
    for at in 0..DELETED_KEYS {
        let key = format!("gone{at}");
        match at % 2 {
            0 => write(town, A, (&key, None), 2),
            _ => assert_eq!(town.ask(A, &put_with("w=2&ttl=1s", &key, "new")), "200 OK"),
        }
    }
}

/// Waits for longer than `GC_GRACE`, and then writes until compactions have processed every tombstone.
fn outlast_grace(town: &Town) {
    town.world.run_for(GRACE + SOON);
    compact(town);
    town.world.run_for(SOON);
}

/// Overwrites a few keys on both sides of the deleted ones, often enough for every shard to compact.
fn compact(town: &Town) {
    let value = "v".repeat(200);
    for at in 0..240 {
        let key = format!("{}{}", ["a", "z"][at % 2], at % 24);
        write(town, A, (&key, Some(&value)), 2);
    }
}

fn keys_found(town: &Town, node: u16) -> usize {
    let answers = (0..DELETED_KEYS).map(|at| own(town, node, &format!("gone{at}")));
    let found = answers.filter(|answer| answer != NOT_FOUND);
    let check = |answer: &String| assert_eq!(answer, "200 old", "{}", town.seed());
    found.inspect(check).count()
}

fn warning(town: &Town, node: u16) -> Value {
    let answer = town.ask(node, &get("/health"));
    let health: Value = serde_json::from_str(&answer[4..]).expect("JSON");
    health["purge_warning"].clone()
}

/// Deletes the keys while C is down for longer than `GC_GRACE`, and then restarts C.
fn delete_in_absence(town: &Town) {
    town.world.kill(ip_of(C));
    sees(town, A, C, "down");
    delete_keys(town);
    outlast_grace(town);
    (A..=B).for_each(|node| town.boot(node));
    outlast_grace(town);
    town.boot(C);
    town.world.run_for(2 * SOON);
}

#[test]
fn a_member_that_was_away_for_longer_than_the_grace_brings_no_key_back() {
    for seed in 0..2 {
        let town = cluster(seed);
        delete_in_absence(&town);
        (A..=C).for_each(|node| assert_eq!(keys_found(&town, node), 0, "SEED={seed}"));
        outlast_grace(&town);
        for node in A..=C {
            assert_eq!(town.metric(node, "tombstones"), 0, "SEED={seed}");
            assert_eq!(keys_found(&town, node), 0, "SEED={seed}");
            assert_eq!(warning(&town, node), Value::Null, "SEED={seed}");
        }
    }
}

#[test]
fn purging_by_age_alone_brings_keys_back() {
    planted::plant_purge_bug(Some(PurgeBug::ByAgeAlone));
    let town = cluster(0);
    delete_in_absence(&town);
    planted::plant_purge_bug(None);
    assert_eq!(keys_found(&town, A), DELETED_KEYS);
}

#[test]
fn tombstones_that_all_had_are_purged_after_a_restart_while_a_member_is_down() {
    let town = cluster(1);
    delete_keys(&town);
    town.world.run_for(SOON);
    town.world.kill(ip_of(C));
    compact(&town);
    assert!(town.metric(A, "tombstones") > 0);
    (A..=B).for_each(|node| town.boot(node));
    outlast_grace(&town);
    assert_eq!(town.metric(A, "tombstones"), 0);
    town.boot(C);
    town.world.run_for(SOON);
    (A..=C).for_each(|node| assert_eq!(keys_found(&town, node), 0));
}

#[test]
fn a_member_that_is_down_is_named_until_it_is_removed() {
    let town = cluster(0);
    town.world.run_for(SOON);
    town.world.kill(ip_of(C));
    let killed_ms = town.client.wall_ms();
    delete_keys(&town);
    outlast_grace(&town);
    assert_eq!(town.metric(A, "tombstones"), DELETED_KEYS as u64);
    let held = warning(&town, A);
    assert_eq!(held["reason"], "member_down");
    assert_eq!(held["members"], json!(["c:1"]));
    let since_ms = held["since_ms"].as_u64().expect("a time");
    assert!(
        (killed_ms - 20_000..killed_ms).contains(&since_ms),
        "{held}"
    );
    let message = held["message"].as_str().expect("a sentence");
    assert!(message.contains("kvstore cluster remove -lost c:1"));
    assert!(town.metric(A, "purge_held_seconds") > GRACE.as_secs());
    town.change(A, r#"{"remove":["c:1"],"lost":["c:1"]}"#);
    outlast_grace(&town);
    assert_eq!(warning(&town, A), Value::Null);
    assert_eq!(town.metric(A, "tombstones"), 0);
}

/// Returns true if A's purge watermarks advance while C can read none of its tables.
fn advances_without_readable_tables() -> bool {
    let town = cluster(0);
    fill(&town, A, "w=3", 100);
    town.world.run_for(SOON);
    let disk = town.world.disk(ip_of(C));
    disk.rot_reads("/sst/", 1);
    town.world.run_for(2 * SOON);
    let before = town.file(A, "PURGE");
    town.world.run_for(2 * GRACE);
    let advances = town.file(A, "PURGE") != before;
    assert!(advances || warning(&town, A)["reason"] == "repair_incomplete");
    advances
}

#[test]
fn a_pass_that_skips_unreadable_rows_does_not_count() {
    assert!(!advances_without_readable_tables());
    planted::plant_purge_bug(Some(PurgeBug::PartialPassCounts));
    let advances = advances_without_readable_tables();
    planted::plant_purge_bug(None);
    assert!(advances);
}

/// Restarts A and B, so that neither remembers a later state of C, and then starts C on the snapshot.
fn restore_c(town: &Town, copy: &Files) {
    (A..=C).for_each(|node| town.stop(node));
    (A..=B).for_each(|node| town.boot(node));
    town.restore(C, copy);
    town.world.run_for(SOON);
}

/// Returns a snapshot of C's directory that still has the keys. All members have since deleted them and purged the
/// tombstones.
fn outdated_copy(town: &Town) -> Files {
    town.world.run_for(SOON);
    let copy = town.snapshot(C);
    delete_keys(town);
    outlast_grace(town);
    copy
}

#[test]
fn a_copy_from_before_the_purge_neither_serves_nor_sends_until_it_is_replaced() {
    for seed in 0..2 {
        let town = cluster(seed);
        let mut copy = outdated_copy(&town);
        if seed == 1 {
            // Simulate a snapshot from an earlier release, which has no `PURGE` file.
            copy.retain(|(path, _)| !path.ends_with("PURGE"));
        }
        restore_c(&town, &copy);
        assert!(town.logged(C, "has purged tombstones up to"), "SEED={seed}");
        town.refuses(C, "then kvstore cluster replace c:1");
        assert_eq!(keys_found(&town, A), 0, "SEED={seed}");
        (A..=B).for_each(|node| town.stop(node));
        town.boot(C);
        town.refuses(C, "old copy");
        (A..=B).for_each(|node| town.boot(node));
        town.wipe(C, 201);
        town.boot(C);
        town.change(A, r#"{"replace":{"c:1":"c:1"}}"#);
        town.boot(C);
        town.until(C, "\"status\":\"ok\"");
        assert_eq!(keys_found(&town, C), 0, "SEED={seed}");
    }
}

#[test]
fn a_copy_from_before_the_purge_that_serves_brings_keys_back() {
    let town = cluster(0);
    let copy = outdated_copy(&town);
    planted::plant_purge_bug(Some(PurgeBug::OutdatedServes));
    restore_c(&town, &copy);
    planted::plant_purge_bug(None);
    assert_eq!(keys_found(&town, A), DELETED_KEYS);
}

#[test]
fn an_outdated_copy_serves_once_its_file_is_removed() {
    let town = cluster(0);
    restore_c(&town, &outdated_copy(&town));
    town.stop(C);
    assert!(town.world.disk(ip_of(C)).remove(Path::new("/data/PURGE")));
    town.boot(C);
    town.until(C, "\"status\":\"ok\"");
    assert_eq!(keys_found(&town, C), DELETED_KEYS);
}

#[test]
fn a_copy_younger_than_the_grace_serves_and_is_repaired() {
    let mut town = cluster(0);
    town.gc_grace = Some(10 * GRACE);
    (A..=C).for_each(|node| town.boot(node));
    town.world.run_for(11 * GRACE);
    let copy = town.snapshot(C);
    delete_keys(&town);
    town.world.run_for(SOON);
    restore_c(&town, &copy);
    town.until(C, "\"status\":\"ok\"");
    (A..=C).for_each(|node| assert_eq!(keys_found(&town, node), 0));
}

#[test]
fn a_member_without_anti_entropy_makes_all_purge_by_age_and_warn() {
    let mut town = cluster(0);
    town.repair_every = None;
    town.boot(B);
    delete_keys(&town);
    outlast_grace(&town);
    for node in A..=C {
        assert_eq!(warning(&town, node)["reason"], "repair_disabled");
        assert!(town.logged(node, "REPAIR_INTERVAL is 0s on b:1"));
        assert_eq!(town.metric(node, "purge_by_age"), 1);
        assert_eq!(town.metric(node, "tombstones"), 0);
    }
}

#[test]
fn deleting_frees_a_full_disk_while_a_member_is_down() {
    let mut town = Town::new(0);
    (town.gc_grace, town.repair_every) = (Some(GRACE), Some(Duration::from_secs(2)));
    for node in A..=C {
        town.world.disk(ip_of(node)).set_capacity(48 << 20);
    }
    let town = town.started();
    let value = "v".repeat(256 << 10);
    let put = |at: usize, w: &str| town.ask(A, &put_with(w, &format!("large{at}"), &value));
    let stored = (0..).take_while(|at| put(*at, "w=3") == "200 OK").count();
    town.world.kill(ip_of(C));
    sees(&town, A, C, "down");
    let mut answers = (stored..).map(|at| (at, put(at, "w=2")));
    let (written, answer) = answers.find(|it| it.1 != "200 OK").expect("endless");
    assert!(answer.starts_with("507 "), "{answer}");
    town.world.run_for(GRACE + SOON);
    for at in 0..=written {
        let delete = post(&format!("/delete?key=large{at}&w=2"), "");
        assert_eq!(town.ask(A, &delete), "200 Deleted");
    }
    town.world.run_for(2 * SOON);
    assert_eq!(warning(&town, A)["reason"], "member_down");
    (0..stored / 4).for_each(|at| assert_eq!(put(at, "w=2"), "200 OK", "{at} of {stored}"));
}
