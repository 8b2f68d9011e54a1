//! Pure. The addresses of replies.
//!
//! A part of the node that has to wait leaves an address, and gets it back with the reply: a [`ReplyTo`] from the
//! shards, a task or another core, and a [`RequestTag`] from another member. The address wraps a ticket of that part's
//! own type, so `node::router` can deliver the reply to no other. A bare `u64` is the slot of the pending request.

use crate::base::time::Instant;
use crate::cluster::latency::proposer::ReplicaOrder;
use crate::node::shared::counters::WriteKind;
use crate::rt::net::Token;

/// The recipient of a [`Reply`](super::mesh::Reply).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyTo {
    Coordinator(CoordinatorTicket),
    Admin(AdminTicket),
    Watch(WatchTicket),
    Repair(HandoffTicket),
    /// A background task, for one of `Shards::task_requests`.
    Task(u64),
    /// One part of a request to several shards of this node.
    Gather(u64),
    /// A client of this core, for an operator's request.
    Operator(RequestId),
    /// A connection with a large request that waits for memory.
    Body(Token),
    /// Another core, with the ticket that it chose.
    Core {
        core: usize,
        ticket: u64,
    },
    /// A client of another core, for a read that came in a batch.
    CoreClient {
        core: usize,
        client: RequestId,
    },
    /// A request from a peer.
    Peer(PeerRequestId),
    /// A request from a peer that wants only a digest.
    PeerDigest(PeerRequestId),
    /// Work that the node started itself. The reply is dropped.
    Discard,
}

/// What waits for a reply in `node::coordinator`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoordinatorTicket {
    /// A client of this core that reads one key.
    ReadingClient(RequestId),
    /// A client of this core that writes one key. `written` selects the response to a success.
    WritingClient { request_id: RequestId, written: WriteKind },
    /// One part of a batch.
    BatchPart { batch: u64, items: ItemRange },
    /// A read that the local replica answers alone.
    LocalRead(u64),
    /// A read over replicas, for the row of the local one or for the check of its epoch.
    Read(u64),
    /// A read that is repairing the local replica.
    ReadRepair(u64),
    /// A write over replicas, for the local one.
    Write(u64),
    /// A fast round, for its own promise and then for its write.
    FastRound(u64),
    /// One part of a write that was split because its rows no longer share their replicas.
    Split(u64),
    /// A request that is restarted after a delay.
    Delayed(u64),
    /// A quorum query, for the local replica.
    Query(u64),
    /// One source of a scan.
    ScanPage { scan: u64, source: usize },
    /// The compare-and-set queue of a key, for its current step.
    Cas(u64),
    /// The compare-and-set queue of a key, for the next check of its requests that wait for an intent.
    BlockedCas(u64),
    /// The same requests, for the news that a transaction is applying its value.
    UnblockedCas(u64),
    /// All requests that are held back from their proposers, for a sync that one of them awaits.
    HeldCas,
    /// A plain write that was preempted by a Paxos promise, for one of its rows.
    PreemptedWrite(u64),
    /// A conditional write that accepts several versions, for its current attempt.
    AnyOf(u64),
    /// A round that closes an abandoned promise.
    Sweep,
    /// The task of a transaction, for one of its operations.
    Transaction(u64),
}

/// What waits for a reply in `node::admin`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdminTicket {
    /// The backup that is being created or removed, for one of its steps.
    Backup,
    /// A step in holding transactions for a backup, for the result of one core.
    BackupHold(u64),
    /// A step in holding transactions for a backup, for the transactions of this core.
    TransactionsHeld(u64),
    /// A request for the status of this node, for the counters of one core.
    NodeStatus(u64),
    /// The cluster status query, for its timeout.
    ClusterStatus,
    /// A query of the busiest keys, for the samples of another core or for its timeout.
    Top(u64),
}

/// A request of the watches, for changes or for the row of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WatchTicket(pub u64);

/// A batch of hints, or a page of dirty slices, that `node::repair` has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HandoffTicket {
    /// The position of the shard among those of this core.
    pub shard_index: usize,
    /// Counts what this shard has sent to the same replica.
    pub sent: u64,
}

/// The recipient of another member's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestTag {
    Coordinator(CoordinatorTag),
    Admin(AdminTag),
    /// Such requests may wait for a long time, and count towards no limit of their link.
    Watch(WatchTicket),
    Repair(HandoffTicket),
    /// A background task, for one of `Peers::task_requests`.
    Task(u64),
    /// The purging of tombstones, for a report that it asked for at this time.
    PurgeReport(Instant),
    /// The link itself.
    Ping,
}

/// What `node::coordinator` has asked of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoordinatorTag {
    Read(u64, ReadStep),
    /// One of the requests of a multi-read.
    MultiRead {
        ticket: u64,
        request: u8,
    },
    Write(u64),
    /// A quorum query: for the newest version, or for a Paxos promise.
    Query(u64),
    /// A compare-and-set request that the member is to execute as proposer.
    Cas(u64),
    /// Whether the member has taken over from this node as the proposer of the keys with these replicas.
    SuccessorSearch(ReplicaOrder),
    /// Whether a quiet member still answers.
    Probe,
    /// A page for one source of a scan.
    ScanPage {
        scan: u64,
        source: usize,
    },
}

/// What a read asks of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadStep {
    FullRow,
    Digest,
    /// To store the newest row.
    Repair,
}

/// What `node::admin` has asked of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdminTag {
    NodeStatus,
    /// The busiest keys and clients.
    Top(u64),
    /// The sizes of the prefixes that have a limit, for this generation of the limits.
    Sizes {
        generation: u64,
    },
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

impl From<CoordinatorTicket> for ReplyTo {
    #[inline]
    fn from(ticket: CoordinatorTicket) -> ReplyTo {
        ReplyTo::Coordinator(ticket)
    }
}

impl From<AdminTicket> for ReplyTo {
    #[inline]
    fn from(ticket: AdminTicket) -> ReplyTo {
        ReplyTo::Admin(ticket)
    }
}

impl From<CoordinatorTag> for RequestTag {
    #[inline]
    fn from(tag: CoordinatorTag) -> RequestTag {
        RequestTag::Coordinator(tag)
    }
}

/// The request of `node::coordinator` to which a deadline or a hedge belongs.
#[derive(Clone, Copy)]
pub(crate) enum Timer {
    Read(u64),
    Write(u64),
    /// A Paxos proposal that has its majority, and waits for further replicas.
    LateReplicas(u64),
    /// A Paxos proposal on the fast path that one peer has declined, and that the other has not answered.
    SilentPeer(u64),
    /// A fast round whose own promise is not durable yet.
    OwnPromise(u64),
    Query(u64),
    ForwardedCas(u64),
    /// All requests that are held back from their proposers.
    HeldCas,
    Scan(u64),
    /// The next look of a scan for pages that are late.
    LatePages(u64),
}
