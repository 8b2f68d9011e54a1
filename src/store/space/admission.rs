//! The entry point for writes, and their admission control: the state of the memtables, level 0 and the disk decides
//! whether the WAL accepts, delays or rejects records.
//!
//! Writers wait only for work that can be expected to finish. On a full disk, puts wait while a flush or a compaction
//! may still free space, and are rejected otherwise. Deletions are accepted, and are soon flushed so that they free
//! space.

use std::time::Duration;

use super::disk_space::{DiskSpace, SpaceNeeds};
use super::throttle::Throttle;
use crate::base::injected_bugs;
use crate::base::injected_bugs::Bug;
use crate::base::limits::L0_FILES_WAIT_MIN;
use crate::base::record::Row;
use crate::base::version::Version;
use crate::rt::usage::Space;
use crate::store::compaction::scheduler::Lane;
use crate::store::wal::queue::WriteStall;
use crate::store::{FROZEN_MAX, State, Store, WriteRejected};

/// While puts are rejected, further write attempts trigger a check of the free space at most this often.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A shard that accepts writes checks the free space this many times per memtable's worth of WAL.
const SPACE_CHECKS_PER_MEMTABLE: u64 = 16;
/// While the reserve is below its full size, the free space is checked after at most this many bytes of WAL, so that
/// the reserve grows ahead of the data.
const SPACE_CHECK_BYTES_WHILE_SMALL: u64 = 256 << 10;

