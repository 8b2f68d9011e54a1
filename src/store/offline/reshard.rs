//! Resharding: redistributes the rows of a stopped node over a different number of shards. Any corruption aborts it.
//!
//! ```text
//!  old shards ─▶ their tables, and their logs as temporary tables ─▶ merge (runs) ─▶ by hash ─▶ tables of new shards
//! ```
//!
//! A shard is a range of key hashes, so a new shard takes its rows from a few adjacent old shards. One pass over those
//! writes up to [`WRITERS_MAX`] new shards. Only one log segment, or the open tables of one pass, is in memory at a
//! time.
//!
//! Besides rows, a new shard inherits three things: the outstanding Paxos promises of its keys, the row format of its
//! source shards, and their highest version. That version may belong to a purged tombstone. At the next start, the
//! clock and the bound on forgotten promises begin above that version.

use std::ops::Range;
use std::path::{Path, PathBuf};

use super::listing::Listing;
use super::merge_inputs::{MergeInput, MergeInputs, MergeOutput, TableFactory};
use super::runs::{self, FAN_IN_MAX};
use super::shard_salvage::{OUTPUT_LEVEL, add_log};
use super::{Damage, Layout, ShardFiles, tables};
use crate::base::hash::partitioner::Partitioner;
use crate::base::record::{OwnedRow, Row};
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::error::FileError;
use crate::store::format::compress::Compression;
use crate::store::format::edit::{Edit, OpenPromises};
use crate::store::format::prefixes::PrefixRule;
use crate::store::format::row_format::RowFormat;
use crate::store::format::{CURRENT, NO_MANIFEST, current_line};
use crate::store::manifest::{AppendError, RecoveredManifest};
use crate::store::paxos::promises::Promises;

/// The maximum number of new shards that one pass writes. Each needs up to 5 MiB of memory.
const WRITERS_MAX: usize = 32;
/// The ids of temporary tables begin here, above those of any shard, so that an error identifies its table.
const TEMPORARY_IDS_FROM: u64 = 1 << 62;
/// Progress is reported each time this many rows have been read.
const REPORT_ROWS: u64 = 1024;
/// Progress is also reported after this many bytes.
const REPORT_BYTES: usize = 1 << 20;

/// The source shards of a resharding: either all data shards, or all hint shards.
pub(crate) struct OldShards {
    partitioner: Partitioner,
    /// Indexed by shard number.
    shards: Vec<OldShard>,
    scratch: TableFactory,
}

#[derive(Default)]
struct OldShard {
    folder: PathBuf,
    inputs: Vec<MergeInput>,
    max_version: Version,
    row_format: RowFormat,
    /// The outstanding Paxos promises, or `None` if no row has ever had row metadata.
    promises: Option<OpenPromises>,
}

/// One shard to write.
pub(crate) struct NewShard {
    pub(crate) tree: ShardFiles,
    /// The old shards that share keys with it.
    pub(crate) sources: Range<u16>,
    /// Rows to add, in key order. No copied row has one of their keys.
    pub(crate) added_rows: Vec<OwnedRow>,
    /// Whether the shard is created even if it gets no row.
    pub(crate) is_required: bool,
}

/// A function that returns the key which determines a row's shard, or `None` if the row is not to be copied.
pub(crate) type Placement = fn(Row<'_>) -> Option<&[u8]>;

/// The progress since the previous report.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProgressReport {
    /// Rows that were copied to new shards, and their bytes.
    pub(crate) rows: u64,
    pub(crate) bytes: usize,
    /// An estimate of the overall progress, in percent.
    pub(crate) percent: u64,
}

impl OldShards {
    /// Prepares for `count` shards, which are empty until they are loaded. Temporary tables go to the folder `scratch`.
    pub(crate) async fn new(
        rt: &Rt,
        count: u16,
        partitioner: Partitioner,
        layout: Layout,
        scratch: &Path,
    ) -> Result<OldShards, FileError> {
        rt.create_dir(scratch).await.map_err(FileError::io(scratch))?;
        Ok(OldShards {
            partitioner,
            shards: (0..count).map(|_| OldShard::default()).collect(),
            scratch: TableFactory {
                rt: rt.clone(),
                sst: scratch.to_owned(),
                policy: layout.policy(PrefixRule::NONE),
                next_id: TEMPORARY_IDS_FROM,
            },
        })
    }

