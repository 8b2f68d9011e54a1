//! Pure. The state of one pipelined HTTP connection of the load generator. Responses arrive in request order.

use std::collections::VecDeque;

use super::generator::RequestInfo;
use super::phases::PhaseTimes;
use super::stats::Failure;
use crate::base::time::Instant;
use crate::http::Method;
use crate::http::client::{Answer, ParsedResponse, ResponseParser};
use crate::remote::RESPONSE_BYTES_MAX;

/// One connection.
pub(crate) struct Session {
    pub state: State,
    /// Index of the target it belongs to.
    pub target: usize,
    /// The key of a pending read-modify-write, whose put is the next request on this connection.
    pub follow: Option<u64>,
    /// True if the server has announced that it will close the connection, so no further request may be sent.
    pub closing: bool,
    /// True if a request has been queued on this connection.
    pub used: bool,
    /// True if the connection is in the worker's queue of connections that can take another request.
    pub listed: bool,
    pending: VecDeque<PendingRequest>,
    /// The output buffer. Sent bytes are kept until the next request is queued, because they may have to be resent.
    out: Vec<u8>,
    sent: usize,
    /// Where in `out` the newest request begins.
    newest: usize,
    /// The number of requests that were queued since the last write to the socket, and where in `out` they begin.
    unsent_requests: usize,
    unsent_start: usize,
    receive_state: ReceiveState,
    /// The beginning of a response that has not arrived completely.
    partial_response: Vec<u8>,
    parser: ResponseParser,
    /// `HEAD` has responses without bodies.
    method: Method,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Closed, and not to be reopened before this time.
    Closed(Instant),
    /// Connecting since this time.
    Opening(Instant),
    Open,
}

/// What has been received on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReceiveState {
    Nothing,
    /// Only complete responses.
    Complete,
    /// The beginning of a response.
    Part,
}

/// A request that awaits its response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRequest {
    pub asked: RequestInfo,
    /// When the request was scheduled to be sent; `None` in a closed loop.
    pub intended: Option<Instant>,
    /// The start of the service time. In a closed loop, this is when connecting began if the request had to wait for
    /// that.
    pub sent: Instant,
    /// True if the load generator itself caused any delay. See [`Times`](super::stats::Times).
    pub held_up: bool,
    pub measured: bool,
    pub marks: PhaseTimes,
}

impl Session {
    #[must_use]
    pub(crate) fn new(target: usize, method: Method) -> Session {
        Session {
            state: State::Closed(Instant(0)),
            target,
            follow: None,
            closing: false,
            used: false,
            listed: false,
            pending: VecDeque::new(),
            out: Vec::new(),
            sent: 0,
            newest: 0,
            unsent_requests: 0,
            unsent_start: 0,
            receive_state: ReceiveState::Nothing,
            partial_response: Vec::new(),
            parser: ResponseParser::new(RESPONSE_BYTES_MAX),
            method,
        }
    }

    /// The buffer to write a request to; call [`Session::push_pending`] afterwards.
    pub(crate) fn request(&mut self) -> (&mut Vec<u8>, &mut Option<u64>) {
        if self.sent == self.out.len() {
            self.out.clear();
            self.sent = 0;
        }
        self.newest = self.out.len();
        if self.unsent_requests == 0 {
            self.unsent_start = self.newest;
        }
        (&mut self.out, &mut self.follow)
    }

    pub(crate) fn push_pending(&mut self, pending: PendingRequest) {
        self.used = true;
        self.unsent_requests += 1;
        self.pending.push_back(pending);
    }

    /// Returns the number of requests in flight.
    #[must_use]
    pub(crate) fn depth(&self) -> usize {
        self.pending.len()
    }

    /// The request that has waited longest.
    #[must_use]
    pub(crate) fn oldest(&self) -> Option<PendingRequest> {
        self.pending.front().copied()
    }

    /// Bytes to be written.
    #[must_use]
    pub(crate) fn output(&self) -> &[u8] {
        &self.out[self.sent..]
    }

    pub(crate) fn wrote(&mut self, bytes: usize) {
        self.sent += bytes;
        self.unsent_requests = 0;
    }

