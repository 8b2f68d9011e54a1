//! The write-ahead log (WAL) of one shard. Many writers append records, and one commit task makes each group of records
//! durable with one synced write.
//!
//! ```text
//!  append ─┐                  queue: groups being filled
//!  append ─┼─> | group | group |..          run(): take the front group
//!  append ─┘                                  -> one durable write (log writer)
//!      (goes on while the write is in flight) -> durable(group)      or, on error, failed(tickets)
//! ```
//!
//! Group commit needs no timer: the records that arrive during one write form the next group. A single writer waits for
//! only one device write, and a thousand writers share one. Only on a disk that is at its limit does a log with several
//! writers wait between syncs, so that more of them share one.
//!
//! Invariants:
//! - `durable` is called once per group, in order, and only after the group is on stable storage.
//! - A write error poisons the WAL. Nothing is written after it, nothing is retried, and every waiting record is
//!   reported as failed with an unknown outcome. The next recovery validates what is on disk (see `LogReader`).
//! - The exception is a full file system, on which an overwrite fails if it needs a copy. Only that group fails, and
//!   the WAL continues in a new segment as after a start (docs/decisions/0067-copy-on-write.md).
//! - A segment is released only when all its groups are in durable tables.
//!
//! The store applies the records, in its `durable` callback. Reading the WAL is done in `wal::replay`, and segment
//! files are created in `wal::segments`.

pub(super) mod chunked_replay;
pub(super) mod log_writer;
pub(super) mod queue;
pub(crate) mod replay;
mod segments;
mod shrink;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::io;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use self::log_writer::LogWriter;
use self::queue::{PendingGroup, Queue, WriteStall};
use self::replay::{OldSegment, Resume};
use self::segments::{ReadySegment, SegmentPool, SpareSegment};
use super::WriteRejected;
use super::format::Owner;
use super::format::frame::Kind;
use super::space::reserve::{Reserve, is_file_system_full};
use super::space::throttle::RateLimiter;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::histogram::LatencyHistogram;
use crate::base::notify::Notify;
use crate::base::record::Row;
use crate::base::time::Instant;
use crate::rt::Rt;

/// An idle WAL gets a SEAL marker after this long. From then on, corruption of the last group cannot be mistaken for a
/// torn write.
const SEAL_AFTER: Duration = Duration::from_millis(10);

/// A WAL has a lone writer if this many groups in a row have had one record, and none has waited behind them.
const LONE_GROUPS: u64 = 8;

/// The interval at which a WAL that cannot get a new segment checks again for free space.
const RECLAIM_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The size limits of a WAL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WalPolicy {
    /// WAL_MAX_BATCH_SIZE: the maximum number of records in one group.
    pub records_per_group_max: usize,
    /// The length of a segment, which is a multiple of the page size.
    pub segment_bytes: u64,
}

/// Counters since the log was opened.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WalStats {
    /// The number of durable writes, which are groups, markers and segment headers.
    pub syncs: u64,
    /// Bytes written in groups, padding included.
    pub bytes: u64,
    /// Durations of the groups' durable writes.
    pub sync_times: LatencyHistogram,
}

/// A callback that starts to free disk space, and returns true if space can be expected soon.
type ReclaimHook = Rc<dyn Fn() -> bool>;
/// A callback that runs before a marked group is written. If it returns false, the group is rejected.
type PreWriteHook = Box<dyn Fn() -> Pin<Box<dyn Future<Output = bool>>>>;

