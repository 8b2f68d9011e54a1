//! Loads `CLUSTER_SECRET_FILE`. Quotes and comments mean what they do in `.env`. Errors quote no part of the file.

use std::io::ErrorKind;
use std::path::Path;

use super::Settings;
use super::env_file::{plain_value, unquoted};
use super::tokens::permissions_hint;
use crate::base::limits::CLUSTER_SECRETS_MAX;
use crate::base::text;
use crate::cli::StartError;
use crate::rt::blocking_fs;
use crate::wire::proof::{SECRET_BYTES_MIN, Secret};
use crate::wire::secrets::Secrets;

const HINT: &str = "name a file with one secret per line; openssl rand -hex 32 makes one";

/// Returns the secrets, or `None` if the setting is absent.
pub(in crate::cli) fn load(settings: &Settings) -> Result<Option<Secrets>, StartError> {
    let Some(path) = &settings.cluster_secret_file else {
        return Ok(None);
    };
    if settings.cluster_secret.is_some() {
        let hint = format!("move CLUSTER_SECRET ({}) to the first line of the file", settings.source("CLUSTER_SECRET"));
        return Err(StartError::new("CLUSTER_SECRET and CLUSTER_SECRET_FILE are both set", hint));
    }
    let bad = |why: &str, hint: &str| StartError::new(format!("CLUSTER_SECRET_FILE: {path}{why}"), hint);
    let bytes = blocking_fs::read_key(Path::new(path)).map_err(|error| {
        let hint = if error.kind() == ErrorKind::PermissionDenied { &permissions_hint(path) } else { HINT };
        bad(&format!(" cannot be used: {error}"), hint)
    })?;
    let bytes = bytes.ok_or_else(|| bad(" does not exist", HINT))?;
    let all = parse(&bytes).map_err(|(line, why)| bad(&format!(":{line} {why}"), HINT))?;
    Secrets::new(all).map(Some).ok_or_else(|| bad(" holds no secret", HINT))
}

/// Parses the file. An error is the number of a line, and the rest of a sentence about it.
fn parse(bytes: &[u8]) -> Result<Vec<Secret>, (usize, String)> {
    let mut all = Vec::new();
    for (number, line) in (1..).zip(text::decode(bytes).text.lines()) {
        let plain = plain_value(line);
        if plain.is_empty() {
            continue;
        }
        let text = match unquoted(line).or_else(|| unquoted(plain)) {
            None if plain.starts_with(['"', '\'']) => return Err((number, "has no closing quote".to_owned())),
            text => text.unwrap_or_else(|| plain.to_owned()),
        };
        if !text::is_intact(&text) {
            return Err((number, text::NOT_TEXT.to_owned()));
        }
        let secret = Secret::new(text.as_bytes());
        all.push(secret.map_err(|_| (number, format!("is shorter than {SECRET_BYTES_MIN} bytes")))?);
        if all.len() > CLUSTER_SECRETS_MAX {
            return Err((number, format!("exceeds the limit of {CLUSTER_SECRETS_MAX} secrets")));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_is_no_secret_and_an_error_names_its_line() {
        let good = "\u{feff}# changed on the first of May\r\n\r\n'#a secret with spaces' \r\n";
        assert_eq!(parse(good.as_bytes()).unwrap().len(), 1);
        let many = "0123456789abcdef\n".repeat(CLUSTER_SECRETS_MAX);
        for (rest, line, part) in [
            (&b"short # with a long comment"[..], 4, "shorter"),
            (b"\"0123456789abcde\" # old", 4, "shorter"),
            (b"0123456789abcdef\xff", 4, text::NOT_TEXT),
            (b"\"0123456789abcdef", 4, "closing quote"),
            (many.as_bytes(), 3 + CLUSTER_SECRETS_MAX, "limit"),
        ] {
            let (number, why) = parse(&[good.as_bytes(), rest].concat()).unwrap_err();
            assert!(number == line && why.contains(part), "{number} {why}");
        }
    }
}
