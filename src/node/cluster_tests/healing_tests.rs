//! Tests of hinted handoff and repair when hints are outdated or unreadable, or when tables have corrupt blocks.

use super::copies_tests::{own, sees, write};
use super::*;
use crate::base::planted::{self, Bug};

const KEYS: usize = 300;

/// Flips a bit near the start of each shard's largest table under the directory `below` of a node.
pub(super) fn damage_tables(town: &Town, node: u16, below: &str) {
    let disk = town.world.disk(ip_of(node));
    let mut tables = disk.files();
    tables.retain(|(path, _)| path.starts_with(below) && path.to_string_lossy().contains("/sst/"));
    tables.sort_by_key(|(_, bytes)| *bytes);
    for shard in 0..town.setup(node).shards.get() {
        let own = format!("/{shard:04}/");
        let of = |table: &&(PathBuf, u64)| table.0.to_string_lossy().contains(&own);
        let (path, _) = tables.iter().rev().find(of).expect("a table");
        assert!(disk.flip(path, 100, 1), "{}", town.seed());
    }
}

/// Flips a bit near the start of each table that begins with this key.
fn damage_table_of(town: &Town, node: u16, key: &str) {
    let disk = town.world.disk(ip_of(node));
    let begins = |path: &PathBuf| {
        let bytes = disk.read_durable(path).unwrap_or_default();
        let start = &bytes[..bytes.len().min(100)];
        start
            .windows(key.len())
            .any(|found| found == key.as_bytes())
    };
    let mut tables: Vec<PathBuf> = disk.files().into_iter().map(|(path, _)| path).collect();
    tables.retain(|path| path.to_string_lossy().contains("/sst/") && begins(path));
    assert!(!tables.is_empty(), "{}", town.seed());
    for path in &tables {
        assert!(disk.flip(path, 100, 1), "{}", town.seed());
    }
}

/// B misses a write, for which a hint is stored, and then a deletion, which only marks the slice dirty. By the time
/// that B is accepted with its new disk, the tombstone has been purged everywhere.
#[test]
fn an_old_hint_brings_no_deleted_key_back() {
    for seed in 0..3 {
        let mut town = Town::new(seed);
        town.on_disk = true;
        let town = town.started();
        town.world.kill(ip_of(B));
        sees(&town, A, B, "down");
        write(&town, A, ("gone", Some("v")), 2);
        assert_eq!(town.metric(A, "hints_kept"), 1, "SEED={seed}");
        town.wipe(B, 201);
        town.boot(B);
        sees(&town, A, B, "mismatch");
        write(&town, A, ("gone", None), 2);
        // Advance the clocks by two hours, twice `GC_GRACE`. The following writes cause compactions that purge the
        // tombstone.
        for node in [A, B, C] {
            town.world.set_skew_ms(ip_of(node), 7_200_000);
        }
        town.world.run_for(SOON);
        fill(&town, A, "w=2", 1200);
        town.world.run_for(SOON);
        for node in [A, C] {
            town.boot_accepting(node, B);
        }
        town.until(B, "\"status\":\"ok\"");
        town.world.run_for(3 * SOON);
        assert_eq!(town.metric(A, "hint_bytes"), 0, "SEED={seed}");
        for node in [A, B, C] {
            assert_eq!(own(&town, node, "gone"), "404 Not Found\n", "SEED={seed}");
        }
        let before = town.metric(A, "dirty_slices");
        assert_eq!(before, 0, "SEED={seed}");
        town.world.kill(ip_of(A));
        town.world.kill(ip_of(C));
        town.until(B, "\"status\":\"degraded\"");
        assert!(own(&town, B, "k7").starts_with("200 v"), "SEED={seed}");
    }
}

/// If N is less than the number of members, a node may coordinate writes of which it is not a replica. Its hints are
/// then its only record of them.
#[test]
fn a_node_without_a_copy_keeps_hints_however_long_a_member_is_away() {
    let mut town = Town::new(1);
    town.copies = 2;
    let town = town.started();
    for node in [B, C] {
        town.world.kill(ip_of(node));
        sees(&town, A, node, "down");
    }
    town.world.run_for(Duration::from_secs(4 * 3600));
    town.boot(C);
    sees(&town, A, C, "up");
    for at in 0..60 {
        write(&town, A, (&format!("key{at}"), Some("v")), 1);
    }
    town.boot(B);
    for node in [A, B, C] {
        town.until(node, "\"status\":\"ok\"");
    }
    town.world.run_for(2 * SOON);
    for node in [A, C] {
        town.world.kill(ip_of(node));
        sees(&town, B, node, "down");
    }
    let got: Vec<String> = (0..60)
        .map(|at| own(&town, B, &format!("key{at}")))
        .collect();
    let found = got.iter().filter(|got| *got == "200 v").count();
    let missing = got.iter().filter(|got| got.starts_with("404 ")).count();
    assert!(found > 20 && missing == 0, "{found} {missing}: {got:#?}");
}

