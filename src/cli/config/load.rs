//! Loads the settings from `.env`, the environment and the flags, in order of increasing precedence.
//!
//! A `.env` that is found in the working directory may belong to another program. Therefore only a line about a kvstore
//! setting can cause an error. Lines whose names resemble no setting are counted but not printed, because they may be
//! part of a secret. A file named by `-env-file` is meant for kvstore, so every line of it is validated.

use std::path::Path;

use super::Settings;
use super::env_file::{self, ParsedFile};
use super::paths::{SHELL_EXPANSION_HINT, resolve_data_dir, shell_expand};
use super::settings::{SETTINGS, Setting, Source};
use super::zones::adopt_replication_factor;
use crate::base::text;
use crate::cli::args::Args;
use crate::cli::args::suggest::is_misspelt;
use crate::cli::{StartError, invalid_setting};
use crate::rt::blocking_fs;

/// Loads the settings, and returns them with any warnings about their sources.
pub(in crate::cli) fn load_settings(args: &Args) -> Result<(Settings, Vec<String>), StartError> {
    let mut settings = Settings::defaults();
    let mut warnings = read_file(args.env_file.as_deref(), &mut settings)?;
    let env_warnings = settings.apply_environment(std::env::vars_os()).map_err(invalid_setting)?;
    warnings.extend(env_warnings);
    for (flag, value) in &args.values {
        let row = SETTINGS.iter().find(|row| row.flag == Some(flag)).expect("args are read from the same table");
        match settings.apply(row, value, Source::Flag(flag)) {
            // An empty value counts as unset, because scripts pass flags such as `-shards=$SHARDS`. The exception is
            // `-dir`, where falling back to another directory would be dangerous.
            Err(_) if value.trim().is_empty() && *flag != "dir" => {}
            applied => applied.map_err(invalid_setting)?,
        }
    }
    adopt_replication_factor(&mut settings)?;
    let holds_data = |dir: &str| {
        let names = blocking_fs::list(Path::new(dir)).unwrap_or_default();
        names.iter().any(|name| name == "NODE" || name == "NODE.bak")
    };
    let dir_warning = resolve_data_dir(&mut settings, env_var, holds_data).map_err(invalid_setting)?;
    warnings.extend(dir_warning);
    Ok((settings, warnings))
}

/// Returns an environment variable, if it is set and is valid UTF-8.
pub(super) fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Applies the file `named`, or else `.env` if that exists. Returns the warnings.
fn read_file(named: Option<&str>, settings: &mut Settings) -> Result<Vec<String>, StartError> {
    let path = named.unwrap_or(".env");
    let bytes = blocking_fs::read_small(Path::new(path)).map_err(|error| {
        StartError::new(
            format!("{path} cannot be read: {error}"),
            "name another file with -env-file (/dev/null for none)",
        )
    })?;
    let Some(bytes) = bytes else {
        if named.is_none() {
            return Ok(Vec::new());
        }
        let hint = match shell_expand(path, env_var) {
            Some(intended) => format!("name {intended}: {SHELL_EXPANSION_HINT}"),
            None => "-env-file names a file of NAME=value lines (/dev/null for none)".to_string(),
        };
        return Err(StartError::usage(format!("-env-file {path:?} does not exist"), hint));
    };
    apply_bytes(path, &bytes, named.is_some(), settings)
}

