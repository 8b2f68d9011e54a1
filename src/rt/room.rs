//! The memory budget that all requests of a node share. A large request reserves memory before its body is read, and
//! waits if there is not enough.
//!
//! [`Turns`] holds the policy. This file shares it between the cores, and wakes waiters when their reservations are
//! granted. Small requests only check the total.

#![expect(
    clippy::disallowed_types,
    reason = "one of the places where cores share memory"
)]

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use super::Rt;
use crate::base::budget::Turns;

/// The size of the pool in bytes, until [`Room::resize`] sets it.
const SIZE: u64 = 2 << 30;

/// How many times per timeout a waiter checks whether the queue has advanced.
const LOOKS: u32 = 10;

/// The memory budget of requests, shared by all cores of a node. Clones are handles on the same pool.
#[derive(Clone, Debug)]
pub struct Room(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    size: AtomicU64,
    /// [`Turns::held`] after the last change.
    held: AtomicU64,
    book: Mutex<Book>,
}

#[derive(Debug)]
struct Book {
    turns: Turns,
    /// The waker of each waiter, by ticket. `None` means that its reservation has been granted.
    waiting: BTreeMap<u64, Option<Waker>>,
    /// The ticket that was granted last.
    called: u64,
}

/// Memory that a request has reserved. It is released when this is dropped.
#[derive(Debug)]
pub struct Grant {
    room: Room,
    bytes: u64,
}

impl Default for Room {
    fn default() -> Room {
        Room(Arc::new(Inner {
            size: AtomicU64::new(SIZE),
            held: AtomicU64::new(0),
            book: Mutex::new(Book {
                turns: Turns::new(SIZE),
                waiting: BTreeMap::new(),
                called: 0,
            }),
        }))
    }
}

impl Room {
    /// Sets the bytes for all requests together.
    pub fn resize(&self, size: u64) {
        self.0.size.store(size, Ordering::Relaxed);
        self.change(|turns| turns.resize(size));
    }

    #[must_use]
    pub fn size(&self) -> u64 {
        self.0.size.load(Ordering::Relaxed)
    }

    /// Bytes that requests hold, as far as they have been counted.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.0.held.load(Ordering::Relaxed)
    }

    /// Adjusts the count of bytes that requests hold without a reservation.
    pub fn count(&self, more: i64) {
        self.change(|turns| turns.count_others(more));
    }

    /// Reserves `bytes` if enough memory is free and no request is waiting.
    #[must_use]
    pub fn take(&self, bytes: u64) -> Option<Grant> {
        let taken = self.change(|turns| turns.take(bytes));
        taken.then(|| self.grant(bytes))
    }

    /// Reserves `bytes`, waiting in FIFO order. Returns `None` if the queue has not advanced for `patience`. There is
    /// no timeout while the queue advances: no request can overtake, and a retry would start again at the back.
    pub async fn wait(&self, rt: &Rt, bytes: u64, patience: Duration) -> Option<Grant> {
        if let Some(grant) = self.take(bytes) {
            return Some(grant);
        }
        let ticket = {
            let mut book = self.book();
            let ticket = book.turns.wait(bytes);
            // A placeholder marks the ticket as not granted. The first poll replaces it with the real waker.
            book.waiting.insert(ticket, Some(Waker::noop().clone()));
            ticket
        };
        let place = Place {
            room: self,
            ticket,
            bytes,
        };
        // Memory may have been released just before the ticket was queued, without granting anything.
        self.change(|_| ());
        let mut looks = 0;
        while looks < LOOKS {
            let before = self.book().called;
            if self.is_called(rt, ticket, patience / LOOKS).await {
                return Some(place.enter());
            }
            let stands = self.book().called == before;
            looks = if stands { looks + 1 } else { 0 };
        }
        None
    }

    /// Waits for at most `time`, and returns whether the ticket has been granted.
    async fn is_called(&self, rt: &Rt, ticket: u64, time: Duration) -> bool {
        let mut late = pin!(rt.sleep(time));
        poll_fn(|cx| {
            let called = match self.book().waiting.get_mut(&ticket) {
                Some(Some(waker)) => {
                    waker.clone_from(cx.waker());
                    false
                }
                _ => true,
            };
            if called {
                return Poll::Ready(true);
            }
            late.as_mut().poll(cx).map(|()| false)
        })
        .await
    }

    fn grant(&self, bytes: u64) -> Grant {
        Grant {
            room: self.clone(),
            bytes,
        }
    }

    fn book(&self) -> MutexGuard<'_, Book> {
        self.0.book.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `change` to the queue, and wakes the waiters whose reservations can now be granted.
    fn change<T>(&self, change: impl FnOnce(&mut Turns) -> T) -> T {
        let mut called = Vec::new();
        let mut book = self.book();
        let outcome = change(&mut book.turns);
        while let Some(ticket) = book.turns.call() {
            book.called = ticket;
            called.extend(book.waiting.get_mut(&ticket).and_then(Option::take));
        }
        self.0.held.store(book.turns.held(), Ordering::Relaxed);
        drop(book);
        called.into_iter().for_each(Waker::wake);
        outcome
    }
}

