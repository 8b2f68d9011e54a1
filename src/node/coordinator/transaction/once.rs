//! Runs a request with an `Idempotency-Key`, so that it takes effect at most once (docs/internals/receipts.md).
//!
//! The request becomes a transaction whose first item creates the receipt, on condition that there is none. Whenever
//! that transaction does not succeed, an earlier attempt may be the reason, so the receipt is read before the answer.

use super::attempts::Stop;
use super::registers::Registers;
use crate::base::bugs::{self, Bug};
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Command, ConditionalWrite, Effect, Rejection};
use crate::base::condition::receipt::{ReceiptHead, read_answer};
use crate::base::condition::transaction::{Declined, Item, ItemWrite, TransactionResult};
use crate::base::limits::{RECEIPT_LIFETIME, RECEIPT_MARGIN};
use crate::base::record::State;
use crate::base::row_meta::Metadata;
use crate::base::time::millis;
use crate::base::version::Version;
use crate::cluster::cas::current_row::CurrentRow;
use crate::node::messages::mesh::TransactionRequest;
use crate::node::shared::failure::{Failure, FreeSpace};
use crate::node::shared::task::Oneshot;

type Answer = Result<TransactionResult, Failure>;

/// What a request with an `Idempotency-Key` has beside its items.
pub(crate) struct Once {
    pub receipt_key: Box<[u8]>,
    pub head: ReceiptHead,
    /// The value of `X-KV-Until`.
    pub until_ms: Option<u64>,
    /// All versions that the condition of a single write accepts, if there are several.
    pub any_of: Vec<Version>,
    pub size_rule: SizeRule,
}

/// What the size limits of its keys allow a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SizeRule {
    Unlimited,
    /// The single write may make its value shorter, or renew it.
    MustShrink,
    /// The request can only get a stored answer.
    Refused,
}

/// One attempt of a client at such a request.
pub(super) struct OnceRequest<'a> {
    pub registers: &'a Registers,
    pub request: TransactionRequest,
    pub once: Once,
    /// What must be added to this node's clock.
    pub skew_ms: i64,
}