    /// Reads the manifest and the log of one shard. If any of its tables is compressed, all new tables will be.
    pub(crate) async fn load(&mut self, tree: &ShardFiles) -> Result<(), FileError> {
        let rt = &self.scratch.rt.clone();
        let folder = tree.path("");
        let contents = RecoveredManifest::read(rt, &folder, tree.owner).await?.contents;
        let mut damages = Vec::new();
        let listing = Listing::certain(tree, &contents, &mut damages);
        fail_on_damage(tree, &damages)?;
        let mut inputs = MergeInputs::new(tree, self.scratch.clone());
        inputs.factory.policy.prefixes = tree.prefix_rule(self.partitioner);
        for listed in &listing.tables {
            let path = tree.path(&tree.table(listed.id));
            if tables::footer(rt, &path, listed.id).await?.1.compressed {
                inputs.factory.policy.compression = Compression::Lz4;
            }
            inputs.add(listed, &mut damages).await?;
        }
        let mut promises = Promises::default();
        for (key, ballot) in contents.promises.iter().flatten() {
            promises.record(key, *ballot);
        }
        let mut observe = |row: Row<'_>| {
            if row.entry.is_promise() {
                promises.record(row.key, row.entry.version)
            } else {
                promises.on_row_stored(row.key, row.entry.version)
            }
        };
        add_log(rt, tree, &listing, &mut inputs, &mut damages, &mut observe).await?;
        fail_on_damage(tree, &damages)?;
        let in_tables = inputs.inputs.iter().map(|input| input.meta.max_version);
        self.shards[usize::from(tree.owner.shard)] = OldShard {
            folder,
            max_version: in_tables.fold(contents.sealed_max, Version::max),
            row_format: contents.row_format(),
            promises: contents.promises.map(|_| promises.list_open()),
            inputs: inputs.inputs,
        };
        self.scratch = inputs.factory;
        Ok(())
    }

    /// Passes the rows of one shard, including tombstones, to `on_row`. An error from `on_row` says why the row is
    /// corrupt.
    pub(crate) async fn read(
        &self,
        shard: u16,
        on_row: &mut dyn FnMut(Row<'_>) -> Result<(), String>,
    ) -> Result<(), FileError> {
        let old = &self.shards[usize::from(shard)];
        let damaged = |why| FileError::corrupt(&old.folder, 0, why);
        let on_row = async |row: Row<'_>| on_row(row).map_err(damaged);
        runs::for_each_row(&self.scratch.rt, old.inputs.clone(), on_row).await
    }

    /// Writes all new shards durably, and removes the temporary tables. `new_shards` is indexed by shard number. The
    /// manifests are written last, so no shard with rows can be opened before all rows are written.
    pub(crate) async fn write(
        mut self,
        new_shards: &[NewShard],
        placement: Placement,
        report: &mut dyn FnMut(ProgressReport),
    ) -> Result<(), FileError> {
        let rt = self.scratch.rt.clone();
        let same_start = |a: &NewShard, b: &NewShard| a.sources.start == b.sources.start;
        let passes = new_shards.chunk_by(same_start);
        let mut written = Vec::new();
        for pass in passes.flat_map(|shards| shards.chunks(WRITERS_MAX)) {
            let mut meter = ProgressMeter::new(written.len(), pass.len(), new_shards.len(), report);
            written.extend(self.pass(pass, placement, &mut meter).await?);
            meter.flush();
        }
        for writer in written {
            let edit = self.inherited_state(writer.shard, new_shards.len() as u16);
            let sources = self.sources(&writer.shard.sources);
            let format = sources.iter().map(|old| old.row_format).max();
            writer.commit(edit, format.unwrap_or_default()).await?;
        }
        for old in &self.shards {
            runs::remove_temporary(&rt, &old.inputs, TEMPORARY_IDS_FROM).await?;
        }
        Ok(())
    }

    fn sources(&self, range: &Range<u16>) -> &[OldShard] {
        &self.shards[usize::from(range.start)..usize::from(range.end)]
    }

    /// Writes the tables of adjacent new shards, in one merge of their source shards.
    async fn pass<'a>(
        &mut self,
        pass: &'a [NewShard],
        placement: Placement,
        meter: &mut ProgressMeter<'_>,
    ) -> Result<Vec<ShardWriter<'a>>, FileError> {
        let rt = self.scratch.rt.clone();
        let first_id = self.scratch.next_id;
        let sources = pass[0].sources.start..pass[pass.len() - 1].sources.end;
        let inputs = self.sources(&sources).iter().flat_map(|old| &old.inputs);
        let inputs: Vec<MergeInput> = inputs.cloned().collect();
        let entries = runs::entries(&inputs);
        let runs = runs::runs_of(inputs);
        meter.rows_expected = entries * if runs.len() > FAN_IN_MAX { 2 } else { 1 };
        let inputs = runs::reduce(&mut self.scratch, runs, &mut |row| meter.count(row, false)).await?;

        let mut writers: Vec<_> = pass.iter().map(|shard| ShardWriter::new(shard, &self.scratch)).collect();
        let (old_count, new_count) = (self.shards.len() as u16, meter.shards as u16);
        let on_row = async |row: Row<'_>| {
            let Some(hash) = placement(row).map(|key| self.partitioner.hash(key)) else {
                meter.count(row, false);
                return Ok(());
            };
            // A row that is stored in the wrong shard would not be copied by any other pass either.
            if !sources.contains(&hash.shard(old_count)) {
                let why = format!("the key {} is in the wrong shard", row.key.escape_ascii());
                return Err(FileError::corrupt(&self.sources(&sources)[0].folder, 0, why));
            }
            let at = hash.shard(new_count).checked_sub(pass[0].tree.owner.shard);
            let writer = at.and_then(|at| writers.get_mut(usize::from(at)));
            meter.count(row, writer.is_some());
            match writer {
                Some(writer) => writer.add(row).await,
                None => Ok(()),
            }
        };
        runs::for_each_row(&rt, inputs.clone(), on_row).await?;
        for writer in &mut writers {
            writer.finish().await?;
        }
        runs::remove_temporary(&rt, &inputs, first_id).await?;
        Ok(writers)
    }

    /// Returns the manifest state that a new shard, one of `count`, inherits from its source shards.
    fn inherited_state(&self, shard: &NewShard, count: u16) -> Edit {
        let mut edit = Edit::default();
        for old in self.sources(&shard.sources) {
            edit.sealed_max = edit.sealed_max.max(old.max_version);
            if let Some(promises) = &old.promises {
                let is_own = |key: &[u8]| self.partitioner.hash(key).shard(count) == shard.tree.owner.shard;
                let own = promises.iter().filter(|(key, _)| is_own(key)).cloned();
                edit.promises.get_or_insert_default().extend(own);
            }
        }
        edit
    }
}

