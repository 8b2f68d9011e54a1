//! Scrubs a suspect table. If it is corrupt, a copy without the bad blocks replaces it, and gaps record the lost
//! ranges.
//!
//! ```text
//!  a read or a compaction fails ─▶ the table is suspect ─▶ read it whole ─┬─ all can be read ─▶ no longer suspect
//!                                                                        └─ the same wrong bytes ─▶ copy, gaps
//! ```
//!
//! The blobs that the table refers to are read with it. A corrupt blob costs one row, and leaves a gap of one key.
//!
//! Two scrubs must find the same wrong bytes, and the second one then reads them `CONFIRMING_READS` more times. If the
//! bytes differ from one read to the next, the data on the disk is not corrupt: a cable, a controller or the memory is
//! at fault. Nothing is given up then, and the table is scrubbed again later.
//!
//! After a scrub, compactions continue normally. The corrupt file is kept under another name until the shard is opened
//! without a gap, because an operator may want its bytes if no other replica has the rows.
//!
//! Fetching the lost rows, and deciding when they are complete, is done in `node/repair/range_repair.rs`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::gaps;
use crate::base::hash::KeyHash;
use crate::base::version::Version;
use crate::store::compaction::job::JobError;
use crate::store::compaction::new_tables::NewTables;
use crate::store::compaction::pace::Pace;
use crate::store::error::FileError;
use crate::store::format::block::{Block, BlockCursor};
use crate::store::format::edit::{Edit, GAPS, TableMeta};
use crate::store::format::table::BlockHandle;
use crate::store::format::{DAMAGED_SUFFIX, blob_name, table_name};
use crate::store::table::Table;
use crate::store::table::blobs::Blob;
use crate::store::{ReadError, Store};

/// The minimum time between the two scrubs that find a corrupt block.
const REREAD_DELAY: Duration = Duration::from_secs(1);
/// How often the second scrub reads the wrong bytes again before it gives them up. A short block has so few bits that
/// two transient errors may flip the same one.
const CONFIRMING_READS: usize = 3;
/// The pause before each confirming read. It is short, because the compactions of the core wait meanwhile.
const CONFIRMING_READ_DELAY: Duration = Duration::from_millis(100);
/// How long a block that fails with an I/O error may take to become readable before it is given up.
const IO_ERROR_TIMEOUT: Duration = Duration::from_secs(60);

/// A block or a blob that cannot be read.
struct BadPart {
    error: FileError,
    /// The checksum of the bytes that were read, or `None` if the disk has refused the read.
    checksum: Option<u32>,
    /// The block that is bad, or that refers to the bad blob.
    block: BlockHandle,
    /// The row of a blob, or `None` for a block.
    blob_row: Option<BlobRow>,
}

struct BlobRow {
    key: Vec<u8>,
    version: Version,
    blob: Blob,
}

impl Store {
    /// Scrubs a suspect table: replaces it if it is corrupt, and marks it healthy if it can be read completely.
    pub(crate) async fn scrub(
        &self,
        id: u64,
        pace: &Pace,
        new_tables: &NewTables,
    ) -> Result<(), JobError> {
        let levels = self.levels();
        let mut tables = levels.with_levels();
        let Some((level, table)) = tables.find(|(_, table)| table.meta().id == id) else {
            return Ok(());
        };
        let damage = self.find_bad_parts(table, pace, || true).await?;
        let Some(first) = damage.first() else {
            table.mark_healthy();
            return Ok(());
        };
        let delay = match damage.iter().any(|bad| bad.checksum.is_none()) {
            true => IO_ERROR_TIMEOUT,
            false => REREAD_DELAY,
        };
        let now = self.rt.now();
        if now.since(table.suspect_since(fingerprint(&damage), now)) < delay
            || !self.confirm_damage(table, &damage, pace).await?
        {
            // The lane does not wait here. It retries the job after its backoff.
            return Err(JobError::Damaged(first.error.to_string()));
        }
        let (copy, intact_rows) = self
            .copy_intact_blocks(table, level, &damage, pace, new_tables)
            .await?;
        self.replace_corrupt_table(table, level, &damage, (copy, intact_rows))
            .await
    }

