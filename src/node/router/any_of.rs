//! A conditional write that accepts any of several versions: `If-Match` with a list of tags.
//!
//! A compare-and-set names one version, also between members. If it fails and the current version is in the list, the
//! write is tried again with that version. Each attempt is atomic, and a failed one writes nothing, so the last attempt
//! alone decides the outcome. The versions of a key only rise, so there is at most one more attempt than versions.

use super::{Router, Waiting};
use crate::base::condition::Condition;
use crate::base::version::Version;
use crate::node::mailbox::Asker;
use crate::node::mesh::{Failure, Motion, Reply};

/// The state needed for the next attempt.
pub(super) struct AnyOf {
    asker: Asker,
    motion: Motion,
    versions: Vec<Version>,
}

impl Router {
    /// Like [`Router::decide`], but the write also succeeds if the key has one of `versions`.
    pub(crate) fn decide_any_of(&mut self, asker: Asker, motion: Motion, versions: Vec<Version>) {
        if versions.is_empty() {
            return self.decide(asker, motion);
        }
        let attempt = Motion {
            key: motion.key.clone(),
            proposal: motion.proposal.clone(),
            from: motion.from,
        };
        let any_of = AnyOf {
            asker,
            motion,
            versions,
        };
        let ticket = self.waiting.insert(Waiting::AnyOf(Box::new(any_of)));
        self.decide(Asker::AnyOf(ticket), attempt);
    }

    /// Handles the outcome of an attempt, and either tries again or passes the outcome on.
    pub(super) fn on_any_of(&mut self, ticket: u64, reply: Reply) {
        let Some(Waiting::AnyOf(mut any_of)) = self.waiting.remove(ticket) else {
            return;
        };
        match reply {
            Reply::Written(Err(Failure::Unmet(current))) if any_of.versions.contains(&current) => {
                any_of.motion.proposal.condition = Condition::Is(current);
                any_of.versions.retain(|version| *version > current);
                self.decide_any_of(any_of.asker, any_of.motion, any_of.versions);
            }
            reply => self.reply(any_of.asker, reply),
        }
    }
}
