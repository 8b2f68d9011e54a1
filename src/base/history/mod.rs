//! Pure. What replicas and coordinators share about the earlier rows of keys (docs/internals/history.md).

pub(crate) mod key_times;
pub(crate) mod read_time;
pub(crate) mod retention;
#[cfg(test)]
mod tests;
pub(crate) mod windows;

use self::key_times::KeyTimes;
use crate::base::bugs::{self, Bug};
use crate::base::limits::TRANSACTION_ATTEMPT_MAX;
use crate::base::record::Entry;
use crate::base::rows::Rows;
use crate::base::slices::Slices;
use crate::base::time::millis;
use crate::base::version::Version;

/// The time since which history is complete for keys that have none.
pub(crate) const NEVER: u64 = u64::MAX;

/// Selects the rows of a read of the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastView {
    pub at: Version,
    pub selection: Selection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selection {
    /// For each key, the row with the highest version among those that begin by the time.
    State,
    /// Like `State`, but it also finds a tombstone that had been purged by then, at the cost of reading all runs.
    LastChange,
    /// The highest row of this attempt under a record key, whenever it was written.
    Record { attempt: u32 },
}

/// A request for the displaced rows that a shard has of some slices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DisplacedRequest {
    pub shard: u16,
    pub slices: Slices,
    /// The position that the previous page has named, or nothing.
    pub after: Vec<u8>,
}

/// Displaced rows on their way to another replica, where they never become current.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DisplacedPage {
    pub rows: Rows,
    /// For each row, the last millisecond for which a read may need it.
    pub until_ms: Vec<u64>,
    pub end: PageEnd,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PageEnd {
    /// The next page continues after this position.
    Resume(Vec<u8>),
    /// This is the last page, and the sender's history is complete since these times.
    Since(KeyTimes),
}

impl DisplacedPage {
    /// Returns the page with only the rows of some keys.
    pub(crate) fn filtered(&self, is_wanted: impl Fn(&[u8]) -> bool) -> DisplacedPage {
        let mut page = DisplacedPage { rows: Rows::default(), until_ms: Vec::new(), end: self.end.clone() };
        for (row, until_ms) in self.rows.iter().zip(&self.until_ms).filter(|(row, _)| is_wanted(row.key)) {
            page.rows.push(row);
            page.until_ms.push(*until_ms);
        }
        page
    }
}

impl Entry<'_> {
    /// Returns the time at which the row begins, which is normally its visible version.
    pub(crate) fn begin(&self) -> Version {
        if !self.version.has_meta() {
            return self.version;
        }
        let (meta, _) = self.metadata();
        let first = meta.lineage.map_or(self.version, |lineage| lineage.first);
        if first.hlc == 0 {
            // The round has found no row. It must hide the proposals that it has preempted, but not what came before
            // a purged tombstone, which is older than this.
            return Version::at_ms(self.version.wall_ms().saturating_sub(millis(TRANSACTION_ATTEMPT_MAX)));
        }
        first.max(Version::at_ms(meta.expired_ms.unwrap_or(0)))
    }

    /// Returns the earliest time for which a replica chooses the row, which is normally its begin.
    ///
    /// The lock on a value from the future counts from the start of its transaction. That may have written other keys
    /// long before the value begins, so a read of a time in between must meet the lock, and fail.
    pub(crate) fn chosen_from(&self) -> Version {
        if self.version.is_marked_ahead()
            && let Some(id) = self.intent()
        {
            return self.begin().min(Version::at_ms(id.started_ms));
        }
        self.begin()
    }

    /// True if the row that replicas have returned for `at` is not yet the answer: its transaction may have committed
    /// by then, or its version is from the future.
    pub(crate) fn is_undecided_at(&self, at: Version) -> bool {
        let may_have_committed = self.intent().is_some_and(|id| id.started_ms <= at.wall_ms());
        may_have_committed && !bugs::is_active(Bug::PastIgnoresIntents) || self.begin() > at
    }
}

impl Version {
    /// Returns the highest version of a millisecond.
    pub(crate) fn end_of_ms(wall_ms: u64) -> Version {
        Version::at_ms(wall_ms + 1).predecessor()
    }

    /// Returns the next lower version. Zero has none, and stays as it is.
    pub(crate) fn predecessor(self) -> Version {
        match self {
            Version::ZERO => self,
            Version { hlc, origin: 0 } => Version { hlc: hlc - 1, origin: u32::MAX },
            Version { hlc, origin } => Version { hlc, origin: origin - 1 },
        }
    }
}
