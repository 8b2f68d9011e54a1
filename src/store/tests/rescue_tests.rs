//! Tests of check and salvage on shards with one wrong byte or one lost page. The corruption is either detected or
//! harmless, and every row that is not reported as lost is salvaged.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;

use super::{Shard, options, world};
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::planted::{Bug, plant};
use crate::base::record::{OwnedEntry, OwnedState};
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::store::format::Owner;
use crate::store::format::compress::Compression;
use crate::store::format::frame::{Header, Log};
use crate::store::format::table::FOOTER_BYTES;
use crate::store::options::Options;
use crate::store::rescue::{Damage, Layout, Lost, Tree, check, salvage};
use crate::store::shared::Shared;
use crate::store::{ReadError, ScanRange, Store};

/// Every key of a shard with its newest entry, including tombstones. Each entry was written in its own WAL group, and
/// its version is that group's sequence number.
type Entries = BTreeMap<Vec<u8>, OwnedEntry>;

/// The files and entries of a shard that was filled and then closed.
struct Filled {
    files: Vec<(PathBuf, Vec<u8>)>,
    entries: Entries,
}

/// Builds a shard with tables in several levels, purged tombstones, and writes that are only in the WAL.
fn filled(seed: u64) -> Filled {
    let mut rng = Rng::with_seed(seed);
    let world = world(seed);
    let rt = world.boot(1, 1).remove(0);
    let entries = world.run(&rt, async {
        let mut shard = Shard::open(&rt, options(), 0).await;
        if seed.is_multiple_of(2) {
            shard.shared.compress_tables(Compression::Lz4);
        }
        let flushed = rng.u64(20..400);
        for group in 1..=flushed + rng.u64(0..20) {
            let key = format!("k{:03}", rng.u8(..150));
            let value = "x".repeat(rng.usize(..200));
            let value = (rng.u8(..4) > 0).then_some(value);
            shard.write(&[(&key, value.as_deref())]).await;
            if group == flushed {
                shard.store.flush().await;
            }
        }
        // Wait for the compactions to finish, because they purge tombstones.
        rt.sleep(Duration::from_secs(1)).await;
        let entries = entries(&shard).await;
        shard.store.close().await;
        entries.expect("nothing is damaged yet")
    });
    let disk = world.disk(1);
    let files = disk.files().into_iter();
    let files = files.filter(|(_, bytes)| *bytes > 0);
    let files = files.map(|(path, _)| (path.clone(), disk.read(&path).expect("it is listed")));
    Filled {
        files: files.collect(),
        entries,
    }
}

async fn entries(shard: &Shard) -> Result<Entries, ReadError> {
    let mut range = ScanRange {
        dead: true,
        ..ScanRange::default()
    };
    let mut found = Entries::new();
    loop {
        let page = shard.store.scan(&range, 100, 1 << 20).await?;
        let rows = page.rows.iter();
        found.extend(rows.map(|row| (row.key.to_vec(), row.entry.to_owned())));
        match page.resume {
            Some(after) => range.after = Some(after),
            None => return Ok(found),
        }
    }
}

impl Filled {
    /// Copies the shard into a new simulated world.
    fn copy(&self, seed: u64) -> World {
        let world = World::new(seed);
        for (path, bytes) in &self.files {
            world.disk(1).write(path, bytes);
        }
        world
    }

    /// Copies the shard into a new simulated world, and corrupts one file. Also returns a description of the location.
    fn damaged(&self, harm: Harm, rng: &mut Rng) -> (World, String) {
        let world = self.copy(rng.u64(..));
        let (path, bytes) = rng.choice(&self.files).expect("a shard has files");
        // Most pages of a log are blank and are never read, so prefer a page that is in use.
        let pages = (0..).zip(bytes.chunks(DISK_PAGE_BYTES));
        let used = pages.filter(|(_, page)| page.iter().any(|byte| *byte != 0));
        let used = rng.choice(used.collect::<Vec<_>>());
        let (page, used) = used.unwrap_or((0, &bytes[..bytes.len().min(DISK_PAGE_BYTES)]));
        let page = page * DISK_PAGE_BYTES;
        if harm == Harm::Page {
            let mut bytes = bytes.clone();
            bytes[page..page + used.len()].fill(if rng.bool() { 0 } else { 0xff });
            world.disk(1).write(path, &bytes);
            return (world, format!("{} from {page}", path.display()));
        }
        let at = match rng.u8(..8) {
            0 => rng.usize(..bytes.len()),
            1..4 => page + rng.usize(..used.len().min(80)),
            _ => page + rng.usize(..used.len()),
        };
        let mask = rng.u8(1..);
        assert!(world.disk(1).flip(path, at as u64, mask));
        (world, format!("{} at {at}, mask {mask}", path.display()))
    }
}

