//! A conditional write that accepts any of several versions: `If-Match` with a list of tags.
//!
//! A compare-and-set names one version, also between members. If it fails and the current version is in the list, the
//! write is tried again with that version. Each attempt is atomic, and a failed one writes nothing, so the last attempt
//! alone decides the outcome. The versions of a key only rise, so there is at most one more attempt than versions.

use super::Cas;
use super::rounds::Step;
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Command, Rejection};
use crate::base::version::Version;
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTicket, ReplyTo};
use crate::node::messages::mesh::{CasRequest, Reply};

/// The state needed for the next attempt.
pub(super) struct AnyOf {
    reply_to: ReplyTo,
    cas: CasRequest,
    versions: Vec<Version>,
}

impl Cas {
    /// Like [`Cas::start`], but the write also succeeds if the key has one of `versions`.
    pub(super) fn start_any_of(
        &mut self,
        core: &mut Core,
        reply_to: ReplyTo,
        cas: CasRequest,
        versions: Vec<Version>,
    ) -> Option<Step> {
        if versions.is_empty() {
            return self.start(core, reply_to, cas);
        }
        let ticket = self.any_of.insert(AnyOf { reply_to, cas: cas.clone(), versions });
        self.start(core, CoordinatorTicket::AnyOf(ticket).into(), cas)
    }

    /// Handles the outcome of an attempt, and either tries again or passes the outcome on.
    pub(in crate::node::coordinator) fn on_any_of(
        &mut self,
        core: &mut Core,
        ticket: u64,
        reply: Reply,
    ) -> Option<Step> {
        let mut any_of = self.any_of.remove(ticket)?;
        match (reply, &mut any_of.cas.proposal.command) {
            (Reply::Verdict(verdict), Command::Write(write))
                if verdict.result == Err(Rejection::ConditionFalse) && any_of.versions.contains(&verdict.version) =>
            {
                write.condition = Condition::Is(verdict.version);
                any_of.versions.retain(|version| *version > verdict.version);
                self.start_any_of(core, any_of.reply_to, any_of.cas, any_of.versions)
            }
            (reply, _) => self.answer(any_of.reply_to, reply),
        }
    }
}
