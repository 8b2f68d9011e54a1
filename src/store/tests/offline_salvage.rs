//! Tests of check and salvage on shards with one wrong byte or one lost page. The corruption is either detected or
//! harmless, and every row that is not reported as lost is salvaged.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;

use super::compression::compressed_tables;
use super::{TestShard, options, shared_config, world};
use crate::base::bugs::{Bug, inject};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::record::{OwnedEntry, OwnedState};
use crate::base::scan::ScanRange;
use crate::base::test_size::sized;
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::store::format::Owner;
use crate::store::format::compress::Compression;
use crate::store::format::frame::{Header, Log};
use crate::store::format::row_format::RowFormat;
use crate::store::format::table::FOOTER_BYTES;
use crate::store::offline::{Damage, Layout, Lost, ShardFiles, check, salvage_shard};
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};
use crate::store::{ReadError, Store};

/// Every key of a shard with its newest entry, including tombstones. Each entry was written in its own WAL group, and
/// its version is that group's sequence number.
type Entries = BTreeMap<Vec<u8>, OwnedEntry>;

/// The files and entries of a shard that was filled and then closed.
struct FilledShard {
    files: Vec<(PathBuf, Vec<u8>)>,
    entries: Entries,
}

/// Builds a shard with tables in several levels, purged tombstones, and writes that are only in the WAL.
fn filled(seed: u64) -> FilledShard {
    let mut rng = Rng::with_seed(seed);
    let world = world(seed);
    let rt = world.boot(1, 1).remove(0);
    let entries = world.run(&rt, async {
        let compression = if seed.is_multiple_of(2) { Compression::Lz4 } else { Compression::Off };
        let mut shard = TestShard::open_with(&rt, SharedConfig { compression, ..shared_config() }, options(), 0).await;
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
    FilledShard { files: files.collect(), entries }
}

async fn entries(shard: &TestShard) -> Result<Entries, ReadError> {
    let mut range = ScanRange { with_tombstones: true, ..ScanRange::default() };
    let mut found = Entries::new();
    loop {
        let page = shard.store.scan_page(&range, 100, 1 << 20).await?;
        let rows = page.rows.iter();
        found.extend(rows.map(|row| (row.key.to_vec(), row.entry.to_owned())));
        match page.resume {
            Some(after) => range.after = Some(after),
            None => return Ok(found),
        }
    }
}

impl FilledShard {
    /// Copies the shard into a new simulated world.
    fn copy(&self, seed: u64) -> World {
        let world = World::new(seed);
        for (path, bytes) in &self.files {
            world.disk(1).write(path, bytes);
        }
        world
    }

    /// Copies the shard into a new simulated world, and corrupts one file. Also returns a description of the location.
    fn damaged(&self, corruption: Corruption, rng: &mut Rng) -> (World, String) {
        let world = self.copy(rng.u64(..));
        let (path, bytes) = rng.choice(&self.files).expect("a shard has files");
        // Most pages of a log are blank and are never read, so prefer a page that is in use.
        let pages = (0..).zip(bytes.chunks(DISK_PAGE_BYTES));
        let used = pages.filter(|(_, page)| page.iter().any(|byte| *byte != 0));
        let used = rng.choice(used.collect::<Vec<_>>());
        let (page, used) = used.unwrap_or((0, &bytes[..bytes.len().min(DISK_PAGE_BYTES)]));
        let page = page * DISK_PAGE_BYTES;
        if corruption == Corruption::Page {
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
enum Corruption {
    /// One byte is wrong.
    Byte,
    /// A page is lost, as when a disk replaces a sector.
    Page,
}

fn tree() -> ShardFiles {
    let options = options();
    ShardFiles {
        dir: options.dir,
        below: PathBuf::new(),
        owner: Owner { node: options.node_uuid, shard: options.shard },
    }
}

/// Returns the options of the salvaged shard, which is in another directory and belongs to another node.
fn salvaged_options() -> Options {
    Options { dir: "/salvaged".into(), node_uuid: 8, ..options() }
}

async fn run_check(rt: &Rt) -> Vec<Damage> {
    let mut found = Vec::new();
    let seen = check(rt, &tree(), &mut |damage| found.push(damage)).await;
    seen.expect("nothing is refused");
    found
}

async fn run_salvage(rt: &Rt) -> Vec<Damage> {
    let mut found = Vec::new();
    let to = ShardFiles { dir: salvaged_options().dir, below: PathBuf::new(), owner: Owner { node: 8, shard: 0 } };
    let layout = Layout { keys_per_block_max: 4, bloom: 10 };
    let kept = salvage_shard(rt, &tree(), &to, layout, Partitioner::UNGROUPED, RowFormat::of, &mut |damage| {
        found.push(damage)
    })
    .await;
    kept.expect("there is room");
    found
}

async fn open_and_scan(rt: &Rt, options: Options) -> Result<Entries, ReadError> {
    // The long grace period keeps compactions from purging tombstones during the scan.
    let options = Options { gc_grace: Duration::from_secs(u64::MAX), ..options };
    let shard = TestShard::open(rt, options, 1 << 20).await;
    entries(&shard).await
}

/// Returns true if `lost` can explain why `key`, which should have `entry`, has a different entry or none.
fn explains(lost: &Lost, key: &[u8], entry: Option<&OwnedEntry>) -> bool {
    match lost {
        Lost::Nothing => false,
        Lost::Entries { keys, .. } => keys.holds(key),
        Lost::Writes(writes) => entry.is_some_and(|entry| {
            let group = entry.version.hlc;
            writes.first <= group && writes.last.is_none_or(|last| group <= last)
        }),
        Lost::Deletions(keys) => keys.holds(key) && entry.is_none_or(|entry| entry.state == OwnedState::Deleted),
    }
}

/// Describes the first key that differs although no reported damage covers it.
fn unreported_loss(expected: &Entries, found: &Entries, damages: &[Damage]) -> Option<String> {
    let keys: BTreeSet<&Vec<u8>> = expected.keys().chain(found.keys()).collect();
    let mut wrong = keys.into_iter().filter(|key| {
        let entry = expected.get(*key);
        let is_explained = damages.iter().any(|damage| explains(&damage.lost, key, entry));
        found.get(*key) != entry && !is_explained
    });
    wrong.next().map(|key| {
        let expected = expected.get(key);
        let found = found.get(key);
        format!("{}: {found:?}, not {expected:?}; {damages:?}", key.escape_ascii())
    })
}

/// Corrupts each of `shards` shards `damages_each` times, and describes the first key that is lost without being
/// reported.
fn first_unreported_loss(corruption: Corruption, shards: u64, damages_each: u32) -> Option<String> {
    let mut rng = Rng::with_seed(1);
    let mut harmless = 0;
    let mut lossless = 0;
    for seed in 0..shards {
        let filled = filled(seed);
        let world = filled.copy(seed);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            assert_eq!(run_salvage(&rt).await, []);
            let found = open_and_scan(&rt, salvaged_options()).await.expect("it is new");
            assert_eq!(unreported_loss(&filled.entries, &found, &[]), None, "SEED={seed}");
        });
        for _ in 0..damages_each {
            let (world, location) = filled.damaged(corruption, &mut rng);
            let rt = world.boot(1, 1).remove(0);
            let wrong = world.run(&rt, async {
                let damages = run_salvage(&rt).await;
                let checked = run_check(&rt).await;
                assert_eq!(checked.is_empty(), damages.is_empty(), "SEED={seed} {location}");
                if damages.is_empty() {
                    harmless += 1;
                    match open_and_scan(&rt, options()).await {
                        Ok(found) => assert!(found == filled.entries, "SEED={seed} {location}"),
                        Err(error) => return Some(format!("no damage was found, but {error}")),
                    }
                }
                lossless += u32::from(damages.iter().all(|damage| damage.lost == Lost::Nothing));
                let found = open_and_scan(&rt, salvaged_options()).await;
                unreported_loss(&filled.entries, &found.expect("it is new"), &damages)
            });
            if let Some(wrong) = wrong {
                return Some(format!("SEED={seed} {location}: {wrong}"));
            }
        }
    }
    let all = shards as u32 * damages_each;
    assert!(harmless < all / 3 * 2, "{harmless} of {all}");
    assert!(lossless > harmless && lossless < all, "{lossless} of {all}");
    None
}

#[test]
fn after_one_wrong_byte_every_row_is_salvaged_or_reported_lost() {
    assert_eq!(first_unreported_loss(Corruption::Byte, sized(2, 20), sized(10, 50)), None);
}

#[test]
fn after_a_lost_page_every_row_is_salvaged_or_reported_lost() {
    assert_eq!(first_unreported_loss(Corruption::Page, sized(2, 10), sized(5, 30)), None);
}

#[test]
fn gaps_in_the_manifest_are_reported_as_lost() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        for n in 0..40 {
            shard.write(&[(&format!("k{n:03}"), Some("value"))]).await;
        }
        // This scan reads the memtable, so no block enters the cache.
        let expected = entries(&shard).await.expect("nothing is damaged yet");
        shard.store.flush().await;
        let files = world.disk(1).files();
        let is_table = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "sst");
        let table = files.iter().find(|(path, _)| is_table(path));
        assert!(world.disk(1).flip(&table.expect("it was flushed").0, 200, 1));
        assert!(entries(&shard).await.is_err());
        // Wait until the table has been replaced by a scrubbed copy and a gap.
        rt.sleep(Duration::from_secs(30)).await;
        shard.store.close().await;
        let damages = run_salvage(&rt).await;
        assert!(matches!(&damages[..], [Damage { lost: Lost::Entries { .. }, .. }]), "{damages:?}");
        assert_eq!(run_check(&rt).await, damages);
        let found = open_and_scan(&rt, salvaged_options()).await.expect("it is new");
        assert!((1..5).contains(&(expected.len() - found.len())));
        assert_eq!(unreported_loss(&expected, &found, &damages), None);
    });
}

