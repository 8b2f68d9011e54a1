//! Forwards compare-and-set requests to the proposer of their key.
//!
//! Three kinds of request take this path:
//!
//! - A client's conditional write.
//! - A plain write that was preempted by a promise, with `Condition::Missed`.
//! - A read that was preempted by a promise, with `Condition::Never`.
//!
//! A request goes to the core that owns its key, and from there to the first replica that is up. If that replica
//! refuses, the next one is tried, and finally this node proposes itself. A forwarded write is sent again only after a
//! definite refusal, because it could otherwise be applied twice.

use super::outcome::Denied;
use super::write::Draft;
use super::{Router, Waiting};
use crate::base::condition::{Condition, Proposal};
use crate::base::hash::KeyHash;
use crate::base::level::Level;
use crate::base::member::NodeId;
use crate::base::record::{OwnedEntry, OwnedRow, OwnedState};
use crate::base::slices::Slice;
use crate::base::version::Version;
use crate::cluster::quorum::Need;
use crate::cluster::{PeerState, majority};
use crate::node::mailbox::Asker;
use crate::node::mesh::{Ask, Failure, Motion, Reply};
use crate::node::peer::links::{Heard, What};
use crate::wire::message::{Message, Why};
use crate::wire::order::Order;

/// The maximum number of rows of one preempted write that are resolved concurrently.
const APPEALS_MAX: usize = 64;

/// A compare-and-set request that was forwarded to another member.
pub(super) struct Forwarded {
    asker: Asker,
    motion: Motion,
    /// The position of that member among the key's replicas.
    leader: usize,
}

/// A plain write that enough replicas have stored, but too few of them without a higher promise. For each row, the
/// proposer either confirms that it took effect or writes it again.
pub(super) struct Appeal {
    /// The write, with the rows that have not been sent to the proposer yet.
    draft: Draft,
    /// The number of rows whose outcome is not known yet.
    unanswered: usize,
}

impl Router {
    /// Fails if requests may not have a condition or a TTL at present. Both need rows with metadata.
    pub(crate) fn may_use_fields(&self) -> Result<(), Denied> {
        let may = self
            .cluster
            .as_ref()
            .map_or(Ok(()), |cluster| cluster.members.may_use_fields());
        may.map_err(|why| Denied::NotServing { why, write: true })
    }

    /// Like [`Router::write_needed`], but for a conditional write, which needs at least a majority.
    pub(crate) fn decision_needed(&self, level: Level) -> Result<Need, Denied> {
        let (needed, least) = (self.write_needed(level)?.count, majority(self.copies()));
        if needed < least && level != Level::Default {
            return Err(Denied::Minority { least });
        }
        self.may_use_fields()
            .map(|()| self.at_least_majority(needed))
    }

    /// True if a write at this level can be made conditional without needing more replicas than it already does.
    pub(crate) fn can_deduplicate(&self, level: Level) -> bool {
        self.write_needed(level).is_ok_and(Need::is_majority) && self.may_use_fields().is_ok()
    }

    /// Starts a compare-and-set, on any core. The outcome is delivered as a reply.
    pub(crate) fn decide(&mut self, asker: Asker, motion: Motion) {
        let hash = KeyHash::of(&motion.key);
        let shard = hash.shard(self.shards.owners.shards());
        let failure = match self.shards.is_ours(shard) {
            true => {
                match self.enough_are_alive(hash, self.at_least_majority(motion.proposal.needed)) {
                    Ok(()) => return self.forward(asker, motion, 0),
                    Err(failure) => failure,
                }
            }
            false => match self.shards.way_to(shard) {
                Ok(core) => return self.shards.ask(core, asker, Ask::Decide(Box::new(motion))),
                Err(failure) => failure,
            },
        };
        self.reply(asker, refusal(motion.proposal.condition, failure));
    }

    /// Builds a request that only reads a key through its proposer, which also closes the key's open promises.
    pub(super) fn inquiry(&self, key: Box<[u8]>) -> Motion {
        let proposal = Proposal {
            condition: Condition::Never,
            needed: majority(self.copies()),
            change: OwnedEntry {
                version: Version::ZERO,
                state: OwnedState::Deleted,
            },
        };
        Motion {
            key,
            proposal,
            from: None,
        }
    }

    /// The first replica at or after position `from` that is up, with its position. `None` if there is none, or if it
    /// is this node.
    fn leader(&self, hash: KeyHash, from: usize) -> Option<(usize, NodeId)> {
        let members = &self.cluster.as_ref()?.members;
        let replicas = members
            .layout
            .replicas(Slice::of(hash.token()))
            .iter()
            .copied();
        let leader = replicas
            .enumerate()
            .skip(from)
            .find(|(_, node)| members.peers.state(*node) == PeerState::Up);
        leader.filter(|(_, node)| !self.is_me(*node))
    }

