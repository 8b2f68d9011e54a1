//! Pure. What a connection tells an operation, and what it learns from it.

use crate::node::api::response::encode::ResponseOptions;
use crate::node::api::response::error::ApiError;
use crate::node::messages::address::RequestId;

/// A request and the present state of its connection.
#[derive(Clone, Copy)]
pub(in crate::node::api) struct Call {
    /// The address of the request's outcomes.
    pub id: RequestId,
    pub options: ResponseOptions,
    /// True if no earlier request of the connection is in progress.
    pub is_first: bool,
    /// True if the request is beyond its overload limit, and so may read only from memory.
    pub is_memory_only: bool,
    /// True if the client has closed its sending side.
    pub has_client_closed: bool,
    /// The length of the out buffer at which a streamed response pauses.
    pub bytes_max: usize,
}

/// How far an operation has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node::api) enum Progress {
    /// More data is on its way. The connection is woken when it arrives.
    Waiting,
    /// The output limit is reached. Call again after the client has read.
    OutputFull,
    /// The response is complete.
    Done,
    /// A part of the response has been sent and the rest has failed, so the connection must be closed.
    Aborted,
}

/// After an error, nothing of the response has been written, and the error becomes the response.
pub(super) type Advanced = Result<Progress, ApiError>;