/// Returns the first instance of corruption, if any, as an error.
fn fail_on_damage(tree: &ShardFiles, damages: &[Damage]) -> Result<(), FileError> {
    damages.first().map_or(Ok(()), |damage| {
        let file = tree.dir.join(&damage.file);
        Err(FileError::corrupt(&file, damage.offset, &*damage.why))
    })
}

/// A new shard that is being written.
struct ShardWriter<'a> {
    shard: &'a NewShard,
    /// The rows of `added_rows` that have not been written yet.
    pending: &'a [OwnedRow],
    tables: TableFactory,
    output: MergeOutput,
    /// `None` until the shard's directory has been created.
    manifest: Option<RecoveredManifest>,
}

impl<'a> ShardWriter<'a> {
    fn new(shard: &'a NewShard, template: &TableFactory) -> ShardWriter<'a> {
        ShardWriter {
            shard,
            pending: &shard.added_rows,
            tables: TableFactory { sst: shard.tree.path("sst"), next_id: 1, ..template.clone() },
            output: MergeOutput::default(),
            manifest: None,
        }
    }

    async fn create_folder(&mut self) -> Result<(), FileError> {
        let TableFactory { rt, sst, .. } = &self.tables;
        let tree = &self.shard.tree;
        rt.create_dir(sst).await.map_err(FileError::io(sst))?;
        let current = tree.path(CURRENT);
        let written = rt.replace(&current, &current_line(NO_MANIFEST)).await;
        written.map_err(FileError::io(&current))?;
        self.manifest = Some(RecoveredManifest::read(rt, &tree.path(""), tree.owner).await?);
        Ok(())
    }

    async fn add(&mut self, row: Row<'_>) -> Result<(), FileError> {
        if self.manifest.is_none() {
            self.create_folder().await?;
        }
        self.add_pending(|key| key < row.key).await?;
        self.output.add(&mut self.tables, row.key, row.entry).await
    }

    async fn add_pending(&mut self, is_due: impl Fn(&[u8]) -> bool) -> Result<(), FileError> {
        while let [row, rest @ ..] = self.pending
            && is_due(&row.key)
        {
            let entry = row.entry.as_entry();
            self.output.add(&mut self.tables, &row.key, entry).await?;
            self.pending = rest;
        }
        Ok(())
    }

    /// Writes the remaining added rows and finishes the last table, which frees its buffers.
    async fn finish(&mut self) -> Result<(), FileError> {
        if self.manifest.is_none() && (self.shard.is_required || !self.pending.is_empty()) {
            self.create_folder().await?;
        }
        self.add_pending(|_| true).await?;
        self.output.finish_table().await
    }

    /// Writes the manifest, with the `inherited` state and the new tables.
    async fn commit(self, inherited: Edit, format: RowFormat) -> Result<(), FileError> {
        let (Some(manifest), TableFactory { rt, sst, next_id, .. }) = (self.manifest, self.tables) else {
            return Ok(());
        };
        rt.sync_dir(&sst).await.map_err(FileError::io(&sst))?;
        let added = self.output.done.into_iter().map(|meta| (OUTPUT_LEVEL, meta));
        let edit = Edit { added: added.collect(), next_file_id: next_id, ..inherited };
        // The manifest needs no space for further edits, because the first start begins a new manifest.
        let manifest = manifest.into_manifest(&rt, 0);
        match manifest.append_with_format(&edit, format).await {
            Ok(()) => Ok(()),
            Err(AppendError::Unwritten(error) | AppendError::Unknown(error)) => {
                Err(FileError::io(&self.shard.tree.path(""))(error))
            }
        }
    }
}

/// Measures the progress of one pass. Hashes are uniform, so every new shard counts as the same amount of work.
struct ProgressMeter<'a> {
    /// The number of new shards that earlier passes have written.
    shards_done: u64,
    shards_in_pass: u64,
    shards: u64,
    rows_read: u64,
    rows_expected: u64,
    bytes_unreported: usize,
    unreported: ProgressReport,
    report: &'a mut dyn FnMut(ProgressReport),
}

