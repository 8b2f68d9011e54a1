//! Pure. The coordinator's state machine for a quorum read of one key, including read repair. It returns the newest
//! version among the replicas that reply first.
//!
//! A read goes through these steps:
//!
//! 1. **Gather.** R replicas are asked, one for the row and the others for a digest. A replica that fails is replaced.
//! 2. **Fetch.** If a digest shows a newer version than the row received, that row is requested.
//! 3. **Check `after`.** If the client has already seen a newer version, all other live replicas are asked too.
//! 4. **Write back.** If R is a majority, the answer waits until enough replicas hold the newest version. If full
//!    disks prevent that, this read fails, and the driver continues with a `median` read.
//! 5. **Answer and repair.** The client is answered, and every replica that replied with an older version is sent the
//!    newest one.
//!
//! Each event runs through the steps from the first. A step that has to wait ends the run. A step whose condition no
//! longer holds, because a replica has failed or a newer version has appeared, requests what is now missing.
//!
//! Invariants:
//! - The answer is the newest version among all replicas that replied, and at least R replicas did. Any R replicas
//!   count, not only those that were asked first.
//! - If R is a majority, at least half of the replicas hold the answer, so every later majority read includes one of
//!   them. No read then returns an older version than an earlier read did, even if the write that the earlier read saw
//!   has failed.
//! - Tombstones and absence are treated like any other version. A tombstone is written to enough replicas before the
//!   client gets "not found". Otherwise it might remain on one replica only, and the deleted value would reappear.
//! - A row that could not be read counts as a failure, never as an absence.
//! - With R = 1, the read always waits for the local replica, which has the writes that were made through this node. If
//!   there is no local replica, or it has failed, an absence on one replica is not the answer while another replica may
//!   still return the row.
//! - A bootstrapping replica, which still lacks rows, does not count towards R. A bootstrapping local replica is
//!   still asked, and asked first, because a recent write through this node may not be anywhere else. Its row is
//!   compared with the others, but an absence there proves nothing. With R = 1 and no other replica to ask, its row is
//!   the answer, but its absence is not.
//!
//! The state machine has no timer: the driver reports when to hedge and when the deadline has passed.
//!
//! A replica that has not replied is repaired only as a substitute for one whose repair failed. A replica that cannot
//! read the key is therefore sent nothing. Its unreadable row may be newer than all others, and writing an older row on
//! top would turn an error into a stale answer. The repair would not help either: a row that is no newer than what the
//! store has already seen does not end a lookup (`store::read`), so the next read would reach the corrupt block
//! again, fail, and repeat the repair.

pub(crate) mod agreement;
mod digests;
pub(crate) mod median;

use self::digests::Digests;
use super::Target;
pub(crate) use super::digest::Digest;
use super::quorum::targets::Targets;
use super::quorum::{Quorum, ReplicaMask};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::version::Version;

/// The state of one read. Each request has one, owned by the core that coordinates it.
#[derive(Debug)]
pub(crate) struct Read {
    targets: Targets,
    quorum: Quorum,
    /// The oldest version that the client accepts.
    after: Version,
    /// This node, if it is a replica of the key.
    local: ReplicaMask,
    /// True if the local replica is bootstrapping. All other targets are complete or marked as down.
    local_is_bootstrapping: bool,
    /// The replicas that are not down and have not been asked yet.
    unasked: ReplicaMask,
    /// The replicas to which a request for a row or digest is in flight.
    reading: ReplicaMask,
    /// The replicas that have been asked for their row.
    asked_for_row: ReplicaMask,
    /// The replicas that have replied, and have not failed since. One that is also `reading` has sent a digest, and
    /// its row is being fetched.
    replied: ReplicaMask,
    /// The replicas that have replied with their row.
    got_row: ReplicaMask,
    /// The repairs in flight, each with its replica and the digest of its row.
    repairs: Vec<(ReplicaMask, Digest)>,
    repair_failed: ReplicaMask,
    /// The newest row that has been received in full.
    newest: Option<OwnedEntry>,
    digests: Digests,
    hedged: bool,
    answered: bool,
    finished: bool,
}

