//! Pure. How long the displaced rows of each key are kept, by `HISTORY` and the rules for prefixes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::key_times::KeyTimes;
use super::read_time::parse_age;
use crate::base::hash::KeyHash;
use crate::base::limits::HISTORY_WINDOWS;
use crate::base::record::RESERVED_KEY_BYTE;
use crate::base::time::millis;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Windows {
    /// The window of each key, which is zero if it has no history. Transaction records have the longest one.
    pub ms: KeyTimes,
    /// A hash of the windows, or 0 if no key has history.
    pub fingerprint: u64,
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
        let of_client_key = |key: &[u8]| {
            let longest = by_prefix.iter().rfind(|(prefix, _)| key.starts_with(prefix.as_bytes()));
            longest.map_or(default, |(_, window)| *window)
        };
        let longest = by_prefix.values().copied().fold(of_client_key(b""), Duration::max);
        let mut starts = vec![vec![RESERVED_KEY_BYTE]];
        for prefix in by_prefix.keys().map(String::as_bytes) {
            starts.push(prefix.to_vec());
            // UTF-8 has no byte 0xff, so this cannot overflow.
            starts.extend(prefix.split_last().map(|(last, rest)| [rest, &[last + 1]].concat()));
        }
        let window_of = |key: &[u8]| millis(if key == [RESERVED_KEY_BYTE] { longest } else { of_client_key(key) });
        let ms = KeyTimes::sampled(starts.into_iter(), window_of);
        let mut bytes = Vec::new();
        ms.put(&mut bytes);
        Windows { ms, fingerprint: if longest.is_zero() { 0 } else { KeyHash::of(&bytes).fingerprint() | 1 } }
    }

    /// True if any key has history.
    pub(crate) fn is_on(&self) -> bool {
        self.fingerprint != 0
    }

    pub(crate) fn has_history(&self, key: &[u8]) -> bool {
        self.ms.of_key(key) > 0
    }
}

/// Says what [`parse_window`] accepts.
pub(crate) const WINDOW_FORMS: &str = "off, or a duration from 10s to 3650d such as 24h or 7d";

/// Parses a window, which is zero for `off`.
pub(crate) fn parse_window(text: &str) -> Option<Duration> {
    if text.eq_ignore_ascii_case("off") {
        return Some(Duration::ZERO);
    }
    parse_age(text).filter(|window| window.is_zero() || HISTORY_WINDOWS.contains(window))
}
