//! Pure. How a peer stands, from what one core has heard of it (docs/internals/replication.md#failure-detection).
//!
//! A core pings each peer every 500 ms, and any response counts as hearing from it. A peer that stops answering moves
//! down this table. The times count from its last response, which on an idle core may be 500 ms before it stopped. A
//! *moment* is 150 ms plus four round trips. A *proposal* is a conditional write, an increment, a step of a
//! transaction, or a request that has met one of these.
//!
//! | [`Standing`] | Nothing heard for | Reads and scans | Plain writes | Proposals for its keys |
//! |---|---|---|---|---|
//! | Responsive | less than a moment | may ask it | may ask it to confirm their version | are forwarded to it |
//! | Quiet | a moment | may ask it | ask another peer, or query the version first | ping it, and are held |
//! | Silent | a moment after a ping | reads may ask it; scans prefer others | as for Quiet | are held |
//! | Suspect | 1.5 s | prefer other replicas | as for Quiet, but query all replicas | go to the next replica |
//! | Down | 3 s, or no link is open | leave it out | store a hint for it | go to the next replica |
//!
//! A read asks only as many replicas as it needs, beginning with this node. A write sends its row to every replica that
//! is not Down, and is done as soon as enough have stored it. A read or plain write that waits for a peer is hedged:
//! after some milliseconds it also asks another replica.
//!
//! A request that has relied on a Responsive peer which never answers can end as unknown. That happens to a plain write
//! if the other peer declines its version, and to a client's proposal, which is never sent a second time. A held
//! proposal instead fails without effect after `NETWORK_TIMEOUT`.
//!
//! Quiet is no sign of trouble, because the peers of an idle core are Quiet between its pings. Operators see the first
//! three rows as `up` ([`PeerState`]).
//!
//! Any response makes a peer Responsive again, unless it is Down. It then has to answer two pings in a row, or four
//! after its third outage within 30 s. A peer is Down at once if connections to it fail twice in a row. After a start,
//! one that has not been heard yet is never Suspect, because members start one after another.
//!
//! A peer that answers may also be one of these:
//!
//! | It is | If | Then |
//! |---|---|---|
//! | slow | it takes twice as long as the fastest peer (`latency`) | reads and writes ask it last |
//! | persistently slow | it has been slow for 1 to 4 s ([`Pace`]) | it does not propose, if a majority is faster |
//! | hung | a round has waited 300 ms, and it has stored nothing | rounds with a majority do not wait for it |
//! | lately absent | within the last 5 s, it was unheard for 0.9 s | it gets its keys back with care (`cas::route`) |
//!
//! Each core judges for itself, so two cores may disagree. A wrong judgement costs time or hints, or leaves the outcome
//! of a write unknown, but never makes an answer wrong.

use std::time::Duration;

use super::PeerState;
use crate::base::limits::MEMBERS_MAX;
use crate::base::member::NodeId;
use crate::base::time::Instant;

