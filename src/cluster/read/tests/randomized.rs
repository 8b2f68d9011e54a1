//! Pure. Randomized tests of the read state machine against a model of the replicas, with thousands of seeds.
//!
//! The model has one key. Writes and deletions reach only some replicas, and some replicas are down. Requests are
//! served in any order, early or late, and may fail even after they were carried out. Each action is checked against
//! what the replicas really hold. After each event, the test also checks that no action that was due is missing.

use std::collections::{BTreeMap, BTreeSet};

use super::{digest, entry, format_row, parse_row};
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::test_size::seeds;
use crate::base::version::Version;
use crate::cluster::quorum::Quorum;
use crate::cluster::read::{Action, Digest, Event, Outcome, Read, ReadPlan};
use crate::cluster::{PeerState, REPLICAS_MAX, Target};

/// A model of the replicas. They keep what they are sent, except the first one, whose disk is occasionally replaced.
struct Model {
    rng: fastrand::Rng,
    rows: Vec<Option<OwnedEntry>>,
    /// True if the first replica has lost its disk and is still bootstrapping.
    is_bootstrapping: bool,
    clock: u64,
    needed: u16,
    /// The oldest version that a majority read may return: that of a write on at least half of the replicas, or of an
    /// earlier answer.
    floor: Version,
}

fn version(entry: Option<&OwnedEntry>) -> Version {
    entry.map_or(Version::ZERO, |entry| entry.version)
}

impl Model {
    fn new(seed: u64) -> Model {
        let mut rng = fastrand::Rng::with_seed(seed);
        let replication_factor = rng.usize(1..=if seed.is_multiple_of(4) { REPLICAS_MAX } else { 5 });
        Model {
            needed: rng.u16(1..=replication_factor as u16),
            rows: vec![None; replication_factor],
            is_bootstrapping: false,
            rng,
            clock: 0,
            floor: Version::ZERO,
        }
    }

    fn replication_factor(&self) -> u16 {
        self.rows.len() as u16
    }

    /// Returns how many replicas must hold a row so that every majority includes one of them.
    fn holders_required(&self) -> usize {
        usize::from(self.replication_factor().div_ceil(2))
    }

    fn is_majority(&self) -> bool {
        self.needed > self.replication_factor() / 2
    }

    fn holders(&self, least: Version) -> usize {
        let holds = |held: &&Option<OwnedEntry>| version(held.as_ref()) >= least;
        self.rows.iter().filter(holds).count()
    }

    fn store(&mut self, replica: NodeId, entry: &OwnedEntry) {
        let held = &mut self.rows[replica.index()];
        if version(held.as_ref()) < entry.version {
            *held = Some(entry.clone());
        }
    }

    /// Randomly wipes the first replica, or completes it with the rows of all others. This is skipped if R = N, because
    /// one replica may then be the only one with the row that was read, and its loss could not be repaired.
    fn lose_or_refill(&mut self) {
        if self.needed == self.replication_factor() || self.rng.u8(0..4) > 0 {
            return;
        }
        self.is_bootstrapping = !self.is_bootstrapping;
        if self.is_bootstrapping {
            self.rows[0] = None;
            return;
        }
        for entry in self.rows.clone().into_iter().flatten() {
            self.store(NodeId(0), &entry);
        }
    }

    /// True if this replica's reply counts towards R.
    fn counts(&self, replica: NodeId) -> bool {
        !(self.is_bootstrapping && replica == NodeId(0))
    }

    /// Applies a write or a deletion to a random subset of the replicas.
    fn write(&mut self) {
        self.clock += 1;
        let value = self.clock.to_string();
        let new = entry(self.clock, self.rng.bool().then_some(value.as_str()));
        for replica in 0..self.replication_factor() {
            if self.rng.u8(0..3) > 0 {
                self.store(NodeId(replica), &new);
            }
        }
    }
}

/// A request in flight to a replica.
struct Request {
    to: NodeId,
    action: Action,
    /// The row that a repair carries.
    entry: Option<OwnedEntry>,
    /// The result of a read that the replica has carried out long before its reply arrives.
    early: Option<Option<OwnedEntry>>,
}

