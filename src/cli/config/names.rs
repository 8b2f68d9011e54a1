//! Pure. Refuses names that are meant for kvstore and are no setting.
//!
//! The environment and a shared `.env` also hold the variables of other programs. There, a name is ours if it begins
//! with `KVSTORE_`, is a setting with a typo, or is a setting with another of our prefixes.

use std::ffi::OsString;

use super::settings::{SETTINGS, Setting, Source};
use crate::base::spelling;
use crate::cli::StartError;

/// The prefixes that the names of settings have, and that users confuse.
const PREFIXES: [&str; 3] = ["KVSTORE_", "CLUSTER_", "NET_"];
/// The variables of `kvstore lock`, and of the project's scripts and tests.
const TOOL_VARIABLES: [&str; 5] =
    ["KVSTORE_BIN", "KVSTORE_FENCE", "KVSTORE_PROFILE", "KVSTORE_RELEASED", "KVSTORE_TARGET"];
const TEST_PREFIX: &str = "KVSTORE_TEST_";
/// A typo is one edit, or one for this many characters of a long name. More edits would turn `SSL_CERT_FILE` into
/// `TLS_CERT_FILE`, and `NET_HOST` into `NET_PORT`.
const CHARS_PER_TYPO: usize = 7;
/// A name that is refused anyway gets a suggestion from further away.
const CHARS_PER_SUGGESTED_EDIT: usize = 4;

/// Refuses the first of the environment's `variables` that is misspelt.
pub(in crate::cli) fn check_environment(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<(), StartError> {
    for (name, value) in variables {
        let name = name.to_string_lossy();
        if is_misspelt(&name, &value.to_string_lossy()) {
            return Err(unknown_setting(&Source::Environment, &name));
        }
    }
    Ok(())
}

/// True if a variable is meant for kvstore, but is no setting.
pub(super) fn is_misspelt(name: &str, value: &str) -> bool {
    if is_known(name) || is_service_link(name, value) {
        return false;
    }
    let name = name.to_ascii_uppercase();
    name.starts_with("KVSTORE_") || with_other_prefix(&name).is_some() || nearest(&name, CHARS_PER_TYPO).is_some()
}

/// True for a setting, and for a variable of our own tools.
pub(super) fn is_known(name: &str) -> bool {
    Setting::named(name).is_some() || TOOL_VARIABLES.contains(&name) || name.starts_with(TEST_PREFIX)
}

/// True for the variables with which Kubernetes describes each service of a pod's namespace, such as
/// `KVSTORE_SERVICE_HOST`, `KVSTORE_PORT_8081_TCP_ADDR` and `KVSTORE_PORT=tcp://10.0.0.1:8081`.
fn is_service_link(name: &str, value: &str) -> bool {
    let has_port_number = name.split("_PORT_").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    let is_address = name.ends_with("_PORT") && value.contains("://");
    name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT") || has_port_number || is_address
}

/// Returns the error for a name that is no setting.
pub(super) fn unknown_setting(source: &Source, name: &str) -> StartError {
    let hint = match intended_setting(name) {
        Some(row) => format!("did you mean {}?", row.env),
        None => "remove it; docs/configuration.md lists all settings".to_owned(),
    };
    StartError::new(format!("{source}: unknown setting {name}"), hint)
}

fn intended_setting(name: &str) -> Option<&'static Setting> {
    let name = name.to_ascii_uppercase();
    let stem = without_prefix(&name).unwrap_or(&name);
    let last_words = format!("_{stem}");
    with_other_prefix(&name)
        .or_else(|| SETTINGS.iter().find(|row| row.env.ends_with(&last_words)))
        .or_else(|| nearest_setting(&name))
        .or_else(|| nearest_setting(stem))
}

/// Returns the setting whose name is closest to `name`, ignoring case, if any is similar enough to suggest it.
pub(in crate::cli) fn nearest_setting(name: &str) -> Option<&'static Setting> {
    nearest(name, CHARS_PER_SUGGESTED_EDIT)
}

/// Returns the closest setting that takes at most one edit for each `chars_per_edit` characters of its name.
fn nearest(name: &str, chars_per_edit: usize) -> Option<&'static Setting> {
    let edits_max = |setting: &str| (setting.len() / chars_per_edit).max(1);
    spelling::nearest(name, SETTINGS.iter().map(|row| row.env), edits_max).and_then(Setting::named)
}

fn without_prefix(name: &str) -> Option<&str> {
    PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix))
}

