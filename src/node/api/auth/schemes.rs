//! Pure. Finds the token in an `Authorization` field.
//!
//! `Basic` is for programs that can send nothing else. No response offers it in a challenge, because a browser would
//! then remember the password, and send it with requests that other sites cause.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// Returns the token of `Bearer`, or the password of `Basic` (RFC 7617) with any user name.
#[inline]
pub(super) fn presented_token(field: &[u8]) -> Option<Cow<'_, [u8]>> {
    match credentials(field, b"bearer ") {
        Some(token) => Some(token.into()),
        None => basic_password(field).map(Cow::Owned),
    }
}

fn basic_password(field: &[u8]) -> Option<Vec<u8>> {
    let mut decoded = STANDARD.decode(credentials(field, b"basic ")?).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    decoded.drain(..=colon);
    (!decoded.is_empty()).then_some(decoded)
}

/// Returns what follows `scheme`, which is case-insensitive (RFC 9110 11.1).
#[inline]
fn credentials<'a>(field: &'a [u8], scheme: &[u8]) -> Option<&'a [u8]> {
    let (found, rest) = field.split_at_checked(scheme.len())?;
    let rest = rest.trim_ascii();
    (found.eq_ignore_ascii_case(scheme) && !rest.is_empty()).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_the_token() {
        for (pair, want) in [
            ("user:token", Some("token")),
            (":token", Some("token")),
            ("user:to:ken", Some("to:ken")),
            ("token:", None),
            ("token", None),
        ] {
            let field = format!("bASIC  {}", STANDARD.encode(pair));
            assert_eq!(presented_token(field.as_bytes()).as_deref(), want.map(str::as_bytes), "{pair}");
        }
        assert_eq!(presented_token(b"Basic user:token"), None);
    }
}
