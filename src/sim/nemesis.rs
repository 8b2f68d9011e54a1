//! The nemesis, which injects one fault after another, of the kinds that the plan allows.
//!
//! - Network: partitions in one or both directions, isolation of a node, and connection resets.
//! - Processes: kills, power losses (at once or during a disk operation), graceful stops, pauses and clock skew.
//! - Disks: full disks, I/O errors, corrupt reads of tables, and once in a run a lost disk or a flipped bit.
//! - Purging: downtime longer than `GC_GRACE`, and quiet periods in which tombstones can be purged.
//!
//! Other actions heal the network, free disk space and end the corrupt reads.
//!
//! The simulated cluster restarts nodes by itself. The nemesis preserves no quorum: all nodes may be down at once.

pub(super) mod action;
mod added;

use std::time::Duration;

use self::action::{AddedFault, FaultAction};
use super::client;
use super::cluster::SimCluster;
use super::plan::Plan;
use super::recorder::Recorder;
use crate::base::time::Instant;
use crate::rt::sim::disk::Fault;

/// Draws faults and injects them.
pub(super) struct Nemesis {
    rng: fastrand::Rng,
    allowed: Vec<FaultAction>,
    clients: u16,
    skew_ms_max: i64,
    /// The only node that may terminate or have disk faults, or `None` if any node may.
    victim: Option<u16>,
    pause_ms: u64,
    next_at: Instant,
}

impl Nemesis {
    pub(super) fn new(plan: &Plan, faults_off: &[FaultAction], added: &[AddedFault]) -> Nemesis {
        let mut allowed = action::allowed(plan);
        allowed.retain(|action| !faults_off.contains(action));
        allowed.extend(added.iter().copied().map(FaultAction::Added));
        Nemesis {
            rng: fastrand::Rng::with_seed(plan.seed ^ 0x6e65_6d65),
            allowed,
            clients: plan.clients,
            skew_ms_max: plan.skew_ms_max(),
            victim: plan.victim,
            pause_ms: plan.fault_ms,
            next_at: Instant::default(),
        }
    }

    /// Injects the next fault, if it is due.
    pub(super) fn tick(&mut self, cluster: &mut SimCluster, recorder: &Recorder) {
        let now = cluster.world.now();
        if recorder.suspends_faults.get() {
            cluster.world.heal();
            cluster.node_ids().for_each(|node| cluster.disk(node).heal());
            return;
        }
        if self.allowed.is_empty() || now < self.next_at {
            return;
        }
        let pause_ms = self.rng.u64(1..=2 * self.pause_ms);
        self.next_at = now + Duration::from_millis(pause_ms);
        let action = self.allowed[self.rng.usize(..self.allowed.len())];
        let node = self.rng.u16(cluster.node_ids());
        match action {
            FaultAction::CutOneWay | FaultAction::CutBothWays | FaultAction::CutOff | FaultAction::Sever => {
                self.cut(action, node, cluster, recorder);
            }
            FaultAction::HealNet => {
                cluster.step("the net is healed");
                cluster.world.heal();
            }
            FaultAction::MakeRoom => {
                cluster.step("disks have room");
                cluster.unlimit_disks();
            }
            FaultAction::EndRot => {
                cluster.step("tables are read as they are");
                cluster.end_rot();
            }
            FaultAction::Quiet => {
                cluster.step("a quiet time begins");
                cluster.world.heal();
                cluster.unlimit_disks();
                self.next_at = now + Duration::from_millis(self.rng.u64(3_000..12_000));
            }
            FaultAction::SetClock => {
                let skew_ms_max = [40, 400, 10_000, 3_600_000][self.rng.usize(..4)].min(self.skew_ms_max);
                let skew_ms = self.rng.i64(-skew_ms_max..=skew_ms_max);
                cluster.step(&format!("the clock of node {node} is {skew_ms} ms off"));
                cluster.world.set_skew_ms(node, skew_ms);
                recorder.count(|counts| counts.skews += 1);
            }
            _ => {
                let node = self.victim.unwrap_or(node);
                // The remaining faults apply only to nodes that run and are not already stopping.
                if cluster.is_running(node) {
                    self.inject_node_fault(action, node, cluster, recorder);
                }
            }
        }
    }

