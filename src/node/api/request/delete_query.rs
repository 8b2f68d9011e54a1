//! Pure. Decodes the requests to `/delete` that name a prefix instead of a key.

use std::borrow::Cow;

use super::level;
use super::multi_row_query::parse_limit;
use super::op::PrefixDeleteRequest;
use crate::base::limits::{KEY_BYTES_MAX, PREFIX_DELETE_KEYS_DEFAULT};
use crate::http::server::request::Request;
use crate::http::{fields, query};
use crate::node::api::auth::tokens::tenant_of;
use crate::node::api::response::error::ApiError;
use crate::node::api::response::scan_cursor;

/// Decodes a request with any of the parameters `prefix`, `limit`, `cursor`, `start` and `end`. Whatever would narrow
/// the deletion and cannot be honoured is refused, because more keys would be deleted than the client meant.
pub(super) fn prefix_head(
    request: &Request<'_>,
    [key, consistency, replicas, condition, prefix, limit, cursor, start, end]: query::Values<'_, 9>,
) -> Result<Box<PrefixDeleteRequest>, ApiError> {
    let prefix = match prefix.map(Cow::into_owned) {
        None if end.is_some() => Err(ApiError::BadParameter("end goes with prefix")),
        None => Err(ApiError::BadParameter("limit, cursor and start go with prefix")),
        Some(_) if key.is_some() => Err(ApiError::BadParameter("delete takes key or prefix, not both")),
        Some(prefix) => match prefix.len() {
            0 => Err(ApiError::BadParameter("prefix is empty: that would be every key")),
            1..=KEY_BYTES_MAX => Ok(prefix),
            bytes => Err(ApiError::KeyTooLong { bytes }),
        },
    }?;
    if condition.is_some() || fields::values(request.fields, "Idempotency-Key").next().is_some() {
        return Err(ApiError::BadCondition("if and Idempotency-Key are for the deletion of one key, not of a prefix"));
    }
    if end.as_ref().is_some_and(|end| end.is_empty()) {
        return Err(ApiError::BadParameter("end is empty: leave it out to delete up to the last key of the prefix"));
    }
    let cursor = cursor.filter(|cursor| !cursor.is_empty());
    let cursor = cursor.map(|cursor| scan_cursor::decode(&cursor, false)).transpose()?;
    let lower_bounds = cursor.into_iter().chain(start.map(Cow::into_owned));
    let limit = limit.as_deref().map(parse_limit).transpose()?;
    Ok(Box::new(PrefixDeleteRequest {
        from: lower_bounds.fold(prefix.clone(), Ord::max),
        end: end.map(Cow::into_owned),
        prefix,
        keys_max: limit.unwrap_or(PREFIX_DELETE_KEYS_DEFAULT),
        level: level(consistency, replicas)?,
        tenant: tenant_of(request.authorization),
    }))
}
