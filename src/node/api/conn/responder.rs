//! The sending half of a connection: its pipeline, its unsent output, and the steps by which it closes.
//!
//! ```text
//!  Open ──(Connection: close, bad framing, node stops)──▶ Closing ──(all output sent)──▶ Lingering ──▶ closed
//! ```
//!
//! In a lingering close (RFC 9112 9.6), the server sends FIN and then reads and discards input for a while. Closing at
//! once with unread input would send a reset, which can destroy the last response before the client has read it.

use std::net::IpAddr;

use super::context::{ConnAction, Context};
use super::output_hold::{HoldTimer, OutputHold};
use super::pipeline::Pipeline;
use super::read_hold::ReadHold;
use super::revocation::TokensInUse;
use super::shedding::Shedding;
use super::slot::{Slot, State};
use crate::base::limits::{
    BATCH_BODY_BYTES_MAX, LINGER_BYTES_MAX, OUTPUT_BYTES_HIGH, OUTPUT_HOLD_MAX, PIPELINE_REQUESTS_MAX,
    READ_BYTES_GUESS, REUSED_VALUE_BYTES_MAX,
};
use crate::base::record::Entry;
use crate::http::server::refused::RefusedHead;
use crate::http::server::status::{Reject, Status};
use crate::node::api::operations::call::{Call, Progress};
use crate::node::api::operations::running::Running;
use crate::node::api::operations::{self, get, write};
use crate::node::api::prefix_rules::size_check::violated_limit;
use crate::node::api::request::op::{DataOp, Op};
use crate::node::api::response::encode::ResponseOptions;
use crate::node::api::response::error::ApiError;
use crate::node::coordinator::read::ReadOptions;
use crate::node::core::admission::Denied;
use crate::node::messages::address::RequestId;
use crate::node::peer::membership::serving_state::NotServing;
use crate::node::shared::cluster_view::Connectivity;
use crate::node::shared::failure::Failure;
use crate::node::shared::send_buffer::SendBuffer;
use crate::rt::net::{Token, Unread};

/// The minimum assumed response size of a waiting read. Without it, one small value would let a burst of reads of large
/// values through.
const READ_BYTES_MIN: usize = 8 << 10;

/// What a connection is waiting for. Every stage except `Working` has a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Waiting for the next request.
    Idle,
    /// Waiting for the rest of a TLS handshake.
    Handshake,
    /// Waiting for the rest of a request head.
    Head,
    /// Waiting for the rest of a request body.
    Body,
    /// Waiting for the server to execute a request or to grant memory.
    Working,
    /// Waiting for the client to read its responses.
    Output,
    /// Waiting for the client to close the connection.
    Linger,
}

/// How far a connection has got in closing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnState {
    Open,
    /// No further requests are read, but pending responses are still sent.
    Closing,
    /// FIN has been sent. Up to `left` more bytes of input are read and discarded.
    Lingering {
        left: u32,
    },
}

/// Starts the requests of one connection, and sends their responses in order.
pub(crate) struct Responder {
    pub token: Token,
    pub client: IpAddr,
    /// How long the request that is arriving has waited for memory.
    pub memory_wait_ms: u32,
    pub pipeline: Pipeline,
    pub(super) tokens_in_use: TokensInUse,
    /// The response bytes that the socket has not accepted yet.
    output: SendBuffer,
    /// True if bytes have been sent since the connection's stage was last updated.
    pub sent_some: bool,
    /// True if the connection has downloaded a backup, whose end may still be in the buffers of the socket.
    pub has_download: bool,
    conn_state: ConnState,
    /// True if the client has closed its sending side.
    pub eof: bool,
    /// True from a stall of the core, or a long hold of reads, until the requests that have waited are answered.
    pub has_waited_in_stall: bool,
    pub(super) read_hold: ReadHold,
    pub(super) output_hold: OutputHold,
    pub(super) shedding: Shedding,
    /// True if the client waits for `100 Continue`, which must follow all earlier responses.
    pub needs_continue: bool,
    /// True if responses are ready that did not fit into the output limit. The connection must then wait for
    /// writability even if the socket has accepted all output so far, because nothing else would wake it.
    has_more: bool,
    /// The assumed response size of a waiting read, which is the size of the last value that had to be waited for.
    read_estimate: u32,
    /// The (readable, writable) interest that was last registered for the socket.
    interest: (bool, bool),
}

