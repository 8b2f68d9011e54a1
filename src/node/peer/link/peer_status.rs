//! What a core has learned about each peer over its links: whether the peer is up, its shards and generation,
//! and whether scans should use it.

use std::time::Duration;

use super::cause::Cause;
use super::peers::Peers;
use super::state::Link;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::cluster::standing::{Pace, Standing};
use crate::node::shared::counters::{Metric, Snapshot};
use crate::wire::epochs::Generation;
use crate::wire::hello::{
    PROTOCOL_VERSION, PROTOCOL_VERSION_FAST_ROUNDS, PROTOCOL_VERSION_FOLLOWERS, PROTOCOL_VERSION_HELD_CAS,
    PROTOCOL_VERSION_MARKED_PROMISES, PROTOCOL_VERSION_MULTI_READS, describe_too_old,
};

/// How long scans prefer other replicas to one with corrupt data. After that, a scan finds out whether the corruption
/// remains.
const AVOID_CORRUPT_REPLICA_FOR: Duration = Duration::from_secs(30);

impl Peers {
    /// Returns the current state of a member. A member without an open link counts as `Down` regardless of the failure
    /// detector, because no request can be sent to it.
    pub(crate) fn state(&self, node: NodeId) -> PeerState {
        if node == self.config.me {
            return PeerState::Up;
        }
        if self.is_linked(node) { self.detector.state(node) } else { PeerState::Down }
    }

