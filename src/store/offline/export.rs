//! Offline export: reads the rows of stopped shards in key order. If several shards hold a key, the newest row wins.
//!
//! Unlike check and salvage, this reads as a running node does, and fails at the first corruption. The WAL contents,
//! indexes and Bloom filters of all shards are held in memory.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;

use super::ShardFiles;
use crate::base::limits::tunables::Tunables;
use crate::base::record::Row;
use crate::rt::Rt;
use crate::store::blob::BlobDir;
use crate::store::error::FileError;
use crate::store::format::table_name;
use crate::store::levels::Levels;
use crate::store::manifest::RecoveredManifest;
use crate::store::memtable::{Memtable, MemtableCursor};
use crate::store::merge::blobs::resolved;
use crate::store::merge::{LevelCursor, Merge, Source};
use crate::store::recovery::open::check_levels_disjoint;
use crate::store::table::Table;
use crate::store::table::cursor::CacheUse;
use crate::store::wal::replay::replay;

/// The number of entries that are read ahead at a time from the memtable of a replayed WAL.
const READ_AHEAD_ENTRIES: usize = 128;

/// Passes each row from the key `from` onwards, including tombstones, to `on_row`, until that returns false.
pub(crate) async fn rows(
    rt: &Rt,
    trees: &[ShardFiles],
    from: &[u8],
    on_row: &mut dyn FnMut(Row<'_>) -> bool,
) -> Result<(), FileError> {
    rows_with_holders(rt, trees, from, &mut |row, _| on_row(row)).await
}

/// Like [`rows`], but also passes the indexes of the trees that have a row of the key.
pub(crate) async fn rows_with_holders(
    rt: &Rt,
    trees: &[ShardFiles],
    from: &[u8],
    on_row: &mut impl FnMut(Row<'_>, &[usize]) -> bool,
) -> Result<(), FileError> {
    let mut merges = Vec::new();
    let mut heads = BinaryHeap::new();
    for (at, tree) in trees.iter().enumerate() {
        let merge = Merge::seek(sources(rt, tree).await?, from).await;
        let merge = merge.map_err(with_data_dir(tree))?;
        heads.extend(merge.head().map(|(key, _)| Reverse((key.to_vec(), at))));
        merges.push(merge);
    }
    let mut holders = Vec::new();
    while let Some(Reverse((key, at))) = heads.pop() {
        holders.push(at);
        if heads.peek().is_some_and(|Reverse((next, _))| *next == key) {
            continue;
        }
        let mut candidates = Vec::new();
        for at in &holders {
            let value = merges[*at].read_blob().await.map_err(with_data_dir(&trees[*at]))?;
            candidates.extend(merges[*at].head().map(|(_, stored)| (stored.entry, value)));
        }
        let entries = candidates.iter().map(|(entry, value)| resolved(*entry, value.as_ref()));
        let winner = entries.max_by(|a, b| a.order(b));
        if winner.is_some_and(|entry| !on_row(Row { key: &key, entry }, &holders)) {
            break;
        }
        for at in holders.drain(..) {
            merges[at].advance().await.map_err(with_data_dir(&trees[at]))?;
            heads.extend(merges[at].head().map(|(key, _)| Reverse((key.to_vec(), at))));
        }
    }
    Ok(())
}

/// Prefixes the path in an error with the data directory. A table reports a relative path, which is ambiguous when
/// several directories are read.
fn with_data_dir(tree: &ShardFiles) -> impl FnOnce(FileError) -> FileError {
    |error| FileError { file: tree.dir.join(&error.file), ..error }
}

/// Opens the tables of a shard and replays its WAL. Returns them as the sources of a merge.
async fn sources(rt: &Rt, tree: &ShardFiles) -> Result<Vec<Source>, FileError> {
    let contents = RecoveredManifest::read(rt, &tree.path(""), tree.owner).await?.contents;
    let (gaps, listed) = contents.split_gaps_and_tables();
    if !gaps.is_empty() {
        return Err(FileError::corrupt(&tree.path(""), 0, "rows were lost here to damage"));
    }
    check_levels_disjoint(&tree.path(""), &listed)?;
    let mut tables = Vec::new();
    let shard = tree.owner.shard;
    let blob_dir = BlobDir::new(rt, &tree.path("sst"), shard);
    for (level, meta) in listed.into_values() {
        let path = tree.path("sst").join(table_name(meta.id));
        let table = Table::open_sharing(rt, &path, &blob_dir, meta, &Tunables::default()).await;
        let table = table.map_err(FileError::from);
        tables.push((level, table.map_err(with_data_dir(tree))?));
    }
    let mut log = Memtable::default();
    let mut apply = |seq, row: Row<'_>| {
        if !row.entry.is_promise() {
            log.insert(row.key, row.entry, true, seq);
        }
    };
    replay(rt, &tree.path("wal"), tree.owner, contents.flushed_seq, &mut apply).await?;
    let log = Rc::new(RefCell::new(log));
    let levels = Levels::new(tables);
    let mut sources = vec![Source::Memtable(MemtableCursor::new(&log, READ_AHEAD_ENTRIES))];
    sources.extend(levels.level(0).iter().map(|table| Source::Table(table.cursor(CacheUse::Bypass))));
    sources.extend(
        (1..levels.depth())
            .map(|level| Source::Level(LevelCursor::new(levels.level(level).to_vec(), CacheUse::Bypass))),
    );
    Ok(sources)
}
