//! Pure. The messages for cluster status and for watches.
//!
//! ```text
//! 18 StatusRequest                                                       98 Status        varint length, a JSON object
//! 19 FeedRequest  flags u8, shard u16, position, prefix, [slices 512]    99 FeedResponse  flags u8, position, rows
//! 1a FeedRequest  the same, and a durable request                        9a FeedResponse  the same, a durable response
//! 1b FeedRequest  like 1a, for rows without values, and a follower
//! 1e TopRequest                                                          9e Top           varint length, a JSON object
//! 1f SizesRequest slices 512                                             98 Status
//!
//! position = feed u64, number u64      flags = FeedRequest: 1 EXACT, 2 WAITS, 4 SLICES    FeedResponse: 1 MORE, 2 LOST
//!
//! durable request  = flags u8, [durable position], [key]                            flags = 1 POSITION, 2 CATCH_UP,
//! durable response = flags u8, durable position or reason u8, [key], [next position]        4 NEXT, 8 REFUSES_WRITES
//!
//! follower = 0 | 1, id u64, is_new u8, added ranges, removed ranges
//! ranges   = count varint, (id varint, exact u8, prefix)*
//! ```
//!
//! Feed ids are odd. A `FeedRequest` that subscribes to expiries names its feed with the lowest bit cleared, and names
//! 2 instead of no feed.

use std::borrow::Cow;

use crate::base::changefeed::durable::{DurablePosition, DurableRequest, DurableResponse, StateReason};
use crate::base::changefeed::{FeedPosition, FeedRequest, FeedResponse, FollowerUpdate, WatchedKeys};
use crate::base::codec::{Cursor, put_prefixed, put_varint};
use crate::base::limits::{FOLLOWER_UPDATE_RANGES_MAX, KEY_BYTES_MAX, MEMBER_STATUS_BYTES_MAX, TOP_BYTES_MAX};
use crate::base::slices::Slices;
use crate::wire::codec::{Malformed, put_rows, read_bound, read_bytes, read_flags, read_rows, read_slices};