    /// Records that the connection has opened for the request that was waiting for it.
    pub(crate) fn begin(&mut self, now: Instant) {
        if let Some(pending) = self.pending.front_mut() {
            pending.marks.begun = Some(now);
        }
    }

    /// Records that all queued requests have been written to the socket.
    pub(crate) fn written(&mut self, now: Instant) {
        let new = self.pending.iter_mut().rev();
        for pending in new.take_while(|pending| pending.marks.written.is_none()) {
            pending.marks.written = Some(now);
        }
    }

    /// Records the arrival of the first response byte for the oldest request, unless it is already recorded.
    pub(crate) fn record_first_byte(&mut self, now: Instant) {
        if let Some(pending) = self.pending.front_mut() {
            pending.marks.heard.get_or_insert(now);
        }
    }

    /// Passes each complete response to `take`. Fails if the bytes are not HTTP, or if no request awaits them.
    pub(crate) fn received(
        &mut self,
        bytes: &[u8],
        mut take: impl FnMut(PendingRequest, &Answer<'_>),
    ) -> Result<(), Failure> {
        // A read almost always holds complete responses, which are parsed in place.
        let joined;
        let input = if self.partial_response.is_empty() {
            bytes
        } else {
            self.partial_response.extend_from_slice(bytes);
            joined = std::mem::take(&mut self.partial_response);
            &joined
        };
        let mut at = 0;
        while at < input.len() {
            let Some(pending) = self.pending.front() else {
                return Err(Failure::Malformed);
            };
            match self.parser.next(&input[at..], self.method) {
                ParsedResponse::NeedMore { consumed } => {
                    at += consumed;
                    self.receive_state = ReceiveState::Part;
                    break;
                }
                ParsedResponse::Interim { consumed } => {
                    at += consumed;
                    self.receive_state = ReceiveState::Part;
                }
                ParsedResponse::Answer { answer: response, consumed } => {
                    at += consumed;
                    self.receive_state = ReceiveState::Complete;
                    take(*pending, &response);
                    self.pending.pop_front();
                }
                ParsedResponse::Bad { .. } => return Err(Failure::Malformed),
            }
        }
        self.partial_response.extend_from_slice(&input[at..]);
        Ok(())
    }

    /// Handles the server's close, which ends a response that has no length.
    pub(crate) fn ended(&mut self, take: impl FnOnce(PendingRequest, &Answer<'_>)) {
        if let (Some(pending), Some(response)) = (self.pending.front(), self.parser.closed()) {
            take(*pending, &response);
            self.pending.pop_front();
        }
    }

    /// Decides whether to retry after the connection was lost, because a server may close a seemingly idle connection
    /// just as a request is sent.
    ///
    /// Keeps the pending requests for the next connection, and returns true, if no byte of them was written, or if the
    /// only one `is_read`. The server must have responded before, and sent nothing for these.
    pub(crate) fn keep_requests(&mut self, is_read: bool, not_before: Instant) -> bool {
        if self.receive_state != ReceiveState::Complete {
            return false;
        }
        let start = match self.pending.len() {
            0 => return false,
            count if count == self.unsent_requests => self.unsent_start,
            1 if is_read => self.newest,
            _ => return false,
        };
        let mut out = std::mem::take(&mut self.out);
        out.drain(..start);
        self.pending[0].marks = PhaseTimes::default();
        *self = Session {
            state: State::Closed(not_before),
            follow: self.follow,
            used: true,
            listed: self.listed,
            newest: self.newest - start,
            unsent_requests: self.pending.len(),
            pending: std::mem::take(&mut self.pending),
            out,
            ..Session::new(self.target, self.method)
        };
        true
    }

    /// Resets the state after the connection was lost, and returns the requests that will get no response.
    pub(crate) fn reset(&mut self, not_before: Instant) -> impl Iterator<Item = PendingRequest> + use<> {
        let lost = std::mem::take(&mut self.pending);
        let method = self.method;
        *self = Session {
            state: State::Closed(not_before),
            follow: self.follow.filter(|_| lost.is_empty()),
            listed: self.listed,
            ..Session::new(self.target, method)
        };
        lost.into_iter()
    }
}
