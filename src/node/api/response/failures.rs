//! Tells the failures of a node from the mistakes of its clients, and reports them to the operator.

use super::encode::Encoder;
use super::error::{ApiError, Problem};
use crate::http::server::status::Status;
use crate::node::shared::counters::Metric;

impl Encoder {
    /// If `error` means that the node has failed to serve a valid request, counts it and logs its kind once a minute.
    pub(in crate::node::api) fn report_failure(&self, error: &ApiError, problem: &Problem<'_>) {
        let Problem { status, code, text } = problem;
        let is_unsupported = matches!(status, Status::NotImplemented | Status::VersionNotSupported);
        // A client can ask for a version that has never existed, and a stop is intended.
        let is_expected = ["stale", "stopping"].contains(code) || matches!(error, ApiError::Peer(_));
        if status.code() < 500 || is_unsupported || is_expected {
            return;
        }
        self.counters.count(Metric::Failures);
        let line = format!("a request failed with {} {code}: {text}", status.code());
        self.logger.warn_once_a_minute(code, &line);
    }
}