/// A status or change feed message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatchMessage<'a> {
    /// Requests the responder's status.
    StatusRequest,
    /// The reply to `StatusRequest`: what `GET /cluster` shows about the responder. It is JSON, so that later releases
    /// can add fields.
    Status { json: &'a [u8] },
    /// Requests the next changes from the change feed of one shard.
    FeedRequest(Box<FeedRequest>),
    /// The reply to a change feed request.
    FeedResponse(Cow<'a, FeedResponse>),
    /// Requests the responder's busiest keys and clients.
    TopRequest,
    /// The reply to `TopRequest`: the responder's `GET /top`.
    Top { json: &'a [u8] },
    /// Requests the sizes of the responder's limited prefixes within these slices. The reply is a `Status` that maps
    /// the hash of each prefix to its bytes, and to whether all have been counted.
    SizesRequest(Box<Slices>),
}

const STATUS_REQUEST: u8 = 0x18;
const STATUS: u8 = 0x98;
const FEED_REQUEST: u8 = 0x19;
const FEED_RESPONSE: u8 = 0x99;
const DURABLE_FEED_REQUEST: u8 = 0x1a;
const DURABLE_FEED_RESPONSE: u8 = 0x9a;
const KEYS_FEED_REQUEST: u8 = 0x1b;
const TOP_REQUEST: u8 = 0x1e;
const TOP: u8 = 0x9e;
const SIZES_REQUEST: u8 = 0x1f;

impl<'a> WatchMessage<'a> {
    pub(super) fn kind(&self) -> u8 {
        match self {
            WatchMessage::StatusRequest => STATUS_REQUEST,
            WatchMessage::Status { .. } => STATUS,
            WatchMessage::FeedRequest(request) if request.omits_values => KEYS_FEED_REQUEST,
            WatchMessage::FeedRequest(request) if request.durable.is_some() => DURABLE_FEED_REQUEST,
            WatchMessage::FeedResponse(response) if response.durable.is_some() => DURABLE_FEED_RESPONSE,
            WatchMessage::FeedRequest(_) => FEED_REQUEST,
            WatchMessage::FeedResponse(_) => FEED_RESPONSE,
            WatchMessage::TopRequest => TOP_REQUEST,
            WatchMessage::Top { .. } => TOP,
            WatchMessage::SizesRequest(_) => SIZES_REQUEST,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            WatchMessage::StatusRequest | WatchMessage::TopRequest => {}
            WatchMessage::Status { json } | WatchMessage::Top { json } => put_prefixed(out, json),
            WatchMessage::SizesRequest(slices) => out.extend(slices.to_bytes()),
            WatchMessage::FeedRequest(request) => put_request(out, request),
            WatchMessage::FeedResponse(response) => put_response(out, response),
        }
    }

    /// Decodes the body of a message. Returns `None` if `kind` is not one of these messages.
    pub(super) fn read(kind: u8, cursor: &mut Cursor<'a>) -> Result<Option<WatchMessage<'a>>, Malformed> {
        Ok(Some(match kind {
            STATUS_REQUEST => WatchMessage::StatusRequest,
            STATUS => WatchMessage::Status { json: read_bytes(cursor, MEMBER_STATUS_BYTES_MAX)? },
            TOP_REQUEST => WatchMessage::TopRequest,
            TOP => WatchMessage::Top { json: read_bytes(cursor, TOP_BYTES_MAX)? },
            SIZES_REQUEST => WatchMessage::SizesRequest(read_slices(cursor, true)?.ok_or(Malformed)?),
            FEED_REQUEST | DURABLE_FEED_REQUEST | KEYS_FEED_REQUEST => {
                WatchMessage::FeedRequest(Box::new(read_request(kind, cursor)?))
            }
            FEED_RESPONSE | DURABLE_FEED_RESPONSE => {
                WatchMessage::FeedResponse(Cow::Owned(read_response(kind, cursor)?))
            }
            _ => return Ok(None),
        }))
    }
}

fn put_request(out: &mut Vec<u8>, request: &FeedRequest) {
    out.push(u8::from(request.keys.exact) | u8::from(request.waits) << 1 | u8::from(request.slices.is_some()) << 2);
    out.extend(request.shard.to_le_bytes());
    let feed = if request.subscribes { (request.from.feed & !1).max(2) } else { request.from.feed };
    put_position(out, FeedPosition { feed, ..request.from });
    put_prefixed(out, &request.keys.prefix);
    if let Some(slices) = &request.slices {
        out.extend(slices.to_bytes());
    }
    let Some(DurableRequest { position, catch_up_after }) = &request.durable else {
        return;
    };
    out.push(u8::from(position.is_some()) | u8::from(catch_up_after.is_some()) << 1);
    if let Some(position) = position {
        position.put(out);
    }
    if let Some(key) = catch_up_after {
        put_prefixed(out, key);
    }
    if request.omits_values {
        out.push(request.follower.is_some().into());
    }
    if let Some(FollowerUpdate { id, is_new, added, removed }) = &request.follower {
        out.extend(id.to_le_bytes());
        out.push((*is_new).into());
        put_ranges(out, added);
        put_ranges(out, removed);
    }
}

fn put_ranges(out: &mut Vec<u8>, ranges: &[(u64, WatchedKeys)]) {
    put_varint(out, ranges.len() as u64);
    for (id, keys) in ranges {
        put_varint(out, *id);
        out.push(keys.exact.into());
        put_prefixed(out, &keys.prefix);
    }
}

fn read_ranges(cursor: &mut Cursor<'_>) -> Result<Vec<(u64, WatchedKeys)>, Malformed> {
    let count = cursor.varint()?;
    if count > FOLLOWER_UPDATE_RANGES_MAX as u64 {
        return Err(Malformed);
    }
    let mut ranges = Vec::new();
    for _ in 0..count {
        let id = cursor.varint()?;
        let exact = read_flags(cursor, 1)? == 1;
        ranges.push((id, WatchedKeys { prefix: read_bytes(cursor, KEY_BYTES_MAX)?.into(), exact }));
    }
    Ok(ranges)
}

fn read_request(kind: u8, cursor: &mut Cursor<'_>) -> Result<FeedRequest, Malformed> {
    let flags = read_flags(cursor, 7)?;
    let shard = cursor.u16()?;
    let from = read_position(cursor)?;
    let subscribes = from.feed != 0 && from.feed & 1 == 0;
    let mut request = FeedRequest {
        shard,
        from: FeedPosition { feed: from.feed | u64::from(subscribes), ..from },
        subscribes,
        durable: None,
        omits_values: kind == KEYS_FEED_REQUEST,
        follower: None,
        keys: WatchedKeys { prefix: read_bytes(cursor, KEY_BYTES_MAX)?.into(), exact: flags & 1 != 0 },
        waits: flags & 2 != 0,
        slices: read_slices(cursor, flags & 4 != 0)?,
    };
    if kind == FEED_REQUEST {
        return Ok(request);
    }
    let flags = read_flags(cursor, 3)?;
    let position = if flags & 1 == 0 { None } else { Some(DurablePosition::read(cursor)?) };
    let catch_up_after = read_bound(cursor, flags & 2 != 0)?.map(Box::from);
    request.durable = Some(DurableRequest { position, catch_up_after });
    if request.omits_values && read_flags(cursor, 1)? == 1 {
        let id = cursor.u64()?;
        let is_new = read_flags(cursor, 1)? == 1;
        request.follower =
            Some(FollowerUpdate { id, is_new, added: read_ranges(cursor)?, removed: read_ranges(cursor)? });
    }
    Ok(request)
}

fn put_response(out: &mut Vec<u8>, response: &FeedResponse) {
    out.push(u8::from(response.more) | u8::from(response.lost) << 1);
    put_position(out, response.next);
    put_rows(out, response.rows.iter());
    let Some(DurableResponse { position, next, catch_up_after, refuses_writes }) = &response.durable else {
        return;
    };
    out.push(
        u8::from(position.is_ok())
            | u8::from(catch_up_after.is_some()) << 1
            | u8::from(next.is_some()) << 2
            | u8::from(*refuses_writes) << 3,
    );
    match position {
        Ok(position) => position.put(out),
        Err(reason) => out.push(*reason as u8),
    }
    if let Some(key) = catch_up_after {
        put_prefixed(out, key);
    }
    if let Some(next) = next {
        next.put(out);
    }
}

fn read_response(kind: u8, cursor: &mut Cursor<'_>) -> Result<FeedResponse, Malformed> {
    let flags = read_flags(cursor, 3)?;
    let response = FeedResponse {
        next: read_position(cursor)?,
        rows: read_rows(cursor)?.iter().copied().collect(),
        more: flags & 1 != 0,
        lost: flags & 2 != 0,
        durable: None,
    };
    if kind == FEED_RESPONSE {
        return Ok(response);
    }
    let flags = read_flags(cursor, 15)?;
    let position =
        if flags & 1 == 0 { Err(StateReason::from_code(cursor.u8()?)) } else { Ok(DurablePosition::read(cursor)?) };
    let catch_up_after = read_bound(cursor, flags & 2 != 0)?.map(Box::from);
    let next = if flags & 4 == 0 { None } else { Some(DurablePosition::read(cursor)?) };
    let durable = DurableResponse { position, next, catch_up_after, refuses_writes: flags & 8 != 0 };
    Ok(FeedResponse { durable: Some(durable), ..response })
}

fn put_position(out: &mut Vec<u8>, position: FeedPosition) {
    out.extend(position.feed.to_le_bytes());
    out.extend(position.number.to_le_bytes());
}

fn read_position(cursor: &mut Cursor<'_>) -> Result<FeedPosition, Malformed> {
    Ok(FeedPosition { feed: cursor.u64()?, number: cursor.u64()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_clears_the_lowest_bit_of_the_feed() {
        for (feed, subscribes, sent, received) in [(9, false, 9, 9), (9, true, 8, 9), (0, false, 0, 0), (0, true, 2, 3)]
        {
            let keys = WatchedKeys { prefix: Box::default(), exact: false };
            let from = FeedPosition { feed, number: 1 };
            let request = FeedRequest { subscribes, ..FeedRequest::for_keys(0, keys, from) };
            let mut bytes = Vec::new();
            put_request(&mut bytes, &request);
            assert_eq!(bytes[3..11], u64::to_le_bytes(sent));
            let read = read_request(FEED_REQUEST, &mut Cursor::new(&bytes)).unwrap();
            assert_eq!((read.from.feed, read.subscribes), (received, subscribes));
        }
    }
}
