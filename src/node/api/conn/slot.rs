//! Pure. One request in the pipeline of a connection, and what it waits for.

use super::ready_response::ReadyResponse;
use crate::base::hash::KeyHash;
use crate::base::time::Instant;
use crate::node::api::auth::scope::Scope;
use crate::node::api::operations::running::{Operation, Running};
use crate::node::api::request::etags::TagLists;
use crate::node::api::request::op::Op;
use crate::node::api::response::encode::ResponseOptions;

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
    /// An operation of several steps. It writes its own response once it is the first slot.
    Running(Box<Running>),
    /// A finished request whose response waits for the slots in front of it.
    Ready(ReadyResponse),
}

impl State {
    pub(in crate::node::api) fn running(operation: Operation) -> State {
        State::Running(Box::new(Running::new(operation)))
    }

    pub(super) fn held(op: &mut Op<'_>) -> State {
        State::Held(Box::new(op.take().into_owned()))
    }

    /// Returns the size of the response data that this slot holds. Small responses count as 0.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        match self {
            State::Ready(response) => response.memory_bytes(),
            State::Running(running) => running.bytes(),
            State::Write(..) | State::Read(_) | State::ReadWithTagLists(_) | State::Admin(_) | State::Held(_) => 0,
        }
    }
}