#[test]
fn files_of_a_newer_format_are_not_treated_as_corrupt() {
    let filled = filled(1);
    let mut kinds = BTreeSet::new();
    for (path, bytes) in &filled.files {
        let manifest = Header::decode(Log::Manifest, tree().owner, bytes);
        let header = manifest.or_else(|_| Header::decode(Log::Wal, tree().owner, bytes));
        let mut later = bytes.clone();
        if let Ok(header) = header {
            later[..DISK_PAGE_BYTES].fill(0);
            header.encode_as(99, &mut later);
        } else if path.extension().is_some_and(|extension| extension == "sst") {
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
        let shared = Shared::new(&rt, SharedConfig::with_cache(0), Rc::new(|_: &str| {}));
        let opened = world.run(&rt, Store::open_again(&rt, options(), &shared));
        let closed = opened.map(drop).expect_err("the format is unknown");
        assert!(closed.why.contains("newer version"), "{}", closed.why);
        assert_eq!(closed.sign, None);
    }
    assert_eq!(kinds.len(), 3, "manifest, log and tables");
}

#[test]
fn injected_bug_of_an_unreported_loss_is_detected() {
    inject(Some(Bug::LossUnreported));
    let wrong = first_unreported_loss(Corruption::Byte, 20, 50);
    inject(None);
    assert!(wrong.is_some());
}

#[test]
fn a_salvaged_shard_is_compressed_if_the_original_was() {
    let mut compressed_shards = 0;
    for seed in 0..4 {
        let world = filled(seed).copy(seed);
        let before = compressed_tables(&world);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, run_salvage(&rt));
        assert_eq!(compressed_tables(&world) > before, before > 0, "SEED={seed}");
        compressed_shards += usize::from(before > 0);
    }
    assert!(compressed_shards > 0);
}
