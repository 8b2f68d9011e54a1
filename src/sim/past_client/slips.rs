//! An operator who removes or shortens the windows of members by mistake, and puts them back. No history may be lost.

use std::time::Duration;

use super::retention::{Retention, SHORT};
use crate::base::history::windows::Windows;
use crate::base::time::Instant;
use crate::node::api::prefix_rules::PrefixRules;
use crate::sim::cluster::SimCluster;
use crate::sim::plan::Plan;

pub(in crate::sim) struct Slips {
    rng: fastrand::Rng,
    retention: Retention,
    pause_ms_max: u64,
    next_at: Instant,
}

impl Slips {
    /// Returns `None` unless the seed has slips.
    pub(in crate::sim) fn of(cluster: &SimCluster, plan: &Plan) -> Option<Slips> {
        let retention = cluster.variation().history.filter(|retention| retention.has_slips)?;
        let rng = fastrand::Rng::with_seed(plan.seed ^ 0x736c_6970);
        Some(Slips { rng, retention, pause_ms_max: 2 * plan.fault_ms, next_at: Instant::default() })
    }

    /// Changes the rules of a node, if that is due. One that is down starts with them.
    pub(in crate::sim) fn tick(&mut self, cluster: &SimCluster) {
        let now = cluster.world.now();
        if now < self.next_at {
            return;
        }
        self.next_at = now + Duration::from_millis(self.rng.u64(1..=self.pause_ms_max));
        let node = self.rng.u16(cluster.node_ids());
        // A new directory may not have stored a window yet, and would then have none to keep.
        if !cluster.is_unchanged_founder(node) {
            return;
        }
        let empty = PrefixRules::new(&[].into());
        let (what, rules) = match self.rng.u8(..6) {
            0 | 1 => ("no window", empty),
            2 => ("the shortest window", empty.with_history(Windows::uniform(SHORT))),
            _ => ("its windows", self.retention.rules()),
        };
        cluster.step(&format!("node {node} has {what}"));
        cluster.set_rules(node, rules);
    }
}
