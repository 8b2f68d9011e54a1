//! Pure. The response of a finished request, while it waits for the requests in front of it.

use crate::base::record::{Entry, State};
use crate::base::version::Version;
use crate::node::api::response::buffer::ResponseBuffer;
use crate::node::api::response::encode::{Encoder, ResponseOptions};
use crate::node::messages::outcome::Outcome;
use crate::node::shared::spares::Spares;

/// A response in the form in which it became known. The buffers are the core's, and are used again afterwards.
pub(crate) enum ReadyResponse {
    Outcome(Outcome),
    /// A value that another core has read.
    Value {
        version: Version,
        text: bool,
        buffer: Vec<u8>,
    },
    /// A response that was known as soon as its request had started.
    Encoded(ResponseBuffer),
}

impl ReadyResponse {
    /// Copies the result of a read. Only a value needs the buffer.
    #[inline]
    pub(super) fn of_entry(entry: Option<Entry<'_>>, spares: &mut Spares<Vec<u8>>) -> ReadyResponse {
        let Some(Entry { version, state: State::Live { value, text } }) = entry else {
            return ReadyResponse::Outcome(Outcome::Found(entry.map(|tombstone| tombstone.to_owned())));
        };
        let mut buffer = spares.take();
        buffer.extend_from_slice(value);
        ReadyResponse::Value { version, text, buffer }
    }

    /// Returns the size of the data that the response holds. A small outcome counts as 0.
    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            ReadyResponse::Outcome(outcome) => outcome.value_bytes(),
            ReadyResponse::Value { buffer, .. } | ReadyResponse::Encoded(ResponseBuffer { bytes: buffer, .. }) => {
                buffer.capacity()
            }
        }
    }

    #[inline]
    pub(super) fn encode(&self, encoder: &Encoder, out: &mut ResponseBuffer, options: ResponseOptions) {
        match self {
            ReadyResponse::Outcome(outcome) => encoder.encode_outcome(out, options, outcome),
            ReadyResponse::Value { version, text, buffer } => {
                let state = State::Live { value: buffer, text: *text };
                encoder.found(out, options, Some(Entry { version: *version, state }));
            }
            ReadyResponse::Encoded(buffer) => out.append(buffer),
        }
    }

    /// Drops a response that has been sent, and keeps its buffer for another.
    #[inline]
    pub(super) fn recycle(self, spares: &mut Spares<Vec<u8>>) {
        if let ReadyResponse::Value { buffer, .. } | ReadyResponse::Encoded(ResponseBuffer { bytes: buffer, .. }) = self
        {
            spares.put_back(buffer);
        }
    }
}
