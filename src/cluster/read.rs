//! Pure. One read of one key: from the replicas that answer first to the newest version among them.
//!
//! ```text
//!  gather    needed replicas answer: one with the entry, the others with a digest; one that fails is replaced
//!    │
//!  fetch     a digest names a newer version than the entry in hand: that entry is asked for
//!    │
//!  after     the client has seen a newer version elsewhere: all others that are alive are asked too
//!    │
//!  hold      needed is a majority: enough replicas must hold the newest version before the client hears of it
//!    │
//!  Answer ─▶ heal: every other replica that answered with less is sent the newest version
//! ```
//!
//! Each event runs through these steps from the top. A step that waits ends the run; one whose condition no longer
//! holds (a holder failed, a newer version turned up) asks for what is missing now.
//!
//! Invariants:
//! - The answer is the newest version among all replicas that answered, and at least `needed` did. It does not matter
//!   which: those that answer first are as good as those asked first.
//! - With `needed` above half of N, at least half of the replicas hold the answer, so that every later read of a
//!   majority meets it: no read shows less than an earlier one, even if the write that one saw had failed.
//! - Deletion and absence are versions like any other. A tombstone is brought to enough replicas before the client
//!   hears "not found": otherwise it might stay on one of them, and the deleted value would come back.
//! - What could not be read is a failure, never an absence.
//! - With R = 1, this node's own copy is always waited for: it has what was written through this node. Where there is
//!   none, or it failed, one replica's absence is no answer while another may still show the entry.
//! - A partial copy, one that is still being sent its rows (`catchup`), does not count towards `needed`. The local one
//!   is still asked, and first, because what was just written through this node may be nowhere else. What it shows is
//!   compared with the rest; what it lacks proves nothing. With R = 1 and no other replica to ask, what it shows is the
//!   answer; absence is not.
//!
//! What it does not do: keep a timer (the driver says when to hedge and when time is over), or repair a replica that
//! has not answered, except to make up for one whose repair failed. So one that cannot read the key is sent nothing:
//! what it cannot read may be newer than all the others have, and an older entry on top would turn an error into a
//! stale answer. Nor would it help: an entry no newer than what a store has met does not end a search
//! (`store::lookup`), so the next read would reach the damaged block again, fail, and send the entry again.

pub use super::digest::Digest;
use super::quorum::{Need, Places, Quorum, places};
use super::{PeerState, REPLICAS_MAX, Target};
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::record::OwnedEntry;
use crate::base::version::Version;

/// One read in progress. One per request, owned by the core that coordinates it.
#[derive(Debug)]
pub struct Read {
    replicas: [Option<Replica>; REPLICAS_MAX],
    quorum: Quorum,
    after: Version,
    /// This node, if it is a replica.
    own: Option<NodeId>,
    /// The own copy is partial; the others are whole, or Down.
    partial: bool,
    /// The greatest entry received in full.
    newest: Option<OwnedEntry>,
    /// The digest of `newest`.
    digest: Digest,
    hedged: bool,
    answered: bool,
    finished: bool,
}

#[derive(Clone, Copy, Debug)]
struct Replica {
    node: NodeId,
    state: PeerState,
    reply: Reply,
    /// The least it is known to hold: by its own answer, or by a repair it has confirmed.
    holds: Option<Digest>,
    repair: Repair,
}

/// How far reading one replica has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    Unasked,
    Asked(Form),
    /// It has answered with a digest.
    Told,
    /// It has answered with a digest, and its entry is on its way.
    Fetching,
    /// It has answered with the entry.
    Shown,
    Failed,
}

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Full,
    Digest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repair {
    Idle,
    /// An entry with this digest is on its way.
    Sent(Digest),
    Failed,
}

/// What a replica, or the clock, reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// All it holds; `None`: it has never heard of the key.
    Full(NodeId, Option<OwnedEntry>),
    Digest(NodeId, Digest),
    /// It could not be read (refused, broken off, unreadable block, an answer that makes no sense).
    Failed(NodeId),
    /// It holds what was sent, or something newer.
    Repaired(NodeId),
    RepairFailed(NodeId),
    /// The answer is late enough to ask one more replica. Counts once per read.
    Hedge,
    /// The time of the request is over.
    Deadline,
}

