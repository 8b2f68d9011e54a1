//! Pure. The keys of a multi-get, packed into one buffer.

use std::ops::Index;

/// Distinct keys in byte order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyList {
    bytes: Vec<u8>,
    /// The offset at which each key ends.
    ends: Vec<usize>,
}

impl KeyList {
    /// Sorts the keys, and drops repeated ones.
    pub(in crate::node::api) fn new<K: AsRef<[u8]>>(mut keys: Vec<K>) -> KeyList {
        keys.sort_unstable_by(|one, other| one.as_ref().cmp(other.as_ref()));
        keys.dedup_by(|one, other| one.as_ref() == other.as_ref());
        let mut bytes = Vec::with_capacity(keys.iter().map(|key| key.as_ref().len()).sum());
        let mut ends = Vec::with_capacity(keys.len());
        for key in &keys {
            bytes.extend_from_slice(key.as_ref());
            ends.push(bytes.len());
        }
        KeyList { bytes, ends }
    }

    pub(in crate::node::api) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the total length of the keys.
    pub(in crate::node::api) fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    pub(in crate::node::api) fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        (0..self.len()).map(|at| &self[at])
    }
}

impl Index<usize> for KeyList {
    type Output = [u8];

    #[inline]
    fn index(&self, at: usize) -> &[u8] {
        let start = if at == 0 { 0 } else { self.ends[at - 1] };
        &self.bytes[start..self.ends[at]]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_sorted_and_distinct() {
        let keys = KeyList::new(vec!["b", "ab", "é", "a", "b"]);
        assert_eq!(keys.iter().collect::<Vec<_>>(), ["a", "ab", "b", "é"].map(str::as_bytes));
    }
}
