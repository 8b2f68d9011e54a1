//! Pure. Decodes the queries of `/scan` and `/mget`, the reads that return many rows.

use std::borrow::Cow;

use super::body::parse_keys;
use super::key_list::KeyList;
use super::op::{DataOp, Op, ScanRequest};
use super::past_query::{read_at, thorough_scan};
use super::routes::{MGET_PARAMS, MGET_POST_PARAMS, SCAN_PARAMS};
use super::write_options::merge_levels;
use super::{NO_KEY, bad_query, level, number, parameters, validate_key};
use crate::base::consistency::ConsistencyLevel;
use crate::base::history::read_time::ReadTime;
use crate::base::limits::MGET_KEYS_MAX;
use crate::http::query;
use crate::http::server::request::{Accept, Request};
use crate::node::api::auth::tokens::tenant_of;
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::RowFormat;
use crate::node::api::response::scan_cursor;
use crate::node::coordinator::scan::merge::listing::Delimiter;

/// Decodes a request to `/scan`. `start` and `end` are both inclusive, and the range is intersected with `prefix`.
/// Empty values count as absent, as in the original Go program. A `cursor` narrows the range to the keys that earlier
/// pages have not covered.
pub(super) fn scan<'a>(request: &Request<'a>) -> Result<Op<'a>, ApiError> {
    let [start, end, prefix, limit, consistency, replicas, options @ ..] = parameters(request, &SCAN_PARAMS)?;
    let [format, keys, count, reverse, cursor, delimiter, sizes, at, thorough] = options;
    let delimiter = parse_delimiter(delimiter.as_deref(), prefix.as_deref())?;
    let present = |end: Option<Cow<'a, [u8]>>| end.filter(|end| !end.is_empty());
    let (mut from, mut to) = (present(start), present(end));
    if let Some(prefix) = present(prefix) {
        // This bound is above every key with the prefix, because keys are UTF-8, in which the byte 0xff never occurs.
        let upper_bound: Cow<'_, [u8]> = [&prefix, &b"\xff"[..]].concat().into();
        from = Some(from.into_iter().fold(prefix, Ord::max));
        to = Some(to.into_iter().fold(upper_bound, Ord::min));
    }
    let rows_max = limit.as_deref().map(parse_limit).transpose()?;
    let keys = parse_switch(keys)?;
    let count = parse_switch(count)?;
    let reverse = parse_switch(reverse)?;
    let mut time = parse_time(at)?;
    if let Some(cursor) = present(cursor) {
        let (next, cursor_time) = scan_cursor::decode_with_time(&cursor, reverse)?;
        if time.is_some() && cursor_time.is_none() {
            return Err(ApiError::BadParameter("cursor comes from a scan without at; give at on the first page"));
        }
        time = cursor_time.map(ReadTime::Fixed);
        let next = Cow::Owned(next);
        if reverse {
            to = Some(to.into_iter().fold(next, Ord::min));
        } else {
            from = Some(from.into_iter().fold(next, Ord::max));
        }
    }
    let row_format = match with_sizes(row_format(format, keys)?, sizes)? {
        RowFormat::Object if count && !reverse => RowFormat::Count,
        _ if count => {
            return Err(ApiError::BadParameter("count cannot be combined with keys, reverse or format=ndjson"));
        }
        row_format => row_format,
    };
    let scan = DataOp::Scan(ScanRequest {
        from: from.map(Box::from),
        to: to.map(Box::from),
        rows_max,
        level: level(consistency, replicas)?,
        row_format,
        reverse,
        delimiter,
        tenant: tenant_of(request.authorization),
    });
    let is_thorough = parse_switch(thorough).map_err(|_| ApiError::BadParameter("thorough is true or false"))?;
    if is_thorough { thorough_scan(request, scan, time) } else { Ok(read_at(request, scan, time)) }
}

fn parse_time(at: Option<Cow<'_, [u8]>>) -> Result<Option<ReadTime>, ApiError> {
    at.map(|at| ReadTime::parse(&at).ok_or(ApiError::BadTime)).transpose()
}

pub(super) fn parse_limit(limit: &[u8]) -> Result<u64, ApiError> {
    let limit = number(limit).filter(|limit| *limit > 0);
    limit.ok_or(ApiError::BadLimit)
}

