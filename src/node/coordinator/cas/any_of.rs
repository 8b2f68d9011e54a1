//! A conditional write that accepts any of several versions: `If-Match` with a list of tags.
//!
//! A compare-and-set names one version, also between members. If it fails and the current version is in the list, the
//! write is tried again with that version. Each attempt is atomic, and a failed one writes nothing, so the last attempt
//! alone decides the outcome. The versions of a key only rise, so there is at most one more attempt than versions.

use crate::base::condition::Condition;
use crate::base::version::Version;
use crate::node::coordinator::{Coordinator, Pending};
use crate::node::shared::mailbox::ReplyTo;
use crate::node::shared::mesh::{CasRequest, Failure, Reply};

/// The state needed for the next attempt.
pub(in crate::node::coordinator) struct AnyOf {
    reply_to: ReplyTo,
    cas: CasRequest,
    versions: Vec<Version>,
}

impl Coordinator {
    /// Like [`Coordinator::start_cas`], but the write also succeeds if the key has one of `versions`.
    pub(crate) fn start_cas_any_of(
        &mut self,
        reply_to: ReplyTo,
        cas: CasRequest,
        versions: Vec<Version>,
    ) {
        if versions.is_empty() {
            return self.start_cas(reply_to, cas);
        }
        let attempt = CasRequest {
            key: cas.key.clone(),
            proposal: cas.proposal.clone(),
            update: cas.update,
            forwarded_by: cas.forwarded_by,
        };
        let any_of = AnyOf {
            reply_to,
            cas,
            versions,
        };
        let ticket = self.pending.insert(Pending::AnyOf(Box::new(any_of)));
        self.start_cas(ReplyTo::AnyOf(ticket), attempt);
    }

    /// Handles the outcome of an attempt, and either tries again or passes the outcome on.
    pub(in crate::node::coordinator) fn on_any_of(&mut self, ticket: u64, reply: Reply) {
        let Some(Pending::AnyOf(mut any_of)) = self.pending.remove(ticket) else {
            return;
        };
        match reply {
            Reply::Written(Err(Failure::ConditionFailed(current)))
                if any_of.versions.contains(&current) =>
            {
                any_of.cas.proposal.condition = Condition::Is(current);
                any_of.versions.retain(|version| *version > current);
                self.start_cas_any_of(any_of.reply_to, any_of.cas, any_of.versions);
            }
            reply => self.reply(any_of.reply_to, reply),
        }
    }
}
