//! Loads `CLUSTER_SECRET_FILE`. Quotes and comments mean what they do in `.env`. Errors quote no part of the file.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use super::Settings;
use super::env_file::{plain_value, unquoted};
use super::listing::Listing;
use super::tokens::permissions_hint;
use crate::base::limits::CLUSTER_SECRETS_MAX;
use crate::base::text;
use crate::cli::StartError;
use crate::rt::{blocking_fs, linux};
use crate::wire::proof::{SECRET_BYTES_MIN, Secret};
use crate::wire::secrets::Secrets;

const HINT: &str = "name a file with one secret per line; openssl rand -hex 32 makes one";

/// Loads the secrets of a node that starts, for which any error is fatal. Returns `None` if the setting is absent.
pub(in crate::cli) fn load(settings: &Settings) -> Result<Option<(Secrets, Listing)>, StartError> {
    let Some(path) = &settings.cluster_secret_file else {
        return Ok(None);
    };
    if settings.cluster_secret.is_some() {
        let hint = format!("move CLUSTER_SECRET ({}) to the first line of the file", settings.source("CLUSTER_SECRET"));
        return Err(StartError::new("CLUSTER_SECRET and CLUSTER_SECRET_FILE are both set", hint));
    }
    let bytes = blocking_fs::read_key(Path::new(path)).map_err(|error| {
        let hint = if error.kind() == ErrorKind::PermissionDenied { &permissions_hint(path) } else { HINT };
        bad_file(path, &format!(" cannot be used: {error}"), hint)
    })?;
    let bytes = bytes.ok_or_else(|| bad_file(path, " does not exist", HINT))?;
    let mut listing = Listing::new(text::decode(&bytes).text);
    let secrets = accept(path, &mut listing);
    match listing.error.take() {
        Some(error) => Err(error),
        None => Ok(Some((secrets, listing))),
    }
}

/// Returns the secrets of the valid lines, and notes in the listing what was accepted and what is wrong.
pub(in crate::cli) fn accept(path: &str, listing: &mut Listing) -> Secrets {
    let mut accepted = Vec::new();
    let mut first_error = None;
    for (number, line) in (1..).zip(listing.text.lines()) {
        let why = match parse_line(line) {
            Ok(None) => continue,
            Ok(Some((text, _))) if !listing.admits(&text) => continue,
            Ok(Some(_)) if accepted.len() == CLUSTER_SECRETS_MAX => {
                format!("exceeds the limit of {CLUSTER_SECRETS_MAX} secrets")
            }
            Ok(Some(secret)) => {
                accepted.push(secret);
                continue;
            }
            Err(why) => why,
        };
        first_error.get_or_insert_with(|| bad_file(path, &format!(":{number} {why}"), HINT));
    }
    listing.error = first_error.or_else(|| accepted.is_empty().then(|| bad_file(path, " holds no secret", HINT)));
    let (texts, secrets): (BTreeSet<_>, Vec<_>) = accepted.into_iter().unzip();
    listing.accepted = texts;
    Secrets::new(secrets).unwrap_or_else(|| unknown_to_all().into())
}

/// Returns a random secret for a node that has none left. Without a secret it would accept every member, and with this
/// one every check of a link or a handshake fails.
fn unknown_to_all() -> Secret {
    let bytes = [(); 4].map(|()| linux::random_u64().to_le_bytes());
    Secret::new(bytes.as_flattened()).expect("32 bytes are enough")
}

fn bad_file(path: &str, why: &str, hint: &str) -> StartError {
    StartError::new(format!("CLUSTER_SECRET_FILE: {path}{why}"), hint)
}

/// Parses one line: nothing, or a secret with its text. An error is the rest of a sentence about the line.
fn parse_line(line: &str) -> Result<Option<(String, Secret)>, String> {
    let plain = plain_value(line);
    if plain.is_empty() {
        return Ok(None);
    }
    let text = match unquoted(line).or_else(|| unquoted(plain)) {
        None if plain.starts_with(['"', '\'']) => return Err("has no closing quote".to_owned()),
        text => text.unwrap_or_else(|| plain.to_owned()),
    };
    if !text::is_intact(&text) {
        return Err(text::NOT_TEXT.to_owned());
    }
    let secret = Secret::new(text.as_bytes()).map_err(|_| format!("is shorter than {SECRET_BYTES_MIN} bytes"))?;
    Ok(Some((text, secret)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "the old cluster secret";
    const NEW: &str = "the new cluster secret";

    /// Returns a value that is equal for equal secrets.
    fn hashes(listing: &mut Listing) -> Vec<[u8; 32]> {
        accept("secrets", listing).keyed_hashes(b"").collect()
    }

    #[test]
    fn a_comment_is_no_secret_and_an_error_names_its_line() {
        let good = "\u{feff}# changed on the first of May\r\n\r\n'#a secret with spaces' \r\n";
        let many = "0123456789abcdef\n".repeat(CLUSTER_SECRETS_MAX);
        for (rest, part, count) in [
            (&b"short # with a long comment"[..], ":4 is shorter", 1),
            (b"\"0123456789abcde\" # old", ":4 is shorter", 1),
            (b"0123456789abcdef\xff", ":4 is not valid text", 1),
            (b"\"0123456789abcdef", ":4 has no closing quote", 1),
            (many.as_bytes(), ":11 exceeds the limit", CLUSTER_SECRETS_MAX),
        ] {
            let mut listing = Listing::new(text::decode(&[good.as_bytes(), rest].concat()).text);
            assert_eq!(hashes(&mut listing).len(), count);
            assert!(listing.accepted.contains("#a secret with spaces"));
            let error = listing.error.unwrap().error;
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn with_no_secret_left_a_node_has_one_that_no_other_shares() {
        let mut listing = Listing::new(OLD.to_owned());
        let old = hashes(&mut listing);
        listing.text = "revoked".to_owned();
        let [one, another] = [(); 2].map(|()| hashes(&mut listing));
        assert!(one.len() == 1 && one != old && one != another);
    }

    #[test]
    fn an_exposed_file_revokes_but_adds_nothing() {
        let mut listing = Listing::new(format!("{OLD}\n'{OLD} #2'"));
        let old = hashes(&mut listing);
        listing.is_exposed = true;
        listing.text = format!("{NEW}\n'{OLD} #3'\n{OLD}");
        assert_eq!(hashes(&mut listing), old[..1]);
    }
}
