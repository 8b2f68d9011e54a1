//! Pure. Positions that outlast a shard's change feed, and the parts of requests and responses that carry them. See
//! docs/internals/watches.md.

use crate::base::codec::{Cursor, Short, put_varint};

/// What a stream has received from one shard. It means nothing to any other shard or replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DurablePosition {
    /// The run of the shard that the stream has read last.
    pub run: u64,
    /// The stream has seen no row of a later WAL group. A shard that lacks this group was rolled back.
    pub read_seq: u64,
    /// The stream has seen no later expiry. A shard whose clock is earlier has values again that were sent as deleted.
    pub clock_ms: u64,
    /// The changes of all WAL groups up to this one have been sent.
    pub sent_seq: u64,
    /// A row of a later group has a version from this time on, or else the shard remembers it as late.
    pub floor_ms: u64,
    /// All expiries up to this time have been sent.
    pub expired_ms: u64,
}

/// Why a stream sends the whole state. The codes are sent on the wire, and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum StateReason {
    /// The client has no token.
    Start = 0,
    /// The token is invalid, or belongs to other keys.
    BadToken = 1,
    /// The token has positions at too few of the replicas that can be reached.
    OtherReplica = 2,
    /// The feed does not reach back to the token, and the token has no durable position.
    NoPosition = 3,
    /// The shard has not passed through the position, or cannot tell what has happened since.
    UnknownPosition = 4,
    /// The shard has purged a tombstone that the client may not have seen.
    Purged = 5,
    ClockSetBack = 6,
}

/// The part of a request that concerns durable positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DurableRequest {
    pub position: Option<DurablePosition>,
    /// If set, the changes since `position` are read from the tables instead of the feed, beginning after this key. It
    /// is empty for the first page.
    pub catch_up_after: Option<Box<[u8]>>,
}

/// The response to a [`DurableRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DurableResponse {
    /// The position of the request, now with the shard's present run, WAL group and clock, or why no catch-up can begin
    /// there.
    pub position: Result<DurablePosition, StateReason>,
    /// The position of a stream that has sent everything before `FeedResponse::next`, if one is stored.
    pub next: Option<DurablePosition>,
    /// The key after which a catch-up continues, or `None` at its end.
    pub catch_up_after: Option<Box<[u8]>>,
    /// Only members of the previous release use this.
    pub refuses_writes: bool,
}

impl Default for DurableResponse {
    fn default() -> DurableResponse {
        let position = Err(StateReason::NoPosition);
        DurableResponse { position, next: None, catch_up_after: None, refuses_writes: false }
    }
}

impl DurablePosition {
    /// Appends `run` as a u64, and then the other fields as varints. The last three are differences, to keep tokens
    /// short.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.run.to_le_bytes());
        put_varint(out, self.read_seq);
        put_varint(out, self.clock_ms);
        put_varint(out, self.read_seq.wrapping_sub(self.sent_seq));
        put_varint(out, self.clock_ms.wrapping_sub(self.floor_ms));
        put_varint(out, self.clock_ms.wrapping_sub(self.expired_ms));
    }

    pub(crate) fn read(cursor: &mut Cursor<'_>) -> Result<DurablePosition, Short> {
        let run = cursor.u64()?;
        let read_seq = cursor.varint()?;
        let clock_ms = cursor.varint()?;
        let sent_seq = read_seq.wrapping_sub(cursor.varint()?);
        let floor_ms = clock_ms.wrapping_sub(cursor.varint()?);
        let expired_ms = clock_ms.wrapping_sub(cursor.varint()?);
        Ok(DurablePosition { run, read_seq, clock_ms, sent_seq, floor_ms, expired_ms })
    }
}

impl StateReason {
    /// Decodes a reason that a shard has given. One of a later release becomes `UnknownPosition`.
    pub(crate) fn from_code(code: u8) -> StateReason {
        let known = [StateReason::NoPosition, StateReason::Purged, StateReason::ClockSetBack];
        known.into_iter().find(|reason| *reason as u8 == code).unwrap_or(StateReason::UnknownPosition)
    }

    /// The `reason` of a `begin` line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            StateReason::Start => "start",
            StateReason::BadToken => "bad_token",
            StateReason::OtherReplica => "other_replica",
            StateReason::NoPosition => "no_position",
            StateReason::UnknownPosition => "unknown_position",
            StateReason::Purged => "purged",
            StateReason::ClockSetBack => "clock_set_back",
        }
    }
}
