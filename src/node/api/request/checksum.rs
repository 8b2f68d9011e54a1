//! Pure. Verifies the body of a request against its `Content-MD5` (RFC 1864).

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use md5::{Digest, Md5};

use super::bad_body::BodyError;
use crate::http::fields;
use crate::http::server::request::{Method, Request};

/// Refuses a body that does not match. The digest may also be hexadecimal, as `md5sum` prints it.
#[cold]
pub(super) fn check(request: &Request<'_>) -> Result<(), BodyError> {
    if matches!(request.method, Method::Get | Method::Head) {
        return Ok(());
    }
    let digest = Md5::digest(request.body);
    let base64 = STANDARD_NO_PAD.encode(digest);
    let hex = hex::encode(digest);
    let matches = |value: &[u8]| {
        value.strip_suffix(b"==").unwrap_or(value) == base64.as_bytes() || value.eq_ignore_ascii_case(hex.as_bytes())
    };
    if fields::values(request.fields, "Content-MD5").all(|value| value.is_empty() || matches(value)) {
        Ok(())
    } else {
        Err(BodyError::new(format!("Content-MD5 does not match the body, whose digest is {base64}==")))
    }
}
