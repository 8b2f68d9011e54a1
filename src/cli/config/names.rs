//! Pure. Refuses names that are meant for kvstore and are no setting.
//!
//! The environment and a shared `.env` also hold the variables of other programs, and those of scripts and applications
//! that use kvstore. There, a name is ours only if it resembles a setting, or is `KVSTORE_` with a word of a setting
//! whose absence would be dangerous.

use std::ffi::OsString;

use super::settings::{SETTINGS, Setting, Source};
use crate::base::spelling;
use crate::cli::StartError;

/// The prefixes that the names of settings have, and that users confuse.
const PREFIXES: [&str; 3] = ["KVSTORE_", "CLUSTER_", "NET_"];
/// The variables of `kvstore lock`, and of the project's scripts and tests.
const TOOL_VARIABLES: [&str; 6] =
    ["KVSTORE_BIN", "KVSTORE_FENCE", "KVSTORE_GUARD", "KVSTORE_PROFILE", "KVSTORE_RELEASED", "KVSTORE_TARGET"];
const TEST_PREFIX: &str = "KVSTORE_TEST_";
/// Names that resemble a setting, but that other programs and the applications of kvstore commonly have.
const COMMON_NAMES: [&str; 17] = [
    "CCACHE_SIZE",
    "CLUSTER_DIR",
    "CLUSTER_PORT",
    "CLUSTER_URL",
    "CORS_ORIGIN",
    "DISK_LIMIT",
    "KVSTORE_PORT",
    "KVSTORE_URI",
    "KVSTORE_URLS",
    "MTLS_CA_FILE",
    "MTLS_CERT_FILE",
    "MTLS_KEY_FILE",
    "MTLS_MODE",
    "NEST_PORT",
    "NEXT_PORT",
    "NET_URL",
    "TRUST_PROXIES",
];
/// After `KVSTORE_`, these words show a guess at a setting without which a node would be open, alone, or elsewhere than
/// its data.
const SAFETY_WORDS: [&str; 15] = [
    "AUTH",
    "CERT",
    "CONSISTENCY",
    "DATA",
    "DATADIR",
    "DIRECTORY",
    "MEMBERS",
    "PASSWORD",
    "PEERS",
    "QUORUM",
    "REPLICATION",
    "SECRET",
    "SSL",
    "TLS",
    "TOKEN",
];
/// A safety word may have one typo for this many characters.
const CHARS_PER_TYPO_IN_WORD: usize = 5;
/// A typo is one edit, or one for this many characters of a long name. More edits would turn `SSL_CERT_FILE` into
/// `TLS_CERT_FILE`, and `NET_HOST` into `NET_PORT`.
const CHARS_PER_TYPO: usize = 7;
/// A name that is refused anyway gets a suggestion from further away.
const CHARS_PER_SUGGESTED_EDIT: usize = 4;

/// Refuses the first of the environment's `variables` that a node would refuse as misspelt.
pub(in crate::cli) fn check_environment(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<(), StartError> {
    Checked::AllSettings.check(variables)
}

/// Which variables of the environment or of a file must be right.
#[derive(Clone, Copy)]
pub(in crate::cli) enum Checked<'a> {
    /// Each one, as in a file that `-env-file` names.
    Everything,
    /// Those that are meant for kvstore.
    AllSettings,
    /// These settings and their misspellings. A command ignores all others.
    Only(&'a [&'a str]),
}

impl Checked<'_> {
    /// True if `name` is a setting that is applied.
    pub(super) fn uses(self, name: &str) -> bool {
        match self {
            Checked::Everything | Checked::AllSettings => Setting::named(name).is_some(),
            Checked::Only(settings) => settings.contains(&name),
        }
    }

    /// True if a variable is no setting, and is refused for that.
    pub(super) fn refuses(self, name: &str, value: &str) -> bool {
        let upper = name.to_ascii_uppercase();
        match self {
            _ if is_known(name) => false,
            Checked::Everything => true,
            _ if is_common(name, value) || is_service_link(name, value) => false,
            Checked::AllSettings => resembled_setting(&upper).is_some() || has_safety_word(&upper),
            Checked::Only(settings) => resembled_setting(&upper).is_some_and(|row| settings.contains(&row.env)),
        }
    }

    /// Refuses the first of the environment's `variables` that is misspelt.
    pub(super) fn check(self, variables: impl Iterator<Item = (OsString, OsString)>) -> Result<(), StartError> {
        for (name, value) in variables {
            let name = name.to_string_lossy();
            if self.refuses(&name, &value.to_string_lossy()) {
                return Err(unknown_setting(&Source::Environment, &name));
            }
        }
        Ok(())
    }
}

