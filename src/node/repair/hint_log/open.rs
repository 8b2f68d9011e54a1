//! Opens a hint log, and replaces a corrupt log with a new one in the next folder (`data_dir::hint_folders`).
//!
//! The hints of a corrupt log are lost, so the slices of the affected members are marked as dirty, and those members
//! are sent all rows of these slices. Until a member's dirty slices are recorded in the new log, each start considers
//! its hints lost. A crash therefore cannot hide the loss.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::{HintLog, Inner, StoreState, Target, cannot_open};
use crate::base::member::NodeId;
use crate::base::scan::ScanRange;
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::base::version::Clock;
use crate::data_dir::hint_folders::{HINTS_DIR, last_folder, store_dir};
use crate::data_dir::hint_row::{DIRTY, END, section};
use crate::rt::Rt;
use crate::store::format::shard_dir;
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};
use crate::store::{OpenError, ReadError};

/// Memtables and log segments are small, because hints are rare and each shard has such a store.
const MEMTABLE_BYTES: u64 = 4 << 20;
const WAL_SEGMENT_BYTES: u64 = 4 << 20;
/// The memory for the indexes of a hint store's tables.
const TABLE_MEMORY_BYTES: u64 = 256 << 10;
/// The page size of the scan that counts the hints at startup.
const COUNT_PAGE_BYTES: usize = 1 << 20;

/// What the log held for one target when it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    /// The total size of the target's hints.
    pub bytes: u64,
    /// The number of the target's hints.
    pub records: u64,
    /// The target's dirty slices.
    pub dirty: Slices,
    /// True if the target may have had hints that can no longer be read.
    pub lost: bool,
}

/// The error for a hint log that cannot be read.
#[derive(Debug)]
pub(crate) struct Damaged {
    /// The number of the directory that holds the corrupt store.
    pub(super) folder: u32,
    pub(super) why: String,
}

impl HintLog {
    /// Opens the log that an earlier process has left. `targets` are the ring names of the members, in the order of
    /// their ids. Also returns what the log holds for each target. It reads the whole log, which takes seconds for 2
    /// GiB.
    pub(crate) async fn open(
        rt: &Rt,
        data_dir: &Path,
        shard: u16,
        node_uuid: u128,
        targets: &[String],
        log: Rc<dyn Fn(&str)>,
    ) -> Result<(Rc<HintLog>, Vec<Pending>), OpenError> {
        let options = Options {
            dir: data_dir.join(HINTS_DIR),
            shard,
            node_uuid,
            memtable_bytes: MEMTABLE_BYTES,
            l0_files_max: 4,
            keys_per_block_max: 16,
            // Rows are only scanned, never looked up.
            bloom_l0: 0,
            bloom_l1: 0,
            wal_segment_bytes: WAL_SEGMENT_BYTES,
            wal_records_per_group_max: 1000,
            gc_grace: Duration::ZERO,
        };
        HintLog::open_with(rt, options, targets, log).await
    }

    pub(super) async fn open_with(
        rt: &Rt,
        options: Options,
        targets: &[String],
        log: Rc<dyn Fn(&str)>,
    ) -> Result<(Rc<HintLog>, Vec<Pending>), OpenError> {
        let last = last_folder(rt, &options.dir, options.shard).await;
        let last = last.map_err(|error| cannot_open(&error))?;
        // Batches read the log sequentially, so a block cache would only hold what is never read again.
        let config = SharedConfig {
            filters_prefixes: false,
            table_bytes_max: TABLE_MEMORY_BYTES,
            ..SharedConfig::with_cache(0)
        };
        let shared = Shared::new(rt, config, Rc::clone(&log));
        let hints = HintLog {
            rt: rt.clone(),
            options,
            shared,
            shard_count: Cell::new(1),
            space_check: Cell::new((Instant(0), true)),
            log,
            inner: RefCell::new(Inner {
                store_state: StoreState::Absent { not_before: Instant(0) },
                folder: last.unwrap_or(0),
                // No other clock assigns versions in this store, so any origin will do.
                clock: Clock::new(0),
                last_ticket: 0,
                in_flight: BTreeMap::new(),
                outcomes: BTreeMap::new(),
                targets: targets.iter().map(|name| Target::new(name)).collect(),
                lost: Vec::new(),
            }),
        };
        let hints = Rc::new(hints);
        let nothing = Pending { bytes: 0, records: 0, dirty: Slices::NONE, lost: false };
        let mut pending = vec![nothing; targets.len()];
        if last.is_some()
            && let Some(damaged) = hints.load(&mut pending).await?
        {
            hints.abandon(&damaged).await;
            for (at, pending) in pending.iter_mut().enumerate() {
                pending.lost |= pending.records > 0;
                pending.bytes = 0;
                pending.records = 0;
                if !pending.lost {
                    let saved = hints.save_dirty(NodeId(at as u16), &pending.dirty).await;
                    // If the record was not saved, treat the hints as lost, as the next start would after a crash at
                    // this point.
                    pending.lost = saved.is_err();
                }
            }
        }
        Ok((hints, pending))
    }

