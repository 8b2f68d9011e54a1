//! Admission control for writes: the state of the memtables, compaction and the disk decides whether the WAL accepts,
//! delays or rejects records.
//!
//! Writers wait only for work that can be expected to finish. On a full disk, puts wait while a flush or a compaction
//! may still free space, and are rejected otherwise. Deletions are accepted, and are soon flushed so that they free
//! space. While space is low, writes wait for the jobs that free space in blob files, so that garbage does not fill
//! the disk.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::disk_space::{self, DiskSpace, SpaceNeeds};
use super::footprint::Footprint;
use super::receipts::ReceiptSpace;
use super::reserve::Reserve;
use super::throttle::Throttle;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::disk::Urgency;
use crate::store::compaction::job::Lane;
use crate::store::compaction::picker::tiers;
use crate::store::compaction::scheduler::Scheduler;
use crate::store::format::shard_dir;
use crate::store::levels::{Levels, Totals};
use crate::store::options::Options;
use crate::store::shared::Shared;
use crate::store::wal::Wal;
use crate::store::wal::queue::WriteStall;
use crate::store::{FROZEN_MAX, State};

/// While puts are rejected, further write attempts trigger a check of the free space at most this often.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A shard that accepts writes checks the free space this many times per memtable's worth of WAL.
const SPACE_CHECKS_PER_MEMTABLE: u64 = 16;
/// While the reserve is below its full size, the free space is checked after at most this many bytes of WAL, so that
/// the reserve grows ahead of the data.
const SPACE_CHECK_BYTES_WHILE_SMALL: u64 = 256 << 10;
/// Writers may always be this many tables ahead of a merge. If that were less than one new run, each such run would
/// slow them to the lowest rate at once.
const LEAD_TABLES: u64 = 24;

/// The disk space accounting and the write admission of one shard.
pub(crate) struct Admission {
    rt: Rt,
    options: Options,
    /// The shard's directory.
    dir: PathBuf,
    shared: Rc<Shared>,
    wal: Rc<Wal>,
    pub(in crate::store) reserve: Rc<Reserve>,
    pub(in crate::store) receipt_space: ReceiptSpace,
    /// The latest classification of the shard's free disk space.
    space_state: Cell<DiskSpace>,
    /// True if, at the last check, some shard on this disk had lately refused a write for lack of space.
    is_space_wanted: Cell<bool>,
    /// The disk space state that was last reported in the operator's log.
    logged_space_state: Cell<DiskSpace>,
    /// The number of bytes that the running compaction has yet to write.
    pub(in crate::store) compaction_pending_bytes: Cell<u64>,
    /// Whether the last attempt to make the shard writable found a read-only file system.
    pub(in crate::store) is_disk_read_only: Cell<bool>,
    /// True while an edit of the manifest waits for disk space, so that no background job can finish.
    pub(in crate::store) is_manifest_blocked: Cell<bool>,
    pub(in crate::store) throttle: Cell<Throttle>,
    /// The tree whose backlog was computed last, and the result.
    last_backlog: RefCell<(Weak<Levels>, usize)>,
    /// Held while writes are near a stall.
    urgency: Cell<Option<Urgency>>,
    /// The time of the last check of the free disk space, and the number of WAL bytes written by then.
    last_space_check: Cell<(Instant, u64)>,
}

impl Admission {
    pub(crate) fn new(
        rt: &Rt,
        options: &Options,
        shared: &Rc<Shared>,
        wal: &Rc<Wal>,
        reserve: Rc<Reserve>,
    ) -> Admission {
        Admission {
            rt: rt.clone(),
            options: options.clone(),
            dir: options.dir.join(shard_dir(options.shard)),
            shared: Rc::clone(shared),
            wal: Rc::clone(wal),
            urgency: Cell::new(None),
            reserve,
            receipt_space: ReceiptSpace::default(),
            space_state: Cell::default(),
            is_space_wanted: Cell::default(),
            logged_space_state: Cell::default(),
            compaction_pending_bytes: Cell::default(),
            is_disk_read_only: Cell::default(),
            is_manifest_blocked: Cell::default(),
            throttle: Cell::default(),
            last_backlog: RefCell::default(),
            last_space_check: Cell::default(),
        }
    }

