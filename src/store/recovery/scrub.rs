//! Scrubs a suspect table. If it is corrupt, a copy without the bad blocks replaces it, and gaps record the lost
//! ranges.
//!
//! ```text
//!  a read or a compaction fails ─▶ the table is suspect ─▶ read it whole ─┬─ all can be read ─▶ no longer suspect
//!                                                                        └─ the same wrong bytes ─▶ copy, gaps
//! ```
//!
//! The blobs that the table refers to are read with it. A corrupt blob costs one row, and leaves a gap of one key.
//! A corrupt index or filter costs no row, because the blocks can also be found by their trailers.
//!
//! Two scrubs must find the same wrong bytes, and the second one then reads them `CONFIRMING_READS` more times. If the
//! bytes differ from one read to the next, the data on the disk is not corrupt: a cable, a controller or the memory is
//! at fault. Nothing is given up then, and the table is scrubbed again later.
//!
//! A block that the disk refuses to read is given up after `IO_ERROR_TIMEOUT`, but only if other replicas can send its
//! rows. The only replica keeps trying, and its compactions wait, because the disk may work again. A read that fails
//! for lack of descriptors, memory or rights says nothing about the block, so every replica keeps trying then.
//!
//! After a scrub, compactions continue normally. The corrupt file is kept under another name until the shard is opened
//! without a gap, because an operator may want its bytes if no other replica has the rows.
//!
//! Fetching the lost rows, and deciding when they are complete, is done in `node/repair/range_repair.rs`.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use crate::base::bugs::{self, Bug};
use crate::base::quote::quoted;
use crate::base::version::Version;
use crate::rt::disk::IoClass;
use crate::store::Store;
use crate::store::compaction::job::{Job, JobError};
use crate::store::error::FileError;
use crate::store::format::block::{Block, BlockCursor};
use crate::store::format::edit::{Edit, GAPS, TableMeta};
use crate::store::format::table::{BLOCK_TRAILER_BYTES, BlockHandle, stated_block_bytes};
use crate::store::format::{Corrupt, DAMAGED_SUFFIX, blob_name, table_name};
use crate::store::levels::Levels;
use crate::store::table::blobs::Blob;
use crate::store::table::index_range::IndexRange;
use crate::store::table::{CorruptRange, Table};

/// The minimum time between the two scrubs that find a corrupt block.
const REREAD_DELAY: Duration = Duration::from_secs(1);
/// How often the second scrub reads the wrong bytes again before it gives them up. A short block has so few bits that
/// two transient errors may flip the same one.
const CONFIRMING_READS: usize = 3;
/// The pause before each confirming read. It is short, because the compactions of the core wait meanwhile.
const CONFIRMING_READ_DELAY: Duration = Duration::from_millis(100);
/// How long a block that fails with an I/O error may take to become readable before it is given up.
const IO_ERROR_TIMEOUT: Duration = Duration::from_secs(60);
/// A verification begins no further table after this long.
const VERIFICATION_STEP: Duration = Duration::from_millis(100);
/// The log names the keys of at most this many gaps of one table.
const LOGGED_GAPS_MAX: usize = 10;

/// A block or a blob that cannot be read.
struct BadPart {
    error: FileError,
    /// The checksum of the bytes that were read, or `None` if the disk has refused the read.
    checksum: Option<u32>,
    /// The block that is bad, or that refers to the bad blob.
    block: BlockHandle,
    /// The row of a blob, or `None` for a block.
    blob_row: Option<BlobRow>,
    /// The keys that are lost with a data block.
    lost_range: Option<CorruptRange>,
}

/// The result of reading a table.
#[derive(Default)]
struct Findings {
    damage: Vec<BadPart>,
    /// The data blocks that can be read, in key order.
    intact: Vec<BlockHandle>,
}

struct BlobRow {
    key: Vec<u8>,
    version: Version,
    blob: Blob,
}

/// The part of a corrupt table that can be read.
struct IntactPart {
    /// `None` if no row is left.
    copy: Option<Rc<Table>>,
    /// The number of intact rows, including those that a cleanup removes.
    rows: u64,
}

/// Scrubs a suspect table: replaces it if it is corrupt, and marks it healthy if it can be read completely.
pub(in crate::store) async fn scrub(job: &Job<'_>, id: u64) -> Result<(), JobError> {
    let levels = job.store.levels();
    match Scrub::of(job, &levels, id) {
        Some(scrub) => scrub.run().await,
        None => Ok(()),
    }
}