/// What the driver is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ask for the entry.
    Full(NodeId),
    /// Ask for its digest.
    Digest(NodeId),
    /// Send [`Read::newest`] as a healing write, as it is now: a later event may replace it.
    Repair(NodeId),
    /// Tell the client.
    Answer(Outcome),
    /// Free the read.
    Finished,
}

/// What the client is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// [`Read::newest`] as it is now; it may be a tombstone, or nothing.
    Found,
    /// Certain before time ran out: only `alive` replicas have answered or still may. If `alive` is not below `needed`,
    /// the newest version could not be put on enough replicas.
    Unavailable { alive: u16, needed: u16 },
    /// Time ran out first.
    TimedOut { answered: u16, needed: u16 },
    /// All replicas alive have answered, and none has a version as new as the client has seen.
    Stale,
}

/// How to read a key.
#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    /// All replicas in order of preference; the local one, if any, first.
    pub targets: &'a [Target],
    /// R.
    pub needed: u16,
    /// N.
    pub copies: u16,
    /// Answer only with this version or a newer one; [`Version::ZERO`]: whatever there is.
    pub after: Version,
    /// This node, if it is a replica: the first of the targets.
    pub own: Option<NodeId>,
    /// Its copy is partial.
    pub partial: bool,
    /// Ask all replicas alive for a digest, to repair those that are behind; the answer does not wait for it.
    pub check_all: bool,
}

impl Read {
    /// Asks the first replicas, or answers at once that too few are alive.
    ///
    /// # Panics
    /// If there are more targets than [`REPLICAS_MAX`], or `needed` is 0: both are refused at the door.
    pub fn start(plan: &Plan<'_>, out: &mut Vec<Action>) -> Read {
        assert!(
            plan.targets.len() <= REPLICAS_MAX,
            "N is capped at start-up"
        );
        assert!(plan.needed >= 1, "R is at least 1");
        let need = Need {
            count: plan.needed,
            of: plan.copies,
        };
        Read::of(plan, Quorum::calm(plan.targets.len(), need), out)
    }

    /// The same for any quorum of the targets, in place of the plan's R and N.
    pub fn of(plan: &Plan<'_>, quorum: Quorum, out: &mut Vec<Action>) -> Read {
        let mut read = Read {
            replicas: [None; REPLICAS_MAX],
            quorum: quorum.unless(Bug::OneListReads),
            after: plan.after,
            own: plan.own,
            partial: plan.partial,
            newest: None,
            digest: Digest::ABSENT,
            hedged: false,
            answered: false,
            finished: false,
        };
        for (place, target) in read.replicas.iter_mut().zip(plan.targets) {
            *place = Some(Replica {
                node: target.node,
                state: target.state,
                reply: Reply::Unasked,
                holds: None,
                repair: Repair::Idle,
            });
        }
        if plan.partial {
            read.ask(Form::Full, out);
        }
        read.proceed(out);
        while plan.check_all && !read.finished && read.ask(Form::Digest, out) {}
        read
    }

    /// The greatest entry received in full: the answer, once that is [`Outcome::Found`], and what a repair carries.
    #[must_use]
    pub fn newest(&self) -> Option<&OwnedEntry> {
        self.newest.as_ref()
    }

    /// Takes in one event. Events that are late, repeated or from strangers change nothing.
    pub fn on(&mut self, event: Event, out: &mut Vec<Action>) {
        if self.finished {
            return;
        }
        match event {
            Event::Full(node, entry) => self.shown(node, entry),
            Event::Digest(node, digest) => self.told(node, digest),
            Event::Failed(node) => self.failed(node),
            Event::Repaired(node) => self.repaired(node, true),
            Event::RepairFailed(node) => self.repaired(node, false),
            Event::Hedge => self.hedge(out),
            Event::Deadline => {
                if !self.answered {
                    out.push(Action::Answer(self.overdue()));
                }
                self.finished = true;
                out.push(Action::Finished);
                return;
            }
        }
        self.proceed(out);
    }

