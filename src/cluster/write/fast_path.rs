//! Pure. The fast path of a write to a majority, which takes one round trip instead of two
//! (docs/decisions/0087-fast-paths.md).
//!
//! It applies if the coordinator's replica and any one peer are a majority. The coordinator picks a version above all
//! that its replica has, and sends the row to peers that store it only if they have nothing as new. The first peer to
//! confirm that has answered the version query, and the write goes on like any other.
//!
//! ```text
//!                           ┌ one confirms ─────────────▶ Send to the other replicas, including the coordinator's
//!  Offer to peers ──────────┼ all decline or refuse ────▶ Restart: no replica has the row
//!                           └ none confirms, one is lost ▶ Unknown
//! ```
//!
//! Fast rounds and the commits of fast transactions take the same path, with other preconditions. A peer confirms those
//! only by storing the row.
//!
//! Invariants:
//! - A replica gets the row only after a majority has shown nothing as new since the request began.
//! - A version is given up only if no replica has stored it. A read could otherwise return the value under both.

use super::{Action, Event, Write};
use crate::base::bugs::{self, Bug};
use crate::base::member::NodeId;
use crate::base::version::Version;
use crate::cluster::Target;
use crate::cluster::quorum::{Quorum, ReplicaMask};

/// The state of a fast write whose version no peer has confirmed yet.
#[derive(Debug)]
pub(crate) struct FastPath {
    /// The peers that have been asked, and have not replied.
    unanswered: ReplicaMask,
    /// The peers that could confirm the version, but are slow or have not been heard lately. Only a hedge asks them.
    spare: ReplicaMask,
    /// The highest version that a declining peer has named.
    bound: Option<Version>,
}

impl FastPath {
    /// The masks refer to the targets of the write.
    pub(crate) fn new(asked: ReplicaMask, spare: ReplicaMask) -> FastPath {
        debug_assert!(asked != 0 && asked & spare == 0, "some peer is asked at once");
        FastPath { unanswered: asked, spare, bound: None }
    }

    /// Makes spares of the peers that an `earlier` plan has not asked. Returns `None` if no peer is left to ask.
    pub(crate) fn limited_to(self, earlier: &FastPath) -> Option<FastPath> {
        let asked = self.unanswered & earlier.unanswered;
        (asked != 0).then(|| FastPath::new(asked, (self.unanswered | self.spare) & !asked))
    }
}

impl Write {
    /// Like [`Write::start`], for a row whose version no peer has confirmed. The first target is this node.
    pub(crate) fn start_fast(targets: &[Target], quorum: Quorum, fast_path: FastPath, out: &mut Vec<Action>) -> Write {
        debug_assert!(out.is_empty(), "only the actions of this write are replaced");
        let mut write = Write::start(targets, quorum, None, out);
        if !write.finished {
            out.truncate(usize::from(bugs::is_active(Bug::OwnCopyLoggedAtOnce)));
            out.extend(write.targets.nodes(fast_path.unanswered).map(Action::Offer));
            write.fast_path = Some(fast_path);
        }
        write
    }

