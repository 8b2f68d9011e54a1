//! Pure. The messages for cluster status and for watches. Releases before 0.6.0 support none of them.
//!
//! ```text
//! 18 StatusRequest                                                       98 Status        varint length, a JSON object
//! 19 FeedRequest  flags u8, shard u16, position, prefix, [slices 512]    99 FeedResponse  flags u8, position, rows
//! 1e TopRequest                                                          9e Top           varint length, a JSON object
//! 1f SizesRequest slices 512                                             98 Status
//!
//! position = feed u64, number u64      flags = FeedRequest: 1 EXACT, 2 WAITS, 4 SLICES    FeedResponse: 1 MORE, 2 LOST
//! ```
//!
//! [`crate::base::changefeed`] describes how a `FeedRequest` subscribes to expiries within this format.

use std::borrow::Cow;

use crate::base::changefeed::{FeedPosition, FeedRequest, FeedResponse, WatchedKeys};
use crate::base::codec::{Cursor, put_prefixed};
use crate::base::limits::{KEY_BYTES_MAX, MEMBER_STATUS_BYTES_MAX, TOP_BYTES_MAX};
use crate::base::slices::Slices;
use crate::wire::codec::{Malformed, put_rows, read_bytes, read_flags, read_rows, read_slices};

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
    /// Requests the responder's busiest keys and clients. Releases up to 0.9.0 refuse it as unknown.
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
const TOP_REQUEST: u8 = 0x1e;
const TOP: u8 = 0x9e;
const SIZES_REQUEST: u8 = 0x1f;

impl<'a> WatchMessage<'a> {
    pub(super) fn kind(&self) -> u8 {
        match self {
            WatchMessage::StatusRequest => STATUS_REQUEST,
            WatchMessage::Status { .. } => STATUS,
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
            WatchMessage::FeedRequest(request) => {
                out.push(
                    u8::from(request.keys.exact)
                        | u8::from(request.waits) << 1
                        | u8::from(request.slices.is_some()) << 2,
                );
                out.extend(request.shard.to_le_bytes());
                put_position(out, request.from);
                put_prefixed(out, &request.keys.prefix);
                if let Some(slices) = &request.slices {
                    out.extend(slices.to_bytes());
                }
            }
            WatchMessage::FeedResponse(response) => {
                out.push(u8::from(response.more) | u8::from(response.lost) << 1);
                put_position(out, response.next);
                put_rows(out, &response.rows.iter().collect::<Vec<_>>());
            }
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
            FEED_REQUEST => {
                let flags = read_flags(cursor, 7)?;
                WatchMessage::FeedRequest(Box::new(FeedRequest {
                    shard: cursor.u16()?,
                    from: read_position(cursor)?,
                    keys: WatchedKeys { prefix: read_bytes(cursor, KEY_BYTES_MAX)?.into(), exact: flags & 1 != 0 },
                    waits: flags & 2 != 0,
                    slices: read_slices(cursor, flags & 4 != 0)?,
                }))
            }
            FEED_RESPONSE => {
                let flags = read_flags(cursor, 3)?;
                WatchMessage::FeedResponse(Cow::Owned(FeedResponse {
                    next: read_position(cursor)?,
                    rows: read_rows(cursor)?.iter().copied().collect(),
                    more: flags & 1 != 0,
                    lost: flags & 2 != 0,
                }))
            }
            _ => return Ok(None),
        }))
    }
}

fn put_position(out: &mut Vec<u8>, position: FeedPosition) {
    out.extend(position.feed.to_le_bytes());
    out.extend(position.number.to_le_bytes());
}

fn read_position(cursor: &mut Cursor<'_>) -> Result<FeedPosition, Malformed> {
    Ok(FeedPosition { feed: cursor.u64()?, number: cursor.u64()? })
}
