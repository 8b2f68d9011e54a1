//! Loads the settings from `.env`, the environment and the flags, in order of increasing precedence.
//!
//! A `.env` that is found in the working directory may belong to another program. Therefore only the lines that are
//! [meant for kvstore](super::names) can cause an error. In a file that `-env-file` names, all lines are.

use std::path::Path;

use super::Settings;
use super::env_file;
use super::names::{Checked, check_environment, unknown_setting};
use super::paths::{SHELL_EXPANSION_HINT, resolve_data_dir, shell_expand};
use super::settings::{SETTINGS, Setting, Source};
use super::zones::adopt_replication_factor;
use crate::base::text;
use crate::cli::args::Args;
use crate::cli::{StartError, invalid_setting};
use crate::data_dir::identity;
use crate::rt::blocking_fs;

/// Loads the settings, and returns them with a warning if the data directory has a misleading name.
pub(in crate::cli) fn load_settings(args: &Args) -> Result<(Settings, Option<String>), StartError> {
    let mut settings = Settings::defaults();
    let checked = if args.env_file.is_some() { Checked::Everything } else { Checked::AllSettings };
    read_file(args.env_file.as_deref(), checked, &mut settings)?;
    check_environment(std::env::vars_os())?;
    settings.apply_environment(std::env::vars_os()).map_err(invalid_setting)?;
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
    let holds_data = |dir: &str| identity::exists(Path::new(dir));
    let dir_warning = resolve_data_dir(&mut settings, env_var, holds_data).map_err(invalid_setting)?;
    Ok((settings, dir_warning))
}

/// Loads only the settings with these `names` from the environment and `.env`, for a command. A failure is a usage
/// error, because commands reserve exit code 1 for a negative result.
pub(super) fn load_only(names: &[&str]) -> Result<Settings, StartError> {
    let checked = Checked::Only(names);
    let used = || std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(|name| checked.uses(name)));
    let load = || {
        let mut settings = Settings::defaults();
        settings.apply_environment(used()).map_err(invalid_setting)?;
        if names.iter().all(|name| settings.source(name) != Source::Default) {
            return Ok(settings);
        }
        checked.check(std::env::vars_os())?;
        // Python's virtual environments are often directories of this name.
        if !Path::new(".env").is_dir() {
            read_file(None, checked, &mut settings)?;
            // The environment overrides the file.
            settings.apply_environment(used()).map_err(invalid_setting)?;
        }
        Ok(settings)
    };
    load().map_err(|refused| StartError { exit: 2, ..refused })
}

/// Returns an environment variable, if it is set and is valid UTF-8.
pub(super) fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Applies the file `named`, or else `.env` if that exists.
fn read_file(named: Option<&str>, checked: Checked<'_>, settings: &mut Settings) -> Result<(), StartError> {
    let path = named.unwrap_or(".env");
    let bytes = blocking_fs::read_small(Path::new(path)).map_err(|error| {
        StartError::new(
            format!("{path} cannot be read: {error}"),
            "name another file with -env-file (/dev/null for none)",
        )
    })?;
    let Some(bytes) = bytes else {
        if named.is_none() {
            return Ok(());
        }
        let hint = match shell_expand(path, env_var) {
            Some(intended) => format!("name {intended}: {SHELL_EXPANSION_HINT}"),
            None => "-env-file names a file of NAME=value lines (/dev/null for none)".to_string(),
        };
        return Err(StartError::usage(format!("-env-file {path:?} does not exist"), hint));
    };
    apply_bytes(path, &bytes, checked, settings)
}

/// Applies the content of an env file.
pub(in crate::cli) fn apply_bytes(
    path: &str,
    bytes: &[u8],
    checked: Checked<'_>,
    settings: &mut Settings,
) -> Result<(), StartError> {
    let bad_line = |line: usize, why: &str| {
        StartError::new(
            format!("{path}:{line}: {why}"),
            "lines are NAME=value; name another file with -env-file (/dev/null for none)",
        )
    };
    let text = text::decode(bytes);
    // No program can have a zero byte in a variable, and it would hide the names of our settings.
    if let Some(at) = text.text.lines().position(|line| line.contains('\0')) {
        return Err(bad_line(at + 1, &format!("the line {}", text::NOT_TEXT)));
    }
    let mut parsed = env_file::parse_lenient(&text.text, |name| Setting::named(name).is_some());
    if let Some((bad, _)) = parsed.malformed.iter().find(|(_, head)| is_checked_line(head, checked)) {
        return Err(bad_line(bad.line, bad.why));
    }
    for assignment in &parsed.assignments {
        let (name, line) = (&assignment.key, assignment.line);
        if checked.refuses(name, &assignment.value) {
            return Err(unknown_setting(&Source::File { path: path.to_owned(), line }, name));
        }
        if text.is_damaged && checked.uses(name) && !text::is_intact(&assignment.value) {
            return Err(bad_line(line, &format!("{name} {}", text::NOT_TEXT)));
        }
    }
    parsed.assignments.retain(|assignment| checked.uses(&assignment.key));
    settings.apply_file(path, &parsed.assignments).map_err(invalid_setting)
}