/// Parses the `delimiter` of a scan. It must be UTF-8, or it could cut a common prefix in the middle of a character.
fn parse_delimiter(delimiter: Option<&[u8]>, prefix: Option<&[u8]>) -> Result<Option<Box<Delimiter>>, ApiError> {
    match delimiter {
        None | Some(b"") => Ok(None),
        Some(bytes) if str::from_utf8(bytes).is_ok() => {
            Ok(Some(Box::new(Delimiter { bytes: bytes.into(), prefix_len: prefix.map_or(0, <[u8]>::len) })))
        }
        Some(_) => Err(ApiError::BadParameter("delimiter must be UTF-8")),
    }
}

const AFTER_IN_MGET: ApiError = ApiError::BadParameter("X-KV-After is for a read of one key");

/// Decodes the head of `POST /mget`.
pub(super) fn mget_head(request: &Request<'_>) -> Result<(ConsistencyLevel, RowFormat, Option<ReadTime>), ApiError> {
    let [format, consistency, replicas, at] = parameters(request, &MGET_POST_PARAMS)?;
    match request.after {
        Some(_) => Err(AFTER_IN_MGET),
        None => Ok((level(consistency, replicas)?, mget_format(request, format)?, parse_time(at)?)),
    }
}

/// Decodes the body of `POST /mget`, given the result of [`mget_head`].
pub(super) fn mget_body(
    body: &[u8],
    (level, row_format): (ConsistencyLevel, RowFormat),
) -> Result<DataOp<'static>, ApiError> {
    let (keys, body_level) = parse_keys(body)?;
    Ok(DataOp::MultiGet { keys, level: merge_levels(level, body_level)?, row_format })
}

/// Decodes `GET /mget`.
pub(super) fn mget(request: &Request<'_>) -> Result<Op<'static>, ApiError> {
    let taken = query::take_many(request.query, &MGET_PARAMS, |name| super::is_cache_buster(request, name));
    let (keys, [_, format, consistency, replicas, at]) = taken.map_err(|bad| bad_query(bad, &MGET_PARAMS))?;
    let keys = keys.into_iter().map(|key| validate_key(key, NO_KEY));
    let keys = KeyList::new(keys.collect::<Result<_, _>>()?);
    match keys.len() {
        0 => Err(ApiError::MissingKey(NO_KEY)),
        1..=MGET_KEYS_MAX if request.after.is_some() => Err(AFTER_IN_MGET),
        1..=MGET_KEYS_MAX => {
            let level = level(consistency, replicas)?;
            let read = DataOp::MultiGet { keys, level, row_format: mget_format(request, format)? };
            Ok(read_at(request, read, parse_time(at)?))
        }
        _ => Err(ApiError::TooManyKeys),
    }
}

/// Returns the row format of a multi-get. Without the parameter `format`, it is NDJSON if `Accept` names that but not
/// JSON.
fn mget_format(request: &Request<'_>, format: Option<Cow<'_, [u8]>>) -> Result<RowFormat, ApiError> {
    if format.is_none() && !request.accept.json && Accept::names(request.fields, "application/x-ndjson") {
        return Ok(RowFormat::Lines);
    }
    row_format(format, false)
}

/// Returns the row format for the parameters `format` and `keys`.
pub(super) fn row_format(format: Option<Cow<'_, [u8]>>, keys: bool) -> Result<RowFormat, ApiError> {
    match (format.as_deref(), keys) {
        (None | Some(b"json"), false) => Ok(RowFormat::Object),
        (None | Some(b"json"), true) => Ok(RowFormat::Keys),
        (Some(b"ndjson"), false) => Ok(RowFormat::Lines),
        (Some(b"ndjson"), true) => Ok(RowFormat::KeyLines),
        _ => Err(ApiError::BadFormat("format is json or ndjson")),
    }
}

/// Applies the parameter `sizes` to a row format.
fn with_sizes(format: RowFormat, sizes: Option<Cow<'_, [u8]>>) -> Result<RowFormat, ApiError> {
    match (parse_switch(sizes), format) {
        (Ok(false), _) => Ok(format),
        (Ok(true), RowFormat::Lines | RowFormat::KeyLines) => Ok(RowFormat::SizeLines),
        (Ok(true), _) => Err(ApiError::BadParameter("sizes needs format=ndjson")),
        (Err(_), _) => Err(ApiError::BadParameter("sizes is true or false")),
    }
}

/// Parses a boolean parameter. A name without a value means true. `True` and `False` are accepted because Python sends
/// them.
pub(super) fn parse_switch(switch: Option<Cow<'_, [u8]>>) -> Result<bool, ApiError> {
    match switch.as_deref() {
        Some(b"" | b"1" | b"true" | b"True") => Ok(true),
        None | Some(b"0" | b"false" | b"False") => Ok(false),
        _ => Err(ApiError::BadParameter("keys, count and reverse are true or false; /mget reads a list of keys")),
    }
}
