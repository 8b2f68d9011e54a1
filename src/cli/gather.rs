//! Loads the settings from `.env`, the environment and the flags, in order of increasing precedence.
//!
//! A `.env` that is found in the working directory may belong to another program. Therefore only a line about a kvstore
//! setting can cause an error. Lines whose names resemble no setting are counted but not printed, because they may be
//! part of a secret. A file named by `-env-file` is meant for kvstore, so every line of it is validated.

use std::path::Path;

use super::args::Args;
use super::env_file::{self, Reading};
use super::names::is_misspelt;
use super::paths::{EXPANDED_BY_SHELLS, expanded, settle_dir};
use super::settings::{AllSettings, SETTINGS, Setting, Source};
use super::{StartError, refused};
use crate::base::text;
use crate::rt::early;

/// Loads the settings, and returns them with any warnings about their sources.
pub(super) fn gather(args: &Args) -> Result<(AllSettings, Vec<String>), StartError> {
    let mut settings = AllSettings::defaults();
    let mut warnings = read_file(args.env_file.as_deref(), &mut settings)?;
    let of_environment = settings
        .apply_environment(std::env::vars_os())
        .map_err(refused)?;
    warnings.extend(of_environment);
    for (flag, value) in &args.values {
        let row = SETTINGS
            .iter()
            .find(|row| row.flag == Some(flag))
            .expect("args are read from the same table");
        match settings.apply(row, value, Source::Flag(flag)) {
            // An empty value counts as unset, because scripts pass flags such as `-shards=$SHARDS`. The exception is
            // `-dir`, where falling back to another directory would be dangerous.
            Err(_) if value.trim().is_empty() && *flag != "dir" => {}
            applied => applied.map_err(refused)?,
        }
    }
    let holds_data = |dir: &str| {
        let names = early::list(Path::new(dir)).unwrap_or_default();
        names
            .iter()
            .any(|name| name == "NODE" || name == "NODE.bak")
    };
    let odd_dir = settle_dir(&mut settings, variable, holds_data).map_err(refused)?;
    warnings.extend(odd_dir);
    Ok((settings, warnings))
}

/// Returns an environment variable, if it is set and is valid UTF-8.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Applies the file `named`, or else `.env` if that exists. Returns the warnings.
fn read_file(named: Option<&str>, settings: &mut AllSettings) -> Result<Vec<String>, StartError> {
    let path = named.unwrap_or(".env");
    let bytes = early::read_small(Path::new(path)).map_err(|error| {
        StartError::new(
            format!("{path} cannot be read: {error}"),
            "name another file with -env-file (/dev/null for none)",
        )
    })?;
    let Some(bytes) = bytes else {
        if named.is_none() {
            return Ok(Vec::new());
        }
        let hint = match expanded(path, variable) {
            Some(meant) => format!("name {meant}: {EXPANDED_BY_SHELLS}"),
            None => "-env-file names a file of NAME=value lines (/dev/null for none)".to_string(),
        };
        return Err(StartError::usage(
            format!("-env-file {path:?} does not exist"),
            hint,
        ));
    };
    apply_bytes(path, &bytes, named.is_some(), settings)
}

/// Applies the content of an env file, and returns the warnings. `is_named` is true if `-env-file` named the file.
fn apply_bytes(
    path: &str,
    bytes: &[u8],
    is_named: bool,
    settings: &mut AllSettings,
) -> Result<Vec<String>, StartError> {
    let text = text::decode(bytes);
    let mut reading = env_file::read(&text.text, |name| Setting::named(name).is_some());
    let damaged = reading.assignments.iter().find(|it| {
        let is_read = Setting::named(&it.key).is_some();
        text.is_damaged && is_read && it.value.contains('\u{fffd}')
    });
    if let Some(damaged) = damaged {
        return Err(StartError::new(
            format!(
                "{path}:{}: {} is not valid UTF-8",
                damaged.line, damaged.key
            ),
            "save the file as UTF-8, or name another one with -env-file",
        ));
    }
    let others = (!is_named)
        .then(|| leave_out_others(&mut reading))
        .flatten();
    if let Some((bad, _)) = reading.doubtful.first() {
        return Err(StartError::new(
            format!("{path}:{}: {}", bad.line, bad.why),
            "lines are NAME=value; name another file with -env-file (/dev/null for none)",
        ));
    }
    let mut warnings = settings
        .apply_file(path, &reading.assignments)
        .map_err(refused)?;
    warnings.extend(others.map(|(count, line)| {
        let lines = if count == 1 { "line is" } else { "lines are" };
        format!(
            "{path}: {count} {lines} about no setting of kvstore (ignored), the first at {line}"
        )
    }));
    Ok(warnings)
}