/// The log of one shard.
pub(crate) struct Wal {
    rt: Rt,
    owner: Owner,
    dir: PathBuf,
    pool: Rc<SegmentPool>,
    queue: RefCell<Queue>,
    stall: Cell<WriteStall>,
    /// The limit that the free disk space sets on the queue. A put that would make the queue longer is rejected.
    put_bytes_max: Cell<u64>,
    rate_limiter: Cell<RateLimiter>,
    /// Notified when `queue` or `stall` changes.
    work: Notify,
    /// The writer of the first segment, until `run` takes it over.
    writer: Cell<Option<LogWriter>>,
    /// Called when there is no space for another segment, to have old segments released.
    reclaim_hook: RefCell<Option<ReclaimHook>>,
    /// Called before a group that needs it is written. It returns false if there is no space for the write that must
    /// come first.
    pre_write_hook: RefCell<Option<PreWriteHook>>,
    /// Set while a request to shrink waits for the commit task.
    on_shrunk: Cell<Option<shrink::OnShrunk>>,
    /// The segments that are no longer written to and wait for their release, oldest first.
    retained: RefCell<VecDeque<OldSegment>>,
    stats: RefCell<WalStats>,
}

/// The next action of the commit task.
enum CommitAction {
    Group(PendingGroup),
    Reject(PendingGroup),
    Shrink(shrink::OnShrunk),
    Idle,
    Closed,
}

impl Wal {
    /// Creates a WAL that rejects all records until it has been started, with a new segment in `dir`. `resume` comes
    /// from replay, and `log` receives messages for the operator.
    pub(crate) fn new(
        rt: &Rt,
        dir: PathBuf,
        owner: Owner,
        policy: WalPolicy,
        resume: &Resume,
        log: Rc<dyn Fn(&str)>,
        reserve: &Rc<Reserve>,
    ) -> Rc<Wal> {
        let next_id = resume.next_segment_id;
        let reserve = Rc::clone(reserve);
        let pool = SegmentPool::new(rt, &dir, policy.segment_bytes, next_id, log, reserve);
        Rc::new(Wal {
            queue: RefCell::new(Queue::new(policy.records_per_group_max)),
            stall: Cell::new(WriteStall::RejectAll),
            put_bytes_max: Cell::new(u64::MAX),
            rate_limiter: Cell::default(),
            work: Notify::default(),
            reclaim_hook: RefCell::default(),
            pre_write_hook: RefCell::default(),
            on_shrunk: Cell::new(None),
            retained: RefCell::default(),
            stats: RefCell::default(),
            writer: Cell::new(None),
            rt: rt.clone(),
            owner,
            dir,
            pool,
        })
    }

    /// Starts the first segment, after which `run` may be called. An error loses nothing, and the call may be retried
    /// if the disk was full or read-only.
    pub(crate) async fn start(&self, resume: &mut Resume) -> io::Result<()> {
        self.rt.create_dir(&self.dir).await?;
        resume.remove_unused_files(&self.rt, &self.dir).await?;
        self.pool.start().await?;
        let start_writer = async {
            let ready = self.pool.take(0).await?;
            LogWriter::start(&self.rt, self.owner, ready, resume.next_seq, 0).await
        };
        let started = start_writer.await.map_err(|error| {
            self.pool.close();
            io::Error::other(error.to_string())
        });
        self.writer.set(Some(started?));
        self.update_stats(|stats| stats.syncs += 1);
        for path in &resume.empty_segments {
            // The new header records the same position as these empty segments. A file that cannot be removed only
            // costs space.
            self.rt.remove(path).await.ok();
        }
        self.retained.borrow_mut().extend(resume.old_segments.drain(..));
        Ok(())
    }

