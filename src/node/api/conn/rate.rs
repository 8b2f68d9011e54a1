//! Counts the requests of each token, and refuses those beyond its rate.

use super::context::Context;
use crate::base::limits::TOKEN_RATE_ITEMS_PER_REQUEST;
use crate::node::api::auth::tokens::Grant;
use crate::node::api::request::op::{DataOp, NodeOp, Op};
use crate::node::api::response::error::ApiError;
use crate::node::messages::backup::BackupRequest;

impl Context<'_> {
    /// Counts a request, even an invalid one. If its token has no allowance left, replaces it with the refusal.
    #[inline(never)]
    pub(super) fn charge(&self, grant: &Grant, decoded: &mut Result<Op<'_>, ApiError>) {
        let counters = &self.encoder.counters.tokens;
        counters.count_request(grant.index);
        if matches!(decoded, Ok(Op::Node(NodeOp::Backup(request))) if self.is_exempt(request)) {
            return;
        }
        let requests = if let Ok(Op::Data(op)) = decoded { cost(op) } else { 1 };
        if let Some(rate) = &grant.rate
            && let Err(wait) = rate.take(self.now, requests)
            // Waiting would not help an invalid request, and the log must show a lack of rights.
            && decoded.is_ok()
        {
            counters.count_refusal(grant.index);
            let seconds = wait.as_secs_f64().ceil() as u64;
            *decoded = Err(ApiError::RateLimited { per_second: rate.per_second, seconds });
        }
    }

    /// True for the requests of `kvstore backup` that must not wait: those during which the transactions of all tokens
    /// are held, and the reports without which its backup counts as a leftover.
    fn is_exempt(&self, request: &BackupRequest) -> bool {
        match request {
            BackupRequest::Hold(..) | BackupRequest::Report(..) => true,
            BackupRequest::Create(name) => self.admin.backups.holds.includes(name, self.core.now()),
            _ => false,
        }
    }
}

/// Returns the number of requests as which an operation counts.
fn cost(op: &DataOp<'_>) -> u64 {
    let items = match op {
        DataOp::Batch(items, ..) => items.len(),
        DataOp::MultiGet { keys, .. } => keys.len(),
        DataOp::Transaction(request) => request.items.len(),
        DataOp::Past(request) => return cost(&request.read),
        DataOp::Get { .. } | DataOp::Write(_) | DataOp::TerraformState(_) => 1,
        // The number of keys in a range is not known in advance.
        DataOp::Scan(_) | DataOp::DeletePrefix(_) | DataOp::Watch(_) => 1,
    };
    items.div_ceil(TOKEN_RATE_ITEMS_PER_REQUEST).max(1) as u64
}
