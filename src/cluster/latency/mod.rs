//! Pure. The measured latency of each peer, and the choices that follow from it: which replicas a request asks first,
//! when a read also asks the others, and when a hedged request is sent.
//!
//! - `base_round_trip` tells the distance of a peer from a queue on the way to it.
//! - `estimate` turns the response times of one kind of request into an estimate, and decides when a peer is slow.
//! - `hedge` has the delay and the budget of hedged requests.
//! - `proposer` chooses the proposer of a key, so that all nodes converge on the same one.
//!
//! Each core measures for itself, from the responses to requests that it sends anyway. A peer is compared only with the
//! other peers, and only on requests of the same kind. Latency changes the order in which replicas are asked, but never
//! which replicas count or how many must reply, so a wrong estimate cannot break a guarantee.

mod base_round_trip;
mod estimate;
mod hedge;
pub(crate) mod proposer;

use std::time::Duration;

use self::base_round_trip::BaseRoundTrip;
use self::estimate::{Estimate, MARGIN};
use self::hedge::{Budget, Tail};
use super::standing::{Pace, quiet_after};
use super::{PeerState, Target};
use crate::base::member::NodeId;
use crate::base::time::{Instant, nanos};

/// The length of the windows in which response times are averaged. The order of the peers changes at most this often.
const WINDOW: Duration = Duration::from_millis(100);
/// The minimum time between two reads that ask all replicas in order to measure them.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// A kind of request whose response time is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Measured {
    /// A ping, which takes the time of the network and of the peer's queue.
    Ping,
    /// A read of a row or digest, which may also wait for the peer's disk.
    Read,
    /// A write, which waits for the sync of the peer's log.
    Write,
    /// A version query, or the confirmation of a fast write. Neither needs the disk, so they are compared with pings.
    Query,
}

/// The rank of a peer as a replica to ask. Lower is better: latency counts first, and then the zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Distance(pub u32);

/// The number of estimates for each peer.
const ESTIMATES: usize = 3;

/// A slow peer is reported to the operator only if it takes at least this long.
const REPORTED_SLOW_MIN: Duration = Duration::from_millis(5);

/// What an operator is shown of one peer's latency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LatencyReport {
    /// The time of a request that needs no disk, or `None` if the peer has not answered recently.
    pub round_trip: Option<Duration>,
    /// The time of the requests for which the peer is slow, or `None` if it is not slow.
    pub slow: Option<Duration>,
}

impl LatencyReport {
    /// Merges another core's report into this one, keeping the worse of the two in each respect.
    pub(crate) fn merge_worst(&mut self, other: LatencyReport) {
        self.round_trip = self.round_trip.max(other.round_trip);
        self.slow = self.slow.max(other.slow);
    }
}

/// What one core has measured of all peers.
#[derive(Debug)]
pub(crate) struct Latencies {
    me: NodeId,
    /// Indexed by [`NodeId`]. This node's own entry stays empty.
    peers: Vec<PeerLatency>,
    window_ends: Instant,
    next_probe: Instant,
    /// True if the reads of some peer take so long that another peer could be much faster.
    has_long_reads: bool,
    /// True if some peer is slow.
    has_slow_peer: bool,
    budget: Budget,
}

/// What one core has measured of one peer.
#[derive(Clone, Debug, Default)]
struct PeerLatency {
    /// The estimates for the round trip, for reads and for writes.
    estimates: [Estimate; ESTIMATES],
    tail: Tail,
    /// The requests that were sent before this time do not count towards the tail.
    stall_ended_at: Option<Instant>,
    base_round_trip: BaseRoundTrip,
    /// See [`Latencies::slowness`].
    slowness: u32,
    is_in_other_zone: bool,
}

impl Latencies {
    pub(crate) fn new(members: usize, me: NodeId) -> Latencies {
        Latencies {
            me,
            peers: vec![PeerLatency::default(); members],
            window_ends: Instant::default(),
            next_probe: Instant::default(),
            has_long_reads: false,
            has_slow_peer: false,
            budget: Budget::default(),
        }
    }

    /// Records whether a member, which may be new, is in another zone than this node.
    pub(crate) fn set_member(&mut self, node: NodeId, is_in_other_zone: bool) {
        let len = self.peers.len().max(node.index() + 1);
        self.peers.resize_with(len, PeerLatency::default);
        self.peers[node.index()].is_in_other_zone = is_in_other_zone;
    }

