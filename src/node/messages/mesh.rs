//! The messages between the cores of a node. A message owns its bytes: nothing points into the sender's memory.
//!
//! A core that needs another core's shard sends a [`CoreRequest`] with a ticket. The owning core reads or writes its
//! shard, and sends exactly one [`Reply`] with the same ticket. The most frequent requests travel in a [`RequestBatch`]
//! instead, which brings back the answers that are known at once.
//!
//! The other kinds of [`Msg`] take all cores through startup and shutdown together (see `node::event_loop`), and share
//! what one core has learned about the other members.

use std::net::IpAddr;
use std::num::NonZeroU64;
use std::time::Duration;

use super::address::RequestId;
use super::backup::{BackupRequest, BackupResult};
use super::epoch::EpochMsg;
use super::opened_shards::OpenedShards;
use super::purge::PurgeMessage;
use super::request_batch::RequestBatch;
use super::top::Top;
use super::waits::Waits;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::changefeed::{FeedRequest, FeedResponse};
use crate::base::condition::proposal::{Command, Needed, Proposal, Verdict};
use crate::base::condition::transaction::{Item, TransactionResult};
use crate::base::hash::partitioner::{Partitioner, PlacementHash};
use crate::base::history::retention::Grace;
use crate::base::history::{DisplacedPage, DisplacedRequest};
use crate::base::member::NodeId;
use crate::base::member::timeline::Timeline;
use crate::base::record::{OwnedEntry, OwnedRow};
use crate::base::scan::{Page, ScanRange};
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::digest::Digest;
use crate::cluster::quorum::Required;
use crate::cluster::trusted_clock::TrustedClock;
use crate::cluster::{change, majority};
use crate::node::shared::cluster_view::{ClusterView, Connectivity, RollbackState};
use crate::node::shared::counters::Snapshot;
use crate::node::shared::failure::Failure;
use crate::node::shared::prefix_usage::PrefixUsage;
use crate::node::shared::send_buffer::SendBuffer;
use crate::rt::Rt;
use crate::rt::memory_pool::Grant;
use crate::rt::mesh::Port;
use crate::rt::net::Detached;
use crate::rt::stop::Stop;
use crate::store::Store;
use crate::store::compaction::manual::CompactionStatus;
use crate::store::sizes::SliceSizes;
use crate::wire::anti_entropy::{KeyVersion, RangeDigest, RepairFilter};
use crate::wire::hello::Purpose;
use crate::wire::protocol::moving::{MoveRequest, PullStatus};
use crate::wire::secrets::LinkProofs;

/// One message between cores. It is opaque outside `node`: the command line only creates the mesh.
pub(crate) struct Msg(pub(crate) MsgKind);

/// The kinds of [`Msg`].
pub(crate) enum MsgKind {
    Request {
        ticket: u64,
        request: CoreRequest,
    },
    Reply {
        ticket: u64,
        reply: Reply,
    },
    /// Requests for the receiver's shards. The sender adds to them for as long as this is its last queued message.
    Batch(Box<RequestBatch>),
    /// A batch of the receiver, with the answers that were known at once.
    ReturnedBatch(Box<RequestBatch>),
    /// The result of a read in a batch of the receiver that was not answered there.
    ReadReply {
        client: RequestId,
        reply: Reply,
    },
    /// To core 0: the sender has finished opening its shards.
    Opened(Box<OpenedShards>),
    /// From core 0: all cores have opened their shards, so start to accept connections.
    Listen {
        clock: Box<TrustedClock>,
    },
    /// The sender accepts connections, and reports how many of the other members it has reached.
    Connectivity(Connectivity),
    /// An inbound peer connection that the receiving core is to serve.
    ConnectionTransfer(ConnectionTransfer),
    /// A new connection that the receiving core is to serve, because it has fewer than the sender.
    MovedClient(Box<MovedClient>),
    /// From core 0: the state of rollback detection.
    Rollback(RollbackState),
    Purge(Box<PurgeMessage>),
    Sizes(SizeMessage),
    /// Several transactions are writing the key with this fingerprint.
    PopularKey(u64),
    /// This node has begun to write or hold receipts.
    HasReceipts,

    /// The sender's current view of the cluster.
    ViewChanged(ClusterView),
    /// A message about a change of epoch.
    Epoch(Box<EpochMsg>),
    /// The sender has no pending requests and will send no more. Its clock has reached this version.
    Drained(Version),
    /// Asks what the receiver's requests wait for. The reply is `Waits`.
    WaitsRequest,
    Waits(Box<Waits>),
}