impl Store {
    /// Queues at least one row as one atomic WAL record.
    ///
    /// The outcome arrives exactly once in `Shared::completions` under `ticket`, and a successful write is visible from
    /// then on. A row that is older than the stored row of its key has no effect.
    pub fn write(&self, rows: &[Row<'_>], ticket: u64) -> Result<(), WriteRejected> {
        let has_row_meta = rows.iter().any(|row| row.entry.version.has_meta());
        self.write_with_format(rows, ticket, has_row_meta)
    }

    /// Like [`Store::write`], but the caller says whether the rows need the format with row metadata. If `has_row_meta`
    /// is true, versions of the program that do not know that format must not read these rows.
    pub(crate) fn write_with_format(
        &self,
        rows: &[Row<'_>],
        ticket: u64,
        has_row_meta: bool,
    ) -> Result<(), WriteRejected> {
        if self.closing.get() {
            return Err(WriteRejected::Closed);
        }
        let appended = self.wal.append(rows, ticket);
        if appended.is_ok() && has_row_meta && !self.has_row_meta.get() {
            self.wal.require_hook_for_last();
        }
        if appended == Err(WriteRejected::Full)
            && self.rt.now().since(self.last_space_check.get().0) >= SPACE_CHECK_INTERVAL
        {
            self.update_admission();
        }
        appended
    }

    /// Updates write admission if a check of the free space is due. Called after each WAL group.
    pub(crate) fn check_space_if_due(&self) {
        let checked_at = self.last_space_check.get().1;
        let (written, is_first) = (self.wal.stats().bytes - checked_at, checked_at == 0);
        let mut every = self.options.memtable_bytes / SPACE_CHECKS_PER_MEMTABLE;
        if self.reserve.may_grow() {
            every = every.min(SPACE_CHECK_BYTES_WHILE_SMALL);
        }
        if is_first || written > every || self.wal.is_out_of_segments() {
            self.update_admission();
        }
    }

    /// Checks the free space and the backlog of background work, and sets whether writes are admitted, throttled,
    /// stalled or rejected.
    pub(crate) fn update_admission(&self) {
        self.last_space_check
            .set((self.rt.now(), self.wal.stats().bytes));
        let needs = self.space_needs(&self.state.borrow());
        let free = self.free_bytes();
        let space_state = match free {
            Some(free) => self.space_state.get().next_state(free, &needs),
            None => DiskSpace::Ample,
        };
        if space_state > self.space_state.replace(space_state) {
            // With less free space, more compactions become worthwhile.
            self.shared.wake();
        }
        self.grow_with_data();
        let queued = self.wal.queued_bytes() as u64;
        let puts = free.map_or(u64::MAX, |free| needs.put_bytes_max(free + queued));
        // A shard that has never held a row preallocates no segment. Its reserve holds the space for the next start.
        let is_unused = self.state.borrow().max_version() == Version::ZERO && needs.reserve > 0;
        self.wal
            .set_space_limits(puts, space_state == DiskSpace::Full || is_unused);
        if self.is_writable.get()
            && (space_state > DiskSpace::Ample || self.wal.is_rejecting_puts())
        {
            self.flush_to_release_wal();
        }
        let state = self.state.borrow();
        self.wal.set_stall(self.write_stall(&state, &needs));
        let waiting = state.levels.level(0).len() + state.frozen.len();
        let bounds = (2 * self.options.l0_files_max, self.l0_stall_threshold());
        let rate = self.throttle.get().rate(waiting, bounds);
        self.wal
            .set_rate(rate.filter(|_| self.is_compaction_working()));
    }

    /// Whether compactions can be expected to shorten level 0.
    fn is_compaction_working(&self) -> bool {
        !self.backoffs[Lane::Compact as usize].borrow().is_failing()
    }

    /// Returns the number of tables in level 0 at which all writes stall.
    fn l0_stall_threshold(&self) -> usize {
        L0_FILES_WAIT_MIN.max(5 * self.options.l0_files_max)
    }

    /// Records a measurement in the throttle.
    pub(crate) fn update_throttle(&self, change: impl FnOnce(&mut Throttle)) {
        let mut throttle = self.throttle.get();
        change(&mut throttle);
        self.throttle.set(throttle);
    }

    /// Flushes what can be flushed, and returns true if space for the WAL can be expected soon.
    pub(crate) fn try_reclaim_space(&self) -> bool {
        self.update_admission();
        let flushes = !self.state.borrow().frozen.is_empty() || self.jobs.get() > 0;
        flushes && !self.flush_is_blocked.get() && !self.closing.get()
    }

    /// Starts a flush so that old WAL segments can be released. When space is short this pays, because the WAL may be
    /// many times larger than the memtable.
    fn flush_to_release_wal(&self) {
        if self.wal.retained_bytes() > 0 && self.state.borrow().frozen.is_empty() {
            self.queue_flush();
        }
    }

    /// Decides which writes are accepted, and whether they must wait.
    fn write_stall(&self, state: &State, needs: &SpaceNeeds) -> WriteStall {
        if !self.is_writable.get() {
            return WriteStall::RejectAll;
        }
        if injected_bugs::is_active(Bug::ReserveSpent) {
            return WriteStall::Off;
        }
        let memtables_full = state.is_frozen_limit_reached(self.options.memtable_bytes);
        let stuck = self.flush_is_blocked.get();
        if memtables_full && stuck {
            // Deletions may shrink the pending flush so much that it fits on the disk.
            let memory_max = (FROZEN_MAX as u64 + 2) * self.options.memtable_bytes;
            return if needs.in_memory < memory_max {
                WriteStall::DeletesOnly
            } else {
                WriteStall::RejectAll
            };
        }
        let l0_full = self.is_compaction_working()
            && state.levels.level(0).len() >= self.l0_stall_threshold();
        let is_full = self.space_state.get() == DiskSpace::Full;
        // Records that have waited are written in the end. If each flush let more puts wait, they would use up the
        // space that must stay free.
        let wait = match is_full && self.wal.stall().rejects_puts() {
            true => WriteStall::DeletesOnlyWait,
            false => WriteStall::Wait,
        };
        if memtables_full || l0_full {
            return wait;
        }
        if !is_full && !self.wal.is_out_of_segments() {
            return WriteStall::Off;
        }
        let flushes = !stuck && !state.frozen.is_empty();
        // A compaction that failed for lack of space may succeed at its next attempt.
        let may_compact = !self.backoffs[Lane::Compact as usize]
            .borrow()
            .is_exhausted();
        if flushes || may_compact && self.next_compaction(state).is_some() {
            return wait;
        }
        if is_full {
            WriteStall::DeletesOnly
        } else {
            WriteStall::Off
        }
    }

    /// Logs the disk space state for the operator, if it has changed.
    pub(crate) fn log_space_state(&self) {
        let space_state = self.space_state.get();
        if self.logged_space_state.replace(space_state) == space_state {
            return;
        }
        let (shard, free) = (self.options.shard, self.free_bytes().unwrap_or(0) >> 20);
        let text = match space_state {
            DiskSpace::Ample => "there is enough room on the disk again".to_owned(),
            DiskSpace::Low => format!(
                "disk_low: this shard's share of the disk has {free} MiB left, and puts will soon be refused"
            ),
            DiskSpace::Full => format!(
                "disk_full: the {free} MiB left of this shard's share of the disk are kept for deletions, and puts are \
                 refused; delete something or make room"
            ),
        };
        (self.shared.log())(&format!("shard {shard}: {text}"));
    }

    /// Returns the amounts of data that this shard must be able to write.
    pub(crate) fn space_needs(&self, state: &State) -> SpaceNeeds {
        let memtables = state.memtables().map(|memtable| memtable.borrow().bytes());
        let tables = state.levels.with_levels().map(|(_, it)| it.meta().bytes);
        SpaceNeeds {
            in_memory: memtables.sum::<u64>() + self.wal.queued_bytes() as u64,
            compaction_pending: self.compaction_pending_bytes.get(),
            table: tables.fold(self.table_bytes_target(), u64::max),
            reserve: self.reserve.bytes(),
        }
    }

    /// Whether puts are refused now.
    #[must_use]
    pub fn refuses_puts(&self) -> bool {
        self.wal.is_rejecting_puts()
    }

    /// Returns the size and free space of the shard's file system, or `None` if they are unknown.
    #[must_use]
    pub fn disk_space(&self) -> Option<Space> {
        self.rt.space(&self.dir)
    }

    /// Returns this shard's share of the free space, including its reserve, or `None` if it is unknown.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let space = self.disk_space()?;
        Some(space.free_bytes / self.shared.shards_on_disk() + self.reserve.held())
    }

    /// Returns the disk space that a compaction may use without endangering flushes.
    pub(crate) fn spare_bytes(&self, state: &State) -> u64 {
        match self.free_bytes() {
            Some(free) => free.saturating_sub(self.space_needs(state).bytes()),
            None => u64::MAX,
        }
    }

    /// Returns true if the memtables and the queued records would still fit on the disk.
    pub(crate) fn has_space_for_flushes(&self) -> bool {
        let needed = self.space_needs(&self.state.borrow()).in_memory;
        self.free_bytes().is_none_or(|free| free > needed)
    }
}