/// The kind of corruption that is injected into a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    /// One byte is wrong.
    Byte,
    /// A page is lost, as when a disk replaces a sector.
    Page,
}

fn tree() -> Tree {
    let options = options();
    Tree {
        dir: options.dir,
        below: PathBuf::new(),
        owner: Owner {
            node: options.node_uuid,
            shard: options.shard,
        },
    }
}

/// Returns the options of the salvaged shard, which is in another directory and belongs to another node.
fn other() -> Options {
    Options {
        dir: "/salvaged".into(),
        node_uuid: 8,
        ..options()
    }
}

async fn checked(rt: &Rt) -> Vec<Damage> {
    let mut found = Vec::new();
    let seen = check(rt, &tree(), &mut |damage| found.push(damage)).await;
    seen.expect("nothing is refused");
    found
}

async fn salvaged(rt: &Rt) -> Vec<Damage> {
    let mut found = Vec::new();
    let to = Tree {
        dir: other().dir,
        below: PathBuf::new(),
        owner: Owner { node: 8, shard: 0 },
    };
    let layout = Layout {
        keys_per_block_max: 4,
        bloom: 10,
    };
    let kept = salvage(rt, &tree(), &to, layout, &mut |damage| found.push(damage)).await;
    kept.expect("there is room");
    found
}

async fn opened(rt: &Rt, options: Options) -> Result<Entries, ReadError> {
    // The long grace period keeps compactions from purging tombstones during the scan.
    let options = Options {
        gc_grace: Duration::from_secs(u64::MAX),
        ..options
    };
    let shard = Shard::open(rt, options, 1 << 20).await;
    entries(&shard).await
}

/// Returns true if `lost` can explain why `key`, which should have `entry`, has a different entry or none.
fn names(lost: &Lost, key: &[u8], entry: Option<&OwnedEntry>) -> bool {
    match lost {
        Lost::Nothing => false,
        Lost::Entries { keys, .. } => keys.holds(key),
        Lost::Writes(writes) => entry.is_some_and(|entry| {
            let group = entry.version.hlc;
            writes.first <= group && writes.last.is_none_or(|last| group <= last)
        }),
        Lost::Deletions(keys) => {
            keys.holds(key) && entry.is_none_or(|entry| entry.state == OwnedState::Deleted)
        }
    }
}

/// Describes the first key that differs although no reported damage covers it.
fn unnamed(wanted: &Entries, found: &Entries, damages: &[Damage]) -> Option<String> {
    let keys: BTreeSet<&Vec<u8>> = wanted.keys().chain(found.keys()).collect();
    let mut wrong = keys.into_iter().filter(|key| {
        let entry = wanted.get(*key);
        let named = damages.iter().any(|it| names(&it.lost, key, entry));
        found.get(*key) != entry && !named
    });
    wrong.next().map(|key| {
        let (wanted, found) = (wanted.get(key), found.get(key));
        format!(
            "{}: {found:?}, not {wanted:?}; {damages:?}",
            key.escape_ascii()
        )
    })
}

/// Corrupts each of `shards` shards `damages_each` times, and describes the first key that is lost without being
/// reported.
fn first_unnamed(harm: Harm, shards: u64, damages_each: u32) -> Option<String> {
    let mut rng = Rng::with_seed(1);
    let (mut harmless, mut lossless) = (0, 0);
    for seed in 0..shards {
        let filled = filled(seed);
        let world = filled.copy(seed);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            assert_eq!(salvaged(&rt).await, []);
            let found = opened(&rt, other()).await.expect("it is new");
            assert_eq!(unnamed(&filled.entries, &found, &[]), None, "SEED={seed}");
        });
        for _ in 0..damages_each {
            let (world, place) = filled.damaged(harm, &mut rng);
            let rt = world.boot(1, 1).remove(0);
            let wrong = world.run(&rt, async {
                let damages = salvaged(&rt).await;
                let checked = checked(&rt).await;
                assert_eq!(
                    checked.is_empty(),
                    damages.is_empty(),
                    "SEED={seed} {place}"
                );
                if damages.is_empty() {
                    harmless += 1;
                    match opened(&rt, options()).await {
                        Ok(found) => assert!(found == filled.entries, "SEED={seed} {place}"),
                        Err(error) => return Some(format!("no damage was found, but {error}")),
                    }
                }
                lossless += u32::from(damages.iter().all(|it| it.lost == Lost::Nothing));
                let found = opened(&rt, other()).await;
                unnamed(&filled.entries, &found.expect("it is new"), &damages)
            });
            if let Some(wrong) = wrong {
                return Some(format!("SEED={seed} {place}: {wrong}"));
            }
        }
    }
    let all = shards as u32 * damages_each;
    assert!(harmless < all / 3 * 2, "{harmless} of {all}");
    assert!(lossless > harmless && lossless < all, "{lossless} of {all}");
    None
}

