//! Pure. The coordinator's state machine for a quorum write. It sends the write to the replicas, counts their
//! acknowledgements, and decides the client's answer and the hints.
//!
//! ```text
//!              start                      W replicas have Applied ─────▶ Stored
//!  targets ─▶ Send to all not Down ─────┬ all have Refused ────────────▶ NotApplied: no replica has it, or ever will
//!     │                                 ├ W can no longer be reached ──▶ Unknown: a replica has it, or may have it
//!     │ fewer than W are not Down       └ Deadline ────────────────────▶ Unknown
//!     └─▶ NotApplied: nothing is sent, and no hint is stored
//! ```
//!
//! Invariants:
//! - Only distinct replicas that have applied the write count towards W. A hint never does.
//! - `NotApplied` is reported only if no replica can have applied the write. No hint is stored in that case, because a
//!   write that was reported as not applied must never appear.
//! - A hint is stored only once some replica holds the write. Otherwise a replayed hint could create a write that all
//!   reads had consistently reported as absent.
//! - The outcome is not `Stored` while the write to the local replica is in flight. A client that writes and then reads
//!   through the same node therefore sees its write at every consistency level, even with W = R = 1. This costs little,
//!   because the local disk is as close as any other. The driver may end that wait with [`Event::Late`].
//! - If some replica holds the write when it ends, a hint is stored for every replica that is not known to hold it,
//!   including the local one. Hints carry the version of the write, so a superfluous hint is harmless.
//!
//! The state machine does not assign the version, but may have it confirmed first ([`fast_path`]). It never resends a
//! row that a replica may have stored, because the outcome of a second attempt could not be distinguished from that of
//! the first. It never cancels either: all replicas should get the write, whatever W is.

pub(crate) mod fast_path;

use std::fmt;

use self::fast_path::FastPath;
use super::quorum::targets::Targets;
use super::quorum::{Quorum, ReplicaMask};
use super::{Target, majority};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::NodeId;
use crate::base::version::Version;

/// The state of one write, which covers one row or several rows with the same preference list. Each request has one,
/// owned by the core that coordinates it.
#[derive(Debug)]
pub(crate) struct Write {
    targets: Targets,
    quorum: Quorum,
    /// Present until a peer has confirmed the version of a fast write.
    fast_path: Option<FastPath>,
    /// The replicas to which the write is in flight, or will be once its version is confirmed.
    sent: ReplicaMask,
    applied: ReplicaMask,
    /// The replicas whose outcome is unknown: they may have applied the write.
    lost: ReplicaMask,
    /// The first replica in the preference list that has refused the write, and its reason.
    refusal: Option<(ReplicaMask, Refusal)>,
    hinted: ReplicaMask,
    /// The replicas to which a client of the write is connected. It must be able to read the write there.
    has_client: ReplicaMask,
    answered: bool,
    finished: bool,
}

/// An input of a write: the reply of a replica, or a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The write is durable on this replica.
    Applied(NodeId),
    /// This replica has certainly not applied the write.
    Refused(NodeId, Refusal),
    /// This replica may have applied the write: the link broke, or the replica itself does not know the outcome.
    Lost(NodeId),
    /// This peer has nothing as new as the row of a fast write, and is storing it.
    Confirmed(NodeId),
    /// This peer has not stored the row of a fast write. It may name a version that the key does not exceed.
    Declined(NodeId, Option<Version>),
    /// The spare peer of a fast write is to be asked too.
    Hedge,
    /// The replicas with the write's clients are so late that the answer no longer waits for them.
    Late,
    /// The request's deadline has passed.
    Deadline,
}

/// Why a replica did not apply a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The replica is overloaded. The client may retry.
    Busy,
    /// The replica's disk is full.
    Full,
    /// The replica is shutting down.
    Closed,
}

