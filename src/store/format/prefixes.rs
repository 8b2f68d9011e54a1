//! Pure. The key prefixes that a table adds to its Bloom filter, so that a scan within one prefix can skip the table.
//!
//! A prefix ends with a separator: `/`, `:` or the group separator. Of a run of separators, only the first ends one. So
//! `shop::orders/7` has the prefixes `shop:` at depth 1 and `shop::orders/` at depth 2.
//!
//! Whether a prefix ends at a byte never depends on later bytes. Keys with a common beginning therefore have all the
//! prefixes of that beginning, at the same depths.
//!
//! ```text
//! in the footer = depth u8, group separator: len u8, bytes        depth 0: the filter has no prefixes
//! in the filter = xxh3_64(prefix), in place of a key's hash
//! ```

use xxhash_rust::xxh3::xxh3_64;

use super::block::common_prefix;
use crate::base::hash::partitioner::Partitioner;

/// No filter has deeper prefixes than this.
const DEPTH_MAX: u8 = 32;
/// A table keeps the shallowest depths whose prefixes number at most this many for every 100 keys.
const PREFIXES_PER_100_KEYS: usize = 125;
/// A writer does not know how many keys will follow. To bound its memory, it gives up the deepest depth as soon as it
/// has more than this many prefixes for each key so far, plus [`COLLECTED_SLACK`].
const COLLECTED_PER_KEY_MAX: usize = 2;
const COLLECTED_SLACK: usize = 4096;

/// Says which prefixes a filter has: those of all its keys, down to a depth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PrefixRule {
    depth: u8,
    /// Supplies the group separator.
    partitioner: Partitioner,
}

impl PrefixRule {
    /// The rule of a filter that has only keys.
    pub(crate) const NONE: PrefixRule = PrefixRule { depth: 0, partitioner: Partitioner::UNGROUPED };

    /// Returns the rule for a new table of data. Its writer lowers the depth if there are too many prefixes.
    pub(crate) fn all(partitioner: Partitioner) -> PrefixRule {
        PrefixRule { depth: DEPTH_MAX, partitioner }
    }

    /// Returns a hash that the filter has if any of its keys starts with `beginning`, or `None` if there is no such
    /// hash.
    pub(crate) fn hash_of(&self, beginning: &[u8]) -> Option<u64> {
        let end = self.ends(beginning, 0).take(self.depth.into()).last()?;
        Some(xxh3_64(&beginning[..end]))
    }

    /// Returns the lengths of the prefixes of `key` that are longer than `from`, in ascending order.
    fn ends(&self, key: &[u8], from: usize) -> impl Iterator<Item = usize> {
        let last_of_group = self.partitioner.separator().last().copied().unwrap_or(b'/');
        let candidates = memchr::memchr3_iter(b'/', b':', last_of_group, &key[from..]).map(move |at| from + at + 1);
        candidates.filter(|end| {
            let name = self.strip_separator(&key[..*end]);
            name.is_some_and(|name| self.strip_separator(name).is_none())
        })
    }

    /// Returns `bytes` without the separator at their end, or `None` if they end with none.
    fn strip_separator<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        match bytes {
            [rest @ .., b'/' | b':'] => Some(rest),
            _ if self.partitioner.has_groups() => bytes.strip_suffix(self.partitioner.separator()),
            _ => None,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let separator = self.partitioner.separator();
        out.extend([self.depth, separator.len() as u8]);
        out.extend_from_slice(separator);
    }

    /// Decodes the rule at the start of `bytes`, or returns `None` if it is malformed.
    pub(super) fn decode(bytes: &[u8]) -> Option<PrefixRule> {
        let ([depth, len], rest) = bytes.split_first_chunk()?;
        let partitioner = match str::from_utf8(rest.get(..usize::from(*len))?).ok()? {
            "" => Partitioner::UNGROUPED,
            separator => separator.parse().ok()?,
        };
        Some(PrefixRule { depth: *depth, partitioner })
    }
}

/// Collects the distinct prefixes of ascending keys.
pub(crate) struct PrefixCollector {
    rule: PrefixRule,
    /// The hashes of the prefixes at each depth, from depth 1 on.
    by_depth: Vec<Vec<u64>>,
    /// The number of all these hashes.
    count: usize,
    keys: usize,
    /// The last prefix that was added.
    last: Vec<u8>,
    /// The lengths of the prefixes of `last`, including its own.
    last_ends: Vec<usize>,
}

impl PrefixCollector {
    pub(crate) fn new(rule: PrefixRule) -> PrefixCollector {
        PrefixCollector { rule, by_depth: Vec::new(), count: 0, keys: 0, last: Vec::new(), last_ends: Vec::new() }
    }

