//! The supply of WAL segments: files full of zeros, ready before they are needed.
//!
//! ```text
//!            keeper task (one, serial: ids are given out in the order files become ready)
//!  zeros -> segment.tmp -> sync -> rename to <id>.wal -> sync dir ─┐
//!  released segment ------------> rename to <id>.wal -> sync dir ─┴-> ready -> take() -> tape.rs
//! ```
//!
//! Why zeros are written, not just reserved: a reserved block turns into a written one on first use, which is a
//! metadata change, and every commit would wait for the file system's journal. Why a recycled segment is not zeroed
//! again: its old groups carry the old salt and the old id, so they cannot pass for new ones.
//!
//! A file that carries a segment's name but no header with its own id has not been used yet. Segments start at a base
//! size (a start must not wait for 64 MiB of zeros) and grow up to the configured size; `footprint.rs` has the sizes.
//! They return to the base size when the log is idle, and on a nearly full disk. When no segment can be made ready (the
//! disk is full, or fails) and no ready one is large enough, the pool refuses and says so in the log: writes that do
//! not fit the current segment are answered "full" until a retry succeeds, or until what is ready suffices again; reads
//! are unaffected.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use super::footprint::{first_bytes, next_segment_bytes};
use super::format::segment_name;
use super::reserve::{Reserve, is_full};
use crate::base::bell::Bell;
use crate::base::limits::{DISK_PAGE_BYTES, SLICE};
use crate::rt::Rt;
use crate::rt::file::{File, Mode};

/// Zeros are written in pieces of this size.
const CHUNK_BYTES: u64 = 1 << 20;
/// Segments kept ready: one always, a second one only when it costs no more than a rename.
const READY_MIN: usize = 1;
const READY_MAX: usize = 2;
/// After a failure the next attempt waits this long, twice as long after each further one.
const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);
const TMP_NAME: &str = "segment.tmp";

/// A segment that has not been written to since it got its name.
pub(crate) struct Ready {
    pub(crate) id: u64,
    pub(crate) bytes: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: File,
}

/// A released segment of this boot.
pub(crate) struct Spare {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
}

/// The pool of one log.
pub(crate) struct Pool {
    rt: Rt,
    dir: PathBuf,
    segment_bytes: u64,
    log: Rc<dyn Fn(&str)>,
    reserve: Rc<Reserve>,
    state: RefCell<State>,
    /// Rung when there is work for the keeper.
    keeper: Bell,
    /// Rung when a task that waits in `take` should look again.
    taker: Bell,
}

struct State {
    ready: VecDeque<Ready>,
    spare: Vec<Spare>,
    /// Bytes that the task in `take` waits for; 0: none waits.
    wanted: u64,
    next_id: u64,
    /// Size of the smallest segment that the pool makes.
    base: u64,
    /// Size of the ordinary segment made last; `None`: the next one has the base size.
    grown: Option<u64>,
    /// Size of the segment taken last, which the log is writing to.
    taken: u64,
    /// The log has shrunk and has not filled a segment since, so released segments are removed instead of recycled.
    is_shrunk: bool,
    /// Set when the last attempt failed and no ready segment is large enough.
    refusing: Option<io::ErrorKind>,
    /// There may be more room since then.
    hopes: bool,
    is_frugal: bool,
    closed: bool,
}

enum Job {
    Make(u64),
    Recycle(Spare),
    Remove(Spare),
    End,
}

impl Pool {
    /// A pool that has nothing yet. `next_id`: above every id seen in `dir`. `log` is told when the pool begins to
    /// refuse writes, and when it accepts them again.
    pub(crate) fn new(
        rt: &Rt,
        dir: &Path,
        segment_bytes: u64,
        next_id: u64,
        log: Rc<dyn Fn(&str)>,
        reserve: Rc<Reserve>,
    ) -> Rc<Pool> {
        Rc::new(Pool {
            rt: rt.clone(),
            dir: dir.to_path_buf(),
            segment_bytes,
            log,
            reserve,
            state: RefCell::new(State {
                ready: VecDeque::new(),
                spare: Vec::new(),
                wanted: 0,
                next_id,
                base: first_bytes(segment_bytes),
                grown: None,
                taken: 0,
                is_shrunk: false,
                refusing: None,
                hopes: false,
                is_frugal: false,
                closed: false,
            }),
            keeper: Bell::default(),
            taker: Bell::default(),
        })
    }

    /// Makes the first, small segment, and supplies more from then on. After an error it may be tried again.
    pub(crate) async fn start(self: &Rc<Self>) -> io::Result<()> {
        let first = self.state.borrow().base;
        // Somebody waits for it: no pauses.
        self.state.borrow_mut().wanted = first;
        self.make_what_fits(first).await?;
        self.state.borrow_mut().wanted = 0;
        self.rt.spawn(Rc::clone(self).keep());
        Ok(())
    }

