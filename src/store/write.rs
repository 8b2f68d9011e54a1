//! The write path of a shard: a write joins the WAL queue, and the commit loop applies each durable group to the
//! memtable and then acknowledges it.

use std::io;
use std::rc::Rc;

use super::compaction::scheduler;
use super::completions::{Completion, WriteFailure};
use super::format::record::Ops;
use super::format::row_format::RowFormat;
use super::manifest::AppendError;
use super::memtable::Access;
use super::prefetch::has_large_memtable;
use super::space::disk_space::DiskSpace;
use super::space::reserve::is_out_of_space;
use super::wal::queue::{PendingGroup, WriteStall};
use super::{Store, WriteRejected};
use crate::base::hash::KeyHash;
use crate::base::limits::{APPLY_BACKLOG_BYTES, LONG_GROUP_BYTES};
use crate::base::prefetch::PREFETCH_KEYS_MAX;
use crate::base::record::{Row, is_receipt_key};

/// A memtable is flushed early only if it has its full size divided by this number.
const EARLY_FLUSH_DIVISOR: u64 = 4;

/// The durable WAL group that is being inserted into the memtable. Between groups its body is empty.
#[derive(Default)]
pub(super) struct ApplyingGroup {
    seq: u64,
    body: Vec<u8>,
    /// The length of the rows at the end of `body` that have not been inserted yet.
    bytes_left: usize,
}

