//! Decides which tombstones and expired values are old enough for a compaction to drop them.

use std::time::Duration;

use crate::base::bugs::{self, Bug};
use crate::base::limits::{CLOCK_SKEW_MAX, TOMBSTONE_AGE_MIN};
use crate::base::version::Version;
use crate::store::Store;

impl Store {
    /// Returns the version below which tombstones may be purged.
    pub(crate) fn purge_before(&self) -> Version {
        let grace = self.options.gc_grace;
        let age = grace.max(self.shared.tombstone_age_min());
        let replicated = Version::at_ms(self.shared.purge_limit_ms());
        // A value that is on its way to an ingested table may need any tombstone.
        let is_ingesting = self.state.borrow().is_ingesting && !bugs::is_active(Bug::PurgeDuringIngestion);
        if !is_ingesting && (self.shared.clock_is_confirmed() || grace.is_zero()) {
            self.version_at_age(age).min(replicated).min(self.history.purge_limit(self.state.borrow().max_version()))
        } else {
            Version::ZERO
        }
    }

    /// Returns the time up to which expired values may be dropped. No member with a correct clock still returns them.
    pub(crate) fn expired_ms(&self) -> u64 {
        // In history, the tombstone begins at the expiry, and must have its minimum age from then on.
        let age = if self.history.is_active() { TOMBSTONE_AGE_MIN } else { 2 * CLOCK_SKEW_MAX };
        if self.shared.clock_is_confirmed() {
            self.version_at_age(age).wall_ms().min(self.feed.erasable_expiry_ms())
        } else {
            0
        }
    }

    /// Returns the version below which all versions were assigned longer than `age` ago, by the trusted time.
    pub(crate) fn version_at_age(&self, age: Duration) -> Version {
        Version::at_ms(self.shared.trusted_ms(&self.rt).saturating_sub(age.as_millis() as u64))
    }
}
