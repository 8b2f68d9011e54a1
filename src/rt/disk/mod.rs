//! The disk scheduler, which makes transfers wait in the node, where they have an order, instead of in a slow disk
//! (docs/decisions/0056-disk-scheduler.md).
//!
//! `limit` finds the rate of the disk, and `order` divides it among the classes. The cores share both behind a lock.
//! While there is no limit, a core takes that lock only to report its observations, every few milliseconds.

#![expect(clippy::disallowed_types, reason = "the cores share one disk")]

mod limit;
mod order;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub(crate) use self::limit::Saturation;
use self::limit::{DiskLimit, Observations, Sample};
use self::order::{DiskOrder, Priority};
use super::semaphore::Semaphore;
use super::{Rt, either};
use crate::base::time::Instant;

/// A transfer costs one unit, or one for each of this many bytes. That is the ratio of common cloud volumes.
const UNIT_BYTES: usize = 40_000;
/// On a disk with a limit, a long sequential transfer is cut into pieces of this size, between which others can pass.
const PIECE_BYTES: usize = 128 << 10;
const REPORT_INTERVAL: Duration = Duration::from_millis(4);
/// The length of the sleep by which a core measures its own delay.
const TIMER: Duration = Duration::from_micros(250);
/// Longer sleeps are less precise.
const SLEEP_MAX: Duration = Duration::from_millis(9);
/// On a disk at its limit, the logs together aim to sync no more often than this part of its rate.
const LOG_SHARE: f64 = 0.2;

/// What a transfer is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IoClass {
    /// A write for which acknowledgements wait.
    Log,
    /// A read for which a request waits.
    Read,
    /// A read that fills the free room of the cache.
    Warming,
    /// Flushes, compactions, repairs, backups and the like.
    Background,
}

impl IoClass {
    pub(crate) const ALL: [IoClass; 4] = [IoClass::Log, IoClass::Read, IoClass::Warming, IoClass::Background];
}

/// The counters of one class on one core.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct IoStats {
    pub operations: u64,
    pub bytes: u64,
    /// The time for which transfers have waited in the scheduler.
    pub waited: Duration,
}

/// How the logs of a node share a disk that is at its limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskSettings {
    pub logs: u16,
    /// The longest interval that a log may keep between two syncs.
    pub commit_interval: Duration,
}

/// The state that the cores of a process share.
#[derive(Clone, Default)]
pub(super) struct SharedDisk(Arc<Mutex<DiskState>>);

#[derive(Default)]
struct DiskState {
    limit: DiskLimit,
    order: DiskOrder,
}

/// One core's part of the scheduler.
pub(crate) struct DiskScheduler {
    shared: SharedDisk,
    /// `None` while the scheduler is off, and only counts.
    settings: Cell<Option<DiskSettings>>,
    /// The limit at the last report, in units per second.
    rate: Cell<Option<f64>>,
    /// Only the first transfer of each class asks for its turn.
    queues: [Semaphore; IoClass::ALL.len()],
    urgency: Urgency,
    unreported: RefCell<Observations>,
    reported_at: Cell<Instant>,
    stats: RefCell<[IoStats; IoClass::ALL.len()]>,
}

/// Background work on a core has priority for as long as a clone of this is held.
#[derive(Clone, Default)]
pub(crate) struct Urgency(Rc<()>);

/// A transfer that has begun.
pub(super) struct Transfer {
    class: IoClass,
    bytes: usize,
    began_at: Instant,
}

impl Rt {
    pub(crate) fn disk(&self) -> &DiskScheduler {
        either!(&self.0, runtime => runtime.disk())
    }
}

impl DiskScheduler {
    pub(super) fn new(shared: SharedDisk) -> DiskScheduler {
        DiskScheduler {
            shared,
            settings: Cell::new(None),
            rate: Cell::new(None),
            queues: IoClass::ALL.map(|_| Semaphore::new(1)),
            urgency: Urgency::default(),
            unreported: RefCell::default(),
            reported_at: Cell::default(),
            stats: RefCell::default(),
        }
    }

    pub(crate) fn turn_on(&self, settings: DiskSettings) {
        self.settings.set(Some(settings));
    }

    pub(crate) fn urgency(&self) -> Urgency {
        self.urgency.clone()
    }

    pub(crate) fn stats(&self, class: IoClass) -> IoStats {
        self.stats.borrow()[class as usize]
    }

    /// Returns the allowed units per second, if there is a limit.
    pub(crate) fn limit(&self) -> Option<f64> {
        self.state().limit.rate()
    }

    /// Returns the cause if requests have lately waited for a disk that is at its limit.
    pub(crate) fn saturation(&self, now: Instant) -> Option<Saturation> {
        self.state().limit.saturation(now)
    }

    /// Returns true if the disk has a limit or is remote, so that writing less is worth CPU time.
    pub(crate) fn is_slow(&self) -> bool {
        self.state().limit.is_slow()
    }

