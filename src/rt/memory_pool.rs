//! The memory budget that all requests of a node share. A large request reserves memory before its body is read, and
//! waits if there is not enough.
//!
//! [`WaitQueue`] holds the policy. This file shares it between the cores, and wakes waiters when their reservations are
//! granted. Small requests only check the total. The pool also sums up the overhead of the cores, which counts towards
//! the memory limit but refuses no request.

#![expect(clippy::disallowed_types, reason = "one of the places where cores share memory")]

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use super::Rt;
use crate::base::budget::WaitQueue;

/// The size of the pool in bytes, until [`MemoryPool::resize`] sets it.
const SIZE: u64 = 2 << 30;

/// The memory of requests counts this often towards the node's limit, because logs, hints and links keep copies.
const REQUEST_COPIES: u64 = 2;

/// How many times per timeout a waiter checks whether the queue has advanced.
const PROGRESS_CHECKS: u32 = 10;

/// The memory budget of requests, shared by all cores of a node. Clones are handles on the same pool.
#[derive(Clone, Debug)]
pub(crate) struct MemoryPool(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    size: AtomicU64,
    /// [`WaitQueue::held`] after the last change.
    held: AtomicU64,
    overhead: AtomicU64,
    state: Mutex<PoolState>,
}

#[derive(Debug)]
struct PoolState {
    queue: WaitQueue,
    /// The waker of each waiter, by ticket. `None` means that its reservation has been granted.
    waiting: BTreeMap<u64, Option<Waker>>,
    /// The ticket that was granted last.
    granted: u64,
}

/// Memory that a request has reserved. It is released when this is dropped.
#[derive(Debug)]
pub(crate) struct Grant {
    pool: MemoryPool,
    bytes: u64,
}

impl Default for MemoryPool {
    fn default() -> MemoryPool {
        MemoryPool(Arc::new(Inner {
            size: AtomicU64::new(SIZE),
            held: AtomicU64::new(0),
            overhead: AtomicU64::new(0),
            state: Mutex::new(PoolState { queue: WaitQueue::new(SIZE), waiting: BTreeMap::new(), granted: 0 }),
        }))
    }
}

impl MemoryPool {
    /// Sets the bytes for all requests together.
    pub(crate) fn resize(&self, size: u64) {
        self.0.size.store(size, Ordering::Relaxed);
        self.change(|queue| queue.resize(size));
    }

    #[must_use]
    pub(crate) fn size(&self) -> u64 {
        self.0.size.load(Ordering::Relaxed)
    }

    /// Bytes that requests hold, as far as they have been counted.
    #[must_use]
    pub(crate) fn held(&self) -> u64 {
        self.0.held.load(Ordering::Relaxed)
    }

    /// Returns the memory that the node takes apart from its caches, memtables and indexes.
    #[inline]
    pub(crate) fn in_transit(&self) -> u64 {
        REQUEST_COPIES * self.held() + self.0.overhead.load(Ordering::Relaxed)
    }