/// Reads a table and its blobs. If that fails, the table becomes suspect, so that it is scrubbed next. The
/// verification ends early if compaction is behind, and is then due again.
///
/// Further tables that are due follow while the job is short, because choosing a job can cost more than a small table.
pub(in crate::store) async fn verify(job: &Job<'_>, first: u64) -> Result<(), JobError> {
    let store = job.store;
    let due = &store.scheduler.verification_due;
    let until = store.rt.now() + VERIFICATION_STEP;
    let mut next = Some(first);
    while let Some(id) = next {
        due.borrow_mut().remove(&id);
        let levels = store.levels();
        if let Some(scrub) = Scrub::of(job, &levels, id) {
            scrub.find_bad_parts(|| !store.is_compaction_behind()).await?;
            if store.is_compaction_behind() {
                due.borrow_mut().insert(id);
                break;
            }
        }
        next = due.borrow().first().copied().filter(|_| store.rt.now() < until);
    }
    Ok(())
}

impl Store {
    /// Has all tables verified in the background, while no compaction is due.
    pub(crate) fn verify_tables(&self) {
        self.scheduler.verification_due.replace(self.levels().tables().map(|table| table.meta().id).collect());
        self.shared.wake();
    }
}

/// The scrub of one table.
struct Scrub<'a> {
    store: &'a Store,
    job: &'a Job<'a>,
    table: &'a Rc<Table>,
    /// The number of the table's level.
    number: u8,
}

