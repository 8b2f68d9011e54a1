//! Rejects metaphors in identifiers and file names, where the field has a standard term.

use std::collections::BTreeSet;

use crate::source::{Source, identifiers};

/// Words that identifiers and file names must not contain, each with the term to use. Their plurals are rejected too.
const RETIRED: &[(&str, &str)] = &[
    ("acquit", "mark healthy"),
    ("anew", "reset"),
    ("asker", "reply to"),
    ("ayes", "accepts"),
    ("bell", "notify"),
    ("calm", "stable"),
    ("canvass", "quorum query"),
    ("census", "cluster status"),
    ("chore", "task"),
    ("crammed", "over budget"),
    ("deputies", "standbys"),
    ("deputy", "standby"),
    ("desk", "state"),
    ("door", "API, access policy or fence"),
    ("doorway", "I/O"),
    ("doze", "idle wait"),
    ("enlist", "add"),
    ("errand", "request"),
    ("farewell", "graceful close"),
    ("fleet", "cluster"),
    ("frugal", "low on space"),
    ("grave", "tombstone"),
    ("greet", "accept"),
    ("healing", "repair"),
    ("heed", "check"),
    ("heir", "replacement"),
    ("hollow", "wiped"),
    ("hopeless", "exhausted"),
    ("journal", "log"),
    ("leeway", "tolerance"),
    ("mend", "scrub"),
    ("motion", "compare-and-set request"),
    ("newborn", "initial"),
    ("ordeal", "faults"),
    ("outbid", "preempted"),
    ("outrun", "rolled back"),
    ("patience", "timeout"),
    ("pulse", "heartbeat or generation"),
    ("regroup", "epoch change"),
    ("roster", "members"),
    ("seat", "member"),
    ("steward", "proposer"),
    ("stranger", "foreign peer"),
    ("town", "cluster"),
    ("trio", "three nodes"),
];

/// Identifiers that cannot change: released public fields and variants, and names that are stored or sent.
const EXCEPTIONS: &[&str] = &["ayes", "graves_from", "hollow", "seats"];

/// Splits a name in snake case or camel case, or a path, into its words in lower case.
fn words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut is_after_lowercase = false;
    for c in name.chars() {
        if c.is_uppercase() && is_after_lowercase {
            spaced.push(' ');
        }
        spaced.push(if c.is_alphabetic() { c.to_ascii_lowercase() } else { ' ' });
        is_after_lowercase = c.is_lowercase();
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

/// Returns a complaint if `name` contains a retired word.
fn check_name(name: &str) -> Option<String> {
    words(name).iter().find_map(|word| {
        let singular = word.strip_suffix('s').unwrap_or(word);
        let (retired, term) = RETIRED.iter().find(|(metaphor, _)| metaphor == word || *metaphor == singular)?;
        Some(format!("{name}: say \"{term}\" instead of \"{retired}\""))
    })
}

pub(crate) fn check_vocabulary(source: &Source) -> Vec<String> {
    if source.has_released_names() {
        return Vec::new();
    }
    let mut complaints = Vec::from_iter(check_name(&source.path));
    let mut checked = BTreeSet::from_iter(EXCEPTIONS.iter().copied());
    for (at, line) in source.code.lines().enumerate() {
        let names = identifiers(line).filter(|name| checked.insert(name));
        complaints.extend(names.filter_map(check_name).map(|what| source.complain(at + 1, what)));
    }
    complaints
}

#[cfg(test)]
mod planted {
    use super::*;

    #[test]
    fn retired_words_are_found_in_names_only() {
        for (path, text, count) in [
            ("src/a.rs", "struct TestTown;", 1),
            ("src/a.rs", "const READ_PATIENCE: u8 = 1;", 1),
            ("tests/a.rs", "let open_errands = 2;", 1),
            ("src/steward/mod.rs", "", 1),
            ("src/a.rs", "fn amend(epoch: Epoch) { epoch.seats; \"desk\"; } // town", 0),
            ("src/compat/a.rs", "pub use LogHandler as Journal;", 0),
        ] {
            assert_eq!(check_vocabulary(&Source::new(path, text)).len(), count, "{path}: {text}");
        }
    }
}
