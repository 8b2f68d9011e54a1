//! The channel through which a task of a membership change gets the result of its call.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use crate::base::notify::Notify;

/// A one-shot channel within a core: one task waits for the result that the event loop sets.
pub(super) struct Oneshot<T> {
    outcome: Cell<Option<T>>,
    notify: Notify,
}

impl<T> Oneshot<T> {
    pub(super) fn new() -> Rc<Oneshot<T>> {
        Rc::new(Oneshot { outcome: Cell::new(None), notify: Notify::default() })
    }

    pub(super) fn set(&self, outcome: T) {
        self.outcome.set(Some(outcome));
        self.notify.notify();
    }

    pub(super) async fn get(&self) -> T {
        poll_fn(|cx| match self.outcome.take() {
            Some(outcome) => Poll::Ready(outcome),
            None => {
                self.notify.register(cx);
                Poll::Pending
            }
        })
        .await
    }
}