    /// Copies `rows` into the queue as one atomic record. `run` reports `ticket` exactly once. After an error nothing
    /// was queued.
    #[inline]
    pub(crate) fn append(&self, rows: &[Row<'_>], ticket: u64) -> Result<(), WriteRejected> {
        let stall = self.stall.get();
        let adds_data = || !rows.iter().all(|row| row.entry.adds_no_data());
        if stall == WriteStall::RejectAll || stall.rejects_puts() && adds_data() {
            return Err(WriteRejected::Full);
        }
        let queued = self.queued_bytes();
        let values = rows.iter().map(|row| row.entry.value());
        let bytes: usize = values.flatten().map(<[u8]>::len).sum();
        if (queued + bytes) as u64 > self.put_bytes_max.get() && adds_data() {
            let may_fit = queued > 0 || stall.waits();
            return Err(if may_fit { WriteRejected::Busy } else { WriteRejected::Full });
        }
        self.queue.borrow_mut().push(rows, ticket)?;
        self.work.notify();
        Ok(())
    }

    /// Makes the pre-write hook run before the last appended record is written. The store uses the hook to upgrade the
    /// manifest format first.
    pub(crate) fn require_hook_for_last(&self) {
        self.queue.borrow_mut().require_hook_for_last();
    }

    /// Sets the pre-write hook. Must be called before [`Wal::run`].
    pub(crate) fn set_pre_write_hook(&self, pre_write_hook: PreWriteHook) {
        self.pre_write_hook.replace(Some(pre_write_hook));
    }

    /// Runs the pre-write hook, if there is one, and returns true if the group may be written.
    async fn run_pre_write_hook(&self) -> bool {
        let running = self.pre_write_hook.borrow().as_ref().map(|pre_write_hook| pre_write_hook());
        match running {
            Some(running) => running.await,
            None => true,
        }
    }

    /// Limits [`Wal::queued_bytes`].
    pub(crate) fn set_queue_bytes_max(&self, bytes: usize) {
        self.queue.borrow_mut().set_bytes_max(bytes);
    }

    /// Bytes of records that are not on disk yet.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queue.borrow().bytes()
    }

    pub(crate) fn is_queue_half_full(&self) -> bool {
        self.queue.borrow().is_half_full()
    }

    pub(crate) fn stall(&self) -> WriteStall {
        self.stall.get()
    }

    pub(crate) fn set_stall(&self, stall: WriteStall) {
        if self.stall.replace(stall) != stall {
            self.work.notify();
        }
    }

    /// Limits the bytes written per second.
    pub(crate) fn set_rate(&self, rate: Option<f64>) {
        let mut rate_limiter = self.rate_limiter.get();
        rate_limiter.set_rate(rate);
        self.rate_limiter.set(rate_limiter);
    }

    /// Returns true if records are stalled or throttled until background work catches up.
    pub(crate) fn delays_writes(&self) -> bool {
        self.stall.get().waits() || self.rate_limiter.get().is_on()
    }

    /// Waits as long as the rate limit requires. Records that arrive meanwhile are written together.
    async fn wait_for_rate_limit(&self) {
        loop {
            let mut rate_limiter = self.rate_limiter.get();
            let delay = rate_limiter.delay(self.rt.now());
            self.rate_limiter.set(rate_limiter);
            match delay {
                Some(delay) if !self.queue.borrow().is_closed() => self.rt.sleep(delay).await,
                _ => return,
            }
        }
    }

    /// Runs the commit task. Call it once, in a task of its own.
    ///
    /// `durable` receives every group in order, with its sequence number. It may yield, and must leave the group as it
    /// found it.
    ///
    /// `failed` receives the tickets of records whose outcome is unknown. With
    /// `ErrorKind::StorageFull`, it instead receives those of records that were certainly not written, because no
    /// segment could be prepared or the write stall is `WriteStall::RejectAll`; the WAL then continues.
    ///
    /// After a write error other than a full file system, all waiting records fail and the error is returned. After
    /// [`Wal::close`], it returns `Ok` when the queue is empty and the WAL is sealed.
    pub(crate) async fn run(
        self: Rc<Self>,
        mut durable: impl AsyncFnMut(&mut PendingGroup, u64),
        mut failed: impl FnMut(&[u64], &io::Error),
    ) -> io::Result<()> {
        let writer = self.writer.take().expect("run is called once");
        writer.file.exit_if_removed();
        let outcome = self.commit_all(writer, &mut durable, &mut failed).await;
        if let Err(error) = &outcome {
            // `failed` looks at the queue, which therefore must not stay borrowed.
            let abandoned = self.queue.borrow_mut().abandon();
            for group in abandoned {
                failed(&group.tickets, error);
            }
        }
        self.pool.close();
        outcome
    }