    /// Records the time from a request to its response.
    #[inline]
    pub(crate) fn on_response(&mut self, now: Instant, node: NodeId, kind: Measured, took: Duration) {
        self.tick(now);
        self.estimate(node, kind).on_response(nanos(took));
        let peer = &mut self.peers[node.index()];
        if kind == Measured::Ping {
            self.on_pong(now, node, took);
        } else if kind != Measured::Write && peer.stall_ended_at.is_none_or(|at| now.since(at) >= took) {
            peer.tail.add(nanos(took));
        }
    }

    /// A very late pong shows that the peer has stalled. The requests that have waited meanwhile say nothing about
    /// later ones, and must not delay the hedge that the silence of another peer needs.
    fn on_pong(&mut self, now: Instant, node: NodeId, took: Duration) {
        let has_stalled = took >= quiet_after(self.usual_round_trip(node));
        let peer = &mut self.peers[node.index()];
        peer.base_round_trip.on_pong(now, took);
        if has_stalled {
            peer.tail = Tail::default();
            peer.stall_ended_at = Some(now);
        }
    }

    /// Records that a ping is being sent.
    pub(crate) fn on_ping(&mut self, now: Instant, node: NodeId) {
        self.peers[node.index()].base_round_trip.on_ping(now);
    }

    /// Returns the time of a round trip to a peer without any queue.
    pub(crate) fn base_round_trip(&self, now: Instant, node: NodeId) -> Duration {
        self.peers[node.index()].base_round_trip.get(now)
    }

    /// See [`BaseRoundTrip::forget_queue`].
    pub(crate) fn forget_queues(&mut self) {
        for peer in &mut self.peers {
            peer.base_round_trip.forget_queue();
        }
    }

    /// Records the ages of all requests that are overdue now. A peer whose disk hangs still answers pings, and would
    /// otherwise never be found slow.
    pub(crate) fn set_overdue(&mut self, requests: &[(NodeId, Measured, Duration)]) {
        for estimate in self.peers.iter_mut().flat_map(|peer| &mut peer.estimates) {
            estimate.forget_overdue();
        }
        for &(node, kind, age) in requests {
            self.estimate(node, kind).on_overdue(nanos(age));
        }
    }

    #[inline]
    fn estimate(&mut self, node: NodeId, kind: Measured) -> &mut Estimate {
        let [round_trip, read, write] = &mut self.peers[node.index()].estimates;
        match kind {
            Measured::Ping | Measured::Query => round_trip,
            Measured::Read => read,
            Measured::Write => write,
        }
    }

    /// Closes the current window if it has ended, and decides again which peers are slow.
    #[inline]
    pub(crate) fn tick(&mut self, now: Instant) {
        if now >= self.window_ends {
            self.close_window(now);
        }
    }

    #[cold]
    fn close_window(&mut self, now: Instant) {
        self.window_ends = now + WINDOW;
        for kind in 0..ESTIMATES {
            let estimates = self.peers.iter_mut().map(|peer| &mut peer.estimates[kind]);
            let fastest = estimates.filter_map(|estimate| estimate.close_window(now)).min();
            for peer in &mut self.peers {
                peer.estimates[kind].compare_with(fastest);
            }
        }
        self.has_long_reads = false;
        self.has_slow_peer = false;
        for peer in &mut self.peers {
            let micros = peer.slow_latency().map(|latency| latency.as_micros());
            peer.slowness = micros.map_or(0, |micros| micros.max(2).ilog2());
            let [round_trip, read, _] = &peer.estimates;
            peer.tail.limit(round_trip.lowest().max(read.lowest()));
            self.has_long_reads |= read.typical() > Some(MARGIN);
            self.has_slow_peer |= peer.slowness > 0;
        }
    }

    /// True if the peer answers some kind of request much later than the fastest peer does.
    fn is_slow(&self, node: NodeId) -> bool {
        self.slowness(node) > 0
    }

    /// Returns 0 unless the peer is slow. Otherwise the number grows with the logarithm of the peer's latency.
    pub(crate) fn slowness(&self, node: NodeId) -> u32 {
        self.peers[node.index()].slowness
    }

    /// Returns the pace of a peer. It follows [`Latencies::slowness`] only after seconds, because two proposers may
    /// preempt each other while it changes.
    pub(crate) fn pace(&self, node: NodeId) -> Pace {
        let [round_trip, read, write] = &self.peers[node.index()].estimates;
        if round_trip.is_persistently_slow() {
            Pace::Distant
        } else if read.is_persistently_slow() || write.is_persistently_slow() {
            Pace::SlowDisk
        } else {
            Pace::Usual
        }
    }

    pub(crate) fn is_in_other_zone(&self, node: NodeId) -> bool {
        self.peers[node.index()].is_in_other_zone
    }

