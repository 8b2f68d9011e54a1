//! Pure. The replicas of a slice within one zone: the quorum of `local_quorum`, and the streams that preserve it.
//!
//! A `local_quorum` request needs a majority of the zone's old replicas and a majority of its new ones. A membership
//! change streams rows within each zone as it does within the whole cluster, so a row that half of a zone's old
//! replicas hold ends up on half of its new ones. If a change takes a slice out of the zone, a write also needs new
//! replicas in other zones.

use std::collections::BTreeSet;

use super::{Placement, pairs_for};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::NodeId;
use crate::base::slices::Slice;
use crate::cluster::epoch::{Configuration, Epoch};
use crate::cluster::quorum::{Quorum, QuorumGroup, Required, mask_of};
use crate::cluster::{Target, majority};

/// The index of the old configuration of a joint epoch, or of the only one of a stable epoch.
const OLD: usize = 0;
/// The index of the new configuration. In a stable epoch, it equals the old one.
const NEW: usize = 1;

/// A zone, numbered within one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Zone(usize);

/// Whether the zone of a member has replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ZoneCoverage {
    /// The zone has replicas of some or all slices.
    Present,
    /// A membership change is bringing the first replica of some slice into the zone.
    Filling,
    /// The zone has no replica at all, or the member has no zone.
    Absent,
}

/// The zones of the members of one epoch.
#[derive(Debug)]
pub(super) struct Zones {
    /// For each configuration, the zone of each member that has one, indexed by [`NodeId`].
    of_node: [Vec<Option<Zone>>; 2],
    /// True if the replicas of each zone were chosen in either configuration.
    has_zone_replicas: bool,
}

impl Zones {
    pub(super) fn new(epoch: &Epoch, id: impl Fn(&str) -> NodeId, id_limit: usize) -> Zones {
        let lists = [&epoch.list, epoch.next.as_ref().unwrap_or(&epoch.list)];
        let members = lists.iter().flat_map(|list| &list.seats);
        let names: BTreeSet<&str> = members.map(|member| member.zone.as_str()).collect();
        let of_node = |list: &Configuration| {
            let mut zones = vec![None; id_limit];
            for member in list.seats.iter().filter(|member| !member.zone.is_empty()) {
                let number = names.range(..member.zone.as_str()).count();
                zones[id(&member.name).index()] = Some(Zone(number));
            }
            zones
        };
        Zones { of_node: lists.map(of_node), has_zone_replicas: epoch.has_zone_replicas() }
    }

    fn of(&self, configuration: usize, node: NodeId) -> Option<Zone> {
        *self.of_node[configuration].get(node.index())?
    }
}

impl Placement {
    /// Returns the zone for which a member coordinates `local_quorum` requests. A member that moves to another zone
    /// keeps the old one until the change is complete.
    pub(crate) fn zone_of(&self, node: NodeId) -> Option<Zone> {
        self.zones.of(OLD, node).or(self.zones.of(NEW, node))
    }

    /// True if `node` is in the zone of the coordinator `me`, in the old (0) or the new (1) configuration.
    pub(crate) fn is_local(&self, configuration: usize, node: NodeId, me: NodeId) -> bool {
        let zone = self.zone_of(me);
        zone.is_some() && self.zones.of(configuration, node) == zone
    }

    /// Returns all replicas of a slice in one configuration, including lost ones.
    fn replicas_in(&self, configuration: usize, slice: Slice) -> &[NodeId] {
        let next = self.next.as_ref().filter(|_| configuration == NEW);
        next.unwrap_or(&self.ring).replicas(slice)
    }

    /// Returns the replicas of a slice in one configuration that are in the zone of the coordinator `me`.
    fn local_replicas(&self, configuration: usize, slice: Slice, me: NodeId) -> impl Iterator<Item = NodeId> + Clone {
        let all = self.replicas_in(configuration, slice).iter().copied();
        all.filter(move |node| self.is_local(configuration, *node, me))
    }

    /// True if the zone of the coordinator `me` has a replica of the slice. Replicas that are still being filled do not
    /// count.
    pub(crate) fn has_local_replica(&self, slice: Slice, me: NodeId) -> bool {
        self.local_replicas(OLD, slice, me).next().is_some()
    }

    /// Returns how many replicas of the old (0) or the new (1) configuration a `local_quorum` request through `me`
    /// needs in its zone. That is none of the new one if the change takes the slice out of the zone.
    pub(crate) fn local_majority(&self, configuration: usize, slice: Slice, me: NodeId) -> u16 {
        match self.local_replicas(configuration, slice, me).count() {
            0 if configuration == NEW => 0,
            count => majority(count as u16),
        }
    }

    /// Returns whether the zone of `me` has replicas. This may examine every slice.
    pub(crate) fn zone_coverage(&self, me: NodeId) -> ZoneCoverage {
        let is_arriving =
            |slice| !self.has_local_replica(slice, me) && self.local_replicas(NEW, slice, me).next().is_some();
        if self.zone_of(me).is_none() {
            ZoneCoverage::Absent
        } else if self.next.is_some() && Slice::all().any(is_arriving) {
            ZoneCoverage::Filling
        } else if Slice::all().any(|slice| self.has_local_replica(slice, me)) {
            ZoneCoverage::Present
        } else {
            ZoneCoverage::Absent
        }
    }

