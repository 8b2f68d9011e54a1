//! Pure. Refuses those of kvstore's own header fields that a request does not take: `Idempotency-Key`, and every name
//! that begins with `X-KV-`. Other fields are left alone, because clients and proxies add many.

use super::routes::{IDEMPOTENCY_KEY, Route, Target};
use super::{checksum, number, unknown_name};
use crate::http::fields::{self, OWN_PREFIX, PREFIX_LENGTH_FIELD, UNTIL_FIELD, has_own_prefix};
use crate::http::server::request::{Method, Request};
use crate::node::api::response::error::ApiError;

/// Checks the fields for which [`Request::has_checked_fields`] is set.
#[inline(never)]
pub(super) fn check(route: Option<&Route>, request: &Request<'_>) -> Result<(), ApiError> {
    // A newer member may add fields to its handshake.
    let Some(route) = route.filter(|route| route.target != Target::Peer) else {
        return Ok(());
    };
    let method = if request.method == Method::Head { Method::Get } else { request.method };
    for name in fields::names(request.fields) {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        let is_own = has_own_prefix(name) || is(IDEMPOTENCY_KEY);
        if is_own && !route.own_headers(method).iter().copied().any(is) {
            return Err(unknown_header(name, route, method));
        }
    }
    if fields::values(request.fields, PREFIX_LENGTH_FIELD).any(|length| number::<usize>(length).is_none()) {
        return Err(ApiError::BadParameter("X-KV-Prefix-Length is a number of bytes"));
    }
    let is_put_or_batch =
        matches!(route.target, Target::Put | Target::Bytes | Target::Batch) && method != Method::Delete;
    let has_until = fields::values(request.fields, UNTIL_FIELD).next().is_some();
    if has_until && !request.has_idempotency_key && !is_put_or_batch {
        return Err(ApiError::BadParameter("X-KV-Until needs an Idempotency-Key, except on a put or a batch"));
    }
    if fields::values(request.fields, "Content-MD5").next().is_some() {
        checksum::check(request)?;
    }
    Ok(())
}

fn unknown_header(name: &[u8], route: &Route, method: Method) -> ApiError {
    let known = route.own_headers(method);
    let shown = unknown_name::shortened(name);
    let word = if has_own_prefix(name) { &shown[OWN_PREFIX.len()..] } else { &shown };
    let parameter = unknown_name::nearest(word, route.parameters(method)).map(|name| format!("the parameter {name}"));
    let meant = parameter.as_deref().or_else(|| unknown_name::nearest(&shown, known));
    ApiError::UnknownHeader(format!("this request takes no header {shown}{}", unknown_name::advice(meant, known)))
}
