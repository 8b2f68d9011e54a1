//! Loads bearer tokens: those that a node accepts, and the one that commands such as `get` and `status` send.
//!
//! | Setting | Allows |
//! |---|---|
//! | `CLIENT_TOKEN` | reads and writes |
//! | `CLIENT_READ_TOKEN` | reads |
//! | `ADMIN_TOKEN` | reads, writes and membership changes |
//!
//! Each has a `_FILE` variant that names a file with one token per line. All tokens in the file are valid, so that a
//! new token can be added before the old one is removed.
//!
//! Tokens are never passed as arguments, which `ps` shows to every user. They never appear in messages either: an error
//! names the setting and the line instead.

use std::io::ErrorKind;
use std::path::Path;

use super::env_file::unquoted;
use super::gather::variable;
use super::paths::{EXPANDED_BY_SHELLS, expanded};
use super::settings::{Settings, TokenSource};
use super::values::{MAKE_ONE, token};
use super::{StartError, refused};
use crate::base::limits::CLIENT_TOKENS_MAX;
use crate::base::text;
use crate::node::client::tokens::{Right, Tokens};
use crate::rt::early;

/// Loads the tokens that a node accepts from its clients.
pub(super) fn of_node(settings: &Settings) -> Result<Tokens, StartError> {
    if settings.read_token.is_set() && !settings.token.is_set() {
        return Err(StartError::new(
            "CLIENT_READ_TOKEN is set and CLIENT_TOKEN is not: nobody could write",
            format!("set CLIENT_TOKEN too ({MAKE_ONE})"),
        ));
    }
    if settings.admin_token.is_set() && !settings.token.is_set() {
        return Err(StartError::new(
            "ADMIN_TOKEN is set and CLIENT_TOKEN is not: every client would need the token that changes the cluster",
            format!("set CLIENT_TOKEN too ({MAKE_ONE})"),
        ));
    }
    let mut tokens = Tokens::default();
    for (source, name, right) in [
        (&settings.token, "CLIENT_TOKEN", Right::Write),
        (&settings.read_token, "CLIENT_READ_TOKEN", Right::Read),
        (&settings.admin_token, "ADMIN_TOKEN", Right::Admin),
    ] {
        for token in listed(settings, source, name)? {
            tokens.add(&token, right);
        }
    }
    Ok(tokens)
}

/// Returns the `Authorization` header that a command sends. The token is read like that of a node, but only from the
/// environment. If a file has several tokens, the first is used.
pub(super) fn of_client() -> Result<Option<String>, StartError> {
    shown("CLIENT_TOKEN", |settings| &settings.token)
}

/// Returns the `Authorization` header with `ADMIN_TOKEN`, for a command that changes the membership.
pub(super) fn of_admin() -> Result<Option<String>, StartError> {
    shown("ADMIN_TOKEN", |settings| &settings.admin_token)
}

fn shown(
    setting: &str,
    source: fn(&Settings) -> &TokenSource,
) -> Result<Option<String>, StartError> {
    let names = [setting, &format!("{setting}_FILE")];
    let variables = std::env::vars_os().filter(|(name, _)| names.iter().any(|it| name == it));
    let mut settings = Settings::defaults();
    let found = settings
        .apply_environment(variables)
        .map_err(refused)
        .and_then(|_| listed(&settings, source(&settings), setting));
    match found {
        Ok(tokens) => Ok(tokens.first().map(|token| format!("Bearer {token}"))),
        // Commands reserve exit code 1 for a negative result.
        Err(error) => Err(StartError { exit: 2, ..error }),
    }
}

/// Loads all tokens of one kind. `name` is the setting that holds a single token; the setting for a file is `name`
/// followed by `_FILE`.
fn listed(
    settings: &Settings,
    source: &TokenSource,
    name: &str,
) -> Result<Vec<String>, StartError> {
    let path = match (&source.value, &source.file) {
        (Some(_), Some(_)) => {
            return Err(StartError::new(
                format!("{name} and {name}_FILE are both set"),
                format!(
                    "leave one of them out (they come from: {}; {}); a file may hold several tokens, one per line",
                    settings.source(name),
                    settings.source(&format!("{name}_FILE"))
                ),
            ));
        }
        (value, None) => return Ok(value.iter().flat_map(|it| forms(it)).collect()),
        (None, Some(path)) => path,
    };
    let bad =
        |why: String, hint: String| StartError::new(format!("{name}_FILE: {path}{why}"), hint);
    let bytes = early::read_key(Path::new(path)).map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::PermissionDenied => permissions_hint(path),
            _ => "name a plain file with one token per line".to_owned(),
        };
        bad(
            format!(" cannot be used: {error}"),
            format!("{hint}; or set {name} instead"),
        )
    })?;
    let one_per_line = || format!("one token per line; {MAKE_ONE}");
    let bytes = bytes.ok_or_else(|| {
        let hint = match expanded(path, variable) {
            Some(meant) => format!("name {meant}: {EXPANDED_BY_SHELLS}"),
            None => one_per_line(),
        };
        bad(" does not exist".to_string(), hint)
    })?;
    // Invalid text is decoded lossily, so that it fails validation below with its line number.
    let text = text::decode(&bytes).text;
    let mut tokens = Vec::new();
    for (at, line) in text.lines().map(str::trim).enumerate() {
        if !line.is_empty() {
            let token = token(line).map_err(|allowed| {
                bad(
                    format!(":{} is not a token", at + 1),
                    format!("allowed: {allowed}"),
                )
            })?;
            tokens.push(token);
        }
    }
    match tokens.len() {
        0 => Err(bad(" holds no token".to_string(), one_per_line())),
        1..=CLIENT_TOKENS_MAX => Ok(tokens.iter().flat_map(|it| forms(it)).collect()),
        many => Err(bad(
            format!(" holds {many} tokens"),
            format!("each request is compared with all of them: at most {CLIENT_TOKENS_MAX}"),
        )),
    }
}

