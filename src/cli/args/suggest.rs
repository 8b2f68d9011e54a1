//! Pure. Suggestions for flags that other servers have.

/// Flags of a node, with the names that other servers have for them.
const FLAG_SYNONYMS: [(&str, &[&str]); 4] = [
    ("dir", &["data-dir", "datadir", "data", "directory", "dbpath", "path", "store"]),
    ("peers", &["seeds", "members", "nodes", "initial-cluster"]),
    ("listen", &["bind", "host", "addr", "address"]),
    ("env-file", &["config", "config-file"]),
];

/// Returns the flag that a user of another server means by the unknown flag `argument`.
pub(super) fn flag_for_synonym(argument: &str) -> Option<String> {
    let name = argument.strip_prefix('-')?.replace('_', "-");
    let (flag, _) = FLAG_SYNONYMS.iter().find(|(_, synonyms)| synonyms.contains(&name.as_str()))?;
    Some(format!("-{flag}"))
}
