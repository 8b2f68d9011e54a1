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
//! only one device write, and a thousand writers share one.
//!
//! Invariants:
//! - `durable` is called once per group, in order, and only after the group is on stable storage.
//! - A write error poisons the WAL. Nothing is written after it, nothing is retried, and every waiting record is
//!   reported as failed with an unknown outcome. The next recovery validates what is on disk (see `Walk`).
//! - A segment is released only when all its groups are in durable tables.
//!
//! The store applies the records, in its `durable` callback. Reading the WAL is done in `replay`, and segment files are
//! created in `segments`.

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

use super::Refused;
use super::format::Owner;
use super::format::frame::Kind;
use super::replay::{OldSegment, Resume};
use super::reserve::Reserve;
use super::segments::{Pool, Ready, Spare};
use super::tape::Tape;
use super::throttle::Brake;
use super::wal_queue::{Gate, Pending, Queue};
use crate::base::bell::Bell;
use crate::base::durations::Durations;
use crate::base::planted::{self, Bug};
use crate::base::record::Row;
use crate::rt::Rt;

/// An idle WAL gets a SEAL marker after this long. From then on, corruption of the last group cannot be mistaken for a
/// torn write.
const SEAL_AFTER: Duration = Duration::from_millis(10);

/// The interval at which a WAL that cannot get a new segment checks again for free space.
const RELIEF_POLL: Duration = Duration::from_millis(5);

/// The size limits of a WAL.
#[derive(Clone, Copy, Debug)]
pub struct WalPolicy {
    /// WAL_MAX_BATCH_SIZE: the maximum number of records in one group.
    pub records_per_group_max: usize,
    /// The length of a segment, which is a multiple of the page size.
    pub segment_bytes: u64,
}

/// A group that is on stable storage.
#[derive(Clone, Copy, Debug)]
pub struct Group<'a> {
    pub seq: u64,
    /// The encoded records of the group, which `format::record::Ops` decodes.
    pub body: &'a [u8],
    /// The ticket of each record, in order.
    pub tickets: &'a [u64],
}

impl<'a> Group<'a> {
    fn of(group: &'a Pending, seq: u64) -> Group<'a> {
        Group {
            seq,
            body: &group.body,
            tickets: &group.tickets,
        }
    }
}

/// Counters since the log was opened.
#[derive(Clone, Copy, Debug, Default)]
pub struct WalStats {
    /// The number of durable writes, which are groups, markers and segment headers.
    pub syncs: u64,
    /// Bytes written in groups, padding included.
    pub bytes: u64,
    /// Durations of the groups' durable writes.
    pub sync_times: Durations,
}

/// A callback that starts to free disk space, and returns true if space can be expected soon.
type Relief = Rc<dyn Fn() -> bool>;
/// A callback that runs before a marked group is written. If it returns false, the group is rejected.
type Leave = Box<dyn Fn() -> Pin<Box<dyn Future<Output = bool>>>>;

/// The log of one shard.
pub struct Wal {
    rt: Rt,
    owner: Owner,
    dir: PathBuf,
    pool: Rc<Pool>,
    queue: RefCell<Queue>,
    gate: Cell<Gate>,
    /// The limit that the free disk space sets on the queue. A put that would make the queue longer is rejected.
    put_bytes_max: Cell<u64>,
    brake: Cell<Brake>,
    /// Notified when `queue` or `gate` changes.
    work: Bell,
    /// The writer of the first segment, until `run` takes it over.
    tape: Cell<Option<Tape>>,
    /// Called when there is no space for another segment, to have old segments released.
    relief: RefCell<Option<Relief>>,
    /// Called before a group that needs it is written. It returns false if there is no space for the write that must
    /// come first.
    leave: RefCell<Option<Leave>>,
    /// Set while a request to shrink waits for the commit task.
    on_shrunk: Cell<Option<shrink::OnShrunk>>,
    /// The segments that are no longer written to and wait for their release, oldest first.
    held: RefCell<VecDeque<OldSegment>>,
    stats: Cell<WalStats>,
}

/// The next action of the commit task.
enum Work {
    Group(Pending),
    Refuse(Pending),
    Shrink(shrink::OnShrunk),
    Idle,
    Closed,
}

impl Wal {
    /// Opens a WAL with a new segment in `dir`. Segments that replay found there are never appended to. `resume` comes
    /// from replay, and `log` receives messages for the operator.
    pub async fn open(
        rt: Rt,
        dir: PathBuf,
        owner: Owner,
        policy: WalPolicy,
        mut resume: Resume,
        log: Rc<dyn Fn(&str)>,
    ) -> io::Result<Rc<Wal>> {
        let reserve = Rc::new(Reserve::none(&rt));
        let wal = Wal::new(&rt, dir, owner, policy, &resume, log, &reserve);
        wal.begin(&mut resume).await?;
        wal.set_gate(Gate::Open);
        Ok(wal)
    }

