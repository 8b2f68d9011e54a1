//! The requests that the background tasks of a membership change send to the event loop, which owns the sockets and the
//! shards.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use crate::base::bell::Bell;
use crate::base::member::NodeId;
use crate::base::rows::Rows;
use crate::node::peer::links::Heard;
use crate::node::stage::Word;
use crate::store::Store;

/// A request from a background task to the event loop.
pub(super) enum Errand {
    /// Start a membership RPC.
    Call(Call),
    /// Send this message to all cores.
    Tell(Word),
    /// Return the store of the shard with this index on this core. The result is `None` if the shard is closed or the
    /// local replica is incomplete.
    Store(usize, Rc<Awaited<Option<Rc<Store>>>>),
    /// Send these rows to the member, and return its response.
    Rows(NodeId, Rows, Rc<Awaited<Heard>>),
    /// Check this core's progress now, because it has changed.
    Look,
}

/// A membership RPC to the node called `name`, which need not be a member.
pub(super) struct Call {
    pub name: String,
    /// The request, as JSON.
    pub question: Rc<[u8]>,
    /// Receives the response as JSON, or the reason why there is none.
    pub answer: Rc<Awaited<Result<Vec<u8>, String>>>,
}

/// A one-shot channel within a core: one task waits for the result that the event loop sets.
pub(super) struct Awaited<T> {
    outcome: Cell<Option<T>>,
    arrival: Bell,
}

impl<T> Awaited<T> {
    pub(super) fn new() -> Rc<Awaited<T>> {
        Rc::new(Awaited {
            outcome: Cell::new(None),
            arrival: Bell::default(),
        })
    }

    pub(super) fn set(&self, outcome: T) {
        self.outcome.set(Some(outcome));
        self.arrival.ring();
    }

    pub(super) async fn get(&self) -> T {
        poll_fn(|cx| match self.outcome.take() {
            Some(outcome) => Poll::Ready(outcome),
            None => {
                self.arrival.register(cx);
                Poll::Pending
            }
        })
        .await
    }
}
