//! Pure. The kinds of client requests that a core limits separately when it is overloaded.

use std::time::Duration;

use super::metrics::Metric;

/// What the metrics show of the limit of one kind. Both fields are zero while it has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LimitReport {
    /// The requests that may be in progress.
    pub requests: u32,
    /// The time after which their clients give up.
    pub timeout: Duration,
}

/// By [`RequestKind`].
pub(crate) type LimitReports = [LimitReport; RequestKind::ALL.len()];

impl LimitReport {
    /// Adds another limit of the same kind, and keeps the longer timeout.
    pub(crate) fn merge(&mut self, other: LimitReport) {
        self.requests = self.requests.saturating_add(other.requests);
        self.timeout = self.timeout.max(other.timeout);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Get,
    MultiGet,
    Scan,
    /// A read of the past.
    Past,
    /// A plain put or deletion.
    Write,
    Batch,
    Conditional,
    /// A conditional write of a key that another request of the core is writing.
    ContendedConditional,
    Transaction,
    /// A transaction that writes a key which another request of the core is writing.
    ContendedTransaction,
}

impl RequestKind {
    pub(crate) const ALL: [RequestKind; 10] = [
        RequestKind::Get,
        RequestKind::MultiGet,
        RequestKind::Scan,
        RequestKind::Past,
        RequestKind::Write,
        RequestKind::Batch,
        RequestKind::Conditional,
        RequestKind::ContendedConditional,
        RequestKind::Transaction,
        RequestKind::ContendedTransaction,
    ];

    /// Returns the name that the status of a node shows, which is also the label in the metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            RequestKind::Get => "get",
            RequestKind::MultiGet => "mget",
            RequestKind::Scan => "scan",
            RequestKind::Past => "past",
            RequestKind::Write => "write",
            RequestKind::Batch => "batch",
            RequestKind::Conditional => "conditional",
            RequestKind::ContendedConditional => "contended_conditional",
            RequestKind::Transaction => "txn",
            RequestKind::ContendedTransaction => "contended_txn",
        }
    }

    /// Returns the counter of the requests that the limit of this kind has refused.
    pub(crate) fn metric(self) -> Metric {
        match self {
            RequestKind::Get => Metric::ShedGets,
            RequestKind::MultiGet => Metric::ShedMultiGets,
            RequestKind::Scan => Metric::ShedScans,
            RequestKind::Past => Metric::ShedPastReads,
            RequestKind::Write => Metric::ShedWrites,
            RequestKind::Batch => Metric::ShedBatches,
            RequestKind::Conditional => Metric::ShedConditionals,
            RequestKind::ContendedConditional => Metric::ShedContendedConditionals,
            RequestKind::Transaction => Metric::ShedTransactions,
            RequestKind::ContendedTransaction => Metric::ShedContendedTransactions,
        }
    }
}