    /// Returns the classification of the free space at the last check.
    pub(crate) fn space_state(&self) -> DiskSpace {
        self.space_state.get()
    }

    /// Returns true if the shard must free all the space that it can, because it or another shard on its disk lacks it.
    pub(crate) fn must_reclaim(&self) -> bool {
        self.space_state.get() == DiskSpace::Full || self.is_space_wanted.get()
    }

    /// Asks all shards on the disk to free space for a batch that this one has refused, unless that has lately gained
    /// less than the size of a table.
    pub(crate) fn ask_for_space(&self) {
        if self.shared.divides_disk()
            && let Some(free) = self.free_bytes()
        {
            let gain = disk_space::table_bytes(&self.options).div_ceil(self.shared.shards_on_disk());
            let goal = free - self.reserve.held() + gain;
            self.rt
                .disk()
                .with_space_demand(|demand| demand.on_batch_refused(self.rt.now(), self.reclaim_span(), goal));
        }
    }

    /// Tells the other shards on the disk what a check has found, and returns true if any shard lacks space.
    fn share_space_state(&self, free: u64, space_state: DiskSpace) -> bool {
        let now = self.rt.now();
        self.rt.disk().with_space_demand(|demand| {
            demand.on_free_space(free - self.reserve.held());
            if space_state == DiskSpace::Full {
                demand.on_shard_full(now, self.reclaim_span());
            }
            demand.is_wanted(now)
        })
    }

    /// Returns how long a demand for space lasts. Each shard hears of it by its next round of maintenance, and goes on
    /// for at least another round.
    fn reclaim_span(&self) -> Duration {
        2 * self.shared.tunables.maintenance_interval
    }

    /// Returns true if a rejected put should trigger another check of the free space.
    pub(crate) fn is_last_check_old(&self) -> bool {
        self.rt.now().since(self.last_space_check.get().0) >= SPACE_CHECK_INTERVAL
    }

    /// Returns true if the WAL has grown so much that the free space should be checked again.
    pub(crate) fn is_check_due(&self) -> bool {
        let checked_at = self.last_space_check.get().1;
        let written = self.wal.stats().bytes - checked_at;
        let is_first = checked_at == 0;
        let mut every = self.options.memtable_bytes / SPACE_CHECKS_PER_MEMTABLE;
        if self.reserve.may_grow() {
            every = every.min(SPACE_CHECK_BYTES_WHILE_SMALL);
        }
        is_first || written > every || self.wal.is_out_of_segments()
    }

    /// Classifies the free space, and adapts the reserve and the limits of the WAL to it. Returns the amounts of data
    /// that the shard must be able to write.
    pub(crate) fn check_space(&self, state: &State, is_writable: bool) -> SpaceNeeds {
        self.last_space_check.set((self.rt.now(), self.wal.stats().bytes));
        let needs = self.space_needs(state);
        let free = self.free_bytes();
        let space_state = match free {
            Some(free) => self.space_state.get().next_state(free, &needs),
            None => DiskSpace::Ample,
        };
        let is_space_wanted =
            self.shared.divides_disk() && free.is_some_and(|free| self.share_space_state(free, space_state));
        let was_space_wanted = self.is_space_wanted.replace(is_space_wanted);
        if space_state > self.space_state.replace(space_state) || is_space_wanted && !was_space_wanted {
            // With less free space, more compactions become worthwhile.
            self.shared.wake();
        }
        let refuses_puts = space_state == DiskSpace::Full || self.wal.is_rejecting_puts();
        self.receipt_space.on_space_check(free.unwrap_or(u64::MAX), &needs, refuses_puts);
        self.grow_with_data(state, is_writable);
        let queued = self.wal.queued_bytes() as u64;
        let puts = free.map_or(u64::MAX, |free| needs.put_bytes_max(free + queued));
        // A shard that has never held a row preallocates no segment. Its reserve holds the space for the next start.
        let is_unused = state.max_version() == Version::ZERO && needs.reserve > 0;
        self.wal.set_space_limits(puts, space_state == DiskSpace::Full || is_unused);
        let has_room = space_state == DiskSpace::Ample;
        self.wal.set_recycled_bytes(if has_room { self.options.wal_flush_threshold() } else { 0 });
        needs
    }

