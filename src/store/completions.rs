//! Pure. The queue that carries the outcomes of finished writes from the shards of a core to its event loop.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll};

use crate::base::notify::Notify;

/// Outcome of one accepted write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Completion {
    /// The ticket that the caller passed to `Store::write`.
    pub ticket: u64,
    pub result: Result<(), WriteFailure>,
}

/// Why an accepted write was not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteFailure {
    /// The WAL failed during the write, which may or may not be on disk. It must never be reported as "not written".
    Unknown,
    /// The disk is full, and the record was certainly not written.
    Full,
}

/// The completion queue of one core, shared by its shards. It uses plain cells, because only one thread accesses it.
#[derive(Default)]
pub struct Completions {
    done: RefCell<Vec<Completion>>,
    failure: RefCell<Option<String>>,
    /// True once the event loop has taken the failure, so that it no longer makes `poll_any` ready.
    failure_taken: Cell<bool>,
    arrival: Notify,
}

impl Completions {
    /// Adds one outcome. The event loop is woken once, however many more outcomes arrive before it runs.
    pub(crate) fn push(&self, done: Completion) {
        self.done.borrow_mut().push(done);
        self.arrival.notify();
    }

    /// Records a fatal error of a shard. Only the first reason is kept.
    pub(crate) fn fail(&self, why: String) {
        self.failure.borrow_mut().get_or_insert(why);
        self.arrival.notify();
    }

    /// Returns the fatal error of a shard of this core, if there is one. The caller should send the responses that it
    /// can, and then exit with status 74. A restart recovers the shard.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Like [`Completions::failure`], but returns the error only once. Afterwards `poll_any` is ready only for
    /// outcomes. Otherwise an event loop that still has responses to send would spin.
    pub(crate) fn take_failure(&self) -> Option<String> {
        let failure = self.failure().filter(|_| !self.failure_taken.get());
        self.failure_taken.set(failure.is_some() || self.failure_taken.get());
        failure
    }

    /// Moves every outcome to the end of `into`, oldest first.
    pub fn take(&self, into: &mut Vec<Completion>) {
        into.append(&mut self.done.borrow_mut());
    }

    /// Returns `ReadySegment` if an outcome is waiting or a shard has failed. Otherwise the task is woken when that
    /// happens.
    pub fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        let has_failed = !self.failure_taken.get() && self.failure.borrow().is_some();
        if has_failed || !self.done.borrow().is_empty() {
            return Poll::Ready(());
        }
        self.arrival.register(cx);
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn outcomes_keep_their_order_and_are_taken_once() {
        let completions = Completions::default();
        let mut cx = Context::from_waker(Waker::noop());
        assert!(completions.poll_any(&mut cx).is_pending());
        completions.push(Completion { ticket: 1, result: Ok(()) });
        completions.push(Completion { ticket: 2, result: Err(WriteFailure::Unknown) });
        assert!(completions.poll_any(&mut cx).is_ready());
        let mut got = Vec::new();
        completions.take(&mut got);
        completions.take(&mut got);
        assert_eq!(got.iter().map(|done| done.ticket).collect::<Vec<_>>(), [1, 2]);
        assert!(completions.poll_any(&mut cx).is_pending());
    }

    #[test]
    fn the_first_failure_is_kept_and_polls_ready_until_taken() {
        let completions = Completions::default();
        let mut cx = Context::from_waker(Waker::noop());
        assert_eq!(completions.take_failure(), None);
        for why in ["first", "second"] {
            completions.fail(why.to_owned());
            assert!(completions.poll_any(&mut cx).is_ready());
        }
        assert_eq!(completions.take_failure().as_deref(), Some("first"));
        assert!(completions.poll_any(&mut cx).is_pending());
        assert_eq!(completions.take_failure(), None);
        assert_eq!(completions.failure().as_deref(), Some("first"));
    }
}
