//! Pure. Applies settings from the `.env` file and the environment, with the rules for empty values and quotes. Names
//! that are no setting are left to [`super::names`].

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::Settings;
use super::env_file::{self, Assignment, GROUP_SEPARATOR};
use super::settings::{BadValue, SECRETS, Setting, Source, TokenSource};

impl Settings {
    /// Applies the assignments of a `.env` file. An empty value counts as unset.
    pub(crate) fn apply_file(&mut self, path: &str, assignments: &[Assignment]) -> Result<(), BadValue> {
        let mut last_unset = BTreeMap::new();
        for (at, assignment) in assignments.iter().enumerate() {
            if is_unset(assignment) {
                last_unset.insert(&*assignment.key, at);
            }
        }
        let mut discarded = self.clone();
        for (at, assignment) in assignments.iter().enumerate() {
            let Some(row) = Setting::named(&assignment.key) else { continue };
            let source = Source::File { path: path.to_string(), line: assignment.line };
            if let Some(written) = &assignment.needs_quotes {
                let allowed = "nothing, or a value; if that is white space or begins with #, put it in quotes";
                return Err(BadValue { setting: row.env, source, value: written.clone(), allowed: allowed.to_owned() });
            }
            if is_unset(assignment) {
                self.note_empty(row, source);
            } else if last_unset.get(row.env) > Some(&at) {
                // A later empty assignment unsets this value. The value is still validated.
                discarded.apply(row, &assignment.value, source)?;
            } else {
                self.apply(row, &assignment.value, source)?;
            }
        }
        Ok(())
    }

    /// Applies `variables`, the environment of the process. An empty value counts as unset, because scripts and
    /// containers cannot always omit a variable.
    pub(crate) fn apply_environment(
        &mut self,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<(), BadValue> {
        for (name, value) in variables {
            let Some(row) = name.to_str().and_then(Setting::named) else { continue };
            let bad = |value: String, allowed: &str| BadValue {
                setting: row.env,
                source: Source::Environment,
                value,
                allowed: allowed.to_owned(),
            };
            let value = value.into_string().map_err(|value| bad(value.to_string_lossy().into(), "valid UTF-8"))?;
            let unquoted = env_file::unquoted(&value);
            // Quotes are kept where they may matter: a token is accepted both with and without them, the other members
            // have them in their secret, and a directory with quotes in its name may hold data.
            let is_secret = SECRETS.contains(&row.env);
            let keeps_quotes = is_secret || row.env == "KVSTORE_DIR";
            let plain = env_file::plain_value(&value);
            let is_blank = unquoted.as_deref() == Some("") && !is_secret;
            match unquoted.as_deref().filter(|_| !keeps_quotes || is_blank).unwrap_or(plain) {
                "" if row.env == GROUP_SEPARATOR && env_file::is_mistakable(value.trim_end_matches('\r')) => {
                    self.apply(row, value.trim_end_matches('\r'), Source::Environment)?;
                }
                // This looks like a comment, but may be meant as the value.
                "" if value.starts_with('#') || is_secret && !value.trim().is_empty() => {
                    return Err(bad(value, "a value that does not begin with #"));
                }
                "" => self.note_empty(row, Source::Environment),
                value => self.apply(row, value, Source::Environment)?,
            }
        }
        Ok(())
    }

    /// Gives an empty token or file of tokens a source without a value, so that a node can refuse it.
    fn note_empty(&mut self, row: &Setting, source: Source) {
        if self.token_sources().iter().any(|(kind, _)| row.env.starts_with(kind)) {
            self.sources.entry(row.env).or_insert(source);
        }
    }

    /// Returns each kind of token with the name of its setting.
    pub(in crate::cli) fn token_sources(&self) -> [(&'static str, &TokenSource); 3] {
        [("CLIENT_TOKEN", &self.token), ("CLIENT_READ_TOKEN", &self.read_token), ("ADMIN_TOKEN", &self.admin_token)]
    }
}

fn is_unset(assignment: &Assignment) -> bool {
    // White space remains only of a quoted value, and is a valid separator.
    let value = if assignment.key == GROUP_SEPARATOR { &assignment.value } else { assignment.value.trim() };
    value.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::config::load::apply_bytes;
    use crate::cli::config::names::Checked;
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
        settings.apply_file(".env", &file).unwrap();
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
    fn an_empty_variable_counts_as_absent() {
        let mut settings = Settings::defaults();
        settings.apply_environment(environment(&[("NET_PORT", ""), ("NET_HOST_NAMES", "  # none")])).unwrap();
        assert_eq!(settings, Settings::defaults());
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
            settings.apply_file(".env", &file).map(|()| settings)
        };
        for env in SECRETS {
            let bad = applied(&format!("{env}=#hush-hush-hush-hush")).unwrap_err();
            assert!(bad.allowed.contains("begins with #"), "{bad:?}");
            assert!(bad.to_string().starts_with(&format!("{env} (.env:1)")));
        }
        let quoted = applied("CLUSTER_SECRET='#hush-hush-hush-hush'").unwrap();
        assert_eq!(quoted.cluster_secret.as_deref(), Some("#hush-hush-hush-hush"));
        let absent = applied("CLUSTER_SECRET= # none yet").unwrap();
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
            let applied = apply_bytes(
                ".env",
                format!("{GROUP_SEPARATOR}={value}\r\n").as_bytes(),
                Checked::Everything,
                &mut settings,
            );
            applied.ok().map(|()| separator(settings))
        };
        for value in ["#", "##", " ", "\t", " # ", "#a"] {
            assert_eq!(in_environment(value).as_deref(), Some(value));
            assert_eq!(in_file(value), None, "{value:?}");
            assert_eq!(in_file(&format!("'{value}'")), Some(Some(value.to_owned())));
        }
        let unset = ["", "\r", "''", "  # none"].map(|value| (value, None));
        for (value, expected) in unset.into_iter().chain([(":: # a", Some("::"))]) {
            assert_eq!(in_environment(value).as_deref(), expected);
            assert_eq!(in_file(value).unwrap().as_deref(), expected);
        }
    }

