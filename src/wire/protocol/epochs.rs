//! Pure. The messages for membership changes and rollback detection.
//!
//! ```text
//! 20 Watermark   oldest u64, newest u64           has no reply
//! 21 RpcRequest  varint length, a JSON object     a1 RpcResponse  varint length, a JSON object
//!                                                 a2 Generation   u64; before each Pong, under an id of no request
//! ```

use crate::base::codec::{Cursor, put_prefixed};
use crate::base::limits::EPOCH_RPC_BYTES_MAX;
use crate::wire::codec::{Malformed, read_bytes};
use crate::wire::epochs::Generation;

/// A message about membership or rollback detection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EpochMessage<'a> {
    /// The epoch watermark of a link: all later requests on it were planned in epoch `oldest` or later. `newest` is the
    /// latest epoch that the sender knows.
    Watermark { oldest: u64, newest: u64 },
    /// A request of the membership RPC ([`crate::cluster::epoch_rpc`]), as JSON.
    RpcRequest(&'a [u8]),
    /// The reply of the membership RPC, as JSON.
    RpcResponse(&'a [u8]),
    /// The generation that the responder has stored on its disk.
    Generation(Generation),
}

const WATERMARK: u8 = 0x20;
const RPC_REQUEST: u8 = 0x21;
const RPC_RESPONSE: u8 = 0xa1;
const GENERATION: u8 = 0xa2;

impl<'a> EpochMessage<'a> {
    pub(super) fn kind(&self) -> u8 {
        match self {
            EpochMessage::Watermark { .. } => WATERMARK,
            EpochMessage::RpcRequest(_) => RPC_REQUEST,
            EpochMessage::RpcResponse(_) => RPC_RESPONSE,
            EpochMessage::Generation(_) => GENERATION,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            EpochMessage::Watermark { oldest, newest } => {
                out.extend(oldest.to_le_bytes());
                out.extend(newest.to_le_bytes());
            }
            EpochMessage::RpcRequest(json) | EpochMessage::RpcResponse(json) => put_prefixed(out, json),
            EpochMessage::Generation(generation) => out.extend(generation.0.to_le_bytes()),
        }
    }

    /// Decodes the body of a message. Returns `None` if `kind` is not one of these messages.
    pub(super) fn read(kind: u8, cursor: &mut Cursor<'a>) -> Result<Option<EpochMessage<'a>>, Malformed> {
        Ok(Some(match kind {
            WATERMARK => EpochMessage::Watermark { oldest: cursor.u64()?, newest: cursor.u64()? },
            RPC_REQUEST => EpochMessage::RpcRequest(read_bytes(cursor, EPOCH_RPC_BYTES_MAX)?),
            RPC_RESPONSE => EpochMessage::RpcResponse(read_bytes(cursor, EPOCH_RPC_BYTES_MAX)?),
            GENERATION => EpochMessage::Generation(Generation(cursor.u64()?)),
            _ => return Ok(None),
        }))
    }
}
