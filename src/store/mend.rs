//! Puts a damaged table right: a copy without its damaged blocks takes its place, and gaps say what is missing.
//!
//! ```text
//!  a read or a compaction fails ─▶ the table is suspect ─▶ read it whole ─┬─ all can be read ─▶ no longer suspect
//!                                                                        └─ twice the same wrong bytes ─▶ copy, gaps
//! ```
//!
//! Bytes that are wrong in another way each time are not damaged on the disk: a cable, a controller or the memory is at
//! fault. Then nothing is given up, and the table is looked into again later.
//!
//! Compactions then go on as if nothing had happened. The damaged file is kept under another name until the shard is
//! opened without a gap: where no other replica has its rows, somebody may still want its bytes.
//!
//! Absent: where the missing rows come from, and when a gap may be closed (`node/healing/refill.rs`).

use std::rc::Rc;
use std::time::Duration;

use super::background::{JobError, Made};
use super::format::block::{Block, BlockCursor};
use super::format::edit::{Edit, GAPS, TableMeta};
use super::format::table::BlockHandle;
use super::format::{ASIDE_SUFFIX, table_name};
use super::pace::Pace;
use super::table::Table;
use super::unreadable::Unreadable;
use super::{Page, ReadError, Store, gaps};

/// The least time between the two readings.
const SECOND_LOOK: Duration = Duration::from_secs(1);
/// A block that the disk refuses to read gets this long to become readable.
const DISK_PATIENCE: Duration = Duration::from_secs(60);

/// A block that cannot be read.
struct Bad {
    error: Unreadable,
    /// The checksum of what came from the disk; `None`: nothing did.
    seen: Option<u32>,
}

impl Store {
    /// Puts a suspect table right, or finds that nothing is wrong with it.
    pub(crate) async fn mend(&self, id: u64, pace: &Pace, made: &Made) -> Result<(), JobError> {
        let levels = self.levels();
        let mut tables = levels.with_levels();
        let Some((level, table)) = tables.find(|(_, table)| table.meta().id == id) else {
            return Ok(());
        };
        let damage = self.damage_of(table, pace).await?;
        let Some(first) = damage.first() else {
            table.acquit();
            return Ok(());
        };
        let patience = match damage.iter().any(|bad| bad.seen.is_none()) {
            true => DISK_PATIENCE,
            false => SECOND_LOOK,
        };
        let now = self.rt.now();
        if now.since(table.suspect_since(fingerprint(&damage), now)) < patience {
            // The lane does not wait: it comes back after its rest.
            return Err(JobError::Damaged(first.error.to_string()));
        }
        let damage: Vec<Unreadable> = damage.into_iter().map(|bad| bad.error).collect();
        let copy = self.copy_around(table, level, &damage, pace, made).await?;
        self.set_aside(table, level, &damage, copy).await
    }

    /// Reads the whole table, and returns what cannot be read of it.
    async fn damage_of(&self, table: &Table, pace: &Pace) -> Result<Vec<Bad>, JobError> {
        let mut damage = Vec::new();
        for number in 0.. {
            let Some(handle) = table.index().handle(number) else {
                break;
            };
            match table.read(handle.offset, handle.bytes as usize).await {
                Ok(bytes) => damage.extend(whole(table, handle, &bytes).err().map(|error| Bad {
                    error,
                    seen: Some(crc32fast::hash(&bytes)),
                })),
                Err(error) => damage.push(Bad { error, seen: None }),
            }
            self.breathe(pace).await?;
        }
        Ok(damage)
    }

    /// Writes a table of all blocks but the damaged ones; `None`: there are no others.
    async fn copy_around(
        &self,
        table: &Table,
        level: u8,
        damage: &[Unreadable],
        pace: &Pace,
        made: &Made,
    ) -> Result<Option<Rc<Table>>, JobError> {
        let is_damaged = |handle: &BlockHandle| damage.iter().any(|of| of.offset == handle.offset);
        let blocks = (0..).map_while(|number| table.index().handle(number));
        let mut writer = None;
        for handle in blocks.filter(|handle| !is_damaged(handle)) {
            let bytes = table.read(handle.offset, handle.bytes as usize).await?;
            let mut entries = BlockCursor::new(whole(table, handle, &bytes)?);
            if writer.is_none() {
                writer = Some(self.new_table(usize::from(level), made).await?);
            }
            let Some(writer) = &mut writer else {
                break;
            };
            while entries.step().unwrap_or(false)
                && let Some((key, held)) = entries.head()
            {
                // Level 0 is searched from the newest file on. The copy is newer than files that were written after the
                // original, so none of its entries may end a search.
                writer.add(key, held.entry, held.late || level == 0);
            }
            if writer.is_full() {
                writer.drain().await.map_err(JobError::Disk)?;
            }
            self.breathe(pace).await?;
        }
        let Some(writer) = writer else {
            return Ok(None);
        };
        let meta = self
            .finish_table(writer, made)
            .end()
            .await
            .map_err(JobError::Disk)?;
        Ok(Some(self.open_table(meta).await?))
    }

