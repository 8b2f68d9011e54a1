//! Pure. Decides where a request for a key's proposer goes next, or that it must wait
//! (docs/decisions/0085-silent-members.md).
//!
//! [`choose`] names the proposer by what this core knows. The rules here are for the times in which that may be out of
//! date, or differ from what others know. Any route is safe. But a write has an unknown outcome if its proposer never
//! answers, or if a second proposer hides its effect.
//!
//! 1. Nothing is forwarded to a quiet or silent replica. The request is held until it answers or is suspect.
//! 2. A replica that has stood in for an absent one finishes its round of a key before it gives that key back.
//! 3. A replica relays the requests of members that pass over an earlier replica which it would use itself. They may
//!    not have noticed a return, or their link to that replica may be broken.
//! 4. A node that was absent offers each request to the later replicas first, because one may still stand in for it.
//! 5. Until that node has had time to hear from all replicas again, it passes none of them over.

use std::time::Duration;

use crate::base::member::NodeId;
use crate::cluster::latency::proposer::{Candidate, Proposer, choose, choose_for_forwarded};
use crate::cluster::standing::SUSPECT_AFTER;

/// What decides the route of a request, apart from the key's replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Situation {
    pub me: NodeId,
    /// The member that has forwarded the request, if any.
    pub sender: Option<NodeId>,
    /// The replicas before this position have refused the request, or have been passed over.
    pub from: usize,
    /// True if this node has a round for the key.
    pub has_round: bool,
    /// The time since this node was absent itself, if that was lately.
    pub since_absence: Option<Duration>,
}

/// The next step of a request. A number is a position among the key's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Propose,
    Forward(usize),
    ForwardToSuccessor(usize),
    /// The sender is to try the next replica.
    Refuse,
    AwaitReplica(usize),
    AwaitRound,
}

/// Returns the next step of a request for a key with these replicas, which are in ring order.
pub(crate) fn route(replicas: &[Candidate], situation: Situation) -> Route {
    let Situation { me, sender, from, has_round, since_absence } = situation;
    if since_absence.is_some_and(|since| since < SUSPECT_AFTER)
        && let Some(at) = replicas.iter().position(|replica| !replica.standing.remains_proposer())
    {
        return Route::AwaitReplica(at);
    }
    let own = replicas.iter().position(|replica| replica.node == me);
    let has_returned = |proposer| matches!(proposer, Proposer::Peer(at) if own > Some(at) && replicas[at].was_absent);
    let forward =
        |at: usize, route| if replicas[at].standing.may_be_relied_on() { route } else { Route::AwaitReplica(at) };
    let chosen = choose(replicas, me, from);
    if has_round && has_returned(chosen) {
        return Route::AwaitRound;
    }
    // A request of an earlier replica is an offer, and must not travel back.
    let offered_by = replicas.iter().take(own.unwrap_or(0)).position(|replica| Some(replica.node) == sender);
    let is_passed_over = |at: usize| match offered_by {
        // A replica that was absent would offer the request to the sender again.
        Some(offered_by) => at < offered_by && !replicas[at].was_absent,
        None => own > Some(at),
    };
    let is_relayed = matches!(chosen, Proposer::Peer(at) if is_passed_over(at)) || own.is_some_and(|own| own < from);
    let chosen = match sender.filter(|_| !is_relayed) {
        Some(sender) if choose_for_forwarded(replicas, me, sender) != Proposer::Local => return Route::Refuse,
        Some(_) => Proposer::Local,
        None => chosen,
    };
    match (chosen, own.filter(|_| since_absence.is_some())) {
        (Proposer::Peer(at), _) => forward(at, Route::Forward(at)),
        (Proposer::Successor(at), _) => forward(at, Route::ForwardToSuccessor(at)),
        (Proposer::Local, None) => Route::Propose,
        (Proposer::Local, Some(own)) => {
            let later = (from.max(own + 1)..replicas.len()).find(|at| replicas[*at].standing.remains_proposer());
            later.map_or(Route::Propose, |at| forward(at, Route::Forward(at)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::latency::proposer::tests::replicas;

    fn at(me: u16) -> Situation {
        Situation { me: NodeId(me), sender: None, from: 0, has_round: false, since_absence: None }
    }

    fn sent(sender: u16, me: u16) -> Situation {
        Situation { sender: Some(NodeId(sender)), ..at(me) }
    }

    fn check(cases: &[(&str, Situation, Route)]) {
        for &(list, situation, expected) in cases {
            assert_eq!(route(&replicas(list), situation), expected, "{list} in {situation:?}");
        }
    }

    #[test]
    fn a_request_waits_for_a_quiet_proposer_until_that_is_suspect() {
        check(&[
            ("0,1q,2", at(2), Route::Forward(0)),
            ("0q,1,2", at(2), Route::AwaitReplica(0)),
            ("0q!,1,2", at(2), Route::Forward(1)),
            ("0,1q+,2", at(0), Route::AwaitReplica(1)),
            ("0,1+,2", at(0), Route::ForwardToSuccessor(1)),
            ("0,1qa,2q", at(0), Route::Propose),
        ]);
    }

    #[test]
    fn a_replica_that_has_stood_in_finishes_its_round_and_then_gives_the_key_back() {
        check(&[
            ("0a!,1,2", sent(0, 1), Route::Propose),
            ("0a,1,2", Situation { has_round: true, ..at(1) }, Route::AwaitRound),
            ("0a,1,2", Situation { has_round: true, ..sent(0, 1) }, Route::AwaitRound),
            ("0a,1,2", sent(0, 1), Route::Refuse),
            ("0a,1,2", sent(2, 1), Route::Forward(0)),
            ("0a,1,2", Situation { from: 1, has_round: true, ..sent(2, 1) }, Route::Propose),
            ("0a,1,2", sent(2, 9), Route::Propose),
        ]);
    }

    #[test]
    fn a_replica_relays_to_the_proposer_that_the_sender_does_not_reach() {
        check(&[
            ("0,1,2", sent(2, 1), Route::Forward(0)),
            ("0,1,2", sent(1, 2), Route::Forward(0)),
            ("0,1,2", Situation { from: 1, ..sent(2, 1) }, Route::Propose),
            ("0,1,2", Situation { from: 1, ..sent(1, 2) }, Route::Refuse),
            ("0!,1,2", sent(2, 1), Route::Propose),
            ("0!,1,2", sent(1, 2), Route::Refuse),
            ("0a,1,2", sent(1, 2), Route::Refuse),
            ("0,1,2", sent(0, 2), Route::Refuse),
        ]);
    }

    #[test]
    fn a_node_that_was_absent_proposes_only_what_the_later_replicas_refuse() {
        let back = |since_absence, situation| Situation { since_absence: Some(since_absence), ..situation };
        check(&[
            ("0,1,2", back(Duration::ZERO, at(0)), Route::Forward(1)),
            ("0,1,2", back(Duration::ZERO, Situation { from: 2, ..sent(1, 0) }), Route::Forward(2)),
            ("0,1,2", back(Duration::ZERO, Situation { from: 3, ..sent(1, 0) }), Route::Propose),
            ("0,1!,2", back(Duration::ZERO, at(0)), Route::AwaitReplica(1)),
            ("0!,1,2", back(Duration::ZERO, at(2)), Route::AwaitReplica(0)),
            ("0,1!,2", back(SUSPECT_AFTER, at(0)), Route::Forward(2)),
        ]);
    }
}
