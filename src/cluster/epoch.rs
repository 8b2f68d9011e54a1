//! Pure. Epochs: the numbered states of the cluster's membership.
//!
//! A stable epoch has one configuration. A joint epoch has an old and a new one, and lasts while rows are streamed to
//! their new replicas.
//!
//! ```text
//!  epoch 4, stable   ─▶   epoch 5, joint      ─▶   epoch 6, stable
//!  a b c                  a b c and a b c d        a b c d, or a b c if the change is cancelled
//! ```
//!
//! The first epoch follows from the settings and the data directories ([`crate::cluster::formation`]). Each later one
//! is decided by the members of the previous one, with Paxos ([`crate::cluster::vote`]). The sequence of epochs is
//! identified by the cluster id, which members compare in the handshake.
//!
//! These types are serialized as JSON, both between members and in the file `EPOCH`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ring::zone_replicas::ZoneReplicas;
use super::ring::{Member, Topology};

/// One member of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberConfig {
    pub name: String,
    pub zone: String,
    /// The name from which the member's tokens are computed: its own, one that was chosen to balance the ring, or that
    /// of the member that it replaced.
    ///
    /// If the replicas of each zone were chosen, `=` and the number of replicas in the member's zone follow.
    /// No name contains `=`, so releases that cannot place replicas by zone refuse such a configuration.
    pub place: String,
    /// The member number contained in the versions that this member assigns. Numbers are allocated round-robin.
    pub number: u8,
    /// The identity of the member's data directory, in hex. It is empty if a release up to 0.18.0 had never met the
    /// member, and in a list from the settings.
    pub node: String,
    /// The epoch in which the member joined.
    pub since: u64,
    /// An epoch that the member is known to have stored on disk. If the member reports an earlier epoch, its data
    /// directory has been rolled back.
    pub had: u64,
}

/// A configuration: the members, the replication factor and the number of virtual nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Configuration {
    /// The members, sorted by name.
    pub seats: Vec<MemberConfig>,
    /// The configured replication factor. The effective one is lower while there are fewer than N members.
    pub n: u16,
    pub virtual_nodes: u32,
}

/// One numbered state of the membership. It is joint if `next` is set, and stable otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Epoch {
    /// The cluster id, which is derived from the first epoch.
    pub era: u64,
    pub number: u64,
    /// The configuration. In a joint epoch, this is the old one.
    pub list: Configuration,
    /// The new configuration of a joint epoch.
    pub next: Option<Configuration>,
    /// The members of `list` whose disks are lost. They are sent no requests, but still count when the size of a
    /// majority is computed.
    pub lost: Vec<String>,
    /// A description of the change for operators, such as `add d:8081`.
    pub what: String,
    /// The [`MemberConfig::number`] that was allocated last.
    pub last_number: u8,
    /// True if this joint epoch has begun the cluster from directories whose rows may be anywhere. The members of
    /// `list` then send all their rows to the replicas of `next`, and no client is served.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_forced: bool,
    /// The past before this time cannot be read, because a forced epoch has lacked a part of it. In that epoch itself,
    /// the time is `u64::MAX`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub history_from_ms: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Formats the identity of a data directory as it is stored in [`MemberConfig::node`].
#[must_use]
pub(crate) fn format_node_id(node: u128) -> String {
    format!("{node:032x}")
}

impl MemberConfig {
    /// True if `node` is this member's data directory, or if the member's directory is not known.
    #[must_use]
    pub(crate) fn matches_directory(&self, node: &str) -> bool {
        self.node.is_empty() || self.node == node
    }

    /// Returns the name from which the member's tokens are computed.
    pub(crate) fn token_name(&self) -> &str {
        self.place.split_once('=').map_or(&self.place, |parts| parts.0)
    }
}

impl Configuration {
    /// Builds the configuration of a topology. `n` is the configured replication factor. `node` returns the identity of
    /// a member's data directory, if it is known.
    pub(crate) fn of(topology: &Topology, n: u16, node: impl Fn(&str) -> Option<u128>) -> Configuration {
        let configs = topology.members().iter().zip(0..=u8::MAX).map(|(member, number)| MemberConfig {
            name: member.name.clone(),
            zone: member.zone.clone(),
            place: topology.token_names()[usize::from(number)].clone(),
            number,
            node: node(&member.name).map(format_node_id).unwrap_or_default(),
            since: 0,
            had: 0,
        });
        let configs: Vec<MemberConfig> = configs.collect();
        let replication_factor = topology.replication_factor() as u16;
        let n =
            if topology.replication_factor() < configs.len() { replication_factor } else { n.max(replication_factor) };
        let mut list = Configuration { seats: configs, n, virtual_nodes: topology.virtual_nodes() };
        list.set_zone_replicas(topology.zone_replicas());
        list
    }

    /// Returns the sorted names of the members.
    pub(crate) fn names(&self) -> Vec<&str> {
        self.seats.iter().map(|config| config.name.as_str()).collect()
    }

    pub(crate) fn has_names_of(&self, other: &Configuration) -> bool {
        self.names() == other.names()
    }

    /// Returns the topology of this configuration, or an error if no ring can be built from it.
    pub(crate) fn topology(&self) -> Result<Topology, String> {
        let member = |config: &MemberConfig| {
            (Member { name: config.name.clone(), zone: config.zone.clone() }, config.token_name().to_owned())
        };
        Topology::with_token_names(self.seats.iter().map(member).collect(), usize::from(self.n), self.virtual_nodes)?
            .with_zone_replicas(self.zone_replicas()?)
    }

