//! Pure. The messages and handshake fields for membership changes and rollback detection. Releases before 0.7.0 support
//! none of them, and releases before 0.7.2 ignore the generation counter.
//!
//! ```text
//! 20 Mark  oldest u64, newest u64                  has no reply
//! 21 Ask   varint length, a JSON object            a1 Answer  varint length, a JSON object
//!                                                  a2 Beat    u64; before each Pong, under an id that no request has
//!
//! X-KV-Epoch: 5     in both heads of a handshake, from epoch 1 on: the sender's epoch
//! X-KV-Call: yes    in a request: the connection carries one Ask, and neither node needs to be a member
//! X-KV-Heard: 81..  in both heads: the other node's latest generation that the sender has seen, in decimal
//! X-KV-Purged: 17.. in both heads, from 0.9.0 on: the sender may have purged tombstones up to this time (Unix ms)
//! ```

use serde::{Deserialize, Serialize};

use super::codec::{Malformed, read_bytes};
use super::hello::{append_field, field};
use crate::base::codec::{Cursor, put_prefixed};
use crate::base::limits::EPOCH_RPC_BYTES_MAX;

#[doc(hidden)]
pub use crate::compat::aliases::wire::in_epochs::*;

/// A message about membership or rollback detection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EpochMessage<'a> {
    /// The epoch watermark of a link: all later requests on it were planned in epoch `oldest` or later. `newest` is the
    /// latest epoch that the sender knows.
    Mark { oldest: u64, newest: u64 },
    /// A request of the membership RPC ([`crate::cluster::epoch_rpc`]), as JSON.
    Ask(&'a [u8]),
    /// The reply of the membership RPC, as JSON.
    Answer(&'a [u8]),
    /// The generation that the responder has stored on its disk. This is not a heartbeat.
    Beat(Generation),
}

/// The generation counter of a data directory, which reveals a rollback.
///
/// The lower 32 bits count. The upper 32 bits are chosen at random when the counter starts, and generations that differ
/// in them cannot be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation(u64);

impl Generation {
    /// Starts a new counter, whose upper half is taken from `entropy`.
    #[must_use]
    pub fn first(entropy: u64) -> Generation {
        Generation(entropy << 32)
    }

    #[must_use]
    pub fn next(self) -> Generation {
        Generation(self.0.wrapping_add(1))
    }

    /// True if both generations are of the same counter, and this one is later.
    #[must_use]
    pub fn is_after(self, other: Generation) -> bool {
        self.0 >> 32 == other.0 >> 32 && self.0 > other.0
    }
}

const MARK: u8 = 0x20;
const ASK: u8 = 0x21;
const ANSWER: u8 = 0xa1;
const BEAT: u8 = 0xa2;

const EPOCH: &str = "X-KV-Epoch";
const RPC: &str = "X-KV-Call";
const SEEN_GENERATION: &str = "X-KV-Heard";
const PURGED: &str = "X-KV-Purged";

impl<'a> EpochMessage<'a> {
    pub(super) fn kind(&self) -> u8 {
        match self {
            EpochMessage::Mark { .. } => MARK,
            EpochMessage::Ask(_) => ASK,
            EpochMessage::Answer(_) => ANSWER,
            EpochMessage::Beat(_) => BEAT,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            EpochMessage::Mark { oldest, newest } => {
                out.extend(oldest.to_le_bytes());
                out.extend(newest.to_le_bytes());
            }
            EpochMessage::Ask(json) | EpochMessage::Answer(json) => put_prefixed(out, json),
            EpochMessage::Beat(generation) => out.extend(generation.0.to_le_bytes()),
        }
    }

    /// Decodes the body of a message. Returns `None` if `kind` is not one of these messages.
    pub(super) fn read(
        kind: u8,
        cursor: &mut Cursor<'a>,
    ) -> Result<Option<EpochMessage<'a>>, Malformed> {
        Ok(Some(match kind {
            MARK => EpochMessage::Mark {
                oldest: cursor.u64()?,
                newest: cursor.u64()?,
            },
            ASK => EpochMessage::Ask(read_bytes(cursor, EPOCH_RPC_BYTES_MAX)?),
            ANSWER => EpochMessage::Answer(read_bytes(cursor, EPOCH_RPC_BYTES_MAX)?),
            BEAT => EpochMessage::Beat(Generation(cursor.u64()?)),
            _ => return Ok(None),
        }))
    }
}

/// Adds the sender's epoch to a handshake head, unless it is 0.
pub fn put_epoch(head: &mut Vec<u8>, number: u64) {
    if number > 0 {
        append_field(head, EPOCH, number);
    }
}

/// Returns the sender's epoch from the fields of a handshake head, or 0 if there is none.
#[must_use]
pub fn epoch<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> u64 {
    field(fields, EPOCH).unwrap_or(0)
}

/// Adds to a handshake head the latest generation of the other node that the sender has seen.
pub fn put_seen_generation(head: &mut Vec<u8>, generation: Option<Generation>) {
    if let Some(generation) = generation {
        append_field(head, SEEN_GENERATION, generation.0);
    }
}

/// Returns the latest generation of this node that the sender of a handshake head has seen.
#[must_use]
pub fn seen_generation<'a>(
    fields: impl IntoIterator<Item = (&'a str, &'a [u8])>,
) -> Option<Generation> {
    field(fields, SEEN_GENERATION).map(Generation)
}

/// Adds to a handshake head the time up to which the sender may have purged tombstones.
pub(crate) fn put_purged(head: &mut Vec<u8>, purged_ms: u64) {
    if purged_ms > 0 {
        append_field(head, PURGED, purged_ms);
    }
}

/// Returns the time up to which the sender of a handshake head may have purged tombstones, or 0 if it does not say.
pub(crate) fn purged<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> u64 {
    field(fields, PURGED).unwrap_or(0)
}

/// Marks a handshake request as a connection for one membership RPC.
pub fn put_rpc(request_head: &mut Vec<u8>) {
    append_field(request_head, RPC, "yes");
}

/// True if a handshake request opens a connection for one membership RPC.
#[must_use]
pub fn is_rpc<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> bool {
    field::<String>(fields, RPC).is_some_and(|value| value == "yes")
}
