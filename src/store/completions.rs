//! Pure. The queue that carries the outcomes of finished writes from the shards of a core to its event loop.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll};

use crate::base::bell::Bell;

/// Outcome of one accepted write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done {
    /// The ticket that the caller passed to `Store::write`.
    pub ticket: u64,
    pub result: Result<(), Failed>,
}

/// Why an accepted write was not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failed {
    /// The WAL failed during the write, which may or may not be on disk. It must never be reported as "not written".
    Unknown,
    /// The disk is full, and the record was certainly not written.
    Full,
}

/// The completion queue of one core, shared by its shards. It uses plain cells, because only one thread accesses it.
#[derive(Default)]
pub struct Completions {
    done: RefCell<Vec<Done>>,
    failure: RefCell<Option<String>>,
    /// True once the event loop has taken the failure, so that it no longer makes `poll_any` ready.
    heeded: Cell<bool>,
    arrival: Bell,
}

impl Completions {
    /// Adds one outcome. The event loop is woken once, however many more outcomes arrive before it runs.
    pub(crate) fn push(&self, done: Done) {
        self.done.borrow_mut().push(done);
        self.arrival.ring();
    }

    /// Records a fatal error of a shard. Only the first reason is kept.
    pub(crate) fn fail(&self, why: String) {
        self.failure.borrow_mut().get_or_insert(why);
        self.arrival.ring();
    }

    /// Returns the fatal error of a shard of this core, if there is one. The caller should send the responses that it
    /// can, and then exit with status 74. A restart recovers the shard.
    pub fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Like [`Completions::failure`], but returns the error only once. Afterwards `poll_any` is ready only for
    /// outcomes. Otherwise an event loop that still has responses to send would spin.
    pub(crate) fn heed_failure(&self) -> Option<String> {
        let failure = self.failure().filter(|_| !self.heeded.get());
        self.heeded.set(failure.is_some() || self.heeded.get());
        failure
    }

    /// Moves every outcome to the end of `into`, oldest first.
    pub fn take(&self, into: &mut Vec<Done>) {
        into.append(&mut self.done.borrow_mut());
    }

    /// Returns `Ready` if an outcome is waiting or a shard has failed. Otherwise the task is woken when that happens.
    pub fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        let has_failed = !self.heeded.get() && self.failure.borrow().is_some();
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
        let box_ = Completions::default();
        let mut cx = Context::from_waker(Waker::noop());
        assert!(box_.poll_any(&mut cx).is_pending());
        box_.push(Done {
            ticket: 1,
            result: Ok(()),
        });
        box_.push(Done {
            ticket: 2,
            result: Err(Failed::Unknown),
        });
        assert!(box_.poll_any(&mut cx).is_ready());
        let mut got = Vec::new();
        box_.take(&mut got);
        box_.take(&mut got);
        assert_eq!(
            got.iter().map(|done| done.ticket).collect::<Vec<_>>(),
            [1, 2]
        );
        assert!(box_.poll_any(&mut cx).is_pending());
    }

    #[test]
    fn a_failure_stays_and_is_waited_for_until_it_is_heeded() {
        let box_ = Completions::default();
        let mut cx = Context::from_waker(Waker::noop());
        assert_eq!(box_.heed_failure(), None);
        for why in ["first", "second"] {
            box_.fail(why.to_owned());
            assert!(box_.poll_any(&mut cx).is_ready());
        }
        assert_eq!(box_.heed_failure().as_deref(), Some("first"));
        assert!(box_.poll_any(&mut cx).is_pending());
        assert_eq!(box_.heed_failure(), None);
        assert_eq!(box_.failure().as_deref(), Some("first"));
    }
}
