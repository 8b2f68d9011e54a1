//! Pure. Randomized tests of the read state machine against a model of the replicas, with thousands of seeds.
//!
//! The model has one key. Writes and deletions reach only some replicas, and some replicas are down. Requests are
//! served in any order, early or late, and may fail even after they were carried out. Each action is checked against
//! what the replicas really hold. After each event, the test also checks that no action that was due is missing.

use std::collections::{BTreeMap, BTreeSet};

use super::read::tests::{digest, entry, held, spell};
use super::read::{Action, Digest, Event, Outcome, Plan, Read};
use super::{PeerState, REPLICAS_MAX, Target};
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::version::Version;

/// A model of the replicas. They keep what they are sent, except the first one, whose disk is occasionally replaced.
struct World {
    rng: fastrand::Rng,
    held: Vec<Option<OwnedEntry>>,
    /// True if the first replica has lost its disk and is still bootstrapping.
    partial: bool,
    clock: u64,
    needed: u16,
    /// The oldest version that a majority read may return: that of a write on at least half of the replicas, or of an
    /// earlier answer.
    floor: Version,
}

fn version(entry: Option<&OwnedEntry>) -> Version {
    entry.map_or(Version::ZERO, |entry| entry.version)
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = fastrand::Rng::with_seed(seed);
        let copies = rng.usize(
            1..=if seed.is_multiple_of(4) {
                REPLICAS_MAX
            } else {
                5
            },
        );
        World {
            needed: rng.u16(1..=copies as u16),
            held: vec![None; copies],
            partial: false,
            rng,
            clock: 0,
            floor: Version::ZERO,
        }
    }

    fn copies(&self) -> u16 {
        self.held.len() as u16
    }

    /// Returns how many replicas must hold a row so that every majority includes one of them.
    fn wanted(&self) -> usize {
        usize::from(self.copies().div_ceil(2))
    }

    fn is_majority(&self) -> bool {
        self.needed > self.copies() / 2
    }

    fn holders(&self, least: Version) -> usize {
        let holds = |held: &&Option<OwnedEntry>| version(held.as_ref()) >= least;
        self.held.iter().filter(holds).count()
    }

    fn keep(&mut self, who: NodeId, entry: &OwnedEntry) {
        let held = &mut self.held[who.index()];
        if version(held.as_ref()) < entry.version {
            *held = Some(entry.clone());
        }
    }

    /// Randomly wipes the first replica, or completes it with the rows of all others. This is skipped if R = N, because
    /// one replica may then be the only one with the row that was read, and its loss could not be repaired.
    fn lose_or_refill(&mut self) {
        if self.needed == self.copies() || self.rng.u8(0..4) > 0 {
            return;
        }
        self.partial = !self.partial;
        if self.partial {
            self.held[0] = None;
            return;
        }
        for entry in self.held.clone().into_iter().flatten() {
            self.keep(NodeId(0), &entry);
        }
    }

    /// True if this replica's reply counts towards R.
    fn counts(&self, who: NodeId) -> bool {
        !(self.partial && who == NodeId(0))
    }

    /// Applies a write or a deletion to a random subset of the replicas.
    fn write(&mut self) {
        self.clock += 1;
        let value = self.clock.to_string();
        let new = entry(self.clock, self.rng.bool().then_some(value.as_str()));
        for who in 0..self.copies() {
            if self.rng.u8(0..3) > 0 {
                self.keep(NodeId(who), &new);
            }
        }
    }
}

/// A request in flight to a replica.
struct Request {
    to: NodeId,
    what: Action,
    /// The row that a repair carries.
    entry: Option<OwnedEntry>,
    /// The result of a read that the replica has carried out long before its reply arrives.
    early: Option<Option<OwnedEntry>>,
}

