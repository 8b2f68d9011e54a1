//! Tests of members with a corrupt shard. The other replicas serve its keys and, if they are intact themselves, rebuild
//! it.

use super::copies_tests::{own, sees, write};
use super::*;
use crate::base::hash::KeyHash;
use crate::base::planted::{self, Bug};

const KEYS: usize = 60;
/// The shard that the tests corrupt.
const SHARD: u16 = 1;

fn key(at: usize) -> String {
    format!("key{at:03}")
}

fn is_in_shard(key: &str) -> bool {
    KeyHash::of(key.as_bytes()).shard(SHARDS) == SHARD
}

/// Returns the paths and lengths of the shard's files whose paths contain `part`.
fn files(town: &Town, node: u16, part: &str) -> Vec<(PathBuf, u64)> {
    let mut files = town.world.disk(ip_of(node)).files();
    let dir = format!("/data/shards/{SHARD:04}/");
    files.retain(|(path, _)| {
        let path = path.to_string_lossy();
        path.starts_with(&dir) && path.contains(part)
    });
    files
}

/// Flips a bit in files that the shard needs in order to open. The node must have been shut down cleanly.
fn damage(town: &Town, node: u16, part: &str) {
    let disk = town.world.disk(ip_of(node));
    let files = files(town, node, part);
    assert!(!files.is_empty(), "{}: no {part}", town.seed());
    for (path, bytes) in files {
        // Corrupt the last byte of a table's footer, the name in `CURRENT`, or the first group after a log header.
        let at = match part {
            ".sst" => bytes - 1,
            "CURRENT" => 3,
            _ => 4096 + 40,
        };
        assert!(disk.flip(&path, at, 1), "{}: {path:?}", town.seed());
    }
}

/// Returns a cluster of three nodes with data, in which A is stopped.
fn filled(seed: u64) -> Town {
    let mut town = Town::new(seed);
    (town.on_disk, town.quorum) = (true, 2);
    let town = town.started();
    let value = "v".repeat(300);
    for at in 0..KEYS {
        write(&town, A, (&key(at), Some(&value)), 3);
    }
    town.stop(A);
    town
}

/// Whichever file is corrupt, the member starts, clients always get correct responses from it, and it eventually has
/// all rows again.
#[test]
fn a_shard_that_does_not_open_is_filled_by_the_others() {
    for (seed, part) in (0..).zip(["MANIFEST", ".wal", ".sst", "CURRENT"]) {
        let town = filled(seed);
        damage(&town, A, part);
        town.boot(A);
        assert!(town.logged(A, "shard 1 is closed and"), "{part}");
        town.until(A, "\"status\":\"degraded\"");
        assert_eq!(town.metric(A, "shards_closed"), 1, "{part}");
        let reads = || {
            for at in 0..KEYS {
                let got = town.ask(A, &get(&format!("/get?r=1&key={}", key(at))));
                assert!(got.starts_with("200 "), "{part} {at}: {got}");
                let none = town.ask(A, &get(&format!("/get?r=1&key=none{at}")));
                assert!(none.starts_with("404 "), "{part} {at}: {none}");
            }
            for node in [A, B] {
                let rows = town.ask(node, &get("/scan?r=1"));
                assert_eq!(rows.matches("key").count(), KEYS, "{part} {node}: {rows}");
            }
        };
        reads();
        let new = (0..)
            .map(|at| format!("new{at}"))
            .find(|key| is_in_shard(key));
        let new = new.expect("there is one");
        write(&town, A, (&new, Some("v")), 2);
        let aside = format!("/data/shards/{SHARD:04}.damaged/");
        let kept = || {
            let files = town.world.disk(ip_of(A)).files().into_iter();
            files.filter(|(path, _)| path.starts_with(&aside)).count()
        };
        while kept() == 0 {
            town.world.run_for(Duration::from_millis(10));
        }
        write(&town, A, (&new, None), 2);
        reads();
        town.until(A, "\"status\":\"ok\"");
        assert!(town.logged(A, "is kept as shards/0001.damaged"), "{part}");
        assert!(kept() > 3, "{part}");
        for node in [B, C] {
            town.world.kill(ip_of(node));
            sees(&town, A, node, "down");
        }
        for at in 0..KEYS {
            let got = own(&town, A, &key(at));
            assert!(got.starts_with("200 v"), "{part} {at}: {got}");
        }
        assert!(own(&town, A, &new).starts_with("404 "), "{part}");
    }
}

