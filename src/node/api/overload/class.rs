//! Pure. Sorts requests into classes, whose members wait for the same things and so share a limit.

use crate::base::condition::Condition;
use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::KeyHash;
use crate::base::limits::SHORT_PAGE_ROWS_MAX;
use crate::cluster::REPLICAS_MAX;
use crate::node::api::request::op::{DataOp, KeyWrite, ScanRequest, StateAction, StateRequest};
use crate::node::api::response::row_format::RowFormat;
use crate::node::coordinator::batch::Content;
use crate::node::coordinator::expiry::Expiry;
use crate::node::shared::request_kind::RequestKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Class {
    pub kind: RequestKind,
    /// Requests with different levels wait for different members.
    pub level: ConsistencyLevel,
    pub size: Size,
}

/// How much work a request may be. Large ones can be slow while all others are quick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    Small,
    Large,
    /// A count. Unlike another scan, it reads its whole range before it answers.
    Count,
}

impl Size {
    fn of_rows(rows: usize) -> Size {
        if rows <= SHORT_PAGE_ROWS_MAX { Size::Small } else { Size::Large }
    }

    fn of(op: &DataOp<'_>) -> Size {
        match op {
            DataOp::Scan(ScanRequest { row_format: RowFormat::Count, .. }) => Size::Count,
            DataOp::Scan(ScanRequest { rows_max, .. }) => {
                Size::of_rows(rows_max.map_or(usize::MAX, |rows| rows as usize))
            }
            DataOp::MultiGet { keys, .. } => Size::of_rows(keys.len()),
            DataOp::Batch(items, ..) => Size::of_rows(items.len()),
            DataOp::Transaction(request) => Size::of_rows(request.items.len()),
            DataOp::Past(request) => Size::of(&request.read),
            _ => Size::Small,
        }
    }
}

/// What a limit needs to know about a request.
pub(crate) struct Demand {
    pub class: Class,
    /// The fingerprints of the keys that a conditional write or a transaction writes.
    pub keys: Vec<u64>,
    /// True if the request probably keeps, uses or releases a lock, and so finishes earlier work.
    pub is_of_holder: bool,
}

impl Class {
    #[inline]
    pub(crate) fn new(kind: RequestKind, level: ConsistencyLevel, size: Size) -> Class {
        let level = match level {
            // Such a request will be refused, and must not add a class for each number.
            ConsistencyLevel::Exactly(count) if usize::from(count) > REPLICAS_MAX => ConsistencyLevel::All,
            level => level,
        };
        Class { kind, level, size }
    }

    /// True if the requests are forwarded to the proposers of their keys.
    pub(crate) fn has_proposer(self) -> bool {
        use RequestKind::{Conditional, ContendedConditional, ContendedTransaction, Transaction};
        matches!(self.kind, Conditional | ContendedConditional | Transaction | ContendedTransaction)
    }

    pub(crate) fn is_contended(self) -> bool {
        matches!(self.kind, RequestKind::ContendedConditional | RequestKind::ContendedTransaction)
    }

    /// Returns the most round trips between members that a request of this class usually makes, one after the other.
    pub(crate) fn round_trips(self) -> u32 {
        match self.kind {
            RequestKind::Get | RequestKind::Write | RequestKind::Batch => 2,
            RequestKind::MultiGet | RequestKind::Scan | RequestKind::Past => 4,
            RequestKind::Conditional | RequestKind::ContendedConditional => 4,
            RequestKind::Transaction | RequestKind::ContendedTransaction => 16,
        }
    }
}

impl Demand {
    /// Returns `None` if no limit applies to the operation.
    #[inline(always)]
    pub(crate) fn of(op: &DataOp<'_>) -> Option<Demand> {
        let fingerprint = |key: &[u8]| KeyHash::of(key).fingerprint();
        let mut keys = Vec::new();
        let mut is_of_holder = false;
        let kind = match op {
            DataOp::Write(write) if write.options.condition.is_some() => {
                keys.push(fingerprint(&write.key));
                is_of_holder = renews_or_releases(write);
                if op.has_idempotency_key() { RequestKind::Transaction } else { RequestKind::Conditional }
            }
            DataOp::Transaction(request) => {
                let writes = request.items.iter().filter(|item| item.write.is_some());
                keys.extend(writes.map(|item| fingerprint(item.key.as_bytes())));
                RequestKind::Transaction
            }
            DataOp::TerraformState(request) => {
                is_of_holder = holds_state(request);
                RequestKind::Transaction
            }
            DataOp::Get { .. } => RequestKind::Get,
            DataOp::MultiGet { .. } => RequestKind::MultiGet,
            DataOp::Scan(_) => RequestKind::Scan,
            DataOp::Past(_) => RequestKind::Past,
            DataOp::Write(_) => RequestKind::Write,
            DataOp::Batch(..) => RequestKind::Batch,
            // These take long by design, and end with their clients.
            DataOp::Watch(_) | DataOp::DeletePrefix(_) => return None,
        };
        Some(Demand { class: Class::new(kind, op.startup_level(), Size::of(op)), keys, is_of_holder })
    }
}

/// True if the write names a version, and either sets an expiry or deletes.
fn renews_or_releases(write: &KeyWrite<'_>) -> bool {
    let expires = write.options.expiry.is_some_and(|expiry| expiry != Expiry::Never);
    matches!(write.options.condition, Some(Condition::Is(_))) && (expires || write.content == Content::Deleted)
}

fn holds_state(request: &StateRequest) -> bool {
    match request.action {
        StateAction::Write(_) => request.id.is_some(),
        StateAction::Unlock { .. } | StateAction::DeleteOrUnlock => true,
        StateAction::Lock(_) => false,
    }
}
