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
use super::load::env_var;
use super::parse::{GENERATE_TOKEN_HINT, token};
use super::paths::{SHELL_EXPANSION_HINT, shell_expand};
use super::settings::{Settings, TokenSource};
use crate::base::limits::CLIENT_TOKENS_MAX;
use crate::base::text;
use crate::cli::{StartError, invalid_setting};
use crate::node::api::auth::tokens::{Right, Tokens};
use crate::rt::blocking_fs;

/// Loads the tokens that a node accepts from its clients.
pub(in crate::cli) fn load_for_node(settings: &Settings) -> Result<Tokens, StartError> {
    if settings.read_token.is_set() && !settings.token.is_set() {
        return Err(StartError::new(
            "CLIENT_READ_TOKEN is set and CLIENT_TOKEN is not: nobody could write",
            format!("set CLIENT_TOKEN too ({GENERATE_TOKEN_HINT})"),
        ));
    }
    if settings.admin_token.is_set() && !settings.token.is_set() {
        return Err(StartError::new(
            "ADMIN_TOKEN is set and CLIENT_TOKEN is not: every client would need the token that changes the cluster",
            format!("set CLIENT_TOKEN too ({GENERATE_TOKEN_HINT})"),
        ));
    }
    let mut tokens = Tokens::default();
    for (source, name, right) in [
        (&settings.token, "CLIENT_TOKEN", Right::Write),
        (&settings.read_token, "CLIENT_READ_TOKEN", Right::Read),
        (&settings.admin_token, "ADMIN_TOKEN", Right::Admin),
    ] {
        for token in load_tokens(settings, source, name)? {
            tokens.add(&token, right);
        }
    }
    Ok(tokens)
}

/// Returns the `Authorization` header that a command sends. The token is read like that of a node, but only from the
/// environment. If a file has several tokens, the first is used.
pub(in crate::cli) fn client_authorization() -> Result<Option<String>, StartError> {
    authorization_from_env("CLIENT_TOKEN", |settings| &settings.token)
}

/// Returns the `Authorization` header with `ADMIN_TOKEN`, for a command that changes the membership.
pub(in crate::cli) fn admin_authorization() -> Result<Option<String>, StartError> {
    authorization_from_env("ADMIN_TOKEN", |settings| &settings.admin_token)
}

fn authorization_from_env(
    setting: &str,
    source: fn(&Settings) -> &TokenSource,
) -> Result<Option<String>, StartError> {
    let names = [setting, &format!("{setting}_FILE")];
    let variables = std::env::vars_os().filter(|(name, _)| names.iter().any(|it| name == it));
    let mut settings = Settings::defaults();
    let found = settings
        .apply_environment(variables)
        .map_err(invalid_setting)
        .and_then(|_| load_tokens(&settings, source(&settings), setting));
    match found {
        Ok(tokens) => Ok(tokens.first().map(|token| format!("Bearer {token}"))),
        // Commands reserve exit code 1 for a negative result.
        Err(error) => Err(StartError { exit: 2, ..error }),
    }
}

/// Loads all tokens of one kind. `name` is the setting that holds a single token; the setting for a file is `name`
/// followed by `_FILE`.
fn load_tokens(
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
        (value, None) => return Ok(value.iter().flat_map(|it| accepted_forms(it)).collect()),
        (None, Some(path)) => path,
    };
    let bad =
        |why: String, hint: String| StartError::new(format!("{name}_FILE: {path}{why}"), hint);
    let bytes = blocking_fs::read_key(Path::new(path)).map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::PermissionDenied => permissions_hint(path),
            _ => "name a plain file with one token per line".to_owned(),
        };
        bad(
            format!(" cannot be used: {error}"),
            format!("{hint}; or set {name} instead"),
        )
    })?;
    let one_per_line = || format!("one token per line; {GENERATE_TOKEN_HINT}");
    let bytes = bytes.ok_or_else(|| {
        let hint = match shell_expand(path, env_var) {
            Some(intended) => format!("name {intended}: {SHELL_EXPANSION_HINT}"),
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
        1..=CLIENT_TOKENS_MAX => Ok(tokens.iter().flat_map(|it| accepted_forms(it)).collect()),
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
fn accepted_forms(written: &str) -> Vec<String> {
    let without_quotes = unquoted(written).and_then(|without_quotes| token(&without_quotes).ok());
    without_quotes
        .into_iter()
        .chain([written.to_string()])
        .collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const GOOD: &str = "0123456789abcdef";

    fn file(text: &[u8], mode: u32) -> (tempfile::NamedTempFile, TokenSource) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap().to_string();
        blocking_fs::replace_small(file.path(), text).unwrap();
        let permissions = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(file.path(), permissions).unwrap();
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
        let tokens = load_tokens(&Settings::defaults(), &source, "CLIENT_TOKEN").unwrap();
        assert_eq!(tokens, [GOOD.to_string(), format!("{GOOD}+/=")]);
    }

    #[test]
    fn a_quoted_token_is_accepted_with_and_without_quotes() {
        let written = format!("\"{GOOD}\"");
        let mut settings = Settings::defaults();
        settings.token.value = Some(written.clone());
        let tokens = load_tokens(&settings, &settings.token, "CLIENT_TOKEN").unwrap();
        assert_eq!(tokens, [GOOD.to_string(), written.clone()]);
        let mut utf_16 = vec![0xff, 0xfe];
        utf_16.extend(written.encode_utf16().flat_map(u16::to_le_bytes));
        let (_file, source) = file(&utf_16, 0o600);
        let tokens = load_tokens(&settings, &source, "CLIENT_TOKEN").unwrap();
        assert_eq!(tokens, [GOOD.to_string(), written]);
    }

    #[test]
    fn errors_name_the_file_and_line_but_never_the_token() {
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
            let found = load_tokens(&Settings::defaults(), &source, "CLIENT_TOKEN").unwrap_err();
            assert!(found.error.starts_with("CLIENT_TOKEN_FILE: /"), "{found:?}");
            assert!(found.error.contains(error), "{found:?}");
            assert!(found.hint.contains(hint), "{found:?}");
            let message = format!("{found:?}");
            assert!(
                !message.contains("hush") && !message.contains(GOOD),
                "{message}"
            );
        }
    }

    #[test]
    fn each_token_kind_has_one_source_and_requires_client_token() {
        let both = TokenSource {
            value: Some(GOOD.to_string()),
            file: Some("x".to_string()),
        };
        let error = load_tokens(&Settings::defaults(), &both, "CLIENT_TOKEN")
            .unwrap_err()
            .error;
        assert_eq!(error, "CLIENT_TOKEN and CLIENT_TOKEN_FILE are both set");
        let mut settings = Settings::defaults();
        assert_eq!(
            format!("{:?}", load_for_node(&settings).unwrap()),
            "Tokens(0)"
        );
        settings.read_token.value = Some(GOOD.to_string());
        let error = load_for_node(&settings).unwrap_err().error;
        assert!(error.contains("nobody could write"), "{error}");
        settings.token.value = Some(GOOD.to_string());
        assert_eq!(
            format!("{:?}", load_for_node(&settings).unwrap()),
            "Tokens(2)"
        );
        settings.admin_token = std::mem::take(&mut settings.read_token);
        assert_eq!(
            format!("{:?}", load_for_node(&settings).unwrap()),
            "Tokens(2)"
        );
        settings.token.value = None;
        let error = load_for_node(&settings).unwrap_err().error;
        assert!(error.starts_with("ADMIN_TOKEN is set and"), "{error}");
    }
}
