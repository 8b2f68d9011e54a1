//! Scrubs a suspect table. If it is corrupt, a copy without the bad blocks replaces it, and gaps record the lost
//! ranges.
//!
//! ```text
//!  a read or a compaction fails ─▶ the table is suspect ─▶ read it whole ─┬─ all can be read ─▶ no longer suspect
//!                                                                        └─ twice the same wrong bytes ─▶ copy, gaps
//! ```
//!
//! If the wrong bytes differ from one read to the next, the data on the disk is not corrupt: a cable, a controller or
//! the memory is at fault. Nothing is given up then, and the table is scrubbed again later.
//!
//! After a scrub, compactions continue normally. The corrupt file is kept under another name until the shard is opened
//! without a gap, because an operator may want its bytes if no other replica has the rows.
//!
//! Fetching the lost rows, and deciding when a gap may be closed, is done in `node/repair/range_repair.rs`.

use std::rc::Rc;
use std::time::Duration;

use super::gaps;
use crate::store::compaction::job::JobError;
use crate::store::compaction::new_tables::NewTables;
use crate::store::compaction::pace::Pace;
use crate::store::error::FileError;
use crate::store::format::block::{Block, BlockCursor};
use crate::store::format::edit::{Edit, GAPS, TableMeta};
use crate::store::format::table::BlockHandle;
use crate::store::format::{DAMAGED_SUFFIX, table_name};
use crate::store::table::Table;
use crate::store::{Page, ReadError, Store};

/// The minimum time between the two reads that confirm a corrupt block.
const REREAD_DELAY: Duration = Duration::from_secs(1);
/// How long a block that fails with an I/O error may take to become readable before it is given up.
const IO_ERROR_TIMEOUT: Duration = Duration::from_secs(60);

