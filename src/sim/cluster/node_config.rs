//! The names of the simulated nodes, and the cluster settings that they are started with. An initial member always gets
//! the initial member list, whatever has been decided since.

use std::time::Duration;

use super::{PORT, SimCluster, address};
use crate::cluster::epoch::{Configuration, Epoch};
use crate::cluster::quorum::ChosenQuorums;
use crate::cluster::ring::{Member, Topology};
use crate::data_dir::backup::label::Replication;
use crate::node::api::prefix_rules::PrefixRules;
use crate::node::peer::config::{AntiEntropyConfig, ClusterSettings, ReconfigOptions};
use crate::rt::resolve::AddressCache;
use crate::sim::zones::{ZONES, configured_zone, draw_replicas};
use crate::wire::proof::Secret;
use crate::wire::secrets::Secrets;

/// Returns the secrets with these numbers. Every node begins with number 0.
pub(super) fn numbered_secrets(numbers: &[u32]) -> Secrets {
    let secret = |number| Secret::new(format!("known to all members {number}").as_bytes()).expect("long enough");
    Secrets::new(numbers.iter().map(secret).collect()).expect("there is a number")
}

impl SimCluster {
    /// Returns the member name of a node. All names have the same length, so that they sort like the numbers.
    pub(in crate::sim) fn name(&self, node: u16) -> String {
        let digits = self.plan.nodes.to_string().len();
        format!("node{node:0digits$}:{PORT}")
    }

    /// Returns the number and the member name of each node.
    pub(in crate::sim) fn names(&self) -> impl Iterator<Item = (u16, String)> {
        self.node_ids().map(|node| (node, self.name(node)))
    }

    /// True if the node is started with `-join`, instead of with the initial member list.
    pub(in crate::sim) fn is_joining(&self, node: u16) -> bool {
        self.node(node).is_joining
    }

    /// Kills a node, which comes back with an empty disk and waits to be added.
    pub(in crate::sim) fn restart_as_joining(&mut self, node: u16) {
        self.step(&format!("node {node} is emptied to be added"));
        self.wipe(node);
        if self.plan.faults.are_none() {
            let mut emptied_at = self.recorder.emptied_at.borrow_mut();
            emptied_at.insert(node, self.world.now());
        }
        self.node_mut(node).is_joining = true;
    }

    /// Restarts the only member of a cluster with `-join`, without which it may not grow.
    pub(in crate::sim) fn let_grow(&mut self, node: u16) {
        self.node_mut(node).is_joining = true;
        self.restart_at_once(node, false);
    }

    /// Isolates a node, so that the operator declares its disk lost although the node is still running.
    pub(in crate::sim) fn isolate_as_lost(&mut self, node: u16) {
        self.declared_lost = Some((node, self.uuid(node)));
        for other in self.node_ids().filter(|other| *other != node) {
            self.world.partition(node, other);
            self.world.partition(other, node);
        }
    }

    pub(in crate::sim) fn topology(&self, nodes: &[u16]) -> Topology {
        let member = |node: &u16| Member {
            name: self.name(*node),
            zone: if self.plan.zones { ZONES[configured_zone(*node)].to_owned() } else { String::new() },
        };
        let members: Vec<Member> = nodes.iter().map(member).collect();
        // Half of the clusters with zones begin with chosen replicas in each.
        let mut rng = fastrand::Rng::with_seed(self.plan.seed ^ 0x7265_706c);
        let zones = members.iter().map(|member| member.zone.as_str()).collect();
        let replicas = draw_replicas(&mut rng, self.plan.replication_factor, zones).filter(|_| rng.bool());
        Topology::new(members, usize::from(self.plan.replication_factor), self.plan.virtual_nodes)
            .and_then(|topology| topology.with_zone_replicas(replicas))
            .expect("plans are possible")
    }

    /// Replaces the secrets of a node, whether or not it runs.
    pub(in crate::sim) fn set_secrets(&self, node: u16, numbers: &[u32]) {
        self.step(&format!("node {node} has the secrets {numbers:?}"));
        self.node(node).secrets.set(numbered_secrets(numbers));
    }

    /// Replaces the rules of a node in a seed with history, whether or not it runs.
    pub(in crate::sim) fn set_rules(&self, node: u16, rules: PrefixRules) {
        self.node(node).rules.as_ref().expect("the seed has history").set(rules);
    }

    /// Gives a node the rules of the seed again.
    pub(super) fn correct_rules(&self, node: u16) {
        if let Some(retention) = self.variation().history {
            self.set_rules(node, retention.rules());
        }
    }

    /// True for an initial member that still has its first disk.
    pub(in crate::sim) fn is_unchanged_founder(&self, node: u16) -> bool {
        node <= self.plan.initial_members() && self.node(node).disks_lost == 0
    }

    /// Returns what the first members are started with.
    fn initial_settings(&self) -> (Topology, Replication) {
        self.settings.clone().unwrap_or_else(|| {
            let plan = &self.plan;
            let members: Vec<u16> = (1..=plan.initial_members()).collect();
            (
                self.topology(&members),
                Replication { n: plan.replication_factor, w: plan.write_quorum, r: plan.read_quorum },
            )
        })
    }

    pub(in crate::sim) fn first_epoch(&self) -> Epoch {
        let node = |name: &str| self.node_ids().find(|node| self.name(*node) == name).map(|node| self.uuid(node));
        let (topology, replication) = self.initial_settings();
        Epoch::of(0, Configuration::of(&topology, replication.n, node))
    }

    /// Only a third of the seeds have full anti-entropy passes, which would hide the mistakes of routine ones.
    pub(super) fn repair_full_interval(&self) -> Option<Duration> {
        self.plan.seed.is_multiple_of(3).then_some(Duration::from_secs(10))
    }

    pub(super) fn cluster_config(&self, node: u16) -> ClusterSettings {
        let plan = &self.plan;
        let is_joining = self.is_joining(node);
        let (initial, replication) = self.initial_settings();
        let topology = if is_joining { self.topology(&[node]) } else { initial };
        let listed = self.names().filter(|(_, name)| topology.find(name).is_some());
        let addresses: AddressCache = listed.map(|(node, _)| vec![address(node)]).collect();
        for other in self.node_ids() {
            addresses.set(addresses.enter(&self.name(other)), vec![address(other)]);
        }
        // A short `GC_GRACE` needs anti-entropy passes that complete between two faults, although these plans have more
        // keys.
        let page_rows = plan.short_grace().map_or(3, |_| 16);
        ClusterSettings {
            me: topology.find(&self.name(node)).expect("it is in its own list"),
            topology,
            addresses,
            chosen_quorums: ChosenQuorums { write: Some(replication.w), read: Some(replication.r) },
            timeout: plan.timeout,
            anti_entropy: AntiEntropyConfig {
                every: plan.repair_every,
                age_min: Duration::from_secs(1),
                rows: page_rows,
                versions_max: page_rows + 1,
            },
            gc_grace: plan.store_options().gc_grace,
            secrets: plan.secret.then(|| self.node(node).secrets.clone()),
            is_move_rate_given: false,
            reconfig: ReconfigOptions {
                replication_factor: replication.n,
                waits: is_joining,
                move_rate: plan.changes.map_or(1, |changes| changes.move_rate),
                ..ReconfigOptions::default()
            },
        }
    }
}
