//! Pure. The failure detector: classifies each peer as Up, Suspect or Down, from the messages received and the
//! connection attempts that failed.
//!
//! ```text
//! Up           silent for 1.5 s                                                    -> Suspect
//! Suspect      any message received                                                -> Up
//! Up, Suspect  silent for 3 s, two failed connects in a row, or one after a loss   -> Down
//! Down         2 pongs in a row; 4 if this is the third outage within 30 s         -> Up
//! ```
//!
//! Requests go to both Up and Suspect peers, but do not wait for a Suspect peer if another replica can answer. A Down
//! peer gets hints instead of writes. The driver keeps connecting to it and pinging it, which is how it becomes Up
//! again.
//!
//! At startup, every peer is assumed to be Up for 3 s, during which only failed connection attempts count against it.
//! Members start one after another, and a node that began with all peers Down could serve nothing. A peer that has sent
//! nothing by then is Down.
//!
//! The thresholds are fixed, rather than computed by a phi accrual detector. Pings are sent every 500 ms by a local
//! timer, over loopback or a LAN, so the intervals that phi would learn have almost no variance. That would make it
//! oversensitive, and one stall would make it insensitive for as long as the stall is remembered. Two fixed numbers are
//! also easier to explain to an operator.
//!
//! A pause of the local process must not count against its peers. When `tick` comes more than 500 ms late, the silence
//! of all peers is counted from zero again. A connection failure that is reported before that tick is ignored too,
//! because the attempt may have timed out only because this process was paused. Later failures count as usual. The
//! drawback is that a core whose ticks are always that late detects a dead peer only by failed connection attempts.
//!
//! The detector also remembers *absences*, which are silences so long that some member may have suspected the other
//! side. Members notice the end of one at different times, so proposers then take turns with care (`cas::route`).
//!
//! Invariants:
//! - A node is always Up to itself.
//! - Only `tick` evaluates silence, so the driver must deliver the messages that wait in its sockets before it ticks.
//! - Only pongs bring a peer back from Down.
//!
//! The detector does not send pings, own connections or change which nodes are replicas. Each core has its own
//! detector, so two cores of a node may briefly disagree.

use std::time::Duration;

use super::PeerState;
use crate::base::limits::MEMBERS_MAX;
use crate::base::member::NodeId;
use crate::base::time::Instant;

/// The interval between two pings to a peer, and the longest interval between two ticks.
pub(crate) const PING_INTERVAL: Duration = Duration::from_millis(500);
/// The silence after which a peer is Suspect: two pings have gone unanswered, and the third is due.
pub(crate) const SUSPECT_AFTER: Duration = Duration::from_millis(1500);
/// The silence after which a peer is Down. This is also how long a peer is assumed to be Up after startup.
pub(crate) const DOWN_AFTER: Duration = Duration::from_secs(3);
/// The silence after which a peer is absent. The other side may have heard nothing for another `PING_INTERVAL`, and is
/// then about to suspect this node.
const ABSENT_AFTER: Duration = Duration::from_millis(900);
/// How long after an absence some members may still regard the returned one as down: they reconnect within 2 s, and
/// then await up to four pongs.
const RETURN_PERIOD: Duration = Duration::from_secs(5);
/// If two ticks are more than `PING_INTERVAL` plus this apart, the local process was paused.
pub(crate) const TICK_LATE_MAX: Duration = Duration::from_millis(500);
/// The number of consecutive failed connection attempts that makes a peer Down at once. A single failure may be due to
/// a restart.
const CONNECT_FAILURES_MAX: u8 = 2;
/// The number of consecutive pongs that makes a Down peer Up. A single pong may be the last sign of a dying connection.
pub(crate) const PONGS_TO_RETURN: u8 = 2;
/// The number of consecutive pongs that makes a flapping peer Up. It is higher because each return costs a replay of
/// hints, and each outage costs clients timeouts.
pub(crate) const PONGS_TO_RETURN_FLAPPING: u8 = 2 * PONGS_TO_RETURN;
/// A peer that goes Down this many times within `FLAP_WINDOW` is flapping.
const FLAP_DOWNS: usize = 3;
const FLAP_WINDOW: Duration = Duration::from_secs(30);

// A local stall that is just too short to count as a pause, added to the wait for a pong that was almost due, must
// never make a peer Down.
const _: () = assert!(
    2 * PING_INTERVAL.as_millis() + TICK_LATE_MAX.as_millis() < DOWN_AFTER.as_millis()
        && SUSPECT_AFTER.as_millis() < DOWN_AFTER.as_millis()
        && ABSENT_AFTER.as_millis() + PING_INTERVAL.as_millis() < SUSPECT_AFTER.as_millis()
);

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

/// The reason why a peer's state changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Nothing was received for `SUSPECT_AFTER` or `DOWN_AFTER`.
    Silent,
    /// Nothing has been received since startup.
    NeverHeard,
    /// Consecutive connection attempts failed.
    Refused,
    /// The connection was lost, and the next connection attempt failed.
    Lost,
    /// A Suspect peer sent a message.
    Heard,
    /// A Down peer answered enough consecutive pings.
    Pongs,
}