    /// Creates a WAL that rejects all records until it has been started.
    pub(crate) fn new(
        rt: &Rt,
        dir: PathBuf,
        owner: Owner,
        policy: WalPolicy,
        resume: &Resume,
        log: Rc<dyn Fn(&str)>,
        reserve: &Rc<Reserve>,
    ) -> Rc<Wal> {
        let (next_id, reserve) = (resume.next_segment_id, Rc::clone(reserve));
        let pool = Pool::new(rt, &dir, policy.segment_bytes, next_id, log, reserve);
        Rc::new(Wal {
            queue: RefCell::new(Queue::new(policy.records_per_group_max)),
            gate: Cell::new(Gate::Full),
            put_bytes_max: Cell::new(u64::MAX),
            brake: Cell::default(),
            work: Bell::default(),
            relief: RefCell::default(),
            leave: RefCell::default(),
            on_shrunk: Cell::new(None),
            held: RefCell::default(),
            stats: Cell::default(),
            tape: Cell::new(None),
            rt: rt.clone(),
            owner,
            dir,
            pool,
        })
    }

    /// Starts the first segment, after which `run` may be called. An error loses nothing, and the call may be retried
    /// if the disk was full or read-only.
    pub(crate) async fn begin(&self, resume: &mut Resume) -> io::Result<()> {
        self.rt.create_dir(&self.dir).await?;
        resume.clear(&self.rt, &self.dir).await?;
        self.pool.start().await?;
        let begin = async {
            let ready = self.pool.take(0).await?;
            Tape::start(&self.rt, self.owner, ready, resume.next_seq, 0).await
        };
        let begun = begin.await.map_err(|error| {
            self.pool.close();
            io::Error::other(error.to_string())
        });
        self.tape.set(Some(begun?));
        self.count(|stats| stats.syncs += 1);
        for path in &resume.hollow {
            // The new header records the same position as these empty segments. A file that cannot be removed only
            // costs space.
            self.rt.remove(path).await.ok();
        }
        self.held.borrow_mut().extend(resume.old_segments.drain(..));
        Ok(())
    }

