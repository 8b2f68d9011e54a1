//! Pure. The actions of the nemesis, and which of them a plan allows.

use crate::sim::plan::Plan;

/// An action of the nemesis. The names of the variants appear in the log of steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) enum FaultAction {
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
    Added(AddedFault),
}

/// A disturbance that occurs only if the variation of a seed adds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) enum AddedFault {
    LosePowerEverywhere,
    /// Restarts a node, which loses power while it recovers.
    LosePowerAtStart,
    /// Restarts a node, whose disk fails while it recovers.
    FailDiskAtStart,
    /// A disk is read-only, or out of space although it reports some.
    RefuseWrites,
    /// Kills a node, and damages a file of its hints.
    DamageHints,
    /// A manual compaction.
    Compact,
}

impl AddedFault {
    /// Returns the faults for which the checks of this plan allow.
    pub(in crate::sim) fn tolerated_by(plan: &Plan) -> impl Iterator<Item = AddedFault> {
        let faults = plan.faults;
        let has_bad_disks = faults.failing_disks || faults.full_disks;
        let all = [
            (AddedFault::LosePowerEverywhere, faults.crashes && plan.victim.is_none()),
            (AddedFault::LosePowerAtStart, faults.crashes),
            (AddedFault::FailDiskAtStart, has_bad_disks),
            (AddedFault::RefuseWrites, has_bad_disks),
            (AddedFault::DamageHints, faults.kills && plan.victim.is_none()),
            (AddedFault::Compact, !faults.are_none()),
        ];
        all.into_iter().filter_map(|(fault, is_tolerated)| is_tolerated.then_some(fault))
    }
}

impl FaultAction {
    /// False for the actions that end faults, and for those around which a whole plan is built.
    pub(in crate::sim) fn is_optional(self) -> bool {
        use FaultAction::{EndRot, Flip, HealNet, LoseDisk, MakeRoom, Quiet, StayAway};
        !matches!(self, HealNet | MakeRoom | EndRot | Quiet | LoseDisk | Flip | StayAway)
    }
}

/// Returns the actions that the plan allows. The more frequent ones are repeated.
pub(in crate::sim) fn allowed(plan: &Plan) -> Vec<FaultAction> {
    let faults = plan.faults;
    let kinds: [(bool, &[FaultAction]); 13] = [
        (
            faults.cuts,
            &[
                FaultAction::CutOneWay,
                FaultAction::CutBothWays,
                FaultAction::CutOff,
                FaultAction::HealNet,
                FaultAction::HealNet,
            ],
        ),
        (faults.resets, &[FaultAction::Sever]),
        (faults.kills, &[FaultAction::Kill]),
        (faults.crashes, &[FaultAction::LosePower, FaultAction::LosePowerSoon]),
        (faults.stops, &[FaultAction::Stop]),
        (faults.pauses, &[FaultAction::Pause]),
        (faults.skews, &[FaultAction::SetClock]),
        (faults.full_disks, &[FaultAction::FillDisk, FaultAction::MakeRoom]),
        (faults.failing_disks, &[FaultAction::FailDisk]),
        (faults.rot, &[FaultAction::Rot, FaultAction::Rot, FaultAction::EndRot]),
        (faults.new_disk && plan.changes.is_some(), &[FaultAction::LoseDisk; 3]),
        (faults.flip, &[FaultAction::Flip; 3]),
        (plan.short_grace().is_some(), &[FaultAction::StayAway, FaultAction::Quiet]),
    ];
    let actions = kinds.iter().filter(|kind| kind.0);
    actions.flat_map(|kind| kind.1.iter().copied()).collect()
}
