//! Pure. The rules of `PREFIX_RULES_FILE`: a default time to live, a default consistency level and a size limit for
//! the keys with a prefix.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::KeyHash;
use crate::base::history::windows::Windows;
use crate::base::quote::quoted;

mod apply;
pub(super) mod size_check;

/// The defaults for some keys. `Rule::default()` changes nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rule {
    pub ttl: Option<Duration>,
    pub level: ConsistencyLevel,
}

/// Identifies a rule's prefix and level by their hash, which stays valid when the rules are reloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RuleId(NonZeroU32);

/// Consecutive keys that have the same rule.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Interval {
    /// The lowest key.
    start: Vec<u8>,
    rule: Rule,
    /// The prefix of the rule, or nothing if the keys have none.
    prefix: String,
    id: RuleId,
}

/// The rules as consecutive intervals of keys, so that a binary search finds those of a key or a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PrefixRules {
    /// The intervals in ascending order. The first begins with the empty key.
    intervals: Vec<Interval>,
    /// The most bytes for each prefix. Unlike the other rules, those of all prefixes of a key apply.
    pub size_limits: BTreeMap<String, u64>,
    /// The windows of history, which include `HISTORY`.
    pub history: Windows,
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
            let (prefix, rule) = longest.map(|(prefix, rule)| (prefix.clone(), *rule)).unwrap_or_default();
            let hash = KeyHash::of(format!("{:?} {prefix}", rule.level).as_bytes()).fingerprint();
            Interval { start, rule, prefix, id: RuleId(NonZeroU32::MIN | hash as u32) }
        };
        PrefixRules {
            intervals: starts.into_iter().map(with_rule).collect(),
            size_limits: BTreeMap::new(),
            history: Windows::default(),
        }
    }

    /// Returns the rules that [`PrefixRules::new`] was given.
    pub(crate) fn by_prefix(&self) -> BTreeMap<String, Rule> {
        let with_rule = self.intervals.iter().filter(|interval| !interval.prefix.is_empty());
        with_rule.map(|interval| (interval.prefix.clone(), interval.rule)).collect()
    }

    pub(crate) fn with_rules(self, rules: &BTreeMap<String, Rule>) -> PrefixRules {
        PrefixRules { intervals: PrefixRules::new(rules).intervals, ..self }
    }

    pub(crate) fn with_size_limits(self, size_limits: BTreeMap<String, u64>) -> PrefixRules {
        PrefixRules { size_limits, ..self }
    }

    pub(crate) fn with_history(self, history: Windows) -> PrefixRules {
        PrefixRules { history, ..self }
    }

    /// Says which level a rule sets, for an error message. Returns `None` if a reload has removed the rule.
    pub(in crate::node::api) fn describe(&self, id: RuleId) -> Option<String> {
        let Interval { rule, prefix, .. } = self.intervals.iter().find(|interval| interval.id == id)?;
        let prefix = quoted(prefix.as_bytes());
        Some(format!("the rule for the prefix {prefix} in PREFIX_RULES_FILE sets consistency={}", rule.level.name()?))
    }

    /// Returns true if the rules change no request.
    pub(crate) fn is_empty(&self) -> bool {
        self.size_limits.is_empty() && self.intervals.iter().all(|interval| interval.rule == Rule::default())
    }

    /// Returns the number by which members compare their rules, or 0 without rules. It depends only on their effect,
    /// and all releases must compute the same.
    pub(crate) fn fingerprint(&self) -> u32 {
        if self.is_empty() && !self.history.is_on() {
            return 0;
        }
        let mut bytes = Vec::new();
        for same_rule in self.intervals.chunk_by(|a, b| a.rule == b.rule) {
            let Interval { start, rule, .. } = &same_rule[0];
            let ttl_ms = rule.ttl.unwrap_or_default().as_millis();
            let level = rule.level.name().unwrap_or_default();
            bytes.extend(format!("{ttl_ms} {level} {} ", start.len()).bytes());
            bytes.extend(start);
        }
        for (prefix, max_bytes) in &self.size_limits {
            bytes.extend(format!("max-size {max_bytes} {} {prefix}", prefix.len()).bytes());
        }
        if self.history.is_on() {
            bytes.extend(self.history.fingerprint.to_le_bytes());
        }
        (KeyHash::of(&bytes).fingerprint() as u32).max(1)
    }

    fn position(&self, key: &[u8]) -> usize {
        self.intervals.partition_point(|interval| *interval.start <= *key) - 1
    }

    fn of_key(&self, key: &[u8]) -> &Interval {
        &self.intervals[self.position(key)]
    }

    /// Returns the intervals of all possible keys between two inclusive bounds. `None` is unbounded.
    fn of_range(&self, from: Option<&[u8]>, to: Option<&[u8]>) -> impl Iterator<Item = &Interval> {
        let first = self.position(from.unwrap_or_default());
        let last = to.map_or(self.intervals.len() - 1, |to| self.position(to));
        (first..=last).map(|at| &self.intervals[at])
    }
}

#[cfg(test)]
mod tests;