/// One read of the model, with all requests and replies so far.
struct Session {
    read: Read,
    /// True if the first replica is the local one.
    has_local: bool,
    list: Vec<Target>,
    after: Version,
    floor: Version,
    out: Vec<Action>,
    in_flight: Vec<Request>,
    requested: BTreeMap<NodeId, Vec<Action>>,
    replies: BTreeMap<NodeId, Digest>,
    repaired: BTreeMap<NodeId, Version>,
    failed: BTreeSet<NodeId>,
    unrepaired: BTreeSet<NodeId>,
    /// The newest row received in full.
    newest_row: Option<OwnedEntry>,
    answer: Option<Outcome>,
    timed_out: bool,
    finished: bool,
    trace: String,
}

impl Session {
    fn start(model: &mut Model) -> Session {
        let has_local = model.is_bootstrapping || model.rng.bool();
        let down_odds = model.rng.u8(0..4);
        let state = |rng: &mut fastrand::Rng| match rng.u8(0..8) {
            0 => PeerState::Suspect,
            draw if draw <= down_odds => PeerState::Down,
            _ => PeerState::Up,
        };
        let list: Vec<Target> = (0..model.replication_factor())
            .map(|at| Target {
                node: NodeId(at),
                state: if has_local && at == 0 { PeerState::Up } else { state(&mut model.rng) },
            })
            .collect();
        let seen = model.rng.u64(0..=model.clock) * u64::from(model.rng.u8(0..4) == 0);
        let plan = ReadPlan {
            targets: &list,
            after: entry(seen, None).version,
            own: has_local.then_some(NodeId(0)),
            partial: model.is_bootstrapping,
            check_all: model.rng.u8(0..4) == 0,
        };
        let held: Vec<String> = model.rows.iter().map(|row| format_row(row.as_ref())).collect();
        let mut out = Vec::new();
        Session {
            trace: format!("held={held:?} needed={} {plan:?}", model.needed),
            read: Read::start(&plan, Quorum::stable(list.len(), model.needed), &mut out),
            has_local,
            after: plan.after,
            floor: model.floor,
            list,
            out,
            in_flight: Vec::new(),
            requested: BTreeMap::new(),
            replies: BTreeMap::new(),
            repaired: BTreeMap::new(),
            failed: BTreeSet::new(),
            unrepaired: BTreeSet::new(),
            newest_row: None,
            answer: None,
            timed_out: false,
            finished: false,
        }
    }

    /// Checks and carries out each action, and then checks that no action that was due is missing.
    fn run_actions(&mut self, model: &mut Model) {
        for action in std::mem::take(&mut self.out) {
            self.trace += &format!(", {action}");
            assert!(!self.finished, "{action} after the end");
            match action {
                Action::Full(to) | Action::Digest(to) => self.send_read(to, action, model),
                Action::Repair(to) => self.send_repair(to, model),
                Action::Answer(outcome) => {
                    assert!(self.answer.replace(outcome).is_none(), "a second answer");
                    self.check_outcome(outcome, model);
                }
                Action::Finished => self.finished = true,
            }
        }
        if self.answer.is_none() {
            self.check_due(model);
        }
        assert!(self.finished || !self.in_flight.is_empty(), "stuck");
    }

    fn send_read(&mut self, to: NodeId, action: Action, model: &mut Model) {
        assert!(self.list[to.index()].state != PeerState::Down);
        let before = self.requested.entry(to).or_default();
        assert!(!before.contains(&action), "{action} twice");
        assert!(action == Action::Full(to) || before.is_empty(), "{action} for nothing");
        assert!(self.answer.is_none() || !before.is_empty(), "{action} after the answer");
        before.push(action);
        let early = model.rng.bool().then(|| model.rows[to.index()].clone());
        self.in_flight.push(Request { to, action, entry: None, early });
    }

    fn send_repair(&mut self, to: NodeId, model: &Model) {
        assert!(self.list[to.index()].state != PeerState::Down);
        assert!(self.answer.is_some() || model.is_majority(), "repair before the answer");
        let is_repair = |request: &Request| request.to == to && matches!(request.action, Action::Repair(_));
        assert!(!self.in_flight.iter().any(is_repair), "two repairs at once");
        assert!(!self.unrepaired.contains(&to), "repair after a failed one");
        self.in_flight.push(Request {
            to,
            action: Action::Repair(to),
            entry: Some(self.read.newest().expect("absence needs no repair").clone()),
            early: None,
        });
    }

