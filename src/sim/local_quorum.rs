//! The clients that use `local_quorum` in one zone, and the cuts between the zones. All their choices come from
//! separate generators, so the other draws are not affected.

use std::rc::Rc;
use std::time::Duration;

use super::client::{Client, client_host};
use super::cluster::SimCluster;
use super::plan::Plan;
use super::recorder::Recorder;
use super::zones::{CLIENTS, configured_zone};
use crate::base::time::Instant;

/// True if the plan has clients that use `local_quorum`. A zone may have a single replica, so no disk may lose data.
fn has_local_clients(plan: &Plan) -> bool {
    plan.zones && plan.nodes > 1 && !plan.faults.new_disk && !plan.faults.flip
}

fn has_zone_cuts(plan: &Plan) -> bool {
    has_local_clients(plan) && plan.faults.cuts
}

/// Starts the clients that use `local_quorum`, if the plan has any.
pub(super) fn start_clients(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    if !has_local_clients(plan) {
        return;
    }
    recorder.zones.borrow_mut().follow(cluster.names(), &cluster.first_epoch());
    for id in CLIENTS {
        let rt = cluster.world.boot(client_host(id), 1).remove(0);
        rt.spawn(Client::new(&rt, id, plan, recorder).work_in_zone(configured_zone(id)));
        recorder.busy.update(|busy| busy + 1);
    }
}

/// Cuts all links between the two zones from time to time, beside the faults of the nemesis.
pub(super) struct ZoneCuts {
    rng: fastrand::Rng,
    /// When the next cut begins or ends, or `None` if the plan has no cuts.
    next_at: Option<Instant>,
    is_cut: bool,
}

impl ZoneCuts {
    /// Only a cluster with zones and network partitions gets any cuts.
    pub(super) fn new(plan: &Plan) -> ZoneCuts {
        ZoneCuts {
            rng: fastrand::Rng::with_seed(plan.seed ^ 0x7a6f_6e65),
            next_at: has_zone_cuts(plan).then(Instant::default),
            is_cut: false,
        }
    }

    /// Begins or ends a cut, if that is due.
    pub(super) fn tick(&mut self, cluster: &SimCluster, recorder: &Recorder) {
        let now = cluster.world.now();
        if self.next_at.is_none_or(|at| now < at) {
            return;
        }
        let pause_ms_max = [300, 6_000][self.rng.usize(..2)];
        self.next_at = Some(now + Duration::from_millis(self.rng.u64(1..pause_ms_max)));
        self.is_cut = !self.is_cut;
        if !self.is_cut {
            cluster.step("the net is healed");
            return cluster.world.heal();
        }
        cluster.step("the zones are cut off from each other");
        let zones = recorder.zones.borrow();
        let zone = |node| zones.membership(node).map_or(configured_zone(node), |membership| membership.0);
        for from in cluster.node_ids() {
            for to in cluster.node_ids().filter(|to| zone(*to) != zone(from)) {
                cluster.world.partition(from, to);
            }
        }
        recorder.count(|counts| counts.cuts += 1);
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::NODES_MAX;
    use super::super::{run_plan, run_recorded};
    use super::*;
    use crate::base::bugs;
    use crate::base::bugs::Bug;
    use crate::base::hash::partitioner::Partitioner;

    /// Runs a plan, and returns true if an initial member has ended in another zone.
    fn moves_a_member(plan: &Plan) -> bool {
        let recorder = Rc::default();
        run_recorded(plan, Default::default(), Partitioner::UNGROUPED, Default::default(), &recorder)
            .unwrap_or_else(|violation| panic!("{}", violation.0));
        let zones = recorder.zones.borrow();
        (1..=plan.nodes).any(|node| {
            let membership = zones.membership(node);
            membership.is_some_and(|(zone, since)| since == 0 && zone != configured_zone(node))
        })
    }

    #[test]
    #[ignore = "long run"]
    fn the_operator_moves_a_member_to_the_other_zone() {
        let plans = (0..2_000).map(|seed| Plan::draw(seed, NODES_MAX));
        let mut plans = plans.filter(|plan| plan.moves_between_zones() && has_local_clients(plan));
        assert!(plans.any(|plan| moves_a_member(&plan)));
    }

    #[test]
    #[ignore = "long run"]
    fn a_local_quorum_of_one_replica_is_caught() {
        let plans = (0..2_000).map(|seed| Plan::draw(seed, NODES_MAX));
        let mut plans = plans.filter(|plan| has_zone_cuts(plan) && plan.replication_factor >= 3);
        bugs::inject(Some(Bug::OneLocalReplicaSuffices));
        let caught =
            plans.find(|plan| run_plan(plan).is_err_and(|violation| violation.0.contains("no order explains")));
        bugs::inject(None);
        let plan = caught.expect("some read misses a write of its zone");
        assert_eq!(run_plan(&plan).err(), None);
    }
}