/// The interval between two pings to a peer, and the longest interval between two ticks.
pub(crate) const PING_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which a request that waits for a peer looks at its standing again.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The silence after which a peer is Quiet, in addition to `QUIET_ROUND_TRIPS`. From a round trip of 90 ms on, the
/// regular pings keep a peer Responsive, so requests pay for an additional round trip only where it is cheap.
const QUIET_AFTER: Duration = Duration::from_millis(150);
const QUIET_ROUND_TRIPS: u32 = 4;
/// A replica is hung if a Paxos round has waited this long for it, and it has stored no other proposal meanwhile.
pub(crate) const HUNG_AFTER: Duration = Duration::from_millis(300);
/// The silence after which a member is absent. Another core may have last heard from it a `PING_INTERVAL` earlier, and
/// is then about to suspect it. A core that has not ticked for this long was paused, and so was absent itself.
const ABSENT_AFTER: Duration = Duration::from_millis(900);
/// The silence after which a peer is Suspect: two pings have gone unanswered, and the third is due.
pub(crate) const SUSPECT_AFTER: Duration = Duration::from_millis(1500);
/// The silence after which a peer is Down. This is also how long a peer is assumed to be Up after startup.
pub(crate) const DOWN_AFTER: Duration = Duration::from_secs(3);
/// How long after an absence some members may still regard the returned one as down: they reconnect within 2 s, and
/// then await up to four pongs.
const RETURN_PERIOD: Duration = Duration::from_secs(5);
/// The number of connection failures in a row that makes a peer Down at once. A single one may be due to a restart.
const FAILURES_MAX: u8 = 2;
/// The number of consecutive pongs that makes a Down peer Up. A single pong may be the last sign of a dying connection.
pub(crate) const PONGS_TO_RETURN: u8 = 2;
/// The number of consecutive pongs that makes a flapping peer Up. It is higher because each return costs a replay of
/// hints, and each outage costs clients timeouts.
pub(crate) const PONGS_TO_RETURN_FLAPPING: u8 = 2 * PONGS_TO_RETURN;
/// A peer that goes Down this many times within `FLAP_WINDOW` is flapping.
const FLAP_DOWNS: usize = 3;
const FLAP_WINDOW: Duration = Duration::from_secs(30);

// A local stall that is just too short to count as a pause, added to the wait for a pong that was almost due, must not
// make a peer Suspect.
const _: () = assert!(ABSENT_AFTER.as_millis() + PING_INTERVAL.as_millis() < SUSPECT_AFTER.as_millis());

/// Whether a peer still answers, from the best case to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    Responsive,
    /// It has not been heard for a moment, perhaps only because it was not asked.
    Quiet,
    /// It has left a ping unanswered for a moment.
    Silent,
    Suspect,
    Down,
}

impl Standing {
    /// True if the peer may be sent a write whose outcome is unknown unless this very peer answers.
    pub(crate) fn may_be_relied_on(self) -> bool {
        self == Standing::Responsive
    }

    /// True if nothing suggests that the peer has stopped, so that a request has no reason to prefer another replica.
    pub(crate) fn is_expected_to_answer(self) -> bool {
        self <= Standing::Quiet
    }

    /// True if the peer remains the proposer of its keys. A short stall must not bring in a second proposer.
    pub(crate) fn remains_proposer(self) -> bool {
        self <= Standing::Silent
    }

    /// True if the peer does not answer but is still sent requests, which then wait although nothing is overloaded.
    pub(crate) fn holds_up_requests(self) -> bool {
        matches!(self, Standing::Silent | Standing::Suspect)
    }
}

/// How fast a peer has been over the last seconds, compared with the other peers, from the best case to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pace {
    Usual,
    /// It is persistently slow, but only for requests that need its disk.
    SlowDisk,
    /// It is persistently slow even for pings.
    Distant,
}

/// Returns the *moment* of the table: how long a peer with this round trip may be unheard before it is in doubt.
pub(super) fn quiet_after(round_trip: Duration) -> Duration {
    QUIET_AFTER + QUIET_ROUND_TRIPS * round_trip
}

/// An observation about a peer, made by this core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A successful handshake, or a complete valid frame other than a pong. It ends the silence, but does not make a
    /// Down peer Up, because the frame may have been buffered for a long time.
    Heard,
    /// A pong to one of this core's pings.
    Pong,
    /// A connection attempt or its handshake failed while no connection to the peer was open.
    Refused,
    /// The last open connection to the peer ended.
    Lost,
}

/// The reason why a peer is Down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// It has stopped answering.
    StoppedAnswering,
    /// Nothing has been received since startup.
    NeverHeard,
    /// Connections to it have failed.
    Refused,
}

/// A change of a peer's state, to be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub node: NodeId,
    pub from: PeerState,
    pub to: PeerState,
    /// It has a meaning only if `to` is Down.
    pub cause: Cause,
    /// If the peer was Down, the duration of the outage. Otherwise the time since its last message.
    pub lasted: Duration,
}

