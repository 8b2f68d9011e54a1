//! Pure. Notices records that share a key, of which only one is kept.

use xxhash_rust::xxh3::xxh3_64;

use crate::base::hash::Map;

/// The number of keys whose hashes are remembered, in about 20 MB. Of more keys, an even sample is remembered.
pub(super) const TRACKED_KEYS_MAX: usize = 1_000_000;

#[derive(Default)]
pub(super) struct Repeats {
    hashes: Map<u64, ()>,
    keys_max: usize,
    /// A key is in the sample if its hash begins with this many zeros.
    sample_bits: u32,
    count: u64,
    first_key: Option<String>,
}

impl Repeats {
    pub(super) fn new(keys_max: usize) -> Repeats {
        Repeats { keys_max, ..Repeats::default() }
    }

    pub(super) fn add(&mut self, key: &str) {
        let hash = xxh3_64(key.as_bytes());
        if hash.leading_zeros() >= self.sample_bits && self.hashes.insert(hash, ()).is_some() {
            self.count += 1;
            self.first_key.get_or_insert_with(|| key.to_owned());
        }
        if self.hashes.len() > self.keys_max {
            self.sample_bits += 1;
            self.hashes.retain(|hash, ()| hash.leading_zeros() >= self.sample_bits);
        }
    }

    /// Returns the warning for repeats in `field`, if there were any.
    pub(super) fn warning(&self, field: &str) -> Option<String> {
        let key = self.first_key.as_ref()?;
        let at_least = if self.sample_bits > 0 { "at least " } else { "" };
        let count = self.count;
        Some(format!(
            "the field {field:?} is not unique: the key of an earlier record, such as {key:?}, is repeated in \
             {at_least}{count} of them, and each key keeps only one"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distant_repeats_are_found_in_bounded_memory() {
        let mut repeats = Repeats::new(100);
        for key in 0..5000 {
            repeats.add(&key.to_string());
            assert!(repeats.hashes.len() <= 100);
        }
        assert_eq!(repeats.warning("id"), None);
        (2000..3000).for_each(|key| repeats.add(&key.to_string()));
        assert!(repeats.warning("id").unwrap().contains("at least"));
    }
}
