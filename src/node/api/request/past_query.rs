//! Pure. Decodes `at=` and the query of `/history`.

use std::borrow::Cow;

use super::multi_row_query::{parse_limit, row_format};
use super::op::{ChangesPage, DataOp, Op, PastRequest, ScanRequest};
use super::routes::HISTORY_PARAMS;
use super::{key_from_query, level, parameters, tag_lists};
use crate::base::consistency::ConsistencyLevel;
use crate::base::history::read_time::ReadTime;
use crate::base::limits::HISTORY_PAGE_ENTRIES_MAX;
use crate::base::version::Version;
use crate::http::server::request::Request;
use crate::node::api::auth::tokens::tenant_of;
use crate::node::api::response::error::ApiError;
use crate::node::api::response::scan_cursor::{self, BAD_CURSOR};

/// Turns a read into one of the past, if it has a time.
pub(super) fn read_at<'a>(request: &Request<'_>, read: DataOp<'a>, time: Option<ReadTime>) -> Op<'a> {
    match time {
        Some(time) => Op::Data(DataOp::Past(Box::new(past_request(request, read, time)))),
        None => Op::Data(read),
    }
}

pub(super) fn thorough_scan<'a>(
    request: &Request<'_>,
    scan: DataOp<'a>,
    time: Option<ReadTime>,
) -> Result<Op<'a>, ApiError> {
    // Without a limit, the head of the response might be sent before it is known which replicas fail.
    let (Some(time), DataOp::Scan(ScanRequest { rows_max: Some(_), .. })) = (time, &scan) else {
        return Err(ApiError::BadParameter("thorough needs at and limit"));
    };
    Ok(Op::Data(DataOp::Past(Box::new(PastRequest { is_thorough: true, ..past_request(request, scan, time) }))))
}

fn past_request(request: &Request<'_>, read: DataOp<'_>, time: ReadTime) -> PastRequest {
    let tenant = tenant_of(request.authorization);
    PastRequest { read: read.into_owned(), time, changes: None, is_thorough: false, tenant }
}

/// Decodes the read of one key at a time.
#[cold]
pub(super) fn get<'a>(
    request: &Request<'_>,
    key: Cow<'a, [u8]>,
    level: ConsistencyLevel,
    at: &[u8],
    has_wait: bool,
) -> Result<Op<'a>, ApiError> {
    if has_wait || request.after.is_some() {
        return Err(ApiError::BadParameter("at cannot be combined with wait or X-KV-After"));
    }
    let time = ReadTime::parse(at).ok_or(ApiError::BadTime)?;
    Ok(read_at(request, DataOp::Get { key, level, after: Version::ZERO, tags: tag_lists(request) }, Some(time)))
}

pub(super) fn history(request: &Request<'_>) -> Result<Op<'static>, ApiError> {
    let [key, limit, cursor, format, consistency, replicas] = parameters(request, &HISTORY_PARAMS)?;
    let key = key_from_query(key)?.into_owned();
    let limit = limit.as_deref().map(parse_limit).transpose()?.unwrap_or(u64::MAX);
    let time = match cursor.filter(|cursor| !cursor.is_empty()) {
        None => ReadTime::Now,
        Some(cursor) => match scan_cursor::decode_with_time(&cursor, true) {
            Ok((next_key, Some(at))) if next_key.is_empty() => ReadTime::Fixed(at),
            _ => return Err(BAD_CURSOR),
        },
    };
    let entries_max = limit.min(HISTORY_PAGE_ENTRIES_MAX as u64) as usize;
    let changes = Some(ChangesPage { entries_max, row_format: row_format(format, false)? });
    let read = DataOp::Get { key: key.into(), level: level(consistency, replicas)?, after: Version::ZERO, tags: None };
    Ok(Op::Data(DataOp::Past(Box::new(PastRequest { changes, ..past_request(request, read, time) }))))
}
