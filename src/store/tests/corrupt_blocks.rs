//! Tests of corrupt blocks. Each loses only its own rows, and reads of those rows fail instead of returning wrong data.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use fastrand::Rng;

use super::{LONG_WAIT, TestShard, options, world};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::hash::KeyHash;
use crate::base::record::{Entry, OwnedState, Row, State};
use crate::base::scan::ScanRange;
use crate::base::test_size::sized;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::store::ReadError;
use crate::store::format::edit::TableMeta;
use crate::store::format::{Corrupt, DAMAGED_SUFFIX};

/// A wait that exceeds the delays before a corrupt table is scrubbed.
const SCRUB_WAIT: Duration = Duration::from_secs(30);

/// The reference model: the last version and value that was written for each key.
type Model = BTreeMap<String, (Version, Option<String>)>;

fn files(world: &World, extension: &str) -> Vec<(PathBuf, u64)> {
    let mut files = world.disk(1).files();
    files.retain(|(path, _)| path.extension().is_some_and(|of| of == extension));
    files
}

async fn put(shard: &mut TestShard, model: &mut Model, rng: &mut Rng) {
    let key = format!("k{:02}", rng.u8(..60));
    let value = (rng.u8(..5) > 0).then(|| format!("{} {}", shard.hlc, "x".repeat(100)));
    shard.write(&[(&key, value.as_deref())]).await;
    let hlc = shard.hlc;
    model.insert(key, (Version { hlc, origin: 0 }, value));
}

async fn read(shard: &TestShard, key: &str) -> Result<Option<String>, ReadError> {
    let hash = KeyHash::of(key.as_bytes());
    let found = shard.store.get_from_disk(key.as_bytes(), hash).await?;
    Ok(match found.map(|entry| entry.state) {
        None | Some(OwnedState::Deleted) => None,
        Some(OwnedState::Live { value, .. }) => Some(String::from_utf8(value.into()).expect("text")),
    })
}

/// Reads every key, and asserts that each successful read matches the model. Returns the number of unreadable keys.
async fn check(shard: &TestShard, model: &Model, context: &str) -> usize {
    let mut unreadable = 0;
    for (key, (_, value)) in model {
        match read(shard, key).await {
            Ok(found) => assert_eq!(found, *value, "{context}: {key}"),
            Err(_) => unreadable += 1,
        }
    }
    unreadable
}

/// The injected bug ignores a gap, which turns a lost row into "not found".
#[test]
fn injected_bug_of_a_forgotten_gap_is_detected() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        shard.write(&[("a", Some("1"))]).await;
        shard.store.flush().await;
        assert!(world.disk(1).flip(&files(&world, "sst")[0].0, 20, 1));
        assert!(read(&shard, "a").await.is_err());
        rt.sleep(SCRUB_WAIT).await;
        assert!(read(&shard, "a").await.is_err());
        bugs::inject(Some(Bug::GapForgotten));
        let forgotten = read(&shard, "a").await;
        bugs::inject(None);
        assert_eq!(forgotten.expect("an answer"), None);
    });
}

/// Scans all keys, and skips the ranges that are unreadable.
async fn scan_past_gaps(shard: &TestShard) -> Vec<String> {
    let mut range = ScanRange { is_background: true, ..ScanRange::default() };
    let mut keys = Vec::new();
    loop {
        range.after = match shard.store.scan_page(&range, 5, 1 << 20).await {
            Ok(page) => {
                let found = page.rows.iter().map(|row| row.key.to_vec());
                keys.extend(found.map(|key| String::from_utf8(key).expect("text")));
                page.resume
            }
            Err(error) => Some(error.upto.expect("the scan can skip the corrupt range")),
        };
        if range.after.is_none() {
            return keys;
        }
    }
}

/// Writes the rows of a gap from the model, as another replica would send them, and closes the gap.
async fn repair_gap(shard: &mut TestShard, model: &Model, gap: &TableMeta) {
    for (key, (version, value)) in model {
        if gap.smallest[..] <= *key.as_bytes() && *key.as_bytes() <= gap.largest[..] {
            let state = match value {
                Some(value) => State::Live { value: value.as_bytes(), text: true },
                None => State::Deleted,
            };
            let entry = Entry { version: *version, state };
            let key = key.as_bytes();
            let ticket = version.hlc;
            while shard.store.write(&[Row { key, entry }], ticket).is_err() {
                shard.store.flush().await;
            }
            shard.in_flight += 1;
        }
    }
    shard.wait_for_writes(0).await;
    shard.store.close_gap(gap.id).await.expect("it closes");
}

async fn reopen(rt: &Rt, shard: TestShard) -> TestShard {
    shard.store.close().await;
    TestShard::open(rt, options(), shard.hlc).await
}