    /// Returns the length for the next piece of a sequential transfer, whose pieces have `usual` bytes without a limit.
    pub(crate) fn piece_bytes(&self, usual: usize) -> usize {
        if self.rate.get().is_some() { usual.min(PIECE_BYTES) } else { usual }
    }

    /// Returns how long a log with several writers should wait, if its last sync began at `synced_at`.
    pub(crate) fn commit_delay(&self, rt: &Rt, synced_at: Instant) -> Option<Duration> {
        let settings = self.settings.get().filter(|_| self.rate.get().is_some())?;
        let now = rt.now();
        let rate = self.state().limit.rate_if_reached(now)?;
        let interval = Duration::from_secs_f64(f64::from(settings.logs) / (LOG_SHARE * rate));
        let delay = (synced_at + interval.min(settings.commit_interval) - now).min(SLEEP_MAX);
        if delay.is_zero() {
            return None;
        }
        self.record_wait(IoClass::Log, delay);
        Some(delay)
    }

    /// Waits until a transfer may begin.
    pub(super) async fn begin(&self, rt: &Rt, class: IoClass, bytes: usize) -> Transfer {
        if self.rate.get().is_some() {
            // The box keeps the future of every read small.
            Box::pin(self.wait_for_turn(rt, class, bytes)).await;
        }
        let stats = &mut self.stats.borrow_mut()[class as usize];
        stats.operations += 1;
        stats.bytes += bytes as u64;
        Transfer { class, bytes, began_at: rt.now() }
    }

    async fn wait_for_turn(&self, rt: &Rt, class: IoClass, bytes: usize) {
        let arrived_at = rt.now();
        let _first = self.queues[class as usize].acquire(1).await;
        let Some(rate) = self.rate.get() else { return };
        let cost = Duration::from_secs_f64(units(bytes) / rate);
        let Some(priority) = Priority::of(class, Rc::strong_count(&self.urgency.0) > 1) else {
            return self.state().order.charge(arrived_at, cost);
        };
        let turn = self.state().order.enqueue(rt.now(), priority, cost);
        let next_pause = || self.state().order.poll(rt.now(), &turn);
        while let Some(pause) = next_pause() {
            self.unreported.borrow_mut().is_held = true;
            rt.sleep(pause.min(SLEEP_MAX)).await;
        }
        self.record_wait(class, rt.now() - arrived_at);
    }

    fn record_wait(&self, class: IoClass, wait: Duration) {
        self.stats.borrow_mut()[class as usize].waited += wait;
        let mut unreported = self.unreported.borrow_mut();
        match class {
            IoClass::Log => unreported.is_held = true,
            IoClass::Read => unreported.read_wait += wait,
            IoClass::Warming | IoClass::Background => {}
        }
    }

    pub(super) fn end_read(&self, rt: &Rt, transfer: Transfer) {
        self.end(rt, transfer, Some(Sample::Read));
    }

    /// The latency of a write counts only if it `is_written_through`. Flushing the disk's cache or extending a file can
    /// take long without any queue.
    pub(super) fn end_write(&self, rt: &Rt, transfer: Transfer, is_written_through: bool) {
        self.end(rt, transfer, is_written_through.then_some(Sample::Write));
    }

    fn end(&self, rt: &Rt, transfer: Transfer, sample: Option<Sample>) {
        if self.settings.get().is_none() {
            return;
        }
        let now = rt.now();
        let latency = now - transfer.began_at;
        let mut unreported = self.unreported.borrow_mut();
        unreported.units += units(transfer.bytes);
        unreported.in_flight += latency;
        if transfer.class == IoClass::Read {
            unreported.read_units += units(transfer.bytes);
        }
        if let Some(sample) = sample.filter(|_| transfer.bytes <= UNIT_BYTES) {
            unreported.add_sample(sample, latency);
        }
        drop(unreported);
        if now - self.reported_at.get() >= REPORT_INTERVAL {
            self.report(rt, now);
        }
    }

    fn report(&self, rt: &Rt, now: Instant) {
        self.reported_at.set(now);
        let mut state = self.state();
        if let Some(queue) = state.limit.observe(now, self.unreported.take()) {
            state.order.charge(now, queue);
        }
        self.rate.set(state.limit.rate());
        if state.limit.needs_timers(now) {
            drop(state);
            rt.spawn(measure_own_delay(rt.clone()));
        }
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.shared.0.lock().expect("a panic ends the process")
    }
}

fn units(bytes: usize) -> f64 {
    (bytes as f64 / UNIT_BYTES as f64).max(1.0)
}

/// Measures how late this core notices a timer, and thus also the end of a transfer.
async fn measure_own_delay(rt: Rt) {
    let due = rt.now() + TIMER;
    rt.sleep(TIMER).await;
    let mut unreported = rt.disk().unreported.borrow_mut();
    unreported.timers += 1;
    unreported.timer_delay += rt.now() - due;
}