/// Returns the hint for a token file or TLS key with unacceptable permissions.
pub(super) fn permissions_hint(path: &str) -> String {
    format!(
        "chmod 600 {path} and let the user that runs this own it, or 640 and that user's group; in Kubernetes, give the \
         secret's volume defaultMode: 0440 and the pod an fsGroup"
    )
}

/// Returns the accepted forms of a token: without surrounding quotes, which are rarely intended, and as written,
/// because a user who copies the token may include them.
fn forms(written: &str) -> Vec<String> {
    let bare = unquoted(written).and_then(|bare| token(&bare).ok());
    bare.into_iter().chain([written.to_string()]).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const GOOD: &str = "0123456789abcdef";

    fn file(text: &[u8], mode: u32) -> (tempfile::NamedTempFile, TokenSource) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap().to_string();
        early::replace_small(file.path(), text).unwrap();
        let own = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(file.path(), own).unwrap();
        let source = TokenSource {
            value: None,
            file: Some(path),
        };
        (file, source)
    }

    #[test]
    fn a_file_has_a_token_per_line() {
        let text = format!("{GOOD}\r\n\n  {GOOD}+/=  \n");
        let (_file, source) = file(text.as_bytes(), 0o600);
        let tokens = listed(&Settings::defaults(), &source, "CLIENT_TOKEN").unwrap();
        assert_eq!(tokens, [GOOD.to_string(), format!("{GOOD}+/=")]);
    }

    #[test]
    fn a_token_is_good_with_its_quotes_and_without() {
        let written = format!("\"{GOOD}\"");
        let mut settings = Settings::defaults();
        settings.token.value = Some(written.clone());
        let tokens = listed(&settings, &settings.token, "CLIENT_TOKEN").unwrap();
        assert_eq!(tokens, [GOOD.to_string(), written.clone()]);
        let mut utf_16 = vec![0xff, 0xfe];
        utf_16.extend(written.encode_utf16().flat_map(u16::to_le_bytes));
        let (_file, source) = file(&utf_16, 0o600);
        let tokens = listed(&settings, &source, "CLIENT_TOKEN").unwrap();
        assert_eq!(tokens, [GOOD.to_string(), written]);
    }

    #[test]
    fn a_bad_file_is_refused_by_name_and_line_and_never_quoted() {
        let many = format!("{GOOD}\n").repeat(CLIENT_TOKENS_MAX + 1);
        for (text, mode, error, hint) in [
            (GOOD.as_bytes(), 0o660, "mode 660", "chmod 600"),
            (GOOD.as_bytes(), 0o604, "mode 604", "chmod 600"),
            (b"", 0o600, "holds no token", "openssl"),
            (b" \n", 0o600, "holds no token", "openssl"),
            (b"0123456789abcdef\nhush", 0o600, ":2 is not", "16 to"),
            (b"hush 0123456789abcdef", 0o600, ":1 is not", "16 to"),
            (b"0123456789abcdef\xff", 0o600, ":1 is not", "16 to"),
            (many.as_bytes(), 0o600, "holds 65 tokens", "at most 64"),
        ] {
            let (_file, source) = file(text, mode);
            let found = listed(&Settings::defaults(), &source, "CLIENT_TOKEN").unwrap_err();
            assert!(found.error.starts_with("CLIENT_TOKEN_FILE: /"), "{found:?}");
            assert!(found.error.contains(error), "{found:?}");
            assert!(found.hint.contains(hint), "{found:?}");
            let told = format!("{found:?}");
            assert!(!told.contains("hush") && !told.contains(GOOD), "{told}");
        }
    }

    #[test]
    fn one_source_of_each_kind_and_none_for_readers_alone() {
        let both = TokenSource {
            value: Some(GOOD.to_string()),
            file: Some("x".to_string()),
        };
        let error = listed(&Settings::defaults(), &both, "CLIENT_TOKEN")
            .unwrap_err()
            .error;
        assert_eq!(error, "CLIENT_TOKEN and CLIENT_TOKEN_FILE are both set");
        let mut settings = Settings::defaults();
        assert_eq!(format!("{:?}", of_node(&settings).unwrap()), "Tokens(0)");
        settings.read_token.value = Some(GOOD.to_string());
        let error = of_node(&settings).unwrap_err().error;
        assert!(error.contains("nobody could write"), "{error}");
        settings.token.value = Some(GOOD.to_string());
        assert_eq!(format!("{:?}", of_node(&settings).unwrap()), "Tokens(2)");
        settings.admin_token = std::mem::take(&mut settings.read_token);
        assert_eq!(format!("{:?}", of_node(&settings).unwrap()), "Tokens(2)");
        settings.token.value = None;
        let error = of_node(&settings).unwrap_err().error;
        assert!(error.starts_with("ADMIN_TOKEN is set and"), "{error}");
    }
}