    /// Returns the shortest recent time that a peer took for a request that needs no disk, or zero if there is none.
    pub(crate) fn shortest_round_trip(&self, node: NodeId) -> Duration {
        let [round_trip, ..] = &self.peers[usize::from(node.0)].estimates;
        round_trip.shortest()
    }

    /// Returns the mean round trip to a peer in its fastest recent window, or zero if there is none.
    pub(crate) fn usual_round_trip(&self, node: NodeId) -> Duration {
        let [round_trip, ..] = &self.peers[node.index()].estimates;
        round_trip.lowest().unwrap_or_default()
    }

    /// Returns the report on each node, in the order of [`NodeId`].
    pub(crate) fn reports(&self) -> Vec<LatencyReport> {
        let report = |peer: &PeerLatency| {
            let [round_trip, ..] = &peer.estimates;
            LatencyReport {
                round_trip: round_trip.typical(),
                slow: peer.slow_latency().filter(|latency| *latency >= REPORTED_SLOW_MIN),
            }
        };
        self.peers.iter().map(report).collect()
    }

    /// Sorts replicas in the order in which they are asked: this node, then the peers that are not slow, with those of
    /// this node's zone first, and then the slow peers from the fastest to the slowest.
    ///
    /// Among equals, the peer whose id follows this node's comes first. Most requests of a core therefore go to one
    /// peer and leave in one write, while different nodes prefer different peers.
    pub(crate) fn sort(&self, targets: &mut [Target]) {
        let is_local_first = targets.first().is_some_and(|first| first.node == self.me);
        targets[usize::from(is_local_first)..].sort_unstable_by_key(|&Target { node, .. }| {
            let distance = self.peers[node.index()].distance();
            (node != self.me, distance, node < self.me, node)
        });
    }

    /// Returns the distance of each node, in the order of [`NodeId`].
    pub(crate) fn distances(&self) -> impl Iterator<Item = Distance> + Clone {
        self.peers.iter().map(PeerLatency::distance)
    }

    pub(crate) fn distance_of(&self, node: NodeId) -> Distance {
        self.peers.get(node.index()).map(PeerLatency::distance).unwrap_or_default()
    }

    /// True if one of these replicas is slow, and could be asked.
    #[inline]
    pub(crate) fn has_slow(&self, targets: &[Target]) -> bool {
        let mut usable = targets.iter().filter(|target| target.state != PeerState::Down);
        self.has_slow_peer && usable.any(|target| self.is_slow(target.node))
    }

    /// Decides whether a read that needs `needed` of its replicas is a probe, which asks all of them. Probes show that
    /// a slow replica has recovered, or that another replica reads faster than the preferred one. Probes for the second
    /// purpose use the budget of hedged requests.
    #[inline]
    pub(crate) fn take_probe(&mut self, now: Instant, targets: &[Target], needed: u16) -> bool {
        let is_probe = now >= self.next_probe
            && targets.len() > usize::from(needed)
            && (self.has_slow(targets) || self.has_long_reads && self.budget.spend_if_ample());
        if is_probe {
            self.next_probe = now + PROBE_INTERVAL;
        }
        is_probe
    }

    /// Counts a request that has been sent to the replicas `asked`, and returns the delay of its hedged request.
    #[inline]
    pub(crate) fn start_request(&mut self, asked: impl Iterator<Item = NodeId>) -> Duration {
        let peers = asked.filter(|node| *node != self.me);
        let delay_ns = peers.map(|node| self.peers[node.index()].tail.delay_ns()).max();
        let delay_ns = delay_ns.unwrap_or(Tail::default().delay_ns());
        Duration::from_nanos(self.budget.admit(delay_ns))
    }

    /// While reads are overloaded, a request beyond the budget gets a delay that never passes.
    pub(crate) fn set_reads_overloaded(&mut self, is_overloaded: bool) {
        self.budget.is_strict = is_overloaded;
    }

    pub(crate) fn are_reads_overloaded(&self) -> bool {
        self.budget.is_strict
    }

    /// Counts a hedged request that has been sent.
    pub(crate) fn on_hedge(&mut self) {
        self.budget.spend();
    }
}

impl PeerLatency {
    fn distance(&self) -> Distance {
        Distance(2 * self.slowness + u32::from(self.is_in_other_zone))
    }

    /// The highest latency among the kinds of request for which the peer is slow, or `None` if it is not slow.
    fn slow_latency(&self) -> Option<Duration> {
        let slow = self.estimates.iter().filter(|estimate| estimate.is_slow());
        slow.filter_map(Estimate::typical).max()
    }
}

#[cfg(test)]
mod tests;