    async fn commit_all(
        &self,
        mut writer: LogWriter,
        durable: &mut impl AsyncFnMut(&mut PendingGroup, u64),
        failed: &mut impl FnMut(&[u64], &io::Error),
    ) -> io::Result<()> {
        let mut lone_groups = LONE_GROUPS;
        loop {
            self.wait_for_rate_limit().await;
            match self.next_action(writer.needs_seal()).await {
                CommitAction::Group(mut group) if !group.needs_hook || self.run_pre_write_hook().await => {
                    let began_at = self.rt.now();
                    let written = self.commit(&mut writer, &mut group, durable, failed).await;
                    let is_shared = group.tickets.len() > 1;
                    self.queue.borrow_mut().done(group);
                    written?;
                    lone_groups = if is_shared || self.queued_bytes() > 0 { 0 } else { lone_groups + 1 };
                    if lone_groups < LONE_GROUPS {
                        self.wait_for_more_records(began_at).await;
                    }
                }
                CommitAction::Group(group) | CommitAction::Reject(group) => {
                    let error = io::Error::new(io::ErrorKind::StorageFull, "memtables cannot be flushed");
                    failed(&group.tickets, &error);
                    self.queue.borrow_mut().done(group);
                }
                CommitAction::Shrink(on_shrunk) => {
                    if self.roll_to_base(&mut writer).await? {
                        on_shrunk(writer.seq());
                    }
                }
                CommitAction::Idle => self.seal(&mut writer).await?,
                CommitAction::Closed if writer.needs_seal() => return self.seal(&mut writer).await,
                // Without a later segment, the next start could replay the group that has failed.
                CommitAction::Closed if writer.is_abandoned => return self.roll_to_base(&mut writer).await.map(drop),
                CommitAction::Closed => return Ok(()),
            }
        }
    }

    /// Lets the next group grow if the disk is at its limit. The last sync began at `synced_at`.
    async fn wait_for_more_records(&self, synced_at: Instant) {
        if !self.queue.borrow().has_full_group()
            && let Some(delay) = self.rt.disk().commit_delay(&self.rt, synced_at)
        {
            self.rt.sleep(delay).await;
        }
    }

    /// Waits for the next action. That is the front group, however small it is, if one may be taken.
    async fn next_action(&self, needs_seal: bool) -> CommitAction {
        let idle = async { if needs_seal { self.rt.sleep(SEAL_AFTER).await } else { pending().await } };
        let mut idle = pin!(idle);
        poll_fn(|cx| {
            let mut queue = self.queue.borrow_mut();
            // A closing WAL writes everything that it has accepted, even if the memtables are full. Replay can apply it
            // later.
            let stall = if queue.is_closed() { WriteStall::Off } else { self.stall.get() };
            // A request to shrink is dropped if a write has arrived since.
            let on_shrunk = self.on_shrunk.take().filter(|_| queue.bytes() == 0);
            if !stall.waits()
                && let Some(group) = queue.take()
            {
                return Poll::Ready(if stall == WriteStall::RejectAll {
                    CommitAction::Reject(group)
                } else {
                    CommitAction::Group(group)
                });
            }
            if queue.is_closed() {
                return Poll::Ready(CommitAction::Closed);
            }
            if let Some(on_shrunk) = on_shrunk {
                return Poll::Ready(CommitAction::Shrink(on_shrunk));
            }
            self.work.register(cx);
            idle.as_mut().poll(cx).map(|()| CommitAction::Idle)
        })
        .await
    }