impl<'a> Scrub<'a> {
    /// Returns `None` if the table has left the tree.
    fn of(job: &'a Job<'a>, levels: &'a Levels, id: u64) -> Option<Scrub<'a>> {
        let (number, table) = levels.find(id)?;
        Some(Scrub { store: job.store, job, table, number })
    }

    async fn run(&self) -> Result<(), JobError> {
        let Findings { mut damage, intact } = self.find_bad_parts(|| true).await?;
        if let Some(at) = damage.iter().position(|bad| bad.error.is_no_damage()) {
            return Err(damage.swap_remove(at).error.into());
        }
        let Some(first) = damage.first() else {
            self.table.mark_healthy();
            return Ok(());
        };
        if let Some(kept) = damage.iter().find(|bad| !self.store.shared.may_give_up(&bad.error)) {
            self.table.mark_unreadable();
            let advice = "no other replica has these rows, so they are kept; mend the disk, or salvage the directory";
            return Err(JobError::Damaged(format!("{}; {advice}", kept.error)));
        }
        let delay = if damage.iter().any(|bad| bad.checksum.is_none()) { IO_ERROR_TIMEOUT } else { REREAD_DELAY };
        let now = self.store.rt.now();
        if now.since(self.table.suspect_since(fingerprint(&damage), now)) < delay
            || !self.confirm_damage(&damage).await?
        {
            // The lane does not wait here. It retries the job after its backoff.
            return Err(JobError::Damaged(first.error.to_string()));
        }
        let intact = self.copy_intact_blocks(&intact, &damage).await?;
        self.replace_corrupt_table(&damage, intact).await
    }

    /// Reads the bad parts again, and returns true if every read returns the same bytes as before, or fails as before.
    async fn confirm_damage(&self, damage: &[BadPart]) -> Result<bool, JobError> {
        for _ in 0..CONFIRMING_READS {
            self.store.rt.sleep(CONFIRMING_READ_DELAY).await;
            for bad in damage {
                let read = match &bad.blob_row {
                    Some(row) => row.blob.read_raw().await,
                    None => self.read(bad.block).await,
                };
                if checksum_of(&read) != bad.checksum {
                    return Ok(false);
                }
                self.job.yield_if_due().await?;
            }
        }
        Ok(true)
    }

    async fn read(&self, at: BlockHandle) -> Result<Vec<u8>, FileError> {
        self.table.read(IoClass::Background, at.offset, at.bytes as usize).await
    }

    /// Reads the table with its blobs while `goes_on` returns true.
    async fn find_bad_parts(&self, goes_on: impl Fn() -> bool) -> Result<Findings, JobError> {
        let mut findings = Findings::default();
        if !goes_on() {
            return Ok(findings);
        }
        let footer = self.table.footer();
        if let Err(bad) = check(footer.filter, self.read(footer.filter).await, |bytes| self.table.parse_filter(&bytes))
        {
            findings.damage.push(*bad);
        }
        let index = match check(footer.index, self.read(footer.index).await, |bytes| self.table.parse_index(&bytes)) {
            Ok(index) => Some(index),
            Err(bad) => {
                findings.damage.push(*bad);
                self.table.pinned_index()
            }
        };
        if let Some(index) = index {
            self.read_by_index(&index, &goes_on, &mut findings).await?;
            return Ok(findings);
        }
        let partitions = self.table.index_partitions();
        for number in (0..partitions.count()).take_while(|_| goes_on()) {
            let read = self.read(partitions.get(number).handle.at).await;
            match read.and_then(|bytes| self.table.parse_index_partition(number, &bytes)) {
                Ok(index) => self.read_by_index(&index, &goes_on, &mut findings).await?,
                Err(_) => self.read_by_trailers(number, &mut findings).await?,
            }
        }
        findings.intact.sort_unstable_by_key(|block| block.offset);
        Ok(findings)
    }

    async fn read_by_index(
        &self,
        index: &IndexRange,
        goes_on: impl Fn() -> bool,
        findings: &mut Findings,
    ) -> Result<(), JobError> {
        for handle in index.handles().take_while(|_| goes_on()) {
            match self.read_block(handle, |key| index.is_in_block(key, handle)).await {
                Ok(block) => self.add_intact(handle, block, findings).await?,
                Err(bad) => {
                    let lost_range = Some(self.table.range_between(index.bounds(handle.offset)));
                    findings.damage.push(BadPart { lost_range, ..*bad });
                }
            }
            self.job.yield_if_due().await?;
        }
        Ok(())
    }

    /// Reads the blocks of a corrupt partition of the index from last to first. If one is bad too, those before it
    /// cannot be found, and are lost with it.
    async fn read_by_trailers(&self, partition: usize, findings: &mut Findings) -> Result<(), JobError> {
        let mut unread = self.table.index_partitions().get(partition).data.clone();
        let [start, mut end] = self.table.index_partitions().bounds(partition);
        while !unread.is_empty() {
            let is_in_block = |key: &[u8]| start.as_deref() <= Some(key) && end.as_deref().is_none_or(|end| key < end);
            let (handle, block) = match self.read_last_block(&unread, is_in_block).await {
                Ok(found) => found,
                Err(bad) => {
                    let lost_range = Some(self.table.range_between([start, end]));
                    findings.damage.push(BadPart { lost_range, ..*bad });
                    return Ok(());
                }
            };
            let mut entries = BlockCursor::new(Rc::clone(&block));
            entries.step().map_err(|why| self.table.damaged(handle, why))?;
            end = entries.key().map(|(key, _)| key.to_vec());
            unread.end = handle.offset;
            self.add_intact(handle, block, findings).await?;
            self.job.yield_if_due().await?;
        }
        Ok(())
    }

    /// Reads the last data block in a range of the file.
    async fn read_last_block(
        &self,
        range: &Range<u64>,
        is_in_block: impl Fn(&[u8]) -> bool,
    ) -> Result<(BlockHandle, Rc<Block>), Box<BadPart>> {
        let last = |bytes: u32| BlockHandle { offset: range.end.saturating_sub(bytes.into()), bytes };
        let trailer = last(BLOCK_TRAILER_BYTES as u32);
        let handle = check(trailer, self.read(trailer).await, |read| {
            let bytes = stated_block_bytes(&read).filter(|bytes| u64::from(*bytes) <= range.end - range.start);
            bytes.map(last).ok_or_else(|| self.table.damaged(trailer, Corrupt("a block of an impossible length")))
        })?;
        Ok((handle, self.read_block(handle, is_in_block).await?))
    }

    async fn read_block(
        &self,
        handle: BlockHandle,
        is_in_block: impl Fn(&[u8]) -> bool,
    ) -> Result<Rc<Block>, Box<BadPart>> {
        check(handle, self.read(handle).await, |bytes| self.table.parse_and_verify(&bytes, handle, is_in_block))
    }

    /// Records a data block that can be read, and reads its blobs.
    async fn add_intact(&self, handle: BlockHandle, block: Rc<Block>, findings: &mut Findings) -> Result<(), JobError> {
        findings.intact.push(handle);
        if self.table.blob_files().is_empty() {
            return Ok(());
        }
        self.find_bad_blobs(handle, block, &mut findings.damage).await
    }

    /// Reads the blobs that one block refers to, and adds those that cannot be read to `damage`.
    async fn find_bad_blobs(
        &self,
        handle: BlockHandle,
        block: Rc<Block>,
        damage: &mut Vec<BadPart>,
    ) -> Result<(), JobError> {
        let mut entries = BlockCursor::new(block);
        while entries.step().unwrap_or(false)
            && let Some((key, stored)) = entries.head()
        {
            if !entries.is_reference() {
                continue;
            }
            let blob = self.table.blob(&stored.entry);
            let read = blob.read_raw().await;
            if let Err(bad) = check(handle, read, |bytes| blob.unpack(bytes)) {
                let blob_row = Some(BlobRow { key: key.to_vec(), version: stored.entry.version, blob });
                damage.push(BadPart { blob_row, ..*bad });
            }
            self.job.yield_if_due().await?;
        }
        Ok(())
    }

    /// Writes a copy of the table without the corrupt blocks and the rows of corrupt blobs.
    async fn copy_intact_blocks(&self, blocks: &[BlockHandle], damage: &[BadPart]) -> Result<IntactPart, JobError> {
        let lost_rows = damage.iter().filter_map(|bad| bad.blob_row.as_ref());
        let lost_keys: BTreeSet<&[u8]> = lost_rows.map(|row| &row.key[..]).collect();
        let mut writer = None;
        let mut rows = 0;
        let is_cleaned_up = self.store.cleanup.filter(self.store.partitioner());
        for handle in blocks {
            let mut entries = BlockCursor::new(self.table.read_block(*handle).await?);
            while entries.step().unwrap_or(false)
                && let Some((key, stored)) = entries.head()
            {
                if lost_keys.contains(key) {
                    continue;
                }
                rows += 1;
                if is_cleaned_up(key) {
                    continue;
                }
                let writer = match &mut writer {
                    Some(writer) => writer,
                    none => none.insert(self.job.new_tables.create(self.number.into()).await?),
                };
                // Level 0 is searched from the newest file to the oldest. The copy has a higher id than tables that
                // were written after the original, so none of its entries may end a search.
                let late = stored.late || self.number == 0;
                if entries.is_reference() {
                    writer.add_reference(key, stored.entry, late)
                } else {
                    writer.add(key, stored.entry, late)
                }
            }
            if let Some(writer) = writer.as_mut().filter(|writer| writer.is_full()) {
                writer.drain().await.map_err(JobError::Disk)?;
            }
            self.job.yield_if_due().await?;
        }
        let Some(writer) = writer else {
            return Ok(IntactPart { copy: None, rows });
        };
        let meta = self.job.new_tables.finish(writer).join().await.map_err(JobError::Disk)?;
        let copy = Some(self.job.new_tables.open(meta).await?);
        Ok(IntactPart { copy, rows })
    }

    /// Replaces a corrupt table with the copy of its intact blocks, and with gaps for the others.
    async fn replace_corrupt_table(
        &self,
        damage: &[BadPart],
        IntactPart { copy, rows }: IntactPart,
    ) -> Result<(), JobError> {
        let meta = self.table.meta();
        // The first gap takes the id of the table, which tells recovery not to remove the table's file.
        let mut id = meta.id;
        let mut gaps = Vec::new();
        for gap in damage.iter().filter_map(|bad| bad.gap(self.table)) {
            gaps.push(TableMeta { id, ..gap });
            id = self.store.next_table_id.get();
            self.store.next_table_id.set(id + 1);
        }
        let copied = copy.iter().map(|copy| (self.number, copy.meta().clone()));
        let edit = Edit {
            added: copied.chain(gaps.iter().map(|gap| (GAPS, gap.clone()))).collect(),
            removed: vec![(self.number, meta.id)],
            ..self.store.empty_edit()
        };
        self.store.commit_edit(edit).await?;
        let lost = meta.entries.saturating_sub(rows);
        let keys = describe_keys(&gaps);
        let added = copy.into_iter().map(|copy| (self.number, copy)).collect();
        self.store.install_tables(&[meta.id], added, |state| {
            state.obsolete.retain(|other| other.meta().id != meta.id);
            gaps.into_iter().for_each(|gap| state.gaps.add(gap));
            state.repair.on_rows_lost();
            // Watchers may have received rows that are now lost, so they must fetch the current state again.
            self.store.feed.end();
            if !bugs::is_active(Bug::GapKeepsCachedRows) {
                self.store.cached_rows.clear();
            }
        });
        self.store.save_repair_state();
        self.store.uncache_table(self.table, self.job.pace).await;
        quarantine_table(self.store, meta.id).await;
        if lost == 0 {
            let shard = self.store.options.shard;
            self.store.shared.log()(&format!(
                "shard {shard}: a damaged table was rewritten without loss: {}",
                damage[0].error
            ));
            return Ok(());
        }
        let lost_rows = damage.iter().filter_map(|bad| bad.blob_row.as_ref());
        let files: BTreeSet<u64> = lost_rows.map(|row| row.blob.reference.file).collect();
        for file in files {
            // The file stays in use for its other values. The second name keeps it from garbage collection.
            let path = self.store.blob_dir.path_of(file);
            self.store.rt.link(&path, &quarantined(&path)).await.ok();
        }
        self.store.shared.log()(&format!(
            "shard {}: {} of {} rows of a table are lost here until other replicas have sent theirs: {}; the damaged \
             file is kept as {}{DAMAGED_SUFFIX}; affected keys: {keys}",
            self.store.options.shard,
            lost,
            meta.entries,
            damage[0].error,
            damage[0].blob_row.as_ref().map_or(table_name(meta.id), |row| blob_name(row.blob.reference.file)),
        ));
        Ok(())
    }
}

/// Renames the file of a corrupt table, so that it is not removed as an orphan. If that fails, the next open
/// renames it.
pub(super) async fn quarantine_table(store: &Store, table: u64) {
    let file = store.dir.join("sst").join(table_name(table));
    store.rt.rename(&file, &quarantined(&file)).await.ok();
}

impl BadPart {
    /// Returns the gap that this part of `table` leaves, with the id of the table. An index or filter leaves none.
    fn gap(&self, table: &Table) -> Option<TableMeta> {
        let meta = table.meta();
        let ((smallest, largest), (min_version, max_version)) = match &self.blob_row {
            Some(row) => ((row.key.clone(), row.key.clone()), (row.version, row.version)),
            None => {
                let range = self.lost_range.as_ref()?;
                ((range.from.clone(), range.upto.to_vec()), (meta.min_version, meta.max_version))
            }
        };
        Some(TableMeta { bytes: 0, smallest, largest, entries: 0, tombstones: 0, min_version, max_version, ..*meta })
    }
}

/// Names the keys of the first gaps for the log. The end of a range is left out, because it is not a real key.
fn describe_keys(gaps: &[TableMeta]) -> String {
    let name = |gap: &TableMeta| {
        if gap.smallest == gap.largest {
            quoted(&gap.smallest)
        } else {
            format!("a block from {}", quoted(&gap.smallest))
        }
    };
    let mut names: Vec<String> = gaps.iter().take(LOGGED_GAPS_MAX).map(name).collect();
    if gaps.len() > names.len() {
        names.push(format!("and {} more", gaps.len() - names.len()));
    }
    names.join(", ")
}

/// Parses the result of a read, or describes what is wrong with it.
fn check<T>(
    block: BlockHandle,
    read: Result<Vec<u8>, FileError>,
    parse: impl FnOnce(Vec<u8>) -> Result<T, FileError>,
) -> Result<T, Box<BadPart>> {
    let checksum = checksum_of(&read);
    read.and_then(parse).map_err(|error| {
        Box::new(BadPart {
            checksum: checksum.filter(|_| error.io.is_none()),
            error,
            block,
            blob_row: None,
            lost_range: None,
        })
    })
}

/// Returns the checksum of the bytes of a read: 0 if the file lacks them, and `None` after an I/O error.
fn checksum_of(read: &Result<Vec<u8>, FileError>) -> Option<u32> {
    match read {
        Ok(bytes) => Some(crc32fast::hash(bytes)),
        Err(error) => error.io.is_none().then_some(0),
    }
}

/// Returns the name under which a corrupt file is kept.
fn quarantined(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(DAMAGED_SUFFIX);
    name.into()
}

/// Returns a hash of the offsets and contents of the bad blocks, to detect whether two scrubs have read the same.
fn fingerprint(damage: &[BadPart]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for bad in damage {
        hasher.update(&bad.error.offset.to_le_bytes());
        hasher.update(&bad.checksum.map_or([0; 4], u32::to_le_bytes));
    }
    hasher.finalize()
}
