//! Handles paths that are addresses, or contain shell syntax which no shell has processed: quotes, `~` and variables
//! such as `$HOME`.
//!
//! Taken literally, such a path would name a new directory, and the node would start without its data. So quotes are
//! removed, and an address or a path that needs expansion is rejected. The exception is a directory of that literal
//! name that already holds data, which is used with a warning.

use std::path::Path;

use super::Settings;
use super::env_file::unquoted;
use super::settings::BadValue;
use crate::cli::StartError;
use crate::rt::tree;

/// The explanation that follows the expanded path in a hint.
pub(super) const SHELL_EXPANSION_HINT: &str = "only a shell expands ~ and $ in a path";

/// True for `s3://bucket/kv`, `user@host:backups` and the like. A name such as `monday-03:15` is no address.
fn is_address(path: &Path) -> bool {
    let path = path.to_string_lossy();
    let first = path.split('/').next().unwrap_or_default();
    let has_scheme = first.len() > 1 && first.len() < path.len() && first.ends_with(':');
    let login = first.split_once(':').and_then(|(login, _)| login.split_once('@'));
    // In a name such as `kv@2026-12-26T03:15`, a time follows the `@`.
    let has_login = login.is_some_and(|(_, host)| host.starts_with(char::is_alphabetic) || host.contains('.'));
    has_scheme || has_login
}

/// Refuses an address in place of a path that a command creates.
pub(in crate::cli) fn check_output_path(path: &Path) -> Result<(), StartError> {
    if !is_address(path) {
        return Ok(());
    }
    Err(StartError::usage(
        format!("{} is an address, not a local path", path.display()),
        "kvstore uses only local files: mount that storage, or copy the files with another program; a local path of \
         this name begins with ./",
    ))
}

/// Refuses an address in place of a path that a command reads, unless an older version has created that path.
pub(in crate::cli) fn check_input_path(path: &Path) -> Result<(), StartError> {
    if tree::exists(path) { Ok(()) } else { check_output_path(path) }
}

/// Refuses an address in place of a node's data directory. Returns a warning instead if that directory exists.
pub(in crate::cli) fn check_data_dir(settings: &Settings) -> Result<Option<String>, BadValue> {
    let dir = &settings.dir;
    let source = settings.source("KVSTORE_DIR");
    if !is_address(Path::new(dir)) {
        Ok(None)
    } else if tree::exists(Path::new(dir)) {
        Ok(Some(format!(
            "KVSTORE_DIR ({source}): {dir} looks like an address, but the data is on this machine, in ./{dir}"
        )))
    } else {
        let allowed = "a local path, not an address".to_owned();
        Err(BadValue { setting: "KVSTORE_DIR", source, value: dir.clone(), allowed })
    }
}

/// Resolves shell syntax in `settings.dir`. `env_var` looks up an environment variable, and `holds_data` returns
/// whether a path is a data directory. Returns a warning if the literal path is used because it holds data.
pub(super) fn resolve_data_dir(
    settings: &mut Settings,
    env_var: impl Fn(&str) -> Option<String>,
    holds_data: impl Fn(&str) -> bool,
) -> Result<Option<String>, BadValue> {
    let without_quotes = unquoted(&settings.dir).filter(|without_quotes| !without_quotes.is_empty());
    let plain = without_quotes.as_ref().unwrap_or(&settings.dir);
    let expanded = shell_expand(plain, env_var);
    if without_quotes.is_none() && expanded.is_none() {
        return Ok(None);
    }
    let source = settings.source("KVSTORE_DIR");
    if holds_data(&settings.dir) {
        let intended = expanded.as_ref().unwrap_or(plain);
        return Ok(Some(format!(
            "KVSTORE_DIR ({source}): there is data in a directory that is literally named {:?}, so it is used; to fix \
             the name, stop the node and move the directory to {intended}",
            settings.dir
        )));
    }
    match expanded {
        Some(intended) => Err(BadValue {
            setting: "KVSTORE_DIR",
            source,
            value: settings.dir.clone(),
            allowed: format!("{intended} ({SHELL_EXPANSION_HINT})"),
        }),
        None => {
            settings.dir = plain.clone();
            Ok(None)
        }
    }
}

