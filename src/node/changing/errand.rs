//! What the tasks of this room ask of the loop, which alone has the sockets and the shards.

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

pub(super) enum Errand {
    Call(Call),
    /// To all cores.
    Tell(Word),
    /// The shard at this place among those of the core; `None`: it is closed, or this node's copy is incomplete.
    Store(usize, Rc<Awaited<Option<Rc<Store>>>>),
    /// For that member to store.
    Rows(NodeId, Rows, Rc<Awaited<Heard>>),
    /// The stage of this core has changed.
    Look,
}

/// One question to any node. The error says why it has no answer.
pub(super) struct Call {
    pub name: String,
    pub question: Rc<[u8]>,
    pub answer: Rc<Awaited<Result<Vec<u8>, String>>>,
}

/// An outcome that one task waits for.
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
