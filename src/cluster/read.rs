//! Pure. The coordinator's state machine for a quorum read of one key, including read repair. It returns the newest
//! version among the replicas that reply first.
//!
//! A read goes through these steps:
//!
//! 1. **Gather.** R replicas are asked, one for the row and the others for a digest. A replica that fails is replaced.
//! 2. **Fetch.** If a digest shows a newer version than the row received, that row is requested.
//! 3. **Check `after`.** If the client has already seen a newer version, all other live replicas are asked too.
//! 4. **Write back.** If R is a majority, the answer waits until enough replicas hold the newest version.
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
//! - A bootstrapping replica ([`crate::cluster::bootstrap`]) does not count towards R. A bootstrapping local replica is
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

pub use super::digest::Digest;
use super::quorum::{Quorum, ReplicaMask, RequiredAcks, mask_of};
use super::{PeerState, REPLICAS_MAX, Target};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::version::Version;

#[doc(hidden)]
pub use crate::compat::aliases::cluster::in_read::*;

/// The state of one read. Each request has one, owned by the core that coordinates it.
#[derive(Debug)]
pub struct Read {
    replicas: [Option<Replica>; REPLICAS_MAX],
    quorum: Quorum,
    /// The oldest version that the client accepts.
    after: Version,
    /// This node, if it is a replica of the key.
    is_local_reply: Option<NodeId>,
    /// True if the local replica is bootstrapping. All other targets are complete or marked as down.
    local_is_bootstrapping: bool,
    /// The newest row that has been received in full.
    newest: Option<OwnedEntry>,
    /// The digest of `newest`.
    digest: Digest,
    hedged: bool,
    answered: bool,
    finished: bool,
}

/// The state of the read at one replica.
#[derive(Clone, Copy, Debug)]
struct Replica {
    node: NodeId,
    state: PeerState,
    reply: ReadState,
    /// The digest of the newest row that the replica is known to hold, from its reply or from a repair that it has
    /// acknowledged.
    holds: Option<Digest>,
    repair: RepairState,
}

/// The progress of the read request to one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadState {
    NotRequested,
    Requested(RequestKind),
    /// The replica has replied with a digest.
    GotDigest,
    /// The replica has replied with a digest, and its row has been requested.
    Fetching,
    /// The replica has replied with its row.
    GotRow,
    Failed,
}

/// Whether a replica is asked for its row or only for a digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Full,
    Digest,
}

/// The progress of read repair at one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RepairState {
    Idle,
    /// A row with this digest has been sent, and is not yet acknowledged.
    Sent(Digest),
    Failed,
}

/// An input of a read: the reply of a replica, or a timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The replica's row, or `None` if the replica has no row for the key.
    Full(NodeId, Option<OwnedEntry>),
    Digest(NodeId, Digest),
    /// The replica could not be read: it refused, the link broke, a block was unreadable, or the reply was malformed.
    Failed(NodeId),
    /// The replica now holds the row that was sent to it, or a newer one.
    Repaired(NodeId),
    RepairFailed(NodeId),
    /// The replies are slow enough to send a hedged request to one more replica. Only the first such event counts.
    Hedge,
    /// The request's deadline has passed.
    Deadline,
}

/// An action that the driver must carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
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
pub enum Outcome {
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
pub struct ReadPlan<'a> {
    /// All replicas in order of preference. The local replica, if there is one, comes first.
    pub targets: &'a [Target],
    /// R, the number of replicas that must reply.
    pub needed: u16,
    /// N, the replication factor.
    pub copies: u16,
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
    /// Starts a read: sends the first requests, or answers at once if too few replicas are alive.
    ///
    /// # Panics
    /// If there are more targets than [`REPLICAS_MAX`], or `needed` is 0. Both are rejected before a request gets here.
    pub fn start(plan: &ReadPlan<'_>, out: &mut Vec<Action>) -> Read {
        assert!(
            plan.targets.len() <= REPLICAS_MAX,
            "N is capped at start-up"
        );
        assert!(plan.needed >= 1, "R is at least 1");
        let required = RequiredAcks {
            count: plan.needed,
            of: plan.copies,
        };
        Read::with_quorum(plan, Quorum::stable(plan.targets.len(), required), out)
    }

