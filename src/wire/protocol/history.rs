//! Pure. The messages that move history between replicas, and the refusal of a read of the past.
//!
//! ```text
//! 0a Request  shard u16, slices 512, position        8b Page       page
//! 0b Keep     page; the reply is Written             8c NotCovered since_ms u64
//! 0c Grace    grace (`base::history::retention`); the reply is Written
//!
//! page     = rows, until_ms varint for each row, (00 position | 01 key times)
//! position = varint length, bytes
//! ```

use crate::base::codec::{Cursor, put_prefixed, put_varint};
use crate::base::history::key_times::KeyTimes;
use crate::base::history::retention::Grace;
use crate::base::history::{DisplacedPage, DisplacedRequest, PageEnd};
use crate::base::limits::{FRAME_BODY_BYTES_MAX, STORED_KEY_BYTES_MAX};
use crate::base::slices::Slices;
use crate::wire::codec::{Malformed, put_rows, read_array, read_bytes, read_flags, read_rows};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HistoryMessage {
    /// Asks for a page of displaced rows.
    Request(Box<DisplacedRequest>),
    /// Has the responder store a page durably.
    Keep(Box<DisplacedPage>),
    /// Names the windows of the past that is about to be sent. Only a joining member supports it.
    Grace(Box<Grace>),
    Page(Box<DisplacedPage>),
    /// The reply to a scan of a time before `since_ms`.
    NotCovered {
        since_ms: u64,
    },
}

const REQUEST: u8 = 0x0a;
const KEEP: u8 = 0x0b;
const GRACE: u8 = 0x0c;
const PAGE: u8 = 0x8b;
const NOT_COVERED: u8 = 0x8c;
const LAST: u8 = 1;

impl HistoryMessage {
    pub(super) fn kind(&self) -> u8 {
        match self {
            HistoryMessage::Request(_) => REQUEST,
            HistoryMessage::Keep(_) => KEEP,
            HistoryMessage::Grace(_) => GRACE,
            HistoryMessage::Page(_) => PAGE,
            HistoryMessage::NotCovered { .. } => NOT_COVERED,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            HistoryMessage::Request(request) => {
                out.extend(request.shard.to_le_bytes());
                out.extend(request.slices.to_bytes());
                put_prefixed(out, &request.after);
            }
            HistoryMessage::Keep(page) | HistoryMessage::Page(page) => put_page(out, page),
            HistoryMessage::Grace(grace) => grace.put(out),
            HistoryMessage::NotCovered { since_ms } => out.extend(since_ms.to_le_bytes()),
        }
    }

    pub(super) fn read(kind: u8, cursor: &mut Cursor<'_>) -> Result<HistoryMessage, Malformed> {
        Ok(match kind {
            REQUEST => HistoryMessage::Request(Box::new(DisplacedRequest {
                shard: cursor.u16()?,
                slices: Slices::from_bytes(&read_array(cursor)?),
                after: read_bytes(cursor, STORED_KEY_BYTES_MAX)?.to_vec(),
            })),
            KEEP => HistoryMessage::Keep(read_page(cursor)?),
            GRACE => HistoryMessage::Grace(Box::new(Grace::read(cursor)?)),
            PAGE => HistoryMessage::Page(read_page(cursor)?),
            _ => HistoryMessage::NotCovered { since_ms: cursor.u64()? },
        })
    }
}

fn put_page(out: &mut Vec<u8>, page: &DisplacedPage) {
    put_rows(out, page.rows.iter());
    page.until_ms.iter().for_each(|until_ms| put_varint(out, *until_ms));
    match &page.end {
        PageEnd::Resume(position) => {
            out.push(0);
            put_prefixed(out, position);
        }
        PageEnd::Since(since) => {
            out.push(LAST);
            since.put(out);
        }
    }
}

fn read_page(cursor: &mut Cursor<'_>) -> Result<Box<DisplacedPage>, Malformed> {
    // A member that passes the rows on ends its page with another position, which must fit the frame too.
    if cursor.rest().len() > FRAME_BODY_BYTES_MAX - 2 * STORED_KEY_BYTES_MAX {
        return Err(Malformed);
    }
    let rows = read_rows(cursor)?;
    let until_ms = rows.iter().map(|_| cursor.varint()).collect::<Result<_, _>>()?;
    let end = match read_flags(cursor, LAST)? {
        LAST => PageEnd::Since(KeyTimes::read(cursor)?),
        _ => PageEnd::Resume(read_bytes(cursor, STORED_KEY_BYTES_MAX)?.to_vec()),
    };
    Ok(Box::new(DisplacedPage { rows: rows.iter().copied().collect(), until_ms, end }))
}
