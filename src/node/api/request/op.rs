//! Pure. The operations that requests ask for, as decoding produces them.

use std::borrow::Cow;
use std::num::NonZeroU64;
use std::time::Duration;

use super::etags::TagLists;
use super::key_list::KeyList;
use super::write_options::{IdempotencyKey, WriteOptions};
use crate::base::changefeed::WatchedKeys;
use crate::base::condition::proposal::Effect;
use crate::base::consistency::ConsistencyLevel;
use crate::base::history::read_time::ReadTime;
use crate::base::version::Version;
use crate::cluster::change;
use crate::node::api::auth::scope::Scope;
use crate::node::api::response::row_format::RowFormat;
use crate::node::api::ui;
use crate::node::coordinator::batch::{BatchItem, Content};
use crate::node::coordinator::scan::merge::listing::Delimiter;
use crate::node::messages::backup::BackupRequest;
use crate::node::shared::quota::Tenant;
use crate::node::watch::resume_token::WatchStart;

/// The operation that a request asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Op<'a> {
    Data(DataOp<'a>),
    Node(NodeOp),
}

/// An operation that reads or writes keys. Scopes, prefix rules, size limits and rates match it without a wildcard, so
/// a new one does not compile until each has a rule for it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DataOp<'a> {
    Get {
        key: Cow<'a, [u8]>,
        level: ConsistencyLevel,
        /// The minimum version that the read must return (`X-KV-After`).
        after: Version,
        /// The versions in the conditional headers, if a header lists several or is `If-Range`.
        tags: Option<Box<TagLists>>,
    },
    Write(KeyWrite<'a>),
    DeletePrefix(Box<PrefixDeleteRequest>),
    /// The last field is the value of `X-KV-Until`.
    Batch(Vec<BatchItem<'a>>, ConsistencyLevel, Option<NonZeroU64>),
    Transaction(TransactionRequest<'a>),
    TerraformState(Box<StateRequest>),
    Scan(ScanRequest),
    MultiGet {
        keys: KeyList,
        level: ConsistencyLevel,
        row_format: RowFormat,
    },
    Past(Box<PastRequest>),
    /// A watch stream or a long poll.
    Watch(Box<WatchRequest>),
}

/// An operation that describes or administers the node or its cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NodeOp {
    Backup(Box<BackupRequest>),
    /// The status of this node's manual compaction, after starting one if `starts` is true.
    Compaction {
        starts: bool,
    },
    /// The status of this node's anti-entropy, after starting a full pass if `starts` is true.
    Repair {
        starts: bool,
    },
    /// The OpenAPI description of the API.
    OpenApi,
    /// `PROPFIND`: the description of a prefix as a WebDAV collection.
    Collection(Box<[u8]>),
    /// A file of the status page.
    Page(&'static ui::File),
    /// A peer's request to upgrade the connection to a link.
    Peer,
    Metrics {
        /// True for the Prometheus text format, and false for JSON.
        prometheus: bool,
        /// The prefixes of the token, if it has any.
        scope: Option<Box<Scope>>,
    },
    /// The list of members, with the status of each.
    Cluster,
    /// The settings in force on this node.
    Config,
    /// The busiest keys and clients of this node, or of all members.
    Top {
        of_cluster: bool,
    },
    /// A membership change. `None` cancels the change in progress.
    Reconfigure(Option<Box<change::ChangeRequest>>),
    Health,
    Ready,
    /// `GET /`: the node's state in one word. If `endpoints` is true, the list of endpoints follows.
    Root {
        endpoints: bool,
    },
    /// `OPTIONS`: the allowed methods, and for a CORS preflight the header fields that the page wants to send.
    Options {
        allow: &'static str,
        requested_headers: Box<[u8]>,
    },
}

/// A decoded scan. Both bounds are inclusive.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ScanRequest {
    pub from: Option<Box<[u8]>>,
    pub to: Option<Box<[u8]>>,
    pub rows_max: Option<u64>,
    pub level: ConsistencyLevel,
    pub row_format: RowFormat,
    /// True to return the rows in descending key order.
    pub reverse: bool,
    pub delimiter: Option<Box<Delimiter>>,
    pub tenant: Tenant,
}

/// A decoded read of the past.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PastRequest {
    /// The same read of the present: a `Get`, a `MultiGet` or a `Scan`.
    pub read: DataOp<'static>,
    pub time: ReadTime,
    /// Set if the request lists the changes of the key up to that time.
    pub changes: Option<ChangesPage>,
    /// True if a scan reads every replica that can answer.
    pub is_thorough: bool,
    pub tenant: Tenant,
}

/// The options of a page of `/history`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChangesPage {
    pub entries_max: usize,
    pub row_format: RowFormat,
}

/// A decoded write of one key: a put, a deletion, or an operation that derives the new row from the current one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeyWrite<'a> {
    pub key: Cow<'a, [u8]>,
    /// The value that the request has sent, which is empty if `effect` needs none.
    pub content: Content<'a>,
    pub effect: Effect,
    /// The options, which have a condition unless `effect` is `Replace`.
    pub options: WriteOptions,
}