/// True for a setting, and for a variable of our own tools.
fn is_known(name: &str) -> bool {
    Setting::named(name).is_some() || TOOL_VARIABLES.contains(&name) || name.starts_with(TEST_PREFIX)
}

fn is_common(name: &str, value: &str) -> bool {
    // `CLUSTER_ZONE` commonly names one zone of a cloud. With a list of `member=zone`, it is a typo.
    COMMON_NAMES.contains(&name) || name == "CLUSTER_ZONE" && !value.contains('=')
}

/// Returns the setting that `name` is with a typo, with another of our prefixes, or with a needless `KVSTORE_`.
fn resembled_setting(name: &str) -> Option<&'static Setting> {
    with_other_prefix(name)
        .or_else(|| nearest(name, CHARS_PER_TYPO))
        .or_else(|| nearest(name.strip_prefix("KVSTORE_")?, CHARS_PER_TYPO))
}

fn has_safety_word(name: &str) -> bool {
    let is_safety_word =
        |word| spelling::nearest(word, SAFETY_WORDS, |known| known.len() / CHARS_PER_TYPO_IN_WORD).is_some();
    name.strip_prefix("KVSTORE_").is_some_and(|rest| rest.split('_').any(is_safety_word))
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
    SETTINGS.iter().find(|row| without_prefix(row.env) == Some(stem))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::config::Settings;
    use crate::cli::config::load::apply_bytes;

    /// Returns the results for a variable in the environment, in a shared `.env`, and in a file of `-env-file`.
    fn check_everywhere(name: &str, value: &str) -> [Result<(), StartError>; 3] {
        let line = format!("{name}={value}");
        let in_file = |checked| apply_bytes(".env", line.as_bytes(), checked, &mut Settings::defaults());
        [
            check_environment([(name.into(), value.into())].into_iter()),
            in_file(Checked::AllSettings),
            in_file(Checked::Everything),
        ]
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
        all.retain(|misspelt| Setting::named(misspelt).is_none() && !is_common(misspelt, "1"));
        all
    }

    #[test]
    #[ignore = "long run"]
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
            ("KVSTORE_LISTEN", "NET_LISTEN?"),
            ("KVSTORE_TOKEN", "CLIENT_TOKEN?"),
            ("KVSTORE_WRITE_QUORUM", "CLUSTER_WRITE_QUORUM?"),
            ("KVSTORE_SECRET", "CLUSTER_SECRET?"),
            ("KVSTORE_HISTORY", "HISTORY?"),
            ("KVSTORE_AUTH_TOKN", "all settings"),
            ("KVSTORE_DATA_DIR", "all settings"),
            ("KVSTORE_USE_TLS", "all settings"),
            ("KVSTORE_PASSWORD", "all settings"),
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
            KVSTORE_PEERS_SERVICE_HOST CLUSTER_ZONE KVSTORE_VERSION KVSTORE_IMAGE KVSTORE_IMAGE_TAG KVSTORE_HOST \
            KVSTORE_HOME KVSTORE_TIMEOUT KVSTORE_PREFIX KVSTORE_ENABLED KVSTORE_NAMESPACE KVSTORE_BACKUP_DIR";
        for name in others.split_whitespace().chain(COMMON_NAMES) {
            let allowed = check_everywhere(name, "tcp://10.0.0.1:8081").map(|result| result.is_ok());
            assert_eq!(allowed, [true, true, false], "{name}");
        }
    }

    #[test]
    fn a_common_name_needs_its_entry_and_a_list_of_zones_is_ours() {
        for name in COMMON_NAMES {
            assert!(resembled_setting(name).is_some() && !Checked::AllSettings.refuses(name, "8081"), "{name}");
        }
        assert!(Checked::AllSettings.refuses("CLUSTER_ZONE", "a:1=east,b:1=west"));
    }

    #[test]
    fn variables_of_our_tools_are_allowed() {
        for name in ["KVSTORE_BIN", "KVSTORE_FENCE", "KVSTORE_TEST_NODE", "KVSTORE_URL"] {
            assert_eq!(check_everywhere(name, "1"), [Ok(()), Ok(()), Ok(())], "{name}");
        }
    }

    #[test]
    fn a_huge_name_is_not_compared_with_every_setting() {
        assert!(!Checked::AllSettings.refuses(&"A".repeat(1 << 20), ""));
    }
}