/// One read of the model, with all requests and replies so far.
struct Session {
    read: Read,
    /// True if the first replica is the local one.
    own: bool,
    list: Vec<Target>,
    after: Version,
    floor: Version,
    out: Vec<Action>,
    on_their_way: Vec<Request>,
    asked: BTreeMap<NodeId, Vec<Action>>,
    answers: BTreeMap<NodeId, Digest>,
    repaired: BTreeMap<NodeId, Version>,
    failed: BTreeSet<NodeId>,
    unrepaired: BTreeSet<NodeId>,
    /// The newest row received in full.
    shown: Option<OwnedEntry>,
    answer: Option<Outcome>,
    timed_out: bool,
    finished: bool,
    story: String,
}

impl Session {
    fn start(world: &mut World) -> Session {
        let own = world.partial || world.rng.bool();
        let sick = world.rng.u8(0..4);
        let state = |rng: &mut fastrand::Rng| match rng.u8(0..8) {
            0 => PeerState::Suspect,
            draw if draw <= sick => PeerState::Down,
            _ => PeerState::Up,
        };
        let list: Vec<Target> = (0..world.copies())
            .map(|at| Target {
                node: NodeId(at),
                state: match own && at == 0 {
                    true => PeerState::Up,
                    false => state(&mut world.rng),
                },
            })
            .collect();
        let seen = world.rng.u64(0..=world.clock) * u64::from(world.rng.u8(0..4) == 0);
        let plan = Plan {
            targets: &list,
            needed: world.needed,
            copies: world.copies(),
            after: entry(seen, None).version,
            own: own.then_some(NodeId(0)),
            partial: world.partial,
            check_all: world.rng.u8(0..4) == 0,
        };
        let held: Vec<String> = world.held.iter().map(|h| spell(h.as_ref())).collect();
        let mut out = Vec::new();
        Session {
            story: format!("held={held:?} {plan:?}"),
            read: Read::start(&plan, &mut out),
            own,
            after: plan.after,
            floor: world.floor,
            list,
            out,
            on_their_way: Vec::new(),
            asked: BTreeMap::new(),
            answers: BTreeMap::new(),
            repaired: BTreeMap::new(),
            failed: BTreeSet::new(),
            unrepaired: BTreeSet::new(),
            shown: None,
            answer: None,
            timed_out: false,
            finished: false,
        }
    }

    /// Checks and carries out each action, and then checks that no action that was due is missing.
    fn carry(&mut self, world: &mut World) {
        for action in std::mem::take(&mut self.out) {
            self.story += &format!(", {action}");
            assert!(!self.finished, "{action} after the end");
            match action {
                Action::Full(to) | Action::Digest(to) => self.carry_read(to, action, world),
                Action::Repair(to) => self.carry_repair(to, world),
                Action::Answer(outcome) => {
                    assert!(self.answer.replace(outcome).is_none(), "a second answer");
                    self.judge(outcome, world);
                }
                Action::Finished => self.finished = true,
            }
        }
        if self.answer.is_none() {
            self.check_due(world);
        }
        assert!(self.finished || !self.on_their_way.is_empty(), "stuck");
    }

    fn carry_read(&mut self, to: NodeId, what: Action, world: &mut World) {
        assert!(self.list[to.index()].state != PeerState::Down);
        let before = self.asked.entry(to).or_default();
        assert!(!before.contains(&what), "{what} twice");
        assert!(
            what == Action::Full(to) || before.is_empty(),
            "{what} for nothing"
        );
        assert!(
            self.answer.is_none() || !before.is_empty(),
            "{what} after the answer"
        );
        before.push(what);
        let early = world.rng.bool().then(|| world.held[to.index()].clone());
        self.on_their_way.push(Request {
            to,
            what,
            entry: None,
            early,
        });
    }

    fn carry_repair(&mut self, to: NodeId, world: &World) {
        assert!(self.list[to.index()].state != PeerState::Down);
        assert!(
            self.answer.is_some() || world.is_majority(),
            "repair before the answer"
        );
        let is_repair = |r: &Request| r.to == to && matches!(r.what, Action::Repair(_));
        assert!(
            !self.on_their_way.iter().any(is_repair),
            "two repairs at once"
        );
        assert!(!self.unrepaired.contains(&to), "repair after a failed one");
        self.on_their_way.push(Request {
            to,
            what: Action::Repair(to),
            entry: Some(self.read.newest().expect("absence needs no repair").clone()),
            early: None,
        });
    }

