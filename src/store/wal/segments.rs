//! The pool of WAL segments, which prepares zero-filled files before they are needed.
//!
//! ```text
//!            one background task, so that ids are assigned in the order in which files become ready
//!  zeros -> segment.tmp -> sync -> rename to <id>.wal -> sync dir ─┐
//!  released segment ------------> rename to <id>.wal -> sync dir ─┴-> ready -> take() -> log writer
//! ```
//!
//! The zeros are really written, because a block that is only allocated changes its state on first use. That is a
//! metadata change, so every commit would wait for the file system's journal. A recycled segment is not zeroed again,
//! because its old groups carry the old salt and the old id, and cannot be mistaken for new ones.
//!
//! A file that has a segment's name, but no header with its own id, has not been used yet. Segments start at a base
//! size, so that a start does not wait for 64 MiB of zeros, and grow up to the configured size (see `Footprint`). They
//! return to the base size when the WAL is idle, and on a nearly full disk.
//!
//! If the disk is full or fails, and no ready segment is large enough, the pool refuses requests and logs that. Writes
//! that do not fit in the current segment then fail as "disk full", until a retry succeeds or a ready segment suffices
//! again. Reads are unaffected.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use crate::base::limits::{DISK_PAGE_BYTES, SHARED_ZEROS_BYTES, TIME_QUANTUM};
use crate::base::notify::Notify;
use crate::rt::Rt;
use crate::rt::disk::IoClass;
use crate::rt::file::{File, Mode};
use crate::store::format::segment_name;
use crate::store::space::footprint::{FIRST_SEGMENT_BYTES, first_bytes, next_segment_bytes};
use crate::store::space::reserve::{Reserve, is_out_of_space};

/// Zeros are written in pieces of this size.
const CHUNK_BYTES: u64 = SHARED_ZEROS_BYTES as u64;
/// On a slow disk the pieces are smaller, because commits wait behind them.
const SLOW_CHUNK_BYTES: u64 = 256 << 10;
/// On a slow disk, segments double up to this size, so that a commit never waits long for the zeros of one.
const SLOW_SEGMENT_BYTES: u64 = 16 << 20;
/// One segment is always kept ready. More are kept only if they can be recycled, which costs just a rename.
const READY_MIN: usize = 1;
/// Beyond the log of one memtable, the pool keeps this many segments of the configured size: the one that is always
/// ready, and one because a memtable's log begins and ends within a segment.
const READY_EXTRA: u64 = 2;
/// The delay before the first retry after a failure. It doubles with each further failure.
const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);
const TMP_NAME: &str = "segment.tmp";

/// A prepared segment, which has not been written to since it got its name.
pub(crate) struct ReadySegment {
    pub(crate) id: u64,
    pub(crate) bytes: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: File,
}

/// A segment that this process has created and no longer needs. It is recycled or removed.
pub(crate) struct SpareSegment {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
}

/// The segment pool of one WAL.
pub(crate) struct SegmentPool {
    rt: Rt,
    dir: PathBuf,
    segment_bytes: u64,
    log: Rc<dyn Fn(&str)>,
    reserve: Rc<Reserve>,
    state: RefCell<PoolState>,
    /// Notified when there is work for the background task.
    work_available: Notify,
    /// Notified when the task that waits in `take` should check again.
    segment_ready: Notify,
}

struct PoolState {
    ready: VecDeque<ReadySegment>,
    spare: Vec<SpareSegment>,
    /// The size of the segment for which the task in `take` waits, or 0 if none waits.
    requested_bytes: u64,
    next_id: u64,
    /// Size of the smallest segment that the pool makes.
    base: u64,
    /// The size of the last ordinary segment that was created. `None` if the next one has the base size.
    last_created_bytes: Option<u64>,
    /// Size of the segment taken last, which the log is writing to.
    current_bytes: u64,
    /// The log has shrunk and has not filled a segment since, so released segments are removed instead of recycled.
    is_shrunk: bool,
    /// The error of the last attempt, if it failed and no ready segment is large enough.
    refusing: Option<io::ErrorKind>,
    /// True if disk space may have been freed since the last failure, which ends the retry delay.
    retry_now: bool,
    /// True if disk space may have been freed since the creation of a segment last began.
    has_freed_space: bool,
    /// True in low-space mode; see [`SegmentPool::set_low_space`].
    is_low_space: bool,
    /// See [`SegmentPool::set_recycled_bytes`].
    recycled_bytes: u64,
    /// True while the background task runs, which it does beyond `closed` until its job has ended.
    is_running: bool,
    closed: bool,
}

