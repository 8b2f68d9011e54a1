//! The released interface of the simulator, which knows nothing of transactions.

use crate::sim::plan::Plan;
use crate::sim::{Violation, report, run_plan};

macro_rules! released_report {
    ($($field:ident)*) => {
        /// The counts of what happened in a simulation. [`report::Report`] describes each of them.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Report {
            $(pub $field: u64,)*
        }

        impl Report {
            fn from_current(current: report::Report) -> Report {
                Report { $($field: current.$field,)* }
            }

            fn to_current(self) -> report::Report {
                report::Report { $($field: self.$field,)* ..Default::default() }
            }
        }
    };
}

released_report! {
    acked not_applied unknown decided unmet undecided gets scans unread healed cuts resets kills
    crashes stops pauses skews new_disks flips changes cancelled rolled full failures rotten trace
}

impl Report {
    /// Adds the counts of `other`. The trace hash is not changed.
    pub fn add(&mut self, other: &Report) {
        let mut sum = self.to_current();
        sum.add(&other.to_current());
        *self = Report::from_current(sum);
    }
}

/// Runs one plan without transactions, and checks the history of its clients.
pub fn run(plan: &Plan) -> Result<Report, Violation> {
    run_plan(plan).map(Report::from_current)
}
