//! Faults at every disk operation of a store that writes blob files and collects their garbage.

use crate::rt::sim::disk::{Fault, Op};

use super::plan::Plan;
use super::{at_each_disk_op, run_seeds, scenario};
use crate::base::test_size::sized;

const STEPS: usize = 60;

/// A power loss during a read leaves the same files as one at the next operation.
fn changes_the_disk(op: Op) -> bool {
    op != Op::Read
}

#[test]
fn power_loss_at_every_disk_operation_with_blob_files() {
    let sum = run_seeds("power_loss_at_every_disk_operation_with_blob_files", 1, |seed| {
        let plan = Plan::with_large_values(seed);
        at_each_disk_op(&plan, STEPS, changes_the_disk, |op| scenario::crash_at(&plan, STEPS, op))
    });
    assert!(sum.crashes > sized(4, 100), "{sum:?}");
}

#[test]
#[ignore = "long run"]
fn an_error_at_every_disk_operation_with_blob_files() {
    let sum = run_seeds("an_error_at_every_disk_operation_with_blob_files", 1, |seed| {
        let plan = Plan::with_large_values(seed);
        let fault = [Fault::Io, Fault::Full][seed as usize % 2];
        at_each_disk_op(&plan, STEPS, |_| true, |op| scenario::fail_at(&plan, STEPS, op, fault, false))
    });
    assert!(sum.failures > sized(0, 10), "{sum:?}");
}

#[test]
#[ignore = "long run"]
fn a_blob_file_that_is_not_synced_is_caught() {
    let plan = Plan { lie: Some((Op::Sync, ".blob")), ..Plan::with_large_values(0) };
    let run = |op| scenario::crash_at(&plan, STEPS, op);
    assert!(at_each_disk_op(&plan, STEPS, changes_the_disk, run).is_err());
}