impl<'a> ProgressMeter<'a> {
    fn new(done: usize, in_pass: usize, all: usize, report: &'a mut dyn FnMut(ProgressReport)) -> ProgressMeter<'a> {
        ProgressMeter {
            shards_done: done as u64,
            shards_in_pass: in_pass as u64,
            shards: all as u64,
            rows_read: 0,
            rows_expected: 0,
            bytes_unreported: 0,
            unreported: ProgressReport::default(),
            report,
        }
    }

    /// Counts a row that was read. `is_copied` is true if the row is being written to a new shard.
    fn count(&mut self, row: Row<'_>, is_copied: bool) {
        let bytes = row.key.len() + row.entry.value().map_or(0, <[u8]>::len);
        self.rows_read += 1;
        self.bytes_unreported += bytes;
        if is_copied {
            self.unreported.rows += 1;
            self.unreported.bytes += bytes;
        }
        if self.rows_read.is_multiple_of(REPORT_ROWS) || self.bytes_unreported >= REPORT_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let of_pass = (100 * self.rows_read / self.rows_expected.max(1)).min(100);
        let percent = (100 * self.shards_done + of_pass * self.shards_in_pass) / self.shards;
        self.bytes_unreported = 0;
        (self.report)(ProgressReport { percent, ..std::mem::take(&mut self.unreported) });
    }
}
