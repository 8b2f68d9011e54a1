//! What each request does, from its decoded [`Op`] to its response.
//!
//! A connection calls [`get::start`] and [`write::start`] for one key, and [`start`] for everything else. It keeps the
//! returned [`State`] in its pipeline until the response is written.
//!
//! A new operation is a variant of `DataOp` or `NodeOp`, and an arm in [`start`] or [`node::start`]. If one outcome
//! makes its response, it is only a function that returns the state that waits for it, like [`write::batch`]. If it has
//! several steps, it is a file here with `start` and `advance`, and a variant of [`Operation`].

pub(super) mod backup;
pub(super) mod call;
pub(super) mod get;
mod keyed;
mod mget;
mod node;
mod past;
mod prefix_delete;
pub(super) mod running;
mod scan;
mod shrink;
mod tfstate;
mod transaction;
mod watch;
pub(super) mod write;

use self::call::Call;
use self::mget::MultiGet;
use self::past::PastRead;
use self::prefix_delete::PrefixDeletion;
use self::running::Operation;
use self::scan::ScanResponse;
use self::tfstate::StateChange;
use self::transaction::PendingTransaction;
use self::watch::WatchResponse;
use super::conn::context::Context;
use super::conn::read_hold::ReadHold;
use super::conn::ready_response::ReadyResponse;
use super::conn::slot::State;
use super::request::op::{DataOp, KeyWrite, Op};
use super::response::buffer::ResponseBuffer;
use super::response::error::ApiError;
use crate::node::coordinator::batch::Content;
use crate::node::shared::counters::{Counters, Metric, WriteKind};
use crate::node::shared::failure::Failure;

/// Starts an operation. Returns the state of its slot, or `None` if its response is in the out buffer already.
pub(super) fn start(
    context: &mut Context<'_>,
    call: Call,
    read_hold: &mut ReadHold,
    op: Op<'_>,
) -> Result<Option<State>, ApiError> {
    let op = match op {
        Op::Data(op) => op,
        Op::Node(op) => return node::start(context, call, op),
    };
    let operation = match op {
        DataOp::Get { .. } | DataOp::Write(_) => unreachable!("the connection starts it without moving it"),
        DataOp::Batch(items, level, until_ms) => {
            return write::batch(context, call.id, &items, level, until_ms).map(Some);
        }
        DataOp::Scan(_) | DataOp::MultiGet { .. } | DataOp::Past(_) | DataOp::DeletePrefix(_)
            if context.is_memory_full =>
        {
            return Err(Failure::Busy.into());
        }
        DataOp::Scan(request) => Operation::Scan(ScanResponse::of_present(context, call.id.token, request)?),
        DataOp::MultiGet { keys, level, row_format } => {
            Operation::MultiGet(MultiGet::start(context, call, read_hold, keys, level, row_format)?)
        }
        DataOp::Past(request) => Operation::Past(PastRead::start(context, call.id, request)?),
        DataOp::DeletePrefix(request) => Operation::PrefixDeletion(PrefixDeletion::start(context, *request)?),
        DataOp::Transaction(request) => {
            Operation::Transaction(PendingTransaction::start(context, call.id, request, call.options.json)?)
        }
        DataOp::TerraformState(request) => Operation::Terraform(StateChange::start(context, call.id, *request)?),
        DataOp::Watch(request) => Operation::Watch(WatchResponse::start(context, call.id, *request)?),
    };
    Ok(Some(State::running(operation)))
}

/// Encodes a response that is known at once. That of the first request goes to the out buffer, and any other into the
/// returned state.
pub(super) fn respond(
    context: &mut Context<'_>,
    is_first: bool,
    encode: impl FnOnce(&mut ResponseBuffer),
) -> Option<State> {
    if is_first {
        encode(context.out);
        return None;
    }
    let mut encoded = ResponseBuffer::new(context.spare_buffers.take());
    encode(&mut encoded);
    Some(State::Ready(ReadyResponse::Encoded(encoded)))
}

/// Counts a conditional write of one key in the metrics, and returns its kind.
fn count_conditional_write(counters: &Counters, request: &KeyWrite<'_>) -> WriteKind {
    if request.effect.increment().is_some() {
        counters.count(Metric::Increments);
    }
    count_write(counters, &request.content)
}

/// Counts a write of one key in the metrics, and returns its kind.
#[inline]
fn count_write(counters: &Counters, content: &Content<'_>) -> WriteKind {
    let (written, metric) = match content {
        Content::Deleted => (WriteKind::Delete, Metric::Deletes),
        Content::Text(_) | Content::Bytes(_) => (WriteKind::Put, Metric::Writes),
    };
    counters.count(metric);
    written
}