/// The rows after a corrupt block are still sent, and the receiving replica does not count as complete.
#[test]
fn a_damaged_block_does_not_end_a_hand_off() {
    for seed in 0..4 {
        let mut town = Town::new(seed);
        (town.members, town.copies, town.on_disk) = (2, 2, true);
        town.setup(A).shards.set(1);
        town.wipe(A, 100);
        (A..=B).for_each(|node| town.boot(node));
        (A..=B).for_each(|node| town.until(node, "\"status\":\"ok\""));
        let value = "v".repeat(300);
        for at in 0..KEYS {
            write(&town, A, (&format!("key{at:03}"), Some(&value)), 2);
        }
        town.world.run_for(SOON);
        town.stop(A);
        damage_table_of(&town, A, "key000");
        town.wipe(B, 201);
        town.boot_accepting(A, B);
        town.boot(B);
        town.until(A, "\"status\":\"ok\"");
        town.world.run_for(5 * SOON);
        assert!(town.metric(A, "dirty_slices") > 0, "SEED={seed}");
        assert!(town.logged(A, "damaged at byte"), "SEED={seed}");
        town.world.kill(ip_of(A));
        town.until(B, "\"status\":\"degraded\"");
        let got: Vec<String> = (0..KEYS)
            .map(|at| own(&town, B, &format!("key{at:03}")))
            .collect();
        let found = got.iter().filter(|got| got.starts_with("200 ")).count();
        assert!(found < KEYS, "SEED={seed}: nothing was damaged");
        assert!(got[KEYS - 1].starts_with("200 "), "SEED={seed}: {found}");
        let refused = got.iter().filter(|got| got.starts_with("503 ")).count();
        assert_eq!(found + refused, KEYS, "SEED={seed}: none is \"not found\"");
    }
}

/// If hints are corrupt, their target member is sent all its rows. This holds whether the corruption is detected while
/// serving or at startup, and even if the node crashes right afterwards.
#[test]
fn damaged_hints_are_replaced_by_whole_slices() {
    const KEYS: usize = 60;
    let value = "v".repeat(100_000);
    for seed in 0..8 {
        let town = Town::new(seed);
        town.setup(A).shards.set(1);
        town.wipe(A, 100);
        let town = town.started();
        town.world.widen_sockets();
        town.world.kill(ip_of(B));
        sees(&town, A, B, "down");
        // Write enough hints to cause a flush to a table.
        for at in 0..KEYS {
            write(&town, A, (&format!("key{at}"), Some(&value)), 2);
        }
        town.world.run_for(SOON);
        let restarts = seed % 2 == 0;
        if restarts {
            town.stop(A);
        }
        damage_tables(&town, A, "/data/hints");
        if restarts {
            town.boot(A);
        }
        town.boot(B);
        let told = "hints cannot be read";
        for _ in 0..10_000 {
            if town.logged(A, told) {
                break;
            }
            town.world.run_for(Duration::from_millis(1));
        }
        assert!(town.logged(A, told), "SEED={seed}");
        if seed % 4 > 1 {
            town.world.run_for(Duration::from_millis(2 * seed));
            town.world.crash(ip_of(A));
            town.boot(A);
        }
        for node in [A, B, C] {
            town.until(node, "\"status\":\"ok\"");
        }
        let waiting = || town.metric(A, "hint_bytes") + town.metric(A, "dirty_slices");
        for _ in 0..60 {
            if waiting() == 0 {
                break;
            }
            town.world.run_for(SOON);
        }
        assert_eq!(waiting(), 0, "SEED={seed}");
        for node in [A, C] {
            town.world.kill(ip_of(node));
            sees(&town, B, node, "down");
        }
        for at in 0..KEYS {
            let got = own(&town, B, &format!("key{at}"));
            assert!(got.starts_with("200 v"), "SEED={seed} key{at}: {got:.40}");
        }
    }
}