    /// Reads the parts with wrong bytes again, and returns true if every read returns the same bytes as before. Parts
    /// that the disk refuses to read are left out, because they have been tried for `IO_ERROR_TIMEOUT`.
    async fn confirm_damage(
        &self,
        table: &Table,
        damage: &[BadPart],
        pace: &Pace,
    ) -> Result<bool, JobError> {
        for _ in 0..CONFIRMING_READS {
            self.rt.sleep(CONFIRMING_READ_DELAY).await;
            for bad in damage.iter().filter(|bad| bad.checksum.is_some()) {
                let read = match &bad.blob_row {
                    Some(row) => row.blob.read_raw().await,
                    None => table.read(bad.block.offset, bad.block.bytes as usize).await,
                };
                if checksum_of(&read) != bad.checksum {
                    return Ok(false);
                }
                self.yield_if_due(pace).await?;
            }
        }
        Ok(true)
    }

    /// Reads a table and its blobs. If that fails, the table becomes suspect, so that it is scrubbed next. The
    /// verification ends early if level 0 needs a compaction.
    pub(crate) async fn verify(&self, id: u64, pace: &Pace) -> Result<(), JobError> {
        self.scheduler.verification_due.set(None);
        let levels = self.levels();
        if let Some((_, table)) = levels
            .with_levels()
            .find(|(_, table)| table.meta().id == id)
        {
            self.find_bad_parts(table, pace, || !self.is_level_0_long())
                .await?;
        }
        Ok(())
    }

    /// Reads the table with its blobs while `goes_on` returns true, and returns the parts that cannot be read.
    async fn find_bad_parts(
        &self,
        table: &Rc<Table>,
        pace: &Pace,
        goes_on: impl Fn() -> bool,
    ) -> Result<Vec<BadPart>, JobError> {
        let mut damage = Vec::new();
        let blocks = (0..).map_while(|number| table.index().handle(number));
        for handle in blocks.take_while(|_| goes_on()) {
            let read = table.read(handle.offset, handle.bytes as usize).await;
            match check(handle, read, |bytes| {
                parse_and_verify(table, handle, &bytes)
            }) {
                Ok(_) if table.blob_files().is_empty() => {}
                Ok(block) => {
                    self.find_bad_blobs(table, (handle, block), &mut damage, pace)
                        .await?
                }
                Err(bad) => damage.push(*bad),
            }
            self.yield_if_due(pace).await?;
        }
        Ok(damage)
    }

    /// Reads the blobs that one block refers to, and adds those that cannot be read to `damage`.
    async fn find_bad_blobs(
        &self,
        table: &Rc<Table>,
        (handle, block): (BlockHandle, Rc<Block>),
        damage: &mut Vec<BadPart>,
        pace: &Pace,
    ) -> Result<(), JobError> {
        let mut entries = BlockCursor::new(block);
        while entries.step().unwrap_or(false)
            && let Some((key, stored)) = entries.head()
        {
            if !entries.is_reference() {
                continue;
            }
            let blob = table.blob(&stored.entry);
            let read = blob.read_raw().await;
            if let Err(bad) = check(handle, read, |bytes| blob.unpack(bytes)) {
                let blob_row = Some(BlobRow {
                    key: key.to_vec(),
                    version: stored.entry.version,
                    blob,
                });
                damage.push(BadPart { blob_row, ..*bad });
            }
            self.yield_if_due(pace).await?;
        }
        Ok(())
    }

