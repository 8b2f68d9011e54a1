//! Pure. The queue through which a core's tasks reach its event loop (docs/internals/runtime.md), and the addresses to
//! which replies are delivered.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::task::{Context, Poll};

use super::counters::WriteKind;
use crate::base::notify::Notify;
use crate::rt::net::Token;

/// The recipient of a [`Reply`](super::mesh::Reply). A variant with a bare `u64` holds the ticket of the pending
/// request, unless noted otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyTo {
    /// A client of this core, for any request but a write.
    Client(RequestId),
    /// A client of this core that writes one key. `written` selects the response to a success.
    WritingClient { request_id: RequestId, written: WriteKind },
    /// One part of the batch with this ticket.
    BatchPart { batch: u64, items: ItemRange },
    /// A client request that is pending in the coordinator.
    Request(u64),
    /// A quorum query, for the local replica's reply.
    Query(u64),
    /// One source of the scan with this ticket.
    ScanPage { scan: u64, source: usize },
    /// A watch, for its request with this ticket.
    Watch(u64),
    /// A pending read that is repairing the local replica.
    ReadRepair(u64),
    /// The compare-and-set queue of a key, for its current step.
    Cas(u64),
    /// The same queue, for the next check of its requests that wait for an intent.
    BlockedCas(u64),
    /// The task of a transaction, for one of its operations.
    Transaction(u64),
    /// A background task, for one of `Shards::task_requests`.
    Task(u64),
    /// A plain write that was preempted by a Paxos promise, for one of its rows.
    PreemptedWrite(u64),
    /// A conditional write that accepts several versions, for its current attempt.
    AnyOf(u64),
    /// A round that closes an abandoned promise.
    Sweep,
    /// One part of a write that was split because its rows no longer share their replicas.
    Split(u64),
    /// Work that the node started itself. The reply is dropped.
    Discard,
    /// One part of a request to several shards of this node.
    Gather(u64),
    /// Another core, with the ticket that it chose.
    Core { core: usize, ticket: u64 },
    /// A client of another core, for a read that came in a batch.
    CoreClient { core: usize, client: RequestId },
    /// Hinted handoff to the local replica: batch number `sent` of this core's shard with index `at`.
    LocalHints { at: usize, sent: u64 },
    /// The backup that is being created or removed, for one of its steps.
    Backup,
    /// A step in holding transactions for a backup, for the result of one core.
    BackupHold(u64),
    /// A request for the status of this node, for the counters of another core.
    NodeStatus(u64),
    /// The cluster status query, for its timeout.
    ClusterStatus,
    /// A query of the busiest keys, for the samples of another core or for its timeout.
    Top(u64),
    /// A request from a peer.
    Peer(PeerRequestId),
    /// A connection with a large request that waits for memory.
    Body(Token),
    /// A request from a peer that wants only a digest.
    PeerDigest(PeerRequestId),
}

/// Identifies one request of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestId {
    pub token: Token,
    pub seq: u32,
    /// For a multi-get, the index of the key that is read. Otherwise 0.
    pub part: u32,
}

/// The items of one part of a batch, as a range in the list of items to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ItemRange {
    pub first: usize,
    pub count: usize,
}

/// Identifies one request of a peer: the link on which it arrived, and its id on that link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerRequestId {
    pub token: Token,
    pub id: u64,
}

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
