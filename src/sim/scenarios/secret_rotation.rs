//! Scenario: the cluster secret is changed again and again while the clients work. Without faults, no link may end.

use std::time::Duration;

use crate::base::limits::RELOAD_INTERVAL;
use crate::base::time::Instant;
use crate::sim::cluster::SimCluster;
use crate::sim::plan::Plan;

pub(in crate::sim) struct SecretRotation {
    rng: fastrand::Rng,
    /// The number of steps that all nodes have taken. A rotation has three: add, promote and remove.
    steps: u32,
    /// The nodes that have yet to take the current step.
    waiting: Vec<u16>,
    next_at: Instant,
}

impl SecretRotation {
    pub(in crate::sim) fn new(plan: &Plan) -> SecretRotation {
        let rng = fastrand::Rng::with_seed(plan.seed ^ 0x726f_7461);
        SecretRotation { rng, steps: 0, waiting: Vec::new(), next_at: Instant::default() }
    }

    /// True once all nodes have removed the first secret.
    pub(in crate::sim) fn has_rotated(&self) -> bool {
        self.steps >= 3
    }

    /// Changes the secrets of the next node, if that is due.
    pub(in crate::sim) fn tick(&mut self, cluster: &SimCluster) {
        let now = cluster.world.now();
        if now < self.next_at {
            return;
        }
        if self.waiting.is_empty() {
            self.waiting.extend(cluster.node_ids());
        }
        let node = self.waiting.swap_remove(self.rng.usize(..self.waiting.len()));
        let old = self.steps / 3;
        match self.steps % 3 {
            0 => cluster.set_secrets(node, &[old, old + 1]),
            1 => cluster.set_secrets(node, &[old + 1, old]),
            _ => cluster.set_secrets(node, &[old + 1]),
        }
        self.next_at = now + Duration::from_millis(self.rng.u64(..200));
        if self.waiting.is_empty() {
            self.steps += 1;
            // A real node needs at least this long to notice the next change.
            self.next_at = self.next_at + RELOAD_INTERVAL;
        }
    }
}