    /// True if the replicas of each zone were chosen.
    pub(crate) fn has_zone_replicas(&self) -> bool {
        self.seats.iter().any(|config| config.place.contains('='))
    }

    /// Returns the replicas of each zone if they were chosen. Fails if the members' entries contradict each other.
    pub(crate) fn zone_replicas(&self) -> Result<Option<ZoneReplicas>, String> {
        if !self.has_zone_replicas() {
            return Ok(None);
        }
        let counts = self.seats.iter().map(|config| {
            let count: u16 = config.place.split_once('=')?.1.parse().ok()?;
            Some((config.zone.as_str(), count))
        });
        let counts: Option<BTreeSet<_>> = counts.collect();
        let replicas = counts
            .and_then(|counts| ZoneReplicas::new(counts.into_iter().filter(|count| count.1 > 0)))
            .filter(|replicas| replicas.total() == self.n);
        let invalid = || "the replicas per zone are invalid".to_owned();
        replicas.map(Some).ok_or_else(invalid)
    }

    /// Records the replicas of each zone, and their sum as N. With `None`, N alone decides the placement. The members
    /// must suffice ([`ZoneReplicas::check`]).
    pub(super) fn set_zone_replicas(&mut self, replicas: Option<&ZoneReplicas>) {
        for config in &mut self.seats {
            config.place = match replicas {
                Some(replicas) => format!("{}={}", config.token_name(), replicas.of(&config.zone)),
                None => config.token_name().to_owned(),
            };
        }
        self.n = replicas.map_or(self.n, ZoneReplicas::total);
    }

    /// Returns the member with this name.
    #[must_use]
    pub(crate) fn member(&self, name: &str) -> Option<&MemberConfig> {
        self.seats.iter().find(|config| config.name == name)
    }

    /// Returns the effective replication factor: N, or the number of members if that is smaller.
    #[must_use]
    pub(crate) fn replication_factor(&self) -> u16 {
        self.n.min(self.seats.len() as u16)
    }
}

impl Epoch {
    /// Builds a stable epoch with the number 0, which no cluster of this release has. It stands for the member list of
    /// an earlier release, or for the settings of a node that has no epoch.
    #[must_use]
    pub(crate) fn of(cluster_id: u64, list: Configuration) -> Epoch {
        Epoch {
            era: cluster_id,
            number: 0,
            last_number: (list.seats.len() - 1) as u8,
            list,
            next: None,
            lost: Vec::new(),
            what: String::new(),
            is_forced: false,
            history_from_ms: 0,
        }
    }

    /// True if this stored epoch is the member list of a release up to 0.18.0 (`data_dir::old_members`).
    pub(crate) fn is_old_list(&self) -> bool {
        self.number == 0
    }

    /// True if the replicas of each zone were chosen in either configuration.
    pub(crate) fn has_zone_replicas(&self) -> bool {
        let mut lists = self.next.iter().chain([&self.list]);
        lists.any(Configuration::has_zone_replicas)
    }

    /// Returns the acceptors that decide the next epoch: the members of `list` that are not lost.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberConfig> {
        self.list.seats.iter().filter(|config| !self.lost.contains(&config.name))
    }

    /// Returns the members that join in this joint epoch. A joining member may have the name of a lost one.
    pub(crate) fn joining_members(&self) -> impl Iterator<Item = &MemberConfig> {
        self.next.iter().flat_map(|next| &next.seats).filter(|config| config.since == self.number)
    }

    /// Returns the voters and the joining members, each once. Lost members are not included.
    pub(crate) fn members(&self) -> impl Iterator<Item = &MemberConfig> {
        self.voters().chain(self.joining_members())
    }

    /// Returns the voter or joining member with this name.
    #[must_use]
    pub(crate) fn member(&self, name: &str) -> Option<&MemberConfig> {
        self.members().find(|config| config.name == name)
    }

    /// Returns the member that has the data directory `node`, whatever its name is. One whose directory is not known is
    /// found by `name`.
    pub(crate) fn seat_of(&self, name: &str, node: &str) -> Option<&MemberConfig> {
        let by_name = || self.member(name).filter(|config| config.node.is_empty());
        self.members().find(|config| config.node == node).or_else(by_name)
    }

    /// True if a node with a new disk joins under the name of a lost member. The lost member's data directory is then
    /// certainly gone, and can never vote again.
    #[must_use]
    pub(crate) fn has_in_place_replacement(&self) -> bool {
        self.joining_members().any(|config| self.lost.contains(&config.name))
    }

    /// Returns the stable epoch that ends this joint epoch. It has the new configuration if streaming is complete
    /// (`is_done`), and the old one if the change is cancelled.
    #[must_use]
    pub(crate) fn next_stable(&self, is_done: bool) -> Epoch {
        let (list, what) = match self.next.as_ref().filter(|_| is_done) {
            Some(next) => (next.clone(), self.what.clone()),
            None => (self.list.clone(), format!("{CANCEL}{}", self.what)),
        };
        Epoch { number: self.number + 1, list, next: None, lost: Vec::new(), what, is_forced: false, ..*self }
    }

    /// Records that the named member has stored the previous epoch, so that a later rollback of its data directory can
    /// be detected.
    pub(crate) fn record_persisted_epoch(&mut self, name: &str) {
        let lists = [Some(&mut self.list), self.next.as_mut()].into_iter().flatten();
        for config in lists.flat_map(|list| &mut list.seats).filter(|config| config.name == name) {
            config.had = self.number - 1;
        }
    }
}

/// The [`Epoch::what`] of a new cluster.
pub(crate) const FORM: &str = "form";
/// The prefix of [`Epoch::what`] for a change that was cancelled.
pub(crate) const CANCEL: &str = "cancel ";