/// Whether a replica is asked for its row or only for a digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Full,
    Digest,
}

/// An input of a read: the reply of a replica, or a timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The replica's row, or `None` if the replica has no row for the key.
    Full(NodeId, Option<OwnedEntry>),
    Digest(NodeId, Digest),
    /// The replica could not be read: it refused, the link broke, a block was unreadable, or the reply was malformed.
    Failed(NodeId),
    /// The replica now holds the row that was sent to it, or a newer one.
    Repaired(NodeId),
    RepairFailed(NodeId),
    /// The replies are slow enough to send a hedged request to one more replica, or to all in a joint epoch. Only the
    /// first such event counts.
    Hedge,
    /// The request's deadline has passed.
    Deadline,
}

/// An action that the driver must carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Request the replica's row.
    Full(NodeId),
    /// Request the replica's digest.
    Digest(NodeId),
    /// Send the current value of [`Read::newest`] as a repair write. A later event may replace that value.
    Repair(NodeId),
    /// Answer the client.
    Answer(Outcome),
    /// Free the read.
    Finished,
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The answer is the current value of [`Read::newest`], which may be a tombstone or `None`.
    Found,
    /// The read failed before its deadline, because only `alive` replicas have replied or still may. If `alive` is at
    /// least `needed`, the newest version could not be written back to enough replicas.
    Unavailable { alive: u16, needed: u16 },
    /// The deadline passed first.
    TimedOut { answered: u16, needed: u16 },
    /// All live replicas have replied, and none has a version as new as the one that the client has seen.
    Stale,
}

/// The parameters of a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadPlan<'a> {
    /// All replicas in order of preference. The local replica, if there is one, comes first.
    pub targets: &'a [Target],
    /// The oldest version that is acceptable as an answer. [`Version::ZERO`] accepts any.
    pub after: Version,
    /// This node, if it is a replica. It is then the first target.
    pub own: Option<NodeId>,
    /// True if the local replica is bootstrapping.
    pub partial: bool,
    /// Request a digest from all live replicas, in order to repair stale ones. The answer does not wait for these
    /// digests.
    pub check_all: bool,
}

impl Read {
    /// Starts a read: sends the first requests, or answers at once if too few replicas are alive for `quorum`.
    pub(crate) fn start(plan: &ReadPlan<'_>, quorum: Quorum, out: &mut Vec<Action>) -> Read {
        let targets = Targets::new(plan.targets);
        let mut read = Read {
            targets,
            quorum: quorum.unless_injected(Bug::OldQuorumReads),
            after: plan.after,
            local: plan.own.map_or(0, |node| targets.bit_of(node)),
            local_is_bootstrapping: plan.partial,
            unasked: targets.all & !targets.down,
            reading: 0,
            asked_for_row: 0,
            replied: 0,
            got_row: 0,
            repairs: Vec::new(),
            repair_failed: 0,
            newest: None,
            digests: Digests::NONE,
            hedged: false,
            answered: false,
            finished: false,
        };
        if plan.partial {
            read.request(RequestKind::Full, out);
        }
        read.proceed(out);
        while plan.check_all && !read.finished && read.request(RequestKind::Digest, out) {}
        read
    }

    /// Returns the newest row received in full. It is the row that repairs carry and, after [`Outcome::Found`], the
    /// answer.
    #[must_use]
    pub(crate) fn newest(&self) -> Option<&OwnedEntry> {
        self.newest.as_ref()
    }

    /// True if the local replica has been asked, and has not replied yet.
    pub(crate) fn waits_for_local_replica(&self) -> bool {
        self.reading & self.local != 0
    }

    /// Returns the answer after [`Outcome::Found`]. It is copied only if a repair may still need it.
    pub(crate) fn take_answer(&mut self) -> Option<OwnedEntry> {
        if self.finished { self.newest.take() } else { self.newest.clone() }
    }

