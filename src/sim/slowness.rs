//! Lasting, unequal delays of links and disks, which change every few seconds beside the faults of the nemesis. They
//! make the nodes disagree about which replicas to ask and which one proposes.

use std::time::Duration;

use super::cluster::SimCluster;
use super::plan::Plan;
use crate::base::time::Instant;

/// Draws the delays of one simulated cluster, and applies them.
pub(super) struct Slowness {
    rng: fastrand::Rng,
    next_at: Instant,
}

impl Slowness {
    /// Returns the delays for a third of the clusters with faults. It uses a separate generator.
    pub(super) fn of(plan: &Plan) -> Option<Slowness> {
        let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x736c_6f77);
        let is_slow = plan.nodes > 1 && !plan.faults.are_none() && rng.u8(..3) == 0;
        is_slow.then_some(Slowness { rng, next_at: Instant::default() })
    }

    /// Replaces the delays with new ones, if that is due.
    pub(super) fn tick(&mut self, cluster: &SimCluster) {
        let now = cluster.world.now();
        if now < self.next_at {
            return;
        }
        self.next_at = now + Duration::from_millis(self.rng.u64(1_000..10_000));
        self.end(cluster);
        let node = self.rng.u16(cluster.node_ids());
        if self.rng.u8(..3) == 0 {
            let delay = Duration::from_millis(self.rng.u64(2..20));
            cluster.step(&format!("the disk of node {node} is {delay:?} slower"));
            return cluster.disk(node).slow_down(delay);
        }
        let far: Vec<u16> = cluster.node_ids().filter(|other| *other == node || self.rng.u8(..4) == 0).collect();
        cluster.step(&format!("the nodes {far:?} are far from the others"));
        for near in cluster.node_ids().filter(|other| !far.contains(other)) {
            for (from, to) in far.iter().flat_map(|far| [(near, *far), (*far, near)]) {
                let delay = Duration::from_millis(self.rng.u64(2..40));
                cluster.world.delay_link(from, to, delay);
            }
        }
    }

    /// Removes all delays.
    pub(super) fn end(&self, cluster: &SimCluster) {
        for from in cluster.node_ids() {
            cluster.disk(from).slow_down(Duration::ZERO);
            for to in cluster.node_ids() {
                cluster.world.delay_link(from, to, Duration::ZERO);
            }
        }
    }
}