#[test]
fn one_wrong_byte_is_found_or_harmless_and_what_is_not_named_as_lost_is_salvaged() {
    assert_eq!(first_unnamed(Harm::Byte, 20, 50), None);
}

#[test]
fn a_lost_page_takes_nothing_with_it_that_is_not_named() {
    assert_eq!(first_unnamed(Harm::Page, 10, 30), None);
}

#[test]
fn what_the_node_knew_to_be_lost_is_named_too() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = Shard::open(&rt, options(), 0).await;
        for n in 0..40 {
            shard.write(&[(&format!("k{n:03}"), Some("value"))]).await;
        }
        // This scan reads the memtable, so no block enters the cache.
        let wanted = entries(&shard).await.expect("nothing is damaged yet");
        shard.store.flush().await;
        let files = world.disk(1).files();
        let is_table = |path: &PathBuf| path.extension().is_some_and(|it| it == "sst");
        let table = files.iter().find(|(path, _)| is_table(path));
        assert!(
            world
                .disk(1)
                .flip(&table.expect("it was flushed").0, 200, 1)
        );
        assert!(entries(&shard).await.is_err());
        // Wait until the table has been replaced by a scrubbed copy and a gap.
        rt.sleep(Duration::from_secs(30)).await;
        shard.store.close().await;
        let damages = salvaged(&rt).await;
        assert!(
            matches!(
                &damages[..],
                [Damage {
                    lost: Lost::Entries { .. },
                    ..
                }]
            ),
            "{damages:?}"
        );
        assert_eq!(checked(&rt).await, damages);
        let found = opened(&rt, other()).await.expect("it is new");
        assert!((1..5).contains(&(wanted.len() - found.len())));
        assert_eq!(unnamed(&wanted, &found, &damages), None);
    });
}

#[test]
fn files_of_a_later_version_are_no_damage() {
    let filled = filled(1);
    let mut kinds = BTreeSet::new();
    for (path, bytes) in &filled.files {
        let manifest = Header::decode(Log::Manifest, tree().owner, bytes);
        let header = manifest.or_else(|_| Header::decode(Log::Wal, tree().owner, bytes));
        let mut later = bytes.clone();
        if let Ok(header) = header {
            later[..DISK_PAGE_BYTES].fill(0);
            header.encode_as(99, &mut later);
        } else if path.extension().is_some_and(|it| it == "sst") {
            let (_, footer) = later.split_at_mut(bytes.len() - FOOTER_BYTES);
            footer[8] = 99;
            let crc = crc32fast::hash(&footer[..FOOTER_BYTES - 4]);
            footer[FOOTER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        } else {
            continue;
        }
        kinds.insert(path.extension());
        let world = filled.copy(1);
        world.disk(1).write(path, &later);
        let rt = world.boot(1, 1).remove(0);
        let checked = world.run(&rt, async { check(&rt, &tree(), &mut |_| {}).await });
        let refused = checked.expect_err("the format is unknown");
        assert!(refused.to_string().contains("newer version"), "{refused}");
        // A shard with such a file must not be reset as corrupt either.
        let rt = world.boot(1, 1).remove(0);
        let shared = Shared::new(&rt, 0, Rc::new(|_: &str| {}));
        let opened = world.run(&rt, Store::open_again(&rt, options(), &shared));
        let closed = opened.map(drop).expect_err("the format is unknown");
        assert!(closed.why.contains("newer version"), "{}", closed.why);
        assert_eq!(closed.sign, None);
    }
    assert_eq!(kinds.len(), 3, "manifest, log and tables");
}

#[test]
fn a_loss_that_is_not_named_is_noticed() {
    plant(Some(Bug::LossUnnamed));
    let wrong = first_unnamed(Harm::Byte, 20, 50);
    plant(None);
    assert!(wrong.is_some());
}
