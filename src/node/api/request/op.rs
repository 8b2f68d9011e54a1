//! Pure. The operations that requests ask for, as decoding produces them.

use std::borrow::Cow;
use std::time::Duration;

use super::etags::TagLists;
use super::write_options::WriteOptions;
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
use crate::node::shared::backup_files::BackupRequest;
use crate::node::shared::quota::Tenant;
use crate::node::watch::resume_token::ResumeToken;

/// The operation that a request asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Op<'a> {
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
    Batch(Vec<BatchItem<'a>>, ConsistencyLevel),
    Transaction(TransactionRequest<'a>),
    TerraformState(Box<StateRequest>),
    Scan {
        from: Option<Cow<'a, [u8]>>,
        to: Option<Cow<'a, [u8]>>,
        rows_max: Option<u64>,
        level: ConsistencyLevel,
        row_format: RowFormat,
        /// True to return the rows in descending key order.
        reverse: bool,
        delimiter: Option<Box<Delimiter>>,
        tenant: Tenant,
    },
    /// A multi-get. The keys are sorted in byte order, without duplicates.
    MultiGet {
        keys: Vec<Vec<u8>>,
        level: ConsistencyLevel,
        row_format: RowFormat,
    },
    Past(Box<PastRequest>),
    /// A watch stream or a long poll.
    Watch(Box<WatchRequest>),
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
        requested_headers: Cow<'a, [u8]>,
    },
}

/// A decoded read of the past.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PastRequest {
    /// The same read of the present: a `Get`, a `MultiGet` or a `Scan`.
    pub read: Op<'static>,
    pub time: ReadTime,
    /// Set if the request lists the changes of the key up to that time.
    pub changes: Option<ChangesPage>,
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
}

/// One decoded item of a transaction.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TransactionItem<'a> {
    pub key: Cow<'a, str>,
    /// The content and the effect, as in a [`KeyWrite`]. `None` if the item only reads.
    pub write: Option<(Content<'a>, Effect)>,
    /// The condition and the expiry.
    pub options: WriteOptions,
}

impl TransactionRequest<'_> {
    pub(crate) fn writes(&self) -> bool {
        self.items.iter().any(|item| item.write.is_some())
    }

    fn into_owned(self) -> TransactionRequest<'static> {
        let items = self.items.into_iter().map(|item| TransactionItem {
            key: item.key.into_owned().into(),
            write: item.write.map(|(content, effect)| (content.into_owned(), effect)),
            options: item.options,
        });
        TransactionRequest { items: items.collect(), level: self.level }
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
    pub keys_max: u64,
    pub tenant: Tenant,
    /// The consistency level of the deletions. At least a majority lists the keys, of the zone with `local_quorum`.
    pub level: ConsistencyLevel,
}

