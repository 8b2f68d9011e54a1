//! The process-wide request to stop: raised once by a signal, seen by every core.

#![expect(clippy::disallowed_types, reason = "one of the places where cores share memory")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};

/// Shared by all cores of a node; clones are handles on one flag.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    raised: AtomicBool,
    waiting: Mutex<Vec<Waker>>,
}

impl Stop {
    /// Asks every core to finish in-flight work and return. Idempotent; callable from any thread.
    pub fn raise(&self) {
        self.0.raised.store(true, Ordering::SeqCst);
        let waiting = std::mem::take(&mut *self.0.waiting.lock().unwrap_or_else(PoisonError::into_inner));
        for waker in waiting {
            waker.wake();
        }
    }

    #[must_use]
    pub fn is_raised(&self) -> bool {
        self.0.raised.load(Ordering::SeqCst)
    }

    /// Ready once raised; otherwise the task is woken when it is.
    pub fn poll_raised(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_raised() {
            return Poll::Ready(());
        }
        let mut waiting = self.0.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            waiting.push(cx.waker().clone());
        }
        drop(waiting);
        // raise() may have run between the check and the push.
        if self.is_raised() { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// One task's handle on a [`Stop`]. An event loop polls the flag whenever it parks, and [`Stop::poll_raised`] would
/// each time take a lock that all cores share.
pub(crate) struct StopListener {
    stop: Stop,
    /// The wakers that `stop` already has. It keeps them until it is raised.
    registered: Vec<Waker>,
}

impl StopListener {
    pub(crate) fn new(stop: &Stop) -> StopListener {
        StopListener { stop: stop.clone(), registered: Vec::new() }
    }

    /// Like [`Stop::poll_raised`], but takes the lock only for a new waker.
    pub(crate) fn poll_raised(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.stop.is_raised() {
            return Poll::Ready(());
        }
        if self.registered.iter().any(|waker| waker.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        self.registered.push(cx.waker().clone());
        self.stop.poll_raised(cx)
    }
}