    /// Adds the prefixes of `key` that no earlier key had.
    #[inline]
    pub(crate) fn add(&mut self, key: &[u8]) {
        if self.rule.depth == 0 {
            return;
        }
        self.keys += 1;
        let shared = common_prefix(&self.last, key);
        let known = self.last_ends.iter().take_while(|end| **end <= shared).count();
        for (above, end) in (known..self.rule.depth.into()).zip(self.rule.ends(key, shared)) {
            if above == self.by_depth.len() {
                self.by_depth.push(Vec::new());
            }
            self.by_depth[above].push(xxh3_64(&key[..end]));
            self.count += 1;
            key[..end].clone_into(&mut self.last);
            self.last_ends.truncate(above);
            self.last_ends.push(end);
        }
        self.shrink_to(COLLECTED_PER_KEY_MAX * self.keys + COLLECTED_SLACK);
    }

    /// Returns the rule that the table has kept, and the hashes of its prefixes.
    pub(crate) fn finish(&mut self) -> (PrefixRule, &[Vec<u64>]) {
        self.shrink_to(self.keys * PREFIXES_PER_100_KEYS / 100);
        (self.rule, &self.by_depth)
    }

    /// Gives up the deepest depths until at most `count_max` prefixes are left.
    #[inline]
    fn shrink_to(&mut self, count_max: usize) {
        while self.count > count_max {
            self.count -= self.by_depth.pop().expect("the counted hashes have a depth").len();
            self.rule.depth = self.by_depth.len() as u8;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use fastrand::Rng;

    use super::*;
    use crate::base::test_size::seeds;

    fn rule(separator: &str) -> PrefixRule {
        PrefixRule::all(separator.parse().unwrap_or(Partitioner::UNGROUPED))
    }

    /// Returns the rule that a table with these keys keeps, and its hashes.
    fn collect(rule: PrefixRule, keys: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> (PrefixRule, Vec<u64>) {
        let mut collector = PrefixCollector::new(rule);
        for key in keys.into_iter().map(Into::into).collect::<BTreeSet<_>>() {
            collector.add(&key);
            assert!(collector.count <= COLLECTED_PER_KEY_MAX * collector.keys + COLLECTED_SLACK);
        }
        let (rule, hashes) = collector.finish();
        (rule, hashes.concat())
    }

    /// Stored filters depend on these cuts and on the hash, so neither may ever change.
    #[test]
    fn keys_are_cut_after_the_first_separator_of_each_run() {
        let cases: [(&str, &str, &[&str]); 7] = [
            ("", "plain", &[]),
            ("", "orders/7/1", &["orders/", "orders/7/"]),
            ("", "http://host/", &["http:", "http://host/"]),
            ("", "//a|b", &["/"]),
            ("::", "user::cart:1", &["user:", "user::cart:"]),
            ("|", "a||b|/c", &["a|", "a||b|"]),
            ("->", "a>b->->c/->d", &["a>b->", "a>b->->c/"]),
        ];
        for (separator, key, prefixes) in cases {
            let rule = rule(separator);
            let found: Vec<&str> = rule.ends(key.as_bytes(), 0).map(|end| &key[..end]).collect();
            assert_eq!(found, prefixes, "{key}");
        }
        assert_eq!(rule("").hash_of(b"orders/7"), Some(16_268_909_502_025_114_194));
    }

    #[test]
    fn a_table_keeps_the_shallowest_depths_that_fit() {
        let depth_and_count = |key: fn(u32) -> String| {
            let (rule, hashes) = collect(rule(""), (0..10_000).map(key));
            (rule.depth, hashes.len())
        };
        assert_eq!(depth_and_count(|n| format!("{n}")), (DEPTH_MAX, 0));
        assert_eq!(depth_and_count(|n| format!("orders/{n}/1")), (DEPTH_MAX, 10_001));
        assert_eq!(depth_and_count(|n| format!("{}/{n}/1", n / 4)), (DEPTH_MAX, 12_500));
        assert_eq!(depth_and_count(|n| format!("{}/{n}/1", n / 2)), (1, 5_000));
        assert_eq!(depth_and_count(|n| format!("logs/{n}/{}", "a/".repeat(40))), (2, 10_001));
    }

    #[test]
    fn every_beginning_of_every_key_is_found() {
        for seed in seeds(500) {
            let mut rng = Rng::with_seed(seed);
            let rule = rule(["", "a", "aa", "ab", "::", ":a", "a/", "/a/"][rng.usize(..8)]);
            let len_max = [4, 8, 120][rng.usize(..3)];
            let count = rng.usize(1..100);
            let mut key = |_| (0..rng.usize(..len_max)).map(|_| b"/:ab\0\xff"[rng.usize(..6)]).collect();
            let keys: BTreeSet<Vec<u8>> = (0..count).map(&mut key).collect();
            let (kept, hashes) = collect(rule, keys.clone());
            assert!(kept.depth > 0 && 4 * hashes.len() <= 5 * keys.len(), "SEED={seed}");
            let beginnings = keys.iter().flat_map(|key| (0..=key.len()).map(|len| &key[..len]));
            let asked: BTreeSet<u64> = beginnings.filter_map(|beginning| kept.hash_of(beginning)).collect();
            assert_eq!(asked.len(), hashes.len(), "SEED={seed}");
            assert_eq!(asked, hashes.into_iter().collect(), "SEED={seed}");
        }
    }
}