impl Responder {
    pub(crate) fn new(token: Token, client: IpAddr) -> Responder {
        Responder {
            token,
            client: client.to_canonical(),
            memory_wait_ms: 0,
            pipeline: Pipeline::default(),
            tokens_in_use: TokensInUse::default(),
            output: SendBuffer::default(),
            sent_some: false,
            has_download: false,
            conn_state: ConnState::Open,
            eof: false,
            has_waited_in_stall: false,
            read_hold: ReadHold::default(),
            output_hold: OutputHold::default(),
            shedding: Shedding::default(),
            needs_continue: false,
            has_more: false,
            read_estimate: READ_BYTES_GUESS as u32,
            interest: (true, false),
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.conn_state == ConnState::Open
    }

    /// Returns true if there are no requests in progress and no unsent output.
    pub(crate) fn is_drained(&self) -> bool {
        self.pipeline.is_empty() && self.output.is_empty()
    }

    /// Returns true if there is output that the socket or the output limit has held back.
    pub(crate) fn has_backlog(&self) -> bool {
        self.has_more || !self.output.is_empty()
    }

    /// Returns the number of input bytes discarded so far, if the connection is in its lingering close.
    pub(crate) fn dropped_bytes(&self) -> Option<usize> {
        match self.conn_state {
            ConnState::Lingering { left } => Some(LINGER_BYTES_MAX - left as usize),
            ConnState::Open | ConnState::Closing => None,
        }
    }

    /// Returns true if no further request may be started now.
    pub(crate) fn is_blocked(&self, context: &Context<'_>) -> bool {
        !self.is_open()
            || self.pipeline.must_stay_last()
            || self.pipeline.len() + self.pipeline.waiting_keys() >= PIPELINE_REQUESTS_MAX
            || self.held_bytes() + context.out.bytes.len() >= OUTPUT_BYTES_HIGH
            || self.pipeline.reads() * self.read_estimate as usize >= OUTPUT_BYTES_HIGH
    }

    /// Returns the bytes of responses that have not been sent.
    pub(crate) fn held_bytes(&self) -> usize {
        self.output.len() + self.pipeline.buffered_bytes()
    }

    /// Updates `read_estimate` from the entry that a waiting read has found.
    #[inline]
    pub(super) fn note_found(&mut self, entry: Option<Entry<'_>>) {
        let value = entry.and_then(|entry| entry.value());
        self.read_estimate = value.map_or(0, <[u8]>::len).max(READ_BYTES_MIN) as u32;
    }

    /// Returns the connection's stage if the sending half determines it, and `None` if the parser does.
    pub(crate) fn stage(&self) -> Option<Stage> {
        match self.conn_state {
            ConnState::Lingering { .. } => Some(Stage::Linger),
            ConnState::Open | ConnState::Closing if !self.output.is_empty() => Some(Stage::Output),
            ConnState::Open | ConnState::Closing if !self.pipeline.is_empty() => Some(Stage::Working),
            ConnState::Open | ConnState::Closing => None,
        }
    }

    /// Applies the prefix rules to a newly parsed request, and starts it.
    #[inline(always)] // Saves a copy of the options.
    pub(crate) fn start(&mut self, context: &mut Context<'_>, mut options: ResponseOptions, op: &mut Op<'_>) {
        if let Some(rules) = &context.encoder.prefix_rules
            && let Op::Data(op) = op
        {
            if !context.admin.sizes.exceeded.is_empty() && self.refuse_beyond_limit(context, options, op) {
                return;
            }
            options.rule = rules.apply(op, context.core.admission().default_levels());
        }
        if options.frame.http10 && op.is_streamed() {
            // HTTP/1.0 has no chunks, so only closing the connection can mark the end of a streamed response.
            options.frame.keep_alive = false;
        }
        if !options.frame.keep_alive {
            self.conn_state = ConnState::Closing;
        }
        self.start_within_limit(context, options, op);
    }

    /// Executes a request, or holds it in the pipeline if it must wait.
    #[inline(always)] // Saves a copy of the options.
    pub(super) fn start_or_hold(&mut self, context: &mut Context<'_>, options: ResponseOptions, op: &mut Op<'_>) {
        if self.pipeline.must_wait(op) || context.must_hold(self.token, op) {
            self.pipeline.push(Slot { options, state: State::held(op) });
            return;
        }
        self.execute(context, options, op);
    }

    /// Executes a request. Its response is written at once if possible, and otherwise the request gets a pipeline slot.
    ///
    /// An `Op` is large, so the read and the write of one key use it in place.
    pub(super) fn execute(&mut self, context: &mut Context<'_>, options: ResponseOptions, op: &mut Op<'_>) {
        let request_id = RequestId { token: self.token, seq: self.pipeline.next_seq(), part: 0 };
        let waiting = match *op {
            Op::Data(_) if context.connectivity == Connectivity::Pending => Err(Failure::Closed.into()),
            Op::Data(ref op) if context.is_leaving() => Err(leaving_error(op)),
            Op::Data(ref op) if self.has_waited_in_stall && self.is_abandoned(context, op) => Err(ApiError::Abandoned),
            Op::Data(DataOp::Get { ref key, level, after, ref mut tags }) => {
                match context.core.admission().read_quorum(level) {
                    Ok(needed) => {
                        let is_first = self.pipeline.is_empty();
                        let is_memory_only = self.shedding.is_memory_only() && is_first;
                        let required = ReadOptions { needed, after, is_memory_only, is_one_of_many: false };
                        return match get::start(context, options, request_id, is_first, key, required, tags) {
                            Ok(None) => {}
                            Ok(Some(state)) => self.push_read(context, request_id, Slot { options, state }),
                            Err(failure) => self.on_read_failure(context, options, op, failure),
                        };
                    }
                    Err(denied) => Err(denied.into()),
                }
            }
            Op::Data(DataOp::Write(ref mut request)) => write::start(context, request_id, request),
            _ => return self.execute_other(context, options, op.take()),
        };
        match waiting {
            Ok(state) => self.pipeline.push(Slot { options, state }),
            Err(error) => self.refuse(context, options, &error),
        }
    }

    #[inline(never)]
    fn execute_other(&mut self, context: &mut Context<'_>, options: ResponseOptions, op: Op<'_>) {
        let call = self.call(self.pipeline.next_seq(), options);
        match operations::start(context, call, &mut self.read_hold, op) {
            Ok(None) => {}
            Ok(Some(state)) => self.pipeline.push(Slot { options, state }),
            Err(error) => self.refuse(context, options, &error),
        }
    }

    /// Describes request `seq` and the connection for its operation.
    fn call(&self, seq: u32, options: ResponseOptions) -> Call {
        let is_first = seq == self.pipeline.first_seq();
        Call {
            id: RequestId { token: self.token, seq, part: 0 },
            options,
            is_first,
            is_memory_only: is_first && self.shedding.is_memory_only(),
            has_client_closed: self.eof,
            bytes_max: self.output_room(),
        }
    }

    /// Returns the length that the out buffer may reach before further responses wait for the client to read.
    fn output_room(&self) -> usize {
        OUTPUT_BYTES_HIGH.saturating_sub(self.output.len())
    }

    /// True for a write whose client has closed the connection, and so has probably given up.
    #[cold]
    fn is_abandoned(&self, context: &mut Context<'_>, op: &DataOp<'_>) -> bool {
        op.writes() && (self.eof || context.net.unread(self.token) == Unread::End)
    }

    /// Holds or refuses the read of one key that could not start.
    #[cold]
    fn on_read_failure(
        &mut self,
        context: &mut Context<'_>,
        options: ResponseOptions,
        op: &mut Op<'_>,
        failure: Failure,
    ) {
        if self.read_hold.try_hold(context, self.token, failure) {
            self.pipeline.push(Slot { options, state: State::held(op) });
        } else {
            self.refuse(context, options, &failure.into());
        }
    }

    /// Refuses an operation that a size limit forbids. Returns true if it has.
    #[cold]
    fn refuse_beyond_limit(&mut self, context: &mut Context<'_>, options: ResponseOptions, op: &DataOp<'_>) -> bool {
        // A request with an `Idempotency-Key` may have a stored answer, so its operation checks the limits.
        let Some(usage) = violated_limit(&context.admin.sizes.exceeded, op).filter(|_| !op.has_idempotency_key())
        else {
            return false;
        };
        let error = ApiError::QuotaExceeded(Box::new(usage.clone()));
        self.refuse(context, options, &error);
        true
    }

    /// Responds to a request with an error.
    pub(crate) fn refuse(&mut self, context: &mut Context<'_>, options: ResponseOptions, error: &ApiError) {
        if !options.frame.keep_alive {
            self.conn_state = ConnState::Closing;
        }
        let encoder = context.encoder;
        if let Some(state) =
            operations::respond(context, self.pipeline.is_empty(), |out| encoder.error(out, options, error))
        {
            self.pipeline.push(Slot { options, state });
        }
    }

    /// Responds with an error to a request that could not be read, and closes the connection, because further input
    /// cannot be parsed reliably. `body_limit` is the length that its route allows, if that is known.
    pub(crate) fn reject(
        &mut self,
        context: &mut Context<'_>,
        reject: Reject,
        head: &RefusedHead<'_>,
        body_limit: Option<usize>,
    ) {
        let mut options = ResponseOptions { json: reject.json, ..ResponseOptions::CLOSE };
        options.frame.cors = context.policy.cors_fields(head.field("Origin"));
        let bytes_max = context.core.shards.memory.body_bytes_max();
        let error = match (reject.status, body_limit) {
            (Status::ContentTooLarge, limit) if bytes_max < limit.unwrap_or(BATCH_BODY_BYTES_MAX) => {
                ApiError::BodyBeyondMemory { bytes_max }
            }
            // The JSON form stays as released, because programs compare it.
            (Status::ContentTooLarge, Some(bytes_max)) if !reject.json => ApiError::BodyTooLarge { bytes_max },
            _ => ApiError::Unreadable(reject),
        };
        self.refuse_traced(context, head, None, options, &error);
        self.needs_continue = false;
    }

    /// Stops reading requests, and makes the last response carry `Connection: close`.
    pub(crate) fn close_after_responses(&mut self) {
        if self.is_open() {
            self.conn_state = ConnState::Closing;
            self.needs_continue = false;
            self.pipeline.mark_last();
        }
    }

    /// Gives a read its slot. The earlier responses are held back if it travels to another core in a batch.
    #[inline(always)] // Saves a copy of the slot.
    fn push_read(&mut self, context: &mut Context<'_>, read: RequestId, slot: Slot) {
        let follows_others = !self.pipeline.is_empty() || !context.out.bytes.is_empty();
        if follows_others
            && !matches!(slot.state, State::Ready(_))
            && context.core.shards.await_batch_of(read)
            && let Some(number) = self.output_hold.add_batch()
        {
            let at = context.now + OUTPUT_HOLD_MAX;
            context.hold_timers.push_back(HoldTimer { at, connection: self.token, number });
        }
        self.pipeline.push(slot);
    }

    /// Moves the out buffer into the pipeline. Returns false if it should be sent instead, as a long one is.
    #[inline(never)]
    fn try_hold_output(&mut self, context: &mut Context<'_>) -> bool {
        let is_short = context.out.bytes.len() <= REUSED_VALUE_BYTES_MAX && self.pipeline.begins_with_plain_response();
        if !is_short || context.stopping || context.is_memory_full {
            return false;
        }
        if !context.out.bytes.is_empty() {
            let mut encoded = context.spare_buffers.take();
            encoded.append(&mut context.out.bytes);
            self.pipeline.push_front(encoded);
        }
        true
    }

    /// Sends the responses that are held back, before the connection is closed.
    pub(super) fn send_held(&mut self, context: &mut Context<'_>) {
        if self.output_hold.is_active() {
            self.output_hold.end();
            if self.drain(context) == ConnAction::Keep {
                self.flush(context, false, false, false);
            }
        }
    }

    /// Encodes the finished responses at the front of the pipeline into the out buffer, unless they are held back.
    pub(crate) fn drain(&mut self, context: &mut Context<'_>) -> ConnAction {
        self.has_more = false;
        if self.is_probed(context) || self.output_hold.is_active() && self.try_hold_output(context) {
            return ConnAction::Keep;
        }
        let bytes_max = self.output_room();
        while let Some(slot) = self.pipeline.front() {
            let options = slot.options;
            let from = context.out.bytes.len();
            let progress = match &slot.state {
                State::Write(..) | State::Read(_) | State::ReadWithTagLists(_) | State::Admin(_) | State::Held(_) => {
                    return ConnAction::Keep;
                }
                _ if from >= bytes_max => Progress::OutputFull,
                State::Ready(response) => {
                    response.encode(context.encoder, context.out, options);
                    Progress::Done
                }
                State::Running(_) => self.advance_first(context, options),
            };
            context.trace_output(options.trace, from, progress == Progress::Done);
            if progress == Progress::Done {
                self.remove_first(context);
            }
            if self.shedding.has_first() && context.out.bytes.len() > from {
                self.on_first_response(context, from);
            }
            match progress {
                Progress::Done if self.is_probed(context) => return ConnAction::Keep,
                Progress::Done => {}
                Progress::Aborted => return ConnAction::Close,
                Progress::Waiting | Progress::OutputFull => {
                    self.has_more = progress == Progress::OutputFull;
                    return ConnAction::Keep;
                }
            }
        }
        ConnAction::Keep
    }

    /// Advances the running operation that is the first request.
    #[inline(never)]
    fn advance_first(&mut self, context: &mut Context<'_>, options: ResponseOptions) -> Progress {
        let call = self.call(self.pipeline.first_seq(), options);
        let progress = self.pipeline.update(call.id.seq, |running| {
            let progress = running.advance(context, call, &mut self.read_hold);
            self.has_download |= running.is_download();
            progress
        });
        progress.expect("the first request is running")
    }

    /// Removes the first request after its response has been written, and keeps its buffer for another.
    #[inline(always)] // Saves a copy of the slot.
    fn remove_first(&mut self, context: &mut Context<'_>) {
        if let Some(Slot { state: State::Ready(response), .. }) = self.pipeline.pop() {
            response.recycle(context.spare_buffers);
        }
    }

    /// Sends the out buffer, updates the socket's interest, and closes the connection when it is finished. `has_memory`
    /// is true if there is memory for further input. `watches_client` is true if the socket is read although no request
    /// may start.
    pub(crate) fn flush(
        &mut self,
        context: &mut Context<'_>,
        stalled: bool,
        has_memory: bool,
        watches_client: bool,
    ) -> ConnAction {
        let out = &mut context.out.bytes;
        if self.output.is_empty() {
            let written = if out.is_empty() { Ok(0) } else { context.net.write(self.token, out) };
            match written {
                Ok(written) if written == out.len() => {}
                Ok(written) => self.output.tail().extend_from_slice(&out[written..]),
                Err(error) if ConnAction::after_error(&error) == ConnAction::Close => {
                    return ConnAction::Close;
                }
                Err(_) => self.output.tail().extend_from_slice(out),
            }
        } else {
            self.output.tail().extend_from_slice(out);
        }
        out.clear();
        if self.is_drained() {
            match self.conn_state {
                ConnState::Open if self.eof && !stalled => return ConnAction::Close,
                ConnState::Closing if self.eof => return ConnAction::Close,
                ConnState::Closing => {
                    context.net.shutdown_write(self.token);
                    let left = LINGER_BYTES_MAX as u32;
                    self.conn_state = ConnState::Lingering { left };
                }
                ConnState::Open | ConnState::Lingering { .. } => {}
            }
        }
        let readable = match self.conn_state {
            ConnState::Open => !self.eof && has_memory && (watches_client || !self.is_blocked(context)),
            // Only a read reveals that the client has disconnected.
            ConnState::Closing => {
                !self.eof && (watches_client || self.pipeline.running().any(Running::ends_with_client))
            }
            ConnState::Lingering { .. } => true,
        };
        // Stalled requests that can now be parsed need a writability event too, because there may be no unsent output
        // to cause one.
        let has_more = self.has_more || (stalled && !self.is_blocked(context));
        let interest = (readable, has_more || !self.output.is_empty());
        if interest != self.interest {
            self.interest = interest;
            let set = context.net.set_interest(self.token, interest.0, interest.1);
            if set.is_err() {
                return ConnAction::Close;
            }
        }
        ConnAction::Keep
    }

    /// Sends the unsent output after the socket has become writable.
    pub(crate) fn send_unsent(&mut self, context: &mut Context<'_>) -> ConnAction {
        match self.output.send(context.net, self.token) {
            Ok(sent_some) => self.sent_some |= sent_some,
            Err(_) => return ConnAction::Close,
        }
        if self.output.is_empty() {
            // The buffer is freed, because most clients never have unsent output again.
            self.output = SendBuffer::default();
        }
        ConnAction::Keep
    }

    /// Reads and discards input after the connection has stopped accepting requests.
    pub(crate) fn discard(&mut self, context: &mut Context<'_>, input: &mut [u8]) -> ConnAction {
        let read = match context.net.read(self.token, input) {
            Ok(read) => read,
            Err(error) => return ConnAction::after_error(&error),
        };
        self.eof |= read == 0;
        match &mut self.conn_state {
            ConnState::Lingering { left } if read > 0 && read <= *left as usize => {
                *left -= read as u32;
                ConnAction::Keep
            }
            ConnState::Lingering { .. } => ConnAction::Close,
            ConnState::Open | ConnState::Closing => ConnAction::Keep,
        }
    }
}

/// Returns the error for a request that arrives while the node is being drained.
#[cold]
fn leaving_error(op: &DataOp<'_>) -> ApiError {
    Denied::NotServing { why: NotServing::leaving(), write: op.writes() }.into()
}
