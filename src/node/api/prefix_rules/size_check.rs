//! Pure. Decides whether an operation writes a value below a prefix that is beyond its size limit.

use crate::base::condition::Condition;
use crate::base::condition::proposal::Effect;
use crate::node::api::request::op::{DataOp, KeyWrite, StateAction, TransactionRequest};
use crate::node::coordinator::batch::Content;
use crate::node::shared::prefix_usage::PrefixUsage;

/// Returns the first of the `exceeded` limits that forbids the operation.
pub(in crate::node::api) fn violated_limit<'l>(
    exceeded: &'l [PrefixUsage],
    op: &DataOp<'_>,
) -> Option<&'l PrefixUsage> {
    let check = |key: &[u8], content: &Content<'_>, effect: Effect| limit_on_write(exceeded, key, content, effect);
    match op {
        DataOp::Write(write) if may_shrink(write) => None,
        DataOp::Write(write) => check(&write.key, &write.content, write.effect),
        DataOp::Batch(items, ..) => {
            items.iter().find_map(|item| check(item.key.as_bytes(), &item.content, Effect::Replace))
        }
        DataOp::Transaction(request) => limit_on_transaction(exceeded, request),
        DataOp::TerraformState(request) => match &request.action {
            StateAction::Write(state) => check(request.key.as_bytes(), state, Effect::Replace),
            StateAction::Lock(holder) => check(request.locks.first()?.key.as_bytes(), holder, Effect::Replace),
            StateAction::Unlock { .. } | StateAction::DeleteOrUnlock => None,
        },
        DataOp::DeletePrefix(_) => None,
        DataOp::Get { .. } | DataOp::Scan(_) | DataOp::MultiGet { .. } | DataOp::Past(_) | DataOp::Watch(_) => None,
    }
}

/// Returns the first of the `exceeded` limits that applies to a write of `key`. None does unless it sends a value.
pub(in crate::node::api) fn limit_on_write<'l>(
    exceeded: &'l [PrefixUsage],
    key: &[u8],
    content: &Content<'_>,
    effect: Effect,
) -> Option<&'l PrefixUsage> {
    if matches!(content, Content::Deleted) || effect == Effect::KeepValue {
        return None;
    }
    limit_of(exceeded, key)
}

/// Returns the first of the `exceeded` limits that forbids a transaction.
pub(in crate::node::api) fn limit_on_transaction<'l>(
    exceeded: &'l [PrefixUsage],
    request: &TransactionRequest<'_>,
) -> Option<&'l PrefixUsage> {
    request.items.iter().find_map(|item| {
        let (content, effect) = item.write.as_ref()?;
        limit_on_write(exceeded, item.key.as_bytes(), content, *effect)
    })
}

/// Returns the first of the `exceeded` limits that applies to `key`.
pub(in crate::node::api) fn limit_of<'l>(exceeded: &'l [PrefixUsage], key: &[u8]) -> Option<&'l PrefixUsage> {
    exceeded.iter().find(|usage| key.starts_with(usage.prefix.as_bytes()))
}

/// True if a write puts a value in place of exactly one version. A limit is checked only when such a write starts,
/// against the length of that version.
pub(in crate::node::api) fn may_shrink(write: &KeyWrite<'_>) -> bool {
    matches!(write.options.condition, Some(Condition::Is(_)))
        && write.options.any_of.is_empty()
        && matches!(write.effect, Effect::Replace | Effect::KeepExpiry)
        && write.content != Content::Deleted
}