/// One of the replicas that must rebuild the shard has a corrupt block itself, which is detected before or during the
/// rebuild.
#[test]
fn damage_to_a_second_copy_is_no_dead_end() {
    for late in [false, true] {
        let town = filled(5);
        damage(&town, A, "MANIFEST");
        let flip = || {
            let disk = town.world.disk(ip_of(B));
            for (table, _) in files(&town, B, ".sst") {
                assert!(disk.flip(&table, 100, 1));
            }
        };
        if !late {
            flip();
            town.ask(B, &get("/scan?r=1"));
        }
        town.boot(A);
        while late && !town.logged(A, "is kept as") {
            town.world.run_for(Duration::from_millis(1));
        }
        if late {
            flip();
        }
        town.world.run_for(10 * SOON);
        for node in [A, B] {
            town.until(node, "\"status\":\"ok\"");
            assert!(town.metric(node, "rows_refilled") > 0, "{late} {node}");
        }
        town.world.kill(ip_of(C));
        for at in 0..KEYS {
            let got = town.ask(B, &get(&format!("/get?key={}", key(at))));
            assert!(got.starts_with("200 v"), "{late} {at}: {got}");
        }
    }
}

/// Scans avoid a corrupt replica for a while, unless they need it.
#[test]
fn a_scan_of_all_copies_works_as_soon_as_the_damaged_one_is_mended() {
    let town = filled(5);
    let disk = town.world.disk(ip_of(A));
    assert!(disk.flip(&files(&town, A, ".sst")[0].0, 100, 1));
    town.boot(A);
    sees(&town, B, A, "up");
    // Repeat the scan, because any core may respond.
    let scans = |node| [node; 6].map(|node| town.ask(node, &get("/scan?r=3")));
    for refused in scans(A) {
        assert!(refused.starts_with("500 "), "{refused}");
    }
    for refused in scans(B) {
        assert_eq!(
            refused,
            "503 too few replicas can be read: 2 of the 3 needed\n"
        );
    }
    town.world.run_for(SOON);
    for rows in [A, B].map(scans).concat() {
        assert_eq!(rows.matches("key").count(), KEYS, "{rows}");
    }
}

#[test]
fn scans_that_can_do_without_a_damaged_copy_leave_it_alone_for_a_while() {
    let town = filled(5);
    let disk = town.world.disk(ip_of(A));
    assert!(disk.flip(&files(&town, A, ".sst")[0].0, 100, 1));
    town.boot(A);
    town.until(A, "\"status\":\"ok\"");
    let blocks_read = || {
        let before = town.metric(A, "cache_misses");
        // Repeat the scan, because any core may respond.
        for rows in [A; 6].map(|node| town.ask(node, &get("/scan?r=1"))) {
            assert_eq!(rows.matches("key").count(), KEYS, "{rows}");
        }
        town.metric(A, "cache_misses") - before
    };
    assert!(blocks_read() > 0);
    town.world.run_for(SOON);
    assert_eq!(blocks_read(), 0);
    town.world.run_for(SOON);
    assert!(blocks_read() > 0);
}

/// Corrupts the same bit on all three nodes. Returns how many of them have reset the shard after a while.
fn emptied(seed: u64) -> usize {
    let town = filled(seed);
    town.stop(B);
    town.stop(C);
    for node in [A, B, C] {
        damage(&town, node, "MANIFEST");
        town.launch(node);
    }
    town.world.run_for(6 * SOON);
    let aside = format!("/data/shards/{SHARD:04}.damaged/");
    let is_emptied = |node: &u16| {
        let files = town.world.disk(ip_of(*node)).files();
        files.iter().any(|(path, _)| path.starts_with(&aside))
    };
    let count = [A, B, C].iter().filter(|node| is_emptied(node)).count();
    for at in (0..KEYS).filter(|_| count == 0) {
        let got = town.ask(A, &get(&format!("/get?r=1&key={}", key(at))));
        let expected = if is_in_shard(&key(at)) {
            "503 "
        } else {
            "200 "
        };
        assert!(got.starts_with(expected), "SEED={seed} {at}: {got}");
        let is_blamed = got.contains("shards/0001/MANIFEST-");
        assert_eq!(is_blamed, is_in_shard(&key(at)), "{got}");
    }
    count
}

#[test]
fn a_fault_of_all_members_empties_none() {
    assert_eq!(emptied(1), 0);
}

#[test]
fn a_member_that_is_emptied_without_asking_is_noticed() {
    planted::plant(Some(Bug::EmptiedUnasked));
    let emptied = emptied(1);
    planted::plant(None);
    assert!(emptied > 0);
}