/// Applies the content of an env file, and returns the warnings. `is_named` is true if `-env-file` named the file.
pub(in crate::cli) fn apply_bytes(
    path: &str,
    bytes: &[u8],
    is_named: bool,
    settings: &mut Settings,
) -> Result<Vec<String>, StartError> {
    let text = text::decode(bytes);
    let mut parsed = env_file::parse_lenient(&text.text, |name| Setting::named(name).is_some());
    let damaged = parsed.assignments.iter().find(|assignment| {
        let is_setting = Setting::named(&assignment.key).is_some();
        text.is_damaged && is_setting && assignment.value.contains('\u{fffd}')
    });
    if let Some(damaged) = damaged {
        return Err(StartError::new(
            format!("{path}:{}: {} is not valid UTF-8", damaged.line, damaged.key),
            "save the file as UTF-8, or name another one with -env-file",
        ));
    }
    let unrelated = (!is_named).then(|| remove_unrelated_lines(&mut parsed)).flatten();
    if let Some((bad, _)) = parsed.malformed.first() {
        return Err(StartError::new(
            format!("{path}:{}: {}", bad.line, bad.why),
            "lines are NAME=value; name another file with -env-file (/dev/null for none)",
        ));
    }
    let mut warnings = settings.apply_file(path, &parsed.assignments).map_err(invalid_setting)?;
    settings.mistakable_separator =
        parsed.mistakable_separator.map(|line| Source::File { path: path.to_owned(), line });
    warnings.extend(unrelated.map(|(count, line)| {
        let lines = if count == 1 { "line is" } else { "lines are" };
        format!("{path}: {count} {lines} about no setting of kvstore (ignored), the first at {line}")
    }));
    Ok(warnings)
}

/// Removes the lines that do not concern a kvstore setting. If there were any, returns their count and the first line
/// number.
fn remove_unrelated_lines(parsed: &mut ParsedFile) -> Option<(usize, usize)> {
    let mut unrelated = Vec::new();
    let mut keep = |is_relevant: bool, line: usize| {
        if !is_relevant {
            unrelated.push(line);
        }
        is_relevant
    };
    parsed.assignments.retain(|assignment| {
        let is_relevant =
            Setting::named(&assignment.key).is_some() || is_misspelt(&assignment.key.to_ascii_uppercase());
        keep(is_relevant, assignment.line)
    });
    parsed.malformed.retain(|(bad, head)| {
        let mut words = head.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        keep(words.any(|word| Setting::named(word).is_some()), bad.line)
    });
    unrelated.iter().min().map(|first| (unrelated.len(), *first))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply_default_file(text: &str) -> (Settings, Result<Vec<String>, StartError>) {
        let mut settings = Settings::defaults();
        let result = apply_bytes(".env", text.as_bytes(), false, &mut settings);
        (settings, result)
    }

    const FOREIGN_ENV_FILE: &str = "APP_KEY=\"-----BEGIN KEY-----\nMIIE+/=\n-----END KEY-----\"\n\
        GREETING=\"\\d\"\nspring.port: 1\nOPEN='x\nIEpAIBAAKCAQEA7==\nNET_PORT=8082\n";

    #[test]
    fn another_programs_env_file_is_tolerated_and_not_printed() {
        let (settings, result) = apply_default_file(FOREIGN_ENV_FILE);
        assert_eq!(settings.port, 8082);
        assert_eq!(result.unwrap(), [".env: 5 lines are about no setting of kvstore (ignored), the first at 1"]);
    }

    #[test]
    fn every_line_of_a_named_file_is_validated() {
        let mut settings = Settings::defaults();
        let bytes = FOREIGN_ENV_FILE.as_bytes();
        let bad = apply_bytes("my.env", bytes, true, &mut settings).unwrap_err();
        assert!(bad.error.starts_with("my.env:4: "), "{bad:?}");
    }

    #[test]
    fn a_malformed_line_about_a_setting_is_always_an_error() {
        for line in ["NET_PORT", "NET_PORT: 8082", "set NET_PORT=8082", "\"NET_PORT=8082\"", "KVSTORE_DIR=\"./data"] {
            let (_, result) = apply_default_file(&format!("A=1\n{line}\nB=2\n"));
            let bad = result.expect_err(line);
            assert!(bad.error.starts_with(".env:2: "), "{line}: {bad:?}");
        }
    }

    #[test]
    fn invalid_utf8_is_an_error_only_in_a_setting() {
        let mut settings = Settings::defaults();
        let comment = b"# caf\xe9\nNET_PORT=8082\n";
        apply_bytes(".env", comment, true, &mut settings).unwrap();
        assert_eq!(settings.port, 8082);
        let bad = apply_bytes(".env", b"\nKVSTORE_DIR=caf\xe9", false, &mut settings);
        let bad = bad.unwrap_err();
        assert_eq!(bad.error, ".env:2: KVSTORE_DIR is not valid UTF-8");
    }
}