    fn shown(&mut self, node: NodeId, entry: Option<OwnedEntry>) {
        let Some(replica) = self.find(node).filter(|replica| replica.is_reading()) else {
            return;
        };
        let digest = Digest::of(entry.as_ref().map(OwnedEntry::as_entry).as_ref());
        replica.reply = Reply::Shown;
        replica.holds = Some(digest);
        let greater = match (&entry, &self.newest) {
            (Some(entry), Some(newest)) => entry.as_entry().order(&newest.as_entry()).is_gt(),
            (entry, newest) => entry.is_some() && newest.is_none(),
        };
        if greater {
            self.newest = entry;
            self.digest = digest;
        }
    }

    fn told(&mut self, node: NodeId, digest: Digest) {
        if let Some(replica) = self.find(node)
            && matches!(replica.reply, Reply::Asked(_))
        {
            replica.reply = Reply::Told;
            replica.holds = Some(digest);
        }
    }

    fn failed(&mut self, node: NodeId) {
        let Some(replica) = self.find(node).filter(|replica| replica.is_reading()) else {
            return;
        };
        if replica.reply == Reply::Fetching {
            // It named a version that it cannot show, so it no longer counts as a holder.
            replica.holds = None;
        }
        replica.reply = Reply::Failed;
    }

    fn repaired(&mut self, node: NodeId, done: bool) {
        let Some(replica) = self.find(node) else {
            return;
        };
        let Repair::Sent(sent) = replica.repair else {
            return;
        };
        if !done {
            replica.repair = Repair::Failed;
            return;
        }
        replica.repair = Repair::Idle;
        if replica
            .holds
            .is_none_or(|holds| holds.version <= sent.version)
        {
            replica.holds = Some(sent);
        }
    }

    fn hedge(&mut self, out: &mut Vec<Action>) {
        if self.answered || self.hedged {
            return;
        }
        self.hedged = true;
        // The entry may be what is slow, so one that was only asked for does not count as a copy in hand.
        let missing = !self.any(|replica| replica.reply == Reply::Shown) || self.rival().is_some();
        self.ask(if missing { Form::Full } else { Form::Digest }, out);
    }

    /// The outcome when time is over. If only a silent peer was waited for, in case it has what another one lacks, the
    /// absence that the other one told is the answer.
    fn overdue(&self) -> Outcome {
        let (answered, needed) = self.quorum.worst(self.answers());
        let absent = self.newest.is_none() && self.rival().is_none() && self.after == Version::ZERO;
        match self.quorum.is_one() && answered > 0 && absent {
            true => Outcome::Found,
            false => Outcome::TimedOut { answered, needed },
        }
    }

    /// Answers as soon as it can, then repairs, and ends when nothing is on its way.
    fn proceed(&mut self, out: &mut Vec<Action>) {
        if !self.answered
            && let Some(outcome) = self.outcome(out)
        {
            self.answered = true;
            out.push(Action::Answer(outcome));
        }
        if self.answered {
            if !self.fetch(out) {
                self.repair_stale(out);
            }
            if !self.any(Replica::is_open) {
                self.finished = true;
                out.push(Action::Finished);
            }
        }
    }

    /// Returns the outcome as soon as it is certain; until then asks for what is missing.
    fn outcome(&mut self, out: &mut Vec<Action>) -> Option<Outcome> {
        let gathered = self.gather(out);
        if self.any(|replica| self.is_partial(replica) && replica.is_reading()) {
            return None;
        }
        if !gathered {
            let alone = self.quorum.is_one() && !self.quorum.is_joint() && self.newest.is_some();
            return Some(match alone && self.digest.version >= self.after {
                true => Outcome::Found,
                false => self.unavailable(),
            });
        }
        if !self.quorum.is_met(self.answers()) || self.fetch(out) {
            return None;
        }
        if self.digest.version < self.after {
            while self.ask(Form::Full, out) {}
            // What the client has seen was a deletion, and all replicas have forgotten it since.
            let all = self.quorum.with(|copies| copies);
            let forgotten = self.digest.version == Version::ZERO && all.is_met(self.answers());
            return match (self.any(Replica::is_reading), forgotten) {
                (true, _) => None,
                (false, true) => Some(Outcome::Found),
                (false, false) => Some(Outcome::Stale),
            };
        }
        if self.quorum.is_one() && self.newest.is_none() && self.may_be_shown() {
            return None;
        }
        if !self.quorum.is_majority() || self.forsakes() {
            return Some(Outcome::Found);
        }
        self.hold(out)
    }

