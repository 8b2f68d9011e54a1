//! A count for each key that is in use.

use std::hash::Hash;

use super::hash::Map;

/// A key takes memory only while its count is above 0.
#[derive(Default)]
pub(crate) struct Counts<K>(Map<K, u32>);

impl<K: Eq + Hash> Counts<K> {
    pub(crate) fn of(&self, key: K) -> u32 {
        self.0.get(&key).copied().unwrap_or(0)
    }

    /// Returns the new count.
    pub(crate) fn increment(&mut self, key: K) -> u32 {
        let count = self.0.entry(key).or_default();
        *count += 1;
        *count
    }

    pub(crate) fn decrement(&mut self, key: K) {
        match self.0.get_mut(&key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.0.remove(&key);
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
