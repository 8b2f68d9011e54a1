//! Resolves a plain write that enough replicas have stored, but too few of them without a higher promise. For each row,
//! the proposer either confirms that it took effect or writes it again.

use super::Cas;
use super::rounds::Step;
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Proposal, Verdict};
use crate::base::record::OwnedRow;
use crate::node::coordinator::write::WriteRequest;
use crate::node::core::Core;
use crate::node::messages::address::CoordinatorTicket;
use crate::node::messages::mesh::{CasRequest, Reply};
use crate::node::shared::failure::Failure;

/// The maximum number of rows of one preempted write that are resolved at a time.
pub(super) const CONCURRENT_RESOLUTIONS_MAX: usize = 64;

pub(super) struct PreemptedWrite {
    /// The write, with the rows that have not been sent to the proposer yet.
    request: WriteRequest,
    /// The number of rows whose outcome is not known yet.
    unanswered: usize,
}

impl PreemptedWrite {
    pub(super) fn new(request: WriteRequest) -> PreemptedWrite {
        PreemptedWrite { unanswered: request.rows.len(), request }
    }
}

impl Cas {
    pub(super) fn resolve_next_row(&mut self, core: &mut Core, ticket: u64) -> Option<Step> {
        let write = &mut self.preempted.get_mut(ticket)?.request;
        let OwnedRow { key, entry } = write.rows.pop()?;
        let condition = Condition::Skipped(entry.version);
        let proposal = Proposal::replace(condition, write.needed.count(), entry);
        let cas = CasRequest::new(key, proposal);
        self.start(core, CoordinatorTicket::PreemptedWrite(ticket).into(), cas)
    }

    pub(in crate::node::coordinator) fn on_row_resolved(
        &mut self,
        core: &mut Core,
        ticket: u64,
        reply: &Reply,
    ) -> Option<Step> {
        let preempted = self.preempted.get_mut(ticket)?;
        preempted.unanswered -= 1;
        let outcome = match *reply {
            Reply::Verdict(Verdict { version, result: Ok(_), .. }) => Ok(version),
            // Replicas have stored the row, so the outcome is unknown even if this step was refused.
            _ => Err(Failure::Undecided),
        };
        if outcome.is_ok() && preempted.unanswered > 0 {
            return self.resolve_next_row(core, ticket);
        }
        let client = self.preempted.remove(ticket)?.request.client;
        self.answer(client, Reply::Written(outcome))
    }
}
