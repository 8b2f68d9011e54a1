//! Scenario: some members announce the protocol version of an earlier release, and are upgraded one by one amid faults.
//!
//! All nodes run this program. The network lowers the version in both directions of an old member's handshakes, so that
//! member also sends only old messages, and refuses the requests that its release lacks.

use std::time::Duration;

use crate::base::time::Instant;
use crate::rt::sim::net::Rewrite;
use crate::sim::cluster::SimCluster;
use crate::sim::plan::Plan;
use crate::sim::recorder::Recorder;
use crate::wire::hello::{PROTOCOL_VERSION_CURRENT, PROTOCOL_VERSION_FIELD, PROTOCOL_VERSION_TRANSACTIONS};

pub(in crate::sim) struct Upgrade {
    rng: fastrand::Rng,
    /// The nodes that are still old. The last is upgraded next.
    old: Vec<u16>,
    /// When the next node is stopped, or `None` until its pause is drawn.
    next_at: Option<Instant>,
    pause_ms_max: u64,
    /// True if the old nodes lack transactions and are always members, and no member forgets their version.
    excludes_transactions: bool,
}

impl Upgrade {
    /// Makes some nodes announce `version`. The cluster must not have run yet.
    pub(in crate::sim) fn new(cluster: &SimCluster, plan: &Plan, version: u16) -> Upgrade {
        let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x7570_6772);
        let mut old: Vec<u16> = cluster.node_ids().collect();
        rng.shuffle(&mut old);
        old.truncate(rng.usize(1..=old.len()));
        cluster.step(&format!("the nodes {old:?} have protocol version {version}"));
        let field = |version| format!("{PROTOCOL_VERSION_FIELD}: {version}\r\n").into_bytes();
        for node in &old {
            let (from, to) = (field(PROTOCOL_VERSION_CURRENT), field(version));
            cluster.world.set_rewrite(*node, Some(Rewrite { from, to }));
        }
        // Clients also pause after each failure.
        let workload_ms = plan.bursts as u64 * (plan.think_ms_max / 2 + 100);
        Upgrade {
            rng,
            next_at: None,
            pause_ms_max: workload_ms / old.len() as u64,
            old,
            excludes_transactions: version < PROTOCOL_VERSION_TRANSACTIONS
                && plan.changes.is_none()
                && !plan.faults.new_disk,
        }
    }

    /// Stops the next old node when it is due, and upgrades it once it is down.
    pub(in crate::sim) fn tick(&mut self, cluster: &mut SimCluster, recorder: &Recorder) {
        let now = cluster.world.now();
        let draw = || now + Duration::from_millis(self.rng.u64(..=self.pause_ms_max));
        let is_due = *self.next_at.get_or_insert_with(draw) <= now;
        match self.old.last().filter(|_| is_due) {
            Some(&node) if !cluster.world.is_up(node) => self.upgrade(node, cluster, recorder),
            Some(&node) if cluster.is_running(node) => cluster.stop(node),
            _ => {}
        }
    }

    /// Kills and upgrades the remaining old nodes, so that the audit can require all features.
    pub(in crate::sim) fn finish(&mut self, cluster: &mut SimCluster, recorder: &Recorder) {
        while let Some(&node) = self.old.last() {
            cluster.terminate(node, false);
            self.upgrade(node, cluster, recorder);
        }
    }

    fn upgrade(&mut self, node: u16, cluster: &SimCluster, recorder: &Recorder) {
        if self.excludes_transactions && recorder.counts().committed > 0 {
            recorder.report_violation(format!("a transaction has committed before node {node} was upgraded"));
        }
        cluster.step(&format!("node {node} is upgraded"));
        cluster.world.set_rewrite(node, None);
        recorder.count(|counts| counts.upgrades += 1);
        self.old.retain(|old| *old != node);
        self.next_at = None;
    }
}
