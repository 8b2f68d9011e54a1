//! `/tfstate/KEY`: changes the state of Terraform or OpenTofu, or its lock.
//!
//! A request reads the lock, decides, and writes in a transaction that requires the lock to be unchanged. If it has
//! changed, the request begins again. Repeating any request is harmless, which matters because these programs retry
//! after every server error.

use super::scan::StreamProgress;
use super::transaction::PendingTransaction;
use crate::base::condition::Condition;
use crate::base::condition::proposal::Effect;
use crate::base::condition::transaction::ItemResult;
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::TFSTATE_ATTEMPTS_MAX;
use crate::base::record::State;
use crate::http::server::response::ContentType;
use crate::http::server::status::Status;
use crate::node::api::conn::context::Context;
use crate::node::api::request::op::{StateAction, StateRequest, TransactionItem, TransactionRequest};
use crate::node::api::request::tfstate::lock_id;
use crate::node::api::request::write_options::WriteOptions;
use crate::node::api::response::encode::ResponseOptions;
use crate::node::api::response::error::ApiError;
use crate::node::coordinator::batch::Content;
use crate::node::coordinator::outcome::Outcome;
use crate::node::shared::counters::{Metric, WriteKind};
use crate::node::shared::mailbox::RequestId;
use crate::node::shared::mesh::Failure;

const DONE: Outcome = Outcome::Written(WriteKind::Transaction, None);

/// A change of a state or its lock that is in progress.
pub(crate) struct StateChange {
    request: StateRequest,
    request_id: RequestId,
    attempts: u32,
    /// The read of the lock, or the write that depends on it.
    pub transaction: PendingTransaction,
}

/// What a request does, given the current lock.
enum Decision<'a> {
    Write(Vec<TransactionItem<'a>>),
    AlreadyDone,
    /// Somebody else holds the lock.
    Locked,
    /// The client believes that it holds the lock, but nobody does.
    NotLocked,
}

impl StateChange {
    pub(in crate::node::api) fn start(
        context: &mut Context<'_>,
        request_id: RequestId,
        request: StateRequest,
    ) -> Result<StateChange, ApiError> {
        let transaction = start(context, request_id, vec![item(&request.lock_key, None)])?;
        Ok(StateChange { request, request_id, attempts: 1, transaction })
    }

    /// Starts the next transaction or writes the response, if the current transaction has ended.
    pub(in crate::node::api) fn write_ready(
        &mut self,
        context: &mut Context<'_>,
        options: ResponseOptions,
    ) -> StreamProgress {
        let Some(outcome) = self.transaction.outcome.take() else {
            return StreamProgress::Waiting;
        };
        self.advance(context, options, outcome).unwrap_or_else(|error| {
            context.encoder.error(context.out, options, &error);
            StreamProgress::Done
        })
    }

    fn advance(
        &mut self,
        context: &mut Context<'_>,
        options: ResponseOptions,
        outcome: Outcome,
    ) -> Result<StreamProgress, ApiError> {
        let encoder = context.encoder;
        let mut answer = |outcome| {
            encoder.encode_outcome(context.out, options, &outcome);
            Ok(StreamProgress::Done)
        };
        let items = match outcome {
            Outcome::Transaction(Ok(_)) if self.transaction.writes_since.is_some() => {
                return answer(DONE);
            }
            Outcome::Transaction(Ok(read)) => match decide(&self.request, &read[0]) {
                Decision::Write(items) => items,
                Decision::AlreadyDone => return answer(DONE),
                Decision::NotLocked => return Err(ApiError::NotLocked),
                Decision::Locked => {
                    let holder = read[0].value.as_deref().unwrap_or_default();
                    let frame = options.frame;
                    let date = &encoder.date;
                    let kind = ContentType::Json;
                    encoder.counters.count(Metric::BadRequests);
                    frame.answer(context.out, date, Status::Locked, kind, &[], holder);
                    return Ok(StreamProgress::Done);
                }
            },
            Outcome::Transaction(Err(_)) if self.attempts < TFSTATE_ATTEMPTS_MAX => {
                self.attempts += 1;
                vec![item(&self.request.lock_key, None)]
            }
            Outcome::Transaction(Err(_)) => return answer(Outcome::Failed(Failure::Contended)),
            failed => return answer(failed),
        };
        self.transaction = start(context, self.request_id, items)?;
        Ok(StreamProgress::Waiting)
    }
}

fn start(
    context: &mut Context<'_>,
    request_id: RequestId,
    items: Vec<TransactionItem<'_>>,
) -> Result<PendingTransaction, ApiError> {
    let level = ConsistencyLevel::Quorum;
    PendingTransaction::start(context, request_id, TransactionRequest { items, level })
}

/// Returns an item without a condition that writes `content`, or else reads.
fn item<'a>(key: &'a str, content: Option<&'a Content<'_>>) -> TransactionItem<'a> {
    let borrowed = content.map(|content| match content.state() {
        State::Live { value, .. } => Content::of(value),
        State::Deleted => Content::Deleted,
    });
    TransactionItem {
        key: key.into(),
        write: borrowed.map(|content| (content, Effect::Replace)),
        options: WriteOptions::default(),
    }
}

fn decide<'a>(request: &'a StateRequest, lock: &ItemResult) -> Decision<'a> {
    let is_held = lock.value.is_some();
    let has_id = request.id.is_some();
    let is_holder = has_id && lock.value.as_deref().and_then(lock_id) == request.id;
    let unchanged_lock = |content| {
        let mut item = item(&request.lock_key, content);
        item.options.if_present = is_held;
        item.options.condition = Some(if is_held { Condition::Is(lock.version) } else { Condition::Absent });
        item
    };
    Decision::Write(match &request.action {
        StateAction::Lock(_) if is_holder => return Decision::AlreadyDone,
        StateAction::Lock(description) if !is_held => vec![unchanged_lock(Some(description))],
        StateAction::Unlock if !is_held => return Decision::AlreadyDone,
        StateAction::Unlock if is_holder || !has_id => {
            vec![unchanged_lock(Some(&Content::Deleted))]
        }
        StateAction::Write(_) if has_id && !is_held => return Decision::NotLocked,
        StateAction::Write(state) if is_holder || !is_held => {
            vec![unchanged_lock(None), item(&request.key, Some(state))]
        }
        _ => return Decision::Locked,
    })
}