    /// Writes a copy of the table without the corrupt blocks and the rows of corrupt blobs. Returns the copy, unless no
    /// row is left, and the number of intact rows, which includes those that a cleanup removes.
    async fn copy_intact_blocks(
        &self,
        table: &Table,
        level: u8,
        damage: &[BadPart],
        pace: &Pace,
        new_tables: &NewTables,
    ) -> Result<(Option<Rc<Table>>, u64), JobError> {
        let is_damaged = |handle: &BlockHandle| {
            damage
                .iter()
                .any(|bad| bad.blob_row.is_none() && bad.error.offset == handle.offset)
        };
        let lost_rows = damage.iter().filter_map(|bad| bad.blob_row.as_ref());
        let lost_keys: BTreeSet<&[u8]> = lost_rows.map(|row| &row.key[..]).collect();
        let blocks = (0..).map_while(|number| table.index().handle(number));
        let (mut writer, mut intact_rows, is_cleaned_up) = (None, 0, self.cleanup_filter());
        for handle in blocks.filter(|handle| !is_damaged(handle)) {
            let bytes = table.read(handle.offset, handle.bytes as usize).await?;
            let mut entries = BlockCursor::new(parse_and_verify(table, handle, &bytes)?);
            while entries.step().unwrap_or(false)
                && let Some((key, stored)) = entries.head()
            {
                if lost_keys.contains(key) {
                    continue;
                }
                intact_rows += 1;
                if is_cleaned_up(key) {
                    continue;
                }
                let writer = match &mut writer {
                    Some(writer) => writer,
                    none => none.insert(self.new_table(level.into(), new_tables).await?),
                };
                // Level 0 is searched from the newest file to the oldest. The copy has a higher id than tables that
                // were written after the original, so none of its entries may end a search.
                let late = stored.late || level == 0;
                match entries.is_reference() {
                    true => writer.add_reference(key, stored.entry, late),
                    false => writer.add(key, stored.entry, late),
                }
            }
            if let Some(writer) = writer.as_mut().filter(|writer| writer.is_full()) {
                writer.drain().await.map_err(JobError::Disk)?;
            }
            self.yield_if_due(pace).await?;
        }
        let Some(writer) = writer else {
            return Ok((None, intact_rows));
        };
        let meta = self
            .finish_table(writer, new_tables)
            .join()
            .await
            .map_err(JobError::Disk)?;
        Ok((Some(self.open_table(meta).await?), intact_rows))
    }

    /// Replaces a corrupt table with the copy of its intact blocks, and with gaps for the others.
    async fn replace_corrupt_table(
        &self,
        table: &Rc<Table>,
        level: u8,
        damage: &[BadPart],
        (copy, intact_rows): (Option<Rc<Table>>, u64),
    ) -> Result<(), JobError> {
        let meta = table.meta();
        // The first gap takes the id of the table, which tells recovery not to remove the table's file.
        let mut id = meta.id;
        let mut gaps = Vec::new();
        for gap in damage.iter().filter_map(|bad| bad.gap(table)) {
            gaps.push(TableMeta { id, ..gap });
            id = self.next_table_id.get();
            self.next_table_id.set(id + 1);
        }
        let copied = copy.iter().map(|copy| (level, copy.meta().clone()));
        let edit = Edit {
            added: copied
                .chain(gaps.iter().map(|gap| (GAPS, gap.clone())))
                .collect(),
            removed: vec![(level, meta.id)],
            ..self.empty_edit()
        };
        self.commit_edit(edit).await?;
        let lost = meta.entries - intact_rows;
        let added = copy.into_iter().map(|copy| (level, copy)).collect();
        self.install_tables(&[meta.id], added, |state| {
            state.obsolete.retain(|other| other.meta().id != meta.id);
            gaps.into_iter().for_each(|gap| state.gaps.add(gap));
            // Watchers may have received rows that are now lost, so they must fetch the current state again.
            self.end_feed();
        });
        table.erase_from(self.shared.cache());
        self.quarantine_table(meta.id).await;
        let lost_rows = damage.iter().filter_map(|bad| bad.blob_row.as_ref());
        let files: BTreeSet<u64> = lost_rows.map(|row| row.blob.reference.file).collect();
        for file in files {
            // The file stays in use for its other values. The second name keeps it from garbage collection.
            let path = self.blob_dir.path_of(file);
            self.rt.link(&path, &quarantined(&path)).await.ok();
        }
        self.shared.log()(&format!(
            "shard {}: {} of {} rows of a table are lost here until other replicas have sent theirs: {}; the damaged \
             file is kept as {}{DAMAGED_SUFFIX}",
            self.options.shard,
            lost,
            meta.entries,
            damage[0].error,
            damage[0]
                .blob_row
                .as_ref()
                .map_or(table_name(meta.id), |row| blob_name(
                    row.blob.reference.file
                )),
        ));
        Ok(())
    }