impl Store {
    /// Queues at least one row as one atomic WAL record.
    ///
    /// The outcome arrives exactly once in `Shared::completions` under `ticket`, and a successful write is visible from
    /// then on. A row that is older than the stored row of its key has no effect.
    pub fn write(&self, rows: &[Row<'_>], ticket: u64) -> Result<(), WriteRejected> {
        let formats = rows.iter().map(RowFormat::of);
        self.write_with_format(rows, ticket, formats.fold(RowFormat::Plain, RowFormat::max))
    }

    /// Like [`Store::write`], but the caller says which format the rows need.
    pub(crate) fn write_with_format(
        &self,
        rows: &[Row<'_>],
        ticket: u64,
        format: RowFormat,
    ) -> Result<(), WriteRejected> {
        if self.closing.get() {
            return Err(WriteRejected::Closed);
        }
        let appended = self.wal.append(rows, ticket);
        if appended.is_ok() {
            self.queued_rows.borrow_mut().on_appended(rows);
            if format == RowFormat::Receipts && self.refuses_puts() {
                rows.iter().for_each(|row| self.admission.receipt_space.on_stored(*row));
            }
        }
        if appended.is_ok() && format > self.row_format.get() {
            self.queued_row_format.update(|queued| queued.max(format));
            self.wal.require_hook_for_last();
        }
        if appended == Err(WriteRejected::Full) {
            self.on_refused_for_space();
        }
        appended
    }

    /// Handles a write that was refused for lack of space. A large batch can be, although the shard accepts other puts.
    #[cold]
    fn on_refused_for_space(&self) {
        let begins_shortage = !self.refuses_puts() && !self.admission.must_reclaim();
        if !self.refuses_puts() {
            self.admission.ask_for_space();
        }
        if begins_shortage || self.admission.is_last_check_old() {
            self.update_admission();
        }
    }

    /// Whether the shard frees all the space that it can, because writes to its disk are refused.
    pub(crate) fn must_reclaim(&self) -> bool {
        self.admission.must_reclaim()
    }

    /// Whether even deletions are refused now.
    pub(crate) fn refuses_deletions(&self) -> bool {
        self.wal.stall() == WriteStall::RejectAll || self.wal.is_out_of_segments()
    }

    /// Upgrades the manifest to the format that the queued writes need, before they enter the WAL. Returns true if it
    /// has that format now.
    pub(super) async fn upgrade_row_format(&self) -> bool {
        let format = self.queued_row_format.get();
        while format > self.row_format.get() {
            let edit = self.empty_edit();
            match self.manifest.append_with_format(&edit, format).await {
                Ok(()) => self.row_format.update(|allowed| allowed.max(format)),
                // The first deletion of a new kind needs a new manifest, even if the disk is full.
                Err(AppendError::Unwritten(error)) if is_out_of_space(&error) && self.release_reserve().await => {}
                Err(AppendError::Unwritten(_)) => break,
                Err(AppendError::Unknown(error)) => {
                    self.fail(&format!("manifest: {error}"));
                    break;
                }
            }
        }
        format <= self.row_format.get()
    }

    /// Whether puts are refused now.
    #[must_use]
    pub(crate) fn refuses_puts(&self) -> bool {
        self.wal.is_rejecting_puts()
    }

    /// Whether a new value of `key` would be refused now. Receipts have some room even on a full disk.
    pub(crate) fn refuses_value_of(&self, key: &[u8]) -> bool {
        self.refuses_puts() && !(is_receipt_key(key) && self.admission.receipt_space.has_room())
    }

    /// Whether every put would be refused at once, so that none need be sent. As a refused put would, this makes a full
    /// shard check the free space again.
    #[inline]
    pub(crate) fn lacks_room(&self) -> bool {
        if self.wal.stall().rejects_puts() && self.admission.is_last_check_old() {
            self.update_admission();
        }
        self.wal.stall().rejects_puts()
    }

    /// Returns true if the WAL queue is more than half full. The other half is meant for the clients of this node.
    #[must_use]
    pub(crate) fn is_queue_half_full(&self) -> bool {
        self.wal.is_queue_half_full()
    }

    /// Makes the writes of a durable WAL group visible, and then acknowledges them. Called for each group, in order.
    /// A group of many rows is inserted in steps, between which the core serves requests.
    async fn apply_group(&self, group: &mut PendingGroup, seq: u64) {
        debug_assert_eq!(self.applying.borrow().bytes_left, 0, "the previous group has been applied");
        self.applying.replace(ApplyingGroup {
            seq,
            bytes_left: group.body.len(),
            body: std::mem::take(&mut group.body),
        });
        if !self.apply_step() {
            self.apply_rest_in_steps().await;
        }
        debug_assert!(self.partial_record.get().is_none(), "a record is wholly visible before it is acknowledged");
        group.body = self.applying.take().body;
        let state = self.state.borrow();
        let memtable_is_full = state.active.borrow().bytes() >= self.options.memtable_bytes;
        let wal_bytes = self.wal.stats().bytes;
        let wal_is_long = wal_bytes - state.wal_bytes_before >= self.options.wal_flush_threshold();
        drop(state);
        self.shared.on_rows_written(group.body.len());
        self.reclaimer.on_write(self);
        if memtable_is_full || wal_is_long {
            self.freeze();
        }
        if self.admission.is_check_due() {
            self.update_admission();
        }
        self.queued_rows.borrow_mut().on_finished(group.tickets.len());
        for ticket in &group.tickets {
            self.shared.completions().push(Completion { ticket: *ticket, result: Ok(()) });
        }
    }

    /// Inserts the rest of the group that is being applied, and yields before each step.
    async fn apply_rest_in_steps(&self) {
        self.rt.yield_now().await;
        while !self.apply_step() {
            self.rt.yield_now().await;
        }
        // Copying and checksumming the next group may take as long as a step.
        if self.bytes_behind() >= LONG_GROUP_BYTES {
            self.rt.yield_now().await;
        }
    }

    /// Returns the length of the records that wait in the WAL queue behind the group that is being applied.
    fn bytes_behind(&self) -> usize {
        self.wal.queued_bytes().saturating_sub(self.applying.borrow().body.len())
    }

    /// Inserts the rows of one step. Returns true if no row is left.
    fn apply_step(&self) -> bool {
        let rows = self.shared.tunables.rows_per_apply_step;
        // With short steps, batches would be parsed faster than they are inserted, and overflow the queue.
        let has_backlog = self.bytes_behind() > APPLY_BACKLOG_BYTES || self.is_queue_half_full();
        // A watcher hears of each row as it is inserted.
        if has_backlog || self.feed.current().is_some() {
            self.apply_rows(2 * rows, usize::MAX)
        } else {
            self.apply_rows(rows, 2 * rows)
        }
    }

    /// Inserts the rest of the group that is being applied, in one step.
    pub(super) fn complete_group(&self) {
        self.apply_rows(usize::MAX, usize::MAX);
    }

    /// Inserts the rest of a record within which a step has ended, so that no reader sees only a part of it.
    pub(crate) fn complete_record(&self) {
        if self.partial_record.get().is_some() {
            self.apply_rows(1, usize::MAX);
        }
    }

    /// Like [`Store::complete_record`], but only if a read of `key` might find a row of that record.
    #[inline]
    pub(super) fn complete_record_of(&self, key: &[u8]) {
        let version = || Some(self.state.borrow().active.borrow().get(key)?.entry.version);
        if self.partial_record.get().is_some_and(|oldest| version() >= Some(oldest)) {
            self.complete_record();
        }
    }

    /// Inserts further rows of the group that is being applied. It stops at the first end of a record after `rows_min`
    /// rows, or else after `rows_max`. Returns true if no row is left.
    fn apply_rows(&self, rows_min: usize, rows_max: usize) -> bool {
        let group = &mut *self.applying.borrow_mut();
        if group.bytes_left == 0 {
            return true;
        }
        let mut feed = self.feed.current();
        let mut promises = self.acceptor.promises();
        let mut ops = Ops::new(&group.body[group.body.len() - group.bytes_left..]);
        let mut rows = 0;
        let prefetches = has_large_memtable(self);
        let has_size_limits = !self.shared.sizes.is_empty();
        let mut oldest = self.partial_record.take();
        while let Some(row) = ops.next() {
            let row = row.expect("the body was encoded by this process");
            if prefetches && rows % PREFETCH_KEYS_MAX == 0 && ops.bytes_left() > 0 {
                let following = Ops::new(&group.body[group.body.len() - ops.bytes_left()..]).map_while(Result::ok);
                let hashes = std::iter::once(row).chain(following).map(|row| KeyHash::of(row.key));
                self.state.borrow().active.borrow().prefetch(hashes, Access::Write);
            }
            if let Some(feed) = &mut *feed {
                feed.before_insert(self, row);
            }
            self.state.borrow_mut().insert(row, group.seq, &mut promises);
            rows += 1;
            if has_size_limits {
                self.shared.sizes.on_insert(self, row);
            }
            let version = row.entry.version;
            oldest = (!ops.is_between_records()).then(|| version.min(oldest.unwrap_or(version)));
            if rows >= rows_min && (oldest.is_none() || rows >= rows_max) {
                self.partial_record.set(oldest);
                group.bytes_left = ops.bytes_left();
                return group.bytes_left == 0;
            }
        }
        group.bytes_left = 0;
        true
    }

    /// Queues the active memtable for its flush, and then updates write admission.
    pub(super) fn freeze(&self) {
        self.queue_flush();
        self.update_admission();
    }

    /// Frees memory by flushing the active memtable before it is full. A flush that is under way does the same, and a
    /// small memtable would free little for the table that it adds.
    pub(crate) fn flush_early(&self) {
        let state = self.state.borrow();
        let is_large = state.active.borrow().bytes() >= self.options.memtable_bytes / EARLY_FLUSH_DIVISOR;
        if is_large && state.frozen.is_empty() {
            drop(state);
            self.freeze();
        }
    }

    /// Returns the length of the records that wait for the WAL.
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.wal.queued_bytes() as u64
    }

    /// Returns the memory of the memtables and of the records that wait for the WAL.
    pub(crate) fn writing_bytes(&self) -> u64 {
        self.state.borrow().memtable_bytes() + self.queued_bytes()
    }

    /// Freezes the active memtable, unless it is empty, and wakes the background lanes.
    fn queue_flush(&self) {
        // Recovery skips every group that a flushed memtable has seen, so the memtable must hold the whole group.
        self.complete_group();
        let mut state = self.state.borrow_mut();
        let wal_bytes = self.wal.stats().bytes;
        let filled = wal_bytes - std::mem::replace(&mut state.wal_bytes_before, wal_bytes);
        if !state.active.borrow().is_empty() {
            self.admission.update_throttle(|throttle| throttle.record_memtable(filled, state.active.borrow().bytes()));
        }
        self.shared.spare_chunks.allow(self.options.memtable_bytes);
        state.freeze(&self.shared.spare_chunks);
        drop(state);
        self.scheduler.on_new_memtable();
        self.shared.wake();
    }

    /// Runs the commit loop of this shard until `close` is called or the WAL fails.
    pub(super) async fn run_commit_loop(self: Rc<Self>) {
        debug_assert!(self.is_writable.get(), "the manifest and the WAL have been started");
        let apply = async |group: &mut PendingGroup, seq| self.apply_group(group, seq).await;
        let failed = |tickets: &[u64], error: &io::Error| {
            let why = match error.kind() {
                io::ErrorKind::StorageFull => WriteFailure::Full,
                _ => WriteFailure::Unknown,
            };
            self.update_admission();
            self.queued_rows.borrow_mut().on_finished(tickets.len());
            for ticket in tickets {
                self.shared.completions().push(Completion { ticket: *ticket, result: Err(why) });
            }
        };
        let ended = Rc::clone(&self.wal).run(apply, failed).await;
        if let Err(error) = ended {
            self.fail(&format!("write-ahead log: {error}"));
        }
        self.wal.wait_for_segments().await;
        self.wal_ended.set(true);
        self.scheduler.wake_waiter();
    }

    /// Checks the free space and the backlog of background work, and sets whether writes are admitted, throttled,
    /// stalled or rejected.
    pub(crate) fn update_admission(&self) {
        let admission = &self.admission;
        let is_writable = self.is_writable.get() && !admission.is_manifest_blocked.get();
        let needs = admission.check_space(&self.state.borrow(), is_writable);
        if is_writable && (admission.space_state() > DiskSpace::Ample || self.refuses_puts()) {
            self.flush_to_release_wal();
        }
        let state = self.state.borrow();
        let reclaimable = self.reclaimer.planned_bytes();
        // The first put is refused only after a survey has found nothing to free.
        let awaits_survey = || {
            admission.space_state() == DiskSpace::Full
                && !self.wal.stall().rejects_puts()
                && self.reclaimer.needs_survey(self)
        };
        let has_compaction = || {
            reclaimable > 0
                || self.history.can_free_space()
                || awaits_survey()
                || scheduler::has_short_compaction(self, &state)
        };
        let may_free_blobs = || scheduler::may_free_blobs(self, &state);
        let stall = if is_writable {
            admission.write_stall(&state, &needs, &self.scheduler, reclaimable, has_compaction, may_free_blobs)
        } else {
            WriteStall::RejectAll
        };
        if stall.waits() && !self.wal.stall().waits() {
            // Time alone can make a compaction due, and nothing else would start it before the writers time out.
            self.shared.wake();
        }
        self.wal.set_stall(stall);
        admission.throttle_writes(&state, &self.scheduler);
    }

    /// Flushes what can be flushed, and returns true if space for the WAL can be expected soon.
    pub(crate) fn try_reclaim_space(&self) -> bool {
        self.update_admission();
        let flushes = !self.state.borrow().frozen.is_empty() || self.scheduler.has_running_jobs();
        let is_blocked = self.scheduler.flush_is_blocked.get() || self.admission.is_manifest_blocked.get();
        flushes && !is_blocked && !self.closing.get()
    }

    /// Starts a flush so that old WAL segments can be released. When space is short this pays, because the WAL may be
    /// many times larger than the memtable.
    fn flush_to_release_wal(&self) {
        if self.wal.retained_bytes() > 0 && self.state.borrow().frozen.is_empty() {
            self.queue_flush();
        }
    }
}