#[test]
fn a_corrupt_block_loses_only_its_own_rows_until_they_are_repaired() {
    let mut unreadable_max = 0;
    for seed in 0..sized(4, 12) {
        let world = world(seed);
        let rt = world.boot(1, 1).remove(0);
        let mut rng = Rng::with_seed(seed);
        world.run(&rt, async {
            let mut model = Model::new();
            let mut shard = TestShard::open(&rt, options(), 0).await;
            for _ in 0..rng.u32(50..400) {
                put(&mut shard, &mut model, &mut rng).await;
            }
            shard.store.flush().await;
            for _ in 0..rng.u32(1..3) {
                let tables = files(&world, "sst");
                let (path, bytes) = &tables[rng.usize(..tables.len())];
                // Data blocks come first, and are most of the file.
                world.disk(1).flip(path, rng.u64(..bytes / 4), 1 << rng.u8(..8));
            }
            let context = format!("SEED={seed}");
            check(&shard, &model, &context).await;
            for _ in 0..rng.u32(..200) {
                put(&mut shard, &mut model, &mut rng).await;
            }
            rt.sleep(SCRUB_WAIT).await;
            unreadable_max = unreadable_max.max(check(&shard, &model, &context).await);
            let mut shard = reopen(&rt, shard).await;
            let unreadable = check(&shard, &model, &context).await;
            let gaps = shard.store.gaps();
            assert!(unreadable == 0 || !gaps.is_empty(), "{context}");
            assert_eq!(files(&world, &DAMAGED_SUFFIX[1..]).is_empty(), gaps.is_empty());
            let scanned = scan_past_gaps(&shard).await;
            let live = model.iter().filter(|(_, (_, value))| value.is_some());
            for (key, _) in live.clone() {
                let key_bytes = key.as_bytes();
                let lost = |gap: &TableMeta| &gap.smallest[..] <= key_bytes && key_bytes <= &gap.largest[..];
                assert!(scanned.contains(key) || gaps.iter().any(lost), "{context}: {key}");
            }
            for gap in &gaps {
                repair_gap(&mut shard, &model, gap).await;
            }
            assert_eq!(check(&shard, &model, &context).await, 0, "{context}");
            let shard = reopen(&rt, shard).await;
            assert_eq!(check(&shard, &model, &context).await, 0, "{context}");
            assert_eq!(scan_past_gaps(&shard).await.len(), live.count(), "{context}");
            assert!(files(&world, &DAMAGED_SUFFIX[1..]).is_empty(), "{context}");
        });
    }
    assert!((1..=16).contains(&unreadable_max), "{unreadable_max} of 60 keys");
}

/// Otherwise this replica would never report itself as intact, and a corrupt replica would wait for that forever.
#[test]
fn a_suspect_table_is_scrubbed_even_if_no_read_reports_it() {
    let world = world(3623);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        shard.write(&[("a", Some("1"))]).await;
        shard.store.flush().await;
        rt.sleep(LONG_WAIT).await;
        shard.store.levels().level(0)[0].damaged_at(b"a", Corrupt("injected"));
        assert!(shard.store.ensure_intact().is_err());
        rt.sleep(LONG_WAIT).await;
        assert!(shard.store.ensure_intact().is_ok());
    });
}

#[test]
fn a_table_that_the_disk_refuses_to_read_is_given_up_only_if_other_replicas_have_its_rows() {
    for has_other_replicas in [false, true] {
        let world = world(1);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let mut shard = TestShard::open(&rt, options(), 0).await;
            shard.shared.set_has_other_replicas(has_other_replicas);
            shard.write(&[("a", Some("1"))]).await;
            shard.store.flush().await;
            world.disk(1).refuse_reads(&files(&world, "sst")[0].0);
            assert!(read(&shard, "a").await.is_err());
            rt.sleep(Duration::from_secs(600)).await;
            assert_eq!(shard.store.has_gaps(), has_other_replicas);
            assert_eq!(shard.store.stats().gaps, 1);

            world.disk(1).heal();
            rt.sleep(Duration::from_secs(120)).await;
            if !has_other_replicas {
                assert_eq!(read(&shard, "a").await.expect("an answer").as_deref(), Some("1"));
                assert!(shard.store.ensure_intact().is_ok());
                assert_eq!(shard.store.stats().gaps, 0);
            }
        });
    }
}

#[test]
fn a_lack_of_descriptors_memory_or_rights_is_not_taken_for_damage() {
    for kind in [ErrorKind::ResourceBusy, ErrorKind::OutOfMemory, ErrorKind::PermissionDenied] {
        for has_other_replicas in [false, true] {
            let world = world(1);
            let rt = world.boot(1, 1).remove(0);
            world.run(&rt, async {
                let mut shard = TestShard::open(&rt, options(), 0).await;
                shard.shared.set_has_other_replicas(has_other_replicas);
                shard.write(&[("a", Some("1"))]).await;
                shard.store.flush().await;
                world.disk(1).fail_reads(&files(&world, "sst")[0].0, kind);
                assert!(read(&shard, "a").await.is_err());
                rt.sleep(Duration::from_secs(600)).await;
                assert_eq!(shard.store.stats().gaps, 0, "{kind}");
                world.disk(1).heal();
                assert_eq!(read(&shard, "a").await.expect("an answer").as_deref(), Some("1"));
            });
        }
    }
}

#[test]
fn a_table_that_becomes_readable_between_the_confirming_reads_is_kept() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        shard.shared.set_has_other_replicas(true);
        shard.write(&[("a", Some("1"))]).await;
        shard.store.flush().await;
        let disk = world.disk(1);
        disk.refuse_reads(&files(&world, "sst")[0].0);
        assert!(read(&shard, "a").await.is_err());
        // The first scrub after a minute would give the block up.
        rt.sleep(Duration::from_secs(61)).await;
        let ops = disk.ops();
        while disk.ops() == ops {
            rt.sleep(Duration::from_millis(10)).await;
        }
        rt.sleep(Duration::from_millis(150)).await;
        disk.heal();
        rt.sleep(Duration::from_secs(120)).await;
        assert!(shard.store.ensure_intact().is_ok());
        assert_eq!(read(&shard, "a").await.expect("an answer").as_deref(), Some("1"));
    });
}