/// A request to a part of a core. It usually comes from another core, because this one owns the shard.
pub(crate) enum CoreRequest {
    /// Coordinate a write: one atomic record of distinct keys that share one shard and one set of replicas. The owning
    /// core assigns the version. Only rows that have a time limit, or are too large for a [`RequestBatch`], are sent in
    /// this way.
    Write {
        shard: u16,
        rows: Vec<OwnedRow>,
        needed: Required,
        /// The epoch in which the rows were found to share their replicas.
        epoch: u64,
        /// The time after which the rows get no version.
        until_ms: Option<NonZeroU64>,
    },
    /// Execute a compare-and-set.
    Cas(Box<CasRequest>),
    /// Read a key from a majority, and pass the request to its proposer only if that is necessary.
    DirectRead(Box<CasRequest>),
    /// Read a key from this many replicas, as for a GET. An older version than `after` does not count.
    Read { key: Box<[u8]>, needed: Required, after: Version },
    /// Queue a transaction for the popular keys with these fingerprints, so that it commits together with others.
    Transaction(Box<TransactionRequest>, Box<[u64]>),
    /// Run a step of a fast transaction for this key.
    FastStep(Box<(Box<[u8]>, FastStep)>),
    /// Read or write only the local replica.
    Local(LocalRequest),
    /// Return the counters of the receiving core and its shards.
    Snapshot,
    /// Return the busiest keys and clients of the receiving core.
    Top,
    /// For another member: return the status of this node.
    NodeStatus,
    /// For another member: return the busiest keys and clients of this node.
    NodeTop,
    /// To core 0: answer the membership RPC of a member that has this partitioner.
    EpochRpc(Partitioner, Box<[u8]>),
    /// To core 0: report the sizes of the limited prefixes in these slices.
    Sizes(Box<Slices>),
    /// To core 0: describe the cluster.
    ClusterStatus,
    /// To core 0: start a membership change or, with `None`, cancel the one in progress.
    Change(Option<Box<change::ChangeRequest>>),
    /// To core 0: check that all nodes are still in the epoch with this number.
    CheckEpoch(u64),
    /// Serve a request of a member that sends or pulls rows.
    Move(Box<MoveRequest>),
    /// Begin a full anti-entropy pass.
    BeginFullPass,
    /// Execute a backup operation.
    Backup(Box<BackupRequest>),
}

/// An operation on the local replica that involves no other replica.
pub(crate) enum LocalRequest {
    /// Read one key.
    Fetch { key: Box<[u8]>, hash: PlacementHash, promise_check: PromiseCheck },
    /// Return a version that none of these keys exceeds.
    Newest { shard: u16, keys: Vec<Box<[u8]>>, horizon: Version, bootstrapping: bool },
    /// Paxos prepare: promise `ballot`, and return the key's row.
    Promise { key: Box<[u8]>, ballot: Version, only_adds_data: bool },
    /// Succeed if the key has no row above this version.
    CheckVersion { key: Box<[u8]>, version: Version },
    /// Store rows that already have their versions.
    Apply { promise_check: PromiseCheck, shard: u16, rows: Vec<OwnedRow> },
    /// Read one page of a scan.
    Scan { shard: u16, range: ScanRange, rows_max: usize },
    /// Compare a key range with a peer's, for anti-entropy.
    Compare(Box<CompareRequest>),
    /// Report a shard's timeline, for anti-entropy.
    Timeline { shard: u16 },
    /// Read a page of displaced rows for another replica.
    Displaced(Box<DisplacedRequest>),
    /// Store the displaced rows that belong to the core's shards.
    KeepDisplaced(Box<DisplacedPage>),
    /// Stores the windows of a member that is about to send its past.
    AdoptGrace(Box<Grace>),
    /// Advance the core's clock past this version, and return a version that none of its earlier ones exceeds.
    AdvanceClock(Version),
    /// Read a shard's change feed.
    Changes(Box<FeedRequest>),
    /// Report on the manual compaction of the core's shards, after starting one if `starts` is true.
    Compaction { starts: bool },
}

/// What the fast attempt of a transaction does with one key. A row must be written in `epoch`.
pub(crate) enum FastStep {
    /// Return the local row, if the key is free.
    Inspect,
    /// Store this row, which has the intent, by a fast round over the row with the version `over`.
    Lock { row: OwnedEntry, over: Version, adds_data: bool, epoch: u64 },
    /// Admit other rounds again, after the lock with this ballot has ended in doubt.
    EndLock(Version),
    /// Store this row, whose version directly follows that of the lock.
    Apply { row: OwnedEntry, epoch: u64 },
}

