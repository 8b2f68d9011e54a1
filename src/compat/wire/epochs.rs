//! The released messages for membership changes and rollback detection.

use crate::wire::epochs::Generation;
use crate::wire::protocol::epochs::EpochMessage as Current;

/// A message about membership or rollback detection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EpochMessage<'a> {
    Mark { oldest: u64, newest: u64 },
    Ask(&'a [u8]),
    Answer(&'a [u8]),
    Beat(Generation),
}

impl<'a> EpochMessage<'a> {
    pub(super) fn to_current(&self) -> Current<'a> {
        match self.clone() {
            Self::Mark { oldest, newest } => Current::Watermark { oldest, newest },
            Self::Ask(json) => Current::RpcRequest(json),
            Self::Answer(json) => Current::RpcResponse(json),
            Self::Beat(generation) => Current::Generation(generation),
        }
    }

    pub(super) fn from_current(message: Current<'a>) -> Self {
        match message {
            Current::Watermark { oldest, newest } => Self::Mark { oldest, newest },
            Current::RpcRequest(json) => Self::Ask(json),
            Current::RpcResponse(json) => Self::Answer(json),
            Current::Generation(generation) => Self::Beat(generation),
        }
    }
}