    /// Returns the sizes of the WAL and the reserve that suit the amount of data in the shard.
    pub(crate) fn footprint(&self, state: &State) -> Footprint {
        let memtables = state.memtables().map(|memtable| memtable.borrow().bytes());
        let data_bytes = memtables.sum::<u64>() + state.levels.totals().bytes_with_blobs;
        Footprint::of(data_bytes, self.options.wal_segment_bytes)
    }

    /// Adapts the base size of segments to the data, and enlarges the reserve in the background if the data has grown.
    fn grow_with_data(&self, state: &State, is_writable: bool) {
        let footprint = self.footprint(state);
        self.wal.set_base_segment_bytes(footprint.base_segment_bytes);
        if is_writable && self.space_state.get() == DiskSpace::Ample {
            self.reserve.grow(footprint.reserve_bytes(self.reserve.bytes()));
        }
    }

    /// Returns how far compaction is behind, in tables of level 0. Merges of runs that lag count as further tables.
    pub(crate) fn backlog(&self, levels: &Rc<Levels>) -> usize {
        let mut last = self.last_backlog.borrow_mut();
        if last.0.as_ptr() != Rc::as_ptr(levels) {
            *last = (Rc::downgrade(levels), self.compute_backlog(levels));
        }
        last.1
    }

    fn compute_backlog(&self, levels: &Levels) -> usize {
        // A table takes at least a page, however small the memtable is.
        let table_bytes = disk_space::table_bytes(&self.options).max(DISK_PAGE_BYTES as u64);
        let of_runs =
            tiers::backlog(&levels.metas_to_merge(), LEAD_TABLES * table_bytes) * self.throttle_threshold() as f64;
        levels.level(0).len() + of_runs as usize
    }

    /// Limits the rate of writes by the backlog. Background work gets priority on the disk from just before writes
    /// would have to wait for it.
    pub(crate) fn throttle_writes(&self, state: &State, scheduler: &Scheduler) {
        let backlog = self.backlog(&state.levels) + state.frozen.len();
        let rate = self.throttle.get().rate(backlog, self.throttle_threshold(), self.l0_stall_threshold());
        let rate = rate.filter(|_| scheduler.is_compaction_working());
        self.wal.set_rate(rate);
        self.update_throttle(|throttle| throttle.set_active(self.rt.now(), rate.is_some()));
        let is_near_stall = state.frozen.len() + 1 >= FROZEN_MAX || backlog + 1 >= self.throttle_threshold();
        self.urgency.set((is_near_stall || self.wal.delays_writes()).then(|| self.rt.disk().urgency()));
    }

    /// Returns the backlog from which writes are throttled.
    pub(crate) fn throttle_threshold(&self) -> usize {
        2 * self.options.l0_files_max
    }

    /// Returns the number of tables in level 0 at which all writes stall.
    fn l0_stall_threshold(&self) -> usize {
        let files_min = self.shared.tunables.l0_files_wait_min;
        files_min.max(5 * self.options.l0_files_max)
    }

    /// Records a measurement in the throttle.
    pub(crate) fn update_throttle(&self, change: impl FnOnce(&mut Throttle)) {
        let mut throttle = self.throttle.get();
        change(&mut throttle);
        self.throttle.set(throttle);
    }