/// A change of a peer's state, to be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub node: NodeId,
    pub from: PeerState,
    pub to: PeerState,
    pub cause: Cause,
    /// If the peer was Down, the duration of the outage. Otherwise the time since its last message.
    pub lasted: Duration,
}

/// One core's failure detector for all peers. Only that core calls it.
#[derive(Debug)]
pub(crate) struct FailureDetector {
    me: NodeId,
    /// The state of each member, indexed by [`NodeId`]. The entry of this node is unused.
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
    cause: Cause,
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
    /// True if a connection was lost since the peer's last message.
    lost: bool,
    /// The number of failed connection attempts since the peer's last message.
    connect_failures: u8,
    /// The number of consecutive pongs while the peer is Down.
    pongs: u8,
    pongs_to_return: u8,
    /// The times at which the peer last went Down, newest first.
    downs: [Option<Instant>; FLAP_DOWNS],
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

    /// Returns how long nothing has been received from a peer.
    pub(crate) fn silence(&self, now: Instant, node: NodeId) -> Duration {
        now.since(self.peers[node.index()].silent_since)
    }

    /// Returns when a peer was first pinged in its current silence, if it was.
    pub(crate) fn pinged_at(&self, node: NodeId) -> Option<Instant> {
        let peer = &self.peers[node.index()];
        Some(peer.pinged_at).filter(|at| *at > peer.silent_since)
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

    /// Records that a ping is being sent.
    pub(crate) fn on_ping(&mut self, now: Instant, node: NodeId) {
        self.peers[node.index()].pinged_at = self.pinged_at(node).unwrap_or(now);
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
            Event::Refused if was_paused => {}
            Event::Refused => peer.on_connect_failure(now),
            Event::Lost => {
                peer.lost = true;
                peer.pongs = 0;
            }
        }
    }

    /// Evaluates silence, and returns the changes since the last tick, at most one for each peer. Must be called no
    /// later than [`FailureDetector::wake_at`].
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
                // A Suspect peer stays Suspect until it sends something. Only its silence is reset.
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
                    cause: peer.cause,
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
        let is_alone = now.since(self.last_tick) >= ABSENT_AFTER || self.others().all(|peer| peer.is_absent(now));
        is_alone && self.others().any(|peer| peer.has_responded)
    }

    /// True if the last tick is so long ago that the local process must have been paused.
    fn was_paused(&self, now: Instant) -> bool {
        now.since(self.last_tick) > PING_INTERVAL + TICK_LATE_MAX
    }
}

impl Peer {
    fn new(now: Instant) -> Peer {
        Peer {
            state: PeerState::Up,
            cause: Cause::Heard,
            reported: PeerState::Up,
            silent_since: now,
            pinged_at: now,
            absent_at: None,
            has_responded: false,
            lost: false,
            connect_failures: 0,
            pongs: 0,
            pongs_to_return: PONGS_TO_RETURN,
            downs: [None; FLAP_DOWNS],
        }
    }

    fn is_absent(&self, now: Instant) -> bool {
        self.state != PeerState::Up || now.since(self.silent_since) >= ABSENT_AFTER
    }

    fn on_message(&mut self, now: Instant) {
        self.silent_since = self.silent_since.max(now);
        self.has_responded = true;
        self.lost = false;
        self.connect_failures = 0;
        if self.state == PeerState::Suspect {
            self.set_state(PeerState::Up, Cause::Heard);
        }
    }

    fn on_pong(&mut self, now: Instant) {
        if self.state == PeerState::Down {
            let in_a_row = now.since(self.silent_since) < SUSPECT_AFTER;
            self.pongs = if in_a_row { self.pongs + 1 } else { 1 };
            if self.pongs >= self.pongs_to_return {
                self.set_state(PeerState::Up, Cause::Pongs);
            }
        }
        self.on_message(now);
    }

    fn on_connect_failure(&mut self, now: Instant) {
        self.pongs = 0;
        self.connect_failures = self.connect_failures.saturating_add(1);
        if self.lost {
            self.mark_down(now, Cause::Lost);
        } else if self.connect_failures >= CONNECT_FAILURES_MAX {
            self.mark_down(now, Cause::Refused);
        }
    }

    fn check_silence(&mut self, now: Instant) {
        if self.silence_deadline().is_none_or(|at| now < at) {
            return;
        }
        match (self.has_responded, now.since(self.silent_since) >= DOWN_AFTER) {
            (false, _) => self.mark_down(now, Cause::NeverHeard),
            (true, true) => self.mark_down(now, Cause::Silent),
            (true, false) => self.set_state(PeerState::Suspect, Cause::Silent),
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

    fn mark_down(&mut self, now: Instant, cause: Cause) {
        if self.state == PeerState::Down {
            return;
        }
        self.downs.rotate_right(1);
        self.downs[0] = Some(now);
        let flapping = self.downs[FLAP_DOWNS - 1].is_some_and(|at| now.since(at) <= FLAP_WINDOW);
        self.pongs_to_return = if flapping { PONGS_TO_RETURN_FLAPPING } else { PONGS_TO_RETURN };
        self.pongs = 0;
        self.set_state(PeerState::Down, cause);
    }

    fn set_state(&mut self, to: PeerState, cause: Cause) {
        self.state = to;
        self.cause = cause;
    }
}

#[cfg(test)]
mod tests;
