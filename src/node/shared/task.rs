//! How a background task works with the event loop of its core (docs/internals/runtime.md).
//!
//! Only the event loop may use the sockets, the shards and the coordinator, so a task queues [`Calls`] for it. A call
//! may send one of the [`Requests`] to a peer or a shard. Every result reaches the task through a [`Oneshot`].
//!
//! Anything may change between two calls, so a check belongs in the same call as the action that depends on it.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::mailbox::Mailbox;
use crate::base::notify::Notify;
use crate::base::slab::Slab;
use crate::base::time::{DutyCycle, Instant};
use crate::rt::Rt;

/// The duty cycle of a task that copies pages between members. Clients keep at least half of the cores at both ends.
pub(crate) const TRANSFER_DUTY_CYCLE: DutyCycle =
    DutyCycle { pause_per_work: 1, pause_min: Duration::from_micros(1), pause_max: Duration::from_secs(1) };

/// A part of the node that has tasks. Each has its own [`Calls`], because it may not name the layers above it.
pub(crate) trait TaskOwner: 'static {
    /// What the event loop lends to a call.
    type Parts<'a>;
}

type Call<O> = Box<dyn FnOnce(&mut <O as TaskOwner>::Parts<'_>)>;

/// The closures that tasks have queued for the event loop, which runs them in order.
pub(crate) struct Calls<O: TaskOwner> {
    pub queue: Mailbox<Call<O>>,
}

impl<O: TaskOwner> Calls<O> {
    pub(crate) fn new() -> Calls<O> {
        Calls { queue: Mailbox::default() }
    }

    /// Has the event loop run `work`.
    pub(crate) fn push(&self, work: impl FnOnce(&mut O::Parts<'_>) + 'static) {
        self.queue.push(Box::new(work));
    }

    /// Has the event loop run `work`, whether or not its result is awaited. If the loop has ended, none arrives.
    pub(crate) fn call<T: 'static>(&self, work: impl FnOnce(&mut O::Parts<'_>) -> T + 'static) -> Oneshot<T> {
        let result = Oneshot::new();
        let sender = result.clone();
        self.push(move |parts| sender.set(work(parts)));
        result
    }
}

/// The requests whose replies tasks await, by ticket.
pub(crate) struct Requests<T>(Slab<Oneshot<T>>);

impl<T> Requests<T> {
    pub(crate) fn new() -> Requests<T> {
        Requests(Slab::new())
    }

    /// Returns the ticket and the future reply of a new request, which must be finished even if it cannot be sent.
    pub(crate) fn begin(&mut self) -> (u64, Oneshot<T>) {
        let reply = Oneshot::new();
        (self.0.insert(reply.clone()), reply)
    }

    pub(crate) fn finish(&mut self, ticket: u64, reply: T) {
        let awaited = self.0.remove(ticket);
        debug_assert!(awaited.is_some(), "a request gets only one reply");
        if let Some(awaited) = awaited {
            awaited.set(reply);
        }
    }
}

/// A channel for one value within a core. A task awaits it, and a clone sets the value.
pub(crate) struct Oneshot<T>(Rc<Slot<T>>);

struct Slot<T> {
    value: Cell<Option<T>>,
    arrival: Notify,
}

impl<T> Oneshot<T> {
    pub(crate) fn new() -> Oneshot<T> {
        Oneshot(Rc::new(Slot { value: Cell::new(None), arrival: Notify::default() }))
    }

    pub(crate) fn set(&self, value: T) {
        self.0.value.set(Some(value));
        self.0.arrival.notify();
    }

    /// Waits for the value, but not beyond `deadline`.
    pub(crate) async fn until(mut self, rt: &Rt, deadline: Instant) -> Option<T> {
        let now = rt.now();
        if now >= deadline {
            return self.0.value.take();
        }
        let mut timeout = pin!(rt.sleep(deadline.since(now)));
        poll_fn(|cx| match Pin::new(&mut self).poll(cx) {
            Poll::Ready(value) => Poll::Ready(Some(value)),
            Poll::Pending => timeout.as_mut().poll(cx).map(|()| None),
        })
        .await
    }
}

impl<T> Clone for Oneshot<T> {
    fn clone(&self) -> Oneshot<T> {
        Oneshot(Rc::clone(&self.0))
    }
}

impl<T> Future for Oneshot<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        if let Some(value) = self.0.value.take() {
            return Poll::Ready(value);
        }
        self.0.arrival.register(cx);
        Poll::Pending
    }
}
