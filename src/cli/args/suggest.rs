//! Pure. Spelling suggestions for unknown setting names.

use crate::cli::config::settings::{SETTINGS, Setting, Source};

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

/// Returns the setting whose name is closest to `name`, ignoring case, if any is similar enough.
pub(super) fn nearest_setting(name: &str) -> Option<&'static Setting> {
    // A distance costs the product of both lengths, in time and in memory.
    let chars = name.chars().count();
    if SETTINGS.iter().all(|row| chars > 2 * row.env.len()) {
        return None;
    }
    let name = name.to_ascii_uppercase();
    SETTINGS
        .iter()
        .map(|row| (strsim::damerau_levenshtein(row.env, &name), row))
        .min_by_key(|(distance, _)| *distance)
        .filter(|(distance, row)| *distance * 4 <= row.env.len())
        .map(|(_, row)| row)
}

/// Returns the warning for an unknown setting name, with a suggestion if there is one.
pub(in crate::cli) fn unknown_setting_warning(source: &Source, name: &str) -> String {
    let near = || nearest_setting(name).or_else(|| without_prefix(name).and_then(nearest_setting));
    match with_other_prefix(name).or_else(near) {
        Some(row) => format!("{source}: unknown setting {name} (ignored); did you mean {}?", row.env),
        None => format!("{source}: unknown setting {name} (ignored)"),
    }
}

/// True if an unknown environment variable is probably meant for kvstore. Most variables belong to other programs, so
/// this holds only for names that begin with `KVSTORE_` or `CLUSTER_`, names that begin with `NET_` and resemble a
/// setting, and names within one or two edits of a setting.
pub(in crate::cli) fn is_misspelt(name: &str) -> bool {
    // The first belongs to OpenSSL, and is set on many hosts. `kvstore lock` sets the second for its command.
    if matches!(name, "SSL_CERT_FILE" | "KVSTORE_FENCE") {
        return false;
    }
    let is_typo_of = |row: &Setting| strsim::damerau_levenshtein(row.env, name) <= 2;
    let is_net = name.starts_with("NET_");
    name.starts_with("KVSTORE_")
        || name.starts_with("CLUSTER_")
        || is_net && with_other_prefix(name).is_some()
        || nearest_setting(name).is_some_and(|row| is_net || is_typo_of(row))
}

/// Returns `name` without its prefix `KVSTORE_`, `CLUSTER_` or `NET_`, or `None` if it has none of them.
fn without_prefix(name: &str) -> Option<&str> {
    ["KVSTORE_", "CLUSTER_", "NET_"].iter().find_map(|prefix| name.strip_prefix(prefix))
}

/// Returns the setting whose name ends with what follows the prefix of `name`. Users easily confuse the prefixes, or
/// add one to a complete name. If several settings match, the one with the fewest leading words is chosen, and a tie
/// gives `None`.
fn with_other_prefix(name: &str) -> Option<&'static Setting> {
    let suffix = without_prefix(name)?;
    let words_before = |row: &Setting| {
        let before = row.env.strip_suffix(suffix)?;
        let at_word_boundary = before.is_empty() || before.ends_with('_');
        // `KVSTORE_TOKEN` means `CLIENT_TOKEN`, which every node with authentication has, and not `ADMIN_TOKEN`.
        (at_word_boundary && before != "ADMIN_").then(|| before.matches('_').count())
    };
    let fewest = SETTINGS.iter().filter_map(words_before).min()?;
    let mut candidates = SETTINGS.iter().filter(|row| words_before(row) == Some(fewest));
    candidates.next().filter(|_| candidates.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_prefix_leads_to_the_right_name() {
        for (name, intended) in [
            ("CLUSTER_PEERS", "KVSTORE_PEERS"),
            ("CLUSTER_PORT", "NET_PORT"),
            ("CLUSTER_TOKEN", "CLIENT_TOKEN"),
            ("NET_PEERS", "KVSTORE_PEERS"),
            ("NET_TIMEOUT", "NETWORK_TIMEOUT"),
            ("KVSTORE_CLUSTER_SECRET", "CLUSTER_SECRET"),
            ("KVSTORE_WRITE_QUORUM", "CLUSTER_WRITE_QUORUM"),
        ] {
            assert!(is_misspelt(name), "{name}");
            let warning = unknown_setting_warning(&Source::Environment, name);
            let end = format!("{name} (ignored); did you mean {intended}?");
            assert!(warning.ends_with(&end), "{warning}");
        }
    }

    #[test]
    fn unrelated_variables_are_ignored_or_get_no_suggestion() {
        for name in ["NET_GATEWAY", "HOME", "SSL_CERT_FILE", "CLIENT_ID", "PORT", "SIZE"] {
            assert!(!is_misspelt(name), "{name}");
        }
        for name in ["CLUSTER_NAME", "CLUSTER_SIZE", "KVSTORE_SERVICE_HOST"] {
            let warning = unknown_setting_warning(&Source::Environment, name);
            assert!(warning.ends_with("(ignored)"), "{warning}");
        }
    }

    #[test]
    fn a_huge_name_is_not_compared_with_every_setting() {
        assert!(!is_misspelt(&"A".repeat(1 << 20)));
    }
}