/// The sizes of new segments.
#[derive(Clone, Copy)]
struct SegmentSizes {
    configured: u64,
    is_disk_slow: bool,
}

impl SegmentSizes {
    /// Returns the size at which growth ends.
    fn full(self) -> u64 {
        if self.is_disk_slow { self.configured.min(SLOW_SEGMENT_BYTES) } else { self.configured }
    }

    fn after(self, last: u64) -> u64 {
        let next = if self.is_disk_slow && last >= FIRST_SEGMENT_BYTES { 2 * last } else { next_segment_bytes(last) };
        next.min(self.full())
    }
}

enum PoolJob {
    Create(u64),
    Recycle(SpareSegment),
    Remove(SpareSegment),
    Stop,
}

impl SegmentPool {
    /// Creates an empty pool. `next_id` must be above every segment id in `dir`. `log` receives a message when the pool
    /// starts to refuse writes, and when it accepts them again.
    pub(crate) fn new(
        rt: &Rt,
        dir: &Path,
        segment_bytes: u64,
        next_id: u64,
        log: Rc<dyn Fn(&str)>,
        reserve: Rc<Reserve>,
    ) -> Rc<SegmentPool> {
        Rc::new(SegmentPool {
            rt: rt.clone(),
            dir: dir.to_path_buf(),
            segment_bytes,
            log,
            reserve,
            state: RefCell::new(PoolState {
                ready: VecDeque::new(),
                spare: Vec::new(),
                requested_bytes: 0,
                next_id,
                base: first_bytes(segment_bytes),
                last_created_bytes: None,
                current_bytes: 0,
                is_shrunk: false,
                refusing: None,
                retry_now: false,
                has_freed_space: false,
                is_low_space: false,
                recycled_bytes: 0,
                is_running: false,
                closed: false,
            }),
            work_available: Notify::default(),
            segment_ready: Notify::default(),
        })
    }

    /// Creates the first, small segment, and starts the background task. After an error it may be called again.
    pub(crate) async fn start(self: &Rc<Self>) -> io::Result<()> {
        let first = self.state.borrow().base;
        // The caller waits for this segment, so its zeros are written without pauses.
        self.state.borrow_mut().requested_bytes = first;
        self.create_what_fits(first).await?;
        self.state.borrow_mut().requested_bytes = 0;
        self.state.borrow_mut().is_running = true;
        let pool = Rc::clone(self);
        self.rt.spawn(async move {
            pool.run().await;
            pool.state.borrow_mut().is_running = false;
            pool.segment_ready.notify();
        });
        Ok(())
    }

    /// Returns the next segment, of at least `bytes`, and waits for it if necessary. An error means that none can be
    /// created now.
    pub(crate) async fn take(&self, bytes: u64) -> io::Result<ReadySegment> {
        self.state.borrow_mut().is_shrunk = false;
        self.next_ready(bytes).await
    }

    /// Removes the segments that are ready, and returns a new one of the base size. Growth starts again from there.
    pub(crate) async fn shrink(&self) -> io::Result<ReadySegment> {
        let base = {
            let mut state = self.state.borrow_mut();
            let ready = std::mem::take(&mut state.ready);
            state.spare.extend(ready.into_iter().map(SpareSegment::from));
            state.is_shrunk = true;
            state.last_created_bytes = None;
            state.base
        };
        self.next_ready(base).await
    }

    /// Sets the size of the smallest segment that the pool makes from now on.
    pub(crate) fn set_base(&self, bytes: u64) {
        self.state.borrow_mut().base = bytes;
    }

    /// Total size of the segment that was taken last and of those that wait to be taken.
    pub(crate) fn bytes(&self) -> u64 {
        let state = self.state.borrow();
        let ready = state.ready.iter().map(|ready| ready.bytes);
        let spare = state.spare.iter().map(|spare| spare.bytes);
        state.current_bytes + ready.chain(spare).sum::<u64>()
    }

