//! Salvage: copies the readable data of a corrupt shard into a new shard. It keeps the newest entry of each key,
//! including tombstones.
//!
//! ```text
//!  intact tables ────────────────────────────────┐
//!  damaged ─▶ what is readable, as a new table ──┼─▶ merge ─▶ tables of the last level
//!  log ─▶ memtable ─▶ a new table ───────────────┘
//! ```
//!
//! Tables are not checked beforehand. The merge reads them once, and detects corruption as it goes.
//!
//! This module does not write the `NODE` file. Until the caller does, no node treats the new directory as complete.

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

/// The memtable that collects writes from the WAL is flushed to a table when it reaches this size.
const MEMTABLE_BYTES: u64 = 32 << 20;
/// The level to which new tables are added: the last one.
pub(super) const LEVEL: u8 = LEVELS as u8 - 1;

/// The settings with which new tables are written.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The `SPARSE_INDEX_INTERVAL` setting.
    pub keys_per_block_max: usize,
    /// The `BLOOM_SIZE_L1` setting.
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

/// Copies the shard `tree` to `to`, which must not exist, and passes each instance of corruption to `tell`. Returns the
/// number of entries that were written.
///
/// An error means that this process cannot read a file that may be intact, or cannot write a new file.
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

/// Adds the writes that are only in the WAL to the merge, as temporary tables. `observe` is called for every record,
/// including Paxos promises.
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
