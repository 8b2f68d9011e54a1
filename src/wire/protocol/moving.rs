//! Pure. The messages with which a member that joins empty pulls its rows.
//!
//! ```text
//! 0d Progress  epoch u64, shard                                        8e Status  state u8, key
//! 0e Pull      epoch u64, shard, part, bytes_max u32, slices 512, key  the reply is Page
//!
//! shard, part = number u16, the node's count of shards u16
//! key         = varint length, bytes; empty before the first key
//! state       = 0 PULLING, 1 DECLINED, 2 DONE (the key is empty)
//! ```

use crate::base::codec::{Cursor, put_prefixed};
use crate::base::limits::{SCAN_BOUND_BYTES_MAX, SHARDS_MAX};
use crate::base::slices::Slices;
use crate::wire::codec::{Malformed, read_array, read_bytes};

/// One of a node's shards. With the count, it names the same keys even if the node has been resharded since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ShardOf {
    pub shard: u16,
    pub shards: u16,
}

/// A request about one shard of the responder in a joint epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MoveRequest {
    pub epoch: u64,
    pub shard: ShardOf,
    /// A receiver asks for a page of rows. Without this, a sender asks for the [`PullStatus`].
    pub pull: Option<Pull>,
}

/// Selects a page of rows, including tombstones and expired values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pull {
    /// The shard of the receiver.
    pub part: ShardOf,
    pub bytes_max: u32,
    pub slices: Slices,
    pub after: Vec<u8>,
}

/// How far a shard has come with the rows of all its senders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PullStatus {
    /// It has merged them up to this key, and may yet lose them.
    Pulling(Vec<u8>),
    /// They are durable up to this key, and the senders must push the rest.
    Declined(Vec<u8>),
    /// All are durable.
    Done,
}

pub(super) const PROGRESS: u8 = 0x0d;
pub(super) const PULL: u8 = 0x0e;
pub(super) const STATUS: u8 = 0x8e;

const PULLING: u8 = 0;
const DECLINED: u8 = 1;
const DONE: u8 = 2;

impl ShardOf {
    fn put(self, out: &mut Vec<u8>) {
        out.extend(self.shard.to_le_bytes());
        out.extend(self.shards.to_le_bytes());
    }

    fn read(cursor: &mut Cursor<'_>) -> Result<ShardOf, Malformed> {
        let shard = cursor.u16()?;
        let shards = cursor.u16()?;
        if shard < shards && shards <= SHARDS_MAX { Ok(ShardOf { shard, shards }) } else { Err(Malformed) }
    }
}

impl MoveRequest {
    pub(super) fn kind(&self) -> u8 {
        if self.pull.is_some() { PULL } else { PROGRESS }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.epoch.to_le_bytes());
        self.shard.put(out);
        if let Some(pull) = &self.pull {
            pull.part.put(out);
            out.extend(pull.bytes_max.to_le_bytes());
            out.extend(pull.slices.to_bytes());
            put_prefixed(out, &pull.after);
        }
    }

    pub(super) fn read(kind: u8, cursor: &mut Cursor<'_>) -> Result<Box<MoveRequest>, Malformed> {
        let mut request = MoveRequest { epoch: cursor.u64()?, shard: ShardOf::read(cursor)?, pull: None };
        if kind == PULL {
            request.pull = Some(Pull {
                part: ShardOf::read(cursor)?,
                bytes_max: cursor.u32()?,
                slices: Slices::from_bytes(&read_array(cursor)?),
                after: read_bytes(cursor, SCAN_BOUND_BYTES_MAX)?.to_vec(),
            });
        }
        Ok(Box::new(request))
    }
}

impl PullStatus {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let (state, key) = match self {
            PullStatus::Pulling(key) => (PULLING, &key[..]),
            PullStatus::Declined(key) => (DECLINED, &key[..]),
            PullStatus::Done => (DONE, &[][..]),
        };
        out.push(state);
        put_prefixed(out, key);
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Result<PullStatus, Malformed> {
        let state = cursor.u8()?;
        let key = read_bytes(cursor, SCAN_BOUND_BYTES_MAX)?.to_vec();
        match state {
            PULLING => Ok(PullStatus::Pulling(key)),
            DECLINED => Ok(PullStatus::Declined(key)),
            DONE if key.is_empty() => Ok(PullStatus::Done),
            _ => Err(Malformed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::protocol::Message;
    use crate::wire::protocol::tests::assert_encoding;

    #[test]
    fn the_messages_of_a_pull_have_fixed_bytes() {
        let progress = MoveRequest { epoch: 5, shard: ShardOf { shard: 1, shards: 2 }, pull: None };
        let head = b"\x05\0\0\0\0\0\0\0\x01\0\x02\0";
        assert_encoding(&Message::Move(Box::new(progress.clone())), 0x0d, head);
        let part = ShardOf { shard: 2, shards: 3 };
        let pull = Some(Pull { part, bytes_max: 7, slices: Slices::ALL, after: b"k".to_vec() });
        let body = [&head[..], b"\x02\0\x03\0\x07\0\0\0", &[0xff; 512], b"\x01k"].concat();
        assert_encoding(&Message::Move(Box::new(MoveRequest { pull, ..progress })), 0x0e, &body);
        assert_encoding(&Message::PullStatus(PullStatus::Pulling(b"k".to_vec())), 0x8e, b"\0\x01k");
        assert_encoding(&Message::PullStatus(PullStatus::Declined(Vec::new())), 0x8e, b"\x01\0");
        assert_encoding(&Message::PullStatus(PullStatus::Done), 0x8e, b"\x02\0");
        assert_eq!(Message::read(0x0d, b"\x05\0\0\0\0\0\0\0\x02\0\x02\0"), Err(Malformed));
        assert_eq!(Message::read(0x8e, b"\x02\x01k"), Err(Malformed));
    }
}