    /// True if the replicas for which `can_serve` holds can serve `local_quorum` requests for all keys through `me`.
    pub(crate) fn has_local_quorums(&self, me: NodeId, can_serve: impl Fn(Slice, NodeId) -> bool) -> bool {
        let has_quorum = |configuration, slice| {
            let up = self.local_replicas(configuration, slice, me);
            let up = up.filter(|node| can_serve(slice, *node)).count();
            up >= usize::from(self.local_majority(configuration, slice, me))
        };
        // A write of a slice that leaves the zone needs new replicas elsewhere; see `write_quorum_through`.
        let has_new_replicas = |slice| {
            let new = self.replicas_in(NEW, slice);
            let up = new.iter().filter(|node| can_serve(slice, **node)).count();
            up >= new.len().min(self.local_majority(OLD, slice, me).into())
        };
        let has_new_quorum = |slice| match self.local_majority(NEW, slice, me) {
            0 => has_new_replicas(slice),
            _ => has_quorum(NEW, slice),
        };
        Slice::all().all(|slice| has_quorum(OLD, slice) && (self.next.is_none() || has_new_quorum(slice)))
    }

    /// Like [`Placement::quorum`], for a request that `me` coordinates. Returns `None` if the request needs replicas in
    /// the zone of `me`, and the slice has none there.
    #[inline]
    pub(crate) fn quorum_through(
        &self,
        me: NodeId,
        slice: Slice,
        targets: &[Target],
        required: Required,
    ) -> Option<Quorum> {
        match required {
            Required::Global(acks) => Some(self.quorum(slice, targets, acks)),
            Required::LocalQuorum => self.local_quorum(me, slice, targets),
        }
    }

    /// Like [`Placement::quorum_through`], for a write. If a membership change takes the slice out of the zone, a
    /// `local_quorum` write needs as many of the new replicas as of the zone's old ones, because the old ones may have
    /// streamed their rows already, and will delete them.
    #[inline]
    pub(crate) fn write_quorum_through(
        &self,
        me: NodeId,
        slice: Slice,
        targets: &[Target],
        required: Required,
    ) -> Option<Quorum> {
        let quorum = self.quorum_through(me, slice, targets, required)?;
        if required != Required::LocalQuorum || self.local_majority(NEW, slice, me) > 0 {
            return Some(quorum);
        }
        let is_new = |target: &Target| self.is_replica_in_each(slice, target.node)[NEW];
        Some(quorum.with_as_many_of(QuorumGroup {
            places: mask_of(targets, is_new),
            replication_factor: self.replicas_in(NEW, slice).len() as u16,
        }))
    }

    fn local_quorum(&self, me: NodeId, slice: Slice, targets: &[Target]) -> Option<Quorum> {
        let group = |configuration: usize| {
            let counts = |target: &Target| {
                self.is_replica_in_each(slice, target.node)[configuration]
                    && self.is_local(configuration, target.node, me)
            };
            let replication_factor = self.local_replicas(configuration, slice, me).count() as u16;
            let places = mask_of(targets, counts);
            (replication_factor > 0).then_some(QuorumGroup { places, replication_factor })
        };
        let old = group(OLD)?;
        Some(Quorum::majorities([old, group(NEW).unwrap_or(old)]))
    }

    /// Returns the (sender, receiver) pairs that keep the rows of a slice on enough replicas of each zone.
    pub(super) fn pairs_within_zones(&self, slice: Slice) -> Vec<(NodeId, NodeId)> {
        if bugs::is_active(Bug::StreamsIgnoreZones) {
            return Vec::new();
        }
        let old = self.ring.replicas(slice).iter();
        let zones: BTreeSet<Zone> = old.filter_map(|node| self.zones.of(OLD, *node)).collect();
        let pairs = |zone: Zone| {
            let [old, new] = [OLD, NEW].map(|configuration| {
                let all = self.replicas_in(configuration, slice).iter().copied();
                let within = all.filter(|node| self.zones.of(configuration, *node) == Some(zone));
                within.collect::<Vec<_>>()
            });
            pairs_for(&self.roles_among(&old, &new), old.len())
        };
        zones.into_iter().flat_map(pairs).collect()
    }

    /// Orders the leaving and the joining replicas by zone, so that a leaving replica streams to a successor in its own
    /// zone. The condition must not change, because it decides who streams to whom, also in a stored move.
    pub(super) fn align_by_zone(&self, [_, leaving, joining]: &mut [Vec<NodeId>; 3]) {
        if self.zones.has_zone_replicas {
            leaving.sort_by_key(|node| self.zones.of(OLD, *node));
            joining.sort_by_key(|node| self.zones.of(NEW, *node));
        }
    }
}