    /// Opens the store that an earlier process has left, and counts its content for each target. Returns the corruption
    /// that it has found, if any.
    async fn load(&self, pending: &mut [Pending]) -> Result<Option<Damaged>, OpenError> {
        let folder = self.inner.borrow().folder;
        let damaged = |why| Damaged { folder, why };
        match self.open_store().await {
            Ok(()) => {}
            Err(OpenError(why, kind)) if is_corruption(kind) => {
                pending.iter_mut().for_each(|pending| pending.lost = true);
                return Ok(Some(damaged(why)));
            }
            Err(error) => return Err(error),
        }
        let mut found = None;
        for (at, pending) in pending.iter_mut().enumerate() {
            if let Err(error) = self.count(self.tag(NodeId(at as u16)), pending).await {
                pending.lost = true;
                found = Some(damaged(error.to_string()));
            }
        }
        Ok(found)
    }

    /// Replaces a corrupt log with a new one while the node runs. The hints of the old log are lost, and new hints wait
    /// in memory until the new log is open. The caller must then record the dirty slices of all targets again. Returns
    /// false if the log has already been replaced or is not open.
    pub(crate) fn replace_corrupt(self: &Rc<Self>, damaged: &Damaged) -> bool {
        let store = {
            let mut inner = self.inner.borrow_mut();
            let StoreState::Open(store) = &inner.store_state else {
                return false;
            };
            if damaged.folder != inner.folder {
                return false;
            }
            let store = Rc::clone(store);
            inner.store_state = StoreState::Opening { waiting: Vec::new(), bytes: 0 };
            inner.folder += 1;
            store
        };
        self.log_corruption(damaged);
        let hints = Rc::clone(self);
        self.rt.spawn(async move {
            store.close().await;
            hints.create_store().await;
        });
        true
    }

    /// Abandons a corrupt log at startup, when nothing uses it yet. The next write creates the new log.
    async fn abandon(&self, damaged: &Damaged) {
        if let Some(store) = self.store() {
            store.close().await;
        }
        let mut inner = self.inner.borrow_mut();
        let not_before = Instant(0);
        inner.store_state = StoreState::Absent { not_before };
        inner.folder += 1;
        drop(inner);
        self.log_corruption(damaged);
    }

    /// Logs that a corrupt hint log was abandoned.
    fn log_corruption(&self, Damaged { folder, why }: &Damaged) {
        let abandoned = folder_of(&self.options, *folder);
        (self.log)(&format!(
            "hints cannot be read: {why}. The members they were for are sent all rows they share with this shard \
             instead, and {} is no longer used",
            abandoned.display()
        ));
    }

    /// Counts the hints of the target with this tag, and reads its dirty slices.
    async fn count(&self, tag: u64, pending: &mut Pending) -> Result<(), ReadError> {
        let mut range = ScanRange {
            from: Some(section(tag, DIRTY).into()),
            after: None,
            to: Some(section(tag, END).into()),
            ..ScanRange::default()
        };
        // In a log that has replaced a corrupt one, a missing record of dirty slices means that the loss has not been
        // recorded for this target yet.
        pending.lost = self.inner.borrow().folder > 0;
        while let Some(page) = self.page(&range, COUNT_PAGE_BYTES).await? {
            for row in page.rows.iter() {
                if *row.key == *section(tag, DIRTY) {
                    let bytes = row.entry.value().map(TryInto::try_into);
                    let Some(Ok(bytes)) = bytes else {
                        return Err(self.invalid_row_error(row.key));
                    };
                    pending.dirty = Slices::from_bytes(bytes);
                    pending.lost = false;
                } else {
                    pending.bytes += self.hint(row)?.bytes();
                    pending.records += 1;
                }
            }
            match page.resume {
                Some(resume) => range.after = Some(resume),
                None => break,
            }
        }
        Ok(())
    }
}

/// Returns the directory that holds the files of the store with this number.
pub(super) fn folder_of(options: &Options, folder: u32) -> PathBuf {
    store_dir(&options.dir, folder).join(shard_dir(options.shard))
}

/// True if an error of this kind means that a store's bytes are corrupt or missing. Other errors may be transient.
fn is_corruption(kind: Option<io::ErrorKind>) -> bool {
    use io::ErrorKind as Kind;
    matches!(kind, None | Some(Kind::NotFound | Kind::UnexpectedEof | Kind::InvalidData))
}