/// An action that the driver must carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Send the write to this replica. An event about the replica follows.
    Send(NodeId),
    /// Ask this peer to store the row if the precondition of the fast path holds. An event about the peer follows.
    Offer(NodeId),
    /// No replica has the row of a fast write. Free it, and begin again above [`Write::declined_bound`].
    Restart,
    /// Store a hint for this replica.
    Hint(NodeId),
    /// Answer the client.
    Answer(Outcome),
    /// Free the write.
    Finished,
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write is durable on `acks` replicas, which is at least W.
    Stored { acks: u16 },
    /// The write was not applied on any replica, and never will be.
    NotApplied { why: NotApplied },
    /// Too few replicas, possibly none, are known to hold the write, but it may still take effect. The client may
    /// retry.
    Unknown { acks: u16 },
}

/// Why a write is certainly not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotApplied {
    /// Too few replicas are alive, so the write was not sent.
    Unavailable { alive: u16, needed: u16 },
    /// Every replica that was sent the write refused it. This is the reason of the first one in the preference list.
    Refused(Refusal),
}

impl Write {
    /// Starts a write to `targets`, of which `quorum` must acknowledge it. `local` is this node, if it is one of them.
    pub(crate) fn start(targets: &[Target], quorum: Quorum, local: Option<NodeId>, out: &mut Vec<Action>) -> Write {
        let targets = Targets::new(targets);
        let mut write = Write {
            targets,
            quorum: quorum.unless_injected(Bug::OldQuorumWrites),
            fast_path: None,
            sent: targets.all & !targets.down,
            applied: 0,
            lost: 0,
            refusal: None,
            hinted: 0,
            has_client: local.map_or(0, |node| targets.bit_of(node)),
            answered: false,
            finished: false,
        };
        let (alive, needed) = write.quorum.progress(write.sent);
        if alive < needed {
            let why = NotApplied::Unavailable { alive, needed };
            write.answered = true;
            write.finished = true;
            out.push(Action::Answer(Outcome::NotApplied { why }));
            out.push(Action::Finished);
        } else {
            out.extend(targets.nodes(write.sent).map(Action::Send));
        }
        write
    }

    /// Delays the answer until this node has replied too, if it is a replica.
    #[inline]
    pub(crate) fn await_replica(&mut self, node: NodeId) {
        self.has_client |= self.targets.bit_of(node);
    }

    /// Delays the answer until all replicas that the write is in flight to, and for which `is_awaited` holds, have
    /// replied.
    pub(crate) fn await_replicas(&mut self, is_awaited: impl Fn(NodeId) -> bool) {
        for node in self.targets.nodes(self.sent).filter(|node| is_awaited(*node)) {
            self.has_client |= self.targets.bit_of(node);
        }
    }

    /// Returns the replicas with clients for which the answer waits although the write has its quorum.
    pub(crate) fn awaited_beyond_quorum(&self) -> impl Iterator<Item = NodeId> {
        let has_quorum = self.quorum.is_met(self.applied);
        self.targets.nodes(if has_quorum { self.has_client & self.sent } else { 0 })
    }

    /// True if a client of the write is connected to this replica.
    pub(crate) fn has_client_at(&self, node: NodeId) -> bool {
        self.has_client & self.targets.bit_of(node) != 0
    }

    /// Handles one event. Events that are late, duplicated or from nodes that are not targets are ignored.
    pub(crate) fn on(&mut self, event: Event, out: &mut Vec<Action>) {
        if self.finished {
            return;
        }
        // A replica's first reply is final, except that an unknown outcome can still become "applied".
        match event {
            Event::Applied(node) => {
                let replica = self.targets.bit_of(node) & (self.sent | self.lost);
                self.sent &= !replica;
                self.lost &= !replica;
                self.applied |= replica;
            }
            Event::Refused(node, why) => {
                let replica = self.targets.bit_of(node) & self.sent;
                self.sent &= !replica;
                if replica != 0 && self.refusal.is_none_or(|(first, _)| replica < first) {
                    self.refusal = Some((replica, why));
                }
            }
            Event::Lost(node) => self.lose(self.targets.bit_of(node)),
            // Another peer has confirmed the version, so this one gets the row whatever it has.
            Event::Declined(node, _) if self.fast_path.is_none() => {
                out.extend(self.targets.nodes(self.targets.bit_of(node) & self.sent).map(Action::Send));
            }
            Event::Confirmed(_) | Event::Declined(..) | Event::Hedge => {}
            Event::Late => self.has_client = 0,
            // Replicas that have not replied are now treated as if their link had broken.
            Event::Deadline => self.lose(self.targets.all),
        }
        debug_assert_eq!(self.applied & (self.sent | self.lost), 0, "each replica has one state");
        if self.fast_path.is_some() {
            self.follow_fast_path(event, out);
            if self.finished {
                return;
            }
        }
        self.answer(out);
        self.hint(out);
        if self.sent == 0 {
            self.finished = true;
            out.push(Action::Finished);
        }
    }

