//! Pure. Which peers answer: Up, Suspect or Down for each, from what was heard from it and when.
//!
//! ```text
//! Up           silent 1.5 s                                                        -> Suspect
//! Suspect      anything heard                                                      -> Up
//! Up, Suspect  silent 3 s, or refused twice in a row, or lost and then refused     -> Down
//! Down         2 pongs in a row; 4 if this is the third time down within 30 s      -> Up
//! ```
//!
//! Up and Suspect peers are both sent requests, but nobody waits for a Suspect when another replica can answer. A Down
//! peer gets hints instead of writes, while the driver goes on dialling and pinging it: that is how it returns.
//!
//! At the start every peer is Up without proof for 3 s, in which only refusals count: members start one after another,
//! and a node that began with everybody Down could serve nothing. A peer that has not been heard from by then is Down.
//!
//! Rejected: an accrual detector (phi) instead of fixed thresholds. Pings leave every 500 ms by our own timer, on
//! loopback or a LAN, so the intervals that phi would learn are one narrow spike. That makes it nervous, a stall makes
//! it blind for as long as it remembers the stall, and neither can be explained to an operator. Two numbers can.
//!
//! A paused process must not blame others: when `tick` comes more than 500 ms late, the silence of all peers is
//! forgiven and counts from now. A refusal reported before that tick does not count either: the dial may have timed out
//! only because this process was not there to see the answer. Refusals after it count as usual. The price: a core whose
//! ticks are always that late notices a dead peer by refusals alone.
//!
//! Invariants: a node is always Up to itself; silence is judged in `tick` alone, so the driver hands over what lies in
//! its sockets before it ticks; only pongs bring a peer back from Down.
//!
//! What it does not do: send pings, own connections, or move ownership. A state is the opinion of one core; two cores
//! of a node may differ for a moment.

use std::time::Duration;

use super::PeerState;
use crate::base::limits::MEMBERS_MAX;
use crate::base::member::NodeId;
use crate::base::time::Instant;

/// Pause between two pings of a peer, and the longest pause between two ticks.
pub const PING_INTERVAL: Duration = Duration::from_millis(500);
/// Silence after which a peer is Suspect: two pings went unanswered and the third is due.
pub const SUSPECT_AFTER: Duration = Duration::from_millis(1500);
/// Silence after which a peer is Down; also how long a peer may stay unproven after the start.
pub const DOWN_AFTER: Duration = Duration::from_secs(3);
/// A tick that comes more than `PING_INTERVAL` plus this after the one before it means that this process stood still.
pub const TICK_LATE_MAX: Duration = Duration::from_millis(500);
/// Dials refused in a row that make a peer Down without waiting for silence. A single one may be due to a restart.
const REFUSED_MAX: u8 = 2;
/// Pongs in a row that bring a Down peer back. A single one may be the last sign of a dying connection.
pub const PONGS_TO_RETURN: u8 = 2;
/// The same for a flapping peer: each return costs a replay of hints, and each fall costs clients timeouts.
pub(crate) const PONGS_TO_RETURN_FLAPPING: u8 = 2 * PONGS_TO_RETURN;
/// A peer that goes Down this many times within `FLAP_WINDOW` is flapping.
const FLAP_DOWNS: usize = 3;
const FLAP_WINDOW: Duration = Duration::from_secs(30);

// A stall just too short to be forgiven, added to the wait for a pong that was about due, never makes a peer Down.
const _: () = assert!(
    2 * PING_INTERVAL.as_millis() + TICK_LATE_MAX.as_millis() < DOWN_AFTER.as_millis()
        && SUSPECT_AFTER.as_millis() < DOWN_AFTER.as_millis()
);

/// What happened between this core and a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A good handshake, or a whole good frame other than a pong. It ends silence, but does not bring a peer back from
    /// Down: the frame may have lain in a buffer for a long time.
    Heard,
    /// A pong to one of our pings.
    Pong,
    /// A dial or its handshake failed while no connection to the peer was open.
    Refused,
    /// The last open connection to the peer ended.
    Lost,
}

/// Why a state changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Nothing was heard for `SUSPECT_AFTER` or `DOWN_AFTER`.
    Silent,
    /// Nothing was heard since the start.
    NeverHeard,
    /// Dials were refused in a row.
    Refused,
    /// The connection was lost and the next dial refused.
    Lost,
    /// A Suspect was heard.
    Heard,
    /// A Down peer answered pings in a row.
    Pongs,
}

/// One line for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub node: NodeId,
    pub from: PeerState,
    pub to: PeerState,
    pub cause: Cause,
    /// For a return from Down, how long the peer was Down; otherwise how long nothing has been heard.
    pub lasted: Duration,
}

/// All peers as one core sees them. One per core, owned by it; calls do not overlap.
#[derive(Debug)]
pub struct Detector {
    me: NodeId,
    /// One per member; our own is unused.
    peers: Vec<Peer>,
    ticked: Instant,
    changes: Vec<Change>,
}

#[derive(Clone, Debug)]
struct Peer {
    state: PeerState,
    cause: Cause,
    /// The state that the last tick reported.
    told: PeerState,
    /// Silence counts from here: when the peer was last heard or forgiven, or the start.
    heard: Instant,
    /// Whether it was ever heard.
    proven: bool,
    /// Whether a connection was lost, and how many dials were refused, since the peer was last heard.
    lost: bool,
    refused: u8,
    /// Pongs in a row while Down.
    pongs: u8,
    pongs_to_return: u8,
    /// The latest times it went Down, newest first.
    downs: [Option<Instant>; FLAP_DOWNS],
}

