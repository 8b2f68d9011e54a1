//! Pure. Finds the popular keys, which several transactions of this node write at the same time.
//!
//! Keys are known by their fingerprints. A wrong guess costs only time, because any transaction may run in any queue or
//! alone.

use std::cmp::Reverse;
use std::time::Duration;

use crate::base::counts::Counts;
use crate::base::hash::Map;
use crate::base::row_meta::TransactionId;
use crate::base::time::Instant;

/// How long a key stays popular after its core has announced it. That is repeated after half of this time.
const POPULAR_FOR: Duration = Duration::from_secs(1);
/// The interval at which the counts of recent writes are halved.
const WRITES_HALF_LIFE: Duration = Duration::from_secs(4);
/// The number of keys at which a core forgets the locks or the announcements that it knows, or halves its counts.
const REMEMBERED_KEYS_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct PopularKeys {
    /// For each key, the number of transactions of this core's clients that are writing it.
    writers: Counts<u64>,
    /// For each key of this core, the last transaction of this node that has asked for its lock, until it lets go.
    lockers: Map<u64, TransactionId>,
    announced_at: Map<u64, Instant>,
    /// For each key, how often this core's clients have written it lately. The current writers of one core are too few
    /// to compare keys by.
    recent_writes: Map<u64, u32>,
    halved_at: Instant,
}

impl PopularKeys {
    /// Counts a client's transaction as a writer of its `keys`. Returns those that name its queue, in ascending order,
    /// or none if no key is popular.
    ///
    /// Those are its popular keys, unless another of them has lately been written `lead` times as often. A group that
    /// collected keys of similar popularity would deadlock more often than its members do alone.
    pub(super) fn add_writer(&mut self, keys: &[u64], lead: u32, now: Instant) -> Vec<u64> {
        self.age_recent_writes(now);
        let mut popular = Vec::new();
        for key in keys {
            let is_announced = self.is_announced_within(*key, now, POPULAR_FOR);
            let other_writers = self.writers.increment(*key) - 1;
            let writes = self.recent_writes.entry(*key).or_default();
            if is_announced || other_writers > 0 {
                popular.push((Reverse(*writes), *key));
            }
            *writes += 1;
        }
        popular.sort_unstable();
        if let [(Reverse(most), _), others @ ..] = &popular[..] {
            let rivals = others.partition_point(|(Reverse(writes), _)| *most < lead * (writes + 1));
            popular.truncate(1 + rivals);
        }
        let mut chosen: Vec<u64> = popular.into_iter().map(|(_, key)| key).collect();
        chosen.sort_unstable();
        chosen
    }

    fn age_recent_writes(&mut self, now: Instant) {
        let half_lives = now.since(self.halved_at).div_duration_f64(WRITES_HALF_LIFE) as u32;
        if half_lives > 0 || self.recent_writes.len() >= REMEMBERED_KEYS_MAX {
            self.halved_at = now;
            self.recent_writes.retain(|_, writes| {
                *writes = writes.unbounded_shr(half_lives.max(1));
                *writes > 0
            });
        }
    }

    pub(super) fn remove_writer(&mut self, keys: &[u64]) {
        for key in keys {
            self.writers.decrement(*key);
        }
    }

    /// Notes a request for a lock. Returns true if another transaction has or awaits that lock.
    pub(super) fn on_lock(&mut self, key: u64, id: TransactionId) -> bool {
        // A lock that has failed is never removed.
        if self.lockers.len() >= REMEMBERED_KEYS_MAX {
            self.lockers.clear();
        }
        self.lockers.insert(key, id).is_some()
    }

    pub(super) fn on_unlock(&mut self, key: u64, id: TransactionId) {
        if self.lockers.get(&key) == Some(&id) {
            self.lockers.remove(&key);
        }
    }

    pub(super) fn needs_announcement(&self, key: u64, now: Instant) -> bool {
        !self.is_announced_within(key, now, POPULAR_FOR / 2)
    }

    pub(super) fn on_announced(&mut self, key: u64, now: Instant) {
        if self.announced_at.len() >= REMEMBERED_KEYS_MAX {
            self.announced_at.clear();
        }
        self.announced_at.insert(key, now);
    }

    fn is_announced_within(&self, key: u64, now: Instant, span: Duration) -> bool {
        self.announced_at.get(&key).is_some_and(|at| now.since(*at) < span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_popular_while_it_has_a_writer_or_was_announced_lately() {
        let mut popular = PopularKeys::default();
        let now = Instant::default();
        assert!(popular.add_writer(&[5, 9], 4, now).is_empty());
        assert_eq!(popular.add_writer(&[7, 9], 4, now), [9]);
        for keys in [[5, 9], [7, 9]] {
            popular.remove_writer(&keys);
        }
        assert!(popular.writers.is_empty());
        for key in [1, 2] {
            popular.on_announced(key, now);
        }
        assert_eq!(popular.add_writer(&[1], 4, now + POPULAR_FOR / 2), [1]);
        assert!(popular.add_writer(&[2], 4, now + POPULAR_FOR).is_empty());
    }

    #[test]
    fn one_of_several_popular_keys_names_the_queue_only_if_it_is_far_ahead() {
        let mut popular = PopularKeys::default();
        let now = Instant::default();
        for key in [9, 9, 9, 9, 9, 9, 9, 5, 7] {
            popular.add_writer(&[key], 4, now);
        }
        assert_eq!(popular.add_writer(&[9, 5], 4, now), [5, 9]);
        assert_eq!(popular.add_writer(&[9, 7], 4, now), [9]);
        assert_eq!(popular.add_writer(&[9, 7], 4, now + 4 * WRITES_HALF_LIFE), [7, 9]);
    }

    #[test]
    fn keys_that_are_always_written_together_name_the_queue_without_a_rarer_one() {
        let mut popular = PopularKeys::default();
        let now = Instant::default();
        for account in 10..20 {
            popular.add_writer(&[1, 2, account], 4, now);
        }
        assert_eq!(popular.add_writer(&[10, 2, 1], 4, now), [1, 2]);
    }

    #[test]
    fn locks_overlap_until_the_last_one_is_removed() {
        let id = |attempt| TransactionId { started_ms: 1, record: 1, attempt };
        let mut popular = PopularKeys::default();
        assert!(!popular.on_lock(7, id(1)));
        assert!(popular.on_lock(7, id(2)));
        popular.on_unlock(7, id(1));
        assert!(popular.on_lock(7, id(3)));
        popular.on_unlock(7, id(3));
        assert!(!popular.on_lock(7, id(4)));
    }
}
