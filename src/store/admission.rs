//! The entry point for writes, and their admission control: the state of the memtables, level 0 and the disk decides
//! whether the WAL accepts, delays or rejects records.
//!
//! Writers wait only for work that can be expected to finish. On a full disk, puts wait while a flush or a compaction
//! may still free space, and are rejected otherwise. Deletions are accepted, and are soon flushed so that they free
//! space.

use std::time::Duration;

use super::background::Lane;
use super::room::{Needs, Room};
use super::throttle::Throttle;
use super::wal_queue::Gate;
use super::{FROZEN_MAX, Refused, State, Store};
use crate::base::limits::L0_FILES_WAIT_MIN;
use crate::base::planted::{self, Bug};
use crate::base::record::Row;
use crate::base::version::Version;
use crate::rt::usage::Space;

/// While puts are rejected, further write attempts trigger a check of the free space at most this often.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
/// A shard that accepts writes checks the free space this many times per memtable's worth of WAL.
const LOOKS_PER_MEMTABLE: u64 = 16;
/// While the reserve is below its full size, the free space is checked after at most this many bytes of WAL, so that
/// the reserve grows ahead of the data.
const LOOK_BYTES_WHILE_SMALL: u64 = 256 << 10;

impl Store {
    /// Queues at least one row as one atomic WAL record.
    ///
    /// The outcome arrives exactly once in `Shared::completions` under `ticket`, and a successful write is visible from
    /// then on. A row that is older than the stored row of its key has no effect.
    pub fn write(&self, rows: &[Row<'_>], ticket: u64) -> Result<(), Refused> {
        let has_fields = rows.iter().any(|row| row.entry.version.has_fields());
        self.write_as(rows, ticket, has_fields)
    }

    /// Like [`Store::write`], but the caller says whether the rows need the format with row metadata. If `has_fields`
    /// is true, versions of the program that do not know that format must not read these rows.
    pub(crate) fn write_as(
        &self,
        rows: &[Row<'_>],
        ticket: u64,
        has_fields: bool,
    ) -> Result<(), Refused> {
        if self.closing.get() {
            return Err(Refused::Closed);
        }
        let taken = self.wal.append(rows, ticket);
        if taken.is_ok() && has_fields && !self.has_fields.get() {
            self.wal.ask_leave_for_last();
        }
        if taken == Err(Refused::Full) && self.rt.now().since(self.looked.get().0) >= LOOK_PAUSE {
            self.regulate();
        }
        taken
    }

    /// Updates write admission if a check of the free space is due. Called after each WAL group.
    pub(crate) fn keep_room(&self) {
        let looked_at = self.looked.get().1;
        let (written, is_first) = (self.wal.stats().bytes - looked_at, looked_at == 0);
        let mut every = self.options.memtable_bytes / LOOKS_PER_MEMTABLE;
        if self.reserve.may_grow() {
            every = every.min(LOOK_BYTES_WHILE_SMALL);
        }
        if is_first || written > every || self.wal.is_at_its_end() {
            self.regulate();
        }
    }

    /// Checks the free space and the backlog of background work, and sets whether writes are admitted, throttled,
    /// stalled or rejected.
    pub(crate) fn regulate(&self) {
        self.looked.set((self.rt.now(), self.wal.stats().bytes));
        let needs = self.needs(&self.state.borrow());
        let free = self.free_bytes();
        let room = match free {
            Some(free) => self.room.get().judge(free, &needs),
            None => Room::Ample,
        };
        if room > self.room.replace(room) {
            // With less free space, more compactions become worthwhile.
            self.shared.wake();
        }
        self.grow_with_data();
        let queued = self.wal.queued_bytes() as u64;
        let puts = free.map_or(u64::MAX, |free| needs.put_bytes_max(free + queued));
        // A shard that has never held a row preallocates no segment. Its reserve holds the space for the next start.
        let is_unused = self.state.borrow().max_version() == Version::ZERO && needs.reserve > 0;
        self.wal.set_room(puts, room == Room::Full || is_unused);
        if self.has_begun.get() && (room > Room::Ample || self.wal.is_refusing()) {
            self.relieve_log();
        }
        let state = self.state.borrow();
        self.wal.set_gate(self.gate(&state, &needs));
        let waiting = state.levels.level(0).len() + state.frozen.len();
        let bounds = (2 * self.options.l0_files_max, self.l0_files_wait());
        let rate = self.throttle.get().rate(waiting, bounds);
        self.wal.set_rate(rate.filter(|_| self.compacts()));
    }

    /// Whether compactions can be expected to shorten level 0.
    fn compacts(&self) -> bool {
        !self.rests[Lane::Compact as usize].borrow().is_failing()
    }

    /// Returns the number of tables in level 0 at which all writes stall.
    fn l0_files_wait(&self) -> usize {
        L0_FILES_WAIT_MIN.max(5 * self.options.l0_files_max)
    }

    /// Records a measurement in the throttle.
    pub(crate) fn measure(&self, change: impl FnOnce(&mut Throttle)) {
        let mut throttle = self.throttle.get();
        change(&mut throttle);
        self.throttle.set(throttle);
    }

    /// Flushes what can be flushed, and returns true if space for the WAL can be expected soon.
    pub(crate) fn makes_room(&self) -> bool {
        self.regulate();
        let flushes = !self.state.borrow().frozen.is_empty() || self.jobs.get() > 0;
        flushes && !self.flush_finds_no_room.get() && !self.closing.get()
    }

    /// Starts a flush so that old WAL segments can be released. When space is short this pays, because the WAL may be
    /// many times larger than the memtable.
    fn relieve_log(&self) {
        if self.wal.held_bytes() > 0 && self.state.borrow().frozen.is_empty() {
            self.queue_flush();
        }
    }

    /// Decides which writes are accepted, and whether they must wait.
    fn gate(&self, state: &State, needs: &Needs) -> Gate {
        if !self.has_begun.get() {
            return Gate::Full;
        }
        if planted::is(Bug::ReserveSpent) {
            return Gate::Open;
        }
        let crammed = state.is_crammed(self.options.memtable_bytes);
        let stuck = self.flush_finds_no_room.get();
        if crammed && stuck {
            // Deletions may shrink the pending flush so much that it fits on the disk.
            let memory_max = (FROZEN_MAX as u64 + 2) * self.options.memtable_bytes;
            return if needs.in_memory < memory_max {
                Gate::Deletions
            } else {
                Gate::Full
            };
        }
        let steep = self.compacts() && state.levels.level(0).len() >= self.l0_files_wait();
        let is_full = self.room.get() == Room::Full;
        // Records that have waited are written in the end. If each flush let more puts wait, they would use up the
        // space that must stay free.
        let wait = match is_full && self.wal.gate().refuses_puts() {
            true => Gate::DeletionsWait,
            false => Gate::Wait,
        };
        if crammed || steep {
            return wait;
        }
        if !is_full && !self.wal.is_at_its_end() {
            return Gate::Open;
        }
        let flushes = !stuck && !state.frozen.is_empty();
        // A compaction that failed for lack of space may succeed at its next attempt.
        let compacts = !self.rests[Lane::Compact as usize].borrow().is_hopeless();
        if flushes || compacts && self.next_compaction(state).is_some() {
            return wait;
        }
        if is_full { Gate::Deletions } else { Gate::Open }
    }

    /// Logs the disk space state for the operator, if it has changed.
    pub(crate) fn tell_room(&self) {
        let room = self.room.get();
        if self.told_room.replace(room) == room {
            return;
        }
        let (shard, free) = (self.options.shard, self.free_bytes().unwrap_or(0) >> 20);
        let text = match room {
            Room::Ample => "there is enough room on the disk again".to_owned(),
            Room::Low => format!(
                "disk_low: this shard's share of the disk has {free} MiB left, and puts will soon be refused"
            ),
            Room::Full => format!(
                "disk_full: the {free} MiB left of this shard's share of the disk are kept for deletions, and puts are \
                 refused; delete something or make room"
            ),
        };
        (self.shared.log())(&format!("shard {shard}: {text}"));
    }

    /// Returns the amounts of data that this shard must be able to write.
    pub(crate) fn needs(&self, state: &State) -> Needs {
        let memtables = state.memtables().map(|memtable| memtable.borrow().bytes());
        let tables = state.levels.with_levels().map(|(_, it)| it.meta().bytes);
        Needs {
            in_memory: memtables.sum::<u64>() + self.wal.queued_bytes() as u64,
            promised: self.promised.get(),
            table: tables.fold(self.table_bytes_target(), u64::max),
            reserve: self.reserve.bytes(),
        }
    }

    /// Whether puts are refused now.
    #[must_use]
    pub fn refuses_puts(&self) -> bool {
        self.wal.is_refusing()
    }

    /// Returns the size and free space of the shard's file system, or `None` if they are unknown.
    #[must_use]
    pub fn disk_space(&self) -> Option<Space> {
        self.rt.space(&self.dir)
    }

    /// Returns this shard's share of the free space, including its reserve, or `None` if it is unknown.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let space = self.disk_space()?;
        Some(space.free_bytes / self.shared.disk_parts() + self.reserve.held())
    }

    /// Returns the disk space that a compaction may use without endangering flushes.
    pub(crate) fn spare_bytes(&self, state: &State) -> u64 {
        match self.free_bytes() {
            Some(free) => free.saturating_sub(self.needs(state).bytes()),
            None => u64::MAX,
        }
    }

    /// Returns true if the memtables and the queued records would still fit on the disk.
    pub(crate) fn leaves_room_for_flushes(&self) -> bool {
        let needed = self.needs(&self.state.borrow()).in_memory;
        self.free_bytes().is_none_or(|free| free > needed)
    }
}
