//! The manifest, log, tables and blob files of a shard on a simulated disk, as a node and the offline tools read them.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::formats::rows;
use super::{Case, shard_image};
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::Partitioner;
use crate::base::record::OwnedRow;
use crate::base::scan::{Direction, ScanRange};
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::store::Store;
use crate::store::format::compress::Compression;
use crate::store::format::row_format::RowFormat;
use crate::store::format::{CURRENT, NO_MANIFEST, Owner, TMP_SUFFIX, current_line, manifest_id};
use crate::store::offline::{self, Layout, ShardFiles};
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};

// The memory includes the simulated disk, on which opening and salvaging create files.
pub(super) const READ: Case = Case::new(seeds, |image| on_disk(image, read)).with_memory(4 << 20);
pub(super) const OPEN: Case = Case::new(seeds, |image| on_disk(image, open)).with_memory(16 << 20);
pub(super) const SALVAGE: Case = Case::new(seeds, |image| on_disk(image, salvage)).with_memory(16 << 20);

pub(super) const CACHE_BYTES: u64 = 64 << 10;
const DATA: &str = "/data";
const SHARD: &str = "/data/shards/0000";
const OWNER: Owner = Owner { node: 7, shard: 0 };
const ROWS: u8 = 12;

fn files(dir: &str) -> ShardFiles {
    ShardFiles { dir: dir.into(), below: PathBuf::new(), owner: OWNER }
}

fn world_with(image: &[u8]) -> (World, Rt) {
    let world = World::new(1);
    let write = |name: &str, bytes: &[u8]| world.disk(1).write(&Path::new(SHARD).join(name), bytes);
    write(CURRENT, &current_line(NO_MANIFEST));
    for (name, bytes) in shard_image::unpack(image) {
        write(&name, &bytes);
        if manifest_id(&name).is_some() {
            write(CURRENT, &current_line(&name));
        }
    }
    let rt = world.boot(1, 1).remove(0);
    (world, rt)
}

pub(super) fn on_disk(image: &[u8], work: impl AsyncFnOnce(&Rt)) {
    let (world, rt) = world_with(image);
    world.run(&rt, work(&rt));
}

pub(super) async fn open_store(rt: &Rt, config: SharedConfig) -> Option<(Rc<Store>, Rc<Shared>)> {
    let options = Options {
        dir: DATA.into(),
        shard: OWNER.shard,
        node_uuid: OWNER.node,
        memtable_bytes: 64 << 10,
        l0_files_max: 4,
        keys_per_block_max: 2,
        bloom_l0: 10,
        bloom_l1: 10,
        wal_segment_bytes: 256 << 10,
        wal_records_per_group_max: 512,
        gc_grace: Duration::from_secs(u64::MAX),
    };
    let shared = Shared::new(rt, config, Rc::new(|_: &str| {}));
    let (store, _) = Store::open(rt, options, &shared).await.ok()?;
    Some((store, shared))
}

fn seeds() -> Vec<Vec<u8>> {
    let layouts =
        [Compression::Off, Compression::Lz4].map(|compression| [seed(compression, None), seed(compression, Some(128))]);
    layouts.concat()
}

/// Returns the image of a shard with two overlapping tables, and further rows in its log.
fn seed(compression: Compression, blob_threshold: Option<usize>) -> Vec<u8> {
    let (world, rt) = world_with(&[]);
    world.run(&rt, async {
        let config = SharedConfig { compression, blob_threshold, ..SharedConfig::with_cache(CACHE_BYTES) };
        let (store, _) = open_store(&rt, config).await.expect("the shard is new");
        let rows = rows(ROWS);
        for round in 0..3 {
            let rows = Vec::from_iter(rows[round..].iter().step_by(3).map(OwnedRow::as_row));
            store.write(&rows, 0).expect("there is room");
            rt.sleep(Duration::from_millis(200)).await;
            if round < 2 {
                store.flush().await;
            }
        }
    });
    let mut image = Vec::new();
    // In descending order, the manifest follows the tables.
    for (path, _) in world.disk(1).files().iter().rev() {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name != CURRENT && !name.ends_with(TMP_SUFFIX) {
            shard_image::pack(&name, &world.disk(1).read(path).expect("it is listed"), &mut image);
        }
    }
    // If the repair no longer fits the formats, all inputs would end at the first checksum.
    on_disk(&image, async |rt| assert_intact(rt, DATA).await);
    image
}

async fn assert_intact(rt: &Rt, dir: &str) {
    let checked = offline::check(rt, &files(dir), &mut |damage| panic!("{damage:?}")).await;
    checked.expect("the shard is readable");
}

/// Reads the shard as `kvstore check` and `kvstore export` do.
async fn read(rt: &Rt) {
    offline::check(rt, &files(DATA), &mut drop).await.ok();
    let mut last: Option<Vec<u8>> = None;
    offline::rows(rt, &[files(DATA)], b"", &mut |row| {
        assert!(last.replace(row.key.to_vec()).as_deref() < Some(row.key), "keys do not ascend");
        true
    })
    .await
    .ok();
}

async fn open(rt: &Rt) {
    let Some((store, _)) = open_store(rt, SharedConfig::with_cache(CACHE_BYTES)).await else {
        return;
    };
    for direction in [Direction::Forward, Direction::Reverse] {
        let range = ScanRange { direction, ..ScanRange::default() };
        store.scan_page(&range, 100, 1 << 20).await.ok();
    }
    for OwnedRow { key, .. } in rows(ROWS) {
        store.get_from_disk(&key, KeyHash::of(&key)).await.ok();
    }
}

async fn salvage(rt: &Rt) {
    let layout = Layout { keys_per_block_max: 2, bloom: 10 };
    let (from, to) = (files(DATA), files("/salvaged"));
    if offline::salvage_shard(rt, &from, &to, layout, Partitioner::UNGROUPED, RowFormat::of, &mut drop).await.is_ok() {
        assert_intact(rt, "/salvaged").await;
    }
}
