//! `POST /txn`: admits a transaction, passes it to the coordinator, and answers it.

use super::call::{Call, Progress};
use crate::base::condition::Condition;
use crate::base::condition::proposal::Needed;
use crate::base::condition::transaction::{Item, ItemWrite};
use crate::base::time::Instant;
use crate::http::server::response::ContentType;
use crate::http::server::status::Status;
use crate::node::api::conn::context::Context;
use crate::node::api::request::bad_body::BodyError;
use crate::node::api::request::op::{TransactionItem, TransactionRequest};
use crate::node::api::request::write_options::check_expiry;
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::put_item_fields;
use crate::node::messages::address::RequestId;
use crate::node::messages::mesh;
use crate::node::messages::outcome::Outcome;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;
use crate::rt::stop::Stop;

/// A transaction in progress.
pub(crate) struct PendingTransaction {
    /// The keys of the items, which the response repeats.
    keys: Vec<Box<str>>,
    /// The start time, or `None` if the transaction only reads.
    pub writes_since: Option<Instant>,
    cancellation: Stop,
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
        context.encoder.counters.count(Metric::Transactions);
        context.encoder.counters.add(Metric::TransactionKeys, request.items.len() as u64);
        let split = |item: TransactionItem<'_>| (to_item(&item, now_ms), Box::<str>::from(item.key));
        let (items, keys) = request.items.into_iter().map(split).unzip();
        let cancellation = Stop::default();
        let transaction = mesh::TransactionRequest {
            items,
            needed: Needed::AtLeast(needed),
            lists_rejections,
            cancellation: cancellation.clone(),
        };
        context.coordinator.start_transaction(context.core, request_id, request.tenant, transaction);
        let writes_since = writes.then_some(context.now);
        Ok(PendingTransaction { keys, writes_since, cancellation })
    }

    /// Lets the transaction fail instead of making a further attempt.
    pub(super) fn cancel(&self) {
        self.cancellation.raise();
    }

    /// Writes the response.
    pub(super) fn finish(&self, context: &mut Context<'_>, call: Call, outcome: &Outcome) -> Progress {
        let Outcome::Transaction(Ok(results)) = outcome else {
            context.encoder.encode_outcome(context.out, call.options, outcome);
            return Progress::Done;
        };
        let mut body = b"{\"items\":".to_vec();
        for (at, (key, result)) in self.keys.iter().zip(results).enumerate() {
            body.push(if at == 0 { b'[' } else { b',' });
            body.push(b'{');
            put_item_fields(&mut body, key.as_bytes(), result);
            body.push(b'}');
        }
        body.extend_from_slice(b"]}\n");
        context.encoder.answer(context.out, call.options.frame, Status::Ok, ContentType::Json, &[], &body);
        Progress::Done
    }
}

/// Returns the item for the coordinator, in which a time to live has become an expiry time.
fn to_item(item: &TransactionItem<'_>, now_ms: u64) -> Item {
    Item {
        key: item.key.as_bytes().into(),
        condition: item.options.condition.unwrap_or(Condition::Any),
        if_present: item.options.if_present,
        write: item.write.as_ref().map(|(content, effect)| ItemWrite {
            effect: *effect,
            change: item.options.entry(content.state(), *effect, now_ms),
        }),
    }
}
