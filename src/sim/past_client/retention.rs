//! Pure. The history that the nodes of a seed keep.

use std::time::Duration;

use super::KEY_PREFIX;
use crate::base::history::windows::Windows;
use crate::base::limits::HISTORY_WINDOWS;
use crate::node::api::prefix_rules::PrefixRules;
use crate::sim::plan::Plan;

/// A window that outlasts every run.
pub(super) const LONG: Duration = Duration::from_secs(24 * 3600);
pub(super) const SHORT: Duration = *HISTORY_WINDOWS.start();

#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct Retention {
    /// The window of the keys whose past is read.
    pub(super) window: Duration,
    /// The window of the keys of all other workloads.
    pub(super) others: Duration,
    /// True if members lose these windows for a while. They then refuse reads, so only seeds with faults have slips.
    pub(super) has_slips: bool,
}

impl Retention {
    /// Returns the history for a third of the seeds. It uses a separate generator.
    pub(in crate::sim) fn draw(plan: &Plan) -> Option<Retention> {
        let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x7061_7374);
        let may_lose_tombstones = plan.faults.flip && plan.short_grace().is_some();
        let window = [SHORT, LONG][rng.usize(..2)];
        let others = [Duration::ZERO, SHORT, LONG][rng.usize(..3)];
        let has_history = rng.u8(..3) == 0 && !may_lose_tombstones;
        let has_slips = rng.u8(..3) == 0 && !plan.faults.are_none();
        has_history.then_some(Retention { window, others, has_slips })
    }

    /// True if the history of all workloads outlasts the run.
    pub(in crate::sim) fn keeps_all(self) -> bool {
        self.others == LONG
    }

    pub(in crate::sim) fn rules(self) -> PrefixRules {
        let windows = Windows::new(self.others, &[(KEY_PREFIX.to_owned(), self.window)].into());
        PrefixRules::new(&[].into()).with_history(windows)
    }
}