/// Returns the setting that differs from `name` only in its prefix, as `KVSTORE_PEERS` does from `CLUSTER_PEERS`.
fn with_other_prefix(name: &str) -> Option<&'static Setting> {
    let stem = without_prefix(name)?;
    // `CLUSTER_URL` is common in other programs, and a node does not use `KVSTORE_URL`.
    let mut candidates = SETTINGS.iter().filter(|row| row.env != "KVSTORE_URL");
    candidates.find(|row| without_prefix(row.env) == Some(stem))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::config::Settings;
    use crate::cli::config::load::apply_bytes;

    /// Returns the results for a variable in the environment, in a shared `.env`, and in a file of `-env-file`.
    fn check_everywhere(name: &str, value: &str) -> [Result<(), StartError>; 3] {
        let line = format!("{name}={value}");
        let in_file = |is_named| apply_bytes(".env", line.as_bytes(), is_named, &mut Settings::defaults());
        [check_environment([(name.into(), value.into())].into_iter()), in_file(false), in_file(true)]
    }

    /// Returns `name` in lower case, with a suffix, with a prefix, and with one typo at each position in turn.
    fn misspellings(name: &str) -> Vec<String> {
        let mut all = vec![name.to_ascii_lowercase(), format!("{name}S"), format!("KVSTORE_{name}")];
        for at in 0..name.len() {
            let mut letters = name.as_bytes().to_vec();
            match at % 3 {
                0 => letters[at] = b'Q',
                1 => letters.swap(at - 1, at),
                _ => drop(letters.remove(at)),
            }
            all.push(String::from_utf8(letters).unwrap());
        }
        all.retain(|misspelt| Setting::named(misspelt).is_none());
        all
    }

    #[test]
    fn every_misspelt_setting_is_refused_with_the_right_name() {
        for row in SETTINGS {
            for name in misspellings(row.env) {
                for result in check_everywhere(&name, "1") {
                    let refused = result.expect_err(&name);
                    assert!(refused.error.ends_with(&format!(": unknown setting {name}")), "{refused:?}");
                    // A typo in the last character of `BLOOM_SIZE_L1` leaves a name that is as close to another.
                    let suggested = intended_setting(&name).expect(&name).env;
                    let distance = |setting| strsim::damerau_levenshtein(setting, &name);
                    assert!(suggested == row.env || distance(suggested) == 1, "{name}: {suggested}");
                    assert_eq!(refused.hint, format!("did you mean {suggested}?"));
                }
            }
        }
    }

    #[test]
    fn a_wrong_prefix_leads_to_the_right_name() {
        for (name, hint) in [
            ("CLUSTER_PEERS", "KVSTORE_PEERS?"),
            ("NET_PEERS", "KVSTORE_PEERS?"),
            ("KVSTORE_PORT", "NET_PORT?"),
            ("KVSTORE_TOKEN", "CLIENT_TOKEN?"),
            ("KVSTORE_WRITE_QUORUM", "CLUSTER_WRITE_QUORUM?"),
            ("KVSTORE_ANYTHING_ELSE", "all settings"),
        ] {
            for result in check_everywhere(name, "8082") {
                assert!(result.expect_err(name).hint.ends_with(hint), "{name}");
            }
        }
    }

    #[test]
    fn variables_of_other_programs_are_refused_only_in_a_named_file() {
        let others = "HOME PORT HISTSIZE CACHE_DIR CACHE_TIME CLIENT_ID CLIENT_SECRET ADMIN_EMAIL CLUSTER_NAME \
            CLUSTER_MODE CLUSTER_URL NET_GATEWAY NET_HOST SSL_CERT_FILE SSL_KEY_FILE SSL_MODE TLS_CRL_FILE \
            KVSTORE_SERVICE_HOST KVSTORE_SERVICE_PORT KVSTORE_SERVICE_PORT_HTTP KVSTORE_PORT KVSTORE_PORT_8081_TCP \
            KVSTORE_PORT_8081_TCP_ADDR KVSTORE_PORT_8081_TCP_PORT KVSTORE_PORT_8081_TCP_PROTO KVSTORE_PEERS_PORT \
            KVSTORE_PEERS_SERVICE_HOST";
        for name in others.split_whitespace() {
            let allowed = check_everywhere(name, "tcp://10.0.0.1:8081").map(|result| result.is_ok());
            assert_eq!(allowed, [true, true, false], "{name}");
        }
    }

    #[test]
    fn variables_of_our_tools_are_allowed() {
        for name in ["KVSTORE_BIN", "KVSTORE_FENCE", "KVSTORE_TEST_NODE", "KVSTORE_URL"] {
            assert_eq!(check_everywhere(name, "1"), [Ok(()), Ok(()), Ok(())], "{name}");
        }
    }

    #[test]
    fn a_huge_name_is_not_compared_with_every_setting() {
        assert!(!is_misspelt(&"A".repeat(1 << 20), ""));
    }
}
