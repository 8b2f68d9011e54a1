//! Pure. The logic of leaderless replication, without I/O: replica placement, quorum reads and writes, repair, failure
//! detection, compare-and-set and membership changes.
//!
//! Each state machine is synchronous: it takes events and returns actions. A driver in `node` sends the messages, runs
//! the timers and frees the request at the end. Each read or write has its own state machine, on the core that
//! coordinates the request:
//!
//! ```text
//!            start(plan)                                                  on(event), on(event), ..
//!  driver ─────────────▶ state machine ─▶ actions ─▶ driver ─▶ replicas ───────────▶ state machine ─▶ actions ..
//!
//!  actions:   Send, Full, Digest, Repair    a request to one replica, followed by one event about that replica
//!             Hint                          store a hint in this core's hint log; no event follows
//!             Answer                        emitted once: answer the client now, even if requests are in flight
//!             Finished                      emitted once and last: no further event matters
//! ```
//!
//! Events that are late, duplicated, or from a node that was never sent a request are ignored. The driver must carry
//! out the actions in order, and before it delivers the next event.
//!
//! Terms (docs/glossary.md and docs/internals/glossary.md have the full list):
//!
//! ```text
//! ring             the consistent-hash ring: the members' tokens, sorted on the circle of 64-bit hashes
//! slice            one of 4096 equal token ranges; the unit of ownership, streaming and repair
//! replica          a member that stores the keys of a slice, or that member's copy of one key
//! preference list  the replicas of a slice in order of their ring positions (there is no primary)
//! coordinator      the core that plans a client's request, assigns its version and sends it to the replicas
//! hint             a write that a replica missed, kept by the coordinator for replay; never counts towards a quorum
//! tombstone        a row that records a deletion, with a version of its own; compared and repaired like a value
//! ballot           the version under which a conditional write is attempted; replicas promise it first
//! digest           the version and checksum of a replica's row, returned instead of the value
//! epoch            a numbered state of the membership, with one configuration (stable) or two (joint)
//! staying replica  a replica in both configurations; a leaving one is only in the old, a joining one only in the new
//! epoch fence      the oldest epoch whose requests a member still serves
//! ```
//!
//! This module does not use sockets, frames or clocks. Liveness ([`PeerState`]) and latency never change which nodes
//! are replicas; they only decide which replicas are sent requests.

pub(crate) mod anti_entropy;
pub(crate) mod cas;
pub(crate) mod change;
pub(crate) mod clock;
pub(crate) mod digest;
pub(crate) mod epoch;
pub(crate) mod epoch_rpc;
pub(crate) mod formation;
pub(crate) mod hints;
pub(crate) mod latency;
pub(crate) mod live_merge;
pub(crate) mod merge;
pub(crate) mod placement;
pub(crate) mod purge;
pub(crate) mod quorum;
pub(crate) mod quorum_tracker;
pub(crate) mod read;
pub(crate) mod ring;
pub(crate) mod scan_plan;
pub(crate) mod standing;
pub(crate) mod transaction;
pub(crate) mod trusted_clock;
pub(crate) mod vote;
pub(crate) mod write;

use crate::base::member::NodeId;

/// The maximum number of replicas of one key. A larger `CLUSTER_REPLICATION_FACTOR` is rejected at startup, so that a
/// request can store its replicas inline, without an allocation.
pub(crate) const REPLICAS_MAX: usize = 8;

/// Returns the smallest number of replicas that is more than half of the given number.
#[must_use]
pub(crate) fn majority(replica_count: u16) -> u16 {
    replica_count / 2 + 1
}

/// The part of a member's [`standing::Standing`] that operators see, and that can be known without reading the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) enum PeerState {
    /// The member is Responsive, Quiet or Silent.
    #[default]
    Up,
    /// The member has been silent for a while. It is still sent requests, but other replicas are preferred.
    Suspect,
    /// The member is sent no requests. The writes that it misses are stored as hints.
    Down,
}

impl PeerState {
    /// True if a request may go on counting on the member. A patient one waits for a Suspect member too.
    pub(crate) fn is_usable(self, is_patient: bool) -> bool {
        self == PeerState::Up || is_patient && self == PeerState::Suspect
    }
}

/// One replica of a key, with its state at the time the request was planned. The request learns of later state changes
/// only through failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub node: NodeId,
    pub state: PeerState,
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::fmt::Display;

    /// Parses `n3`.
    pub(crate) fn node(word: &str) -> NodeId {
        let digits = word.strip_prefix('n').expect("a node is n and a number");
        NodeId(digits.parse().expect("a node is n and a number"))
    }

    /// Parses `n1,n2?,n3!`: `?` is Suspect, `!` is Down.
    pub(crate) fn targets(list: &str) -> Vec<Target> {
        list.split(',')
            .map(|word| Target {
                node: node(word.trim_end_matches(['?', '!'])),
                state: match word.chars().last() {
                    Some('?') => PeerState::Suspect,
                    Some('!') => PeerState::Down,
                    _ => PeerState::Up,
                },
            })
            .collect()
    }

    /// Returns the value of the word `name=value`, if there is one.
    pub(crate) fn field<'a>(words: &[&'a str], name: &str) -> Option<&'a str> {
        words.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
    }

    /// Formats one line of a test transcript: an input event, and the actions that it caused.
    pub(crate) fn transcript_line(cause: &str, actions: impl Iterator<Item = impl Display>) -> String {
        let actions: Vec<String> = actions.map(|action| action.to_string()).collect();
        if actions.is_empty() { format!("{cause}: -\n") } else { format!("{cause}: {}\n", actions.join(", ")) }
    }
}