/// A key, and the version of the row that a transaction has locked or read there.
pub(crate) type ValidatedKey = (Box<[u8]>, Version);

/// A client's transaction.
pub(crate) struct TransactionRequest {
    pub items: Vec<Item>,
    /// The replicas that its rows must reach.
    pub needed: Needed,
    /// True if a rejection is to list all items that cannot be applied.
    pub lists_rejections: bool,
    /// The core with the connection raises this to prevent further attempts.
    pub cancellation: Stop,
}

/// What the queue for a popular key answers.
pub(crate) struct TransactionReply {
    pub result: Result<TransactionResult, Failure>,
    /// How long the queue's transactions take even without an overload. It is known only to the members of a group.
    pub group_wait: Option<Duration>,
}

/// A compare-and-set request on its way to the proposer's queue for its key.
#[derive(Clone)]
pub(crate) struct CasRequest {
    pub key: Box<[u8]>,
    pub proposal: Proposal,
    /// The member that forwarded the request, if any.
    pub forwarded_by: Option<NodeId>,
    /// For how long the request has been held back from its proposers, on this member and on those before it.
    pub held_for: Duration,
    /// If it is set, this node answers from a round with a higher ballot. It is not sent to other members.
    pub floor: Option<Version>,
}

impl CasRequest {
    pub(crate) fn new(key: Box<[u8]>, proposal: Proposal) -> CasRequest {
        CasRequest { key, proposal, forwarded_by: None, held_for: Duration::ZERO, floor: None }
    }

    /// Returns a request that only reads a key through its proposer, which also closes the key's open promises.
    pub(crate) fn read(key: Box<[u8]>, replication_factor: u16) -> CasRequest {
        let needed = Needed::AtLeast(majority(replication_factor));
        CasRequest::new(key, Proposal { command: Command::Read, needed })
    }

    /// Like [`CasRequest::read`], but the request returns an intent instead of waiting for it.
    pub(crate) fn peek(key: Box<[u8]>) -> CasRequest {
        CasRequest::new(key, Proposal { command: Command::Peek, needed: Needed::Majority })
    }
}

/// Whether a read or write of the local replica checks Paxos promises, and reports them as [`Failure::Preempted`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PromiseCheck {
    /// Ignore promises.
    Ignore,
    /// Report any promise above the row.
    Enforce,
    /// Like `Enforce`, and promise no ballot below this version for the key from now on (`cluster::read::median`).
    Fence(Version),
    /// Succeed only if the open promise is this ballot, which is the requester's own.
    OwnBallot(Version),
}

impl PromiseCheck {
    /// Fails if a promise invalidates the row that was just read for `key`. `newest` is the version of that row.
    pub(crate) fn check(self, store: &Store, key: &[u8], newest: Option<Version>) -> Result<(), Failure> {
        let own = match self {
            PromiseCheck::Ignore => return Ok(()),
            PromiseCheck::Enforce if bugs::is_active(Bug::ReadIgnoresPromise) => {
                return Ok(());
            }
            PromiseCheck::Enforce => None,
            PromiseCheck::Fence(fence) => {
                store.acceptor.raise_fence(key, fence);
                None
            }
            PromiseCheck::OwnBallot(ballot) => match store.acceptor.fence_above(key, ballot) {
                Some(fence) => return Err(Failure::Preempted(fence)),
                None => Some(ballot),
            },
        };
        let newest = newest.unwrap_or_default();
        match store.acceptor.promised_above(key, newest) {
            promised if promised == own => Ok(()),
            promised => Err(Failure::Preempted(promised.unwrap_or(newest))),
        }
    }
}

/// A replica's reply to a query for its newest version: no queried key has a version above this one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct VersionBound {
    pub version: Version,
    /// True if the replica is bootstrapping.
    pub bootstrapping: bool,
}

