//! Offline export: reads the rows of stopped shards in key order. If several shards hold a key, the newest row wins.
//!
//! Unlike check and salvage, this reads as a running node does, and fails at the first corruption. The WAL contents,
//! indexes and Bloom filters of all shards are held in memory.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;

use super::Tree;
use crate::base::record::Row;
use crate::rt::Rt;
use crate::store::format::edit::LEVELS;
use crate::store::format::table_name;
use crate::store::levels::Levels;
use crate::store::manifest::Found;
use crate::store::memtable::{Memtable, MemtableCursor};
use crate::store::merge::{LevelCursor, Merge, Source};
use crate::store::replay::replay;
use crate::store::table::Table;
use crate::store::unreadable::Unreadable;

/// The number of entries that are read ahead at a time from the memtable of a replayed WAL.
const REFILL: usize = 128;

/// Passes each row from the key `from` onwards, including tombstones, to `take`, until that returns false.
pub async fn rows(
    rt: &Rt,
    trees: &[Tree],
    from: &[u8],
    take: &mut dyn FnMut(Row<'_>) -> bool,
) -> Result<(), Unreadable> {
    let (mut merges, mut heads) = (Vec::new(), BinaryHeap::new());
    for (at, tree) in trees.iter().enumerate() {
        let merge = Merge::seek(sources(rt, tree).await?, from).await;
        let merge = merge.map_err(within(tree))?;
        heads.extend(merge.head().map(|(key, _)| Reverse((key.to_vec(), at))));
        merges.push(merge);
    }
    let mut holders = Vec::new();
    while let Some(Reverse((key, at))) = heads.pop() {
        holders.push(at);
        if heads.peek().is_some_and(|Reverse((next, _))| *next == key) {
            continue;
        }
        let copies = holders.iter().filter_map(|at| merges[*at].head());
        let winner = copies.map(|(_, held)| held.entry).max_by(|a, b| a.order(b));
        if winner.is_some_and(|entry| !take(Row { key: &key, entry })) {
            break;
        }
        for at in holders.drain(..) {
            merges[at].advance().await.map_err(within(&trees[at]))?;
            heads.extend(
                merges[at]
                    .head()
                    .map(|(key, _)| Reverse((key.to_vec(), at))),
            );
        }
    }
    Ok(())
}

/// Prefixes the path in an error with the data directory. A table reports a relative path, which is ambiguous when
/// several directories are read.
fn within(tree: &Tree) -> impl FnOnce(Unreadable) -> Unreadable {
    |error| Unreadable {
        file: tree.dir.join(&error.file),
        ..error
    }
}

/// Opens the tables of a shard and replays its WAL. Returns them as the sources of a merge.
async fn sources(rt: &Rt, tree: &Tree) -> Result<Vec<Source>, Unreadable> {
    let contents = Found::read(rt, &tree.path(""), tree.owner).await?.contents;
    let (gaps, listed) = contents.by_kind();
    if !gaps.is_empty() {
        return Err(Unreadable::corrupt(
            &tree.path(""),
            0,
            "rows were lost here to damage",
        ));
    }
    let mut tables = Vec::new();
    for (level, meta) in listed.into_values() {
        let path = tree.path("sst").join(table_name(meta.id));
        let table = Table::open(rt, &path, tree.owner.shard, meta).await;
        tables.push((level, table.map_err(within(tree))?));
    }
    let mut log = Memtable::default();
    let mut apply = |seq, row: Row<'_>| {
        if !row.entry.is_promise() {
            log.insert(row.key, row.entry, true, seq);
        }
    };
    replay(
        rt,
        &tree.path("wal"),
        tree.owner,
        contents.flushed_seq,
        &mut apply,
    )
    .await?;
    let (log, levels) = (Rc::new(RefCell::new(log)), Levels::new(tables));
    let mut sources = vec![Source::Memtable(MemtableCursor::new(&log, REFILL))];
    sources.extend(
        levels
            .level(0)
            .iter()
            .map(|table| Source::Table(table.cursor(None))),
    );
    sources.extend(
        (1..LEVELS).map(|level| Source::Level(LevelCursor::new(levels.level(level).to_vec()))),
    );
    Ok(sources)
}