    /// Handles one event. Events that are late, duplicated or from nodes that are not targets are ignored.
    pub(crate) fn on(&mut self, event: Event, out: &mut Vec<Action>) {
        if self.finished {
            return;
        }
        match event {
            Event::Full(node, entry) => self.on_row(node, entry),
            Event::Digest(node, digest) => self.on_digest(node, digest),
            Event::Failed(node) => self.on_failed(node),
            Event::Repaired(node) => self.on_repair_reply(node, true),
            Event::RepairFailed(node) => self.on_repair_reply(node, false),
            Event::Hedge => self.hedge(out),
            Event::Deadline => {
                if !self.answered {
                    out.push(Action::Answer(self.outcome_at_deadline()));
                }
                self.finished = true;
                out.push(Action::Finished);
                return;
            }
        }
        self.proceed(out);
    }

    fn on_row(&mut self, node: NodeId, entry: Option<OwnedEntry>) {
        let replica @ 1.. = self.targets.bit_of(node) & self.reading else {
            return;
        };
        self.reading &= !replica;
        self.replied |= replica;
        self.got_row |= replica;
        let digest = Digest::of(entry.as_ref().map(OwnedEntry::as_entry).as_ref());
        let greater = match (&entry, &self.newest) {
            (Some(entry), Some(newest)) => entry.as_entry().order(&newest.as_entry()).is_gt(),
            (entry, newest) => entry.is_some() && newest.is_none(),
        };
        if greater {
            self.newest = entry;
            self.digests.set_newest(digest);
        }
        self.digests.set(replica, digest);
    }

    fn on_digest(&mut self, node: NodeId, digest: Digest) {
        if let replica @ 1.. = self.targets.bit_of(node) & self.reading & !self.replied {
            self.reading &= !replica;
            self.replied |= replica;
            self.digests.set(replica, digest);
        }
    }

    fn on_failed(&mut self, node: NodeId) {
        let replica = self.targets.bit_of(node) & self.reading;
        // A replica that cannot return the version that it has reported no longer counts as holding it.
        self.digests.forget(replica & self.replied);
        self.reading &= !replica;
        self.replied &= !replica;
    }

    fn on_repair_reply(&mut self, node: NodeId, done: bool) {
        let replica = self.targets.bit_of(node);
        let Some(at) = self.repairs.iter().position(|repair| repair.0 == replica) else {
            return;
        };
        let (_, sent) = self.repairs.swap_remove(at);
        let holds = self.digests.of(replica);
        if !done {
            self.repair_failed |= replica;
        } else if holds.is_none_or(|holds| holds.version <= sent.version) {
            self.digests.set(replica, sent);
        }
    }

    fn hedge(&mut self, out: &mut Vec<Action>) {
        if self.answered || self.hedged {
            return;
        }
        self.hedged = true;
        // The request for the row may be the slow one, so a row counts only once it has been received.
        let missing = self.got_row == 0 || self.to_fetch() != 0;
        self.request(if missing { RequestKind::Full } else { RequestKind::Digest }, out);
        // A late replica may count in both configurations, and need another substitute in each.
        while self.quorum.is_joint() && self.request(RequestKind::Digest, out) {}
    }

    /// Returns the outcome at the deadline. If R = 1, one replica has reported an absence, and the read was only
    /// waiting in case a silent peer has the row, that absence is the answer.
    fn outcome_at_deadline(&self) -> Outcome {
        let (answered, needed) = self.quorum.progress(self.counted_replies());
        let absent = self.newest.is_none() && self.to_fetch() == 0 && self.after == Version::ZERO;
        if self.quorum.is_one() && answered > 0 && absent {
            Outcome::Found
        } else {
            Outcome::TimedOut { answered, needed }
        }
    }

