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

use std::time::Duration;

use super::book::Book;
use super::client;
use super::plan::Plan;
use super::town::Town;
use crate::base::time::Instant;

/// Draws faults and injects them.
pub(super) struct Nemesis {
    rng: fastrand::Rng,
    allowed: Vec<Act>,
    clients: u16,
    /// The only node that may terminate or have disk faults, or `None` if any node may.
    victim: Option<u16>,
    has_operator: bool,
    pause_ms: u64,
    next_at: Instant,
}

/// An action of the nemesis. The names of the variants appear in the log of steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Act {
    CutOneWay,
    CutBothWays,
    /// Isolates one node from all others.
    CutOff,
    HealNet,
    /// Resets the connections between two hosts.
    Sever,
    Kill,
    LosePower,
    /// A power loss in the middle of one of the next disk operations.
    LosePowerSoon,
    Stop,
    Pause,
    SetClock,
    FillDisk,
    /// Removes the capacity limits of all disks.
    MakeRoom,
    FailDisk,
    /// Makes reads of tables return flipped bits.
    Rot,
    EndRot,
    LoseDisk,
    /// Permanently flips one bit on a disk.
    Flip,
    /// Keeps a node down for longer than `GC_GRACE`.
    StayAway,
    /// Heals the network and frees disk space, and injects no fault for some seconds.
    Quiet,
}

fn allowed(plan: &Plan) -> Vec<Act> {
    let faults = plan.faults;
    let kinds: [(bool, &[Act]); 13] = [
        (
            faults.cuts,
            &[
                Act::CutOneWay,
                Act::CutBothWays,
                Act::CutOff,
                Act::HealNet,
                Act::HealNet,
            ],
        ),
        (faults.resets, &[Act::Sever]),
        (faults.kills, &[Act::Kill]),
        (faults.crashes, &[Act::LosePower, Act::LosePowerSoon]),
        (faults.stops, &[Act::Stop]),
        (faults.pauses, &[Act::Pause]),
        (faults.skews, &[Act::SetClock]),
        (faults.full_disks, &[Act::FillDisk, Act::MakeRoom]),
        (faults.failing_disks, &[Act::FailDisk]),
        (faults.rot, &[Act::Rot, Act::Rot, Act::EndRot]),
        (faults.new_disk, &[Act::LoseDisk; 3]),
        (faults.flip, &[Act::Flip; 3]),
        (plan.short_grace().is_some(), &[Act::StayAway, Act::Quiet]),
    ];
    let acts = kinds.iter().filter(|kind| kind.0);
    acts.flat_map(|kind| kind.1.iter().copied()).collect()
}

impl Nemesis {
    pub(super) fn new(plan: &Plan) -> Nemesis {
        Nemesis {
            rng: fastrand::Rng::with_seed(plan.seed ^ 0x6e65_6d65),
            allowed: allowed(plan),
            clients: plan.clients,
            victim: plan.victim,
            pause_ms: plan.fault_ms,
            has_operator: plan.changes.is_some(),
            next_at: Instant::default(),
        }
    }

    /// Injects the next fault, if it is due.
    pub(super) fn act(&mut self, town: &mut Town, book: &Book) {
        let now = town.world.now();
        if self.allowed.is_empty() || now < self.next_at {
            return;
        }
        let pause_ms = self.rng.u64(1..=2 * self.pause_ms);
        self.next_at = now + Duration::from_millis(pause_ms);
        let act = self.allowed[self.rng.usize(..self.allowed.len())];
        let node = self.rng.u16(town.names());
        match act {
            Act::CutOneWay | Act::CutBothWays | Act::CutOff | Act::Sever => {
                self.cut(act, node, town, book);
            }
            Act::HealNet => {
                town.step("the net is healed");
                town.world.heal();
            }
            Act::MakeRoom => {
                town.step("disks have room");
                town.make_room();
            }
            Act::EndRot => {
                town.step("tables are read as they are");
                town.end_rot();
            }
            Act::Quiet => {
                town.step("a quiet time begins");
                town.world.heal();
                town.make_room();
                self.next_at = now + Duration::from_millis(self.rng.u64(3_000..12_000));
            }
            Act::SetClock => {
                let far_ms = [40, 400, 10_000, 3_600_000][self.rng.usize(..4)];
                let skew_ms = self.rng.i64(-far_ms..=far_ms);
                town.step(&format!("the clock of node {node} is {skew_ms} ms off"));
                town.world.set_skew_ms(node, skew_ms);
                book.count(|sums| sums.skews += 1);
            }
            _ => {
                let node = self.victim.unwrap_or(node);
                // The remaining faults apply only to nodes that run and are not already stopping.
                if town.is_running(node) {
                    self.hurt(act, node, town, book);
                }
            }
        }
    }