/// What one core has heard of all peers. It sends no pings itself, and owns no connections.
#[derive(Debug)]
pub(crate) struct FailureDetector {
    me: NodeId,
    /// The state of each member, indexed by [`NodeId`]. This node is always Up, but its replica can be hung.
    peers: Vec<Peer>,
    /// The time of the last tick.
    last_tick: Instant,
    /// The last tick at which this node itself was absent.
    absent_at: Option<Instant>,
    changes: Vec<Change>,
}

#[derive(Clone, Debug)]
struct Peer {
    state: PeerState,
    /// The state that the last tick reported.
    reported: PeerState,
    /// The start of the current silence: the peer's last message, the end of a local pause, or startup.
    silent_since: Instant,
    /// When the first ping of the current silence was sent, if that is after `silent_since`.
    pinged_at: Instant,
    /// The last tick at which the peer was absent.
    absent_at: Option<Instant>,
    /// True once anything has been received from the peer.
    has_responded: bool,
    /// The number of failed connection attempts since the peer's last message. A lost connection counts as the first.
    failures: u8,
    /// The number of consecutive pongs while the peer is Down.
    pongs: u8,
    pongs_to_return: u8,
    /// The times at which the peer last went Down, newest first.
    downs: [Option<Instant>; FLAP_DOWNS],
    /// When the replica last stored a proposal.
    stored_at: Option<Instant>,
    is_hung: bool,
}

impl FailureDetector {
    /// Returns a detector in which all peers are Up. `members` includes this node.
    #[must_use]
    pub(crate) fn new(members: usize, me: NodeId, now: Instant) -> FailureDetector {
        assert!(me.index() < members && members <= MEMBERS_MAX, "this node is a member");
        FailureDetector {
            me,
            peers: vec![Peer::new(now); members],
            last_tick: now,
            absent_at: None,
            changes: Vec::new(),
        }
    }

    /// Starts tracking a member that joins now. It is treated like every peer at startup.
    pub(crate) fn add_member(&mut self, node: NodeId, now: Instant) {
        self.peers.resize(self.peers.len().max(node.index() + 1), Peer::new(now));
        self.peers[node.index()] = Peer::new(now);
    }

    #[must_use]
    pub(crate) fn state(&self, node: NodeId) -> PeerState {
        self.peers[node.index()].state
    }

    /// Returns the standing of a member to which a link is open. `round_trip` is called only if its result matters.
    #[inline]
    pub(crate) fn standing(&self, now: Instant, node: NodeId, round_trip: impl FnOnce() -> Duration) -> Standing {
        let peer = &self.peers[node.index()];
        match peer.state {
            PeerState::Down => Standing::Down,
            PeerState::Suspect => Standing::Suspect,
            PeerState::Up if node == self.me || now < peer.silent_since + QUIET_AFTER => Standing::Responsive,
            PeerState::Up => peer.standing_while_up(now, quiet_after(round_trip())),
        }
    }

    /// True if a peer is absent, or was within the `RETURN_PERIOD`.
    pub(crate) fn was_absent(&self, now: Instant, node: NodeId) -> bool {
        let peer = &self.peers[node.index()];
        node != self.me && (peer.is_absent(now) || peer.absent_at.is_some_and(|at| now.since(at) < RETURN_PERIOD))
    }

    /// Returns when this node was last absent itself, if that is within the `RETURN_PERIOD`.
    pub(crate) fn own_absence(&self, now: Instant) -> Option<Instant> {
        if self.is_absent(now) { Some(now) } else { self.absent_at.filter(|at| now.since(*at) < RETURN_PERIOD) }
    }

    /// Records that a ping is being sent. Returns true if it is the first since the peer was last heard.
    pub(crate) fn on_ping(&mut self, now: Instant, node: NodeId) -> bool {
        let peer = &mut self.peers[node.index()];
        let is_first = !peer.is_pinged();
        if is_first {
            peer.pinged_at = now;
        }
        is_first
    }