    /// The next segment, of at least `bytes`. Waits for the keeper; an error says that it cannot make one now.
    pub(crate) async fn take(&self, bytes: u64) -> io::Result<Ready> {
        self.state.borrow_mut().is_shrunk = false;
        self.next_ready(bytes).await
    }

    /// Removes the segments that are ready, and returns a new one of the base size. Growth starts again from there.
    pub(crate) async fn shrink(&self) -> io::Result<Ready> {
        let base = {
            let mut state = self.state.borrow_mut();
            let ready = std::mem::take(&mut state.ready);
            state.spare.extend(ready.into_iter().map(Spare::from));
            (state.is_shrunk, state.grown) = (true, None);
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
        state.taken + ready.chain(spare).sum::<u64>()
    }

    async fn next_ready(&self, bytes: u64) -> io::Result<Ready> {
        poll_fn(|cx| {
            let mut state = self.state.borrow_mut();
            if state.suffices(bytes)
                && let Some(ready) = state.ready.pop_front()
            {
                (state.wanted, state.taken) = (0, ready.bytes);
                drop(state);
                self.keeper.ring();
                return Poll::Ready(Ok(ready));
            }
            if let Some(kind) = state.refusing {
                state.wanted = 0;
                return Poll::Ready(Err(kind.into()));
            }
            state.wanted = bytes;
            self.taker.register(cx);
            self.keeper.ring();
            Poll::Pending
        })
        .await
    }

    /// Whether a group that needs a segment would find none.
    pub(crate) fn is_refusing(&self) -> bool {
        let state = self.state.borrow();
        state.refusing.is_some() && state.ready.is_empty()
    }

    /// Whether `give` has a use for a segment of this size.
    pub(crate) fn wants(&self, bytes: u64) -> bool {
        let state = self.state.borrow();
        let stock = state.ready.len() + state.spare.len();
        bytes == self.segment_bytes && stock < READY_MAX && !state.closed && !state.is_shrunk
    }

    /// Hands over a segment whose content is no longer needed.
    pub(crate) fn give(&self, spare: Spare) {
        self.state.borrow_mut().spare.push(spare);
        self.try_again();
    }

    /// Called when there may be more room than before: whoever needs a segment waits for it instead of being refused.
    pub(crate) fn try_again(&self) {
        let mut state = self.state.borrow_mut();
        state.hopes = state.refusing.take().is_some();
        drop(state);
        self.keeper.ring();
    }

    /// A frugal pool makes small segments, and none before it is needed. On a full disk that one would take the room of
    /// the flush that frees the old ones, of which every start leaves one more.
    pub(crate) fn set_frugal(&self, frugal: bool) {
        if std::mem::replace(&mut self.state.borrow_mut().is_frugal, frugal) != frugal {
            self.keeper.ring();
        }
    }

    /// Ends the keeper. Files stay; the next open removes what was not used.
    pub(crate) fn close(&self) {
        self.state.borrow_mut().closed = true;
        self.keeper.ring();
    }

    async fn keep(self: Rc<Self>) {
        let mut retry = RETRY_FIRST;
        loop {
            let done = match self.next_job().await {
                Job::Make(bytes) => self.make_what_fits(bytes).await,
                Job::Recycle(spare) => self.name(&spare.path, spare.bytes).await,
                Job::Remove(spare) => {
                    // A file that stays only costs space until the next open.
                    self.rt.remove(&spare.path).await.ok();
                    Ok(())
                }
                Job::End => return,
            };
            if self.state.borrow().closed {
                // A job cut short by closing is no reason to refuse.
                return;
            }
            let failed = done.is_err();
            self.settle(done);
            if failed {
                self.pause(retry).await;
                retry = (retry * 2).min(RETRY_MAX);
                // A task that wanted a larger segment has been refused by now; what is ready may do for the others.
                if self.state.borrow().is_content() {
                    self.settle(Ok(()));
                }
            } else {
                retry = RETRY_FIRST;
            }
        }
    }

    /// Refuses or accepts writes from now on; a change is logged for the operator.
    fn settle(&self, done: io::Result<()>) {
        let mut state = self.state.borrow_mut();
        let failed = done.as_ref().err().map(io::Error::kind);
        let refusing = failed.filter(|_| !state.is_content());
        let before = std::mem::replace(&mut state.refusing, refusing);
        drop(state);
        self.taker.ring();
        let dir = self.dir.display();
        match (done, refusing) {
            (Err(error), Some(_)) if before != refusing => (self.log)(&format!(
                "{dir}: no room for the next part of the log, writes that need it are refused: {error}"
            )),
            (_, None) if before.is_some() => {
                (self.log)(&format!(
                    "{dir}: there is room for the log again, writes go on"
                ));
            }
            _ => {}
        }
    }

    async fn next_job(&self) -> Job {
        poll_fn(|cx| match self.state.borrow_mut().job(self.segment_bytes) {
            Some(job) => Poll::Ready(job),
            None => {
                self.keeper.register(cx);
                Poll::Pending
            }
        })
        .await
    }

    /// Waits before the next attempt, but not if there may be more room meanwhile.
    async fn pause(&self, time: Duration) {
        let mut sleep = pin!(self.rt.sleep(time));
        poll_fn(|cx| {
            if std::mem::take(&mut self.state.borrow_mut().hopes) {
                return Poll::Ready(());
            }
            self.keeper.register(cx);
            sleep.as_mut().poll(cx)
        })
        .await;
    }

    /// Makes a segment of `bytes`, or a smaller one that is large enough if the disk has no room for it. The last
    /// resort is the reserve.
    async fn make_what_fits(&self, mut bytes: u64) -> io::Result<()> {
        loop {
            let made = self.make(bytes).await;
            let least = self.state.borrow().least_bytes();
            match &made {
                Err(error) if error.kind() == io::ErrorKind::StorageFull && bytes > least => {
                    bytes = (bytes / 4)
                        .next_multiple_of(DISK_PAGE_BYTES as u64)
                        .max(least);
                }
                Err(error) if is_full(error) && self.reserve.give().await => {}
                _ => return made,
            }
        }
    }

    /// Makes a segment of zeros ready.
    async fn make(&self, bytes: u64) -> io::Result<()> {
        let tmp = self.dir.join(TMP_NAME);
        let written = self.write_zeros(&tmp, bytes).await;
        if written.is_err() {
            self.discard(&tmp).await;
        }
        written?;
        self.name(&tmp, bytes).await?;
        let mut state = self.state.borrow_mut();
        state.grown = Some(bytes.min(self.segment_bytes));
        Ok(())
    }

    /// Frees the space of a file; it does not matter if the file is gone already or cannot be removed.
    async fn discard(&self, path: &Path) {
        self.rt.remove(path).await.ok();
    }

    async fn write_zeros(&self, tmp: &Path, bytes: u64) -> io::Result<()> {
        let file = self.rt.open(tmp, Mode::Create).await?;
        let mut at = 0;
        while at < bytes {
            if self.state.borrow().closed {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let len = CHUNK_BYTES.min(bytes - at);
            let began = self.rt.now();
            let zeros = file.alloc(usize::try_from(len).expect("a chunk fits memory"));
            file.write_at(zeros, at).await?;
            at += len;
            if self.state.borrow().wanted == 0 {
                // Leaves the disk to others for as long as it was used.
                self.rt.sleep(self.rt.now().since(began).max(SLICE)).await;
            }
        }
        file.sync().await
    }

    /// Gives a prepared or released file the next id and makes it ready, or removes it.
    async fn name(&self, from: &Path, bytes: u64) -> io::Result<()> {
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
        let ready = Ready {
            id,
            bytes,
            path,
            file,
        };
        self.state.borrow_mut().admit(ready);
        self.taker.ring();
        Ok(())
    }
}

impl From<Ready> for Spare {
    fn from(Ready { path, bytes, .. }: Ready) -> Spare {
        Spare { path, bytes }
    }
}

impl State {
    /// Size of the smallest segment that is worth making now.
    fn least_bytes(&self) -> u64 {
        self.base.max(self.wanted)
    }

    /// Whether the next segment has at least `bytes`.
    fn suffices(&self, bytes: u64) -> bool {
        self.ready.front().is_some_and(|next| next.bytes >= bytes)
    }

    /// Whether nobody has to wait for the keeper.
    fn is_content(&self) -> bool {
        self.suffices(self.wanted)
    }

    fn job(&mut self, segment_bytes: u64) -> Option<Job> {
        if self.closed {
            return Some(Job::End);
        }
        if !self.is_content() && self.wanted > segment_bytes {
            return Some(Job::Make(self.wanted));
        }
        if let Some(spare) = self.spare.pop() {
            let recycle =
                spare.bytes == segment_bytes && self.ready.len() < READY_MAX && !self.is_shrunk;
            return Some(if recycle {
                Job::Recycle(spare)
            } else {
                Job::Remove(spare)
            });
        }
        if self.ready.len() < READY_MIN || !self.is_content() {
            if self.is_frugal {
                // Only a segment ends a refusal.
                let is_needed = self.wanted > 0 || self.refusing.is_some();
                return is_needed.then(|| Job::Make(self.least_bytes()));
            }
            let next = self.grown.map_or(0, next_segment_bytes);
            return Some(Job::Make(next.max(self.least_bytes()).min(segment_bytes)));
        }
        None
    }

    fn take_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// Adds a ready segment. Older ones that are too small for the waiting task cannot be used after it (ids must
    /// grow), so they become spares and get a new name later.
    fn admit(&mut self, ready: Ready) {
        if ready.bytes >= self.wanted {
            let (small, usable) = std::mem::take(&mut self.ready)
                .into_iter()
                .partition(|old| old.bytes < self.wanted);
            self.ready = usable;
            let small: VecDeque<Ready> = small;
            self.spare.extend(small.into_iter().map(Spare::from));
        }
        self.ready.push_back(ready);
    }
}

#[cfg(test)]
mod tests;
