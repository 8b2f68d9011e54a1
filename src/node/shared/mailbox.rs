//! Pure. The queue through which a core's tasks reach its event loop (docs/internals/runtime.md).

use std::cell::RefCell;
use std::collections::VecDeque;
use std::task::{Context, Poll};

use crate::base::notify::Notify;

/// A queue of calls or replies for the event loop. Tasks push into it, as does the loop itself when no task was needed.
/// Only the loop pops.
pub(crate) struct Mailbox<T> {
    items: RefCell<VecDeque<T>>,
    arrival: Notify,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Mailbox<T> {
        Mailbox { items: RefCell::default(), arrival: Notify::default() }
    }
}

impl<T> Mailbox<T> {
    pub(crate) fn push(&self, item: T) {
        self.items.borrow_mut().push_back(item);
        self.arrival.notify();
    }

    pub(crate) fn len(&self) -> usize {
        self.items.borrow().len()
    }

    /// Removes the oldest item.
    pub(crate) fn pop(&self) -> Option<T> {
        self.items.borrow_mut().pop_front()
    }

    /// Ready if the queue is not empty. Otherwise the task is woken when an item is pushed.
    pub(crate) fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.items.borrow().is_empty() {
            return Poll::Ready(());
        }
        self.arrival.register(cx);
        Poll::Pending
    }
}