    /// Whether a key that some peer lacks may still be shown by another one. What a whole copy of this node lacks is
    /// absent.
    fn may_be_shown(&self) -> bool {
        let own = |r: &Replica| self.own == Some(r.node) && r.has_answered();
        (self.partial || !self.any(own)) && self.any(|r| r.reply == Reply::Asked(Form::Full))
    }

    /// Makes sure that `needed` replicas have answered or still may; `false`: there are too few.
    fn gather(&mut self, out: &mut Vec<Action>) -> bool {
        let coming = |r: &Replica| {
            !self.is_partial(r) && (r.has_answered() || matches!(r.reply, Reply::Asked(_)))
        };
        let mut expected = self.those(coming);
        if !self.quorum.is_met(expected | self.those(Replica::is_fresh)) {
            return false;
        }
        while let helping @ 1.. = self.quorum.helping(expected) {
            let full = |r: &Replica| {
                let shows = matches!(
                    r.reply,
                    Reply::Shown | Reply::Fetching | Reply::Asked(Form::Full)
                );
                shows && !self.is_partial(r)
            };
            let form = match self.any(full) {
                true => Form::Digest,
                false => Form::Full,
            };
            expected |= self.ask_among(helping, form, out);
        }
        true
    }

    /// The version of an entry that must be seen before the newest is known: one above that of the entry in hand, or
    /// the same with another checksum.
    fn rival(&self) -> Option<Version> {
        let rivals = self.replicas().filter_map(|replica| {
            let unseen = matches!(replica.reply, Reply::Told | Reply::Fetching);
            let holds = replica.holds.filter(|_| unseen)?;
            let newer = holds.version > self.digest.version;
            let differs = holds.version == self.digest.version && holds.sum != self.digest.sum;
            (newer || differs).then_some(holds.version)
        });
        rivals.max()
    }

    /// Whether a greater entry than the one in hand is known of; if so, a replica that holds it is asked for it. While
    /// no entry has come, only the first one is waited for, since it is most likely the same; a hedge allows one more
    /// in either case.
    fn fetch(&mut self, out: &mut Vec<Action>) -> bool {
        let Some(version) = self.rival() else {
            return false;
        };
        let nothing_shown = !self.any(|r| r.reply == Reply::Shown);
        let on_their_way = self.those(|r| {
            r.reply == Reply::Fetching || (nothing_shown && r.reply == Reply::Asked(Form::Full))
        });
        if on_their_way.count_ones() < 1 + u32::from(self.hedged) {
            let digest = self.digest;
            let holder = self.replicas.iter_mut().flatten().find(|replica| {
                let is_rival = |holds: Digest| holds.version == version && holds != digest;
                replica.reply == Reply::Told && replica.holds.is_some_and(is_rival)
            });
            if let Some(holder) = holder {
                holder.reply = Reply::Fetching;
                out.push(Action::Full(holder.node));
            }
        }
        true
    }

    /// Returns `Found` once enough replicas hold the newest version; until then brings it to more of them.
    fn hold(&mut self, out: &mut Vec<Action>) -> Option<Outcome> {
        let half = self
            .quorum
            .with(|copies| copies.div_ceil(2))
            .unless(Bug::OneListHolds);
        let newest = Some(self.digest);
        if half.is_met(self.those(|r| r.holds == newest)) {
            return Some(Outcome::Found);
        }
        self.repair_stale(out);
        let likely = |r: &Replica| r.holds == newest || matches!(r.repair, Repair::Sent(_));
        while !half.is_met(self.those(likely)) {
            // A replica that has not been asked yet makes up for a failed repair: one sick disk must not fail the read.
            if !self.repair(|r| r.is_fresh() && r.repair == Repair::Idle, out) {
                break;
            }
        }
        // A replica that could not take the repair may hold the newest version anyway (a full disk can still be read).
        let possible = |r: &Replica| likely(r) || r.is_reading();
        while !half.is_met(self.those(possible)) {
            if !self.ask(Form::Digest, out) {
                return Some(self.unavailable());
            }
        }
        None
    }

