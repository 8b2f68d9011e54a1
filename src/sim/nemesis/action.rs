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
}

impl FaultAction {
    /// False for the actions that end faults, and for those around which a whole plan is built.
    pub(in crate::sim) fn is_optional(self) -> bool {
        use FaultAction::{EndRot, Flip, HealNet, LoseDisk, MakeRoom, Quiet, StayAway};
        !matches!(
            self,
            HealNet | MakeRoom | EndRot | Quiet | LoseDisk | Flip | StayAway
        )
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
        (
            faults.crashes,
            &[FaultAction::LosePower, FaultAction::LosePowerSoon],
        ),
        (faults.stops, &[FaultAction::Stop]),
        (faults.pauses, &[FaultAction::Pause]),
        (faults.skews, &[FaultAction::SetClock]),
        (
            faults.full_disks,
            &[FaultAction::FillDisk, FaultAction::MakeRoom],
        ),
        (faults.failing_disks, &[FaultAction::FailDisk]),
        (
            faults.rot,
            &[FaultAction::Rot, FaultAction::Rot, FaultAction::EndRot],
        ),
        (faults.new_disk, &[FaultAction::LoseDisk; 3]),
        (faults.flip, &[FaultAction::Flip; 3]),
        (
            plan.short_grace().is_some(),
            &[FaultAction::StayAway, FaultAction::Quiet],
        ),
    ];
    let actions = kinds.iter().filter(|kind| kind.0);
    actions.flat_map(|kind| kind.1.iter().copied()).collect()
}
