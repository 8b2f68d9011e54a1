//! Lists the items of a rejected transaction that cannot be applied, which saves the client a read before its retry.

use super::intents::Sizes;
use super::registers::Registers;
use crate::base::condition::transaction::{Item, ItemResult, RejectedItem};
use crate::base::limits::TRANSACTION_REJECTION_BYTES_MAX;
use crate::cluster::cas::current_row::CurrentRow;
use crate::cluster::transaction::items::{describe_rejected, read_result};
use crate::node::shared::failure::Failure;

/// Returns the item `cause` with what the transaction has `found` there, and those of the others that one read shows to
/// be rejected too.
pub(super) async fn list(
    registers: &Registers,
    items: &[Item],
    (cause, found): (usize, ItemResult),
    sizes: &Sizes,
    now_ms: u64,
) -> Result<Vec<RejectedItem>, Failure> {
    let mut bytes_left = TRANSACTION_REJECTION_BYTES_MAX;
    let mut describe = |index, found| describe_rejected(items, index, found, &mut bytes_left);
    let mut rejected = vec![describe(cause, found)];
    let is_listed = |at: &usize| *at != cause && items[*at].may_be_rejected() && !items[*at].is_receipt();
    let others: Vec<usize> = (0..items.len()).filter(is_listed).collect();
    for wave in sizes.waves(registers, &others, |at| &items[*at].key, |at| registers.peek(&items[*at].key)) {
        for (&at, read) in wave {
            let item = &items[at];
            let row = read.await?;
            let row = CurrentRow::of(row.as_ref(), now_ms);
            if row.check_item(item).is_err() {
                rejected.push(describe(at, read_result(&row)));
            }
        }
    }
    rejected.sort_by_key(|item| item.index);
    Ok(rejected)
}