/// Removes the lines that do not concern a kvstore setting. If there were any, returns their count and the first line
/// number.
fn leave_out_others(reading: &mut Reading) -> Option<(usize, usize)> {
    let mut others = Vec::new();
    let mut keep = |is_ours: bool, line: usize| {
        if !is_ours {
            others.push(line);
        }
        is_ours
    };
    reading.assignments.retain(|it| {
        let is_ours =
            Setting::named(&it.key).is_some() || is_misspelt(&it.key.to_ascii_uppercase());
        keep(is_ours, it.line)
    });
    reading.doubtful.retain(|(bad, head)| {
        let mut words = head.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        keep(words.any(|word| Setting::named(word).is_some()), bad.line)
    });
    others.iter().min().map(|first| (others.len(), *first))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str) -> (AllSettings, Result<Vec<String>, StartError>) {
        let mut settings = AllSettings::defaults();
        let told = apply_bytes(".env", text.as_bytes(), false, &mut settings);
        (settings, told)
    }

    const OF_ANOTHER_PROGRAM: &str = "APP_KEY=\"-----BEGIN KEY-----\nMIIE+/=\n-----END KEY-----\"\n\
        GREETING=\"\\d\"\nspring.port: 1\nOPEN='x\nIEpAIBAAKCAQEA7==\nNET_PORT=8082\n";

    #[test]
    fn another_programs_file_is_no_obstacle_and_its_secrets_are_not_shown() {
        let (settings, told) = found(OF_ANOTHER_PROGRAM);
        assert_eq!(settings.port, 8082);
        assert_eq!(
            told.unwrap(),
            [".env: 5 lines are about no setting of kvstore (ignored), the first at 1"]
        );
    }

    #[test]
    fn a_named_file_is_judged_whole() {
        let mut settings = AllSettings::defaults();
        let bytes = OF_ANOTHER_PROGRAM.as_bytes();
        let bad = apply_bytes("my.env", bytes, true, &mut settings).unwrap_err();
        assert!(bad.error.starts_with("my.env:4: "), "{bad:?}");
    }

    #[test]
    fn a_doubtful_line_about_a_setting_is_an_error_wherever_it_stands() {
        for line in [
            "NET_PORT",
            "NET_PORT: 8082",
            "set NET_PORT=8082",
            "\"NET_PORT=8082\"",
            "KVSTORE_DIR=\"./data",
        ] {
            let (_, told) = found(&format!("A=1\n{line}\nB=2\n"));
            let bad = told.expect_err(line);
            assert!(bad.error.starts_with(".env:2: "), "{line}: {bad:?}");
        }
    }

    #[test]
    fn bytes_that_are_no_text_matter_only_in_a_setting() {
        let mut settings = AllSettings::defaults();
        let comment = b"# caf\xe9\nNET_PORT=8082\n";
        apply_bytes(".env", comment, true, &mut settings).unwrap();
        assert_eq!(settings.port, 8082);
        let bad = apply_bytes(".env", b"\nKVSTORE_DIR=caf\xe9", false, &mut settings);
        let bad = bad.unwrap_err();
        assert_eq!(bad.error, ".env:2: KVSTORE_DIR is not valid UTF-8");
    }
}