    /// Makes one group durable and reports it. After an error the WAL is poisoned, and the group has been reported as
    /// failed.
    async fn commit(
        &self,
        writer: &mut LogWriter,
        group: &mut PendingGroup,
        durable: &mut impl AsyncFnMut(&mut PendingGroup, u64),
        failed: &mut impl FnMut(&[u64], &io::Error),
    ) -> io::Result<()> {
        if !writer.fits(group.body.len()) {
            let has_rolled = match self.next_segment(group.body.len()).await {
                Ok(ready) => self.roll(writer, ready).await.inspect_err(|error| failed(&group.tickets, error))?,
                Err(_) => false,
            };
            if !has_rolled {
                failed(
                    &group.tickets,
                    &io::Error::new(io::ErrorKind::StorageFull, "no WAL segment could be made ready"),
                );
                return Ok(());
            }
        }
        let started_at = self.rt.now();
        let early = bugs::is_active(Bug::AckBeforeSync);
        if early {
            durable(group, writer.seq() + 1).await;
        }
        match writer.write(&group.body).await {
            Ok(bytes) => {
                let took = self.rt.now().since(started_at);
                let mut rate_limiter = self.rate_limiter.get();
                rate_limiter.record_write(bytes);
                self.rate_limiter.set(rate_limiter);
                self.update_stats(|stats| {
                    stats.sync_times.add(took);
                    stats.syncs += 1;
                    stats.bytes += bytes;
                });
                if !early {
                    durable(group, writer.seq()).await;
                }
                Ok(())
            }
            Err(error) => {
                let unknown = poison(writer, &error);
                // The failure is reported last, because a new segment keeps a replay from applying the group.
                let replaced = self.replace_segment(writer, &error).await;
                failed(&group.tickets, &unknown);
                replaced
            }
        }
    }

    /// Returns a segment for a group with a body of this length. An error means that there is no disk space, and that
    /// none is being freed.
    async fn next_segment(&self, body_len: usize) -> io::Result<ReadySegment> {
        loop {
            let taken = self.pool.take(LogWriter::bytes_for(body_len)).await;
            let reclaim_hook = self.reclaim_hook.borrow().clone();
            if taken.is_ok() || !reclaim_hook.is_some_and(|reclaim_hook| reclaim_hook()) {
                return taken;
            }
            self.rt.sleep(RECLAIM_POLL_INTERVAL).await;
        }
    }

    /// Sets the hook that frees disk space. Must be called before [`Wal::run`].
    pub(crate) fn set_reclaim_hook(&self, reclaim_hook: ReclaimHook) {
        self.reclaim_hook.replace(Some(reclaim_hook));
    }

    /// Continues the WAL in the segment `ready`. The new header is durable before the old segment gets its ROLL marker.
    /// A segment that ends with ROLL therefore has a successor, and a missing one is detected.
    ///
    /// Returns false if the file system has no space for the header.
    async fn roll(&self, writer: &mut LogWriter, ready: ReadySegment) -> io::Result<bool> {
        let path = ready.path.clone();
        let prev_id = if writer.is_abandoned { 0 } else { writer.id };
        let next = match LogWriter::start(&self.rt, self.owner, ready, writer.seq() + 1, prev_id).await {
            Ok(next) => next,
            Err(error) => {
                // The header may be on disk, and would hide any further group of the old segment.
                self.abandon(writer, &error).await?;
                // A file that stays only costs space until the next open.
                self.rt.remove(&path).await.ok();
                return Ok(false);
            }
        };
        next.file.exit_if_removed();
        let mut old = std::mem::replace(writer, next);
        if !old.is_abandoned
            && let Err(error) = self.write_marker(&mut old, Kind::Roll).await
        {
            self.abandon(&mut old, &error).await?;
        }
        self.update_stats(|stats| stats.syncs += 1);
        self.retained.borrow_mut().push_back(OldSegment {
            last_seq: old.seq(),
            path: old.path,
            bytes: old.bytes,
            ours: !old.is_abandoned,
        });
        Ok(true)
    }

    async fn seal(&self, writer: &mut LogWriter) -> io::Result<()> {
        match self.write_marker(writer, Kind::Seal).await {
            Ok(()) => Ok(()),
            Err(error) => self.replace_segment(writer, &error).await,
        }
    }

    /// Abandons a segment after a failed write, and starts another. If there is no space, the next group tries again.
    async fn replace_segment(&self, writer: &mut LogWriter, error: &io::Error) -> io::Result<()> {
        self.abandon(writer, error).await?;
        self.roll_to_base(writer).await?;
        Ok(())
    }