/// True if a malformed line is an error. `head` is its part before any `=`, in which lower case may be prose.
fn is_checked_line(head: &str, checked: Checked<'_>) -> bool {
    if matches!(checked, Checked::Everything) {
        return true;
    }
    let is_ours = |name: &str| checked.uses(name) || checked.refuses(name, "");
    let mut words = head.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    is_ours(head.trim()) || words.any(|word| !word.contains(char::is_lowercase) && is_ours(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply_default_file(text: &str) -> (Settings, Result<(), StartError>) {
        let mut settings = Settings::defaults();
        let result = apply_bytes(".env", text.as_bytes(), Checked::AllSettings, &mut settings);
        (settings, result)
    }

    const FOREIGN_ENV_FILE: &str = "APP_KEY=\"-----BEGIN KEY-----\nMIIE+/=\n-----END KEY-----\"\n\
        GREETING=\"\\d\"\nspring.port: 1\nOPEN='x\nIEpAIBAAKCAQEA7==\nNET_PORT=8082\n";

    #[test]
    fn another_programs_env_file_is_tolerated() {
        let (settings, result) = apply_default_file(FOREIGN_ENV_FILE);
        assert_eq!(settings.port, 8082);
        assert_eq!(result, Ok(()));
    }

    #[test]
    fn a_command_checks_only_the_settings_that_it_uses() {
        let mut settings = Settings::defaults();
        let mut apply = |text: &str| apply_bytes(".env", text.as_bytes(), Checked::Only(&["NET_PORT"]), &mut settings);
        apply("COMPRESSION=gzip\nCLIENT_TOKENS=a\nKVSTORE_TOKEN=a\nHISTORY: 1\nNET_PORT=8082").unwrap();
        for line in ["NET_PORT=http", "NET_PROT=8082", "NET_PORT: 8082"] {
            assert!(apply(line).is_err(), "{line}");
        }
        assert_eq!(settings.port, 8082);
    }

    #[test]
    fn every_line_of_a_named_file_is_validated() {
        let mut settings = Settings::defaults();
        let bytes = FOREIGN_ENV_FILE.as_bytes();
        let bad = apply_bytes("my.env", bytes, Checked::Everything, &mut settings).unwrap_err();
        assert!(bad.error.starts_with("my.env:4: "), "{bad:?}");
    }

    #[test]
    fn a_malformed_line_about_a_setting_is_always_an_error() {
        for line in [
            "NET_PORT",
            "NET_PORT: 8082",
            "set NET_PORT=8082",
            "\"NET_PORT=8082\"",
            "KVSTORE_DIR=\"./data",
            "CLIENT-TOKEN=x",
            "CLIENT_TOKENS: x",
        ] {
            let (_, result) = apply_default_file(&format!("A=1\n{line}\nB=2\n"));
            let bad = result.expect_err(line);
            assert!(bad.error.starts_with(".env:2: "), "{line}: {bad:?}");
        }
    }

    #[test]
    fn invalid_utf8_is_an_error_only_in_a_setting() {
        let mut settings = Settings::defaults();
        let comment = b"# caf\xe9\nNET_PORT=8082\n";
        apply_bytes(".env", comment, Checked::Everything, &mut settings).unwrap();
        assert_eq!(settings.port, 8082);
        apply_bytes(".env", b"GREETING=caf\xe9\ncaf\xe9=1", Checked::AllSettings, &mut settings).unwrap();
        let bad = apply_bytes(".env", b"\nKVSTORE_DIR=caf\xe9", Checked::AllSettings, &mut settings);
        assert_eq!(bad.unwrap_err().error, format!(".env:2: KVSTORE_DIR {}", text::NOT_TEXT));
    }

    /// Otherwise the line would pass for that of another program, and the node would serve without its token.
    #[test]
    fn utf_16_without_its_mark_is_refused() {
        let bytes: Vec<u8> = "CLIENT_TOKEN=0123456789abcdef".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let bad = apply_bytes(".env", &bytes, Checked::AllSettings, &mut Settings::defaults());
        assert_eq!(bad.unwrap_err().error, format!(".env:1: the line {}", text::NOT_TEXT));
    }
}
