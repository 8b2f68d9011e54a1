//! The group separators of simulated clusters.

use super::plan::Plan;
use crate::base::hash::partitioner::Partitioner;

/// The plain clients' keys begin with `k`, so that separator puts all their scans within one group. `t` groups the keys
/// of the transactions and those of the deleter. The others end some keys early, and leave the rest ungrouped.
const SEPARATORS: [&str; 6] = ["k", "k", "k", "t", "-long-", " %"];

/// Returns the partitioner of a plan's seed. A third of the seeds have groups, independently of the other scenarios.
pub(super) fn partitioner(plan: &Plan) -> Partitioner {
    let drawn = fastrand::Rng::with_seed(plan.seed ^ 0x6772_6f75).usize(..3 * SEPARATORS.len());
    SEPARATORS.get(drawn).map_or(Partitioner::UNGROUPED, |separator| separator.parse().expect("a valid separator"))
}

/// Returns the query parameter that limits the watcher to the plain clients' keys, if those form one group.
pub(super) fn watched_prefix(partitioner: Partitioner) -> &'static str {
    partitioner.group_of(b"k").map_or("", |_| "&prefix=k")
}
