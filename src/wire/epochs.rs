//! Pure. The handshake fields for membership changes and rollback detection. Releases before 0.7.0 support none of
//! them, and releases before 0.7.2 ignore the generation counter.
//!
//! ```text
//! X-KV-Epoch: 5     in both heads of a handshake, from epoch 1 on: the sender's epoch
//! X-KV-Call: yes    in a request: the connection carries one RPC, and neither node needs to be a member
//! X-KV-Heard: 81..  in both heads: the other node's latest generation that the sender has seen, in decimal
//! X-KV-Purged: 17.. in both heads, from 0.9.0 on: the sender may have purged tombstones up to this time (Unix ms)
//! ```

use serde::{Deserialize, Serialize};

use super::hello::{append_field, field};

/// The generation counter of a data directory, which reveals a rollback.
///
/// The lower 32 bits count. The upper 32 bits are chosen at random when the counter starts, and generations that differ
/// in them cannot be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generation(pub(super) u64);

impl Generation {
    /// Starts a new counter, whose upper half is taken from `entropy`.
    #[must_use]
    pub(crate) fn first(entropy: u64) -> Generation {
        Generation(entropy << 32)
    }

    #[must_use]
    pub(crate) fn next(self) -> Generation {
        Generation(self.0.wrapping_add(1))
    }

    /// True if both generations are of the same counter, and this one is later.
    #[must_use]
    pub(crate) fn is_after(self, other: Generation) -> bool {
        self.0 >> 32 == other.0 >> 32 && self.0 > other.0
    }
}

const EPOCH: &str = "X-KV-Epoch";
/// Marks a connection that carries one membership RPC.
const RPC: &str = "X-KV-Call";
const SEEN_GENERATION: &str = "X-KV-Heard";
const PURGED: &str = "X-KV-Purged";

/// Adds the sender's epoch to a handshake head, unless it is 0.
pub(crate) fn put_epoch(head: &mut Vec<u8>, number: u64) {
    if number > 0 {
        append_field(head, EPOCH, number);
    }
}

/// Returns the sender's epoch from the fields of a handshake head, or 0 if there is none.
#[must_use]
pub(crate) fn epoch<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> u64 {
    field(fields, EPOCH).unwrap_or(0)
}

/// Adds to a handshake head the latest generation of the other node that the sender has seen.
pub(crate) fn put_seen_generation(head: &mut Vec<u8>, generation: Option<Generation>) {
    if let Some(generation) = generation {
        append_field(head, SEEN_GENERATION, generation.0);
    }
}

/// Returns the latest generation of this node that the sender of a handshake head has seen.
#[must_use]
pub(crate) fn seen_generation<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Option<Generation> {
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
pub(crate) fn put_rpc(request_head: &mut Vec<u8>) {
    append_field(request_head, RPC, "yes");
}

/// True if a handshake request opens a connection for one membership RPC.
#[must_use]
pub(crate) fn is_rpc<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> bool {
    field::<String>(fields, RPC).is_some_and(|value| value == "yes")
}
