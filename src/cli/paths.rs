//! Pure. Handles paths that contain shell syntax which no shell has processed: quotes, `~` and variables such as
//! `$HOME`.
//!
//! Taken literally, such a path would name a new directory, and the node would start without its data. So quotes are
//! removed, and a path that needs expansion is rejected. The exception is a directory of that literal name that already
//! holds data, which is used with a warning.

use super::env_file::unquoted;
use super::settings::{BadValue, Settings};

/// The explanation that follows the expanded path in a hint.
pub(super) const EXPANDED_BY_SHELLS: &str = "only a shell expands ~ and $ in a path";

/// Resolves shell syntax in `settings.dir`. `variable` looks up an environment variable, and `holds_data` returns
/// whether a path is a data directory. Returns a warning if the literal path is used because it holds data.
pub(super) fn settle_dir(
    settings: &mut Settings,
    variable: impl Fn(&str) -> Option<String>,
    holds_data: impl Fn(&str) -> bool,
) -> Result<Option<String>, BadValue> {
    let bare = unquoted(&settings.dir).filter(|bare| !bare.is_empty());
    let plain = bare.as_ref().unwrap_or(&settings.dir);
    let expanded = expanded(plain, variable);
    if bare.is_none() && expanded.is_none() {
        return Ok(None);
    }
    let source = settings.source("KVSTORE_DIR");
    if holds_data(&settings.dir) {
        let meant = expanded.as_ref().unwrap_or(plain);
        return Ok(Some(format!(
            "KVSTORE_DIR ({source}): there is data in a directory that is literally named {:?}, so it is used; to fix \
             the name, stop the node and move the directory to {meant}",
            settings.dir
        )));
    }
    match expanded {
        Some(meant) => Err(BadValue {
            setting: "KVSTORE_DIR",
            source,
            value: settings.dir.clone(),
            allowed: format!("{meant} ({EXPANDED_BY_SHELLS})"),
        }),
        None => {
            settings.dir = plain.clone();
            Ok(None)
        }
    }
}

/// Expands a leading `~` and all variables that are set, as a shell would. Returns `None` if the path does not change.
pub(super) fn expanded(path: &str, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let value = |name: &str| match variable(name).filter(|value| !value.is_empty()) {
        None if name == "HOME" => Some("/home/USER".to_string()),
        value => value,
    };
    let mut text = String::new();
    let mut rest = path;
    let after_home = path.strip_prefix('~');
    if let Some(after) = after_home.filter(|it| it.is_empty() || it.starts_with('/')) {
        text += &value("HOME")?;
        rest = after;
    }
    while let Some((before, after)) = rest.split_once('$') {
        text += before;
        let braced = after
            .strip_prefix('{')
            .and_then(|inner| inner.split_once('}'));
        let (name, behind) = braced.unwrap_or_else(|| {
            let is_of_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
            after.split_at(after.find(|c| !is_of_name(c)).unwrap_or(after.len()))
        });
        match value(name) {
            Some(value) => {
                text += &value;
                rest = behind;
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

    fn variable(name: &str) -> Option<String> {
        let set = [("HOME", "/home/me"), ("DISK", "/mnt/1"), ("EMPTY", "")];
        let found = set.iter().find(|(it, _)| *it == name);
        found.map(|(_, value)| (*value).to_string())
    }

    #[test]
    fn a_path_is_what_a_shell_would_make_of_it() {
        for (path, meant) in [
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
            assert_eq!(expanded(path, variable).as_deref(), meant, "{path}");
        }
        let homeless = expanded("~/data", |_| None);
        assert_eq!(homeless.as_deref(), Some("/home/USER/data"));
    }

    fn settled(dir: &str, data_in: &str) -> (String, Result<Option<String>, BadValue>) {
        let mut settings = Settings::defaults();
        settings.dir = dir.to_string();
        let told = settle_dir(&mut settings, variable, |folder| folder == data_in);
        (settings.dir, told)
    }

    #[test]
    fn a_quoted_folder_is_the_one_without_quotes() {
        for dir in ["./data", "\"./data\"", "'./data'"] {
            assert_eq!(settled(dir, ""), ("./data".to_string(), Ok(None)));
        }
    }

    #[test]
    fn a_folder_with_a_tilde_is_refused_with_the_full_path() {
        for dir in ["~/data", "\"~/data\"", "$HOME/data"] {
            let (_, told) = settled(dir, "");
            let bad = told.unwrap_err();
            assert!(bad.allowed.starts_with("/home/me/data ("), "{bad:?}");
        }
    }

    #[test]
    fn data_in_a_folder_with_an_odd_name_is_found_again() {
        for dir in ["\"./data\"", "~/data", "'$HOME/data'"] {
            let (used, told) = settled(dir, dir);
            assert_eq!(used, dir);
            let warning = told.unwrap().expect("a warning");
            assert!(warning.contains("there is data in"), "{warning}");
        }
    }
}
