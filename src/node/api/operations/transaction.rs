//! Admits a transaction, passes it to the coordinator, and answers it. It comes from `POST /txn`, or from the write of
//! one key with an `Idempotency-Key`.

use super::call::{Call, Progress};
use super::{count_conditional_write, keyed};
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Effect, Needed, Output, Verdict, parse_integer};
use crate::base::condition::transaction::{Declined, Item, ItemResult, ItemWrite};
use crate::base::time::Instant;
use crate::http::server::response::ContentType;
use crate::http::server::status::Status;
use crate::node::api::conn::context::Context;
use crate::node::api::prefix_rules::size_check::{limit_on_transaction, may_shrink};
use crate::node::api::request::bad_body::BodyError;
use crate::node::api::request::op::{KeyWrite, TransactionItem, TransactionRequest};
use crate::node::api::request::write_options::{IdempotencyKey, WriteOptions, check_expiry};
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::put_item_fields;
use crate::node::coordinator::SizeRule;
use crate::node::coordinator::batch::Content;
use crate::node::messages::address::RequestId;
use crate::node::messages::mesh;
use crate::node::messages::outcome::Outcome;
use crate::node::shared::counters::{Metric, WriteKind};
use crate::node::shared::failure::Failure;
use crate::node::shared::prefix_usage::PrefixUsage;
use crate::rt::stop::Stop;

/// A transaction in progress.
pub(crate) struct PendingTransaction {
    response: Response,
    /// The start time, or `None` if the transaction only reads.
    pub writes_since: Option<Instant>,
    cancellation: Stop,
    /// The size limit that concerns a request with an `Idempotency-Key`.
    limit: Option<Box<PrefixUsage>>,
}

/// The form of the response.
enum Response {
    /// That of `/txn`, which repeats these keys.
    Items(Vec<Box<str>>),
    /// That of the write of one key.
    Verdict { written: WriteKind, is_increment: bool },
}

