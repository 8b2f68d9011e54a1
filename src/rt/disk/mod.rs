//! The disk scheduler, which makes transfers wait in the node, where they have an order, instead of in a slow disk
//! (docs/decisions/0056-disk-scheduler.md).
//!
//! `latency` detects a queue in the disk, `limit` estimates the disk's rate unless that is stated, and `order` divides
//! it among the classes. `probe` notices that the disk has become slower. `state` joins them, and the cores share it
//! behind a lock. While there is no limit, a core takes that lock only to report its observations, every few
//! milliseconds.

#![expect(clippy::disallowed_types, reason = "the cores share one disk")]

mod latency;
mod limit;
mod order;
mod probe;
mod space_demand;
mod state;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use self::latency::Observations;
pub(crate) use self::latency::Saturation;
use self::order::{Limit, Priority};
use self::probe::Turn;
use self::space_demand::SpaceDemand;
use self::state::{DiskState, REPORT_INTERVAL};
use super::semaphore::Semaphore;
use super::{Rt, either};
use crate::base::time::Instant;

/// The length of the sleep by which a core measures its own delay.
const TIMER: Duration = Duration::from_micros(250);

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

/// The limits of a disk, as its operator has stated them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskLimits {
    pub operations_per_second: u64,
    pub bytes_per_second: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskSettings {
    /// `None` if the limit is to be estimated.
    pub limits: Option<DiskLimits>,
    /// The longest interval that a log may keep between two syncs.
    pub commit_interval: Duration,
}

/// The state that the cores of a process share.
#[derive(Clone, Default)]
pub(super) struct SharedDisk(Arc<Mutex<DiskState>>);