/// A block that cannot be read.
struct BadBlock {
    error: FileError,
    /// The checksum of the bytes that were read, or `None` if the read failed.
    checksum: Option<u32>,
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
        let damage = self.find_bad_blocks(table, pace).await?;
        let Some(first) = damage.first() else {
            table.mark_healthy();
            return Ok(());
        };
        let delay = match damage.iter().any(|bad| bad.checksum.is_none()) {
            true => IO_ERROR_TIMEOUT,
            false => REREAD_DELAY,
        };
        let now = self.rt.now();
        if now.since(table.suspect_since(fingerprint(&damage), now)) < delay {
            // The lane does not wait here. It retries the job after its backoff.
            return Err(JobError::Damaged(first.error.to_string()));
        }
        let damage: Vec<FileError> = damage.into_iter().map(|bad| bad.error).collect();
        let copy = self
            .copy_intact_blocks(table, level, &damage, pace, new_tables)
            .await?;
        self.replace_corrupt_table(table, level, &damage, copy)
            .await
    }

    /// Reads the whole table, and returns the blocks that cannot be read.
    async fn find_bad_blocks(&self, table: &Table, pace: &Pace) -> Result<Vec<BadBlock>, JobError> {
        let mut damage = Vec::new();
        for number in 0.. {
            let Some(handle) = table.index().handle(number) else {
                break;
            };
            match table.read(handle.offset, handle.bytes as usize).await {
                Ok(bytes) => {
                    damage.extend(parse_and_verify(table, handle, &bytes).err().map(|error| {
                        BadBlock {
                            error,
                            checksum: Some(crc32fast::hash(&bytes)),
                        }
                    }))
                }
                Err(error) => damage.push(BadBlock {
                    error,
                    checksum: None,
                }),
            }
            self.yield_if_due(pace).await?;
        }
        Ok(damage)
    }

    /// Writes a copy of the table without the corrupt blocks. Returns `None` if all blocks are corrupt.
    async fn copy_intact_blocks(
        &self,
        table: &Table,
        level: u8,
        damage: &[FileError],
        pace: &Pace,
        new_tables: &NewTables,
    ) -> Result<Option<Rc<Table>>, JobError> {
        let is_damaged = |handle: &BlockHandle| damage.iter().any(|of| of.offset == handle.offset);
        let blocks = (0..).map_while(|number| table.index().handle(number));
        let mut writer = None;
        for handle in blocks.filter(|handle| !is_damaged(handle)) {
            let bytes = table.read(handle.offset, handle.bytes as usize).await?;
            let mut entries = BlockCursor::new(parse_and_verify(table, handle, &bytes)?);
            if writer.is_none() {
                writer = Some(self.new_table(usize::from(level), new_tables).await?);
            }
            let Some(writer) = &mut writer else {
                break;
            };
            while entries.step().unwrap_or(false)
                && let Some((key, stored)) = entries.head()
            {
                // Level 0 is searched from the newest file to the oldest. The copy has a higher id than tables that
                // were written after the original, so none of its entries may end a search.
                writer.add(key, stored.entry, stored.late || level == 0);
            }
            if writer.is_full() {
                writer.drain().await.map_err(JobError::Disk)?;
            }
            self.yield_if_due(pace).await?;
        }
        let Some(writer) = writer else {
            return Ok(None);
        };
        let meta = self
            .finish_table(writer, new_tables)
            .join()
            .await
            .map_err(JobError::Disk)?;
        Ok(Some(self.open_table(meta).await?))
    }

    /// Replaces a corrupt table with the copy of its intact blocks, and with gaps for the others.
    async fn replace_corrupt_table(
        &self,
        table: &Rc<Table>,
        level: u8,
        damage: &[FileError],
        copy: Option<Rc<Table>>,
    ) -> Result<(), JobError> {
        let meta = table.meta();
        // The first gap takes the id of the table, which tells recovery not to remove the table's file.
        let mut id = meta.id;
        let mut gaps = Vec::new();
        for damage in damage.iter().filter_map(|error| table.corrupt_range(error)) {
            gaps.push(TableMeta {
                id,
                bytes: 0,
                smallest: damage.from,
                largest: damage.upto.into(),
                entries: 0,
                tombstones: 0,
                ..*meta
            });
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
        let lost = meta.entries - copy.as_ref().map_or(0, |copy| copy.meta().entries);
        let added = copy.into_iter().map(|copy| (level, copy)).collect();
        self.install_tables(&[meta.id], added, |state| {
            state.obsolete.retain(|other| other.meta().id != meta.id);
            gaps.into_iter().for_each(|gap| state.gaps.add(gap));
            // Watchers may have received rows that are now lost, so they must fetch the current state again.
            self.end_feed();
        });
        table.erase_from(self.shared.cache());
        self.quarantine_table(meta.id).await;
        self.shared.log()(&format!(
            "shard {}: {} of {} rows of a table are lost here until other replicas have sent theirs: {}; the damaged \
             file is kept as {}{DAMAGED_SUFFIX}",
            self.options.shard,
            lost,
            meta.entries,
            damage[0],
            table_name(meta.id),
        ));
        Ok(())
    }

    /// Renames the file of a corrupt table, so that it is not removed as an orphan. If that fails, the next open
    /// renames it.
    pub(crate) async fn quarantine_table(&self, table: u64) {
        let file = self.dir.join("sst").join(table_name(table));
        let mut quarantined = file.clone().into_os_string();
        quarantined.push(DAMAGED_SUFFIX);
        self.rt.rename(&file, quarantined.as_ref()).await.ok();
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

    /// Returns an empty page if the shard has no gap and no suspect table, and an error otherwise.
    pub fn check_intact(&self) -> Result<Page, ReadError> {
        let state = self.state.borrow();
        let mut tables = state.levels.with_levels();
        match state.gaps.is_empty() && !tables.any(|(_, table)| table.is_suspect()) {
            true => Ok(Page::default()),
            false => Err(gaps::gap_error(self.options.shard, None)),
        }
    }

    /// Closes a gap whose rows have been fetched from elsewhere or are given up. After an error the gap stays open.
    pub async fn close_gap(&self, id: u64) -> Result<(), String> {
        if self.closing.get() || !self.gaps().iter().any(|gap| gap.id == id) {
            return Ok(());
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

/// Returns a hash of the offsets and contents of the bad blocks, to detect whether two scrubs have read the same.
fn fingerprint(damage: &[BadBlock]) -> u32 {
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