    /// Replaces what one core has added to the overhead.
    pub(crate) fn replace_overhead(&self, before: u64, now: u64) {
        self.0.overhead.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    /// True if a request is queued for memory.
    pub(crate) fn has_waiters(&self) -> bool {
        self.0.state.lock().is_ok_and(|state| !state.waiting.is_empty())
    }

    /// Adjusts the count of bytes that requests hold without a reservation.
    pub(crate) fn count(&self, more: i64) {
        self.change(|queue| queue.add_unreserved(more));
    }

    /// Reserves `bytes` if enough memory is free and no request is waiting.
    #[must_use]
    pub(crate) fn take(&self, bytes: u64) -> Option<Grant> {
        let taken = self.change(|queue| queue.take(bytes));
        taken.then(|| self.grant(bytes))
    }

    /// Reserves `bytes`, waiting in FIFO order. Returns `None` if the queue has not advanced for `timeout`. There is
    /// no timeout while the queue advances: no request can overtake, and a retry would start again at the back.
    pub(crate) async fn wait(&self, rt: &Rt, bytes: u64, timeout: Duration) -> Option<Grant> {
        if let Some(grant) = self.take(bytes) {
            return Some(grant);
        }
        let ticket = {
            let mut state = self.state();
            let ticket = state.queue.wait(bytes);
            // A placeholder marks the ticket as not granted. The first poll replaces it with the real waker.
            state.waiting.insert(ticket, Some(Waker::noop().clone()));
            ticket
        };
        let waiter = Waiter { pool: self, ticket, bytes };
        // Memory may have been released just before the ticket was queued, without granting anything.
        self.change(|_| ());
        let mut stalled_checks = 0;
        while stalled_checks < PROGRESS_CHECKS {
            let before = self.state().granted;
            if self.wait_granted(rt, ticket, timeout / PROGRESS_CHECKS).await {
                return Some(waiter.into_grant());
            }
            let is_stalled = self.state().granted == before;
            stalled_checks = if is_stalled { stalled_checks + 1 } else { 0 };
        }
        None
    }

    /// Waits for at most `time`, and returns whether the ticket has been granted.
    async fn wait_granted(&self, rt: &Rt, ticket: u64, time: Duration) -> bool {
        let mut deadline = pin!(rt.sleep(time));
        poll_fn(|cx| {
            let granted = match self.state().waiting.get_mut(&ticket) {
                Some(Some(waker)) => {
                    waker.clone_from(cx.waker());
                    false
                }
                _ => true,
            };
            if granted {
                return Poll::Ready(true);
            }
            deadline.as_mut().poll(cx).map(|()| false)
        })
        .await
    }

    fn grant(&self, bytes: u64) -> Grant {
        Grant { pool: self.clone(), bytes }
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `change` to the queue, and wakes the waiters whose reservations can now be granted.
    fn change<T>(&self, change: impl FnOnce(&mut WaitQueue) -> T) -> T {
        let mut granted = Vec::new();
        let mut state = self.state();
        let outcome = change(&mut state.queue);
        while let Some(ticket) = state.queue.grant_next() {
            state.granted = ticket;
            granted.extend(state.waiting.get_mut(&ticket).and_then(Option::take));
        }
        self.0.held.store(state.queue.held(), Ordering::Relaxed);
        drop(state);
        granted.into_iter().for_each(Waker::wake);
        outcome
    }
}

/// A waiter's entry in the queue. Dropping it leaves the queue.
struct Waiter<'a> {
    pool: &'a MemoryPool,
    ticket: u64,
    bytes: u64,
}

impl Waiter<'_> {
    fn into_grant(self) -> Grant {
        self.pool.state().waiting.remove(&self.ticket);
        self.pool.grant(self.bytes)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let left = self.pool.state().waiting.remove(&self.ticket);
        match left {
            // The reservation was granted but the waiter is gone, so the memory is released.
            Some(None) => drop(self.pool.grant(self.bytes)),
            Some(Some(_)) => self.pool.change(|queue| queue.leave(self.ticket)),
            None => {}
        }
    }
}

impl Grant {
    #[must_use]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Enlarges the reservation without waiting. Returns false if there is not enough memory.
    pub(crate) fn extend(&mut self, bytes: u64) -> bool {
        let extended = self.pool.change(|queue| queue.extend(bytes));
        self.bytes += if extended { bytes } else { 0 };
        extended
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.pool.change(|queue| queue.release(self.bytes));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;
    use crate::rt::sim::World;

    #[test]
    fn waiters_do_not_time_out_while_the_queue_advances() {
        let world = World::new(3);
        let rt = world.boot(1, 1).remove(0);
        rt.memory_pool().resize(100);
        let served: Rc<RefCell<Vec<bool>>> = Rc::default();
        for _ in 0..64 {
            let own = rt.clone();
            let served = Rc::clone(&served);
            rt.spawn(async move {
                let grant = own.memory_pool().wait(&own, 60, Duration::from_secs(10)).await;
                served.borrow_mut().push(grant.is_some());
                own.sleep(Duration::from_secs(1)).await;
            });
        }
        world.run_for(Duration::from_secs(70));
        assert_eq!(*served.borrow(), [true; 64]);
    }

    #[test]
    fn waiters_are_granted_in_order_or_time_out() {
        let world = World::new(3);
        let rts = world.boot(1, 2);
        let pool = rts[0].memory_pool();
        pool.resize(100);
        let first = rts[1].memory_pool().take(60).expect("it is empty");
        assert!(pool.take(60).is_none());
        let ends: Rc<RefCell<Vec<(u64, bool)>>> = Rc::default();
        for (at, (core, bytes, timeout)) in [(0, 70, 1), (1, 60, 9), (0, 10, 9)].into_iter().enumerate() {
            let rt = rts[core].clone();
            let ends = Rc::clone(&ends);
            rts[core].spawn(async move {
                rt.sleep(Duration::from_millis(1 + at as u64)).await;
                let timeout = Duration::from_secs(timeout);
                let grant = rt.memory_pool().wait(&rt, bytes, timeout).await;
                ends.borrow_mut().push((bytes, grant.is_some()));
                rt.sleep(Duration::from_secs(1)).await;
            });
        }
        world.run_for(Duration::from_secs(2));
        assert_eq!(*ends.borrow(), [(70, false)]);
        assert_eq!(pool.held(), 60);
        drop(first);
        world.run_for(Duration::from_millis(1));
        // Both reservations are granted at once, on different cores.
        ends.borrow_mut().sort_unstable();
        assert_eq!(*ends.borrow(), [(10, true), (60, true), (70, false)]);
        assert_eq!(pool.held(), 70);
        world.run_for(Duration::from_secs(2));
        assert_eq!(pool.held(), 0);
    }
}