/// A decoded request for a watch stream or a long poll.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WatchRequest {
    pub keys: WatchedKeys,
    /// The resume token. `None` means that only changes from now on are sent.
    pub after: Option<ResumeToken>,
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
        Op::Write(KeyWrite { key, content, effect, options })
    }

    /// Turns a read into one of the past, if it has a time.
    pub(super) fn at(self, time: Option<ReadTime>) -> Op<'a> {
        match time {
            Some(time) => Op::Past(Box::new(PastRequest { read: self.into_owned(), time, changes: None })),
            None => self,
        }
    }

    /// Moves the operation out, and leaves a placeholder. Operations are large, so they are passed by reference until
    /// something has to keep one.
    pub(crate) fn take(&mut self) -> Op<'a> {
        std::mem::replace(self, Op::Health)
    }

    /// Returns a copy that does not borrow from the request's bytes, for an operation that has to wait.
    #[rustfmt::skip] // Keeps each variant on one or two lines.
    pub(crate) fn into_owned(self) -> Op<'static> {
        let own = |bytes: Cow<'_, [u8]>| Cow::Owned(bytes.into_owned());
        match self {
            Op::Get { key, level, after, tags } => Op::Get { key: own(key), level, after, tags },
            Op::Write(KeyWrite { key, content, effect, options }) => {
                Op::Write(KeyWrite { key: own(key), content: content.into_owned(), effect, options })
            }
            Op::Batch(items, level) => Op::Batch(
                items.into_iter().map(BatchItem::into_owned).collect(),
                level,
            ),
            Op::Scan { from, to, rows_max, level, row_format, reverse, delimiter, tenant } => {
                Op::Scan { from: from.map(own), to: to.map(own), rows_max, level, row_format, reverse, delimiter, tenant }
            }
            Op::Transaction(request) => Op::Transaction(request.into_owned()),
            Op::TerraformState(request) => Op::TerraformState(request),
            Op::DeletePrefix(request) => Op::DeletePrefix(request),
            Op::MultiGet { keys, level, row_format } => Op::MultiGet { keys, level, row_format },
            Op::Past(request) => Op::Past(request),
            Op::Watch(watch) => Op::Watch(watch),
            Op::Backup(request) => Op::Backup(request),
            Op::Compaction { starts } => Op::Compaction { starts },
            Op::Repair { starts } => Op::Repair { starts },
            Op::OpenApi => Op::OpenApi,
            Op::Collection(prefix) => Op::Collection(prefix),
            Op::Page(file) => Op::Page(file),
            Op::Peer => Op::Peer,
            Op::Metrics { prometheus, scope } => Op::Metrics { prometheus, scope },
            Op::Cluster => Op::Cluster,
            Op::Top { of_cluster } => Op::Top { of_cluster },
            Op::Reconfigure(request) => Op::Reconfigure(request),
            Op::Health => Op::Health,
            Op::Ready => Op::Ready,
            Op::Root { endpoints } => Op::Root { endpoints },
            Op::Options { allow, requested_headers } => {
                Op::Options { allow, requested_headers: own(requested_headers) }
            }
        }
    }

    /// Returns true if the operation reads or writes keys.
    pub(crate) fn accesses_keys(&self) -> bool {
        self.startup_level().is_some()
    }

    /// Returns the consistency level for which a starting node must have reached enough peers, or `None` if the
    /// operation neither reads nor writes keys.
    pub(crate) fn startup_level(&self) -> Option<ConsistencyLevel> {
        Some(match self {
            Op::Get { level, .. } | Op::Scan { level, .. } | Op::MultiGet { level, .. } | Op::Batch(_, level) => *level,
            Op::DeletePrefix(request) if request.level == ConsistencyLevel::All => request.level,
            Op::Transaction(request) if request.level != ConsistencyLevel::Default => request.level,
            Op::Past(request) if request.read.startup_level() == Some(ConsistencyLevel::All) => ConsistencyLevel::All,
            Op::DeletePrefix(_) | Op::Transaction(_) | Op::TerraformState(_) | Op::Past(_) => ConsistencyLevel::Quorum,
            Op::Write(write) => match write.options.level {
                ConsistencyLevel::Default if write.options.condition.is_some() => ConsistencyLevel::Quorum,
                level => level,
            },
            Op::Watch(_) => ConsistencyLevel::Default,
            Op::Backup(_)
            | Op::Compaction { .. }
            | Op::Repair { .. }
            | Op::OpenApi
            | Op::Collection(_)
            | Op::Page(_)
            | Op::Peer
            | Op::Metrics { .. }
            | Op::Cluster
            | Op::Top { .. }
            | Op::Reconfigure(_)
            | Op::Health
            | Op::Ready
            | Op::Root { .. }
            | Op::Options { .. } => return None,
        })
    }

    /// Returns true if the response may be sent in chunks.
    pub(crate) fn is_streamed(&self) -> bool {
        match self {
            Op::Scan { .. } | Op::Backup(_) | Op::Watch(_) => true,
            Op::Past(request) => matches!(request.read, Op::Scan { .. }),
            Op::Get { .. }
            | Op::Write(_)
            | Op::DeletePrefix(_)
            | Op::Batch(..)
            | Op::Transaction(_)
            | Op::TerraformState(_)
            | Op::MultiGet { .. }
            | Op::Compaction { .. }
            | Op::Repair { .. }
            | Op::OpenApi
            | Op::Collection(_)
            | Op::Page(_)
            | Op::Peer
            | Op::Metrics { .. }
            | Op::Cluster
            | Op::Top { .. }
            | Op::Reconfigure(_)
            | Op::Health
            | Op::Ready
            | Op::Root { .. }
            | Op::Options { .. } => false,
        }
    }

    /// Returns how the operation accesses stored data.
    pub(crate) fn access(&self) -> Access {
        match self {
            Op::Get { .. } | Op::Compaction { .. } | Op::Repair { .. } | Op::Metrics { .. } => Access::Read,
            Op::Scan { .. } | Op::MultiGet { .. } | Op::Past(_) | Op::Watch(_) | Op::Backup(_) => Access::Scan,
            // Like a scan, these wait for all earlier requests.
            Op::DeletePrefix(_) | Op::Transaction(_) | Op::TerraformState(_) => Access::Scan,
            Op::Write(_) | Op::Batch(..) => Access::Write,
            Op::Health
            | Op::Cluster
            | Op::Top { .. }
            | Op::Reconfigure(_)
            | Op::Ready
            | Op::OpenApi
            | Op::Collection(_)
            | Op::Page(_)
            | Op::Peer
            | Op::Root { .. }
            | Op::Options { .. } => Access::None,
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
