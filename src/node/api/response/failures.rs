//! Tells the failures of a node from the mistakes of its clients, and reports them to the operator.

use super::encode::Encoder;
use super::error::{ApiError, Problem};
use crate::http::server::status::Status;
use crate::node::api::prefix_rules::RuleId;
use crate::node::messages::outcome::PartialBatch;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;

impl Encoder {
    /// Returns the content of an error response. If `rule` has chosen the consistency level of the request, the message
    /// of an error that the level can cause names it.
    pub(super) fn problem<'e>(&self, error: &'e ApiError, rule: Option<RuleId>) -> Problem<'e> {
        let mut problem = error.problem();
        let rule = rule.filter(|_| depends_on_level(error));
        if let Some(rule) = rule.and_then(|id| self.prefix_rules.as_ref()?.describe(id)) {
            problem.text = format!("{rule}: {}", problem.text).into();
        }
        problem
    }

    /// If `error` means that the node has failed to serve a valid request, counts it and logs its kind once a minute.
    pub(in crate::node::api) fn report_failure(&self, error: &ApiError, problem: &Problem<'_>) {
        let Problem { status, code, text } = problem;
        let is_unsupported = matches!(status, Status::NotImplemented | Status::VersionNotSupported);
        // A client can ask for a version that has never existed, and a stop or a size limit is intended.
        let is_expected = ["stale", "stopping", "quota_exceeded"].contains(code) || matches!(error, ApiError::Peer(_));
        if status.code() < 500 || is_unsupported || is_expected {
            return;
        }
        self.counters.count(Metric::Failures);
        let line = format!("a request failed with {} {code}: {text}", status.code());
        self.logger.warn_once_a_minute(code, &line);
    }
}

/// True if the request might have succeeded with another consistency level.
fn depends_on_level(error: &ApiError) -> bool {
    match error {
        ApiError::PartialDeletion { cause, .. } => depends_on_level(cause),
        ApiError::Store(failure) | ApiError::PartialBatch(PartialBatch { failure, .. }) => matches!(
            failure,
            Failure::NotApplied { .. }
                | Failure::Uncertain { .. }
                | Failure::Unavailable { .. }
                | Failure::TimedOut { .. }
                | Failure::Undecided
                | Failure::MemberSilent(_)
                | Failure::Lost
                | Failure::NoLocalReplica
                | Failure::ZoneFilling
        ),
        _ => false,
    }
}
