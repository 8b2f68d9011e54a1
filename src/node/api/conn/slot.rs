//! Pure. One request in the pipeline of a connection, and what it waits for.

use super::ready_response::ReadyResponse;
use crate::base::hash::KeyHash;
use crate::base::time::Instant;
use crate::node::api::auth::scope::Scope;
use crate::node::api::endpoints::backup::BackupResponse;
use crate::node::api::endpoints::mget::MultiGet;
use crate::node::api::endpoints::past::PastRead;
use crate::node::api::endpoints::prefix_delete::PrefixDeletion;
use crate::node::api::endpoints::scan::ScanResponse;
use crate::node::api::endpoints::shrink::ShrinkingWrite;
use crate::node::api::endpoints::tfstate::StateChange;
use crate::node::api::endpoints::transaction::PendingTransaction;
use crate::node::api::endpoints::watch::WatchResponse;
use crate::node::api::request::etags::TagLists;
use crate::node::api::request::op::Op;
use crate::node::api::response::encode::ResponseOptions;
use crate::node::messages::outcome::Outcome;

/// One request in the pipeline. It is moved for every request that waits, so its large states are boxed.
pub(crate) struct Slot {
    pub options: ResponseOptions,
    pub state: State,
}

/// The keys of a write whose version is assigned only later. The next write to any of these keys waits until this one
/// is answered, because it could otherwise get the lower version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyBarrier {
    /// One key, identified by its token.
    Key(u64),
    /// All keys, for a batch.
    All,
}

impl KeyBarrier {
    pub(crate) fn on(key: &[u8]) -> KeyBarrier {
        KeyBarrier::Key(KeyHash::of(key).fingerprint())
    }
}

/// The state of a request in the pipeline.
pub(crate) enum State {
    /// A write in progress, with the start time of the loop iteration in which it began.
    Write(Instant, Option<KeyBarrier>),
    /// A read in progress, with its start time if its latency is sampled.
    Read(Option<Instant>),
    /// A read in progress whose conditional headers list several versions, or include `If-Range`.
    ReadWithTagLists(Box<TagLists>),
    /// A request for the status of the node or the cluster, or for a membership change. It counts as a read, so that a
    /// later write does not show in its response. With a scope, the status leaves out what concerns other tokens.
    Admin(Option<Box<Scope>>),
    /// A request that has not started: a read behind writes, a write behind reads, a read beyond `READS_WAITING_MAX`,
    /// or a request to a node that has not reached its peers yet. It is always the last slot.
    Held(Box<Op<'static>>),
    /// A scan. It sends its response in pieces once it is the first slot.
    Scan(ScanResponse),
    /// A read of the past. It writes its response once it is the first slot.
    Past(Box<PastRead>),
    /// The deletion of a prefix. It runs once it is the first slot, and counts as both a read and a write.
    PrefixDeletion(Box<PrefixDeletion>),
    /// A transaction. It counts as both a read and a write until its slot is removed, so nothing else runs beside it.
    Transaction(Box<PendingTransaction>),
    /// A change of a Terraform state or its lock, which is a series of transactions.
    Terraform(Box<StateChange>),
    /// A write that must first read its key, because its prefix is beyond its size limit.
    Shrinking(Box<ShrinkingWrite>),
    /// A backup request. It sends its response in pieces once it is the first slot.
    Backup(Box<BackupResponse>),
    /// A watch or a long poll. It sends its response in pieces once it is the first slot.
    Watch(Box<WatchResponse>),
    /// A multi-get. While it has unread keys it is the last slot, because it is pushed again for each wave of reads.
    MultiGet(Box<MultiGet>),
    /// A finished request whose response waits for the slots in front of it.
    Ready(ReadyResponse),
}

impl State {
    pub(super) fn held(op: &mut Op<'_>) -> State {
        State::Held(Box::new(op.take().into_owned()))
    }

    /// Returns the size of the response data that this slot holds. Small responses count as 0.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        match self {
            State::Ready(response) => response.memory_bytes(),
            State::MultiGet(mget) => mget.memory_bytes(),
            State::Transaction(transaction) => transaction.outcome.as_ref().map_or(0, Outcome::value_bytes),
            State::Write(..)
            | State::Read(_)
            | State::ReadWithTagLists(_)
            | State::Admin(_)
            | State::Held(_)
            | State::Scan(_)
            | State::Past(_)
            | State::PrefixDeletion(_)
            | State::Backup(_)
            | State::Watch(_)
            | State::Terraform(_)
            | State::Shrinking(_) => 0,
        }
    }

    /// Returns true if the request has its response, or writes it on its own once it is the first slot.
    pub(super) fn may_have_output(&self) -> bool {
        matches!(
            self,
            State::Ready(_)
                | State::Scan(_)
                | State::Past(_)
                | State::PrefixDeletion(_)
                | State::MultiGet(_)
                | State::Backup(_)
                | State::Watch(_)
                | State::Transaction(_)
                | State::Terraform(_)
                | State::Shrinking(_)
        )
    }

    /// Returns true if the request counts as an unanswered read until its slot is removed.
    pub(super) fn is_read_until_removed(&self) -> bool {
        matches!(self, State::Scan(_) | State::Past(_) | State::Backup(_) | State::MultiGet(_) | State::Watch(_))
            || self.is_exclusive()
    }

    /// Returns true if the request counts as both a read and a write until its slot is removed.
    pub(super) fn is_exclusive(&self) -> bool {
        matches!(self, State::PrefixDeletion(_) | State::Transaction(_) | State::Terraform(_) | State::Shrinking(_))
    }
}
