//! Copies what can be read of a damaged shard into a new one: of each key the newest entry, deletions included.
//!
//! ```text
//!  tables, whole ────────────────────────────────┐
//!  damaged ─▶ what is readable, as a new table ──┼─▶ merge (parts) ─▶ tables of the lowest level
//!  log ─▶ memtable ─▶ a new table ───────────────┘
//! ```
//!
//! Tables are read once, by the merge itself, which notices what is damaged.
//!
//! What it does not do: write NODE. Until the caller does, no node takes the new files for whole.

use std::ops::Bound;

use super::listing::{self, Listing};
use super::log::Log;
use super::parts::{New, Output, Parts};
use super::{Damage, Tree};
use crate::base::record::Row;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::background::BLOCK_BYTES_MAX;
use crate::store::format::bloom::BloomSize;
use crate::store::format::compress::Compression;
use crate::store::format::edit::{Edit, LEVELS};
use crate::store::format::{CURRENT, NO_MANIFEST, TMP_SUFFIX, current_line};
use crate::store::manifest::{AppendError, Found};
use crate::store::memtable::Memtable;
use crate::store::table_write::TablePolicy;
use crate::store::unreadable::Unreadable;

/// A memtable of writes from the log becomes a table when it is this large.
const MEMTABLE_BYTES: u64 = 32 << 20;
/// New tables go to the lowest level.
pub(super) const LEVEL: u8 = LEVELS as u8 - 1;

/// How new tables are laid out.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// SPARSE_INDEX_INTERVAL
    pub keys_per_block_max: usize,
    /// BLOOM_SIZE_L1
    pub bloom: u64,
}

impl Layout {
    pub(super) fn policy(self, compression: Compression) -> TablePolicy {
        TablePolicy {
            keys_per_block_max: self.keys_per_block_max,
            block_bytes_max: BLOCK_BYTES_MAX,
            bloom: BloomSize::new(self.bloom),
            compression,
        }
    }
}

/// Copies the shard `tree` to `to`, which must not exist, and tells each damage. Returns the number of entries that
/// were written. An error: this process may not read a file that may be whole, or cannot write a new one.
pub async fn salvage(
    rt: &Rt,
    tree: &Tree,
    to: &Tree,
    layout: Layout,
    tell: &mut dyn FnMut(Damage),
) -> Result<u64, Unreadable> {
    let (dir, sst, current) = (to.path(""), to.path("sst"), to.path(CURRENT));
    rt.create_dir(&sst).await.map_err(Unreadable::io(&sst))?;
    let written = rt.replace(&current, &current_line(NO_MANIFEST)).await;
    written.map_err(Unreadable::io(&current))?;
    let manifest = Found::read(rt, &dir, to.owner).await?.begin(rt).await?;

    let mut found = Vec::new();
    let listing = listing::read(rt, tree, &mut found).await?;
    let last_id = listing.tables.iter().map(|listed| listed.id).max();
    let new = New {
        rt: rt.clone(),
        sst: sst.clone(),
        policy: layout.policy(Compression::Off),
        next_id: last_id.unwrap_or(0) + 1,
    };
    let mut parts = Parts::new(tree, new);
    for listed in &listing.tables {
        parts.add(listed, &mut found).await?;
    }
    add_log(rt, tree, &listing, &mut parts, &mut found, &mut |_| {}).await?;
    if !listing.is_certain {
        found.extend(parts.doubts());
    }
    found.into_iter().for_each(&mut *tell);
    let mut output = Output::default();
    parts.merge(&mut output, tell).await?;
    let next_file_id = parts.new.next_id;
    parts.clear().await;
    rt.sync_dir(&sst).await.map_err(Unreadable::io(&sst))?;
    let newest = output.done.iter().map(|meta| meta.max_version).max();
    let edit = Edit {
        added: output.done.into_iter().map(|meta| (LEVEL, meta)).collect(),
        next_file_id,
        sealed_max: newest.unwrap_or(Version::ZERO),
        ..Edit::default()
    };
    match manifest.append(&edit).await {
        Ok(()) => Ok(output.entries),
        Err(AppendError::Unwritten(error) | AppendError::Unknown(error)) => {
            Err(Unreadable::io(&dir)(error))
        }
    }
}

/// Adds the writes that are only in the log, as tables. `observe` sees every record, Paxos promises included.
pub(super) async fn add_log(
    rt: &Rt,
    tree: &Tree,
    listing: &Listing,
    parts: &mut Parts<'_>,
    found: &mut Vec<Damage>,
    observe: &mut dyn FnMut(Row<'_>),
) -> Result<(), Unreadable> {
    let mut log = Log::open(rt, tree, listing, found).await?;
    let mut memtable = Memtable::default();
    loop {
        let mut take = |seq, row: Row<'_>| {
            observe(row);
            if !row.entry.is_promise() {
                memtable.insert(row.key, row.entry, false, seq);
            }
        };
        let is_more = log.read_next(&mut take, found).await?;
        if memtable.bytes() >= MEMTABLE_BYTES || !is_more && !memtable.is_empty() {
            let (path, mut writer) = parts.new.table(TMP_SUFFIX).await?;
            for (key, held) in memtable.range(Bound::Unbounded) {
                writer.add(key, held.entry, false);
                if writer.is_full() {
                    writer.drain().await.map_err(Unreadable::io(&path))?;
                }
            }
            parts
                .add_written("wal".to_owned(), path, Some(writer))
                .await?;
            memtable = Memtable::default();
        }
        if !is_more {
            return Ok(());
        }
    }
}