    /// True if Paxos rounds that have their majority no longer wait for this replica, which may be the local one.
    ///
    /// A round usually waits for the replicas at which its clients are connected, so that they can read their writes
    /// there. A disk that only has a queue is not hung: unless rounds waited for it, its queue would keep growing.
    pub(crate) fn is_hung(&self, node: NodeId) -> bool {
        self.peers[node.index()].is_hung
    }

    /// Records that a replica has stored a proposal, or any write that has passed its deadline.
    pub(crate) fn on_stored(&mut self, now: Instant, node: NodeId) {
        let peer = &mut self.peers[node.index()];
        peer.stored_at = Some(now);
        peer.is_hung = false;
    }

    /// Records that a round has waited `HUNG_AFTER` for a replica. Returns true if that replica is hung.
    pub(crate) fn on_late(&mut self, now: Instant, node: NodeId) -> bool {
        let peer = &mut self.peers[node.index()];
        peer.is_hung = peer.stored_at.is_none_or(|at| now.since(at) >= HUNG_AFTER);
        peer.is_hung
    }

    /// Handles an event. A resulting change takes effect at once, and is reported by the next tick. Events about this
    /// node are ignored.
    #[inline]
    pub(crate) fn on(&mut self, now: Instant, node: NodeId, event: Event) {
        if node == self.me {
            return;
        }
        let was_paused = event == Event::Refused && self.was_paused(now);
        let peer = &mut self.peers[node.index()];
        match event {
            Event::Heard => peer.on_message(now),
            Event::Pong => peer.on_pong(now),
            // The attempt may have timed out only because this process was paused.
            Event::Refused if was_paused => {}
            Event::Refused => peer.on_connect_failure(now),
            Event::Lost => {
                peer.failures = peer.failures.max(1);
                peer.pongs = 0;
            }
        }
    }

    /// Evaluates silence, and returns the changes since the last tick, at most one for each peer. Must be called no
    /// later than [`FailureDetector::wake_at`], and after the messages that wait in the sockets have been delivered.
    pub(crate) fn tick(&mut self, now: Instant) -> &[Change] {
        let was_paused = self.was_paused(now);
        self.absent_at = self.own_absence(now);
        self.last_tick = self.last_tick.max(now);
        self.changes.clear();
        for (index, peer) in self.peers.iter_mut().enumerate() {
            if index == self.me.index() {
                continue;
            }
            if was_paused {
                // A pause of this process must not count against its peers. One that is Suspect already stays so.
                peer.silent_since = peer.silent_since.max(now);
            }
            peer.check_silence(now);
            if peer.is_absent(now) {
                peer.absent_at = Some(now);
            }
            if peer.state != peer.reported {
                self.changes.push(Change {
                    node: NodeId(index as u16),
                    from: peer.reported,
                    to: peer.state,
                    cause: peer.cause(),
                    lasted: now.since(match (peer.reported, peer.downs[0]) {
                        (PeerState::Down, Some(down_since)) => down_since,
                        _ => peer.silent_since,
                    }),
                });
                peer.reported = peer.state;
            }
        }
        &self.changes
    }

    /// Returns when `tick` is due: when silence could next change a state or begin an absence, but at most
    /// `PING_INTERVAL` after the last tick.
    #[must_use]
    pub(crate) fn wake_at(&self) -> Instant {
        let deadline = |peer: &Peer| {
            let absent_at = peer.silent_since + ABSENT_AFTER;
            if absent_at > self.last_tick { Some(absent_at) } else { peer.silence_deadline() }
        };
        self.others().filter_map(deadline).fold(self.last_tick + PING_INTERVAL, Instant::min)
    }

    fn others(&self) -> impl Iterator<Item = &Peer> {
        let peers = self.peers.iter().enumerate();
        peers.filter(|(index, _)| *index != self.me.index()).map(|(_, peer)| peer)
    }

