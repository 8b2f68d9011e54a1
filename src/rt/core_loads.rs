//! What each core of a node publishes about its load, so that a new connection can go to a core that has few.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::base::time::Instant;

/// The loads of all cores. Its clones share them.
#[derive(Clone)]
pub(crate) struct CoreLoads(Arc<[CoreLoad]>);

/// The load of one core. It has its own cache lines, because that core writes it in every iteration.
#[repr(align(128))]
#[derive(Default)]
pub(crate) struct CoreLoad {
    open: AtomicUsize,
    /// The connections that other cores have sent, and that this core has not received yet.
    arriving: AtomicUsize,
    /// The time in nanoseconds since which the core has had work. It is 0 until its event loop runs, and the maximum
    /// while it is parked.
    due_at: AtomicU64,
}

impl CoreLoads {
    pub(super) fn new(cores: usize) -> CoreLoads {
        CoreLoads((0..cores).map(|_| CoreLoad::default()).collect())
    }

    pub(crate) fn cores(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(crate) fn of(&self, core: usize) -> &CoreLoad {
        &self.0[core]
    }
}

impl CoreLoad {
    /// Returns the number of connections that the core has, or is about to get.
    pub(crate) fn connections(&self) -> usize {
        self.open.load(Ordering::Relaxed) + self.arriving.load(Ordering::Relaxed)
    }

    /// Returns the time since which the core has not begun an iteration, although it has work. `None` if it is idle.
    pub(crate) fn due_at(&self) -> Option<Instant> {
        let nanos = self.due_at.load(Ordering::Relaxed);
        (nanos < u64::MAX).then_some(Instant(nanos))
    }

    pub(crate) fn set_open_connections(&self, open: usize) {
        self.open.store(open, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn on_iteration(&self, now: Instant) {
        self.due_at.store(now.0, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn on_park(&self) {
        self.due_at.store(u64::MAX, Ordering::Relaxed);
    }

    /// Announces a connection that another core is about to send. If the sender then finds `Stop` not raised, the
    /// receiver sees the announcement in [`CoreLoad::has_arrivals`] throughout its shutdown.
    pub(crate) fn begin_arrival(&self, now: Instant) {
        self.arriving.fetch_add(1, Ordering::SeqCst);
        self.due_at.fetch_min(now.0, Ordering::Relaxed);
    }

    /// Records that an announced connection has been received, or is not sent after all.
    pub(crate) fn end_arrival(&self) {
        self.arriving.fetch_sub(1, Ordering::SeqCst);
    }

    pub(crate) fn has_arrivals(&self) -> bool {
        self.arriving.load(Ordering::SeqCst) > 0
    }
}
