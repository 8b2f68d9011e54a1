//! Pure. Finds the expiries on which a transaction may not rely yet.
//!
//! Once a transaction has found a value expired, no later one may find it present, whichever clock it goes by. That
//! holds if the row is a tombstone, or if the expiry has passed on every clock.

use std::time::Duration;

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::version::Version;
use crate::cluster::cas::current_row::CurrentRow;

/// The bounds, by the coordinator's clock, of a moment at which rows were current.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub from_ms: u64,
    pub to_ms: u64,
}

/// The expiry of a stored value that another transaction could still have found present.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecentExpiry {
    pub version: Version,
    pub expiry_ms: u64,
    /// True if the value comes from a plain write. In a cluster, a Paxos round could then undo the next such write.
    pub is_plain: bool,
}

impl RecentExpiry {
    pub(crate) fn of(row: &CurrentRow<'_>, moment: Moment) -> Option<RecentExpiry> {
        let expiry_ms = row.stored.metadata().0.expiry_ms.filter(|_| !row.stored.is_deletion())?;
        let expiry =
            RecentExpiry { version: row.lineage.first, expiry_ms, is_plain: row.lineage.first == row.lineage.base };
        let is_recent = expiry_ms <= moment.to_ms && !expiry.wait_from(moment.from_ms).is_zero();
        (is_recent && !bugs::is_active(Bug::ExpiryNotMadeFinal)).then_some(expiry)
    }

    /// Returns the expiry that must become final before an item is evaluated on this row. A commit by which an expired
    /// value `is_replaced` makes its expiry final.
    pub(crate) fn in_the_way(row: &CurrentRow<'_>, moment: Moment, is_replaced: bool) -> Option<RecentExpiry> {
        RecentExpiry::of(row, moment).filter(|expiry| !is_replaced || expiry.expiry_ms > moment.from_ms)
    }

    /// Returns how long it takes until the value has expired on every clock, given that it has on this one.
    pub(crate) fn wait_from(self, now_ms: u64) -> Duration {
        Duration::from_millis(CLOCK_SPREAD_MS.saturating_sub(now_ms.saturating_sub(self.expiry_ms)))
    }
}