    /// True if this node has just been paused, or is cut off from all the peers that it has had.
    fn is_absent(&self, now: Instant) -> bool {
        let is_alone = self.was_paused(now) || self.others().all(|peer| peer.is_absent(now));
        is_alone && self.others().any(|peer| peer.has_responded)
    }

    /// True if the last tick is so long ago that the local process must have been paused.
    fn was_paused(&self, now: Instant) -> bool {
        now.since(self.last_tick) >= ABSENT_AFTER
    }
}

impl Peer {
    fn new(now: Instant) -> Peer {
        Peer {
            state: PeerState::Up,
            reported: PeerState::Up,
            silent_since: now,
            pinged_at: now,
            absent_at: None,
            has_responded: false,
            failures: 0,
            pongs: 0,
            pongs_to_return: PONGS_TO_RETURN,
            downs: [None; FLAP_DOWNS],
            stored_at: None,
            is_hung: false,
        }
    }

    /// True if the peer has been pinged since it was last heard.
    fn is_pinged(&self) -> bool {
        self.pinged_at > self.silent_since
    }

    fn standing_while_up(&self, now: Instant, moment: Duration) -> Standing {
        if now.since(self.silent_since) < moment {
            Standing::Responsive
        } else if self.is_pinged() && now.since(self.pinged_at) >= moment {
            Standing::Silent
        } else {
            Standing::Quiet
        }
    }

    fn is_absent(&self, now: Instant) -> bool {
        self.state != PeerState::Up || now.since(self.silent_since) >= ABSENT_AFTER
    }

    fn on_message(&mut self, now: Instant) {
        self.silent_since = self.silent_since.max(now);
        self.has_responded = true;
        self.failures = 0;
        if self.state == PeerState::Suspect {
            self.state = PeerState::Up;
        }
    }

    fn on_pong(&mut self, now: Instant) {
        if self.state == PeerState::Down {
            let in_a_row = now.since(self.silent_since) < SUSPECT_AFTER;
            self.pongs = if in_a_row { self.pongs + 1 } else { 1 };
            if self.pongs >= self.pongs_to_return {
                self.state = PeerState::Up;
            }
        }
        self.on_message(now);
    }

    fn on_connect_failure(&mut self, now: Instant) {
        self.pongs = 0;
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURES_MAX {
            self.mark_down(now);
        }
    }

    fn check_silence(&mut self, now: Instant) {
        if now.since(self.silent_since) >= DOWN_AFTER {
            self.mark_down(now);
        } else if self.silence_deadline().is_some_and(|at| at <= now) {
            self.state = PeerState::Suspect;
        }
    }

    fn cause(&self) -> Cause {
        if self.failures >= FAILURES_MAX {
            Cause::Refused
        } else if self.has_responded {
            Cause::StoppedAnswering
        } else {
            Cause::NeverHeard
        }
    }

    /// Returns the time at which continued silence makes the peer Suspect or Down, or `None` if it is Down already.
    fn silence_deadline(&self) -> Option<Instant> {
        match self.state {
            PeerState::Up if self.has_responded => Some(self.silent_since + SUSPECT_AFTER),
            PeerState::Up | PeerState::Suspect => Some(self.silent_since + DOWN_AFTER),
            PeerState::Down => None,
        }
    }

    fn mark_down(&mut self, now: Instant) {
        if self.state == PeerState::Down {
            return;
        }
        self.downs.rotate_right(1);
        self.downs[0] = Some(now);
        let flapping = self.downs[FLAP_DOWNS - 1].is_some_and(|at| now.since(at) <= FLAP_WINDOW);
        self.pongs_to_return = if flapping { PONGS_TO_RETURN_FLAPPING } else { PONGS_TO_RETURN };
        self.pongs = 0;
        self.state = PeerState::Down;
    }
}

#[cfg(test)]
mod tests;
