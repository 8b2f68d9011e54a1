//! A conditional write below a prefix that is beyond its size limit. It is allowed if it makes the value shorter or
//! renews a lock, so that the limit does not prevent its own cure.
//!
//! The value is read first. It cannot change unnoticed before the write, whose condition names its version.

use super::call::{Advanced, Call, Progress};
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Command, Proposal};
use crate::base::consistency::ConsistencyLevel;
use crate::base::version::Version;
use crate::cluster::cas::current_row::CurrentRow;
use crate::node::api::conn::context::Context;
use crate::node::api::response::error::ApiError;
use crate::node::coordinator::read::ReadOptions;
use crate::node::messages::address::{CoordinatorTicket, RequestId};
use crate::node::messages::mesh::CasRequest;
use crate::node::messages::outcome::Outcome;
use crate::node::shared::counters::{Metric, WriteKind};
use crate::node::shared::failure::Failure;
use crate::node::shared::prefix_usage::PrefixUsage;

pub(crate) struct ShrinkingWrite {
    limit: PrefixUsage,
    /// The write, until it has been started.
    unsent: Option<CasRequest>,
    /// The outcome of the read, if that was known at once.
    read: Option<Outcome>,
}

impl ShrinkingWrite {
    #[cold]
    pub(super) fn start(
        context: &mut Context<'_>,
        request_id: RequestId,
        key: &[u8],
        proposal: Proposal,
        limit: PrefixUsage,
    ) -> Result<ShrinkingWrite, ApiError> {
        let needed = context.core.admission().read_quorum(ConsistencyLevel::Quorum)?;
        let found = context.coordinator.get(context.core, key, ReadOptions::any_version(needed), request_id, |entry| {
            Outcome::Found(entry.map(|entry| entry.to_owned()))
        });
        let read = found.map(|found| found.unwrap_or_else(Outcome::Failed));
        Ok(ShrinkingWrite { limit, unsent: Some(CasRequest::new(key.into(), proposal)), read })
    }

    /// Starts the write or writes the response, if the current step has ended.
    #[cold]
    pub(super) fn advance(&mut self, context: &mut Context<'_>, call: Call, outcome: Option<Outcome>) -> Advanced {
        let Some(outcome) = outcome.or(self.read.take()) else {
            return Ok(Progress::Waiting);
        };
        let Some(request) = self.unsent.take() else {
            context.encoder.encode_outcome(context.out, call.options, &outcome);
            return Ok(Progress::Done);
        };
        if let Outcome::Failed(failure) = outcome {
            // Only the read has failed, so the client must not be told that its write may have had an effect.
            let failure = if failure.may_have_applied() { Failure::Busy } else { failure };
            context.encoder.encode_outcome(context.out, call.options, &Outcome::Failed(failure));
            return Ok(Progress::Done);
        }
        let Some(request) = admit(request, &outcome, context.encoder.now_ms) else {
            return Err(ApiError::QuotaExceeded(Box::new(self.limit.clone())));
        };
        context.encoder.counters.count(Metric::Writes);
        let client = CoordinatorTicket::WritingClient { request_id: call.id, written: WriteKind::Put }.into();
        context.coordinator.start_cas_any_of(context.core, client, request, Vec::new());
        Ok(Progress::Waiting)
    }
}

/// Returns the request to send, if it can only shrink or renew the value that `read` has found.
fn admit(mut request: CasRequest, read: &Outcome, now_ms: u64) -> Option<CasRequest> {
    let (Outcome::Found(row), Command::Write(write)) = (read, &mut request.proposal.command) else {
        return None;
    };
    let current = CurrentRow::of(row.as_ref(), now_ms);
    if write.condition != Condition::Is(current.lineage.first) {
        // The length of the named version is unknown, so nothing may be written. The proposer still tells the client
        // the current version, or recognises a repeated request.
        write.condition = Condition::Is(Version::IMPOSSIBLE);
        return Some(request);
    }
    current.is_shrunk_or_renewed_by(write).then_some(request)
}