    #[test]
    fn no_value_is_taken_for_a_comment() {
        for row in SETTINGS {
            let file = env_file::parse(&format!("{}=#a value or a comment", row.env)).unwrap();
            assert_eq!(Settings::defaults().apply_file(".env", &file).unwrap_err().setting, row.env);
            let pairs = [(row.env, "#a value or a comment")];
            assert_eq!(Settings::defaults().apply_environment(environment(&pairs)).unwrap_err().setting, row.env);
        }
    }

    #[test]
    fn quotes_around_a_variable_are_removed() {
        let mut settings = Settings::defaults();
        settings
            .apply_environment(environment(&[
                ("NET_PORT", "\"8082\""),
                ("KVSTORE_PEERS", "'a:1,b:2'  # both"),
                ("KVSTORE_SHARDS", "\"\""),
                ("KVSTORE_DIR", "''"),
            ]))
            .unwrap();
        assert_eq!(settings.port, 8082);
        assert_eq!(settings.peers, ["a:1", "b:2"]);
        assert_eq!((settings.shards, &*settings.dir), (None, "./data/node1"));
    }

    /// A member that dropped the quotes at an upgrade would be refused by the others.
    #[test]
    fn a_quoted_secret_keeps_its_quotes() {
        let mut settings = Settings::defaults();
        let secret = "\"0123456789abcdef\"";
        settings.apply_environment(environment(&[("CLUSTER_SECRET", secret)])).unwrap();
        assert_eq!(settings.cluster_secret.as_deref(), Some(secret));
    }

    #[test]
    fn a_blank_value_in_the_file_counts_as_absent_and_a_blank_token_is_noted() {
        for row in SETTINGS {
            let mut settings = Settings::defaults();
            settings.apply_file(".env", &env_file::parse(&format!("{}=", row.env)).unwrap()).unwrap();
            assert_eq!(settings.sources.remove(row.env).is_some(), row.env.contains("TOKEN"), "{}", row.env);
            assert_eq!(settings, Settings::defaults(), "{}", row.env);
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
