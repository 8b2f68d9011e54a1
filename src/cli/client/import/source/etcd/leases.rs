//! Pure. The expiry times of etcd's leases, and when to read each again. A renewal sends no event.

use std::collections::{BTreeMap, BTreeSet};

use super::messages::TimeToLive;
use crate::cli::client::import::source::Ends;

/// A lease is read again after this share of the time that it had left, within the following bounds.
const REREADS_PER_LIFETIME: u64 = 3;
const REREAD_MIN_MS: u64 = 200;
const REREAD_MAX_MS: u64 = 30_000;

#[derive(Default)]
pub(super) struct Leases {
    ends: BTreeMap<i64, Ends>,
    /// The time at which each lease is read again, and its number.
    due: BTreeSet<(u64, i64)>,
}

impl Leases {
    pub(super) fn ends(&self, id: i64) -> Option<Ends> {
        self.ends.get(&id).copied()
    }

    /// Records what etcd has said about a lease that is new or due. Returns true if it ends later than was known.
    pub(super) fn record(&mut self, id: i64, lease: &TimeToLive, now_ms: u64) -> bool {
        // etcd rounds down, and a key must not expire early.
        let left_ms = (lease.left.0.max(0).unsigned_abs() + 1).saturating_mul(1000);
        let renewal_ms = lease.granted.0.unsigned_abs().saturating_mul(1000).min(REREAD_MAX_MS);
        let ends = Ends { ms: now_ms.saturating_add(left_ms), renewal_ms };
        self.due.insert((now_ms + (left_ms / REREADS_PER_LIFETIME).clamp(REREAD_MIN_MS, REREAD_MAX_MS), id));
        let is_later = self.ends(id).is_none_or(|known| known.ms < ends.ms);
        if is_later {
            self.ends.insert(id, ends);
        }
        is_later
    }

    /// Returns a lease that is due. The caller either records or forgets it.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Option<i64> {
        self.due.first().filter(|(due_ms, _)| *due_ms <= now_ms)?;
        self.due.pop_first().map(|(_, id)| id)
    }

    pub(super) fn forget(&mut self, id: i64) {
        self.ends.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::super::messages::Number;
    use super::*;

    #[test]
    fn a_lease_is_read_again_well_before_it_ends_and_only_a_renewal_counts() {
        let left = |seconds| TimeToLive { left: Number(seconds), granted: Number(9), keys: Vec::new() };
        let mut leases = Leases::default();
        assert!(leases.record(7, &left(8), 0));
        assert_eq!([2999, 3000, 3000].map(|now_ms| leases.take_due(now_ms)), [None, Some(7), None]);
        assert!(!leases.record(7, &left(5), 3000));
        assert_eq!(leases.take_due(5000), Some(7));
        assert!(leases.record(7, &left(8), 5000));
        assert_eq!(leases.ends(7), Some(Ends { ms: 14_000, renewal_ms: 9000 }));
    }
}