    fn lose(&mut self, replicas: ReplicaMask) {
        self.lost |= replicas & self.sent;
        self.sent &= !replicas;
    }

    fn answer(&mut self, out: &mut Vec<Action>) {
        if self.answered {
            return;
        }
        if let Some(outcome) = self.outcome() {
            self.answered = true;
            out.push(Action::Answer(outcome));
        }
    }

    /// Returns the outcome as soon as it is certain.
    fn outcome(&self) -> Option<Outcome> {
        let mut acks = self.applied;
        if bugs::is_active(Bug::HintAcknowledges) {
            acks |= self.targets.down | self.lost;
        }
        let open = self.sent;
        let acked = acks;
        let (acks, _) = self.quorum.progress(acks);
        if self.quorum.is_met(acked) && self.has_client & open == 0 {
            return Some(Outcome::Stored { acks });
        }
        if self.quorum.is_met(acked | open) {
            return None;
        }
        // The write cannot reach its quorum. If no replica has applied it or may have, the outstanding replies decide
        // between `Unknown` and `NotApplied`.
        if acked | self.lost != 0 {
            return Some(Outcome::Unknown { acks });
        }
        if open != 0 {
            return None;
        }
        debug_assert_eq!(self.hinted, 0, "a write that is reported as not applied must never appear");
        let why = NotApplied::Refused(self.refusal?.1);
        Some(Outcome::NotApplied { why })
    }

    /// Once some replica holds the write, emits a hint for every replica that has missed it or may have.
    fn hint(&mut self, out: &mut Vec<Action>) {
        let missed = self.targets.all & !(self.sent | self.applied | self.hinted);
        if missed != 0 && self.applied != 0 {
            self.hinted |= missed;
            out.extend(self.targets.nodes(missed).map(Action::Hint));
        }
    }

    /// True if a majority has applied the write, not counting the given nodes.
    #[must_use]
    pub(crate) fn has_majority_without(&self, nodes: &[NodeId]) -> bool {
        let without = |rest, node: &NodeId| rest & !self.targets.bit_of(*node);
        let counted = nodes.iter().fold(self.applied, without);
        self.quorum.with(majority).is_met(counted)
    }