    /// Copies `rows` into the queue as one atomic record. `run` reports `ticket` exactly once. After an error nothing
    /// was queued.
    pub fn append(&self, rows: &[Row<'_>], ticket: u64) -> Result<(), Refused> {
        let gate = self.gate.get();
        let adds_data = !rows.iter().all(|row| row.entry.adds_no_data());
        if gate == Gate::Full || adds_data && gate.refuses_puts() {
            return Err(Refused::Full);
        }
        let (queued, values) = (
            self.queued_bytes(),
            rows.iter().map(|row| row.entry.value()),
        );
        let bytes: usize = values.flatten().map(<[u8]>::len).sum();
        if adds_data && (queued + bytes) as u64 > self.put_bytes_max.get() {
            let may_fit = queued > 0 || gate.waits();
            return Err(if may_fit {
                Refused::Busy
            } else {
                Refused::Full
            });
        }
        self.queue.borrow_mut().push(rows, ticket)?;
        self.work.ring();
        Ok(())
    }

    /// Makes the pre-write hook run before the last appended record is written. The store uses the hook to upgrade the
    /// manifest format first.
    pub(crate) fn ask_leave_for_last(&self) {
        self.queue.borrow_mut().ask_leave_for_last();
    }

    /// Sets the pre-write hook. Must be called before [`Wal::run`].
    pub(crate) fn set_leave(&self, leave: Leave) {
        self.leave.replace(Some(leave));
    }

    /// Runs the pre-write hook, if there is one, and returns true if the group may be written.
    async fn has_leave(&self) -> bool {
        let asked = self.leave.borrow().as_ref().map(|leave| leave());
        match asked {
            Some(asked) => asked.await,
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

    pub(crate) fn gate(&self) -> Gate {
        self.gate.get()
    }

    pub(crate) fn set_gate(&self, gate: Gate) {
        if self.gate.replace(gate) != gate {
            self.work.ring();
        }
    }

    /// Limits the bytes written per second.
    pub(crate) fn set_rate(&self, rate: Option<f64>) {
        let mut brake = self.brake.get();
        brake.set_rate(rate);
        self.brake.set(brake);
    }

    /// Returns true if records are stalled or throttled until background work catches up.
    pub(crate) fn holds_back(&self) -> bool {
        self.gate.get().waits() || self.brake.get().is_on()
    }

    /// Waits as long as the rate limit requires. Records that arrive meanwhile are written together.
    async fn keep_rate(&self) {
        loop {
            let mut brake = self.brake.get();
            let pause = brake.pause(self.rt.now());
            self.brake.set(brake);
            match pause {
                Some(pause) if !self.queue.borrow().is_closed() => self.rt.sleep(pause).await,
                _ => return,
            }
        }
    }

    /// Runs the commit task. Call it once, in a task of its own.
    ///
    /// `durable` receives every group in order. `failed` receives the tickets of records whose outcome is unknown. With
    /// `ErrorKind::StorageFull`, it instead receives those of records that were certainly not written, because no
    /// segment could be prepared or the write stall is [`Gate::Full`]; the WAL then continues.
    ///
    /// After a write error, all waiting records fail and the error is returned. After [`Wal::close`], it returns `Ok`
    /// when the queue is empty and the WAL is sealed.
    pub async fn run(
        self: Rc<Self>,
        mut durable: impl FnMut(Group<'_>),
        mut failed: impl FnMut(&[u64], &io::Error),
    ) -> io::Result<()> {
        let tape = self.tape.take().expect("run is called once");
        let outcome = self.commit_all(tape, &mut durable, &mut failed).await;
        if let Err(error) = &outcome {
            for group in self.queue.borrow_mut().abandon() {
                failed(&group.tickets, error);
            }
        }
        self.pool.close();
        outcome
    }

    async fn commit_all(
        &self,
        mut tape: Tape,
        durable: &mut impl FnMut(Group<'_>),
        failed: &mut impl FnMut(&[u64], &io::Error),
    ) -> io::Result<()> {
        loop {
            self.keep_rate().await;
            match self.next(tape.is_sealed()).await {
                Work::Group(group) if !group.needs_leave || self.has_leave().await => {
                    let written = self.commit(tape, &group, durable, failed).await;
                    self.queue.borrow_mut().done(group);
                    tape = written?;
                }
                Work::Group(group) | Work::Refuse(group) => {
                    let error =
                        io::Error::new(io::ErrorKind::StorageFull, "memtables cannot be flushed");
                    failed(&group.tickets, &error);
                    self.queue.borrow_mut().done(group);
                }
                Work::Shrink(on_shrunk) => tape = self.roll_to_base(tape, on_shrunk).await?,
                Work::Idle => self.mark(&mut tape, Kind::Seal).await?,
                Work::Closed if tape.is_sealed() => return Ok(()),
                Work::Closed => return self.mark(&mut tape, Kind::Seal).await,
            }
        }
    }

    /// Waits for the next action. That is the front group, however small it is, if one may be taken.
    async fn next(&self, sealed: bool) -> Work {
        let idle = async {
            match sealed {
                true => pending().await,
                false => self.rt.sleep(SEAL_AFTER).await,
            }
        };
        let mut idle = pin!(idle);
        poll_fn(|cx| {
            let mut queue = self.queue.borrow_mut();
            // A closing WAL writes everything that it has accepted, even if the memtables are full. Replay can apply it
            // later.
            let gate = if queue.is_closed() {
                Gate::Open
            } else {
                self.gate.get()
            };
            // A request to shrink is dropped if a write has arrived since.
            let on_shrunk = self.on_shrunk.take().filter(|_| queue.bytes() == 0);
            if !gate.waits()
                && let Some(group) = queue.take()
            {
                return Poll::Ready(if gate == Gate::Full {
                    Work::Refuse(group)
                } else {
                    Work::Group(group)
                });
            }
            if queue.is_closed() {
                return Poll::Ready(Work::Closed);
            }
            if let Some(on_shrunk) = on_shrunk {
                return Poll::Ready(Work::Shrink(on_shrunk));
            }
            self.work.register(cx);
            idle.as_mut().poll(cx).map(|()| Work::Idle)
        })
        .await
    }

    /// Makes one group durable and reports it. After an error the WAL is poisoned, and the group has been reported as
    /// failed.
    async fn commit(
        &self,
        mut tape: Tape,
        group: &Pending,
        durable: &mut impl FnMut(Group<'_>),
        failed: &mut impl FnMut(&[u64], &io::Error),
    ) -> io::Result<Tape> {
        if !tape.fits(group.body.len()) {
            let ready = match self.next_segment(group.body.len()).await {
                Ok(ready) => ready,
                Err(error) => {
                    let why = format!("no WAL segment could be made ready: {error}");
                    failed(
                        &group.tickets,
                        &io::Error::new(io::ErrorKind::StorageFull, why),
                    );
                    return Ok(tape);
                }
            };
            tape = match self.roll(tape, ready).await {
                Ok(tape) => tape,
                Err(error) => {
                    failed(&group.tickets, &error);
                    return Err(error);
                }
            };
        }
        let begun = self.rt.now();
        let early = planted::is(Bug::AckBeforeSync);
        if early {
            durable(Group::of(group, tape.seq() + 1));
        }
        match tape.write(&group.body).await {
            Ok(bytes) => {
                let took = self.rt.now().since(begun);
                let mut brake = self.brake.get();
                brake.wrote(bytes);
                self.brake.set(brake);
                self.count(|stats| {
                    stats.sync_times.add(took);
                    stats.syncs += 1;
                    stats.bytes += bytes;
                });
                if !early {
                    durable(Group::of(group, tape.seq()));
                }
                Ok(tape)
            }
            Err(error) => {
                let error = poison(&tape, &error);
                failed(&group.tickets, &error);
                Err(error)
            }
        }
    }

    /// Returns a segment for a group with a body of this length. An error means that there is no disk space, and that
    /// none is being freed.
    async fn next_segment(&self, body_len: usize) -> io::Result<Ready> {
        loop {
            let taken = self.pool.take(Tape::bytes_for(body_len)).await;
            let relief = self.relief.borrow().clone();
            if taken.is_ok() || !relief.is_some_and(|relief| relief()) {
                return taken;
            }
            self.rt.sleep(RELIEF_POLL).await;
        }
    }

    /// Sets the hook that frees disk space. Must be called before [`Wal::run`].
    pub(crate) fn set_relief(&self, relief: Relief) {
        self.relief.replace(Some(relief));
    }

    /// Continues the WAL in the segment `ready`. The new header is durable before the old segment gets its ROLL marker.
    /// A segment that ends with ROLL therefore has a successor, and a missing one is detected.
    async fn roll(&self, mut old: Tape, ready: Ready) -> io::Result<Tape> {
        let tape = Tape::start(&self.rt, self.owner, ready, old.seq() + 1, old.id)
            .await
            .map_err(|error| poison(&old, &error))?;
        self.mark(&mut old, Kind::Roll).await?;
        self.count(|stats| stats.syncs += 1);
        self.held.borrow_mut().push_back(OldSegment {
            last_seq: old.seq(),
            path: old.path,
            bytes: old.bytes,
            ours: true,
        });
        Ok(tape)
    }

    async fn mark(&self, tape: &mut Tape, kind: Kind) -> io::Result<()> {
        tape.mark(kind)
            .await
            .map_err(|error| poison(tape, &error))?;
        self.count(|stats| stats.syncs += 1);
        Ok(())
    }

    /// Reuses or removes, oldest first, the segments that hold nothing after group `seq`. Everything up to and
    /// including that group must be in durable tables. An error leaves the rest for the next call.
    pub async fn release(&self, seq: u64) -> io::Result<()> {
        let mut removed = false;
        while let Some(held) = self.next_released(seq) {
            if held.ours && self.pool.wants(held.bytes) {
                self.pool.give(Spare {
                    path: held.path,
                    bytes: held.bytes,
                });
                continue;
            }
            match self.rt.remove(&held.path).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    self.held.borrow_mut().push_front(held);
                    return Err(error);
                }
                _ => removed = true,
            }
        }
        if removed {
            self.pool.try_again();
            self.rt.sync_dir(&self.dir).await?;
        }
        Ok(())
    }

    /// Sets how many bytes of puts may be queued, and whether the segment pool is in low-space mode
    /// ([`Pool::set_frugal`]).
    pub(crate) fn set_room(&self, put_bytes_max: u64, frugal: bool) {
        self.put_bytes_max.set(put_bytes_max);
        self.pool.set_frugal(frugal);
    }

    /// Returns true if no further segment can be prepared.
    pub(crate) fn is_at_its_end(&self) -> bool {
        self.pool.is_refusing()
    }

    /// Returns true if puts are rejected, because there is no space for a further segment or for the tables that would
    /// free the current ones.
    pub(crate) fn is_refusing(&self) -> bool {
        self.is_at_its_end() || self.gate.get().refuses_puts()
    }

    /// Returns the total size of the segments that wait for their release.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held.borrow().iter().map(|held| held.bytes).sum()
    }

    fn next_released(&self, seq: u64) -> Option<OldSegment> {
        let mut held = self.held.borrow_mut();
        match held.front() {
            Some(front) if front.last_seq <= seq => held.pop_front(),
            _ => None,
        }
    }

    /// Rejects new records. `run` then commits what is queued, seals the WAL and returns.
    pub fn close(&self) {
        self.queue.borrow_mut().close();
        self.work.ring();
    }

    #[must_use]
    pub fn stats(&self) -> WalStats {
        self.stats.get()
    }

    fn count(&self, change: impl FnOnce(&mut WalStats)) {
        let mut stats = self.stats.get();
        change(&mut stats);
        self.stats.set(stats);
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.pool.close();
    }
}

/// Adds the file name to a write error. The resulting kind is never `StorageFull`, which would mean "certainly not
/// written".
fn poison(tape: &Tape, error: &io::Error) -> io::Error {
    io::Error::other(format!("WAL write to {}: {error}", tape.path.display()))
}

#[cfg(test)]
mod tests;