impl OnceRequest<'_> {
    /// Returns the answer for the client.
    pub(super) async fn run(mut self) -> Answer {
        let answer = if self.is_late() { Ok(Err(Declined::TooLate)) } else { self.write_with_receipt().await };
        let answer = match answer {
            Ok(Ok(results)) => return Ok(Ok(results)),
            Ok(Err(Declined::Rejected { item, why, all })) if self.remembers_rejections() => {
                let receipt = self.receipt_item(&self.once.head.with_rejection(item, why, &all));
                let rejection = Ok(Err(Declined::Rejected { item, why, all }));
                match self.submit(vec![receipt]).await {
                    Ok(Ok(_)) => return rejection,
                    Ok(Err(_)) => Err(Failure::Contended),
                    Err(failure) if self.may_lack_receipt(failure) => rejection,
                    Err(failure) => Err(failure),
                }
            }
            answer => answer,
        };
        if answer.as_ref().is_err_and(|failure| !matches!(failure, Failure::Contended | Failure::Full(_))) {
            return answer;
        }
        // If the time has passed before the read, no attempt can commit unseen by it.
        let is_late = self.is_late();
        match self.stored_answer().await {
            Ok(Some(stored)) => Ok(stored),
            Err(failure) => answer.and(Err(failure)),
            Ok(None) if is_late => Ok(Err(Declined::TooLate)),
            Ok(None) if answer.as_ref().is_err_and(|failure| self.may_lack_receipt(*failure)) => {
                self.write_without_receipt().await
            }
            Ok(None) => answer,
        }
    }

    /// Applies items that a full disk accepts, although it has no room left for receipts.
    async fn write_without_receipt(&self) -> Answer {
        let result = self.write(None).await?;
        Ok(if result.is_err() && self.is_late() { Err(Declined::TooLate) } else { result })
    }

    /// Applies the items and creates the receipt, as far as size limits and full disks allow.
    async fn write_with_receipt(&mut self) -> Answer {
        let is_within_limits = match self.once.size_rule {
            SizeRule::Unlimited => true,
            SizeRule::MustShrink => {
                self.holds_for_named_version(|row, write| row.is_shrunk_or_renewed_by(write)).await?
            }
            SizeRule::Refused => false,
        };
        if !is_within_limits {
            return Ok(Err(Declined::BeyondSizeLimit));
        }
        let receipt = self.receipt_item(&self.once.head.to_bytes());
        let answer = self.write(Some(&receipt)).await;
        let is_refused_as_data = matches!(answer, Err(Failure::Full(_))) && self.adds_data();
        if is_refused_as_data && self.holds_for_named_version(|row, write| row.is_renewed_by(write)).await? {
            self.request.items[0].write.as_mut().expect("a single write writes").is_renewal = true;
            return self.write(Some(&receipt)).await;
        }
        answer
    }

    /// Runs the items as a transaction, with the receipt if there is one. The answer covers only the items.
    async fn write(&self, receipt: Option<&Item>) -> Answer {
        let mut condition = self.request.items[0].condition;
        loop {
            let mut items = self.request.items.clone();
            items[0].condition = condition;
            let mut result = match receipt {
                Some(receipt) => {
                    items.insert(0, receipt.clone());
                    without_receipt(self.submit(items).await?)?
                }
                None => {
                    let writes = items.iter_mut().filter_map(|item| item.write.as_mut());
                    writes.for_each(|write| write.until_ms = self.once.until_ms);
                    self.submit(items).await?
                }
            };
            if self.once.head.is_single_write
                && let Err(Declined::Rejected { why, all, .. }) = &mut result
            {
                // The answer to a single write has the version that it has found, but not the value.
                let found = &mut all.first_mut().expect("the rejected item is listed").found;
                found.value = None;
                let current = Condition::Is(found.version);
                let is_accepted = self.once.any_of.contains(&found.version) && current != condition;
                if *why == Rejection::ConditionFalse && is_accepted {
                    condition = current;
                    continue;
                }
            }
            return Ok(result);
        }
    }

    /// Starts a transaction as that of a client, and waits for its answer.
    async fn submit(&self, items: Vec<Item>) -> Answer {
        let request = TransactionRequest {
            items,
            needed: self.request.needed,
            // A later attempt may want the list.
            lists_rejections: true,
            cancellation: self.request.cancellation.clone(),
        };
        let answer = Oneshot::new();
        let sender = answer.clone();
        self.registers.calls.push(move |(coordinator, core)| {
            coordinator.route_transaction(core, request, move |_, _, answer| sender.set(answer));
        });
        answer.await
    }

    /// Returns the item that creates the receipt with this value.
    fn receipt_item(&self, value: &[u8]) -> Item {
        let margin_ms = if bugs::is_active(Bug::ReceiptHasNoMargin) { 0 } else { millis(RECEIPT_MARGIN) };
        let expiry_ms = match self.once.until_ms {
            Some(until_ms) => until_ms + margin_ms,
            None => self.now_ms() + millis(RECEIPT_LIFETIME),
        };
        let meta = Metadata { expiry_ms: Some(expiry_ms), ..Metadata::default() };
        let change = meta.wrap(Version::ZERO, State::Live { value, text: false });
        let write = ItemWrite { until_ms: self.once.until_ms, ..ItemWrite::new(Effect::Replace, change) };
        Item {
            key: self.once.receipt_key.clone(),
            condition: Condition::Absent,
            if_present: false,
            if_value: None,
            write: Some(write),
        }
    }

    /// Reads the receipt from a majority, once no attempt is writing it.
    async fn stored_answer(&self) -> Result<Option<TransactionResult>, Failure> {
        let row = self.registers.read_directly(&self.once.receipt_key, Command::Read).await.map_err(of_read)?;
        let Some(value) = CurrentRow::of(row.as_ref(), self.now_ms()).value() else {
            return Ok(None);
        };
        let (head, answer) = ReceiptHead::split(value).map_err(|_| Failure::Unreadable)?;
        if head != self.once.head {
            return Ok(Some(Err(Declined::KeyReused)));
        }
        read_answer(answer, &self.request.items).map(Some).map_err(|_| Failure::Unreadable)
    }

    /// True if the request is a single write over one named version, and `is_allowed` for the value with that version.
    /// That value cannot change unnoticed before the write. If the key has another version, the write will be rejected.
    async fn holds_for_named_version(
        &mut self,
        is_allowed: fn(&CurrentRow<'_>, &ConditionalWrite) -> bool,
    ) -> Result<bool, Failure> {
        let is_single = self.once.head.is_single_write && self.once.any_of.is_empty();
        let item = &self.request.items[0];
        let (true, Condition::Is(version), Some(write)) = (is_single, item.condition, &item.write) else {
            return Ok(false);
        };
        let row = self.registers.read_directly(&item.key, Command::Read).await.map_err(of_read)?;
        let current = CurrentRow::of(row.as_ref(), self.now_ms());
        if current.lineage.first != version {
            self.request.items[0].condition = Condition::Is(Version::IMPOSSIBLE);
            return Ok(true);
        }
        let write = ConditionalWrite {
            effect: write.effect,
            ..ConditionalWrite::replace(item.condition, write.change.clone())
        };
        Ok(is_allowed(&current, &write))
    }

    /// False for a put, a deletion or a change of expiry without `X-KV-Until`. Its client may send the same
    /// `Idempotency-Key` until the condition holds.
    fn remembers_rejections(&self) -> bool {
        let is_increment = self.request.items[0].effect().increment().is_some();
        let is_final = self.once.until_ms.is_some() || !self.once.head.is_single_write || is_increment;
        is_final && !bugs::is_active(Bug::RejectionHasNoReceipt)
    }

    /// True if the request goes on without a receipt after this failure. A disk that refuses deletions too is no
    /// reason for that: it may accept the items a moment later, and then could have stored their receipt as well.
    fn may_lack_receipt(&self, failure: Failure) -> bool {
        failure == Failure::Full(FreeSpace::NoneForReceipts) && !self.adds_data()
    }

    fn adds_data(&self) -> bool {
        self.request.items.iter().any(Item::adds_data)
    }

    fn is_late(&self) -> bool {
        self.once.until_ms.is_some_and(|until_ms| until_ms < self.now_ms()) && !bugs::is_active(Bug::UntilIgnored)
    }

    fn now_ms(&self) -> u64 {
        self.registers.rt.wall_ms().saturating_add_signed(self.skew_ms)
    }
}

/// Removes the first item, which is the receipt, from the result of a transaction. If that item is rejected, the
/// receipt exists or `X-KV-Until` has passed. The failure then reaches the client only if neither is true any more.
fn without_receipt(mut result: TransactionResult) -> Answer {
    match &mut result {
        Ok(results) => drop(results.remove(0)),
        Err(Declined::Rejected { item: 0, .. }) => return Err(Failure::Contended),
        Err(Declined::Rejected { item, all, .. }) => {
            *item -= 1;
            all.iter_mut().for_each(|rejected| rejected.index -= 1);
        }
        Err(_) => {}
    }
    Ok(result)
}

/// Converts the failure of a read into that of a write which has had no effect.
fn of_read(failure: Failure) -> Failure {
    Stop::from(failure).failure()
}