impl Detector {
    /// `members` includes this node.
    #[must_use]
    pub fn new(members: usize, me: NodeId, now: Instant) -> Detector {
        assert!(
            me.index() < members && members <= MEMBERS_MAX,
            "I am a member"
        );
        Detector {
            me,
            peers: vec![Peer::new(now); members],
            ticked: now,
            changes: Vec::new(),
        }
    }

    /// Begins with a member that comes now, as with all at the start.
    pub fn welcome(&mut self, node: NodeId, now: Instant) {
        self.peers
            .resize(self.peers.len().max(node.index() + 1), Peer::new(now));
        self.peers[node.index()] = Peer::new(now);
    }

    #[must_use]
    pub fn state(&self, node: NodeId) -> PeerState {
        self.peers[node.index()].state
    }

    /// Takes in an event, effective at once and reported by the next tick. Events about this node itself are ignored.
    pub fn on(&mut self, now: Instant, node: NodeId, event: Event) {
        if node == self.me {
            return;
        }
        let stood_still = self.stood_still(now);
        let peer = &mut self.peers[node.index()];
        match event {
            Event::Heard => peer.hear(now),
            Event::Pong => peer.pong(now),
            Event::Refused if stood_still => {}
            Event::Refused => peer.refuse(now),
            Event::Lost => {
                peer.lost = true;
                peer.pongs = 0;
            }
        }
    }

    /// Judges silence, and returns what changed since the last tick, at most one change per peer. To be called at
    /// [`Detector::wake_at`] or earlier.
    pub fn tick(&mut self, now: Instant) -> &[Change] {
        let stood_still = self.stood_still(now);
        self.ticked = self.ticked.max(now);
        self.changes.clear();
        for (index, peer) in self.peers.iter_mut().enumerate() {
            if index == self.me.index() {
                continue;
            }
            if stood_still {
                // A Suspect stays Suspect until it is heard; only its silence starts anew.
                peer.heard = peer.heard.max(now);
            }
            peer.judge_silence(now);
            if peer.state != peer.told {
                self.changes.push(Change {
                    node: NodeId(index as u16),
                    from: peer.told,
                    to: peer.state,
                    cause: peer.cause,
                    lasted: now.since(match (peer.told, peer.downs[0]) {
                        (PeerState::Down, Some(fallen)) => fallen,
                        _ => peer.heard,
                    }),
                });
                peer.told = peer.state;
            }
        }
        &self.changes
    }

    /// When `tick` is due: when silence could next change a state, or after the longest pause allowed.
    #[must_use]
    pub fn wake_at(&self) -> Instant {
        let peers = self.peers.iter().enumerate();
        peers
            .filter(|(index, _)| *index != self.me.index())
            .filter_map(|(_, peer)| peer.falls_at())
            .fold(self.ticked + PING_INTERVAL, Instant::min)
    }

    fn stood_still(&self, now: Instant) -> bool {
        now.since(self.ticked) > PING_INTERVAL + TICK_LATE_MAX
    }
}

impl Peer {
    fn new(now: Instant) -> Peer {
        Peer {
            state: PeerState::Up,
            cause: Cause::Heard,
            told: PeerState::Up,
            heard: now,
            proven: false,
            lost: false,
            refused: 0,
            pongs: 0,
            pongs_to_return: PONGS_TO_RETURN,
            downs: [None; FLAP_DOWNS],
        }
    }

    fn hear(&mut self, now: Instant) {
        self.heard = self.heard.max(now);
        self.proven = true;
        self.lost = false;
        self.refused = 0;
        if self.state == PeerState::Suspect {
            self.turn(PeerState::Up, Cause::Heard);
        }
    }

    fn pong(&mut self, now: Instant) {
        if self.state == PeerState::Down {
            let in_a_row = now.since(self.heard) < SUSPECT_AFTER;
            self.pongs = if in_a_row { self.pongs + 1 } else { 1 };
            if self.pongs >= self.pongs_to_return {
                self.turn(PeerState::Up, Cause::Pongs);
            }
        }
        self.hear(now);
    }

    fn refuse(&mut self, now: Instant) {
        self.pongs = 0;
        self.refused = self.refused.saturating_add(1);
        if self.lost {
            self.fall(now, Cause::Lost);
        } else if self.refused >= REFUSED_MAX {
            self.fall(now, Cause::Refused);
        }
    }

    fn judge_silence(&mut self, now: Instant) {
        if self.falls_at().is_none_or(|at| now < at) {
            return;
        }
        match (self.proven, now.since(self.heard) >= DOWN_AFTER) {
            (false, _) => self.fall(now, Cause::NeverHeard),
            (true, true) => self.fall(now, Cause::Silent),
            (true, false) => self.turn(PeerState::Suspect, Cause::Silent),
        }
    }

    /// When silence makes the state worse, if it can.
    fn falls_at(&self) -> Option<Instant> {
        match self.state {
            PeerState::Up if self.proven => Some(self.heard + SUSPECT_AFTER),
            PeerState::Up | PeerState::Suspect => Some(self.heard + DOWN_AFTER),
            PeerState::Down => None,
        }
    }

    fn fall(&mut self, now: Instant, cause: Cause) {
        if self.state == PeerState::Down {
            return;
        }
        self.downs.rotate_right(1);
        self.downs[0] = Some(now);
        let flapping = self.downs[FLAP_DOWNS - 1].is_some_and(|at| now.since(at) <= FLAP_WINDOW);
        self.pongs_to_return = if flapping {
            PONGS_TO_RETURN_FLAPPING
        } else {
            PONGS_TO_RETURN
        };
        self.pongs = 0;
        self.turn(PeerState::Down, cause);
    }

    fn turn(&mut self, to: PeerState, cause: Cause) {
        self.state = to;
        self.cause = cause;
    }
}

#[cfg(test)]
mod tests;