    /// Answers as soon as possible, then repairs stale replicas, and finishes when no request is in flight.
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
            if self.reading == 0 && self.repairs.is_empty() {
                self.finished = true;
                out.push(Action::Finished);
            }
        }
    }

    /// Returns the outcome as soon as it is certain. Until then, requests what is still missing.
    fn outcome(&mut self, out: &mut Vec<Action>) -> Option<Outcome> {
        let gathered = self.gather(out);
        // An incomplete replica does not count towards R, but it may have the newest row.
        if self.bootstrapping() & self.reading != 0 {
            return None;
        }
        if !gathered {
            // Too few complete replicas are left. R = 1 allows a stale row, so one of an incomplete replica will do,
            // but its lack of a row proves nothing.
            let has_local_row = self.local_is_bootstrapping && self.newest.is_some();
            let alone = self.quorum.is_one() && !self.quorum.is_joint() && has_local_row;
            return Some(if alone && self.reached_version() >= self.after {
                Outcome::Found
            } else {
                self.unavailable()
            });
        }
        if !self.quorum.is_met(self.counted_replies()) || self.fetch(out) {
            return None;
        }
        if self.after > Version::ZERO && self.reached_version() < self.after {
            // The client has seen a newer version, which any of the remaining replicas may have.
            while self.request(RequestKind::Full, out) {}
            // If no replica has a row, the version that the client saw was a tombstone, which all replicas have since
            // purged. The replicas of other zones must have replied too, although they may be outside the quorum.
            let all = self.quorum.with(|n| n);
            let replied = self.counted_replies();
            let is_purged =
                self.reached_version() == Version::ZERO && all.is_met(replied) && replied == self.targets.all;
            return match (self.reading != 0, is_purged) {
                (true, _) => None,
                (false, true) => Some(Outcome::Found),
                (false, false) => Some(Outcome::Stale),
            };
        }
        if self.quorum.is_one() && self.newest.is_none() && self.may_still_get_row() {
            return None;
        }
        if !self.quorum.is_majority() || self.skips_tombstone_repair() {
            return Some(Outcome::Found);
        }
        // The row may be on a minority only, where a later majority read would miss it.
        self.write_back(out)
    }

    /// Returns the version that is compared with `after`. A locked row still has the old value, although its stored
    /// version may reach that of the transaction's write. Any other row supersedes all writes up to its stored version.
    fn reached_version(&self) -> Version {
        let newest = self.newest.as_ref().map(OwnedEntry::as_entry);
        let locked = newest.filter(|entry| entry.intent().is_some());
        locked.map_or(self.digests.newest().version, |entry| entry.visible_version())
    }

    /// True if a key that one peer lacks may still be returned by another. An absence on a complete local replica is
    /// final.
    fn may_still_get_row(&self) -> bool {
        (self.local_is_bootstrapping || self.local & self.replied == 0) && self.rows_in_flight() & !self.replied != 0
    }

    /// Sends requests until a quorum of replicas has replied or has been asked. Returns false if too few replicas are
    /// available.
    fn gather(&mut self, out: &mut Vec<Action>) -> bool {
        let complete = !self.bootstrapping();
        let mut expected = (self.replied | self.reading) & complete;
        if self.quorum.is_met(expected) {
            return true;
        }
        if !self.quorum.is_met(expected | self.unasked) {
            return false;
        }
        while let useful @ 1.. = self.quorum.useful_replicas(expected) {
            let kind = match (self.got_row | self.rows_in_flight()) & complete {
                0 => RequestKind::Full,
                _ => RequestKind::Digest,
            };
            expected |= self.request_among(useful, kind, out);
        }
        true
    }

    /// Returns the replicas with the row that must be fetched before the newest row is known.
    #[inline]
    fn to_fetch(&self) -> ReplicaMask {
        self.digests.to_fetch(self.replied & !self.got_row)
    }

    /// Returns true if a digest shows a row that may be newer than the one received, and requests that row from a
    /// replica that holds it.
    ///
    /// Only one row is requested at a time. While no row has arrived, the initial request counts as that one, because
    /// it will probably return the same row. A hedge allows one more request in either case.
    #[inline]
    fn fetch(&mut self, out: &mut Vec<Action>) -> bool {
        let holders @ 1.. = self.to_fetch() else {
            return false;
        };
        let in_flight = match self.got_row {
            0 => self.rows_in_flight(),
            _ => self.rows_in_flight() & self.replied,
        };
        if in_flight.count_ones() < 1 + u32::from(self.hedged)
            && let Some((holder, node)) = self.targets.first(holders & !self.reading)
        {
            self.reading |= holder;
            self.asked_for_row |= holder;
            out.push(Action::Full(node));
        }
        true
    }

    /// Writes the newest row back until at least half of the replicas hold it, and then returns `Found`.
    fn write_back(&mut self, out: &mut Vec<Action>) -> Option<Outcome> {
        let half = self.quorum.half().unless_injected(Bug::OldQuorumHolds);
        let current = self.digests.current();
        if half.is_met(current) {
            return Some(Outcome::Found);
        }
        self.repair_stale(out);
        while !half.is_met(current | self.repairing()) {
            // A replica that has not been asked substitutes for a failed repair, so that one faulty disk does not fail
            // the read.
            if !self.repair(self.unasked, out) {
                break;
            }
        }
        // A replica that cannot store the repair may hold the newest version anyway: a full disk can still be read.
        while !half.is_met(current | self.repairing() | self.reading) {
            if !self.request(RequestKind::Digest, out) {
                return Some(self.unavailable());
            }
        }
        None
    }

    /// Sends the newest row to all replicas that replied with an older one or with none. If no replica has a row,
    /// nothing is sent.
    #[inline]
    fn repair_stale(&mut self, out: &mut Vec<Action>) {
        let stale = self.replied & !self.digests.current();
        if stale != 0 && self.newest.is_some() && !self.skips_tombstone_repair() {
            while self.repair(stale, out) {}
        }
    }

    /// True if a tombstone is not to be repaired, which happens only if a test has injected that bug.
    fn skips_tombstone_repair(&self) -> bool {
        let newest = self.newest.as_ref().map(OwnedEntry::as_entry);
        bugs::is_active(Bug::TombstoneUnrepaired) && newest.is_some_and(|entry| entry.value().is_none())
    }

    /// Sends a repair to the most preferred replica in `among` for which none is in flight or has failed. Returns false
    /// if there is no such replica.
    fn repair(&mut self, among: ReplicaMask, out: &mut Vec<Action>) -> bool {
        let idle = among & !(self.repairing() | self.repair_failed);
        let Some((replica, node)) = self.targets.preferred(idle) else {
            return false;
        };
        self.repairs.push((replica, self.digests.newest()));
        out.push(Action::Repair(node));
        true
    }

    /// Sends a request to the most preferred replica that has not been asked. Returns false if there is none.
    fn request(&mut self, kind: RequestKind, out: &mut Vec<Action>) -> bool {
        self.request_among(ReplicaMask::MAX, kind, out) != 0
    }

    /// Sends a request to the most preferred replica in `among` that has not been asked. Returns the mask of that
    /// replica, or 0 if there is none.
    #[inline]
    fn request_among(&mut self, among: ReplicaMask, kind: RequestKind, out: &mut Vec<Action>) -> ReplicaMask {
        let Some((replica, node)) = self.targets.preferred(among & self.unasked) else {
            return 0;
        };
        self.unasked &= !replica;
        self.reading |= replica;
        out.push(match kind {
            RequestKind::Full => {
                self.asked_for_row |= replica;
                Action::Full(node)
            }
            RequestKind::Digest => Action::Digest(node),
        });
        replica
    }

    fn unavailable(&self) -> Outcome {
        let alive = (self.replied | self.reading | self.unasked) & !self.bootstrapping();
        let (alive, needed) = self.quorum.progress(alive);
        Outcome::Unavailable { alive, needed }
    }

    /// Returns the replicas whose replies count towards R. With R = 1, none counts while the local replica is being
    /// read.
    fn counted_replies(&self) -> ReplicaMask {
        if self.quorum.is_one() && self.local & self.reading != 0 { 0 } else { self.replied & !self.bootstrapping() }
    }

    fn bootstrapping(&self) -> ReplicaMask {
        if self.local_is_bootstrapping { self.local } else { 0 }
    }

    fn rows_in_flight(&self) -> ReplicaMask {
        self.reading & self.asked_for_row
    }

    fn repairing(&self) -> ReplicaMask {
        self.repairs.iter().fold(0, |all, (replica, _)| all | replica)
    }
}

#[cfg(test)]
pub(crate) mod tests;
