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
use super::log::WalScanner;
use super::merge_inputs::{MergeInputs, MergeOutput, TableFactory};
use super::{Damage, ShardFiles, tables};
use crate::base::hash::partitioner::Partitioner;
use crate::base::record::Row;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::compaction::new_tables::BLOCK_BYTES_MAX;
use crate::store::error::FileError;
use crate::store::format::bloom::BloomSize;
use crate::store::format::compress::Compression;
use crate::store::format::edit::{Edit, LEVELS};
use crate::store::format::prefixes::PrefixRule;
use crate::store::format::row_format::RowFormat;
use crate::store::format::{COUNTER_MAX, CURRENT, NO_MANIFEST, TMP_SUFFIX, current_line};
use crate::store::manifest::{AppendError, RecoveredManifest};
use crate::store::memtable::Memtable;
use crate::store::table::writer::TablePolicy;

/// The memtable that collects writes from the WAL is flushed to a table when it reaches this size.
const MEMTABLE_BYTES: u64 = 32 << 20;
/// The level to which new tables are added: the last one.
pub(super) const OUTPUT_LEVEL: u8 = LEVELS as u8 - 1;

/// The settings with which new tables are written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    /// The `SPARSE_INDEX_INTERVAL` setting.
    pub keys_per_block_max: usize,
    /// The `BLOOM_SIZE_L1` setting.
    pub bloom: u64,
}

impl Layout {
    pub(super) fn policy(self, prefixes: PrefixRule) -> TablePolicy {
        TablePolicy {
            keys_per_block_max: self.keys_per_block_max,
            block_bytes_max: BLOCK_BYTES_MAX,
            bloom: BloomSize::new(self.bloom),
            prefixes,
            compression: Compression::Off,
        }
    }
}

/// Copies the shard `tree` to `to`, which must not exist, and passes each instance of corruption to `on_damage`.
/// Returns the number of entries that were written. `format_of` determines the new shard's format from its rows,
/// because the old manifest may be lost.
///
/// An error means that this process cannot read a file that may be intact, or cannot write a new file.
pub(crate) async fn salvage_shard(
    rt: &Rt,
    tree: &ShardFiles,
    to: &ShardFiles,
    layout: Layout,
    partitioner: Partitioner,
    format_of: fn(&Row<'_>) -> RowFormat,
    on_damage: &mut dyn FnMut(Damage),
) -> Result<u64, FileError> {
    let dir = to.path("");
    let sst = to.path("sst");
    let current = to.path(CURRENT);
    rt.create_dir(&sst).await.map_err(FileError::io(&sst))?;
    let written = rt.replace(&current, &current_line(NO_MANIFEST)).await;
    written.map_err(FileError::io(&current))?;
    let manifest = RecoveredManifest::read(rt, &dir, to.owner).await?.begin(rt).await?;

    let mut damages = Vec::new();
    let listing = listing::read(rt, tree, &mut damages).await?;
    // A corrupt id must not use up the ids of the new shard.
    let ids = listing.tables.iter().map(|listed| listed.id);
    let last_id = ids.filter(|id| *id < COUNTER_MAX / 2).max();
    let factory = TableFactory {
        rt: rt.clone(),
        sst: sst.clone(),
        policy: layout.policy(tree.prefix_rule(partitioner)),
        next_id: last_id.unwrap_or(0) + 1,
    };
    let mut inputs = MergeInputs::new(tree, factory);
    for listed in &listing.tables {
        // The copy of a compressed shard must not need more space than the original.
        let footer = tables::footer(rt, &tree.path(&tree.table(listed.id)), listed.id).await;
        if footer.is_ok_and(|(_, footer)| footer.compressed) {
            inputs.factory.policy.compression = Compression::Lz4;
        }
        inputs.add(listed, &mut damages).await?;
    }
    add_log(rt, tree, &listing, &mut inputs, &mut damages, &mut |_| {}).await?;
    if !listing.is_certain {
        damages.extend(inputs.possibly_obsolete_tables());
    }
    damages.into_iter().for_each(&mut *on_damage);
    let mut output = MergeOutput::default();
    let mut format = RowFormat::Plain;
    let mut on_row = |row: Row<'_>| format = format.max(format_of(&row));
    inputs.merge(&mut output, &mut on_row, on_damage).await?;
    let next_file_id = inputs.factory.next_id;
    inputs.remove_temporary().await;
    rt.sync_dir(&sst).await.map_err(FileError::io(&sst))?;
    let newest = output.done.iter().map(|meta| meta.max_version).max();
    let edit = Edit {
        added: output.done.into_iter().map(|meta| (OUTPUT_LEVEL, meta)).collect(),
        next_file_id,
        sealed_max: newest.unwrap_or(Version::ZERO),
        ..Edit::default()
    };
    match manifest.append_with_format(&edit, format).await {
        Ok(()) => Ok(output.entries),
        Err(AppendError::Unwritten(error) | AppendError::Unknown(error)) => Err(FileError::io(&dir)(error)),
    }
}

/// Adds the writes that are only in the WAL to the merge, as temporary tables. `observe` is called for every record,
/// including Paxos promises.
pub(super) async fn add_log(
    rt: &Rt,
    tree: &ShardFiles,
    listing: &Listing,
    inputs: &mut MergeInputs<'_>,
    damages: &mut Vec<Damage>,
    observe: &mut dyn FnMut(Row<'_>),
) -> Result<(), FileError> {
    let mut log = WalScanner::open(rt, tree, listing, damages).await?;
    let mut memtable = Memtable::default();
    loop {
        let mut on_row = |seq, row: Row<'_>| {
            observe(row);
            if !row.entry.is_promise() {
                memtable.insert(row.key, row.entry, false, seq);
            }
        };
        let has_more = log.read_next(&mut on_row, damages).await?;
        if memtable.bytes() >= MEMTABLE_BYTES || !has_more && !memtable.is_empty() {
            let (path, mut writer) = inputs.factory.table(TMP_SUFFIX).await?;
            for (key, stored) in memtable.range(Bound::Unbounded) {
                writer.add(key, stored.entry, false);
                if writer.is_full() {
                    writer.drain().await.map_err(FileError::io(&path))?;
                }
            }
            inputs.add_written("wal".to_owned(), path, Some(writer)).await?;
            memtable = Memtable::default();
        }
        if !has_more {
            return Ok(());
        }
    }
}