    fn cut(&mut self, action: FaultAction, node: u16, cluster: &SimCluster, recorder: &Recorder) {
        let others: Vec<u16> = match action {
            FaultAction::CutOff => cluster.node_ids().filter(|other| *other != node).collect(),
            // Now and then the node is cut off from a client instead of from another node.
            _ if self.rng.u8(..8) == 0 => vec![client::client_host(self.rng.u16(..self.clients))],
            _ => {
                let others: Vec<u16> = cluster.node_ids().filter(|other| *other != node).collect();
                self.rng.choice(others).into_iter().collect()
            }
        };
        for other in others {
            let (from, to) = if self.rng.bool() { (node, other) } else { (other, node) };
            if action == FaultAction::Sever {
                let resets = cluster.world.sever(from, to);
                cluster.step(&format!("{action:?}: {resets} of {from} and {to}"));
                recorder.count(|counts| counts.resets += resets);
                continue;
            }
            cluster.world.partition(from, to);
            if action != FaultAction::CutOneWay {
                cluster.world.partition(to, from);
            }
            cluster.step(&format!("{action:?}: {from} and {to}"));
            recorder.count(|counts| counts.cuts += 1);
        }
    }

    fn inject_node_fault(&mut self, action: FaultAction, node: u16, cluster: &mut SimCluster, recorder: &Recorder) {
        cluster.step(&format!("{action:?} node {node}"));
        match action {
            FaultAction::Kill => {
                cluster.terminate(node, false);
                recorder.count(|counts| counts.kills += 1);
            }
            FaultAction::LosePower => {
                cluster.terminate(node, true);
                recorder.count(|counts| counts.crashes += 1);
            }
            FaultAction::LosePowerSoon => {
                let disk = cluster.disk(node);
                disk.crash_at(disk.ops() + self.rng.u64(..40));
            }
            FaultAction::Stop => {
                cluster.stop(node);
                recorder.count(|counts| counts.stops += 1);
            }
            FaultAction::Pause => {
                let pause_ms_max = [50, 1_000, 8_000][self.rng.usize(..3)];
                cluster.pause(node, Duration::from_millis(self.rng.u64(1..=pause_ms_max)));
                recorder.count(|counts| counts.pauses += 1);
            }
            FaultAction::StayAway => {
                cluster.keep_down(node, Duration::from_millis(self.rng.u64(4_000..14_000)));
                recorder.count(|counts| counts.kills += 1);
            }
            FaultAction::FillDisk => cluster.limit_disk(node, self.rng.u64(..100_000)),
            FaultAction::FailDisk => cluster.fail_disk(node, Fault::Io, self.rng.u64(..30), self.rng.bool()),
            FaultAction::Added(fault) => added::inject(fault, node, cluster, &mut self.rng),
            FaultAction::Rot => cluster.rot_disk(node, [1, 4, 20][self.rng.usize(..3)]),
            FaultAction::LoseDisk => {
                // Losing a second disk could lose rows that only these two nodes had.
                self.allowed.retain(|action| *action != FaultAction::LoseDisk);
                if self.rng.u8(..3) == 0 {
                    cluster.isolate_as_lost(node)
                } else {
                    cluster.wipe(node)
                }
                recorder.count(|counts| counts.new_disks += 1);
            }
            FaultAction::Flip => self.flip(node, cluster, recorder),
            FaultAction::CutOneWay
            | FaultAction::CutBothWays
            | FaultAction::CutOff
            | FaultAction::HealNet
            | FaultAction::Sever
            | FaultAction::SetClock
            | FaultAction::MakeRoom
            | FaultAction::Quiet
            | FaultAction::EndRot => {}
        }
    }

    fn flip(&mut self, node: u16, cluster: &mut SimCluster, recorder: &Recorder) {
        // A second flipped bit could lose rows that only these two nodes had.
        if self.rng.bool() {
            cluster.stop_and_flip(node);
            self.allowed.retain(|action| *action != FaultAction::Flip);
        } else if cluster.flip_bit(node, &mut self.rng) {
            self.allowed.retain(|action| *action != FaultAction::Flip);
            recorder.count(|counts| counts.flips += 1);
        }
    }
}
