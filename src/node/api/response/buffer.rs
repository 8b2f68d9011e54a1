//! Pure. Encoded responses, with what the logs and overload control must know about the last one.

use crate::http::server::status::Status;

#[derive(Default)]
pub(crate) struct ResponseBuffer {
    pub bytes: Vec<u8>,
    /// The status of the last response that the `Encoder` has begun here.
    pub status: Option<Status>,
    /// True if that response tells its client that the node is overloaded.
    pub is_overload: bool,
}

impl ResponseBuffer {
    #[inline]
    pub(crate) fn new(bytes: Vec<u8>) -> ResponseBuffer {
        ResponseBuffer { bytes, status: None, is_overload: false }
    }

    #[inline]
    pub(super) fn begin(&mut self, status: Status) {
        self.status = Some(status);
        self.is_overload = false;
    }

    #[inline]
    pub(crate) fn append(&mut self, other: &ResponseBuffer) {
        self.bytes.extend_from_slice(&other.bytes);
        self.status = other.status;
        self.is_overload = other.is_overload;
    }
}