/// Expands a leading `~` and all variables that are set, as a shell would. Returns `None` if the path does not change.
pub(super) fn shell_expand(path: &str, env_var: impl Fn(&str) -> Option<String>) -> Option<String> {
    let value = |name: &str| match env_var(name).filter(|value| !value.is_empty()) {
        None if name == "HOME" => Some("/home/USER".to_string()),
        value => value,
    };
    let mut text = String::new();
    let mut rest = path;
    let after_home = path.strip_prefix('~');
    if let Some(after) = after_home.filter(|rest| rest.is_empty() || rest.starts_with('/')) {
        text += &value("HOME")?;
        rest = after;
    }
    while let Some((before, after)) = rest.split_once('$') {
        text += before;
        let braced = after.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let (name, remainder) = braced.unwrap_or_else(|| {
            let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
            after.split_at(after.find(|c| !is_name_char(c)).unwrap_or(after.len()))
        });
        match value(name) {
            Some(value) => {
                text += &value;
                rest = remainder;
            }
            None => {
                text.push('$');
                rest = after;
            }
        }
    }
    text += rest;
    (text != path).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn env_var(name: &str) -> Option<String> {
        let set = [("HOME", "/home/me"), ("DISK", "/mnt/1"), ("EMPTY", "")];
        let found = set.iter().find(|(variable, _)| *variable == name);
        found.map(|(_, value)| (*value).to_string())
    }

    #[test]
    fn paths_are_expanded_as_by_a_shell() {
        for (path, intended) in [
            ("~", Some("/home/me")),
            ("~/data", Some("/home/me/data")),
            ("$HOME/data", Some("/home/me/data")),
            ("${HOME}/data", Some("/home/me/data")),
            ("$DISK/${DISK}x", Some("/mnt/1//mnt/1x")),
            ("./data", None),
            ("~backup/x", None),
            ("a~/b", None),
            ("cost$", None),
            ("$UNSET/$EMPTY/${x", None),
        ] {
            assert_eq!(shell_expand(path, env_var).as_deref(), intended, "{path}");
        }
        let without_home = shell_expand("~/data", |_| None);
        assert_eq!(without_home.as_deref(), Some("/home/USER/data"));
    }

    #[test]
    fn a_colon_makes_an_address_only_after_a_scheme_or_a_login() {
        for address in ["s3://bucket/kv", "file:///backups", "me@host:/kv", "me@10.0.0.1:kv", "s3:https://host/kv"] {
            assert!(is_address(Path::new(address)), "{address}");
        }
        for local in ["./s3://bucket", "/mnt/s3:/kv", "kv@03:15", "2026-12-26T03:15/a", "localhost:8081", "a//b", ""] {
            assert!(!is_address(Path::new(local)), "{local}");
        }
    }

    fn resolve(dir: &str, data_in: &str) -> (String, Result<Option<String>, BadValue>) {
        let mut settings = Settings::defaults();
        settings.dir = dir.to_string();
        let result = resolve_data_dir(&mut settings, env_var, |folder| folder == data_in);
        (settings.dir, result)
    }

    #[test]
    fn quotes_around_the_data_directory_are_removed() {
        for dir in ["./data", "\"./data\"", "'./data'"] {
            assert_eq!(resolve(dir, ""), ("./data".to_string(), Ok(None)));
        }
    }

    #[test]
    fn a_folder_with_a_tilde_is_refused_with_the_full_path() {
        for dir in ["~/data", "\"~/data\"", "$HOME/data"] {
            let (_, result) = resolve(dir, "");
            let bad = result.unwrap_err();
            assert!(bad.allowed.starts_with("/home/me/data ("), "{bad:?}");
        }
    }

    #[test]
    fn a_literally_named_directory_is_used_if_it_holds_data() {
        for dir in ["\"./data\"", "~/data", "'$HOME/data'"] {
            let (used, result) = resolve(dir, dir);
            assert_eq!(used, dir);
            let warning = result.unwrap().expect("a warning");
            assert!(warning.contains("there is data in"), "{warning}");
        }
    }
}