    /// Replaces a damaged table by what could be copied of it, and by the gaps that are left.
    async fn set_aside(
        &self,
        table: &Rc<Table>,
        level: u8,
        damage: &[Unreadable],
        copy: Option<Rc<Table>>,
    ) -> Result<(), JobError> {
        let meta = table.meta();
        // The first gap keeps the id of the table, which tells that its file is not to be removed.
        let mut id = meta.id;
        let mut gaps = Vec::new();
        for damage in damage.iter().filter_map(|error| table.damage(error)) {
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
        self.install(&[meta.id], added, |state| {
            state.obsolete.retain(|other| other.meta().id != meta.id);
            gaps.into_iter().for_each(|gap| state.gaps.add(gap));
            // Watchers may have been shown what is lost now: they need the state again.
            self.end_feed();
        });
        table.erase_from(self.shared.cache());
        self.keep_aside(meta.id).await;
        self.shared.log()(&format!(
            "shard {}: {} of {} rows of a table are lost here until other replicas have sent theirs: {}; the damaged \
             file is kept as {}{ASIDE_SUFFIX}",
            self.options.shard,
            lost,
            meta.entries,
            damage[0],
            table_name(meta.id),
        ));
        Ok(())
    }

    /// Gives the file of a damaged table a name under which nobody removes it. If that fails, the next open does it.
    pub(crate) async fn keep_aside(&self, table: u64) {
        let file = self.dir.join("sst").join(table_name(table));
        let mut aside = file.clone().into_os_string();
        aside.push(ASIDE_SUFFIX);
        self.rt.rename(&file, aside.as_ref()).await.ok();
    }

    /// What this shard cannot read; `max_version` bounds what may have been there.
    #[must_use]
    pub fn gaps(&self) -> Vec<TableMeta> {
        self.state.borrow().gaps.iter().cloned().collect()
    }

    /// Whether this shard has lost everything and waits for the rows of other replicas.
    #[must_use]
    pub fn is_hollow(&self) -> bool {
        let gaps = &self.state.borrow().gaps;
        !gaps.is_empty() && gaps.are_over_all()
    }

    /// An empty page if nothing is known to be missing here.
    pub fn vouch(&self) -> Result<Page, ReadError> {
        let state = self.state.borrow();
        let mut tables = state.levels.with_levels();
        match state.gaps.is_empty() && !tables.any(|(_, table)| table.is_suspect()) {
            true => Ok(Page::default()),
            false => Err(gaps::unreadable(self.options.shard, None)),
        }
    }

    /// Closes a gap, because what lay in it has come from elsewhere or is given up. An error: it stays open.
    pub async fn close_gap(&self, id: u64) -> Result<(), String> {
        if self.closing.get() || !self.gaps().iter().any(|gap| gap.id == id) {
            return Ok(());
        }
        self.jobs.update(|jobs| jobs + 1);
        let edit = Edit {
            removed: vec![(GAPS, id)],
            ..self.empty_edit()
        };
        let committed = self.commit_edit(edit).await;
        if committed.is_ok() {
            self.state.borrow_mut().gaps.remove(id);
        }
        self.jobs.update(|jobs| jobs - 1);
        self.ended.ring();
        committed.map_err(|error| match error {
            JobError::Manifest(why) => {
                self.fail(&why);
                why
            }
            other => format!("{other:?}"),
        })
    }
}

/// Tells one set of bad blocks, and of what was read there, from another.
fn fingerprint(damage: &[Bad]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for bad in damage {
        hasher.update(&bad.error.offset.to_le_bytes());
        hasher.update(&bad.seen.map_or([0; 4], u32::to_le_bytes));
    }
    hasher.finalize()
}

/// Parses a block to its last entry.
fn whole(table: &Table, handle: BlockHandle, bytes: &[u8]) -> Result<Rc<Block>, Unreadable> {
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