    /// Completes a random request, which is carried out, fails, or both.
    fn deliver(&mut self, model: &mut Model) -> Event {
        let at = model.rng.usize(0..self.in_flight.len());
        let Request { to, action, entry, early } = self.in_flight.swap_remove(at);
        let fails = model.rng.u8(0..6) == 0;
        if let Some(entry) = entry {
            if !fails || model.rng.bool() {
                model.store(to, &entry);
            }
            if fails {
                self.unrepaired.insert(to);
                return Event::RepairFailed(to);
            }
            self.repaired.insert(to, entry.version);
            return Event::Repaired(to);
        }
        if fails {
            self.replies.remove(&to);
            self.failed.insert(to);
            return Event::Failed(to);
        }
        let held = early.unwrap_or_else(|| model.rows[to.index()].clone());
        let reported = digest(held.as_ref());
        self.replies.insert(to, reported);
        if action == Action::Digest(to) {
            return Event::Digest(to, reported);
        }
        if version(held.as_ref()) > version(self.newest_row.as_ref()) {
            self.newest_row = held.clone();
        }
        Event::Full(to, held)
    }

    fn newest_reported(&self) -> Version {
        let versions = self.replies.values().map(|digest| digest.version);
        versions.max().unwrap_or(Version::ZERO)
    }

    /// Returns how many replicas have reported or acknowledged at least this version.
    fn known_holders(&self, least: Version) -> usize {
        let holds = |target: &&Target| {
            let reported = self.replies.get(&target.node).map(|digest| digest.version);
            let sent = self.repaired.get(&target.node).copied();
            reported.max(sent).is_some_and(|version| version >= least)
        };
        self.list.iter().filter(holds).count()
    }

    /// Returns how many replicas are complete and alive, and have not failed a read.
    fn readable(&self, model: &Model) -> usize {
        let alive = |target: &&Target| target.state != PeerState::Down && model.counts(target.node);
        let alive = self.list.iter().filter(alive);
        alive.filter(|target| !self.failed.contains(&target.node)).count()
    }

    /// True if all replicas are complete and have replied that they have no row.
    fn is_absent_everywhere(&self, model: &Model) -> bool {
        self.newest_reported() == Version::ZERO && self.counted(model) == usize::from(model.replication_factor())
    }

    /// Returns the number of replies from complete replicas.
    fn counted(&self, model: &Model) -> usize {
        let counts = |replica: &&NodeId| model.counts(**replica);
        self.replies.keys().filter(counts).count()
    }

    /// True if the local replica has neither replied nor failed.
    fn awaits_local(&self) -> bool {
        let local = NodeId(0);
        self.has_local && !self.replies.contains_key(&local) && !self.failed.contains(&local)
    }

    /// True if one reply is not enough although R = 1. The read must wait for the local replica or, if that proves
    /// nothing, for a row that may still arrive although another replica lacks it.
    fn is_early(&self, model: &Model) -> bool {
        let local = NodeId(0);
        let local_is_conclusive = self.has_local && model.counts(local) && self.replies.contains_key(&local);
        let coming = |request: &Request| matches!(request.action, Action::Full(_));
        let may_come = self.newest_row.is_none() && self.in_flight.iter().any(coming);
        model.needed == 1 && (self.awaits_local() || (may_come && !local_is_conclusive))
    }

