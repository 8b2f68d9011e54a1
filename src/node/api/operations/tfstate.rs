//! `/tfstate/KEY`: changes the state of Terraform or OpenTofu, or its lock.
//!
//! A request reads the locks, decides, and writes in a transaction that requires them to be unchanged. If one has
//! changed, the request begins again. Repeating a request with an `ID` is harmless, which matters because these
//! programs retry after every server error.

use std::collections::{BTreeMap, BTreeSet};

use super::call::{Advanced, Call, Progress};
use super::transaction::PendingTransaction;
use crate::base::condition::Condition;
use crate::base::condition::proposal::Effect;
use crate::base::condition::transaction::ItemResult;
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::TFSTATE_ATTEMPTS_MAX;
use crate::base::quote::quoted;
use crate::base::record::State;
use crate::http::server::response::ContentType;
use crate::http::server::status::Status;
use crate::node::api::conn::context::Context;
use crate::node::api::request::op::{StateAction, StateLock, StateRequest, TransactionItem, TransactionRequest};
use crate::node::api::request::tfstate::Holder;
use crate::node::api::request::write_options::WriteOptions;
use crate::node::api::response::error::ApiError;
use crate::node::coordinator::batch::Content;
use crate::node::messages::address::RequestId;
use crate::node::messages::outcome::Outcome;
use crate::node::shared::counters::{Metric, WriteKind};
use crate::node::shared::failure::Failure;
use crate::node::shared::quota::Tenant;

const DONE: Outcome = Outcome::Written(WriteKind::Transaction, None);
/// The most bytes of a holder's id or user that an audit line shows.
const HOLDER_BYTES_SHOWN: usize = 256;

/// A change of a state or its lock that is in progress.
pub(crate) struct StateChange {
    request: StateRequest,
    attempts: u32,
    /// The read of the locks, or the write that depends on them.
    pub transaction: PendingTransaction,
}

/// What a request does, given the current locks.
enum Decision<'a> {
    Write(Vec<TransactionItem<'a>>),
    AlreadyDone,
    /// Somebody else holds the lock, which has this description.
    Locked(&'a [u8]),
    /// The client believes that it holds the lock, but nobody does.
    NotLocked,
}

impl StateChange {
    pub(super) fn start(
        context: &mut Context<'_>,
        request_id: RequestId,
        request: StateRequest,
    ) -> Result<StateChange, ApiError> {
        let transaction = start(context, request_id, request.tenant, reads(&request))?;
        Ok(StateChange { request, attempts: 1, transaction })
    }

    /// Starts the next transaction or writes the response, after the current transaction has ended.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, call: Call, outcome: Outcome) -> Advanced {
        let options = call.options;
        let encoder = context.encoder;
        let mut answer = |outcome| {
            encoder.encode_outcome(context.out, options, &outcome);
            Ok(Progress::Done)
        };
        let items = match outcome {
            Outcome::Transaction(Ok(_)) if self.transaction.writes_since.is_some() => {
                return answer(DONE);
            }
            Outcome::Transaction(Ok(ref results)) => {
                let snapshot = Snapshot::new(&self.request, results);
                if let Some(trace) = options.trace {
                    context.monitor.note_action(trace, snapshot.audited_action());
                }
                match snapshot.decide() {
                    Decision::Write(items) => items,
                    Decision::AlreadyDone => return answer(DONE),
                    Decision::NotLocked => return Err(ApiError::NotLocked),
                    Decision::Locked(holder) => {
                        encoder.counters.count(Metric::BadRequests);
                        let kind = ContentType::Json;
                        encoder.answer(context.out, options.frame, Status::Locked, kind, &[], holder);
                        return Ok(Progress::Done);
                    }
                }
            }
            Outcome::Transaction(Err(_)) if self.attempts < TFSTATE_ATTEMPTS_MAX => {
                self.attempts += 1;
                reads(&self.request)
            }
            Outcome::Transaction(Err(_)) => return answer(Outcome::Failed(Failure::Contended)),
            failed => return answer(failed),
        };
        self.transaction = start(context, call.id, self.request.tenant, items)?;
        Ok(Progress::Waiting)
    }
}

fn start(
    context: &mut Context<'_>,
    request_id: RequestId,
    tenant: Tenant,
    items: Vec<TransactionItem<'_>>,
) -> Result<PendingTransaction, ApiError> {
    let level = ConsistencyLevel::Quorum;
    let request = TransactionRequest { items, level, tenant, idempotency_key: None, until_ms: None };
    PendingTransaction::start(context, request_id, request, false)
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
        if_value: None,
    }
}

/// Returns the keys on which the decision about a request depends.
fn keys_to_read(request: &StateRequest) -> BTreeSet<&str> {
    let locks = request.locks.iter().map(|lock| lock.key.as_str());
    let states = request.locks.iter().filter_map(|lock| lock.unless_state.as_deref());
    let own_state = (request.action == StateAction::DeleteOrUnlock).then_some(request.key.as_str());
    locks.chain(states).chain(own_state).collect()
}

