//! The cluster settings that every core has. They never change after the start, except for addresses and secrets.
//!
//! The topology names the nodes that this one asks at its start, and gives the first ones their indexes (`NodeId`). The
//! addresses are local to this node, and only say how it reaches the others.
//!
//! A node without a cluster has no such settings, and its requests take the path without replication.

use std::time::Duration;

use crate::base::limits::{ANTI_ENTROPY_AGE_MIN, ANTI_ENTROPY_PAGE_ROWS, ANTI_ENTROPY_VERSIONS_MAX};
use crate::base::member::NodeId;
use crate::cluster::epoch::{Configuration, Epoch};
use crate::cluster::quorum::ChosenQuorums;
use crate::cluster::ring::Topology;
use crate::rt::reload::Latest;
use crate::rt::resolve::AddressCache;
use crate::wire::secrets::Secrets;

/// The cluster settings of a process. Each core gets its own clone.
#[derive(Clone, Debug)]
pub(crate) struct ClusterSettings {
    /// The members, the replication factor N and the number of virtual nodes, as given in the settings. They matter
    /// only for the first epoch.
    pub topology: Topology,
    /// This node's index in the topology.
    pub me: NodeId,
    /// The addresses at which each member is reached, indexed by [`NodeId`]. The first address that answers is used.
    /// The resolver thread updates them.
    pub addresses: AddressCache,
    /// W and R: how many replicas must store a write, and answer a read. Each is from 1 to N.
    pub chosen_quorums: ChosenQuorums,
    /// `NETWORK_TIMEOUT`: how long a request may take before its outcome is reported as unknown.
    pub timeout: Duration,
    /// The secrets of which peers must prove one. Those of `CLUSTER_SECRET_FILE` can be reloaded.
    pub secrets: Option<Latest<Secrets>>,
    /// The settings of anti-entropy.
    pub anti_entropy: AntiEntropyConfig,
    /// `GC_GRACE`: the minimum age at which a tombstone is purged.
    pub gc_grace: Duration,
    /// The settings for membership changes.
    pub reconfig: ReconfigOptions,
    /// True if `MOVE_RATE` was given, even with its default value.
    pub is_move_rate_given: bool,
}

impl ClusterSettings {
    /// Returns the limit on the bytes per second that joining members pull from this node. By default there is none.
    pub(crate) fn pull_rate(&self) -> Option<u64> {
        let rate = self.reconfig.move_rate;
        (self.is_move_rate_given || rate != ReconfigOptions::default().move_rate).then_some(rate)
    }
}

/// The settings that control this node's part in membership changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReconfigOptions {
    /// The replication factor as it was configured, to which W and R refer. It matters if there are fewer members than
    /// that.
    pub replication_factor: u16,
    /// True if this node is not in any member list yet and waits to be added (`-join`). The topology then contains only
    /// this node.
    pub waits: bool,
    /// The members that this node asks to add it to the cluster.
    pub asks: Vec<String>,
    /// True if `-peers` names any node.
    pub has_peers: bool,
    /// True if this start may give up members that are missing (`-reform`).
    pub reforms: bool,
    /// `MOVE_RATE`: the maximum number of bytes per second that this node streams during a membership change.
    pub move_rate: u64,
}

impl Default for ReconfigOptions {
    fn default() -> ReconfigOptions {
        ReconfigOptions {
            replication_factor: 0,
            waits: false,
            asks: Vec::new(),
            has_peers: false,
            reforms: false,
            move_rate: 64 << 20,
        }
    }
}

/// The settings of anti-entropy, the background comparison of replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AntiEntropyConfig {
    /// `REPAIR_INTERVAL`: the pause between two passes, or `None` if anti-entropy is disabled.
    pub every: Option<Duration>,
    /// Rows younger than this are not compared.
    pub age_min: Duration,
    /// The maximum number of local rows in one compared page.
    pub rows: usize,
    /// The maximum number of key versions in one response.
    pub versions_max: usize,
}

impl Default for AntiEntropyConfig {
    fn default() -> AntiEntropyConfig {
        AntiEntropyConfig {
            every: None,
            age_min: ANTI_ENTROPY_AGE_MIN,
            rows: ANTI_ENTROPY_PAGE_ROWS,
            versions_max: ANTI_ENTROPY_VERSIONS_MAX,
        }
    }
}

impl ClusterSettings {
    /// Returns the time after which a request is hedged at the latest, so that another replica can still answer it.
    pub(crate) fn hedge_delay_max(&self) -> Duration {
        self.timeout / 2
    }

    /// Returns W and R for keys with the given number of replicas.
    pub(crate) fn quorums(&self, replication_factor: u16) -> (u16, u16) {
        self.chosen_quorums.resolve(self.configured_replication_factor(), replication_factor)
    }

    /// Returns the configured replication factor, which may exceed the number of members.
    pub(crate) fn configured_replication_factor(&self) -> u16 {
        self.reconfig.replication_factor.max(self.topology.replication_factor() as u16)
    }

    /// Returns what stands in for the epoch of a node that has none. Its id lets such nodes link if their settings are
    /// equal, and differs from that of a cluster of an earlier release with these settings.
    pub(crate) fn provisional_epoch(&self) -> Epoch {
        let list = Configuration::of(&self.topology, self.configured_replication_factor(), |_| None);
        Epoch::of(!self.topology.digest(), list)
    }

    /// True if these settings would make an empty directory serve by itself, as a new store.
    pub(crate) fn lists_only_itself(&self) -> bool {
        self.topology.members().len() == 1 && !self.reconfig.waits
    }

    /// Returns the ring name of this node.
    pub(crate) fn own_name(&self) -> &str {
        &self.topology.members()[self.me.index()].name
    }
}
