//! Pure. The rules of `PREFIX_RULES_FILE`: a default time to live and consistency level for the keys with a prefix.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::KeyHash;

mod apply;

/// The defaults for some keys. `Rule::default()` changes nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rule {
    pub ttl: Option<Duration>,
    pub level: ConsistencyLevel,
}

/// The rules as consecutive intervals of keys, so that a binary search finds those of a key or a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PrefixRules {
    /// The lowest key and the rule of each interval, in ascending order. The first begins with the empty key.
    intervals: Vec<(Vec<u8>, Rule)>,
}

impl PrefixRules {
    /// Gives each key the rule of its longest prefix in `rules`.
    pub(crate) fn new(rules: &BTreeMap<String, Rule>) -> PrefixRules {
        let mut starts = BTreeSet::from([Vec::new()]);
        for prefix in rules.keys().map(String::as_bytes) {
            starts.insert(prefix.to_vec());
            // UTF-8 has no byte 0xff, so this cannot overflow.
            starts.extend(prefix.split_last().map(|(last, rest)| [rest, &[last + 1]].concat()));
        }
        let with_rule = |start: Vec<u8>| {
            let longest = rules.iter().rfind(|(prefix, _)| start.starts_with(prefix.as_bytes()));
            (start, longest.map_or(Rule::default(), |(_, rule)| *rule))
        };
        let mut intervals: Vec<_> = starts.into_iter().map(with_rule).collect();
        intervals.dedup_by_key(|(_, rule)| *rule);
        PrefixRules { intervals }
    }

    /// Returns true if the rules change no request.
    pub(crate) fn is_empty(&self) -> bool {
        self.intervals.iter().all(|(_, rule)| *rule == Rule::default())
    }

    /// Returns the number by which members compare their rules, or 0 without rules. It depends only on their effect,
    /// and all releases must compute the same.
    pub(crate) fn fingerprint(&self) -> u32 {
        if self.is_empty() {
            return 0;
        }
        let mut bytes = Vec::new();
        for (start, rule) in &self.intervals {
            let ttl_ms = rule.ttl.unwrap_or_default().as_millis();
            let level = rule.level.name().unwrap_or_default();
            bytes.extend(format!("{ttl_ms} {level} {} ", start.len()).bytes());
            bytes.extend(start);
        }
        (KeyHash::of(&bytes).fingerprint() as u32).max(1)
    }

    fn position(&self, key: &[u8]) -> usize {
        self.intervals.partition_point(|(start, _)| **start <= *key) - 1
    }

    fn of_key(&self, key: &[u8]) -> Rule {
        self.intervals[self.position(key)].1
    }

    /// Returns the rules of all possible keys between two inclusive bounds. `None` is unbounded.
    fn of_range(&self, from: Option<&[u8]>, to: Option<&[u8]>) -> impl Iterator<Item = Rule> {
        let first = self.position(from.unwrap_or_default());
        let last = to.map_or(self.intervals.len() - 1, |to| self.position(to));
        (first..=last).map(|at| self.intervals[at].1)
    }
}

#[cfg(test)]
mod tests;