/// A decoded transaction. It has at least one item, and no key twice.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TransactionRequest<'a> {
    pub items: Vec<TransactionItem<'a>>,
    pub level: ConsistencyLevel,
    pub tenant: Tenant,
    pub idempotency_key: Option<Box<IdempotencyKey>>,
    /// The value of `X-KV-Until`.
    pub until_ms: Option<NonZeroU64>,
}

/// One decoded item of a transaction.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TransactionItem<'a> {
    pub key: Cow<'a, str>,
    /// The content and the effect, as in a [`KeyWrite`]. `None` if the item only reads.
    pub write: Option<(Content<'a>, Effect)>,
    /// The condition and the expiry.
    pub options: WriteOptions,
    /// The value that the key must have.
    pub if_value: Option<Cow<'a, str>>,
}

impl TransactionRequest<'_> {
    pub(crate) fn writes(&self) -> bool {
        self.items.iter().any(|item| item.write.is_some())
    }

    fn into_owned(self) -> TransactionRequest<'static> {
        let TransactionRequest { items, level, tenant, idempotency_key, until_ms } = self;
        let items = items.into_iter().map(|item| TransactionItem {
            key: item.key.into_owned().into(),
            write: item.write.map(|(content, effect)| (content.into_owned(), effect)),
            options: item.options,
            if_value: item.if_value.map(|value| value.into_owned().into()),
        });
        TransactionRequest { items: items.collect(), level, tenant, idempotency_key, until_ms }
    }
}

/// A decoded request to change a Terraform state or its lock.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StateRequest {
    pub key: String,
    /// The locks that concern the request. The first is the one that it would take.
    pub locks: Vec<StateLock>,
    /// The id of the lock that the client holds or wants.
    pub id: Option<Vec<u8>>,
    pub action: StateAction,
    pub tenant: Tenant,
}

/// A key that may hold the lock of a Terraform state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StateLock {
    pub key: String,
    /// If a state has this key, the lock protects another state than that of the request.
    pub unless_state: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StateAction {
    /// Stores or deletes the state.
    Write(Content<'static>),
    /// Takes the lock, with this description of its holder.
    Lock(Content<'static>),
    /// Releases the client's lock or, without an id, anybody's. `who` is the user that the client names, if any.
    Unlock { who: String },
    /// Deletes the state if there is one, and otherwise releases anybody's lock.
    DeleteOrUnlock,
}

/// A decoded request to delete the keys with a prefix.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PrefixDeleteRequest {
    /// The prefix, which is not empty.
    pub prefix: Vec<u8>,
    /// The lowest key to delete, which is not below `prefix`.
    pub from: Vec<u8>,
    /// The highest key to delete, if the client has named one.
    pub end: Option<Vec<u8>>,
    pub keys_max: u64,
    pub tenant: Tenant,
    /// The consistency level of the deletions. At least a majority lists the keys, of the zone with `local_quorum`.
    pub level: ConsistencyLevel,
}

impl PrefixDeleteRequest {
    /// Returns the inclusive upper bound of the keys to delete.
    pub(crate) fn upper_bound(&self) -> Vec<u8> {
        // Keys are UTF-8, in which the byte 0xff never occurs.
        let above_prefix = [&self.prefix, &b"\xff"[..]].concat();
        match &self.end {
            Some(end) if *end < above_prefix => end.clone(),
            _ => above_prefix,
        }
    }
}

/// A decoded request for a watch stream or a long poll.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WatchRequest {
    pub keys: WatchedKeys,
    /// `None` for a long poll.
    pub start: Option<WatchStart>,
    /// How long the stream waits for a quorum before it ends.
    pub failover: Duration,
    /// The longest time between two lines.
    pub heartbeat: Duration,
    pub mode: WatchMode,
    /// The request's `Authorization` field. It is checked again whenever something is sent, because the token may have
    /// been revoked.
    pub authorization: Option<Box<[u8]>>,
}

/// How the changes of a watch are delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchMode {
    /// A stream of NDJSON lines.
    Lines,
    /// A stream of server-sent events.
    Events,
    /// A long poll, which has a single response.
    LongPoll(LongPoll),
}

/// The parameters of a long poll: how long to wait, and the consistency level and minimum version of its read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LongPoll {
    pub wait: Duration,
    pub level: ConsistencyLevel,
    pub after: Version,
}