    /// True if requests can be sent to a member.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.state(node) != PeerState::Down
    }

    /// Like [`Peers::state`], and also tells whether a member that is up has been heard lately.
    #[inline]
    pub(crate) fn standing(&self, now: Instant, node: NodeId) -> Standing {
        if node != self.config.me && !self.is_linked(node) {
            return Standing::Down;
        }
        self.detector.standing(now, node, || self.latencies.usual_round_trip(node))
    }

    /// True if a request for this key would go straight to the peer's core that owns it.
    pub(crate) fn reaches_owner_of(&self, node: NodeId, hash: PlacementHash) -> bool {
        self.peers[node.index()].reachable_owner_of(hash).is_some()
    }

    /// Returns the peer's core that owns a key, if it can be asked for that key in a multi-read.
    #[inline]
    pub(crate) fn core_for_multi_read(&self, node: NodeId, hash: PlacementHash) -> Option<usize> {
        let peer = &self.peers[node.index()];
        peer.reachable_owner_of(hash).filter(|_| peer.protocol_version >= PROTOCOL_VERSION_MULTI_READS)
    }

    /// True if a peer can be told for how long a forwarded request has been held back.
    pub(crate) fn knows_held_cas(&self, node: NodeId) -> bool {
        self.peers[node.index()].protocol_version >= PROTOCOL_VERSION_HELD_CAS
    }

    /// True if the peer's last handshake was in the protocol of this release.
    pub(crate) fn runs_this_release(&self, node: NodeId) -> bool {
        self.peers[node.index()].protocol_version >= PROTOCOL_VERSION
    }

    /// True if a peer takes part in fast rounds.
    pub(crate) fn knows_fast_rounds(&self, node: NodeId) -> bool {
        self.peers[node.index()].protocol_version >= PROTOCOL_VERSION_FAST_ROUNDS
    }

    /// True if all members know fast rounds. One without a link may just have been restarted with an older release.
    pub(crate) fn all_know_fast_rounds(&self) -> bool {
        self.others().all(|node| self.is_linked(node) && self.knows_fast_rounds(node))
    }

    /// True if requests may be waiting for a member that does not answer.
    pub(crate) fn has_silent_member(&self, now: Instant) -> bool {
        self.others().any(|node| self.standing(now, node).holds_up_requests())
    }

    /// Returns the round trip to each other member, without any queue. One that is down counts as so far away that
    /// requests time out.
    pub(crate) fn base_round_trips(&self) -> impl Iterator<Item = Duration> {
        let now = self.rt.now();
        self.others().map(move |node| match self.state(node) {
            PeerState::Down => self.config.timeout,
            PeerState::Up | PeerState::Suspect => self.latencies.base_round_trip(now, node),
        })
    }

    /// Returns the round trip, without any queue, to the furthest member that a request may wait for if it can do
    /// without `spare` ones.
    pub(crate) fn base_round_trip(&self, spare: usize) -> Duration {
        let mut round_trips: Vec<Duration> = self.base_round_trips().collect();
        round_trips.sort_unstable();
        let needed = round_trips.iter().nth_back(spare).copied().unwrap_or_default();
        // Requests avoid only a member that is more than twice as slow as the others.
        round_trips.into_iter().rfind(|round_trip| *round_trip <= 2 * needed).unwrap_or_default()
    }

    /// Returns the round trip, without any queue, to the furthest member that is asked to propose. Distant members are
    /// skipped only if they and those that are not up are at most a `minority` of any key's replicas.
    pub(crate) fn base_round_trip_to_proposer(&self, minority: usize) -> Duration {
        let now = self.rt.now();
        let is_up = |node: &NodeId| self.standing(now, *node).remains_proposer();
        let is_near = |node: &NodeId| is_up(node) && self.latencies.pace(*node) != Pace::Distant;
        let skips_distant = self.others().filter(|node| !is_near(node)).count() <= minority;
        let proposers = self.others().filter(|node| if skips_distant { is_near(node) } else { is_up(node) });
        proposers.map(|node| self.latencies.base_round_trip(now, node)).max().unwrap_or_default()
    }

    /// True if the last handshake with the peer failed because the two nodes disagree about the cluster.
    pub(crate) fn is_mismatched(&self, node: NodeId) -> bool {
        self.peers[node.index()].mismatch
    }

    /// True if the member is refused because its release is older than the previous one.
    pub(crate) fn is_too_old(&self, node: NodeId) -> bool {
        self.peers[node.index()].is_too_old
    }

    /// Names the members that are too old, if there are any, and says what to do.
    pub(crate) fn upgrade_warning(&self) -> Option<String> {
        let old = self.others().filter(|node| self.is_too_old(*node));
        let names: Vec<&str> = old.map(|node| self.member_table.name(node)).collect();
        (!names.is_empty()).then(|| describe_too_old(&names.join(", "), self.config.own_name()))
    }

    /// Returns the number of cores of a peer, or 1 before the first handshake.
    pub(in crate::node::peer) fn cores(&self, node: NodeId) -> usize {
        self.peers[node.index()].links.len()
    }

    /// Returns the number of shards of a peer, or 0 before the first handshake.
    pub(crate) fn shards(&self, node: NodeId) -> u16 {
        self.peers[node.index()].shards
    }

    /// True if a peer has reported that the shard of any of these keys refuses puts. Usually no hash is computed.
    #[inline]
    pub(crate) fn lacks_room(&self, node: NodeId, mut hashes: impl Iterator<Item = PlacementHash>) -> bool {
        let peer = &self.peers[node.index()];
        let is_full = |hash: PlacementHash| peer.full_shards.iter().any(|(_, shard)| *shard == hash.shard(peer.shards));
        !peer.full_shards.is_empty() && hashes.any(is_full)
    }

    /// Returns the last error of a link to the member. It is empty once a link is open.
    pub(crate) fn last_error(&self, node: NodeId) -> &str {
        &self.peers[node.index()].last_error
    }

    /// Returns why the member has no link, if the cause has a code, and the node at which the cause lies.
    pub(crate) fn link_cause(&self, node: NodeId) -> Option<(Cause, NodeId)> {
        let peer = &self.peers[node.index()];
        match peer.cause {
            Some(cause) if peer.rejects_our_identity && cause.is_of_one_directory() => Some((cause, self.config.me)),
            Some(cause) => Some((cause, node)),
            None if node == self.config.me => None,
            None => self.config.addresses.nth(peer.address, 0).is_none().then_some((Cause::Unresolved, node)),
        }
    }

    /// Counts bytes that have been written to a link with this member.
    pub(crate) fn count_sent(&mut self, node: NodeId, bytes: usize) {
        if self.latencies.is_in_other_zone(node) {
            self.cross_zone_bytes += bytes as u64;
        }
    }

    /// Adds the latency of each peer, and the bytes sent to other zones, to this core's metrics.
    pub(crate) fn add_to(&self, snapshot: &mut Snapshot) {
        snapshot.add(Metric::CrossZoneBytes, self.cross_zone_bytes);
        snapshot.peers = self.latencies.reports();
    }

    /// True if any link to the member is open.
    pub(in crate::node::peer) fn is_linked(&self, node: NodeId) -> bool {
        self.peers[node.index()].links.iter().any(Link::is_open)
    }

    /// True if a link to the member has been open since this node started.
    pub(in crate::node::peer) fn has_been_linked(&self, node: NodeId) -> bool {
        self.shards(node) > 0
    }

    /// Returns the latest generation that this core has received from the member with this name.
    pub(in crate::node::peer) fn generation_of(&self, name: &str) -> Option<Generation> {
        self.generations.get(&self.member_table.epoch.member(name)?.node).copied()
    }

    /// Records a member's generation, unless a later one is known. Generations can arrive out of order, because the
    /// member's cores send them on separate links.
    pub(super) fn record_generation(&mut self, node: NodeId, generation: Generation) {
        let member = self.member_table.epoch.member(self.member_table.name(node));
        let Some(directory) = member.map(|member| &member.node).filter(|directory| !directory.is_empty()) else {
            return;
        };
        match self.generations.get_mut(directory) {
            Some(known) if known.is_after(generation) => {}
            Some(known) => *known = generation,
            None => drop(self.generations.insert(directory.clone(), generation)),
        }
    }

    /// Returns the state and the missing slices of a node, for planning a scan. A node that scans avoid because of
    /// corruption counts as `Suspect`, even if it is this node. It remains usable, because the corruption may lie
    /// outside the scanned range or may have been repaired. A silent member counts as `Suspect` too.
    #[inline]
    pub(crate) fn scan_candidate<'a>(
        &'a self,
        node: NodeId,
        missing_locally: Option<&'a Slices>,
        now: Instant,
    ) -> (PeerState, Option<&'a Slices>) {
        let peer = &self.peers[node.index()];
        let missing_slices = if node == self.config.me { missing_locally } else { peer.missing_slices.as_deref() };
        match self.state(node) {
            PeerState::Up if peer.avoid_scans_until > now || !self.standing(now, node).is_expected_to_answer() => {
                (PeerState::Suspect, missing_slices)
            }
            state => (state, missing_slices),
        }
    }

    /// True if a peer can mark the keys with open promises in the pages of a scan.
    pub(crate) fn marks_promises(&self, node: NodeId) -> bool {
        self.peers[node.index()].protocol_version >= PROTOCOL_VERSION_MARKED_PROMISES
    }

    /// True if the change feeds of a peer take followers.
    pub(crate) fn has_followers(&self, node: NodeId) -> bool {
        self.peers[node.index()].protocol_version >= PROTOCOL_VERSION_FOLLOWERS
    }

    /// Makes scans prefer other replicas to `node` for a while, because it has corrupt data somewhere. `node` may be
    /// this node.
    pub(crate) fn avoid_in_scans(&mut self, node: NodeId) {
        self.peers[node.index()].avoid_scans_until = self.rt.now() + AVOID_CORRUPT_REPLICA_FOR;
    }
}
