//! Pure. The zones of a simulated cluster: the zone of each node, the replicas of each zone, and the requests to which
//! the guarantee of `local_quorum` applies.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::history::Record;
use crate::cluster::epoch::{Configuration, Epoch};
use crate::cluster::ring::zone_replicas::ZoneReplicas;

/// The names of the zones. The simulator refers to a zone by its index here.
pub(super) const ZONES: [&str; 2] = ["east", "west"];
/// The ids of the clients that use `local_quorum`. They alternate between the zones.
pub(super) const CLIENTS: std::ops::Range<u16> = 700..704;
/// The client id of a `local_quorum` request whose node may have changed its zone meanwhile.
pub(super) const UNKNOWN_ZONE_CLIENT: u16 = CLIENTS.end;

/// Returns the zone in a node's own settings. A node that replaces a member gets that member's zone instead.
pub(super) fn configured_zone(node: u16) -> usize {
    usize::from(node) % ZONES.len()
}

/// Divides `total` replicas at random among zones with these members. Returns `None` if there are too few members.
pub(super) fn draw_replicas(rng: &mut fastrand::Rng, total: u16, mut zones: Vec<&str>) -> Option<ZoneReplicas> {
    rng.shuffle(&mut zones);
    let chosen = zones.get(..usize::from(total))?;
    let pairs = ZONES.map(|zone| (zone, chosen.iter().filter(|chosen_zone| **chosen_zone == zone).count()));
    let pairs = pairs.iter().filter(|(_, count)| *count > 0);
    let pairs: Vec<String> = pairs.map(|(zone, count)| format!("{zone}:{count}")).collect();
    ZoneReplicas::parse(&pairs.join(",")).ok()
}

/// What the clients and the checker know about the zones.
#[derive(Default)]
pub(super) struct ZoneView {
    /// The zone of each member, and the epoch in which the member joined.
    members: BTreeMap<u16, (usize, u64)>,
    /// The zones from which a membership change may have taken all replicas of a key. That ends their guarantee.
    emptied: BTreeSet<usize>,
    /// The nodes that the operator has tried to move to another zone. Such a node may lag behind the latest epoch, so
    /// it is unknown for which zone it coordinates a request.
    moved: BTreeSet<u16>,
}

impl ZoneView {
    /// Records the members of the latest epoch. `names` has the number and the name of each node.
    pub(super) fn follow(&mut self, names: impl Iterator<Item = (u16, String)>, epoch: &Epoch) {
        let members = names.filter_map(|(node, name)| {
            let member = epoch.member(&name)?;
            let zone = ZONES.iter().position(|zone| *zone == member.zone)?;
            Some((node, (zone, member.since)))
        });
        self.members = members.collect();
    }

    /// Records the new configuration of a membership change.
    pub(super) fn on_change(&mut self, next: &Configuration) {
        let present: BTreeSet<&str> = next.seats.iter().map(|member| member.zone.as_str()).collect();
        let replicas = next.zone_replicas().ok().flatten();
        let has_all_keys = |zone: &str| match &replicas {
            Some(replicas) => replicas.of(zone) > 0,
            None => present.contains(zone) && usize::from(next.replication_factor()) >= present.len(),
        };
        let zones = 0..ZONES.len();
        self.emptied.extend(zones.filter(|zone| !has_all_keys(ZONES[*zone])));
    }

    /// Records that the operator is about to move a member to another zone.
    pub(super) fn on_move(&mut self, node: u16) {
        self.moved.insert(node);
    }

    /// True if the node has certainly coordinated for the same zone since it had this [`ZoneView::membership`].
    pub(super) fn has_stayed(&self, node: u16, membership: Option<(usize, u64)>) -> bool {
        self.membership(node) == membership && !self.moved.contains(&node)
    }

    /// Returns the zone of a member, and the epoch in which it joined.
    pub(super) fn membership(&self, node: u16) -> Option<(usize, u64)> {
        self.members.get(&node).copied()
    }

    /// Returns the zone whose guarantee applies to a record, if any.
    pub(super) fn zone_of(&self, record: &Record) -> Option<usize> {
        let zone = configured_zone(record.client);
        (CLIENTS.contains(&record.client) && !self.emptied.contains(&zone)).then_some(zone)
    }
}
