//! Writes and transactions with an `Idempotency-Key`: checks them, and describes their receipts to the coordinator.

use std::num::NonZeroU64;

use crate::base::codec::put_prefixed;
use crate::base::condition::proposal::Effect;
use crate::base::condition::receipt::{ReceiptHead, receipt_key};
use crate::base::hash::KeyHash;
use crate::base::limits::RECEIPT_LIFETIME;
use crate::base::time::millis;
use crate::node::api::conn::context::Context;
use crate::node::api::request::op::{KeyWrite, TransactionRequest};
use crate::node::api::request::write_options::{IdempotencyKey, WriteOptions};
use crate::node::api::response::error::ApiError;
use crate::node::coordinator::batch::Content;
use crate::node::coordinator::{Once, SizeRule};

/// The content of a request, as far as it must be the same in all attempts. Receipts store its hash, so it must be the
/// same in all releases too.
#[derive(Default)]
struct RequestContent(Vec<u8>);

/// Describes the receipt of a single write.
pub(super) fn of_write(
    context: &Context<'_>,
    request: &KeyWrite<'_>,
    idempotency_key: &IdempotencyKey,
) -> Result<Once, ApiError> {
    let options = &request.options;
    let mut content = RequestContent::default();
    content.add_item(&request.key, Some((&request.content, request.effect)), options);
    let head = ReceiptHead { content_hash: content.hash(), is_single_write: true };
    let once = describe(context, &request.key, idempotency_key, head, options.until_ms)?;
    Ok(Once { any_of: options.any_of.clone(), ..once })
}

/// Describes the receipt of a transaction. It has none without an `Idempotency-Key`, or if it only reads.
pub(super) fn of_transaction(
    context: &Context<'_>,
    request: &TransactionRequest<'_>,
) -> Result<Option<Once>, ApiError> {
    let Some(idempotency_key) = &request.idempotency_key else {
        return Ok(None);
    };
    let written = request.items.iter().filter(|item| item.write.is_some());
    let Some(lowest_key) = written.map(|item| item.key.as_bytes()).min() else {
        return Ok(None);
    };
    let mut content = RequestContent::default();
    for item in &request.items {
        let write = item.write.as_ref().map(|(content, effect)| (content, *effect));
        content.add_item(item.key.as_bytes(), write, &item.options);
        if let Some(value) = &item.if_value {
            content.add_expected_value(value);
        }
    }
    let head = ReceiptHead { content_hash: content.hash(), is_single_write: false };
    describe(context, lowest_key, idempotency_key, head, request.until_ms).map(Some)
}

/// True if every member knows receipts.
pub(super) fn has_receipts(context: &Context<'_>) -> bool {
    context.core.peers().is_none_or(|peers| peers.all_know_receipts())
}

fn describe(
    context: &Context<'_>,
    lowest_key: &[u8],
    idempotency_key: &IdempotencyKey,
    head: ReceiptHead,
    until_ms: Option<NonZeroU64>,
) -> Result<Once, ApiError> {
    let until_ms = until_ms.map(NonZeroU64::get);
    if until_ms > Some(context.encoder.now_ms + millis(RECEIPT_LIFETIME)) {
        return Err(ApiError::BadParameter("with an Idempotency-Key, X-KV-Until is at most a day ahead"));
    }
    if !has_receipts(context) {
        return Err(ApiError::NoReceipts);
    }
    let receipt_key = receipt_key(context.core.shards.partitioner(), lowest_key, &idempotency_key.text);
    Ok(Once { receipt_key, head, until_ms, any_of: Vec::new(), size_rule: SizeRule::Unlimited })
}

impl RequestContent {
    fn add_item(&mut self, key: &[u8], write: Option<(&Content<'_>, Effect)>, options: &WriteOptions) {
        let mut text = match write {
            Some((content, effect)) => options.describe(content.state(), effect),
            None => format!("{} read", options.describe_condition()),
        };
        if let Some((_, Effect::Increment(increment))) = write {
            text += &format!(" by {} {} {}", increment.by, increment.min, increment.max);
        }
        for version in &options.any_of {
            text += &format!(" or {version}");
        }
        put_prefixed(&mut self.0, key);
        put_prefixed(&mut self.0, text.as_bytes());
    }

    /// Adds the `if_value` of the last item. It cannot be taken for another item, because no key is empty.
    fn add_expected_value(&mut self, value: &str) {
        put_prefixed(&mut self.0, b"");
        put_prefixed(&mut self.0, value.as_bytes());
    }

    fn hash(&self) -> u64 {
        KeyHash::of(&self.0).fingerprint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::condition::Condition;
    use crate::base::condition::proposal::Increment;

    #[test]
    fn the_content_of_a_request_has_fixed_bytes() {
        let increment = Effect::Increment(Increment { by: 1, min: 2, max: 3, ttl_ms: None });
        let absent = WriteOptions { condition: Some(Condition::Absent), ..WriteOptions::default() };
        let mut content = RequestContent::default();
        content.add_item(b"a", None, &absent);
        content.add_item(b"b", Some((&Content::Deleted, increment)), &WriteOptions::default());
        content.add_expected_value("v");
        assert_eq!(content.0, b"\x01a\x0babsent read\x01b\x10any 0 0 by 1 2 3\x00\x01v");
    }
}
