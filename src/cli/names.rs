//! Pure. Names that are no setting's: which setting was meant, and whether any was.

use super::settings::{SETTINGS, Setting, Source};

/// The setting whose name is most like `name`, if any is similar enough. Case does not count.
pub(super) fn nearest(name: &str) -> Option<&'static Setting> {
    let name = name.to_ascii_uppercase();
    SETTINGS
        .iter()
        .map(|row| (strsim::damerau_levenshtein(row.env, &name), row))
        .min_by_key(|(distance, _)| *distance)
        .filter(|(distance, row)| *distance * 4 <= row.env.len())
        .map(|(_, row)| row)
}

/// The warning about a name that is no setting's.
pub(super) fn unknown(source: &Source, name: &str) -> String {
    let near = || nearest(name).or_else(|| bare(name).and_then(nearest));
    match with_other_prefix(name).or_else(near) {
        Some(row) => format!(
            "{source}: unknown setting {name} (ignored); did you mean {}?",
            row.env
        ),
        None => format!("{source}: unknown setting {name} (ignored)"),
    }
}

/// Whether this variable of the environment is meant for us, although no setting has its name. The environment is full
/// of other programs' names, so this holds for all that begin with `KVSTORE_` or `CLUSTER_`, for those that begin with
/// `NET_` and resemble a setting, and for any name that is one or two slips away from a setting's.
pub(super) fn is_misspelt(name: &str) -> bool {
    // OpenSSL's, and set on many machines.
    if name == "SSL_CERT_FILE" {
        return false;
    }
    let slip = |row: &Setting| strsim::damerau_levenshtein(row.env, name) <= 2;
    let is_net = name.starts_with("NET_");
    name.starts_with("KVSTORE_")
        || name.starts_with("CLUSTER_")
        || is_net && with_other_prefix(name).is_some()
        || nearest(name).is_some_and(|row| is_net || slip(row))
}

/// A name without the prefix that settings of its kind have.
fn bare(name: &str) -> Option<&str> {
    ["KVSTORE_", "CLUSTER_", "NET_"]
        .iter()
        .find_map(|prefix| name.strip_prefix(prefix))
}

/// The setting that ends as this name does behind its prefix: the prefixes are easily mixed up, or put before a whole
/// name. Of several the one with the shortest prefix is meant, if there is one.
fn with_other_prefix(name: &str) -> Option<&'static Setting> {
    let bare = bare(name)?;
    let words_before = |row: &Setting| {
        let before = row.env.strip_suffix(bare)?;
        let is_whole = before.is_empty() || before.ends_with('_');
        // Who writes KVSTORE_TOKEN means the token that every guarded node has.
        (is_whole && before != "ADMIN_").then(|| before.matches('_').count())
    };
    let fewest = SETTINGS.iter().filter_map(words_before).min()?;
    let mut meant = SETTINGS
        .iter()
        .filter(|row| words_before(row) == Some(fewest));
    meant.next().filter(|_| meant.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_prefix_leads_to_the_right_name() {
        for (name, meant) in [
            ("CLUSTER_PEERS", "KVSTORE_PEERS"),
            ("CLUSTER_PORT", "NET_PORT"),
            ("CLUSTER_TOKEN", "CLIENT_TOKEN"),
            ("NET_PEERS", "KVSTORE_PEERS"),
            ("NET_TIMEOUT", "NETWORK_TIMEOUT"),
            ("KVSTORE_CLUSTER_SECRET", "CLUSTER_SECRET"),
            ("KVSTORE_WRITE_QUORUM", "CLUSTER_WRITE_QUORUM"),
        ] {
            assert!(is_misspelt(name), "{name}");
            let warning = unknown(&Source::Environment, name);
            let end = format!("{name} (ignored); did you mean {meant}?");
            assert!(warning.ends_with(&end), "{warning}");
        }
    }

    #[test]
    fn names_of_others_are_left_alone_and_nothing_is_guessed() {
        for name in [
            "NET_GATEWAY",
            "HOME",
            "SSL_CERT_FILE",
            "CLIENT_ID",
            "PORT",
            "SIZE",
        ] {
            assert!(!is_misspelt(name), "{name}");
        }
        for name in ["CLUSTER_NAME", "CLUSTER_SIZE", "KVSTORE_SERVICE_HOST"] {
            let warning = unknown(&Source::Environment, name);
            assert!(warning.ends_with("(ignored)"), "{warning}");
        }
    }
}