    /// Ends the use of a segment, and frees space. An `error` other than a full file system poisons the WAL instead.
    async fn abandon(&self, writer: &mut LogWriter, error: &io::Error) -> io::Result<()> {
        if !is_file_system_full(&self.rt, &self.dir, error) {
            return Err(poison(writer, error));
        }
        writer.is_abandoned = true;
        self.pool.on_full_file_system(error).await;
        Ok(())
    }

    async fn write_marker(&self, writer: &mut LogWriter, kind: Kind) -> io::Result<()> {
        writer.write_marker(kind).await?;
        self.update_stats(|stats| stats.syncs += 1);
        Ok(())
    }

    /// Reuses or removes, oldest first, the segments that hold nothing after group `seq`. Everything up to and
    /// including that group must be in durable tables. An error leaves the rest for the next call.
    pub(crate) async fn release(&self, seq: u64) -> io::Result<()> {
        let mut removed = false;
        while let Some(retained) = self.next_released(seq) {
            if retained.ours && self.pool.can_recycle(retained.bytes) {
                self.pool.recycle(SpareSegment { path: retained.path, bytes: retained.bytes });
                continue;
            }
            match self.rt.remove(&retained.path).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    self.retained.borrow_mut().push_front(retained);
                    return Err(error);
                }
                _ => removed = true,
            }
        }
        if removed {
            self.pool.on_space_freed();
            self.rt.sync_dir(&self.dir).await?;
        }
        Ok(())
    }

    /// Sets how many bytes of puts may be queued, and whether the segment pool is in low-space mode
    /// ([`SegmentPool::set_low_space`]).
    pub(crate) fn set_space_limits(&self, put_bytes_max: u64, is_low_space: bool) {
        self.put_bytes_max.set(put_bytes_max);
        self.pool.set_low_space(is_low_space);
    }

    /// Sets how many bytes of released segments are kept for reuse ([`SegmentPool::set_recycled_bytes`]).
    pub(crate) fn set_recycled_bytes(&self, bytes: u64) {
        self.pool.set_recycled_bytes(bytes);
    }

    /// Returns true if no further segment can be prepared.
    pub(crate) fn is_out_of_segments(&self) -> bool {
        self.pool.is_refusing()
    }

    /// Returns true if puts are rejected, because there is no space for a further segment or for the tables that would
    /// free the current ones.
    pub(crate) fn is_rejecting_puts(&self) -> bool {
        self.is_out_of_segments() || self.stall.get().rejects_puts()
    }

    /// Returns the total size of the segments that wait for their release.
    pub(crate) fn retained_bytes(&self) -> u64 {
        self.retained.borrow().iter().map(|retained| retained.bytes).sum()
    }

    fn next_released(&self, seq: u64) -> Option<OldSegment> {
        let mut retained = self.retained.borrow_mut();
        match retained.front() {
            Some(front) if front.last_seq <= seq => retained.pop_front(),
            _ => None,
        }
    }

    /// Rejects new records. `run` then commits what is queued, seals the WAL and returns.
    pub(crate) fn close(&self) {
        self.queue.borrow_mut().close();
        self.work.notify();
    }

    /// Waits, after [`Wal::run`] has returned, for the segment that is being prepared or removed.
    pub(crate) async fn wait_for_segments(&self) {
        self.pool.wait_until_stopped().await;
    }

    #[must_use]
    #[inline]
    pub(crate) fn stats(&self) -> WalStats {
        *self.stats.borrow()
    }

    fn update_stats(&self, change: impl FnOnce(&mut WalStats)) {
        change(&mut self.stats.borrow_mut());
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.pool.close();
    }
}

/// Adds the file name to a write error. The resulting kind is never `StorageFull`, which would mean "certainly not
/// written".
fn poison(writer: &LogWriter, error: &io::Error) -> io::Error {
    io::Error::other(format!("WAL write to {}: {error}", writer.path.display()))
}

#[cfg(test)]
mod tests;