    /// Completes a random request, which is carried out, fails, or both.
    fn deliver(&mut self, world: &mut World) -> Event {
        let at = world.rng.usize(0..self.on_their_way.len());
        let Request {
            to,
            what,
            entry,
            early,
        } = self.on_their_way.swap_remove(at);
        let fails = world.rng.u8(0..6) == 0;
        if let Some(entry) = entry {
            if !fails || world.rng.bool() {
                world.keep(to, &entry);
            }
            if fails {
                self.unrepaired.insert(to);
                return Event::RepairFailed(to);
            }
            self.repaired.insert(to, entry.version);
            return Event::Repaired(to);
        }
        if fails {
            self.answers.remove(&to);
            self.failed.insert(to);
            return Event::Failed(to);
        }
        let held = early.unwrap_or_else(|| world.held[to.index()].clone());
        let told = digest(held.as_ref());
        self.answers.insert(to, told);
        if what == Action::Digest(to) {
            return Event::Digest(to, told);
        }
        if version(held.as_ref()) > version(self.shown.as_ref()) {
            self.shown = held.clone();
        }
        Event::Full(to, held)
    }

    fn newest_told(&self) -> Version {
        let versions = self.answers.values().map(|digest| digest.version);
        versions.max().unwrap_or(Version::ZERO)
    }

    /// Returns how many replicas have reported or acknowledged at least this version.
    fn known_holders(&self, least: Version) -> usize {
        let holds = |target: &&Target| {
            let told = self.answers.get(&target.node).map(|digest| digest.version);
            let sent = self.repaired.get(&target.node).copied();
            told.max(sent).is_some_and(|version| version >= least)
        };
        self.list.iter().filter(holds).count()
    }

    /// Returns how many replicas are complete and alive, and have not failed a read.
    fn readable(&self, world: &World) -> usize {
        let alive = |t: &&Target| t.state != PeerState::Down && world.counts(t.node);
        let alive = self.list.iter().filter(alive);
        alive.filter(|t| !self.failed.contains(&t.node)).count()
    }

    /// True if all replicas are complete and have replied that they have no row.
    fn is_forgotten(&self, world: &World) -> bool {
        self.newest_told() == Version::ZERO && self.counted(world) == usize::from(world.copies())
    }

    /// Returns the number of replies from complete replicas.
    fn counted(&self, world: &World) -> usize {
        let counts = |who: &&NodeId| world.counts(**who);
        self.answers.keys().filter(counts).count()
    }

    /// True if the local replica has neither replied nor failed.
    fn awaits_own(&self) -> bool {
        let own = NodeId(0);
        self.own && !self.answers.contains_key(&own) && !self.failed.contains(&own)
    }

    /// True if one reply is not enough although R = 1. The read must wait for the local replica or, if that proves
    /// nothing, for a row that may still arrive although another replica lacks it.
    fn is_early(&self, world: &World) -> bool {
        let own = NodeId(0);
        let own_tells = self.own && world.counts(own) && self.answers.contains_key(&own);
        let coming = |request: &Request| matches!(request.what, Action::Full(_));
        let may_come = self.shown.is_none() && self.on_their_way.iter().any(coming);
        world.needed == 1 && (self.awaits_own() || (may_come && !own_tells))
    }

