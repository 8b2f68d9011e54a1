//! Pure. How long the displaced rows of each key are kept, by `HISTORY` and the rules for prefixes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::key_times::KeyTimes;
use crate::base::hash::KeyHash;
use crate::base::limits::HISTORY_WINDOWS;
use crate::base::time::millis;
use crate::base::units::parse_duration;

/// A setting that says `off`: the prefix of a rule, or `None` for `HISTORY`.
pub(super) type OffSetting = Option<String>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Windows {
    /// The window of each key, which is zero if it has no history. Transaction records have the longest one.
    pub ms: KeyTimes,
    /// A hash of the windows, or 0 if no key has history.
    pub fingerprint: u64,
    /// The rules that name a window.
    by_prefix: BTreeMap<String, Duration>,
    /// True if `HISTORY` is set to `off`, and not merely missing.
    is_default_off: bool,
}

impl Default for Windows {
    fn default() -> Windows {
        Windows::uniform(Duration::ZERO)
    }
}

impl Windows {
    pub(crate) fn uniform(window: Duration) -> Windows {
        Windows::new(window, &BTreeMap::new())
    }

    /// Gives each key the window of its longest prefix in `by_prefix`, or else `default`.
    pub(crate) fn new(default: Duration, by_prefix: &BTreeMap<String, Duration>) -> Windows {
        let window_of = |key: &[u8]| millis(rule_of(by_prefix, key).map_or(default, |(_, window)| *window));
        Windows {
            by_prefix: by_prefix.clone(),
            ..Windows::of_keys(&KeyTimes::sampled(bounds_of(by_prefix), window_of))
        }
    }

    /// Returns windows that come from no setting. Only the times of clients' keys count.
    pub(crate) fn of_keys(ms: &KeyTimes) -> Windows {
        let longest = ms.with_records(0).max();
        let ms = ms.with_records(longest);
        let mut bytes = Vec::new();
        ms.put(&mut bytes);
        let fingerprint = if longest == 0 { 0 } else { KeyHash::of(&bytes).fingerprint() | 1 };
        Windows { ms, fingerprint, by_prefix: BTreeMap::new(), is_default_off: false }
    }

    /// Says whether `HISTORY` is set to `off`, which unlike its absence erases history at once.
    pub(crate) fn with_default_off(self, is_default_off: bool) -> Windows {
        Windows { is_default_off, ..self }
    }

    pub(super) fn off_settings(&self) -> BTreeSet<OffSetting> {
        let rules = self.by_prefix.iter().filter(|(_, window)| window.is_zero());
        let mut settings: BTreeSet<_> = rules.map(|(prefix, _)| Some(prefix.clone())).collect();
        if self.is_default_off {
            settings.insert(None);
        }
        settings
    }

    /// Returns the setting that applies to `key`, if it says `off`.
    pub(super) fn off_setting_of(&self, key: &[u8]) -> Option<OffSetting> {
        match rule_of(&self.by_prefix, key) {
            Some((prefix, window)) => window.is_zero().then(|| Some(prefix.clone())),
            None => self.is_default_off.then_some(None),
        }
    }

    /// Returns the keys at which another window or setting begins to apply.
    pub(super) fn starts(&self) -> impl Iterator<Item = Vec<u8>> {
        self.ms.starts().chain(bounds_of(&self.by_prefix))
    }

    /// True if any key has history.
    pub(crate) fn is_on(&self) -> bool {
        self.fingerprint != 0
    }

    pub(crate) fn has_history(&self, key: &[u8]) -> bool {
        self.ms.of_key(key) > 0
    }
}

/// Returns the rule with the longest prefix of `key`.
fn rule_of<'a>(by_prefix: &'a BTreeMap<String, Duration>, key: &[u8]) -> Option<(&'a String, &'a Duration)> {
    by_prefix.iter().rfind(|(prefix, _)| key.starts_with(prefix.as_bytes()))
}

/// Returns the first key with each prefix, and the first one after it.
fn bounds_of(by_prefix: &BTreeMap<String, Duration>) -> impl Iterator<Item = Vec<u8>> {
    let prefixes = by_prefix.keys().filter_map(|prefix| prefix.as_bytes().split_last());
    // UTF-8 has no byte 0xff, so this cannot overflow.
    prefixes.flat_map(|(&last, rest)| [last, last + 1].map(|byte| [rest, &[byte]].concat()))
}

/// Says what [`parse_window`] accepts.
pub(crate) const WINDOW_FORMS: &str = "off, or a duration from 10s to 3650d such as 24h or 7d";

/// Parses a window, which is zero for `off`.
pub(crate) fn parse_window(text: &str) -> Option<Duration> {
    if text.eq_ignore_ascii_case("off") {
        return Some(Duration::ZERO);
    }
    parse_duration(text).filter(|window| window.is_zero() || HISTORY_WINDOWS.contains(window))
}