    /// Decides which writes a writable shard accepts, and whether they must wait. `has_compaction` returns true if a
    /// compaction is due, and `may_free_blobs` if a job is due that frees space in blob files. `reclaimable` is the
    /// space that planned rewrites are expected to free.
    pub(crate) fn write_stall(
        &self,
        state: &State,
        needs: &SpaceNeeds,
        scheduler: &Scheduler,
        reclaimable: u64,
        has_compaction: impl FnOnce() -> bool,
        may_free_blobs: impl Fn() -> bool,
    ) -> WriteStall {
        if bugs::is_active(Bug::ReserveSpent) {
            return WriteStall::Off;
        }
        let memtables_full = state.is_frozen_limit_reached(self.options.memtable_bytes);
        let stuck = scheduler.flush_is_blocked.get();
        if memtables_full && stuck {
            // Deletions may shrink the pending flush so much that it fits on the disk.
            let memory_max = (FROZEN_MAX as u64 + 2) * self.options.memtable_bytes;
            return if needs.in_memory < memory_max { WriteStall::DeletesOnly } else { WriteStall::RejectAll };
        }
        let l0_full = scheduler.is_compaction_working() && state.levels.level(0).len() >= self.l0_stall_threshold();
        let is_full = self.space_state.get() == DiskSpace::Full;
        // Records that have waited are written in the end. If each flush let more puts wait, they would use up the
        // space that must stay free. So puts wait again only if enough space is about to be freed.
        let suffices = |free| DiskSpace::Full.next_state(free + reclaimable, needs) != DiskSpace::Full;
        let expects_space =
            || reclaimable > 0 && scheduler.is_compaction_working() && self.free_bytes().is_some_and(suffices);
        let wait = if is_full && self.wal.stall().rejects_puts() && !expects_space() {
            WriteStall::DeletesOnlyWait
        } else {
            WriteStall::Wait
        };
        // Writers can make garbage faster than it is collected, and a collection itself needs space.
        let awaits_space =
            self.space_state.get() == DiskSpace::Low && scheduler.is_compaction_working() && may_free_blobs();
        if memtables_full || l0_full || awaits_space {
            return wait;
        }
        if !is_full && !self.wal.is_out_of_segments() {
            return WriteStall::Off;
        }
        let flushes = !stuck && !state.frozen.is_empty();
        // A compaction that failed for lack of space may succeed at its next attempt. On a full disk nobody waits for
        // that, because the deletions that would make room would time out behind the puts.
        let may_compact =
            scheduler.is_compaction_working() || !is_full && !scheduler.backoff(Lane::Compact).borrow().is_exhausted();
        if flushes || may_compact && (has_compaction() || may_free_blobs()) {
            return wait;
        }
        if is_full { WriteStall::DeletesOnly } else { WriteStall::Off }
    }

    /// Logs the disk space state for the operator, if it has changed.
    pub(crate) fn log_space_state(&self, state: &State) {
        let space_state = self.space_state.get();
        if self.logged_space_state.replace(space_state) == space_state {
            return;
        }
        let shard = self.options.shard;
        let free = self.free_bytes().unwrap_or(0) >> 20;
        let text = match space_state {
            DiskSpace::Ample => "there is enough room on the disk again".to_owned(),
            DiskSpace::Low => {
                format!("disk_low: this shard's share of the disk has {free} MiB left, and puts will soon be refused")
            }
            DiskSpace::Full => format!(
                "disk_full: the {free} MiB left of this shard's share of the disk are kept for deletions, and puts are \
                 refused; delete something or make room"
            ),
        };
        (self.shared.log())(&format!("shard {shard}: {text}"));
        let Totals { entries, tombstones, .. } = state.levels.totals();
        if space_state != DiskSpace::Ample && 2 * tombstones > entries {
            (self.shared.log())(&format!(
                "shard {shard}: most of its rows ({tombstones}) are tombstones of deleted or expired keys, which take \
                 space until GC_GRACE has passed; a lower GC_GRACE frees it sooner"
            ));
        }
    }

    /// Returns the amounts of data that this shard must be able to write.
    pub(crate) fn space_needs(&self, state: &State) -> SpaceNeeds {
        let memtables = state.memtables().map(|memtable| memtable.borrow().bytes());
        SpaceNeeds {
            in_memory: memtables.sum::<u64>() + self.wal.queued_bytes() as u64,
            compaction_pending: self.compaction_pending_bytes.get(),
            table: disk_space::table_bytes(&self.options).max(state.levels.totals().largest_table_bytes),
            reserve: self.reserve.bytes(),
        }
    }

    /// Returns this shard's share of the free space, including its reserve, or `None` if it is unknown.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let space = self.rt.space(&self.dir)?;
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
    pub(crate) fn has_space_for_flushes(&self, state: &State) -> bool {
        let needed = self.space_needs(state).in_memory;
        self.free_bytes().is_none_or(|free| free > needed)
    }
}
