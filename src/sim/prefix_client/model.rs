//! Pure. The values that the keys of one directory may have, if one client sends one `quorum` request at a time.
//!
//! The history checker does not serve here. The deletion of a prefix reports no versions, and after such a deletion it
//! accepts any absence.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The keys of a directory. Some are prefixes of others, and `.` and `0` are the neighbours of `/` in byte order.
pub(super) const KEYS: [&str; 8] = ["a", "a.", "a/", "a/b/1", "a/b/2", "a/é", "a0", "c/1"];

/// An entry of a listing: a key, or a common prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub name: String,
    pub is_prefix: bool,
    /// The number of the value, if the response shows it.
    pub value: Option<u64>,
}

/// The writes of one key that a read may return. `None` is a deletion.
#[derive(Debug, Default)]
struct Writes {
    acked: Option<u64>,
    /// The writes with an unknown outcome, which may take effect at any time.
    in_doubt: Vec<Option<u64>>,
}

impl Writes {
    fn possible(&self) -> impl Iterator<Item = Option<u64>> {
        self.in_doubt.iter().copied().chain([self.acked])
    }

    fn is_certainly_present(&self) -> bool {
        self.possible().all(|value| value.is_some())
    }
}

#[derive(Debug)]
pub(in crate::sim) struct Directory {
    pub path: String,
    keys: BTreeMap<String, Writes>,
    /// The prefixes whose deletion got no response, so that it may not have listed its keys yet.
    pub(super) unanswered_deletions: Vec<String>,
    /// The number of keys that were created after such a deletion, and may be removed by it.
    pub(super) excused_keys: u64,
}

impl Directory {
    pub(super) fn new(path: String) -> Directory {
        Directory { path, keys: BTreeMap::new(), unanswered_deletions: Vec::new(), excused_keys: 0 }
    }

    /// True if most keys have a write with an unknown outcome, so that little can be checked.
    pub(super) fn is_mostly_in_doubt(&self) -> bool {
        2 * self.keys.values().filter(|writes| !writes.in_doubt.is_empty()).count() > self.keys.len().max(KEYS.len())
    }

    /// True if no key has an acknowledged value, so that a read could leave nothing out.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.values().all(|writes| writes.acked.is_none())
    }

    /// Records a put that was acknowledged, or whose outcome is unknown. `None` is the expiry of its value.
    pub(super) fn put(&mut self, key: &str, value: Option<u64>, is_acked: bool) {
        let writes = self.keys.entry(key.to_owned()).or_default();
        if !writes.in_doubt.contains(&None) && self.unanswered_deletions.iter().any(|prefix| key.starts_with(prefix)) {
            writes.in_doubt.push(None);
            self.excused_keys += 1;
        }
        if is_acked {
            writes.acked = value;
        } else {
            writes.in_doubt.push(value)
        }
    }

    /// Records the deletion of a prefix, and returns how many keys it may have counted.
    pub(super) fn delete(&mut self, prefix: &str, is_acked: bool) -> RangeInclusive<usize> {
        let (mut least, mut most) = (0, 0);
        for (_, writes) in self.keys.iter_mut().filter(|item| item.0.starts_with(prefix)) {
            least += usize::from(writes.is_certainly_present());
            most += writes.possible().flatten().count();
            // The tombstone of a failed deletion hides the key from this one, even if only one replica has it.
            if !writes.in_doubt.contains(&None) {
                if is_acked {
                    writes.acked = None;
                } else {
                    writes.in_doubt.push(None);
                }
            }
        }
        least..=most
    }

    /// Checks the entries of a response, in ascending order. `entry_of` returns the name under which a key is listed
    /// and whether that is a common prefix, or `None` if the key was not requested.
    pub(super) fn check(
        &self,
        entries: &[Entry],
        entry_of: impl Fn(&str) -> Option<(&str, bool)>,
    ) -> Result<(), String> {
        if !entries.is_sorted_by(|a, b| a.name < b.name) {
            return Err("the entries are repeated or out of order".to_owned());
        }
        let mut is_explained = vec![false; entries.len()];
        for (key, writes) in &self.keys {
            let Some(listed) = entry_of(key) else {
                continue;
            };
            match entries.binary_search_by(|entry| (entry.name.as_str(), entry.is_prefix).cmp(&listed)) {
                Ok(at) => {
                    let is_shown = |value| entries[at].value.is_none_or(|shown| shown == value);
                    is_explained[at] |= writes.possible().flatten().any(is_shown);
                }
                Err(_) if writes.is_certainly_present() => {
                    return Err(format!("{key} is left out, after {writes:?}"));
                }
                Err(_) => {}
            }
        }
        if let Some((entry, _)) = entries.iter().zip(is_explained).find(|pair| !pair.1) {
            let writes = self.keys.get(&entry.name);
            return Err(format!("no write explains {entry:?}, after {writes:?}"));
        }
        Ok(())
    }
}

/// Returns the name under which a scan lists `key`, and whether that is a common prefix.
pub(super) fn listed_as<'k>(key: &'k str, prefix: &str, delimiter: &str) -> Option<(&'k str, bool)> {
    let found = key.strip_prefix(prefix)?.find(delimiter);
    Some(match found.filter(|_| !delimiter.is_empty()) {
        Some(at) => (&key[..prefix.len() + at + delimiter.len()], true),
        None => (key, false),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// True if the top level may be listed as these names. A key has the value 1.
    fn allows(directory: &Directory, names: &str) -> bool {
        let entries = names.split_whitespace().map(|name| Entry {
            name: name.to_owned(),
            is_prefix: name.ends_with('/'),
            value: (!name.ends_with('/')).then_some(1),
        });
        let entries: Vec<Entry> = entries.collect();
        directory.check(&entries, |key| listed_as(key, "", "/")).is_ok()
    }

    #[test]
    fn a_listing_shows_acknowledged_writes_and_may_show_those_in_doubt() {
        let mut directory = Directory::new(String::new());
        for (key, is_acked) in [("a", true), ("a/b/1", true), ("c/1", false)] {
            directory.put(key, Some(1), is_acked);
        }
        assert!(allows(&directory, "a a/") && allows(&directory, "a a/ c/"));
        for wrong in ["a", "a/ a", "a a/ a/", "a a/ a0", "a a/b/1"] {
            assert!(!allows(&directory, wrong), "{wrong}");
        }
        assert_eq!(directory.delete("a/", true), 1..=1);
        assert!(allows(&directory, "a") && !allows(&directory, "a a/"));
        assert_eq!(directory.delete("", false), 1..=2);
        assert!(allows(&directory, "a") && allows(&directory, ""));
        directory.put("a", Some(2), true);
        assert!(!allows(&directory, "a"));
    }

    /// Seed 8017860: a node ran a deletion long after the client had given up on it.
    #[test]
    fn an_unanswered_deletion_may_remove_later_keys_with_its_prefix() {
        let mut directory = Directory::new(String::new());
        directory.unanswered_deletions.push("a".to_owned());
        for key in ["a0", "a0", "c/1"] {
            directory.put(key, Some(1), true);
        }
        assert!(allows(&directory, "a0 c/") && allows(&directory, "c/"));
        assert!(!allows(&directory, "a0"));
        assert_eq!(directory.excused_keys, 1);
    }
}