    fn cut(&mut self, act: Act, node: u16, town: &Town, book: &Book) {
        let others: Vec<u16> = match act {
            Act::CutOff => town.names().filter(|other| *other != node).collect(),
            // Now and then the node is cut off from a client instead of from another node.
            _ if self.rng.u8(..8) == 0 => vec![client::machine(self.rng.u16(..self.clients))],
            _ => {
                let others: Vec<u16> = town.names().filter(|other| *other != node).collect();
                self.rng.choice(others).into_iter().collect()
            }
        };
        for other in others {
            let (from, to) = match self.rng.bool() {
                true => (node, other),
                false => (other, node),
            };
            if act == Act::Sever {
                let resets = town.world.sever(from, to);
                town.step(&format!("{act:?}: {resets} of {from} and {to}"));
                book.count(|sums| sums.resets += resets);
                continue;
            }
            town.world.partition(from, to);
            if act != Act::CutOneWay {
                town.world.partition(to, from);
            }
            town.step(&format!("{act:?}: {from} and {to}"));
            book.count(|sums| sums.cuts += 1);
        }
    }

    fn hurt(&mut self, act: Act, node: u16, town: &mut Town, book: &Book) {
        town.step(&format!("{act:?} node {node}"));
        match act {
            Act::Kill => {
                town.end(node, false);
                book.count(|sums| sums.kills += 1);
            }
            Act::LosePower => {
                town.end(node, true);
                book.count(|sums| sums.crashes += 1);
            }
            Act::LosePowerSoon => {
                let disk = town.disk(node);
                disk.crash_at(disk.ops() + self.rng.u64(..40));
            }
            Act::Stop => {
                town.stop(node);
                book.count(|sums| sums.stops += 1);
            }
            Act::Pause => {
                let most_ms = [50, 1_000, 8_000][self.rng.usize(..3)];
                town.pause(node, Duration::from_millis(self.rng.u64(1..=most_ms)));
                book.count(|sums| sums.pauses += 1);
            }
            Act::StayAway => {
                town.keep_away(node, Duration::from_millis(self.rng.u64(4_000..14_000)));
                book.count(|sums| sums.kills += 1);
            }
            Act::FillDisk => town.cramp_disk(node, self.rng.u64(..100_000)),
            Act::FailDisk => town.fail_disk(node, self.rng.u64(..30), self.rng.bool()),
            Act::Rot => town.rot_disk(node, [1, 4, 20][self.rng.usize(..3)]),
            Act::LoseDisk => {
                // Losing a second disk could lose rows that only these two nodes had.
                self.allowed.retain(|act| *act != Act::LoseDisk);
                match self.has_operator && self.rng.u8(..3) == 0 {
                    true => town.doom(node),
                    false => town.lose_disk(node),
                }
                book.count(|sums| sums.new_disks += 1);
            }
            Act::Flip => {
                // A second flipped bit could lose rows that only these two nodes had.
                if self.rng.bool() {
                    town.stop_and_flip(node);
                    self.allowed.retain(|act| *act != Act::Flip);
                } else if town.flip_bit(node, &mut self.rng) {
                    self.allowed.retain(|act| *act != Act::Flip);
                    book.count(|sums| sums.flips += 1);
                }
            }
            Act::CutOneWay
            | Act::CutBothWays
            | Act::CutOff
            | Act::HealNet
            | Act::Sever
            | Act::SetClock
            | Act::MakeRoom
            | Act::Quiet
            | Act::EndRot => {}
        }
    }
}
