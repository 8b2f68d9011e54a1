//! A semaphore for the tasks of one core. They get their permits in the order in which they have asked.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

pub(crate) struct Semaphore {
    free: Cell<usize>,
    last_ticket: Cell<u64>,
    /// The number of permits that each waiting task needs, and its waker, by ticket.
    waiting: RefCell<BTreeMap<u64, (usize, Waker)>>,
}

/// Permits of a [`Semaphore`], which are released when this is dropped.
pub(crate) struct Permits<'a> {
    semaphore: &'a Semaphore,
    count: usize,
    /// The ticket of a task that had to wait. It has the permits once the ticket is no longer among the waiting.
    ticket: Option<u64>,
}

impl Semaphore {
    pub(crate) fn new(permits: usize) -> Semaphore {
        Semaphore { free: Cell::new(permits), last_ticket: Cell::new(0), waiting: RefCell::default() }
    }

    /// Waits for `count` permits, which must not be more than the semaphore has in all.
    pub(crate) async fn acquire(&self, count: usize) -> Permits<'_> {
        if count <= self.free.get() && self.waiting.borrow().is_empty() {
            self.free.update(|free| free - count);
            return Permits { semaphore: self, count, ticket: None };
        }
        let ticket = self.last_ticket.get() + 1;
        self.last_ticket.set(ticket);
        self.waiting.borrow_mut().insert(ticket, (count, Waker::noop().clone()));
        let permits = Permits { semaphore: self, count, ticket: Some(ticket) };
        poll_fn(|cx| match self.waiting.borrow_mut().get_mut(&ticket) {
            Some((_, waker)) => {
                waker.clone_from(cx.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
        permits
    }

    /// Gives its permits to the first waiting task if enough are free, and returns its waker.
    fn grant_next(&self) -> Option<Waker> {
        let mut waiting = self.waiting.borrow_mut();
        let first = waiting.first_entry()?;
        self.free.set(self.free.get().checked_sub(first.get().0)?);
        Some(first.remove().1)
    }
}

impl Drop for Permits<'_> {
    fn drop(&mut self) {
        let semaphore = self.semaphore;
        let was_waiting = self.ticket.is_some_and(|ticket| semaphore.waiting.borrow_mut().remove(&ticket).is_some());
        if !was_waiting {
            semaphore.free.update(|free| free + self.count);
        }
        while let Some(waker) = semaphore.grant_next() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::Context;

    use super::*;

    fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Option<F::Output> {
        match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    #[test]
    fn a_small_request_does_not_overtake_a_large_one() {
        let semaphore = Semaphore::new(3);
        let [mut first, mut large, mut small] = [2, 3, 1].map(|count| Box::pin(semaphore.acquire(count)));
        let held = poll(&mut first).unwrap();
        assert!(poll(&mut large).is_none() && poll(&mut small).is_none());
        drop(held);
        assert!(poll(&mut small).is_none());
        drop(poll(&mut large).unwrap());
        assert!(poll(&mut small).is_some());
        assert_eq!(semaphore.free.get(), 3);
    }

    #[test]
    fn a_task_that_stops_waiting_keeps_neither_its_place_nor_its_permits() {
        let semaphore = Semaphore::new(2);
        let [mut first, mut large, mut small] = [1, 2, 1].map(|count| Box::pin(semaphore.acquire(count)));
        let _held = poll(&mut first).unwrap();
        assert!(poll(&mut large).is_none() && poll(&mut small).is_none());
        drop(large);
        assert_eq!(semaphore.free.get(), 0);
        drop(small);
        assert_eq!(semaphore.free.get(), 1);
    }
}