    /// Renames the file of a corrupt table, so that it is not removed as an orphan. If that fails, the next open
    /// renames it.
    pub(crate) async fn quarantine_table(&self, table: u64) {
        let file = self.dir.join("sst").join(table_name(table));
        self.rt.rename(&file, &quarantined(&file)).await.ok();
    }

    /// Returns the key ranges that this shard has lost. The `max_version` of each bounds the versions of the lost rows.
    #[must_use]
    pub fn gaps(&self) -> Vec<TableMeta> {
        self.state.borrow().gaps.iter().cloned().collect()
    }

    /// Returns true if this shard has lost all its rows, and waits for those of the other replicas.
    #[must_use]
    pub fn is_wiped(&self) -> bool {
        let gaps = &self.state.borrow().gaps;
        !gaps.is_empty() && gaps.cover_all_keys()
    }

    /// Fails if the shard has a gap or a suspect table.
    pub(crate) fn ensure_intact(&self) -> Result<(), ReadError> {
        let state = self.state.borrow();
        let mut tables = state.levels.with_levels();
        match state.gaps.is_empty() && !tables.any(|(_, table)| table.is_suspect()) {
            true => Ok(()),
            false => Err(gaps::gap_error(self.options.shard, None)),
        }
    }

    /// Closes the gaps of single keys that have been written or deleted since, so that their lost rows no longer
    /// matter. After an error the gap stays open until the next call.
    pub(crate) async fn close_overwritten_gaps(&self) {
        let gaps = self.gaps().into_iter();
        for gap in gaps.filter(|gap| gap.smallest == gap.largest && self.is_writable.get()) {
            let key = &gap.smallest;
            let found = self.version_from_disk(key, KeyHash::of(key)).await;
            if found.is_ok_and(|version| version > Some(gap.max_version)) {
                self.close_gap(gap.id).await.ok();
            }
        }
    }

    /// Closes a gap whose rows have been fetched from elsewhere or are given up. After an error the gap stays open.
    pub async fn close_gap(&self, id: u64) -> Result<(), String> {
        if self.closing.get() || !self.gaps().iter().any(|gap| gap.id == id) {
            return Ok(());
        }
        // Removing one gap twice would contradict the manifest, which is fatal.
        if self.is_closing_gap.replace(true) {
            return Err("a gap is already being closed".to_owned());
        }
        self.scheduler.job_started();
        let edit = Edit {
            removed: vec![(GAPS, id)],
            ..self.empty_edit()
        };
        let committed = self.commit_edit(edit).await;
        if committed.is_ok() {
            self.state.borrow_mut().gaps.remove(id);
        }
        self.is_closing_gap.set(false);
        self.scheduler.job_ended();
        committed.map_err(|error| match error {
            JobError::Manifest(why) => {
                self.fail(&why);
                why
            }
            other => format!("{other:?}"),
        })
    }
}

impl BadPart {
    /// Returns the gap that this part of `table` leaves, with the id of the table.
    fn gap(&self, table: &Table) -> Option<TableMeta> {
        let meta = table.meta();
        let ((smallest, largest), (min_version, max_version)) = match &self.blob_row {
            Some(row) => (
                (row.key.clone(), row.key.clone()),
                (row.version, row.version),
            ),
            None => {
                let range = table.corrupt_range(&self.error)?;
                (
                    (range.from, range.upto.into()),
                    (meta.min_version, meta.max_version),
                )
            }
        };
        Some(TableMeta {
            bytes: 0,
            smallest,
            largest,
            entries: 0,
            tombstones: 0,
            min_version,
            max_version,
            ..*meta
        })
    }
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

/// Parses a block, and checks that all its entries can be decoded.
fn parse_and_verify(
    table: &Table,
    handle: BlockHandle,
    bytes: &[u8],
) -> Result<Rc<Block>, FileError> {
    let block = table.parse(bytes, handle)?;
    let mut entries = BlockCursor::new(Rc::clone(&block));
    loop {
        match entries.step() {
            Ok(true) => {}
            Ok(false) => return Ok(block),
            Err(why) => return Err(table.damaged(handle, why)),
        }
    }
}