    /// Sends the request to the first usable replica at or after position `from`, or else queues it on this node.
    fn forward(&mut self, asker: Asker, motion: Motion, from: usize) {
        let hash = KeyHash::of(&motion.key);
        let Some((leader, node)) = self.leader(hash, from).filter(|_| motion.from.is_none()) else {
            return self.enqueue(asker, motion);
        };
        let message = Message::Order(Order::Decide {
            key: &motion.key,
            condition: motion.proposal.condition,
            needed: motion.proposal.needed,
            change: motion.proposal.change.as_entry(),
        });
        let ticket = self.waiting.reserve();
        if self
            .send(node, Some(hash), (ticket, What::Decide), &message)
            .is_err()
        {
            self.waiting.free(ticket);
            return self.forward(asker, motion, leader + 1);
        }
        let forwarded = Box::new(Forwarded {
            asker,
            motion,
            leader,
        });
        self.waiting
            .give_back(ticket, Waiting::Forwarded(forwarded));
        self.set_deadline(ticket);
    }

    /// Handles the proposer's response to a forwarded request.
    pub(super) fn on_forwarded(&mut self, ticket: u64, heard: Heard) {
        let Some(Waiting::Forwarded(forwarded)) = self.waiting.remove(ticket) else {
            return;
        };
        let Forwarded {
            asker,
            motion,
            leader,
        } = *forwarded;
        if let Heard::Verdict { version, .. } = heard {
            // The client's next write through this node must get a higher version, whatever its consistency level.
            self.shards.observe(version);
        }
        let outcome = match heard {
            Heard::Got(row) => return self.reply(asker, Reply::Got(Ok(row))),
            _ if motion.proposal.condition == Condition::Never => {
                return self.forward(asker, motion, leader + 1);
            }
            Heard::Verdict {
                done: true,
                version,
            } => Ok(version),
            Heard::Verdict { version, .. } => Err(Failure::Unmet(version)),
            Heard::Refused(Why::Contended) => Err(Failure::Contended),
            Heard::Refused(why) if why != Why::Unknown => {
                return self.forward(asker, motion, leader + 1);
            }
            _ => Err(Failure::Undecided),
        };
        self.reply(asker, Reply::Written(outcome));
    }

    /// Resolves a preempted plain write through the proposers of its keys.
    pub(super) fn appeal(&mut self, draft: Draft) {
        let unanswered = draft.rows.len();
        let ticket = self
            .waiting
            .insert(Waiting::Appeal(Box::new(Appeal { draft, unanswered })));
        (0..unanswered.min(APPEALS_MAX)).for_each(|_| self.appeal_next(ticket));
    }

    fn appeal_next(&mut self, ticket: u64) {
        if let Some(Waiting::Appeal(appeal)) = self.waiting.get_mut(ticket)
            && let Some(OwnedRow { key, entry }) = appeal.draft.rows.pop()
        {
            let proposal = Proposal {
                condition: Condition::Missed(entry.version),
                needed: appeal.draft.needed.count,
                change: entry,
            };
            self.decide(
                Asker::Appeal(ticket),
                Motion {
                    key,
                    proposal,
                    from: None,
                },
            );
        }
    }

    pub(super) fn on_appeal(&mut self, ticket: u64, reply: &Reply) {
        let Some(Waiting::Appeal(appeal)) = self.waiting.get_mut(ticket) else {
            return;
        };
        appeal.unanswered -= 1;
        let outcome = match reply {
            Reply::Written(Ok(_)) if appeal.unanswered > 0 => return self.appeal_next(ticket),
            Reply::Written(Ok(version)) => Ok(*version),
            // Replicas have stored the row, so the outcome is unknown even if this step was refused.
            _ => Err(Failure::Undecided),
        };
        let client = appeal.draft.client;
        self.waiting.remove(ticket);
        self.reply(client, Reply::Written(outcome));
    }
}

/// Wraps a failure in the reply type that the requester expects: that of a read for `Condition::Never`, and otherwise
/// that of a write.
pub(super) fn refusal(condition: Condition, failure: Failure) -> Reply {
    match (condition, failure) {
        (Condition::Never, _) => Reply::Got(Err(failure)),
        (
            _,
            Failure::Unavailable { alive, needed }
            | Failure::TimedOut {
                answered: alive,
                needed,
            },
        ) => Reply::Written(Err(Failure::NotApplied {
            alive: alive.min(needed - 1),
            needed,
        })),
        _ => Reply::Written(Err(failure)),
    }
}