    async fn next_ready(&self, bytes: u64) -> io::Result<ReadySegment> {
        poll_fn(|cx| {
            let mut state = self.state.borrow_mut();
            if state.suffices(bytes)
                && let Some(ready) = state.ready.pop_front()
            {
                state.requested_bytes = 0;
                state.current_bytes = ready.bytes;
                drop(state);
                self.work_available.notify();
                return Poll::Ready(Ok(ready));
            }
            if let Some(kind) = state.refusing {
                state.requested_bytes = 0;
                return Poll::Ready(Err(kind.into()));
            }
            state.requested_bytes = bytes;
            self.segment_ready.register(cx);
            self.work_available.notify();
            Poll::Pending
        })
        .await
    }

    /// Returns true if a group that needs a new segment would get none.
    pub(crate) fn is_refusing(&self) -> bool {
        let state = self.state.borrow();
        state.refusing.is_some() && state.ready.is_empty()
    }

    /// Returns true if `recycle` would recycle a segment of this size.
    pub(crate) fn can_recycle(&self, bytes: u64) -> bool {
        let state = self.state.borrow();
        let stock = state.ready.len() + state.spare.len();
        !state.closed && state.recycles(bytes, stock, self.sizes())
    }

    fn sizes(&self) -> SegmentSizes {
        SegmentSizes { configured: self.segment_bytes, is_disk_slow: self.rt.disk().is_slow() }
    }

    /// Hands over a segment whose content is no longer needed.
    pub(crate) fn recycle(&self, spare: SpareSegment) {
        self.state.borrow_mut().spare.push(spare);
        self.on_space_freed();
    }

    /// Signals that disk space may have been freed. A task that needs a segment then waits for a retry instead of being
    /// refused.
    pub(crate) fn on_space_freed(&self) {
        let mut state = self.state.borrow_mut();
        state.has_freed_space = true;
        state.retry_now = state.refusing.take().is_some();
        drop(state);
        self.work_available.notify();
    }

    /// Releases the reserve and enters low-space mode, because a write to a segment has found the file system full.
    pub(crate) async fn on_full_file_system(&self, error: &io::Error) {
        let dir = self.dir.display();
        (self.log)(&format!("{dir}: the file system is full, so the log continues in a new segment: {error}"));
        self.set_low_space(true);
        self.reserve.release().await;
        self.on_space_freed();
    }

    /// Sets low-space mode, in which the pool creates small segments, and none before it is needed. On a full disk, a
    /// segment created in advance would take the space of the flush that frees the old segments, of which every start
    /// leaves one more.
    pub(crate) fn set_low_space(&self, is_low_space: bool) {
        if std::mem::replace(&mut self.state.borrow_mut().is_low_space, is_low_space) != is_low_space {
            self.work_available.notify();
        }
    }

    /// Sets how much log a flush may release without a segment being removed. If the pool kept less, a steady load
    /// would write the zeros of those segments again for each memtable. Ready segments beyond a new limit are removed.
    pub(crate) fn set_recycled_bytes(&self, bytes: u64) {
        if std::mem::replace(&mut self.state.borrow_mut().recycled_bytes, bytes) > bytes {
            self.work_available.notify();
        }
    }

    /// Stops the background task. The files stay, and the next open removes the unused ones.
    pub(crate) fn close(&self) {
        self.state.borrow_mut().closed = true;
        self.work_available.notify();
    }