    /// Sends the newest version to all replicas that answered with less. Absence needs no repair.
    fn repair_stale(&mut self, out: &mut Vec<Action>) {
        let newest = Some(self.digest);
        let stale = |replica: &Replica| {
            replica.has_answered() && replica.holds != newest && replica.repair == Repair::Idle
        };
        while self.newest.is_some() && !self.forsakes() && self.repair(stale, out) {}
    }

    /// Whether a tombstone is to stay where it is: never, unless a test has planted this bug.
    fn forsakes(&self) -> bool {
        let newest = self.newest.as_ref().map(OwnedEntry::as_entry);
        planted::is(Bug::GraveUnrepaired) && newest.is_some_and(|entry| entry.value().is_none())
    }

    /// Repairs the best replica that `which` accepts; `false`: there is none.
    fn repair(&mut self, which: impl Fn(&Replica) -> bool, out: &mut Vec<Action>) -> bool {
        let sent = Repair::Sent(self.digest);
        let found = self.replicas.iter_mut().flatten().filter(|r| which(r));
        let Some(replica) = found.min_by_key(|replica| replica.state == PeerState::Suspect) else {
            return false;
        };
        replica.repair = sent;
        out.push(Action::Repair(replica.node));
        true
    }

    /// Asks the best replica that has not been asked; `false`: there is none.
    fn ask(&mut self, form: Form, out: &mut Vec<Action>) -> bool {
        self.ask_among(Places::MAX, form, out) != 0
    }

    /// The same at some places. Returns the one that is asked.
    fn ask_among(&mut self, among: Places, form: Form, out: &mut Vec<Action>) -> Places {
        let all = self.replicas.iter_mut().flatten().enumerate();
        let fresh = all.filter(|(at, r)| among >> at & 1 == 1 && r.is_fresh());
        // The first of equals: `min_by_key` keeps the order of preference.
        let Some((at, replica)) = fresh.min_by_key(|(_, r)| r.state == PeerState::Suspect) else {
            return 0;
        };
        replica.reply = Reply::Asked(form);
        out.push(match form {
            Form::Full => Action::Full(replica.node),
            Form::Digest => Action::Digest(replica.node),
        });
        1 << at
    }

    fn unavailable(&self) -> Outcome {
        let alive = |r: &Replica| {
            !self.is_partial(r) && (r.has_answered() || r.is_reading() || r.is_fresh())
        };
        let (alive, needed) = self.quorum.worst(self.those(alive));
        Outcome::Unavailable { alive, needed }
    }

    /// Those whose answers count towards `needed`. One is not enough while this node's own copy is being read.
    fn answers(&self) -> Places {
        let early =
            self.quorum.is_one() && self.any(|r| self.own == Some(r.node) && r.is_reading());
        self.those(|replica| !early && replica.has_answered() && !self.is_partial(replica))
    }

    fn is_partial(&self, replica: &Replica) -> bool {
        self.partial && self.own == Some(replica.node)
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().flatten()
    }

    fn find(&mut self, node: NodeId) -> Option<&mut Replica> {
        self.replicas.iter_mut().flatten().find(|r| r.node == node)
    }

    fn any(&self, which: impl Fn(&Replica) -> bool) -> bool {
        self.replicas().any(which)
    }

    fn those(&self, which: impl Fn(&Replica) -> bool) -> Places {
        places(self.replicas(), which)
    }
}

impl Replica {
    /// Whether it can be asked and has not been.
    fn is_fresh(&self) -> bool {
        self.reply == Reply::Unasked && self.state != PeerState::Down
    }

    fn is_reading(&self) -> bool {
        matches!(self.reply, Reply::Asked(_) | Reply::Fetching)
    }

    fn has_answered(&self) -> bool {
        matches!(self.reply, Reply::Told | Reply::Fetching | Reply::Shown)
    }

    /// Whether an event about it is still to come.
    fn is_open(&self) -> bool {
        self.is_reading() || matches!(self.repair, Repair::Sent(_))
    }
}

#[cfg(test)]
pub(crate) mod tests;
