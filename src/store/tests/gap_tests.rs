//! Tests of corrupt blocks. Each loses only its own rows, and reads of those rows fail instead of returning wrong data.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use fastrand::Rng;

use super::{LONG, Shard, options, world};
use crate::base::hash::KeyHash;
use crate::base::planted::{self, Bug};
use crate::base::record::{Entry, OwnedState, Row, State};
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::store::format::ASIDE_SUFFIX;
use crate::store::format::Corrupt;
use crate::store::format::edit::TableMeta;
use crate::store::{ReadError, ScanRange};

/// A wait that exceeds the delays before a corrupt table is scrubbed.
const MENDED: Duration = Duration::from_secs(30);

/// The reference model: the last version and value that was written for each key.
type Truth = BTreeMap<String, (Version, Option<String>)>;

fn files(world: &World, extension: &str) -> Vec<(PathBuf, u64)> {
    let mut files = world.disk(1).files();
    files.retain(|(path, _)| path.extension().is_some_and(|of| of == extension));
    files
}

async fn put(shard: &mut Shard, truth: &mut Truth, rng: &mut Rng) {
    let key = format!("k{:02}", rng.u8(..60));
    let value = (rng.u8(..5) > 0).then(|| format!("{} {}", shard.hlc, "x".repeat(100)));
    shard.write(&[(&key, value.as_deref())]).await;
    let hlc = shard.hlc;
    truth.insert(key, (Version { hlc, origin: 0 }, value));
}

async fn read(shard: &Shard, key: &str) -> Result<Option<String>, ReadError> {
    let hash = KeyHash::of(key.as_bytes());
    let found = shard.store.get_from_disk(key.as_bytes(), hash).await?;
    Ok(match found.map(|entry| entry.state) {
        None | Some(OwnedState::Deleted) => None,
        Some(OwnedState::Live { value, .. }) => {
            Some(String::from_utf8(value.into()).expect("text"))
        }
    })
}

/// Reads every key, and asserts that each successful read matches the model. Returns the number of unreadable keys.
async fn check(shard: &Shard, truth: &Truth, when: &str) -> usize {
    let mut unreadable = 0;
    for (key, (_, value)) in truth {
        match read(shard, key).await {
            Ok(found) => assert_eq!(found, *value, "{when}: {key}"),
            Err(_) => unreadable += 1,
        }
    }
    unreadable
}

/// The injected bug ignores a gap, which turns a lost row into "not found".
#[test]
fn a_forgotten_gap_is_noticed() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = Shard::open(&rt, options(), 0).await;
        shard.write(&[("a", Some("1"))]).await;
        shard.store.flush().await;
        assert!(world.disk(1).flip(&files(&world, "sst")[0].0, 20, 1));
        assert!(read(&shard, "a").await.is_err());
        rt.sleep(MENDED).await;
        assert!(read(&shard, "a").await.is_err());
        planted::plant(Some(Bug::GapForgotten));
        let forgotten = read(&shard, "a").await;
        planted::plant(None);
        assert_eq!(forgotten.expect("an answer"), None);
    });
}

/// Scans all keys, and skips the ranges that are unreadable.
async fn walk(shard: &Shard) -> Vec<String> {
    let mut range = ScanRange {
        apart: true,
        ..ScanRange::default()
    };
    let mut keys = Vec::new();
    loop {
        range.after = match shard.store.scan(&range, 5, 1 << 20).await {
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
async fn refill(shard: &mut Shard, truth: &Truth, gap: &TableMeta) {
    for (key, (version, value)) in truth {
        if gap.smallest[..] <= *key.as_bytes() && *key.as_bytes() <= gap.largest[..] {
            let state = match value {
                Some(value) => State::Live {
                    value: value.as_bytes(),
                    text: true,
                },
                None => State::Deleted,
            };
            let entry = Entry {
                version: *version,
                state,
            };
            let key = key.as_bytes();
            let ticket = version.hlc;
            while shard.store.write(&[Row { key, entry }], ticket).is_err() {
                shard.store.flush().await;
            }
            shard.in_flight += 1;
        }
    }
    shard.settle(0).await;
    shard.store.close_gap(gap.id).await.expect("it closes");
}

async fn reopen(rt: &Rt, shard: Shard) -> Shard {
    shard.store.close().await;
    Shard::open(rt, options(), shard.hlc).await
}

#[test]
fn a_damaged_block_costs_its_own_rows_until_others_have_sent_them() {
    let mut most = 0;
    for seed in 0..12 {
        let world = world(seed);
        let rt = world.boot(1, 1).remove(0);
        let mut rng = Rng::with_seed(seed);
        world.run(&rt, async {
            let mut truth = Truth::new();
            let mut shard = Shard::open(&rt, options(), 0).await;
            for _ in 0..rng.u32(50..400) {
                put(&mut shard, &mut truth, &mut rng).await;
            }
            shard.store.flush().await;
            for _ in 0..rng.u32(1..3) {
                let tables = files(&world, "sst");
                let (path, bytes) = &tables[rng.usize(..tables.len())];
                // Data blocks come first, and are most of the file.
                world
                    .disk(1)
                    .flip(path, rng.u64(..bytes / 4), 1 << rng.u8(..8));
            }
            let when = format!("SEED={seed}");
            check(&shard, &truth, &when).await;
            for _ in 0..rng.u32(..200) {
                put(&mut shard, &mut truth, &mut rng).await;
            }
            rt.sleep(MENDED).await;
            most = most.max(check(&shard, &truth, &when).await);
            let mut shard = reopen(&rt, shard).await;
            let unreadable = check(&shard, &truth, &when).await;
            let gaps = shard.store.gaps();
            assert!(unreadable == 0 || !gaps.is_empty(), "{when}");
            assert_eq!(
                files(&world, &ASIDE_SUFFIX[1..]).is_empty(),
                gaps.is_empty()
            );
            let walked = walk(&shard).await;
            let live = truth.iter().filter(|(_, (_, value))| value.is_some());
            for (key, _) in live.clone() {
                let key_bytes = key.as_bytes();
                let lost = |gap: &TableMeta| {
                    &gap.smallest[..] <= key_bytes && key_bytes <= &gap.largest[..]
                };
                assert!(
                    walked.contains(key) || gaps.iter().any(lost),
                    "{when}: {key}"
                );
            }
            for gap in &gaps {
                refill(&mut shard, &truth, gap).await;
            }
            assert_eq!(check(&shard, &truth, &when).await, 0, "{when}");
            let shard = reopen(&rt, shard).await;
            assert_eq!(check(&shard, &truth, &when).await, 0, "{when}");
            assert_eq!(walk(&shard).await.len(), live.count(), "{when}");
            assert!(files(&world, &ASIDE_SUFFIX[1..]).is_empty(), "{when}");
        });
    }
    assert!((1..=16).contains(&most), "{most} of 60 keys");
}

/// Otherwise this replica would never report itself as intact, and a corrupt replica would wait for that forever.
#[test]
fn a_suspicion_that_nobody_reports_is_looked_into() {
    let world = world(3623);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = Shard::open(&rt, options(), 0).await;
        shard.write(&[("a", Some("1"))]).await;
        shard.store.flush().await;
        rt.sleep(LONG).await;
        shard.store.levels().level(0)[0].damaged_at(b"a", Corrupt("injected"));
        assert!(shard.store.vouch().is_err());
        rt.sleep(LONG).await;
        assert!(shard.store.vouch().is_ok());
    });
}