    /// Waits until a closed pool changes no more files, so that its directory can be removed or opened again.
    pub(crate) async fn wait_until_stopped(&self) {
        poll_fn(|cx| {
            self.segment_ready.register(cx);
            if self.state.borrow().is_running { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    /// The background task, which creates, recycles and removes segments, and retries with backoff.
    async fn run(&self) {
        let mut retry = RETRY_FIRST;
        loop {
            let done = match self.next_job().await {
                PoolJob::Create(bytes) => self.create_what_fits(bytes).await,
                PoolJob::Recycle(spare) => self.make_ready(&spare.path, spare.bytes).await,
                PoolJob::Remove(spare) => {
                    // A file that stays only costs space until the next open.
                    self.rt.remove(&spare.path).await.ok();
                    Ok(())
                }
                PoolJob::Stop => return,
            };
            if self.state.borrow().closed {
                // A job cut short by closing is no reason to refuse.
                return;
            }
            let failed = done.is_err();
            self.record_result(done);
            if failed {
                self.pause(retry, |state| std::mem::take(&mut state.retry_now)).await;
                retry = (retry * 2).min(RETRY_MAX);
                // A task that wanted a larger segment has been refused by now. The ready segments may suffice for
                // others.
                if self.state.borrow().is_satisfied() {
                    self.record_result(Ok(()));
                }
            } else {
                retry = RETRY_FIRST;
            }
        }
    }

    /// Decides from the result of a job whether the pool refuses requests, and logs a change for the operator.
    fn record_result(&self, done: io::Result<()>) {
        let mut state = self.state.borrow_mut();
        let failed = done.as_ref().err().map(io::Error::kind);
        let refusing = failed.filter(|_| !state.is_satisfied());
        let before = std::mem::replace(&mut state.refusing, refusing);
        drop(state);
        self.segment_ready.notify();
        let dir = self.dir.display();
        match (done, refusing) {
            (Err(error), Some(_)) if before != refusing => (self.log)(&format!(
                "{dir}: no room for the next log segment, writes that need it are refused: {error}"
            )),
            (_, None) if before.is_some() => {
                (self.log)(&format!("{dir}: there is room for the log again, writes go on"));
            }
            _ => {}
        }
    }

    async fn next_job(&self) -> PoolJob {
        poll_fn(|cx| match self.state.borrow_mut().job(self.sizes()) {
            Some(job) => Poll::Ready(job),
            None => {
                self.work_available.register(cx);
                Poll::Pending
            }
        })
        .await
    }

    /// Pauses the background task for `time`, or until `ends_early` is true or the pool is closed.
    async fn pause(&self, time: Duration, ends_early: impl Fn(&mut PoolState) -> bool) {
        let mut sleep = pin!(self.rt.sleep(time));
        poll_fn(|cx| {
            let mut state = self.state.borrow_mut();
            if ends_early(&mut state) || state.closed {
                return Poll::Ready(());
            }
            self.work_available.register(cx);
            sleep.as_mut().poll(cx)
        })
        .await;
    }

    /// Creates a segment of `bytes`. If the disk has no space for it, tries smaller sizes that still suffice, and
    /// finally releases the reserve.
    async fn create_what_fits(&self, mut bytes: u64) -> io::Result<()> {
        loop {
            self.state.borrow_mut().has_freed_space = false;
            let created = self.create(bytes).await;
            let least = self.state.borrow().least_bytes();
            match &created {
                Err(error) if error.kind() == io::ErrorKind::StorageFull && bytes > least => {
                    bytes = (bytes / 4).next_multiple_of(DISK_PAGE_BYTES as u64).max(least);
                }
                Err(error) if is_out_of_space(error) && self.state.borrow().has_freed_space => {}
                Err(error) if is_out_of_space(error) && self.reserve.release().await => {}
                _ => return created,
            }
        }
    }

    /// Creates a zero-filled segment and makes it ready.
    async fn create(&self, bytes: u64) -> io::Result<()> {
        let tmp = self.dir.join(TMP_NAME);
        let written = self.write_zeros(&tmp, bytes).await;
        if written.is_err() {
            self.discard(&tmp).await;
        }
        written?;
        self.make_ready(&tmp, bytes).await?;
        let mut state = self.state.borrow_mut();
        state.last_created_bytes = Some(bytes.min(self.segment_bytes));
        Ok(())
    }

    /// Frees the space of a file; it does not matter if the file is gone already or cannot be removed.
    async fn discard(&self, path: &Path) {
        self.rt.remove(path).await.ok();
    }

    async fn write_zeros(&self, tmp: &Path, bytes: u64) -> io::Result<()> {
        let mut file = self.rt.open(tmp, Mode::Create).await?;
        let chunk_bytes = if self.rt.disk().is_slow() { SLOW_CHUNK_BYTES } else { CHUNK_BYTES };
        let mut at = 0;
        while at < bytes {
            if self.state.borrow().closed {
                return Err(io::ErrorKind::Interrupted.into());
            }
            if self.state.borrow().requested_bytes > 0 {
                file.write_as(IoClass::Log);
            }
            let len = chunk_bytes.min(bytes - at);
            let started_at = self.rt.now();
            let zeros = file.zeros(usize::try_from(len).expect("a chunk fits memory"));
            file.write_at(zeros, at).await?;
            at += len;
            if self.rt.disk().limit().is_none() {
                // Until a task waits for the segment, leave the disk to other I/O for as long as this write took.
                let took = self.rt.now().since(started_at);
                self.pause(took.max(TIME_QUANTUM), |state| state.requested_bytes > 0).await;
            }
        }
        file.sync().await
    }

    /// Renames a new or released file to the next segment id, and makes it ready. After an error the file is removed.
    async fn make_ready(&self, from: &Path, bytes: u64) -> io::Result<()> {
        let id = self.state.borrow_mut().take_id();
        let path = self.dir.join(segment_name(id));
        let opened = async {
            self.rt.rename(from, &path).await?;
            self.rt.sync_dir(&self.dir).await?;
            self.rt.open(&path, Mode::WriteDurable).await
        };
        let opened = opened.await;
        if opened.is_err() {
            for name in [from, path.as_path()] {
                self.discard(name).await;
            }
        }
        let file = opened?;
        let ready = ReadySegment { id, bytes, path, file };
        self.state.borrow_mut().push_ready(ready);
        self.segment_ready.notify();
        Ok(())
    }
}

impl From<ReadySegment> for SpareSegment {
    fn from(ReadySegment { path, bytes, .. }: ReadySegment) -> SpareSegment {
        SpareSegment { path, bytes }
    }
}

impl PoolState {
    /// Size of the smallest segment that is worth making now.
    fn least_bytes(&self) -> u64 {
        self.base.max(self.requested_bytes)
    }

    /// Whether the next segment has at least `bytes`.
    fn suffices(&self, bytes: u64) -> bool {
        self.ready.front().is_some_and(|next| next.bytes >= bytes)
    }

    /// Returns true if a segment is ready, and is large enough for the task that waits, if there is one.
    fn is_satisfied(&self) -> bool {
        self.suffices(self.requested_bytes)
    }

    /// Returns true if a released segment of this size is worth keeping beside `stock` others.
    fn recycles(&self, bytes: u64, stock: usize, sizes: SegmentSizes) -> bool {
        let is_full_size = bytes == sizes.configured || (bytes == sizes.full() && !self.is_low_space);
        is_full_size && self.may_keep(stock + 1, bytes, sizes) && !self.is_shrunk
    }

    /// Returns true if the pool may keep this many segments of `bytes` each.
    fn may_keep(&self, segments: usize, bytes: u64, sizes: SegmentSizes) -> bool {
        segments as u64 * bytes <= self.recycled_bytes + READY_EXTRA * sizes.configured
    }

    fn job(&mut self, sizes: SegmentSizes) -> Option<PoolJob> {
        if self.closed {
            return Some(PoolJob::Stop);
        }
        if !self.is_satisfied() && self.requested_bytes > sizes.configured {
            return Some(PoolJob::Create(self.requested_bytes));
        }
        if let Some(spare) = self.spare.pop() {
            let recycle = self.recycles(spare.bytes, self.ready.len(), sizes);
            return Some(if recycle { PoolJob::Recycle(spare) } else { PoolJob::Remove(spare) });
        }
        let bytes_each = self.ready.back().map_or(0, |last| last.bytes.min(sizes.configured));
        if !self.may_keep(self.ready.len(), bytes_each, sizes) {
            return self.ready.pop_back().map(|last| PoolJob::Remove(last.into()));
        }
        if self.ready.len() < READY_MIN || !self.is_satisfied() {
            if self.is_low_space {
                // Only a segment ends a refusal.
                let is_needed = self.requested_bytes > 0 || self.refusing.is_some();
                return is_needed.then(|| PoolJob::Create(self.least_bytes()));
            }
            let next = self.last_created_bytes.map_or(0, |last| sizes.after(last));
            return Some(PoolJob::Create(next.max(self.least_bytes()).min(sizes.configured)));
        }
        None
    }

    fn take_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// Adds a ready segment. Ids must increase, so older segments that are too small for the waiting task cannot be
    /// used after it. They become spares, and are renamed later.
    fn push_ready(&mut self, ready: ReadySegment) {
        if ready.bytes >= self.requested_bytes {
            let (small, usable) =
                std::mem::take(&mut self.ready).into_iter().partition(|old| old.bytes < self.requested_bytes);
            self.ready = usable;
            let small: VecDeque<ReadySegment> = small;
            self.spare.extend(small.into_iter().map(SpareSegment::from));
        }
        self.ready.push_back(ready);
    }
}

#[cfg(test)]
mod tests;
