//! Pure. Applies settings from the `.env` file and the environment, with the rules for empty values, quotes and unknown
//! names.

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::Settings;
use super::env_file::{self, Assignment, GROUP_SEPARATOR};
use super::settings::{BadValue, SECRETS, Setting, Source};
use crate::cli::args::suggest::{is_misspelt, unknown_setting_warning};

impl Settings {
    /// Applies the assignments of a `.env` file. Returns a warning for each name that is not a setting. An empty value
    /// counts as unset, except that an empty token is an error, so that authentication is not disabled by mistake.
    pub(crate) fn apply_file(&mut self, path: &str, assignments: &[Assignment]) -> Result<Vec<String>, BadValue> {
        let mut warnings = Vec::new();
        let mut last_unset = BTreeMap::new();
        for (at, assignment) in assignments.iter().enumerate() {
            let row = Setting::named(&assignment.key).filter(|row| is_unset(row, assignment));
            last_unset.extend(row.map(|row| (row.env, at)));
        }
        let mut discarded = self.clone();
        for (at, assignment) in assignments.iter().enumerate() {
            let source = Source::File { path: path.to_string(), line: assignment.line };
            match Setting::named(&assignment.key) {
                Some(row) if assignment.begins_with_hash && SECRETS.contains(&row.env) => {
                    return Err(BadValue {
                        setting: row.env,
                        source,
                        value: String::new(),
                        allowed: "a value that does not begin with #, unless it is in quotes".to_string(),
                    });
                }
                Some(row) if assignment.begins_with_hash => warnings.push(comment_warning(&source, row)),
                Some(row) if is_unset(row, assignment) => {}
                // A later empty assignment unsets this value. The value is still validated.
                Some(row) if last_unset.get(row.env) > Some(&at) => {
                    discarded.apply(row, &assignment.value, source)?;
                }
                Some(row) => self.apply(row, &assignment.value, source)?,
                None => warnings.push(unknown_setting_warning(&source, &assignment.key)),
            }
        }
        Ok(warnings)
    }