/// An anti-entropy pass that omits one of the replicas counts as incomplete.
#[test]
fn a_comparison_that_leaves_out_a_member_is_counted_apart() {
    let mut town = Town::new(1);
    town.repair_every = Some(Duration::from_secs(5));
    let town = town.started();
    town.world.run_for(SOON);
    town.world.kill(ip_of(C));
    sees(&town, A, C, "down");
    town.world.run_for(SOON);
    let passes = || ["repair_passes", "repair_passes_cut"].map(|name| town.metric(A, name));
    let before = passes();
    town.world.run_for(SOON);
    let after = passes();
    assert!(before[0] > 0, "{before:?}");
    assert!(
        after[0] == before[0] && after[1] > before[1],
        "{before:?} {after:?}"
    );
}

/// A flipped bit in a table loses nothing permanently. The other replicas send the block's rows, including tombstones.
#[test]
fn what_a_damaged_block_held_comes_from_the_others() {
    for seed in 0..4 {
        let town = damaged_and_healed(seed);
        assert_eq!(town.metric(A, "gaps"), 0, "SEED={seed}");
        assert!(town.metric(A, "rows_refilled") > 0, "SEED={seed}");
        assert_eq!(misread(&town), 0, "SEED={seed}");
    }
}

/// With R = 2, the other replicas take over from the corrupt one, and no row is missing.
#[test]
fn a_scan_leaves_damage_to_the_other_replicas() {
    for seed in 0..4 {
        let mut town = Town::new(seed);
        town.on_disk = true;
        let town = town.started();
        for at in 0..KEYS {
            let value = "v".repeat(300);
            write(&town, A, (&format!("key{at:03}"), Some(&value)), 3);
        }
        town.stop(A);
        damage_tables(&town, A, "/data/shards");
        town.boot(A);
        town.until(A, "\"status\":\"ok\"");
        let scan = town.ask(A, &get("/scan?r=2"));
        let rows = scan.matches("\"key").count();
        assert!(scan.starts_with("200 {"), "SEED={seed}: {scan}");
        assert_eq!(rows, KEYS, "SEED={seed}");
        town.world.run_for(SOON);
        let met = town.metric(A, "rows_refilled");
        assert!(met > 0, "SEED={seed}: the scan has met no damage");
    }
}

#[test]
fn a_gap_that_is_closed_too_early_is_noticed() {
    planted::plant(Some(Bug::GapClosedEarly));
    let noticed = (0..4).any(|seed| misread(&damaged_and_healed(seed)) > 0);
    planted::plant(None);
    assert!(noticed);
}

/// Corrupts tables of A, while each of the other two nodes has missed some of the writes, and lets A repair them.
/// Returns the cluster with only A running.
fn damaged_and_healed(seed: u64) -> Town {
    let mut town = Town::new(seed);
    town.on_disk = true;
    let town = town.started();
    for (absent, keys) in [(C, 0..KEYS / 2), (B, KEYS / 2..KEYS)] {
        town.stop(absent);
        for at in keys {
            let value = (!at.is_multiple_of(7)).then(|| "v".repeat(300));
            write(&town, A, (&format!("key{at:03}"), value.as_deref()), 2);
        }
        town.stop(A);
        town.lose_hints(A);
        town.boot(A);
        town.boot(absent);
        town.until(A, "\"status\":\"ok\"");
    }
    damage_tables(&town, A, "/data/shards");
    town.stop(A);
    town.boot(A);
    town.until(A, "\"status\":\"ok\"");
    // Scans detect the corruption and, unlike gets, do not repair other replicas.
    for _ in 0..4 {
        town.ask(A, &get("/scan?r=1"));
        town.world.run_for(SOON);
    }
    town.stop(B);
    town.stop(C);
    town
}

/// Returns the number of keys that A, running alone, reads wrongly or cannot read.
fn misread(town: &Town) -> usize {
    let is_wrong = |at: &usize| {
        let got = town.ask(A, &get(&format!("/get?r=1&key=key{at:03}")));
        let expected = if at.is_multiple_of(7) { "404 " } else { "200 " };
        !got.starts_with(expected)
    };
    (0..KEYS).filter(is_wrong).count()
}