    /// Returns how many acknowledgements the write needs, in the configuration that lacks the most.
    pub(crate) fn needed(&self) -> u16 {
        self.quorum.progress(self.applied).1
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.answered
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Send(node) => write!(f, "send {node}"),
            Action::Offer(node) => write!(f, "offer {node}"),
            Action::Restart => f.write_str("restart"),
            Action::Hint(node) => write!(f, "hint {node}"),
            Action::Answer(outcome) => write!(f, "answer {outcome}"),
            Action::Finished => f.write_str("finished"),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Stored { acks } => write!(f, "stored acks={acks}"),
            Outcome::NotApplied { why } => match why {
                NotApplied::Unavailable { alive, needed } => {
                    write!(f, "not applied: alive={alive} needed={needed}")
                }
                NotApplied::Refused(refusal) => write!(f, "not applied: {refusal}"),
            },
            Outcome::Unknown { acks } => write!(f, "unknown acks={acks}"),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Busy => "busy",
            Refusal::Full => "full",
            Refusal::Closed => "closed",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{field, node, targets, transcript_line};
    use super::*;
    use crate::base::golden;
    use crate::base::test_size::seeds;
    use crate::cluster::PeerState;
    use crate::cluster::REPLICAS_MAX;
    use std::collections::{BTreeMap, BTreeSet};

    const REFUSALS: [Refusal; 3] = [Refusal::Busy, Refusal::Full, Refusal::Closed];

    fn event(text: &str) -> Event {
        let words: Vec<&str> = text.split(' ').collect();
        match words[..] {
            ["applied", replica] => Event::Applied(node(replica)),
            ["refused", replica, why] => {
                let mut refusals = REFUSALS.into_iter();
                let why = refusals.find(|refusal| refusal.to_string() == why);
                Event::Refused(node(replica), why.expect("busy, full or closed"))
            }
            ["lost", replica] => Event::Lost(node(replica)),
            ["deadline"] => Event::Deadline,
            _ => panic!("no such event: {text}"),
        }
    }

    #[test]
    fn golden() {
        golden::check_cases("write", |lines| {
            let words: Vec<&str> = lines[0].split(' ').collect();
            let list = targets(field(&words, "targets").expect("targets="));
            let needed = field(&words, "w").expect("w=").parse().expect("a number");
            let local = field(&words, "own").map(node);
            let mut out = Vec::new();
            let mut write = Write::start(&list, Quorum::stable(list.len(), needed), local, &mut out);
            let mut answer = transcript_line("put", out.drain(..));
            for text in &lines[1..] {
                write.on(event(text), &mut out);
                answer += &transcript_line(text, out.drain(..));
            }
            answer
        });
    }

    /// A reference model of the write, computed from the events independently of the state machine.
    #[derive(Default)]
    struct Model {
        needed: usize,
        local: Option<NodeId>,
        targets: BTreeSet<NodeId>,
        sent: BTreeSet<NodeId>,
        /// The reply of each replica that counts.
        replies: BTreeMap<NodeId, Event>,
        deadline: bool,
        hinted: BTreeSet<NodeId>,
        answer: Option<Outcome>,
        finished: bool,
    }

    impl Model {
        fn record(&mut self, event: Event) {
            let replica = match event {
                Event::Deadline => {
                    self.deadline = true;
                    return;
                }
                Event::Late => {
                    self.local = None;
                    return;
                }
                Event::Applied(replica) | Event::Refused(replica, _) | Event::Lost(replica) => replica,
                Event::Confirmed(_) | Event::Declined(..) | Event::Hedge => unreachable!("this is no fast write"),
            };
            let counts = match self.replies.get(&replica) {
                None => true,
                Some(Event::Lost(_)) => event == Event::Applied(replica),
                Some(_) => false,
            };
            if self.sent.contains(&replica) && counts {
                self.replies.insert(replica, event);
            }
        }

        /// True if the write to the local replica is in flight.
        fn local_is_in_flight(&self) -> bool {
            let open = |local| self.sent.contains(local) && !self.replies.contains_key(local);
            !self.deadline && self.local.as_ref().is_some_and(open)
        }

        fn count(&self, predicate: impl Fn(&Event) -> bool) -> usize {
            self.replies.values().filter(|event| predicate(event)).count()
        }

        fn applied(&self) -> usize {
            self.count(|event| matches!(event, Event::Applied(_)))
        }

        fn refused(&self) -> usize {
            self.count(|event| matches!(event, Event::Refused(..)))
        }

        fn open(&self) -> usize {
            if self.deadline { 0 } else { self.sent.len() - self.replies.len() }
        }

        /// Checks that the events so far allow this action.
        fn check_action(&mut self, action: Action) {
            assert!(!self.finished, "{action} after the end");
            match action {
                Action::Send(replica) => {
                    assert!(self.answer.is_none() && self.targets.contains(&replica));
                    assert!(self.sent.insert(replica), "{action} twice");
                }
                Action::Hint(replica) => {
                    assert!(self.targets.contains(&replica) && self.hinted.insert(replica));
                    assert!(self.applied() > 0, "{action}: nobody holds it");
                    let reply = self.replies.get(&replica);
                    assert!(!matches!(reply, Some(Event::Applied(_))), "{action}: has it");
                    let missed = reply.is_some() || self.deadline || !self.sent.contains(&replica);
                    assert!(missed, "{action}: it may still answer");
                }
                Action::Answer(outcome) => {
                    assert!(self.answer.replace(outcome).is_none(), "{action} again");
                    self.check_answer(outcome);
                }
                Action::Offer(_) | Action::Restart => panic!("{action} without a fast path"),
                Action::Finished => {
                    assert!(self.answer.is_some() && self.open() == 0);
                    self.finished = true;
                }
            }
        }

        fn check_answer(&self, outcome: Outcome) {
            match outcome {
                Outcome::Stored { acks } => {
                    assert_eq!(usize::from(acks), self.applied());
                    assert!(self.applied() >= self.needed && !self.local_is_in_flight());
                }
                Outcome::NotApplied { why } => {
                    assert_eq!(self.refused(), self.sent.len(), "somebody may have it");
                    if let NotApplied::Refused(why) = why {
                        let has_reason = |event: &Event| matches!(event, Event::Refused(_, w) if *w == why);
                        assert!(self.count(has_reason) > 0);
                    }
                }
                Outcome::Unknown { acks } => {
                    assert_eq!(usize::from(acks), self.applied());
                    assert!(self.applied() + self.open() < self.needed, "not certain");
                    assert!(self.refused() < self.sent.len(), "it is known: nobody has it");
                }
            }
        }

        /// Checks that every action that is due has been emitted.
        fn check_nothing_is_due(&self) {
            let applied = self.applied();
            let open = self.open();
            let sent = self.sent.len();
            assert!(sent == 0 || sent >= self.needed, "sent in vain");
            if self.answer.is_none() {
                let stored = applied >= self.needed && !self.local_is_in_flight();
                assert!(!stored, "stored, but not answered");
                assert!(
                    applied + open >= self.needed || (open > 0 && self.refused() == self.replies.len()),
                    "failed, but not answered"
                );
            }
            assert_eq!(self.finished, open == 0);
            for replica in &self.targets {
                let missed = match self.replies.get(replica) {
                    None => self.deadline || !self.sent.contains(replica),
                    Some(event) => !matches!(event, Event::Applied(_)),
                };
                assert!(applied == 0 || !missed || self.hinted.contains(replica), "{replica} needs a hint");
            }
            let refused = matches!(self.answer, Some(Outcome::NotApplied { .. }));
            assert!(!refused || (self.hinted.is_empty() && applied == 0));
        }
    }

    fn random_event(rng: &mut fastrand::Rng, replicas: u16) -> Event {
        // The highest id is that of a node that is not a replica.
        let replica = NodeId(rng.u16(0..=replicas));
        match rng.u8(0..20) {
            0..=9 => Event::Applied(replica),
            10..=13 => Event::Refused(replica, REFUSALS[rng.usize(0..3)]),
            14..=17 => Event::Lost(replica),
            18 => Event::Late,
            _ => Event::Deadline,
        }
    }

    /// Delivers random events, including duplicates, contradictions and events from other nodes. Every action must be
    /// allowed, and every action that is due must be emitted at once.
    #[test]
    fn invariants_hold_for_any_order_of_events() {
        for seed in seeds(50_000) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let replicas = rng.u16(1..=REPLICAS_MAX as u16);
            let list: Vec<Target> = (0..replicas)
                .map(|at| Target {
                    node: NodeId(at),
                    state: [PeerState::Up, PeerState::Suspect, PeerState::Up, PeerState::Down][rng.usize(0..4)],
                })
                .collect();
            let needed = rng.u16(1..=replicas);
            // The highest id gives a coordinator that is not a replica.
            let local = Some(NodeId(rng.u16(0..=replicas)));
            let mut model = Model {
                needed: usize::from(needed),
                local,
                targets: list.iter().map(|target| target.node).collect(),
                ..Model::default()
            };
            let mut out = Vec::new();
            let mut write = Write::start(&list, Quorum::stable(list.len(), needed), local, &mut out);
            let mut trace = format!("seed {seed} w={needed} own={local:?} {list:?}\n");
            loop {
                trace += &transcript_line("", out.iter());
                let checked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                    out.drain(..).for_each(|action| model.check_action(action));
                    model.check_nothing_is_due();
                }));
                assert!(checked.is_ok(), "{trace}");
                if model.finished {
                    break;
                }
                let event = random_event(&mut rng, replicas);
                trace += &format!("{event:?} ");
                model.record(event);
                write.on(event, &mut out);
            }
            write.on(random_event(&mut rng, replicas), &mut out);
            assert!(out.is_empty(), "an action after the end: {trace}");
        }
    }
}
