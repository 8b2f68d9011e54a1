//! Pure. Decodes the queries of `/scan` and `/mget`, the reads that return many rows.

use std::borrow::Cow;

use super::{NO_KEY, Op, bad_query, judge_key, level, number, parameters};
use crate::base::limits::MGET_KEYS_MAX;
use crate::http::query;
use crate::http::request::Request;
use crate::node::client::cursor;
use crate::node::client::refusal::Refusal;
use crate::node::client::routes::{OF_SCAN, OF_SEVERAL};
use crate::node::client::rows::Shown;

/// Decodes a request to `/scan`. `start` and `end` are both inclusive, and the range is intersected with `prefix`.
/// Empty values count as absent, as in the original Go program. A `cursor` narrows the range to the keys that earlier
/// pages have not covered.
pub(super) fn scan<'a>(request: &Request<'a>) -> Result<Op<'a>, Refusal> {
    let [
        start,
        end,
        prefix,
        limit,
        word,
        copies,
        format,
        keys,
        count,
        reverse,
        cursor,
    ] = parameters(request, &OF_SCAN)?;
    let present = |end: Option<Cow<'a, [u8]>>| end.filter(|end| !end.is_empty());
    let (mut from, mut to) = (present(start), present(end));
    if let Some(prefix) = present(prefix) {
        // This bound is above every key with the prefix, because keys are UTF-8, in which the byte 0xff never occurs.
        let above: Cow<'_, [u8]> = [&prefix, &b"\xff"[..]].concat().into();
        from = Some(from.into_iter().fold(prefix, Ord::max));
        to = Some(to.into_iter().fold(above, Ord::min));
    }
    let rows_max = match limit {
        None => None,
        Some(limit) => Some(
            number(&limit)
                .filter(|rows| *rows > 0)
                .ok_or(Refusal::BadLimit)?,
        ),
    };
    let (keys, count, reverse) = (is_on(keys)?, is_on(count)?, is_on(reverse)?);
    if let Some(cursor) = present(cursor) {
        let next = Cow::Owned(cursor::decode(&cursor, reverse)?);
        match reverse {
            false => from = Some(from.into_iter().fold(next, Ord::max)),
            true => to = Some(to.into_iter().fold(next, Ord::min)),
        }
    }
    let shown = match shown(format, keys)? {
        Shown::Object if count && !reverse => Shown::Count,
        _ if count => {
            return Err(Refusal::BadParameter(
                "count cannot be combined with keys, reverse or format=ndjson",
            ));
        }
        _ if reverse && rows_max.is_none() => {
            return Err(Refusal::BadParameter("reverse needs a limit"));
        }
        shown => shown,
    };
    Ok(Op::Scan {
        from,
        to,
        rows_max,
        level: level(word, copies)?,
        shown,
        reverse,
    })
}

/// Decodes a request to `/mget`.
pub(super) fn several(request: &Request<'_>) -> Result<Op<'static>, Refusal> {
    let taken = query::take_many(request.query, &OF_SEVERAL);
    let (keys, [_, format, word, copies]) = taken.map_err(|bad| bad_query(bad, &OF_SEVERAL))?;
    let keys = keys
        .into_iter()
        .map(|key| judge_key(key, NO_KEY).map(Cow::into_owned));
    let mut keys = keys.collect::<Result<Vec<_>, _>>()?;
    keys.sort_unstable();
    keys.dedup();
    match keys.len() {
        0 => Err(Refusal::MissingKey(NO_KEY)),
        1..=MGET_KEYS_MAX if request.after.is_some() => {
            Err(Refusal::BadParameter("X-KV-After is for a read of one key"))
        }
        1..=MGET_KEYS_MAX => Ok(Op::Several {
            keys,
            level: level(word, copies)?,
            shown: shown(format, false)?,
        }),
        _ => Err(Refusal::TooManyKeys),
    }
}

/// Returns the row format for the parameters `format` and `keys`.
fn shown(format: Option<Cow<'_, [u8]>>, keys: bool) -> Result<Shown, Refusal> {
    match (format.as_deref(), keys) {
        (None | Some(b"json"), false) => Ok(Shown::Object),
        (None | Some(b"json"), true) => Ok(Shown::Keys),
        (Some(b"ndjson"), false) => Ok(Shown::Lines),
        (Some(b"ndjson"), true) => Ok(Shown::KeyLines),
        _ => Err(Refusal::BadFormat("format is json or ndjson")),
    }
}

/// Parses a boolean parameter. A name without a value means true. `True` and `False` are accepted because Python sends
/// them.
fn is_on(switch: Option<Cow<'_, [u8]>>) -> Result<bool, Refusal> {
    match switch.as_deref() {
        Some(b"" | b"1" | b"true" | b"True") => Ok(true),
        None | Some(b"0" | b"false" | b"False") => Ok(false),
        _ => Err(Refusal::BadParameter(
            "keys, count and reverse are true or false; /mget reads a list of keys",
        )),
    }
}