    fn judge(&self, outcome: Outcome, world: &mut World) {
        let newest = version(self.read.newest());
        let needed = usize::from(world.needed);
        match outcome {
            Outcome::Found => {
                let alone = needed == 1 && self.readable(world) == 0 && newest > Version::ZERO;
                assert!(self.counted(world) >= needed || alone);
                let is_last = self.timed_out && !self.awaits_own();
                assert!(is_last || !self.is_early(world), "answered from one reply too early");
                assert!(newest >= self.newest_told());
                assert!(newest >= self.after || self.is_forgotten(world));
                assert_eq!(
                    self.read.newest(),
                    self.shown.as_ref(),
                    "nobody has shown this"
                );
                if world.is_majority() {
                    assert!(world.holders(newest) >= world.wanted(), "not held");
                    assert!(newest >= self.floor, "went back");
                    world.floor = world.floor.max(newest);
                }
            }
            Outcome::Unavailable { alive, .. } if usize::from(alive) < needed => {
                assert_eq!(self.readable(world), usize::from(alive), "it could be read");
                let shown = needed == 1 && newest > Version::ZERO && newest >= self.after;
                assert!(!shown, "the bootstrapping replica has it");
            }
            Outcome::Unavailable { .. } => {
                let able = |t: &&Target| {
                    let told = self.answers.get(&t.node).map(|digest| digest.version);
                    let readable = !self.failed.contains(&t.node) && told.is_none();
                    let writable = !self.unrepaired.contains(&t.node) && told.is_some();
                    let holds = told.max(self.repaired.get(&t.node).copied()) == Some(newest);
                    t.state != PeerState::Down && (holds || readable || writable)
                };
                let able = self.list.iter().filter(able).count();
                assert!(
                    world.is_majority() && able < world.wanted(),
                    "it could be held"
                );
            }
            Outcome::Stale => {
                assert!(newest < self.after && !self.is_forgotten(world));
                let counted = self.counted(world);
                assert_eq!(self.readable(world), counted, "one may know better");
            }
            Outcome::TimedOut { .. } => assert!(self.timed_out, "time is not over"),
        }
    }

    /// While there is no answer, checks that no outcome is certain yet.
    fn check_due(&self, world: &World) {
        let needed = usize::from(world.needed);
        if (world.partial && self.awaits_own()) || self.is_early(world) {
            return;
        }
        assert!(self.readable(world) >= needed, "unavailable, but not answered");
        let newest = version(self.shown.as_ref());
        let known = self.counted(world) >= needed && newest >= self.newest_told();
        if known && newest >= self.after {
            let held = self.known_holders(newest) >= world.wanted();
            assert!(world.is_majority() && !held, "known, but not answered");
        }
    }

    /// Once no request is in flight, checks that every replica that replied holds the newest version, unless its repair
    /// failed.
    fn check_healed(&self, world: &World) {
        let newest = version(self.shown.as_ref()).max(self.newest_told());
        for who in self
            .answers
            .keys()
            .filter(|who| !self.unrepaired.contains(who))
        {
            let held = version(world.held[who.index()].as_ref());
            assert!(held >= newest, "{who} was left behind");
        }
    }

    /// Runs the read to its end, while writes continue.
    fn run(&mut self, world: &mut World) {
        self.carry(world);
        while !self.finished {
            let stranger = NodeId(world.rng.u16(0..world.copies()) + 100);
            let event = match world.rng.u8(0..40) {
                0..=1 => Event::Hedge,
                2 => Event::Deadline,
                3 => Event::Digest(stranger, digest(held("99:x").as_ref())),
                4 => Event::Full(stranger, held("99:x")),
                5 => Event::Repaired(stranger),
                6..=7 => {
                    world.write();
                    continue;
                }
                _ => self.deliver(world),
            };
            self.story += &format!("\n{event:?}");
            self.timed_out |= event == Event::Deadline;
            self.read.on(event, &mut self.out);
            self.carry(world);
        }
        if !self.timed_out {
            assert!(
                self.on_their_way.is_empty(),
                "the end before the last event"
            );
            self.check_healed(world);
        }
    }
}

/// Runs consecutive reads while writes reach only some replicas, and replicas are down, fail or are slow. Every answer
/// must be allowed and come as soon as it is certain, and majority reads must never go back.
#[test]
fn reads_keep_the_promises_in_every_order_of_events() {
    for seed in 0..20_000 {
        let mut world = World::new(seed);
        for _ in 0..4 {
            world.write();
            let acked = version(Some(&entry(world.clock, None)));
            if world.holders(acked) >= world.wanted() {
                world.floor = world.floor.max(acked);
            }
            world.lose_or_refill();
            let mut session = Session::start(&mut world);
            let run = std::panic::AssertUnwindSafe(|| session.run(&mut world));
            let run = std::panic::catch_unwind(run);
            assert!(run.is_ok(), "seed {seed}: {}", session.story);
        }
    }
}