impl<'a> Op<'a> {
    /// Returns a put or a deletion.
    #[inline]
    pub(crate) fn write(key: Cow<'a, [u8]>, content: Content<'a>, options: WriteOptions) -> Op<'a> {
        let effect = options.put_effect();
        Op::Data(DataOp::Write(KeyWrite { key, content, effect, options }))
    }

    /// True for a get that owns no memory.
    #[inline]
    pub(crate) fn is_borrowed_get(&self) -> bool {
        matches!(self, Op::Data(DataOp::Get { key: Cow::Borrowed(_), level: _, after: _, tags: None }))
    }

    /// Moves the operation out, and leaves a placeholder. Operations are large, so they are passed by reference until
    /// something has to keep one.
    pub(crate) fn take(&mut self) -> Op<'a> {
        std::mem::replace(self, Op::Node(NodeOp::Health))
    }

    /// Returns a copy that does not borrow from the request's bytes, for an operation that has to wait.
    pub(crate) fn into_owned(self) -> Op<'static> {
        match self {
            Op::Data(op) => Op::Data(op.into_owned()),
            Op::Node(op) => Op::Node(op),
        }
    }

    /// Returns true if the response may be sent in chunks.
    pub(crate) fn is_streamed(&self) -> bool {
        match self {
            Op::Data(DataOp::Past(request)) => matches!(request.read, DataOp::Scan(_)),
            Op::Data(op) => matches!(op, DataOp::Scan(_) | DataOp::Watch(_)),
            Op::Node(op) => matches!(op, NodeOp::Backup(_)),
        }
    }

    /// Returns how the operation accesses stored data.
    pub(crate) fn access(&self) -> Access {
        match self {
            Op::Data(DataOp::Get { .. }) => Access::Read,
            Op::Data(DataOp::Write(_) | DataOp::Batch(..)) => Access::Write,
            // Like a scan, any other operation on keys waits for all earlier requests.
            Op::Data(_) | Op::Node(NodeOp::Backup(_)) => Access::Scan,
            Op::Node(NodeOp::Compaction { .. } | NodeOp::Repair { .. } | NodeOp::Metrics { .. }) => Access::Read,
            Op::Node(_) => Access::None,
        }
    }
}

impl DataOp<'_> {
    pub(super) fn into_owned(self) -> DataOp<'static> {
        let own = |bytes: Cow<'_, [u8]>| Cow::Owned(bytes.into_owned());
        match self {
            Self::Get { key, level, after, tags } => DataOp::Get { key: own(key), level, after, tags },
            Self::Write(KeyWrite { key, content, effect, options }) => {
                DataOp::Write(KeyWrite { key: own(key), content: content.into_owned(), effect, options })
            }
            Self::Batch(items, level, until_ms) => {
                DataOp::Batch(items.into_iter().map(BatchItem::into_owned).collect(), level, until_ms)
            }
            Self::Scan(request) => DataOp::Scan(request),
            Self::Transaction(request) => DataOp::Transaction(request.into_owned()),
            Self::TerraformState(request) => DataOp::TerraformState(request),
            Self::DeletePrefix(request) => DataOp::DeletePrefix(request),
            Self::MultiGet { keys, level, row_format } => DataOp::MultiGet { keys, level, row_format },
            Self::Past(request) => DataOp::Past(request),
            Self::Watch(watch) => DataOp::Watch(watch),
        }
    }

    /// Returns the consistency level for which a starting node must have reached enough peers.
    pub(crate) fn startup_level(&self) -> ConsistencyLevel {
        // Up to two replicas never exceed a majority. Whether more do depends on N, so all are awaited.
        let at_least_quorum = |level| match level {
            ConsistencyLevel::All | ConsistencyLevel::Exactly(3..) => ConsistencyLevel::All,
            _ => ConsistencyLevel::Quorum,
        };
        match self {
            Self::Get { level, .. }
            | Self::Scan(ScanRequest { level, .. })
            | Self::MultiGet { level, .. }
            | Self::Batch(_, level, _) => *level,
            Self::DeletePrefix(request) => at_least_quorum(request.level),
            Self::Transaction(request) if request.level != ConsistencyLevel::Default => request.level,
            Self::Past(request) => at_least_quorum(request.read.startup_level()),
            Self::Transaction(_) | Self::TerraformState(_) => ConsistencyLevel::Quorum,
            Self::Write(write) => match write.options.level {
                ConsistencyLevel::Default if write.options.condition.is_some() => ConsistencyLevel::Quorum,
                level => level,
            },
            Self::Watch(_) => ConsistencyLevel::Default,
        }
    }

    pub(crate) fn has_idempotency_key(&self) -> bool {
        match self {
            Self::Write(write) => write.options.idempotency_key.is_some(),
            Self::Transaction(request) => request.idempotency_key.is_some(),
            _ => false,
        }
    }

    /// Returns true if the operation may change a key.
    pub(crate) fn writes(&self) -> bool {
        match self {
            Self::Write(_) | Self::Batch(..) | Self::DeletePrefix(_) | Self::TerraformState(_) => true,
            Self::Transaction(request) => request.writes(),
            Self::Get { .. } | Self::Scan(_) | Self::MultiGet { .. } | Self::Past(_) | Self::Watch(_) => false,
        }
    }
}

/// The kind of access to stored data. It determines which requests of one connection must not overtake each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Scan,
    Write,
    None,
}