    /// Applies `variables`, the environment of the process. Returns a warning for each unknown name that resembles a
    /// setting. An empty value counts as unset, because scripts and containers cannot always omit a variable.
    pub(crate) fn apply_environment(
        &mut self,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Vec<String>, BadValue> {
        let mut warnings = Vec::new();
        for (name, value) in variables {
            // Setting names are ASCII, so a name that is not UTF-8 belongs to another program.
            let Some(name) = name.to_str() else { continue };
            let Some(row) = Setting::named(name) else {
                if is_misspelt(name) {
                    warnings.push(unknown_setting_warning(&Source::Environment, name));
                }
                continue;
            };
            let value = value.into_string().map_err(|value| BadValue {
                setting: row.env,
                source: Source::Environment,
                value: value.to_string_lossy().into_owned(),
                allowed: "valid UTF-8".to_string(),
            })?;
            let unquoted = env_file::unquoted(&value);
            if row.env == "CLUSTER_SECRET" && unquoted.is_some() {
                // The quotes stay part of the secret, because the other members use it in that form.
                warnings.push(
                    "environment: the quotes around CLUSTER_SECRET are part of the secret here, but not in .env: \
                     remove them on all members"
                        .to_string(),
                );
            }
            // Quotes are kept where they may matter: a token is accepted both with and without them, and a directory
            // with quotes in its name may hold data.
            let keeps_quotes = SECRETS.contains(&row.env) || row.env == "KVSTORE_DIR";
            let plain = env_file::plain_value(&value);
            let is_blank = unquoted.as_deref() == Some("") && !SECRETS.contains(&row.env);
            match unquoted.as_deref().filter(|_| !keeps_quotes || is_blank).unwrap_or(plain) {
                // A secret that begins with # looks like a comment. Ignoring it would leave the node unprotected.
                "" if SECRETS.contains(&row.env) && !value.trim().is_empty() => {
                    return Err(BadValue {
                        setting: row.env,
                        source: Source::Environment,
                        value,
                        allowed: "a value that does not begin with #".to_string(),
                    });
                }
                "" if row.env == GROUP_SEPARATOR && env_file::is_mistakable(value.trim_end_matches('\r')) => {
                    self.apply(row, value.trim_end_matches('\r'), Source::Environment)?;
                }
                "" if value.starts_with('#') => warnings.push(comment_warning(&Source::Environment, row)),
                "" => {}
                value => self.apply(row, value, Source::Environment)?,
            }
        }
        Ok(warnings)
    }
}

/// True if the assignment is empty and therefore leaves the setting unset. This never holds for a token.
fn is_unset(row: &Setting, assignment: &Assignment) -> bool {
    let is_token = SECRETS.contains(&row.env) && row.env != "CLUSTER_SECRET";
    // White space remains only of a quoted value, and is a valid separator.
    let value = if row.env == GROUP_SEPARATOR { &assignment.value } else { assignment.value.trim() };
    value.is_empty() && !is_token
}

fn comment_warning(source: &Source, row: &Setting) -> String {
    format!("{source}: {} begins with #, so it is a comment (ignored); a value needs quotes around it", row.env)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::config::load::apply_bytes;
    use crate::cli::config::settings::SETTINGS;

    fn environment(pairs: &[(&str, &str)]) -> impl Iterator<Item = (OsString, OsString)> {
        let own = |&(name, value): &(&str, &str)| (OsString::from(name), OsString::from(value));
        pairs.iter().map(own).collect::<Vec<_>>().into_iter()
    }

    #[test]
    fn flag_beats_environment_beats_file_beats_default() {
        let mut settings = Settings::defaults();
        assert_eq!(settings.source("NET_PORT"), Source::Default);
        let file = env_file::parse("NET_PORT=1001\nMAX_L0_FILES=8\n").unwrap();
        assert!(settings.apply_file(".env", &file).unwrap().is_empty());
        assert_eq!(settings.port, 1001);
        settings.apply_environment(environment(&[("NET_PORT", "1002   # inline")])).unwrap();
        assert_eq!((settings.port, settings.source("NET_PORT")), (1002, Source::Environment));
        settings.apply(Setting::named("NET_PORT").unwrap(), "1003", Source::Flag("port")).unwrap();
        assert_eq!((settings.port, settings.l0_files_max), (1003, 8));
        assert_eq!(settings.source("NET_PORT").to_string(), "-port");
        assert_eq!(settings.source("MAX_L0_FILES").to_string(), ".env:2");
    }

    #[test]
    fn the_error_names_setting_source_value_and_allowed_values() {
        let file = env_file::parse("\nMEMTABLE_SIZE=lots\n").unwrap();
        let bad = Settings::defaults().apply_file("x/.env", &file).unwrap_err();
        assert_eq!(bad.to_string(), "MEMTABLE_SIZE (x/.env:2): \"lots\" is not allowed");
        assert_eq!(bad.allowed, "a size from 64 KB to 1024 MB, such as 67108864 or 64MB");
    }

    #[test]
    fn an_unknown_name_in_the_file_is_a_warning_with_the_nearest_name() {
        let file = env_file::parse("MEMTABLE_SIZ=1\nHOME_PAGE=x\nmax_l0_files=2\n").unwrap();
        let warnings = Settings::defaults().apply_file(".env", &file).unwrap();
        assert_eq!(
            warnings,
            [
                ".env:1: unknown setting MEMTABLE_SIZ (ignored); did you mean MEMTABLE_SIZE?",
                ".env:2: unknown setting HOME_PAGE (ignored)",
                ".env:3: unknown setting max_l0_files (ignored); did you mean MAX_L0_FILES?"
            ]
        );
    }

    #[test]
    fn unknown_variables_cause_a_warning_only_if_meant_for_kvstore() {
        let mut settings = Settings::defaults();
        let warnings = settings
            .apply_environment(environment(&[
                ("KVSTORE_MEMTABLE_SIZE", "1"),
                ("KVSTORE_SERVICE_HOST", "1"),
                ("CLUSTER_READ_QORUM", "1"),
                ("NET_PROT", "1"),
                ("CLIENT_TOKENS", "1"),
                ("KVSTORE_PORT", "1"),
                ("KVSTORE_TOKEN", "1"),
                ("NET_GATEWAY", "1"),
                ("PATH", "/bin"),
                ("NET_PORT", ""),
                ("NET_HOST_NAMES", "  # none"),
            ]))
            .unwrap();
        assert_eq!(
            warnings,
            [
                "environment: unknown setting KVSTORE_MEMTABLE_SIZE (ignored); did you mean MEMTABLE_SIZE?",
                "environment: unknown setting KVSTORE_SERVICE_HOST (ignored)",
                "environment: unknown setting CLUSTER_READ_QORUM (ignored); did you mean CLUSTER_READ_QUORUM?",
                "environment: unknown setting NET_PROT (ignored); did you mean NET_PORT?",
                "environment: unknown setting CLIENT_TOKENS (ignored); did you mean CLIENT_TOKEN?",
                "environment: unknown setting KVSTORE_PORT (ignored); did you mean NET_PORT?",
                "environment: unknown setting KVSTORE_TOKEN (ignored); did you mean CLIENT_TOKEN?",
            ]
        );
        assert_eq!(settings, Settings::defaults(), "an empty value counts as absent");
    }

    #[test]
    fn invalid_utf8_is_rejected_with_the_setting_name() {
        use std::os::unix::ffi::OsStringExt;
        let value = OsString::from_vec(b"./d\xff".to_vec());
        let bad = Settings::defaults().apply_environment([("KVSTORE_DIR".into(), value)].into_iter()).unwrap_err();
        assert_eq!((bad.setting, bad.allowed.as_str()), ("KVSTORE_DIR", "valid UTF-8"));
    }

    #[test]
    fn a_refused_secret_is_not_shown() {
        for env in SECRETS {
            for value in ["#hush", "  # hush"] {
                let bad = Settings::defaults().apply_environment(environment(&[(env, value)])).unwrap_err();
                let text = bad.to_string();
                assert_eq!(text, format!("{env} (environment): its value is not allowed"));
                assert!(!bad.allowed.contains("hush"));
            }
        }
    }

    /// The node would otherwise start without the secret.
    #[test]
    fn a_secret_in_the_file_that_looks_like_a_comment_is_refused() {
        let applied = |text: &str| {
            let mut settings = Settings::defaults();
            let file = env_file::parse(text).unwrap();
            settings.apply_file(".env", &file).map(|_| settings)
        };
        for env in SECRETS {
            let bad = applied(&format!("{env}=#hush-hush-hush-hush")).unwrap_err();
            assert!(bad.allowed.contains("begin with #"), "{bad:?}");
            assert!(bad.to_string().starts_with(&format!("{env} (.env:1)")));
        }
        let quoted = applied("CLUSTER_SECRET='#hush-hush-hush-hush'").unwrap();
        assert_eq!(quoted.cluster_secret.as_deref(), Some("#hush-hush-hush-hush"));
        let absent = applied("CLUSTER_SECRET= # none yet\nNET_HOST_NAMES=#none").unwrap();
        assert_eq!(absent.cluster_secret, None);
    }

    #[test]
    fn a_separator_that_looks_like_a_comment_or_a_blank_never_vanishes() {
        let separator = |settings: Settings| settings.group_separator.map(String::from);
        let in_environment = |value: &str| {
            let mut settings = Settings::defaults();
            settings.apply_environment(environment(&[(GROUP_SEPARATOR, value)])).unwrap();
            separator(settings)
        };
        let in_file = |value: &str| {
            let mut settings = Settings::defaults();
            apply_bytes(".env", format!("{GROUP_SEPARATOR}={value}\r\n").as_bytes(), true, &mut settings).unwrap();
            settings.mistakable_separator.is_none().then(|| separator(settings))
        };
        for value in ["#", "##", " ", "\t", " # ", "#a"] {
            assert_eq!(in_environment(value).as_deref(), Some(value));
            assert_eq!(in_file(value), None, "{value:?}");
            assert_eq!(in_file(&format!("'{value}'")), Some(Some(value.to_owned())));
        }
        let unset = ["", "\r", "''", "  # none", "# no groups here"].map(|value| (value, None));
        for (value, expected) in unset.into_iter().chain([(":: # a", Some("::"))]) {
            assert_eq!(in_environment(value).as_deref(), expected);
            assert_eq!(in_file(value).unwrap().as_deref(), expected);
        }
    }

    #[test]
    fn another_value_that_is_taken_for_a_comment_causes_a_warning() {
        let mut settings = Settings::defaults();
        let file = env_file::parse("CLIENT_TOKEN_FILE=#tokens\nNET_PORT= # usual").unwrap();
        let mut warnings = settings.apply_file(".env", &file).unwrap();
        warnings.extend(settings.apply_environment(environment(&[("KVSTORE_DIR", "#data")])).unwrap());
        let subjects: Vec<_> = warnings.iter().filter_map(|warning| warning.split(" begins").next()).collect();
        assert_eq!(subjects, [".env:1: CLIENT_TOKEN_FILE", "environment: KVSTORE_DIR"]);
        assert_eq!(settings, Settings::defaults());
    }

    #[test]
    fn quotes_around_a_variable_are_removed() {
        let mut settings = Settings::defaults();
        let warnings = settings
            .apply_environment(environment(&[
                ("NET_PORT", "\"8082\""),
                ("KVSTORE_PEERS", "'a:1,b:2'  # both"),
                ("KVSTORE_SHARDS", "\"\""),
                ("KVSTORE_DIR", "''"),
            ]))
            .unwrap();
        assert!(warnings.is_empty(), "{warnings:?}");
        assert_eq!(settings.port, 8082);
        assert_eq!(settings.peers, ["a:1", "b:2"]);
        assert_eq!((settings.shards, &*settings.dir), (None, "./data/node1"));
    }

    /// A member that dropped the quotes at an upgrade would be refused by the others.
    #[test]
    fn a_quoted_secret_keeps_its_quotes_and_causes_a_warning() {
        let mut settings = Settings::defaults();
        let secret = "\"0123456789abcdef\"";
        let warnings = settings.apply_environment(environment(&[("CLUSTER_SECRET", secret)])).unwrap();
        assert_eq!(settings.cluster_secret.as_deref(), Some(secret));
        assert!(warnings[0].contains("quotes"), "{warnings:?}");
    }

    #[test]
    fn a_blank_value_in_the_file_counts_as_absent_except_for_tokens() {
        for row in SETTINGS {
            let mut settings = Settings::defaults();
            let file = env_file::parse(&format!("{}=", row.env)).unwrap();
            let applied = settings.apply_file(".env", &file);
            match row.env {
                "CLIENT_TOKEN" | "CLIENT_READ_TOKEN" | "ADMIN_TOKEN" => {
                    assert!(applied.is_err(), "{}", row.env)
                }
                _ => {
                    assert_eq!(applied, Ok(vec![]), "{}", row.env);
                    assert_eq!(settings, Settings::defaults(), "{}", row.env);
                }
            }
        }
    }

    #[test]
    fn an_empty_assignment_unsets_an_earlier_one() {
        let mut settings = Settings::defaults();
        let file = env_file::parse("KVSTORE_PEERS=a:1\nKVSTORE_PEERS=\n").unwrap();
        settings.apply_file(".env", &file).unwrap();
        assert!(settings.peers.is_empty());
        let file = env_file::parse("NET_PORT=x\nNET_PORT=\n").unwrap();
        assert!(settings.apply_file(".env", &file).is_err());
    }

    #[test]
    fn many_assignments_take_linear_time() {
        let text = "NET_PORT=1001\nNET_PORT=\n".to_owned() + &"NET_PORT=1002\n".repeat(50_000);
        let mut settings = Settings::defaults();
        settings.apply_file(".env", &env_file::parse(&text).unwrap()).unwrap();
        assert_eq!(settings.port, 1002);
    }
}