/// The reply to a [`CoreRequest`], or the result of a task.
pub(crate) enum Reply {
    /// The newest entry of a key, which may be a tombstone.
    Got(Result<Option<OwnedEntry>, Failure>),
    /// The digest of a row whose value is in a blob file, for a peer that wants no more.
    Digest(Digest),
    /// The version under which a plain write is durable, or why a write of any kind failed.
    Written(Result<Version, Failure>),
    /// The proposer's decision on a conditional write.
    Verdict(Verdict),
    Transaction(Box<TransactionReply>),
    /// Whether rows that already had their versions are durable on this node.
    Applied(Result<(), Failure>),
    VersionBound(Result<VersionBound, Failure>),
    Page(Result<Page, Failure>),
    Changes(Result<Box<FeedResponse>, Failure>),
    Compared(Result<CompareResult, Failure>),
    Timeline(Result<Timeline, Failure>),
    Displaced(Result<Box<DisplacedPage>, Failure>),
    PullStatus(Result<PullStatus, Failure>),
    Snapshot(Box<Snapshot>),
    Top(Result<Box<Top>, Failure>),
    /// The status of this node for a peer, or of the cluster for a client.
    Json(String),
    /// The response to a membership RPC, or `None` if the request is to be refused.
    EpochRpc(Option<Vec<u8>>),
    Changed(Box<ChangeResult>),
    Backup(Box<BackupResult>),
    /// Whether a core holds its transactions for a backup, and has aborted the pending ones if it was asked to.
    TransactionsHeld(Result<(), Failure>),
    Compaction(Box<CompactionStatus>),
    /// Whether all nodes are still in the epoch of [`CoreRequest::CheckEpoch`].
    EpochChecked {
        is_current: bool,
    },
    /// Something without a result is over: a delay, the earlier writes to a log, or a request that cannot fail.
    Done,
    /// The memory for a large request, or `None` if none became free in time.
    Memory(Option<Grant>),
}

/// The result of a request for a membership change: whether a new epoch was decided, and the plan as JSON.
pub(crate) type ChangeResult = Result<(bool, String), change::ChangeError>;

/// A peer's anti-entropy request for one key range, as the core that owns the shard receives it.
#[derive(Clone, Debug)]
pub(crate) struct CompareRequest {
    pub shard: u16,
    /// Restricts the comparison to the keys of one of the peer's shards.
    pub shard_filter: ShardFilter,
    pub row_filter: RepairFilter,
    /// The peer's checksum of the range.
    pub digest: RangeDigest,
    pub range: ScanRange,
    /// The maximum number of rows in one page.
    pub page_rows: usize,
    /// The reply ends with the page in which it reaches this many key versions.
    pub versions_max: usize,
}

/// Selects the keys that belong to `shard` on a node with `shard_count` shards.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardFilter {
    pub shard_count: u16,
    pub shard: u16,
}

impl ShardFilter {
    pub(crate) fn contains(self, hash: PlacementHash) -> bool {
        hash.shard(self.shard_count) == self.shard
    }
}

/// The result of comparing a key range with the local rows.
#[derive(Debug)]
pub(crate) enum CompareResult {
    Same,
    Differs {
        versions: Vec<KeyVersion>,
        /// The last key that was examined, or `None` if the whole range was.
        resume: Option<Box<[u8]>>,
    },
}

/// An inbound peer connection, passed from the core that accepted it to the core that serves it.
pub(crate) struct ConnectionTransfer {
    pub connection: Detached,
    pub peer: InboundPeer,
}

/// A connection that another core has accepted, and from which nothing has been read.
pub(crate) struct MovedClient {
    pub connection: Detached,
    pub client: IpAddr,
    pub accepted_at: Instant,
    /// True if it has waited to be accepted during a stall of the sender.
    pub has_waited_in_stall: bool,
}

/// The peer that opened an inbound connection, and the state of that connection.
pub(crate) struct InboundPeer {
    pub name: String,
    pub purpose: Purpose,
    /// The partitioner of the caller, if the connection carries an RPC.
    pub partitioner: Partitioner,
    /// `None` if the cluster has no secret.
    pub proofs: Option<Box<LinkProofs>>,
    /// The unsent output, which begins with the `101` response. Later replies are appended.
    pub unsent: SendBuffer,
    /// Received bytes that have not been processed, at first those that followed the upgrade request.
    pub input: Vec<u8>,
}

/// Sends the same message to every other core.
pub(crate) fn broadcast(rt: &Rt, port: &mut Port<Msg>, kind: impl Fn() -> MsgKind) {
    for core in (0..port.cores()).filter(|&core| core != rt.core()) {
        port.send(core, Msg(kind()));
    }
    port.ship();
}

/// What the cores tell each other about the prefixes that have a size limit.
pub(crate) enum SizeMessage {
    /// To core 0: the sizes that have changed in the sender's shards.
    Changed(Vec<(String, SliceSizes)>),
    /// From core 0: the prefixes that are beyond their limits.
    Exceeded(Vec<PrefixUsage>),
}