fn reads(request: &StateRequest) -> Vec<TransactionItem<'_>> {
    keys_to_read(request).into_iter().map(|key| item(key, None)).collect()
}

/// A request, with the rows that were read for it.
struct Snapshot<'a> {
    request: &'a StateRequest,
    rows: BTreeMap<&'a str, &'a ItemResult>,
}

/// What a request asks for, given the states that exist.
#[derive(Clone, Copy)]
enum Intent<'a> {
    Write(&'a Content<'static>),
    Lock(&'a Content<'static>),
    Unlock { who: &'a str },
}

impl<'a> Snapshot<'a> {
    fn new(request: &'a StateRequest, results: &'a [ItemResult]) -> Snapshot<'a> {
        Snapshot { request, rows: keys_to_read(request).into_iter().zip(results).collect() }
    }

    fn value(&self, key: &str) -> Option<&'a [u8]> {
        self.rows[key].value.as_deref()
    }

    fn intent(&self) -> Intent<'a> {
        match &self.request.action {
            StateAction::Write(state) => Intent::Write(state),
            StateAction::Lock(description) => Intent::Lock(description),
            StateAction::Unlock { who } => Intent::Unlock { who },
            StateAction::DeleteOrUnlock if self.value(&self.request.key).is_some() => Intent::Write(&Content::Deleted),
            StateAction::DeleteOrUnlock => Intent::Unlock { who: "" },
        }
    }

    fn is_held_by_client(&self, lock: &StateLock) -> bool {
        let holder = self.value(&lock.key).and_then(Holder::of);
        holder.is_some_and(|holder| Some(holder.id) == self.request.id)
    }

    /// Returns the lock that protects the state, with its description, if somebody holds it.
    fn held_lock(&self) -> Option<(&'a StateLock, &'a [u8])> {
        let writes = matches!(self.intent(), Intent::Write(_));
        let counts = |lock: &&StateLock| {
            let is_of_other_state = lock.unless_state.as_deref().is_some_and(|state| self.value(state).is_some());
            // A run that has taken a lock must be able to save its state.
            !is_of_other_state || writes && self.is_held_by_client(lock)
        };
        self.request.locks.iter().filter(counts).find_map(|lock| Some((lock, self.value(&lock.key)?)))
    }

    /// Returns a transaction that writes `content` to `key`, which may be that of a lock, if no lock has changed.
    fn write(&self, key: &'a str, content: &'a Content<'static>) -> Decision<'a> {
        let unchanged = |lock: &'a StateLock| {
            let row = self.rows[lock.key.as_str()];
            let is_held = row.value.is_some();
            let mut item = item(&lock.key, (lock.key == key).then_some(content));
            item.options.if_present = is_held;
            item.options.condition = Some(if is_held { Condition::Is(row.version) } else { Condition::Absent });
            item
        };
        let state = (key == self.request.key).then(|| item(key, Some(content)));
        Decision::Write(self.request.locks.iter().map(unchanged).chain(state).collect())
    }

    fn decide(&self) -> Decision<'a> {
        let request = self.request;
        let has_id = request.id.is_some();
        let Some((lock, description)) = self.held_lock() else {
            return match self.intent() {
                Intent::Write(_) if has_id => Decision::NotLocked,
                Intent::Write(state) => self.write(&request.key, state),
                Intent::Lock(description) => self.write(&request.locks[0].key, description),
                Intent::Unlock { .. } => Decision::AlreadyDone,
            };
        };
        let is_holder = self.is_held_by_client(lock);
        match self.intent() {
            Intent::Write(state) if is_holder => self.write(&request.key, state),
            Intent::Lock(_) if is_holder => Decision::AlreadyDone,
            Intent::Unlock { .. } if is_holder || !has_id => self.write(&lock.key, &Content::Deleted),
            _ => Decision::Locked(description),
        }
    }

    /// Describes the deletion of a state or a forced unlock for `node.log`.
    fn audited_action(&self) -> Option<String> {
        let holder = self.held_lock().map(|(_, description)| Holder::of(description));
        let verb = match (self.intent(), &holder) {
            (Intent::Write(Content::Deleted), _) => "delete",
            (Intent::Unlock { .. }, _) if self.request.id.is_none() => "force-unlock",
            // OpenTofu's `force-unlock` sends the id of the lock, but not its user.
            (Intent::Unlock { who }, Some(Some(holder))) if holder.who != who => "force-unlock",
            _ => return None,
        };
        let shown = |text: &[u8]| quoted(text.get(..HOLDER_BYTES_SHOWN).unwrap_or(text));
        let lock = match holder {
            None => "not locked".to_owned(),
            Some(None) => "locked without an ID".to_owned(),
            Some(Some(Holder { id, who })) => format!("locked by {} with ID {}", shown(who.as_bytes()), shown(&id)),
        };
        Some(format!("{verb} Terraform state {}, {lock}", quoted(self.request.key.as_bytes())))
    }
}