    fn check_outcome(&self, outcome: Outcome, model: &mut Model) {
        let newest = version(self.read.newest());
        let needed = usize::from(model.needed);
        match outcome {
            Outcome::Found => {
                let alone = needed == 1 && self.readable(model) == 0 && newest > Version::ZERO;
                assert!(self.counted(model) >= needed || alone);
                let is_last = self.timed_out && !self.awaits_local();
                assert!(is_last || !self.is_early(model), "answered from one reply too early");
                assert!(newest >= self.newest_reported());
                assert!(newest >= self.after || self.is_absent_everywhere(model));
                assert_eq!(self.read.newest(), self.newest_row.as_ref(), "nobody has shown this");
                if model.is_majority() {
                    assert!(model.holders(newest) >= model.holders_required(), "not held");
                    assert!(newest >= self.floor, "went back");
                    model.floor = model.floor.max(newest);
                }
            }
            Outcome::Unavailable { alive, .. } if usize::from(alive) < needed => {
                assert_eq!(self.readable(model), usize::from(alive), "it could be read");
                let has_row = needed == 1 && newest > Version::ZERO && newest >= self.after;
                assert!(!has_row, "the bootstrapping replica has it");
            }
            Outcome::Unavailable { .. } => {
                let able = |target: &&Target| {
                    let reported = self.replies.get(&target.node).map(|digest| digest.version);
                    let readable = !self.failed.contains(&target.node) && reported.is_none();
                    let writable = !self.unrepaired.contains(&target.node) && reported.is_some();
                    let holds = reported.max(self.repaired.get(&target.node).copied()) == Some(newest);
                    target.state != PeerState::Down && (holds || readable || writable)
                };
                let able = self.list.iter().filter(able).count();
                assert!(model.is_majority() && able < model.holders_required(), "it could be held");
            }
            Outcome::Stale => {
                assert!(newest < self.after && !self.is_absent_everywhere(model));
                let counted = self.counted(model);
                assert_eq!(self.readable(model), counted, "one may know better");
            }
            Outcome::TimedOut { .. } => assert!(self.timed_out, "time is not over"),
        }
    }

    /// While there is no answer, checks that no outcome is certain yet.
    fn check_due(&self, model: &Model) {
        let needed = usize::from(model.needed);
        if (model.is_bootstrapping && self.awaits_local()) || self.is_early(model) {
            return;
        }
        assert!(self.readable(model) >= needed, "unavailable, but not answered");
        let newest = version(self.newest_row.as_ref());
        let known = self.counted(model) >= needed && newest >= self.newest_reported();
        if known && newest >= self.after {
            let held = self.known_holders(newest) >= model.holders_required();
            assert!(model.is_majority() && !held, "known, but not answered");
        }
    }

    /// Once no request is in flight, checks that every replica that replied holds the newest version, unless its repair
    /// failed.
    fn check_repaired(&self, model: &Model) {
        let newest = version(self.newest_row.as_ref()).max(self.newest_reported());
        for replica in self.replies.keys().filter(|replica| !self.unrepaired.contains(replica)) {
            let held = version(model.rows[replica.index()].as_ref());
            assert!(held >= newest, "{replica} was left behind");
        }
    }

    /// Runs the read to its end, while writes continue.
    fn run(&mut self, model: &mut Model) {
        self.run_actions(model);
        while !self.finished {
            let non_replica = NodeId(model.rng.u16(0..model.replication_factor()) + 100);
            let event = match model.rng.u8(0..40) {
                0..=1 => Event::Hedge,
                2 => Event::Deadline,
                3 => Event::Digest(non_replica, digest(parse_row("99:x").as_ref())),
                4 => Event::Full(non_replica, parse_row("99:x")),
                5 => Event::Repaired(non_replica),
                6..=7 => {
                    model.write();
                    continue;
                }
                _ => self.deliver(model),
            };
            self.trace += &format!("\n{event:?}");
            self.timed_out |= event == Event::Deadline;
            self.read.on(event, &mut self.out);
            self.run_actions(model);
        }
        if !self.timed_out {
            assert!(self.in_flight.is_empty(), "the end before the last event");
            self.check_repaired(model);
        }
    }
}

/// Runs consecutive reads while writes reach only some replicas, and replicas are down, fail or are slow. Every answer
/// must be allowed and come as soon as it is certain, and majority reads must never go back.
#[test]
fn invariants_hold_for_any_order_of_events() {
    for seed in seeds(20_000) {
        let mut model = Model::new(seed);
        for _ in 0..4 {
            model.write();
            let acked = version(Some(&entry(model.clock, None)));
            if model.holders(acked) >= model.holders_required() {
                model.floor = model.floor.max(acked);
            }
            model.lose_or_refill();
            let mut session = Session::start(&mut model);
            let run = std::panic::AssertUnwindSafe(|| session.run(&mut model));
            let run = std::panic::catch_unwind(run);
            assert!(run.is_ok(), "seed {seed}: {}", session.trace);
        }
    }
}