    /// True while no peer has confirmed the row of a fast path.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.fast_path.is_some()
    }

    /// Returns the peer that [`Event::Hedge`] would ask, if there is one.
    pub(crate) fn spare_peer(&self) -> Option<NodeId> {
        self.targets.nodes(self.fast_path.as_ref()?.spare).next()
    }

    /// Returns, after [`Action::Restart`], a version that the key did not exceed on a majority. `None` means that no
    /// peer has named one.
    pub(crate) fn declined_bound(&self) -> Option<Version> {
        self.fast_path.as_ref()?.bound
    }

    /// Handles an event of a write whose version is not confirmed, after [`Write::on`] has noted the replica's state.
    pub(super) fn follow_fast_path(&mut self, event: Event, out: &mut Vec<Action>) {
        let Some(fast_path) = &mut self.fast_path else {
            return;
        };
        let is_awaited = |node| self.targets.bit_of(node) & fast_path.unanswered != 0;
        match event {
            Event::Confirmed(node) | Event::Applied(node) if is_awaited(node) => return self.confirm(out),
            Event::Declined(node, bound) if is_awaited(node) => {
                fast_path.unanswered &= !self.targets.bit_of(node);
                fast_path.bound = fast_path.bound.max(bound);
                if bugs::is_active(Bug::DeclinedVersionKept) {
                    return self.confirm(out);
                }
                if bugs::is_active(Bug::RestartedAfterOneDecline) {
                    fast_path.unanswered = 0;
                }
            }
            Event::Hedge => {
                let spare = std::mem::take(&mut fast_path.spare);
                fast_path.unanswered |= spare;
                out.extend(self.targets.nodes(spare).map(Action::Offer));
            }
            _ => fast_path.unanswered &= self.sent,
        }
        if fast_path.unanswered != 0 {
            return;
        }
        if self.lost == 0 {
            self.finished = true;
            out.push(Action::Restart);
        } else if fast_path.spare & self.sent == 0 {
            // A lost peer may have the row, so the version can be neither given up nor used.
            self.lose(self.targets.all);
        }
    }

    /// Sends the row to the replicas that have waited for the confirmation of its version.
    fn confirm(&mut self, out: &mut Vec<Action>) {
        if let Some(fast_path) = self.fast_path.take() {
            out.extend(self.targets.nodes(self.sent & !fast_path.unanswered).map(Action::Send));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::PeerState;
    use crate::cluster::write::{Outcome, Refusal};

    const OWN: NodeId = NodeId(0);
    const NEAR: NodeId = NodeId(1);
    const FAR: NodeId = NodeId(2);
    const NEWER: Option<Version> = Some(Version { hlc: 9, origin: 0 });
    const UNKNOWN: [Action; 2] = [Action::Answer(Outcome::Unknown { acks: 0 }), Action::Finished];

    /// Starts a write that asks both peers, or only the near one, and checks the actions that follow each event.
    fn check(asks_both: bool, steps: &[(Event, &[Action])]) -> Write {
        let targets = [OWN, NEAR, FAR].map(|node| Target { node, state: PeerState::Up });
        let fast_path = if asks_both { FastPath::new(0b110, 0) } else { FastPath::new(0b010, 0b100) };
        let mut out = Vec::new();
        let mut write = Write::start_fast(&targets, Quorum::stable(3, 2), fast_path, &mut out);
        write.await_replica(OWN);
        assert_eq!(out, [NEAR, FAR].map(Action::Offer)[..1 + usize::from(asks_both)]);
        for (event, expected) in steps {
            out.clear();
            write.on(*event, &mut out);
            assert_eq!(out, *expected, "after {event:?}");
        }
        write
    }

    #[test]
    fn the_first_confirmation_sends_the_row_to_all_that_lack_it() {
        let stored = Action::Answer(Outcome::Stored { acks: 2 });
        check(
            true,
            &[
                (Event::Confirmed(NEAR), &[Action::Send(OWN)]),
                (Event::Declined(FAR, NEWER), &[Action::Send(FAR)]),
                (Event::Applied(NEAR), &[]),
                (Event::Applied(OWN), &[stored]),
                (Event::Applied(FAR), &[Action::Finished]),
            ],
        );
        check(true, &[(Event::Declined(NEAR, NEWER), &[]), (Event::Applied(FAR), &[OWN, NEAR].map(Action::Send))]);
        check(false, &[(Event::Confirmed(NEAR), &[OWN, FAR].map(Action::Send)), (Event::Hedge, &[])]);
    }

    #[test]
    fn a_version_is_given_up_once_no_peer_can_have_stored_it() {
        let declined = [(Event::Declined(NEAR, NEWER), &[][..]), (Event::Declined(FAR, None), &[Action::Restart])];
        assert_eq!(check(true, &declined).declined_bound(), NEWER);
        assert_eq!(check(false, &[(Event::Refused(NEAR, Refusal::Busy), &[Action::Restart])]).declined_bound(), None);
    }

    #[test]
    fn a_lost_peer_leaves_the_outcome_to_the_other() {
        let hedge = (Event::Hedge, &[Action::Offer(FAR)][..]);
        check(false, &[(Event::Lost(NEAR), &[]), hedge, (Event::Confirmed(FAR), &[Action::Send(OWN)])]);
        check(false, &[hedge, (Event::Lost(NEAR), &[]), (Event::Declined(FAR, NEWER), &UNKNOWN)]);
        check(true, &[(Event::Declined(FAR, NEWER), &[]), (Event::Deadline, &UNKNOWN)]);
    }

    #[test]
    fn the_deadline_ends_a_write_whose_spare_peer_was_never_asked() {
        check(false, &[(Event::Deadline, &UNKNOWN)]);
    }
}
