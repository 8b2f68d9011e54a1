//! Pure. Selects the workloads and scenarios that a seed adds to its plan. Each has a random generator of its own.

use std::time::Duration;

use crate::sim::plan::Plan;

/// The additions to a plan. The default has none.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::sim) struct Scenarios {
    pub transaction_clients: u16,
    pub has_crowd: bool,
    /// True if further clients repeat their writes to the keys of the transactions, and to those of the past.
    pub has_repeaters: bool,
    pub has_prefix_client: bool,
    pub has_retries: bool,
    pub has_mistakes: bool,
    pub rotates_secret: bool,
    /// True if a backup is made amid the faults, and restored at the end.
    pub has_backup: bool,
}

/// Returns the number of transaction clients for a seed. Half of the seeds have any.
fn transaction_clients(seed: u64) -> u16 {
    [0, 0, 3, 5][fastrand::Rng::with_seed(seed ^ 0x7478_6e73).usize(..4)]
}

/// Without faults, every transaction must succeed. Beside five clients or constant changes, a crowd can take the disks
/// past the capacity at which that is possible.
fn has_crowd(plan: &Plan) -> bool {
    let clients = transaction_clients(plan.seed);
    clients > 0 && (!plan.faults.are_none() || clients < 5 && plan.changes.is_none())
}

fn is_drawn(plan: &Plan, stream: u64, one_in: u8) -> bool {
    fastrand::Rng::with_seed(plan.seed ^ stream).u8(..one_in) == 0
}

impl Scenarios {
    pub(in crate::sim) fn draw(plan: &Plan) -> Scenarios {
        let faults = plan.faults;
        if faults.flip && plan.short_grace().is_some() {
            return Scenarios::default();
        }
        // A member on a new disk may not know yet that it is empty.
        let may_back_up = !faults.are_none() && !faults.new_disk;
        let may_repeat = !faults.are_none() && plan.clocks().is_some() && !plan.mixes_releases();
        Scenarios {
            transaction_clients: transaction_clients(plan.seed),
            has_crowd: has_crowd(plan),
            has_repeaters: may_repeat && transaction_clients(plan.seed) > 0 && is_drawn(plan, 0x6f6e_6365, 2),
            has_prefix_client: is_drawn(plan, 0x6c69_7374, 6),
            has_retries: !faults.are_none() && is_drawn(plan, 0x6964_656d, 5),
            has_mistakes: !faults.are_none() && is_drawn(plan, 0x7772_6f6e, 8),
            rotates_secret: plan.secret && plan.nodes > 1 && is_drawn(plan, 0x7365_6372, 3),
            has_backup: may_back_up && is_drawn(plan, 0x7265_7374, 5),
        }
    }
}

/// Adds wrong clocks to a third of the plans with a short `GC_GRACE`, and a short `GC_GRACE` to a third of those with a
/// flipped bit and anti-entropy.
pub(in crate::sim) fn with_faulty_purging(mut plan: Plan) -> Plan {
    if !is_drawn(&plan, 0x6772_6163, 3) {
        return plan;
    }
    if let Some(grace) = plan.short_grace() {
        plan.options.gc_grace = grace;
        plan.faults.skews = true;
    } else if plan.faults.flip && plan.repair_every.is_some() && !plan.has_shortage() {
        plan.options.gc_grace = Duration::from_secs(1);
        // The bit may destroy the last copy of a tombstone. Only the deleter allows for that, so nobody else deletes.
        plan.op_mix.delete = 0;
        plan.contenders = 0;
    }
    plan
}
