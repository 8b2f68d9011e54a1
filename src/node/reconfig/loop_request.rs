//! The requests that the background tasks of a membership change send to the event loop, which owns the sockets and the
//! shards.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use crate::base::member::NodeId;
use crate::base::notify::Notify;
use crate::base::rows::Rows;
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::epoch_msg::EpochMsg;
use crate::store::Store;

/// A request from a background task to the event loop.
pub(super) enum LoopRequest {
    /// Start a membership RPC.
    Rpc(Rpc),
    /// Send this message to all cores.
    Broadcast(EpochMsg),
    /// Return the store of the shard with this index on this core. The result is `None` if the shard is closed or the
    /// local replica is incomplete.
    GetStore(usize, Rc<Oneshot<Option<Rc<Store>>>>),
    /// Send these rows to the member, and return its response.
    SendRows(NodeId, Rows, Rc<Oneshot<PeerResponse>>),
    /// Check this core's progress now, because it has changed.
    CheckProgress,
}

/// A membership RPC to the node called `name`, which need not be a member.
pub(super) struct Rpc {
    pub name: String,
    /// The request, as JSON.
    pub request: Rc<[u8]>,
    /// True if the node is of no use unless its version can place replicas by zone.
    pub needs_zone_replicas: bool,
    /// Receives the response as JSON, or the reason why there is none.
    pub response: Rc<Oneshot<Result<Vec<u8>, String>>>,
}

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