    /// Starts a read with an arbitrary quorum of the targets, instead of the plan's R and N.
    pub fn with_quorum(plan: &ReadPlan<'_>, quorum: Quorum, out: &mut Vec<Action>) -> Read {
        let mut read = Read {
            replicas: [None; REPLICAS_MAX],
            quorum: quorum.unless_injected(Bug::OldQuorumReads),
            after: plan.after,
            is_local_reply: plan.own,
            local_is_bootstrapping: plan.partial,
            newest: None,
            digest: Digest::ABSENT,
            hedged: false,
            answered: false,
            finished: false,
        };
        for (slot, target) in read.replicas.iter_mut().zip(plan.targets) {
            *slot = Some(Replica {
                node: target.node,
                state: target.state,
                reply: ReadState::NotRequested,
                holds: None,
                repair: RepairState::Idle,
            });
        }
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
    pub fn newest(&self) -> Option<&OwnedEntry> {
        self.newest.as_ref()
    }

    /// Handles one event. Events that are late, duplicated or from nodes that are not targets are ignored.
    pub fn on(&mut self, event: Event, out: &mut Vec<Action>) {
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
        let Some(replica) = self.find(node).filter(|replica| replica.is_reading()) else {
            return;
        };
        let digest = Digest::of(entry.as_ref().map(OwnedEntry::as_entry).as_ref());
        replica.reply = ReadState::GotRow;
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

    fn on_digest(&mut self, node: NodeId, digest: Digest) {
        if let Some(replica) = self.find(node)
            && matches!(replica.reply, ReadState::Requested(_))
        {
            replica.reply = ReadState::GotDigest;
            replica.holds = Some(digest);
        }
    }

    fn on_failed(&mut self, node: NodeId) {
        let Some(replica) = self.find(node).filter(|replica| replica.is_reading()) else {
            return;
        };
        if replica.reply == ReadState::Fetching {
            // The replica reported a version that it cannot return, so it no longer counts as holding that version.
            replica.holds = None;
        }
        replica.reply = ReadState::Failed;
    }

    fn on_repair_reply(&mut self, node: NodeId, done: bool) {
        let Some(replica) = self.find(node) else {
            return;
        };
        let RepairState::Sent(sent) = replica.repair else {
            return;
        };
        if !done {
            replica.repair = RepairState::Failed;
            return;
        }
        replica.repair = RepairState::Idle;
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
        // The request for the row may be the slow one, so a row counts only once it has been received.
        let missing = !self.any(|replica| replica.reply == ReadState::GotRow)
            || self.version_to_fetch().is_some();
        self.request(
            if missing {
                RequestKind::Full
            } else {
                RequestKind::Digest
            },
            out,
        );
    }

    /// Returns the outcome at the deadline. If R = 1, one replica has reported an absence, and the read was only
    /// waiting in case a silent peer has the row, that absence is the answer.
    fn outcome_at_deadline(&self) -> Outcome {
        let (answered, needed) = self.quorum.progress(self.counted_replies());
        let absent = self.newest.is_none()
            && self.version_to_fetch().is_none()
            && self.after == Version::ZERO;
        match self.quorum.is_one() && answered > 0 && absent {
            true => Outcome::Found,
            false => Outcome::TimedOut { answered, needed },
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
            if !self.any(Replica::is_in_flight) {
                self.finished = true;
                out.push(Action::Finished);
            }
        }
    }

    /// Returns the outcome as soon as it is certain. Until then, requests what is still missing.
    fn outcome(&mut self, out: &mut Vec<Action>) -> Option<Outcome> {
        let gathered = self.gather(out);
        if self.any(|replica| self.is_bootstrapping(replica) && replica.is_reading()) {
            return None;
        }
        if !gathered {
            let has_local_row = self.local_is_bootstrapping && self.newest.is_some();
            let alone = self.quorum.is_one() && !self.quorum.is_joint() && has_local_row;
            return Some(match alone && self.reached_version() >= self.after {
                true => Outcome::Found,
                false => self.unavailable(),
            });
        }
        if !self.quorum.is_met(self.counted_replies()) || self.fetch(out) {
            return None;
        }
        if self.after > Version::ZERO && self.reached_version() < self.after {
            while self.request(RequestKind::Full, out) {}
            // If no replica has a row, the version that the client saw was a tombstone, which all replicas have since
            // purged. The replicas of other zones must have replied too, although they may be outside the quorum.
            let (all, replied) = (self.quorum.with(|n| n), self.counted_replies());
            let is_purged = self.reached_version() == Version::ZERO
                && all.is_met(replied)
                && replied == self.mask_where(|_| true);
            return match (self.any(Replica::is_reading), is_purged) {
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
        self.write_back(out)
    }

    /// Returns the version that is compared with `after`. A locked row still has the old value, although its stored
    /// version may reach that of the transaction's write. Any other row supersedes all writes up to its stored version.
    fn reached_version(&self) -> Version {
        let newest = self.newest.as_ref().map(OwnedEntry::as_entry);
        let locked = newest.filter(|entry| entry.intent().is_some());
        locked.map_or(self.digest.version, |entry| entry.visible_version())
    }

    /// True if a key that one peer lacks may still be returned by another. An absence on a complete local replica is
    /// final.
    fn may_still_get_row(&self) -> bool {
        let is_local_reply = |r: &Replica| self.is_local_reply == Some(r.node) && r.has_replied();
        (self.local_is_bootstrapping || !self.any(is_local_reply))
            && self.any(|r| r.reply == ReadState::Requested(RequestKind::Full))
    }

    /// Sends requests until a quorum of replicas has replied or has been asked. Returns false if too few replicas are
    /// available.
    fn gather(&mut self, out: &mut Vec<Action>) -> bool {
        let is_expected = |r: &Replica| {
            !self.is_bootstrapping(r)
                && (r.has_replied() || matches!(r.reply, ReadState::Requested(_)))
        };
        let mut expected = self.mask_where(is_expected);
        if !self
            .quorum
            .is_met(expected | self.mask_where(Replica::can_be_requested))
        {
            return false;
        }
        while let useful @ 1.. = self.quorum.useful_replicas(expected) {
            let full = |r: &Replica| {
                let has_row = matches!(
                    r.reply,
                    ReadState::GotRow
                        | ReadState::Fetching
                        | ReadState::Requested(RequestKind::Full)
                );
                has_row && !self.is_bootstrapping(r)
            };
            let kind = match self.any(full) {
                true => RequestKind::Digest,
                false => RequestKind::Full,
            };
            expected |= self.request_among(useful, kind, out);
        }
        true
    }

    /// Returns the version of a row that must be fetched before the newest row is known: the highest version in a
    /// digest that is newer than the row received, or that has the same version but a different checksum.
    fn version_to_fetch(&self) -> Option<Version> {
        let candidates = self.replicas().filter_map(|replica| {
            let unseen = matches!(replica.reply, ReadState::GotDigest | ReadState::Fetching);
            let holds = replica.holds.filter(|_| unseen)?;
            let newer = holds.version > self.digest.version;
            let differs = holds.version == self.digest.version && holds.sum != self.digest.sum;
            (newer || differs).then_some(holds.version)
        });
        candidates.max()
    }

    /// Returns true if a digest shows a row that may be newer than the one received, and requests that row from a
    /// replica that holds it.
    ///
    /// Only one row is requested at a time. While no row has arrived, the initial request counts as that one, because
    /// it will probably return the same row. A hedge allows one more request in either case.
    fn fetch(&mut self, out: &mut Vec<Action>) -> bool {
        let Some(version) = self.version_to_fetch() else {
            return false;
        };
        let has_no_row = !self.any(|r| r.reply == ReadState::GotRow);
        let in_flight = self.mask_where(|r| {
            r.reply == ReadState::Fetching
                || (has_no_row && r.reply == ReadState::Requested(RequestKind::Full))
        });
        if in_flight.count_ones() < 1 + u32::from(self.hedged) {
            let digest = self.digest;
            let holder = self.replicas.iter_mut().flatten().find(|replica| {
                let is_candidate = |holds: Digest| holds.version == version && holds != digest;
                replica.reply == ReadState::GotDigest && replica.holds.is_some_and(is_candidate)
            });
            if let Some(holder) = holder {
                holder.reply = ReadState::Fetching;
                out.push(Action::Full(holder.node));
            }
        }
        true
    }

    /// Writes the newest row back until at least half of the replicas hold it, and then returns `Found`.
    fn write_back(&mut self, out: &mut Vec<Action>) -> Option<Outcome> {
        let half = self
            .quorum
            .with(|n| n.div_ceil(2))
            .unless_injected(Bug::OldQuorumHolds);
        let newest = Some(self.digest);
        if half.is_met(self.mask_where(|r| r.holds == newest)) {
            return Some(Outcome::Found);
        }
        self.repair_stale(out);
        let likely = |r: &Replica| r.holds == newest || matches!(r.repair, RepairState::Sent(_));
        while !half.is_met(self.mask_where(likely)) {
            // A replica that has not been asked substitutes for a failed repair, so that one faulty disk does not fail
            // the read.
            if !self.repair(
                |r| r.can_be_requested() && r.repair == RepairState::Idle,
                out,
            ) {
                break;
            }
        }
        // A replica that cannot store the repair may hold the newest version anyway: a full disk can still be read.
        let possible = |r: &Replica| likely(r) || r.is_reading();
        while !half.is_met(self.mask_where(possible)) {
            if !self.request(RequestKind::Digest, out) {
                return Some(self.unavailable());
            }
        }
        None
    }

    /// Sends the newest row to all replicas that replied with an older one or with none. If no replica has a row,
    /// nothing is sent.
    fn repair_stale(&mut self, out: &mut Vec<Action>) {
        let newest = Some(self.digest);
        let stale = |replica: &Replica| {
            replica.has_replied() && replica.holds != newest && replica.repair == RepairState::Idle
        };
        while self.newest.is_some() && !self.skips_tombstone_repair() && self.repair(stale, out) {}
    }

    /// True if a tombstone is not to be repaired, which happens only if a test has injected that bug.
    fn skips_tombstone_repair(&self) -> bool {
        let newest = self.newest.as_ref().map(OwnedEntry::as_entry);
        bugs::is_active(Bug::TombstoneUnrepaired)
            && newest.is_some_and(|entry| entry.value().is_none())
    }

    /// Sends a repair to the most preferred replica that matches the predicate. Returns false if there is none.
    fn repair(&mut self, predicate: impl Fn(&Replica) -> bool, out: &mut Vec<Action>) -> bool {
        let sent = RepairState::Sent(self.digest);
        let found = self.replicas.iter_mut().flatten().filter(|r| predicate(r));
        let Some(replica) = found.min_by_key(|replica| replica.state == PeerState::Suspect) else {
            return false;
        };
        replica.repair = sent;
        out.push(Action::Repair(replica.node));
        true
    }

    /// Sends a request to the most preferred replica that has not been asked. Returns false if there is none.
    fn request(&mut self, kind: RequestKind, out: &mut Vec<Action>) -> bool {
        self.request_among(ReplicaMask::MAX, kind, out) != 0
    }

    /// Sends a request to the most preferred replica in `among` that has not been asked. Returns the mask of that
    /// replica, or 0 if there is none.
    fn request_among(
        &mut self,
        among: ReplicaMask,
        kind: RequestKind,
        out: &mut Vec<Action>,
    ) -> ReplicaMask {
        let all = self.replicas.iter_mut().flatten().enumerate();
        let candidates = all.filter(|(at, r)| among >> at & 1 == 1 && r.can_be_requested());
        // `min_by_key` returns the first of equal elements, which preserves the order of preference.
        let Some((at, replica)) = candidates.min_by_key(|(_, r)| r.state == PeerState::Suspect)
        else {
            return 0;
        };
        replica.reply = ReadState::Requested(kind);
        out.push(match kind {
            RequestKind::Full => Action::Full(replica.node),
            RequestKind::Digest => Action::Digest(replica.node),
        });
        1 << at
    }

    fn unavailable(&self) -> Outcome {
        let alive = |r: &Replica| {
            !self.is_bootstrapping(r) && (r.has_replied() || r.is_reading() || r.can_be_requested())
        };
        let (alive, needed) = self.quorum.progress(self.mask_where(alive));
        Outcome::Unavailable { alive, needed }
    }

    /// Returns the replicas whose replies count towards R. With R = 1, none counts while the local replica is being
    /// read.
    fn counted_replies(&self) -> ReplicaMask {
        let early = self.quorum.is_one()
            && self.any(|r| self.is_local_reply == Some(r.node) && r.is_reading());
        self.mask_where(|replica| {
            !early && replica.has_replied() && !self.is_bootstrapping(replica)
        })
    }

    fn is_bootstrapping(&self, replica: &Replica) -> bool {
        self.local_is_bootstrapping && self.is_local_reply == Some(replica.node)
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().flatten()
    }

    fn find(&mut self, node: NodeId) -> Option<&mut Replica> {
        self.replicas.iter_mut().flatten().find(|r| r.node == node)
    }

    fn any(&self, predicate: impl Fn(&Replica) -> bool) -> bool {
        self.replicas().any(predicate)
    }

    fn mask_where(&self, predicate: impl Fn(&Replica) -> bool) -> ReplicaMask {
        mask_of(self.replicas(), predicate)
    }
}

impl Replica {
    /// True if the replica is not down and has not been asked yet.
    fn can_be_requested(&self) -> bool {
        self.reply == ReadState::NotRequested && self.state != PeerState::Down
    }

    fn is_reading(&self) -> bool {
        matches!(self.reply, ReadState::Requested(_) | ReadState::Fetching)
    }

    fn has_replied(&self) -> bool {
        matches!(
            self.reply,
            ReadState::GotDigest | ReadState::Fetching | ReadState::GotRow
        )
    }

    /// True if a read request or a repair to this replica is in flight.
    fn is_in_flight(&self) -> bool {
        self.is_reading() || matches!(self.repair, RepairState::Sent(_))
    }
}

#[cfg(test)]
pub(crate) mod tests;