/// One core's part of the scheduler.
pub(crate) struct DiskScheduler {
    shared: SharedDisk,
    /// While the scheduler is off, it only counts.
    is_on: Cell<bool>,
    /// True if there was a limit or a probe at the last report.
    is_limited: Cell<bool>,
    /// Only the first waiting transfer of each priority asks for its turn, which saves the others their timers.
    queues: [Semaphore; Priority::ALL.len()],
    urgency: Urgency,
    is_warming_preferred: Cell<bool>,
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
    waited: Duration,
    began_at: Instant,
    /// True if a probe measures this transfer.
    is_measured: bool,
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
            is_on: Cell::new(false),
            is_limited: Cell::new(false),
            queues: Priority::ALL.map(|_| Semaphore::new(1)),
            urgency: Urgency::default(),
            is_warming_preferred: Cell::new(false),
            unreported: RefCell::default(),
            reported_at: Cell::default(),
            stats: RefCell::default(),
        }
    }

    pub(crate) fn turn_on(&self, settings: DiskSettings) {
        let mut state = self.state();
        state.configure(settings);
        self.is_on.set(true);
        self.is_limited.set(state.limit().is_some());
    }

    pub(crate) fn urgency(&self) -> Urgency {
        self.urgency.clone()
    }

    /// Sets whether the warming of this core's cache has a large share of the disk, or that of background work.
    pub(crate) fn prefer_warming(&self, is_preferred: bool) {
        self.is_warming_preferred.set(is_preferred);
    }

    pub(crate) fn stats(&self, class: IoClass) -> IoStats {
        self.stats.borrow()[class as usize]
    }

    /// Returns the allowed small transfers per second, if there is a limit.
    pub(crate) fn limit(&self) -> Option<f64> {
        self.state().limit().map(Limit::rate)
    }

    /// Returns the cause if requests have lately waited for the disk most of the time.
    pub(crate) fn saturation(&self, now: Instant) -> Option<Saturation> {
        self.state().saturation(now)
    }

    /// Gives access to the demand for free space, which all cores share.
    pub(crate) fn with_space_demand<R>(&self, access: impl FnOnce(&mut SpaceDemand) -> R) -> R {
        access(&mut self.state().space_demand)
    }

    /// Returns true if the disk has a limit or is remote, so that writing less is worth CPU time.
    pub(crate) fn is_slow(&self) -> bool {
        self.state().is_slow()
    }

    /// Returns how long a log with several writers should wait, if its last sync began at `synced_at`.
    pub(crate) fn commit_delay(&self, rt: &Rt, synced_at: Instant) -> Option<Duration> {
        if !self.is_limited.get() {
            return None;
        }
        let delay = self.state().commit_delay(rt.now(), synced_at)?;
        self.stats.borrow_mut()[IoClass::Log as usize].waited += delay;
        Some(delay)
    }

    /// Waits until a transfer may begin.
    pub(super) async fn begin(&self, rt: &Rt, class: IoClass, bytes: usize) -> Transfer {
        let mut waited = Duration::ZERO;
        let mut is_measured = false;
        if self.is_limited.get() {
            // The boxes keep the future of every read small.
            waited = Box::pin(self.wait_for_turn(rt, class, bytes)).await;
            is_measured = Box::pin(self.wait_for_probe(rt, class)).await;
        }
        let stats = &mut self.stats.borrow_mut()[class as usize];
        stats.operations += 1;
        stats.bytes += bytes as u64;
        stats.waited += waited;
        Transfer { class, bytes, waited, began_at: rt.now(), is_measured }
    }

    /// Returns the time for which the transfer has waited.
    async fn wait_for_turn(&self, rt: &Rt, class: IoClass, bytes: usize) -> Duration {
        let arrived_at = rt.now();
        'queue: loop {
            let priority = self.priority(class);
            let ticket = self.state().arrive(rt.now(), priority, bytes);
            let Some((priority, ticket)) = priority.zip(ticket) else {
                return Duration::ZERO;
            };
            let _first = self.queues[priority as usize].acquire(1).await;
            let next_pause = || self.state().poll(rt.now(), ticket);
            while let Some(pause) = next_pause() {
                // A transfer that has become more important queues again. Its first turn passes unused.
                if self.priority(class).is_some_and(|present| present < priority) {
                    continue 'queue;
                }
                rt.sleep(pause).await;
            }
            return rt.now() - arrived_at;
        }
    }

    /// Waits while a probe keeps the disk idle. Returns true if the probe measures this transfer.
    async fn wait_for_probe(&self, rt: &Rt, class: IoClass) -> bool {
        loop {
            let turn = self.state().probe_turn(rt.now(), class);
            match turn {
                Turn::Begin => return false,
                Turn::Measure => return true,
                Turn::Wait(pause) => rt.sleep(pause).await,
            }
        }
    }

    fn priority(&self, class: IoClass) -> Option<Priority> {
        let is_near_stall = Rc::strong_count(&self.urgency.0) > 1;
        Priority::of(class, is_near_stall, self.is_warming_preferred.get())
    }

    pub(super) fn end(&self, rt: &Rt, transfer: Transfer) {
        if !self.is_on.get() {
            return;
        }
        let now = rt.now();
        let Transfer { class, bytes, waited, began_at, is_measured } = transfer;
        if is_measured {
            self.state().on_measured(class, bytes, now - began_at);
        }
        self.unreported.borrow_mut().add_transfer(class, bytes, waited, now - began_at);
        if now - self.reported_at.get() >= REPORT_INTERVAL {
            self.report(rt, now);
        }
    }

    fn report(&self, rt: &Rt, now: Instant) {
        self.reported_at.set(now);
        let mut state = self.state();
        let needs_timer = state.report(now, &self.unreported.take());
        self.is_limited.set(state.may_hold(now));
        drop(state);
        if needs_timer {
            rt.spawn(measure_own_delay(rt.clone()));
        }
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.shared.0.lock().expect("a panic ends the process")
    }
}

/// Measures how late this core notices a timer, and thus also the end of a transfer.
async fn measure_own_delay(rt: Rt) {
    let due = rt.now() + TIMER;
    rt.sleep(TIMER).await;
    rt.disk().unreported.borrow_mut().add_timer(rt.now() - due);
}
