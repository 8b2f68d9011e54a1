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
    by_id: BTreeMap<i64, Lease>,
    /// The time at which each lease is read again, and its number.
    due: BTreeSet<(u64, i64)>,
}

struct Lease {
    ends: Ends,
    /// The keys that were read with this expiry time. etcd could list a lease's keys, but from 3.5 on only for a user
    /// who may read them all.
    keys: BTreeSet<Vec<u8>>,
}

impl Leases {
    /// Returns when a key with this lease expires, if the lease is known. The next renewal then reports the key.
    pub(super) fn attach(&mut self, id: i64, key: &[u8]) -> Option<Ends> {
        let lease = self.by_id.get_mut(&id)?;
        lease.keys.insert(key.to_vec());
        Some(lease.ends)
    }

    /// Records what etcd has said about a lease that is new or due. If it was renewed, returns its keys.
    pub(super) fn record(&mut self, id: i64, answer: &TimeToLive, now_ms: u64) -> BTreeSet<Vec<u8>> {
        let granted = answer.granted.0;
        if granted <= 0 {
            self.by_id.remove(&id);
            return BTreeSet::new();
        }
        // During an election, etcd says that centuries are left. It also rounds down, and a key must not expire early.
        let left_ms = (answer.left.0.clamp(0, granted).unsigned_abs() + 1).saturating_mul(1000);
        let renewal_ms = granted.unsigned_abs().saturating_mul(1000).min(REREAD_MAX_MS);
        let ends = Ends { ms: now_ms.saturating_add(left_ms), renewal_ms };
        self.due.insert((now_ms + (left_ms / REREADS_PER_LIFETIME).clamp(REREAD_MIN_MS, REREAD_MAX_MS), id));
        let lease = self.by_id.entry(id).or_insert(Lease { ends, keys: BTreeSet::new() });
        if ends.ms <= lease.ends.ms {
            return BTreeSet::new();
        }
        lease.ends = ends;
        std::mem::take(&mut lease.keys)
    }

    /// Returns a lease that is due and has keys. The caller records it again.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Option<i64> {
        loop {
            self.due.first().filter(|(due_ms, _)| *due_ms <= now_ms)?;
            let (_, id) = self.due.pop_first()?;
            if self.by_id.get(&id).is_some_and(|lease| !lease.keys.is_empty()) {
                return Some(id);
            }
            self.by_id.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::messages::Number;
    use super::*;

    fn left(seconds: i64) -> TimeToLive {
        TimeToLive { left: Number(seconds), granted: Number(9) }
    }

    #[test]
    fn a_lease_is_read_again_well_before_it_ends_and_only_a_renewal_counts() {
        let mut leases = Leases::default();
        leases.record(7, &left(8), 0);
        leases.attach(7, b"k");
        assert_eq!([2999, 3000, 3000].map(|now_ms| leases.take_due(now_ms)), [None, Some(7), None]);
        assert!(leases.record(7, &left(5), 3000).is_empty());
        assert_eq!(leases.take_due(5000), Some(7));
        assert_eq!(Vec::from_iter(leases.record(7, &left(8), 5000)), [b"k"]);
        assert_eq!(leases.attach(7, b"k"), Some(Ends { ms: 14_000, renewal_ms: 9000 }));
    }

    #[test]
    fn a_lease_has_no_more_time_left_than_it_grants() {
        let mut leases = Leases::default();
        leases.record(7, &left(9_223_372_036), 0);
        assert_eq!(leases.attach(7, b"k").unwrap().ms, 10_000);
    }
}