/// A waiter's entry in the queue. Dropping it leaves the queue.
struct Place<'a> {
    room: &'a Room,
    ticket: u64,
    bytes: u64,
}

impl Place<'_> {
    fn enter(self) -> Grant {
        self.room.book().waiting.remove(&self.ticket);
        self.room.grant(self.bytes)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let left = self.room.book().waiting.remove(&self.ticket);
        match left {
            // The reservation was granted but the waiter is gone, so the memory is released.
            Some(None) => drop(self.room.grant(self.bytes)),
            Some(Some(_)) => self.room.change(|turns| turns.leave(self.ticket)),
            None => {}
        }
    }
}

impl Grant {
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Enlarges the reservation without waiting. Returns false if there is not enough memory.
    pub fn extend(&mut self, bytes: u64) -> bool {
        let extended = self.room.change(|turns| turns.extend(bytes));
        self.bytes += if extended { bytes } else { 0 };
        extended
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.room.change(|turns| turns.give_back(self.bytes));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;
    use crate::rt::sim::World;

    #[test]
    fn nobody_gives_up_in_a_queue_that_moves() {
        let world = World::new(3);
        let rt = world.boot(1, 1).remove(0);
        rt.room().resize(100);
        let served: Rc<RefCell<Vec<bool>>> = Rc::default();
        for _ in 0..64 {
            let (own, served) = (rt.clone(), Rc::clone(&served));
            rt.spawn(async move {
                let grant = own.room().wait(&own, 60, Duration::from_secs(10)).await;
                served.borrow_mut().push(grant.is_some());
                own.sleep(Duration::from_secs(1)).await;
            });
        }
        world.run_for(Duration::from_secs(70));
        assert_eq!(*served.borrow(), [true; 64]);
    }

    #[test]
    fn who_waits_is_called_in_turn_or_gives_up() {
        let world = World::new(3);
        let rts = world.boot(1, 2);
        let room = rts[0].room();
        room.resize(100);
        let first = rts[1].room().take(60).expect("it is empty");
        assert!(room.take(60).is_none());
        let ends: Rc<RefCell<Vec<(u64, bool)>>> = Rc::default();
        for (at, (core, bytes, patience)) in
            [(0, 70, 1), (1, 60, 9), (0, 10, 9)].into_iter().enumerate()
        {
            let (rt, ends) = (rts[core].clone(), Rc::clone(&ends));
            rts[core].spawn(async move {
                rt.sleep(Duration::from_millis(1 + at as u64)).await;
                let patience = Duration::from_secs(patience);
                let grant = rt.room().wait(&rt, bytes, patience).await;
                ends.borrow_mut().push((bytes, grant.is_some()));
                rt.sleep(Duration::from_secs(1)).await;
            });
        }
        world.run_for(Duration::from_secs(2));
        assert_eq!(*ends.borrow(), [(70, false)]);
        assert_eq!(room.held(), 60);
        drop(first);
        world.run_for(Duration::from_millis(1));
        // Both reservations are granted at once, on different cores.
        ends.borrow_mut().sort_unstable();
        assert_eq!(*ends.borrow(), [(10, true), (60, true), (70, false)]);
        assert_eq!(room.held(), 70);
        world.run_for(Duration::from_secs(2));
        assert_eq!(room.held(), 0);
    }
}