impl PendingTransaction {
    pub(super) fn start(
        context: &mut Context<'_>,
        request_id: RequestId,
        request: TransactionRequest<'_>,
        lists_rejections: bool,
    ) -> Result<PendingTransaction, ApiError> {
        let now_ms = context.encoder.now_ms;
        for (at, item) in request.items.iter().enumerate() {
            check_expiry(item.options.expiry, now_ms).map_err(|rule| BodyError::new(format!("items[{at}]: {rule}")))?;
        }
        let writes = request.writes();
        let needed = context.core.admission().majority_quorum(request.level, writes)?;
        // The size of the values to be read is not known, and after a commit it is too late to refuse them.
        if context.is_memory_full && request.items.iter().any(|item| item.write.is_none()) {
            return Err(Failure::Busy.into());
        }
        let mut once = keyed::of_transaction(context, &request)?;
        let mut limit = None;
        if let Some(once) = &mut once
            && let Some(violated) = limit_on_transaction(&context.admin.sizes.exceeded, &request)
        {
            once.size_rule = SizeRule::Refused;
            limit = Some(Box::new(violated.clone()));
        }
        context.encoder.counters.count(Metric::Transactions);
        context.encoder.counters.add(Metric::TransactionKeys, request.items.len() as u64);
        let split = |item: TransactionItem<'_>| {
            let write = item.write.as_ref().map(|(content, effect)| (content, *effect));
            let if_value = item.if_value.map(|value| value.as_bytes().into());
            let converted = Item { if_value, ..to_item(item.key.as_bytes(), write, &item.options, now_ms) };
            (converted, Box::<str>::from(item.key))
        };
        let (items, keys) = request.items.into_iter().map(split).unzip();
        let cancellation = Stop::default();
        let transaction = mesh::TransactionRequest {
            items,
            needed: Needed::AtLeast(needed),
            lists_rejections,
            cancellation: cancellation.clone(),
        };
        context.coordinator.start_transaction(context.core, request_id, request.tenant, transaction, once);
        let writes_since = writes.then_some(context.now);
        Ok(PendingTransaction { response: Response::Items(keys), writes_since, cancellation, limit })
    }

    /// Starts the write of one key, below a prefix that has exceeded `limit` if there is one.
    pub(super) fn start_write(
        context: &mut Context<'_>,
        request_id: RequestId,
        request: &KeyWrite<'_>,
        idempotency_key: &IdempotencyKey,
        limit: Option<PrefixUsage>,
    ) -> Result<PendingTransaction, ApiError> {
        let KeyWrite { key, content, effect, options } = request;
        let needed = Needed::AtLeast(context.core.admission().cas_quorum(options.level)?);
        let mut once = keyed::of_write(context, request, idempotency_key)?;
        if limit.is_some() {
            once.size_rule = if may_shrink(request) { SizeRule::MustShrink } else { SizeRule::Refused };
        }
        let written = count_conditional_write(&context.encoder.counters, request);
        let items = vec![to_item(key, Some((content, *effect)), options, context.encoder.now_ms)];
        let cancellation = Stop::default();
        let transaction =
            mesh::TransactionRequest { items, needed, lists_rejections: true, cancellation: cancellation.clone() };
        let tenant = idempotency_key.tenant;
        context.coordinator.start_transaction(context.core, request_id, tenant, transaction, Some(once));
        let response = Response::Verdict { written, is_increment: effect.increment().is_some() };
        Ok(PendingTransaction { response, writes_since: Some(context.now), cancellation, limit: limit.map(Box::new) })
    }

    /// Lets the transaction fail instead of making a further attempt.
    pub(super) fn cancel(&self) {
        self.cancellation.raise();
    }

    /// Writes the response.
    pub(super) fn finish(&self, context: &mut Context<'_>, call: Call, outcome: &Outcome) -> Progress {
        let encoder = context.encoder;
        match (outcome, &self.response) {
            (Outcome::Transaction(Err(Declined::BeyondSizeLimit)), _) => {
                let limit = self.limit.clone().expect("only a request with a limit is declined for it");
                encoder.error(context.out, call.options, &ApiError::QuotaExceeded(limit));
            }
            (Outcome::Transaction(Ok(results)), Response::Items(keys)) => {
                let body = items_body(keys, results);
                encoder.answer(context.out, call.options.frame, Status::Ok, ContentType::Json, &[], &body);
            }
            (Outcome::Transaction(Ok(results)), &Response::Verdict { written, .. }) => {
                let ItemResult { version, ref value, expiry_ms, .. } = results[0];
                let output = value.as_deref().and_then(parse_integer).map_or(Output::None, Output::Integer);
                let verdict = Verdict { version, result: Ok(output), expiry_ms };
                encoder.encode_outcome(context.out, call.options, &Outcome::Verdict(written, verdict));
            }
            (
                Outcome::Transaction(Err(Declined::Rejected { why, all, .. })),
                &Response::Verdict { is_increment, .. },
            ) => {
                let ItemResult { version, expiry_ms, .. } = all[0].found;
                let error = ApiError::Rejected { why: *why, version, expiry_ms: expiry_ms.filter(|_| is_increment) };
                encoder.error(context.out, call.options, &error);
            }
            _ => encoder.encode_outcome(context.out, call.options, outcome),
        }
        Progress::Done
    }
}

fn items_body(keys: &[Box<str>], results: &[ItemResult]) -> Vec<u8> {
    let mut body = b"{\"items\":".to_vec();
    for (at, (key, result)) in keys.iter().zip(results).enumerate() {
        body.push(if at == 0 { b'[' } else { b',' });
        body.push(b'{');
        put_item_fields(&mut body, key.as_bytes(), result);
        body.push(b'}');
    }
    body.extend_from_slice(b"]}\n");
    body
}

/// Returns the item for the coordinator, in which a time to live has become an expiry time.
fn to_item(key: &[u8], write: Option<(&Content<'_>, Effect)>, options: &WriteOptions, now_ms: u64) -> Item {
    Item {
        key: key.into(),
        condition: options.condition.unwrap_or(Condition::Any),
        if_present: options.if_present,
        if_value: None,
        write: write.map(|(content, effect)| ItemWrite::new(effect, options.entry(content.state(), effect, now_ms))),
    }
}
