//! The write of one key, and the batch.

use std::num::NonZeroU64;

use super::keyed;
use super::running::Operation;
use super::shrink::ShrinkingWrite;
use super::transaction::PendingTransaction;
use super::{count_conditional_write, count_write};
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Command, ConditionalWrite, Needed, Proposal};
use crate::base::consistency::ConsistencyLevel;
use crate::base::record::{Entry, OwnedEntry, Row};
use crate::base::version::Version;
use crate::node::api::conn::context::Context;
use crate::node::api::conn::ready_response::ReadyResponse;
use crate::node::api::conn::slot::{KeyBarrier, State};
use crate::node::api::prefix_rules::size_check::{limit_of, limit_on_write, may_shrink};
use crate::node::api::request::bad_body::BodyError;
use crate::node::api::request::op::KeyWrite;
use crate::node::api::request::write_options::check_expiry;
use crate::node::api::response::error::ApiError;
use crate::node::coordinator::batch::BatchItem;
use crate::node::messages::address::{CoordinatorTicket, RequestId};
use crate::node::messages::mesh::CasRequest;
use crate::node::messages::outcome::Outcome;
use crate::node::shared::counters::{Metric, WriteKind};

/// Starts the write of one key.
#[inline(always)] // Saves a copy of the state.
pub(in crate::node::api) fn start(
    context: &mut Context<'_>,
    request_id: RequestId,
    request: &mut KeyWrite<'_>,
) -> Result<State, ApiError> {
    let encoder = context.encoder;
    let admission = context.core.admission();
    let options = &request.options;
    check_expiry(options.expiry, encoder.now_ms).map_err(ApiError::BadParameter)?;
    if let Some(condition) = options.condition {
        return start_conditional(context, request_id, request, condition);
    }
    check_in_time(options.until_ms, encoder.now_ms)?;
    let needed = admission.write_quorum(options.level)?;
    let written = count_write(&encoder.counters, &request.content);
    let key = &request.key[..];
    let version = Version::ZERO;
    let state = request.content.state();
    // Only a value with an expiry is copied, in order to put the row metadata in front of it.
    let expiring = options.expiry.map(|_| options.entry(state, request.effect, encoder.now_ms));
    let entry = expiring.as_ref().map_or(Entry { version, state }, OwnedEntry::as_entry);
    let started = context.coordinator.write_key(context.core, Row { key, entry }, needed, written, request_id);
    started.inspect_err(|_| encoder.counters.count(Metric::WritesFailed))?;
    let is_version_deferred = context.core.replicas().is_version_deferred(needed);
    let barrier = is_version_deferred.then(|| KeyBarrier::on(key));
    Ok(State::Write(context.now, barrier))
}

#[inline]
fn check_in_time(until_ms: Option<NonZeroU64>, now_ms: u64) -> Result<(), ApiError> {
    if until_ms.is_some_and(|until_ms| until_ms.get() < now_ms) { Err(ApiError::TooLate) } else { Ok(()) }
}

/// Starts a write with a condition, or with an `Idempotency-Key`.
fn start_conditional(
    context: &mut Context<'_>,
    request_id: RequestId,
    request: &mut KeyWrite<'_>,
    condition: Condition,
) -> Result<State, ApiError> {
    let Some(idempotency_key) = &request.options.idempotency_key else {
        check_in_time(request.options.until_ms, context.encoder.now_ms)?;
        return propose(context, request_id, request, condition);
    };
    let limit = limit_on_write(&context.admin.sizes.exceeded, &request.key, &request.content, request.effect).cloned();
    if request.options.has_row_hash() && !keyed::has_receipts(context) {
        return match limit.filter(|_| !may_shrink(request)) {
            Some(limit) => Err(ApiError::QuotaExceeded(Box::new(limit))),
            None => propose(context, request_id, request, condition),
        };
    }
    let write = PendingTransaction::start_write(context, request_id, request, idempotency_key, limit)?;
    Ok(State::running(Operation::Transaction(write)))
}

/// Starts a write that the proposer of its key decides.
fn propose(
    context: &mut Context<'_>,
    request_id: RequestId,
    request: &mut KeyWrite<'_>,
    condition: Condition,
) -> Result<State, ApiError> {
    let encoder = context.encoder;
    let key = &request.key[..];
    let options = &mut request.options;
    let write = ConditionalWrite {
        condition,
        if_present: options.if_present,
        effect: request.effect,
        wants_expiry: request.effect.increment().is_some(),
        change: options.entry(request.content.state(), request.effect, encoder.now_ms),
    };
    let needed = Needed::AtLeast(context.core.admission().cas_quorum(options.level)?);
    let proposal = Proposal { command: Command::Write(write), needed };
    if let Some(limit) = limit_of(&context.admin.sizes.exceeded, key).filter(|_| may_shrink(request)).cloned() {
        let write = ShrinkingWrite::start(context, request_id, key, proposal, limit)?;
        return Ok(State::running(Operation::Shrinking(write)));
    }
    let written = count_conditional_write(&encoder.counters, request);
    let client = CoordinatorTicket::WritingClient { request_id, written }.into();
    let any_of = std::mem::take(&mut request.options.any_of);
    context.coordinator.start_cas_any_of(context.core, client, CasRequest::new(key.into(), proposal), any_of);
    Ok(State::Write(context.now, Some(KeyBarrier::on(key))))
}

/// Starts a batch of writes.
pub(super) fn batch(
    context: &mut Context<'_>,
    request_id: RequestId,
    items: &[BatchItem<'_>],
    level: ConsistencyLevel,
    until_ms: Option<NonZeroU64>,
) -> Result<State, ApiError> {
    check_in_time(until_ms, context.encoder.now_ms)?;
    let needed = context.core.admission().write_quorum(level)?;
    for (at, item) in items.iter().enumerate() {
        check_expiry(item.expiry, context.encoder.now_ms)
            .map_err(|rule| BodyError::new(format!("items[{at}]: {rule}")))?;
    }
    for item in items {
        context.core.replicas().check_zone_has(item.key.as_bytes(), needed)?;
    }
    context.encoder.counters.count(Metric::Batches);
    context.encoder.counters.add(Metric::BatchKeys, items.len() as u64);
    if items.is_empty() {
        // The key browser sends this to learn the right of its token. Nothing is written, so there is no latency.
        return Ok(State::Ready(ReadyResponse::Outcome(Outcome::Written(WriteKind::Batch, None))));
    }
    context.coordinator.write_batch(context.core, items, needed, until_ms, request_id);
    Ok(State::Write(context.now, context.core.replicas().is_version_deferred(needed).then_some(KeyBarrier::All)))
}
