//! One HTTP connection as a state machine. It parses requests, passes them to `operations`, and sends the responses in
//! order.
//!
//! ```text
//!  socket ─read─▶ core's buffer ─▶ parser ─▶ operations ──┬─ at once ──▶ core's out buffer ─write─▶ socket
//!                     │ unparsed                          └─ later ──▶ pipeline slot ──────┘     │
//!                     ▼                                                                   unsent ▼
//!                  leftover                                                                   output
//! ```
//!
//! Guarantees to the client:
//! * Responses are sent in the order of the requests.
//! * A read sees every earlier write of this connection and no later one, because reads and writes wait for each other.
//!   Consecutive reads run concurrently, and so do consecutive writes.
//! * A request is executed only once it has arrived completely. A client that closes its sending side still gets its
//!   responses, but its writes are refused if they have waited during a stall of the core.
//!
//! Parsing stops at `PIPELINE_REQUESTS_MAX` requests in progress or `OUTPUT_BYTES_HIGH` unsent bytes, and the socket is
//! then read only to notice that the client leaves. An idle connection holds no buffer. It reads into and writes from
//! the core's shared buffers, and keeps only the bytes that it could not yet parse or send.
//!
//! The hot path needs no task, timer or allocation per request. The core's periodic sweep checks the deadlines.

mod body_reservation;
pub(in crate::node) mod context;
mod lookahead;
pub(in crate::node) mod output_hold;
pub(in crate::node) mod pipeline;
mod rate;
pub(super) mod read_hold;
pub(super) mod ready_response;
mod responder;
mod revocation;
pub(in crate::node) mod scan_queue;
mod shedding;
pub(in crate::node) mod slot;
mod tracing;

use self::body_reservation::BodyReservation;
use self::context::{ConnAction, Context};
use self::output_hold::OutputHold;
use self::pipeline::Pipeline;
use self::responder::{Responder, Stage};
use super::auth::access_policy;
use super::request;
use super::request::op::{DataOp, NodeOp, Op};
use super::response::encode::ResponseOptions;
use super::response::error::ApiError;
use crate::base::limits::{
    BODY_PROGRESS_BYTES_MIN, BODY_TIMEOUT, BULK_BYTES_MIN, HEAD_TIMEOUT, IDLE_TIMEOUT, LINGER_TIMEOUT,
    RESERVED_CONNECTION_TIMEOUT, WRITE_TIMEOUT,
};
use crate::base::record::{Entry, OwnedEntry};
use crate::base::time::Instant;
use crate::http::server::parser::{Next, Parser, Phase};
use crate::http::server::refused::RefusedHead;
use crate::http::server::request::Request;
use crate::http::server::status::{Reject, Status};
use crate::node::messages::address::RequestId;
use crate::node::messages::mesh::InboundPeer;
use crate::node::messages::outcome::Outcome;
use crate::node::peer::link::accept::HandshakeRejection;
use crate::node::shared::connection_limit::ConnectionLimit;
use crate::node::shared::counters::Metric;
use crate::node::shared::spares::Spares;
use crate::rt::net::{Net, Token, Unread};
use std::cell::Cell;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

/// How long a connection that downloads a backup may make no progress. This is the longest `-timeout` of a command,
/// which waits that long for the program that reads its output.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(3600);

/// The state of one accepted client connection. The core that serves the socket owns it.
pub(crate) struct Conn {
    pub(super) parser: Parser,
    /// Bytes that were read but not yet consumed by the parser: an incomplete head, or requests that arrived while
    /// parsing is stopped.
    leftover: Vec<u8>,
    /// True if parsing is stopped although `leftover` may hold a complete request.
    stalled: bool,
    /// True if the client connects from a loopback address, so that `Host` must name this node (see
    /// `auth::access_policy::is_own_host`).
    checks_host: bool,
    /// The limit beyond which the connection was accepted, if any. It then serves one member or health check.
    beyond: Option<ConnectionLimit>,
    pub(super) responder: Responder,
    /// The length that the route allows for the body that is being received.
    body_limit: Cell<Option<NonZeroU32>>,
    /// The memory that is reserved for a large request body.
    pub(super) reservation: BodyReservation,
    stage: Stage,
    /// When the current stage began, or when it last made the required progress.
    since: Instant,
    /// The value of [`Conn::arrived`] at the time `since`.
    arrived_at_since: u32,
    /// The value of [`Conn::held_bytes`] that the core last included in its memory accounting.
    pub(crate) counted: usize,
    /// The memory that the TLS session holds.
    tls_bytes: u32,
    /// Set once a peer has completed its upgrade: the core that takes over the connection, and the state that this core
    /// needs.
    inbound_peer: Option<Box<(usize, InboundPeer)>>,
}

impl Conn {
    pub(crate) fn new(token: Token, client: IpAddr, now: Instant, beyond: Option<ConnectionLimit>) -> Conn {
        Conn {
            parser: Parser::new(request::ANY_BODY_BYTES_MAX),
            leftover: Vec::new(),
            stalled: false,
            checks_host: access_policy::is_loopback(client),
            beyond,
            responder: Responder::new(token, client),
            body_limit: Cell::new(None),
            reservation: BodyReservation::default(),
            stage: Stage::Idle,
            since: now,
            arrived_at_since: 0,
            counted: 0,
            tls_bytes: 0,
            inbound_peer: None,
        }
    }

    /// Handles a readiness event of the socket. `input` is the core's shared read buffer.
    pub(crate) fn on_ready(
        &mut self,
        context: &mut Context<'_>,
        input: &mut [u8],
        readable: bool,
        writable: bool,
    ) -> ConnAction {
        if writable && self.responder.send_unsent(context) == ConnAction::Close {
            return ConnAction::Close;
        }
        // An event that is neither readable nor writable is an error or a hang-up, which a read reveals.
        if (readable || !writable) && self.read(context, input) == ConnAction::Close {
            return ConnAction::Close;
        }
        if self.inbound_peer.is_some() {
            return ConnAction::Transfer;
        }
        self.advance(context)
    }

    /// Returns true if the next readiness event is bulk work, for which small requests of other connections need not
    /// wait: a long body is arriving, a large batch has not been started, or a response has been sent only in part.
    pub(crate) fn has_bulk_work(&self) -> bool {
        self.parser.arriving_bytes() >= BULK_BYTES_MIN
            || self.responder.has_backlog()
            || self.begins_large_batch(&self.leftover)
    }

    /// Returns true if the unparsed `input` probably begins with a large batch of writes or reads. It must be
    /// recognised before it is parsed, because parsing is most of its cost. A wrong guess only changes when the request
    /// is served.
    fn begins_large_batch(&self, input: &[u8]) -> bool {
        input.len() >= BULK_BYTES_MIN
            && (input.starts_with(b"POST /batch") || input.starts_with(b"POST /mget"))
            && self.parser.phase() != Phase::Body
    }

    /// Returns true if `input` must not be parsed now. A large batch waits for a step of bulk work, with two
    /// exceptions. A shutdown closes the connections that have no request in progress, and a lack of memory closes
    /// those that keep unparsed input.
    #[inline(always)]
    fn must_stall(&self, context: &Context<'_>, input: &[u8]) -> bool {
        self.responder.is_blocked(context)
            || self.begins_large_batch(input) && !(context.is_bulk_step || context.stopping || context.is_memory_full)
    }

    /// The connection's requests in progress.
    pub(crate) fn pipeline(&mut self) -> &mut Pipeline {
        &mut self.responder.pipeline
    }

    pub(crate) fn output_hold(&mut self) -> &mut OutputHold {
        &mut self.responder.output_hold
    }

    /// Records the outcome of a request. [`Conn::advance`] sends its response after all earlier ones.
    pub(crate) fn fill(&mut self, id: RequestId, outcome: Outcome) {
        if let Outcome::Found(found) = &outcome {
            self.responder.note_found(found.as_ref().map(OwnedEntry::as_entry));
        }
        self.responder.pipeline.fill(id, outcome);
    }

    /// Like [`Conn::fill`], for a read whose entry is borrowed.
    #[inline(always)] // Saves a copy of the entry.
    pub(crate) fn fill_entry(&mut self, id: RequestId, entry: Option<Entry<'_>>, spares: &mut Spares<Vec<u8>>) {
        self.responder.note_found(entry);
        self.responder.pipeline.fill_entry(id, entry, spares);
    }

    /// Makes all progress that is possible: starts held requests, resumes parsing and sends the responses that are
    /// ready. Returns what to do with the connection.
    pub(crate) fn advance(&mut self, context: &mut Context<'_>) -> ConnAction {
        if self.responder.eof {
            self.responder.shed_after_eof(context);
            if !self.stalled {
                // No further request will arrive, so the last response can carry `Connection: close`.
                self.responder.pipeline.mark_last();
            }
        }
        let has_pending = !self.responder.pipeline.is_empty();
        if context.stopping && has_pending && self.leftover.is_empty() && self.parser.phase() == Phase::Idle {
            // These requests arrived before the shutdown began. The last response tells the client to close the
            // connection.
            self.responder.close_after_responses();
        }
        loop {
            if self.responder.drain(context) == ConnAction::Close {
                return ConnAction::Close;
            }
            let (token, awaits_turn) = (self.responder.token, self.responder.read_hold.is_queued());
            let must_wait = |op: &Op<'_>| awaits_turn || context.must_hold(token, op);
            if let Some((options, mut op)) = self.responder.pipeline.take_startable(must_wait) {
                self.responder.execute_held(context, options, &mut op);
                continue;
            }
            if self.stalled && !self.must_stall(context, &self.leftover) {
                let input = std::mem::take(&mut self.leftover);
                let used = self.consume(context, &input);
                self.save_leftover(&input[used..]);
                if self.inbound_peer.is_some() {
                    return ConnAction::Transfer;
                }
                continue;
            }
            break;
        }
        self.end_read_hold(context);
        self.end_write_refusals(context);
        let has_memory = self.reserve_body_memory(context);
        if self.responder.needs_continue && self.responder.pipeline.is_empty() && has_memory {
            self.responder.needs_continue = false;
            context.out.bytes.extend_from_slice(crate::http::server::response::CONTINUE);
        }
        if context.closing && self.is_idle() {
            self.responder.close_after_responses();
        }
        if self.responder.has_waited_in_stall && self.is_idle() {
            self.responder.has_waited_in_stall = context.net.unread(self.responder.token) != Unread::Nothing;
        }
        let watches_client = self.watches_for_departure(context);
        let action = self.responder.flush(context, self.stalled, has_memory, watches_client);
        let (is_handshaking, tls_bytes) = context.net.tls_progress(self.responder.token);
        self.tls_bytes = tls_bytes as u32;
        self.update_stage(context.now, has_memory, is_handshaking);
        action
    }

    /// Notes whether any request of this connection has waited during the stall of the core that has just ended.
    #[cold]
    pub(crate) fn on_core_stall(&mut self, net: &mut Net) {
        self.responder.has_waited_in_stall = !self.is_idle() || net.unread(self.responder.token) != Unread::Nothing;
    }

    /// Returns since when the connection has had no request, unless it has one now.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        self.is_idle().then_some(self.since)
    }

    /// Handles the shutdown of the node: completes the requests that have begun, and then closes the connection.
    pub(crate) fn on_stop(&mut self, context: &mut Context<'_>, input: &mut [u8]) -> ConnAction {
        if self.is_idle() {
            // A request may be waiting unread in the socket. It still gets its response, with `Connection: close`.
            if self.read(context, input) == ConnAction::Close {
                return ConnAction::Close;
            }
        } else if self.parser.phase() == Phase::Idle {
            self.responder.close_after_responses();
        }
        self.advance(context)
    }

    /// Closes the socket, and ends the connection's operations.
    pub(crate) fn abandon(&mut self, context: &mut Context<'_>) {
        self.responder.shed_after_close(context);
        for running in self.responder.pipeline.running() {
            running.abandon(context);
        }
        if !self.responder.pipeline.is_empty() {
            context.scan_queue.remove(self.responder.token);
        }
        for id in self.responder.pipeline.traces() {
            context.monitor.end(id, context.now, false);
        }
        context.net.close(self.responder.token);
    }

    /// Reads from the socket once, and handles every complete request.
    fn read(&mut self, context: &mut Context<'_>, input: &mut [u8]) -> ConnAction {
        if !self.responder.is_open() {
            return self.responder.discard(context, input);
        }
        let kept = self.leftover.len();
        let Some(free) = input.get_mut(kept..).filter(|free| !free.is_empty()) else {
            return ConnAction::Keep;
        };
        let read = match context.net.read(self.responder.token, free) {
            Ok(0) => {
                self.responder.eof = true;
                return ConnAction::Keep;
            }
            Ok(read) => read,
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                let head = RefusedHead::default();
                self.responder.refuse_traced(context, &head, None, ResponseOptions::CLOSE, &ApiError::Unencrypted);
                return ConnAction::Keep;
            }
            Err(error) => return ConnAction::after_error(&error),
        };
        input[..kept].copy_from_slice(&self.leftover);
        self.leftover.clear();
        let filled = &input[..kept + read];
        let used = self.consume(context, filled);
        self.save_leftover(&filled[used..]);
        ConnAction::Keep
    }

    /// Saves unparsed bytes in `leftover`, or frees that buffer if there are none or no more requests are accepted.
    fn save_leftover(&mut self, rest: &[u8]) {
        if rest.is_empty() || !self.responder.is_open() {
            self.leftover = Vec::new();
        } else {
            self.leftover.extend_from_slice(rest);
        }
    }

    /// Parses and starts the requests at the beginning of `input`, and returns the number of bytes consumed.
    fn consume(&mut self, context: &mut Context<'_>, input: &[u8]) -> usize {
        let mut used = 0;
        let mut prefetched_to = 0;
        let policy = context.policy;
        let checks_host = self.checks_host;
        let body_bytes_max = context.core.shards.memory.body_bytes_max();
        loop {
            self.stalled = self.must_stall(context, &input[used..]);
            if self.stalled {
                return used;
            }
            let body_limit = |head: &Request<'_>| {
                let limit = request::body_limit(head, policy, checks_host);
                self.body_limit.set(limit.and_then(|bytes| NonZeroU32::new(bytes as u32)));
                limit.map(|bytes| bytes.min(body_bytes_max))
            };
            match self.parser.next_cached(context.field_cache, &input[used..], &body_limit) {
                Next::NeedMore { consumed } => return used + consumed,
                Next::Continue { consumed } => {
                    used += consumed;
                    self.responder.needs_continue = true;
                }
                Next::Request { ref request, consumed } => {
                    used += consumed;
                    self.body_limit.set(None);
                    self.since = context.now;
                    self.arrived_at_since = 0;
                    self.reservation.mark_received();
                    self.responder.needs_continue = false;
                    let mut options = response_options(context, request, used < input.len());
                    let mut caller = request::Caller::default();
                    let mut decoded = request::decode(request, policy, checks_host, &mut caller);
                    if let Some(limit) = self.beyond {
                        options.frame.keep_alive = false;
                        restrict_to_reserve(context, limit, &mut decoded);
                    }
                    if let Some(grant) = caller.grant {
                        self.responder.tokens_in_use.add(grant.id, self.responder.pipeline.is_empty());
                        self.responder.shedding.set_token(grant);
                        context.charge(grant, &mut decoded);
                    }
                    if used > prefetched_to
                        && used < input.len()
                        && let Ok(Op::Data(DataOp::Get { key, .. })) = &decoded
                    {
                        prefetched_to = used + lookahead::prefetch_gets(context, key, &input[used..]);
                    }
                    match &mut decoded {
                        Ok(Op::Node(NodeOp::Peer)) => {
                            let fields = request.fields.to_vec();
                            if self.accept_peer(context, options, &fields, &input[used..]) {
                                return input.len();
                            }
                            continue;
                        }
                        Ok(op) => self.responder.start_traced(context, (request, &caller), options, op),
                        Err(why) => self.responder.refuse_undecoded(context, request, options, why),
                    }
                    if decoded.as_ref().is_ok_and(Op::is_borrowed_get) {
                        // There is nothing to free, which dropping would take 40 instructions to find out.
                        std::mem::forget(decoded);
                    }
                }
                Next::Reject { reject } => {
                    self.reject(context, reject, &input[used..]);
                    return input.len();
                }
            }
        }
    }

    /// Refuses the request that is arriving. `unparsed` is the input that the parser has not consumed.
    #[cold]
    fn reject(&mut self, context: &mut Context<'_>, reject: Reject, unparsed: &[u8]) {
        let head = RefusedHead::read(self.parser.pending_head().unwrap_or(unparsed));
        let limit = self.body_limit.get().map(|bytes| bytes.get() as usize);
        self.responder.reject(context, reject, &head, limit);
    }

    /// Returns the memory that this connection uses beyond its reservation: an incomplete body, unparsed bytes, the TLS
    /// session and unsent responses.
    pub(crate) fn held_bytes(&self) -> usize {
        let input = self.parser.memory_bytes() + self.leftover.len() + self.tls_bytes as usize;
        input.saturating_sub(self.reservation.bytes()) + self.responder.held_bytes()
    }

    /// Sheds this connection, because it has just grown while the core is over its memory budget. It gets 503 if it is
    /// receiving a body and has no pending responses. Otherwise it is closed.
    pub(crate) fn on_overload(&mut self, context: &mut Context<'_>) -> ConnAction {
        self.responder.send_held(context);
        if self.parser.phase() != Phase::Body || !self.responder.is_drained() {
            return ConnAction::Close;
        }
        self.refuse_for_memory(context);
        self.advance(context)
    }

    /// Discards the input and the memory reservation of a refused request.
    pub(super) fn discard_input(&mut self) {
        self.leftover = Vec::new();
        self.parser = Parser::default();
        self.reservation = BodyReservation::None;
    }

    /// Validates the upgrade request of a connecting peer. Returns true if it is accepted, in which case the connection
    /// must be transferred to become a link.
    fn accept_peer(&mut self, context: &mut Context<'_>, options: ResponseOptions, fields: &[u8], rest: &[u8]) -> bool {
        if !self.responder.is_drained() || !context.out.bytes.is_empty() {
            let reason = "requests came before the upgrade".into();
            let error = HandshakeRejection::Mismatch(reason).into();
            self.responder.refuse(context, options, &error);
            return false;
        }
        let binding = context.net.binding(self.responder.token);
        let accepted = match &context.core.cluster {
            Some(cluster) => cluster.members.accept_handshake(&cluster.peers, fields, binding).map_err(ApiError::from),
            None => Err(ApiError::UnknownPath),
        };
        match accepted {
            Ok((core, mut inbound_peer)) => {
                inbound_peer.input = rest.to_vec();
                self.inbound_peer = Some(Box::new((core, inbound_peer)));
                true
            }
            Err(error) => {
                self.responder.refuse(context, options, &error);
                false
            }
        }
    }

    /// After [`ConnAction::Transfer`], returns the core that takes over this connection and the state of the peer's
    /// handshake.
    pub(crate) fn take_inbound_peer(&mut self) -> Option<(usize, InboundPeer)> {
        self.inbound_peer.take().map(|inbound_peer| *inbound_peer)
    }

    /// Returns true if the connection is between requests and has no pending responses.
    fn is_idle(&self) -> bool {
        self.responder.is_drained() && !self.stalled && self.parser.phase() == Phase::Idle
    }

    /// Updates the stage and the time from which its deadline counts. `has_memory` is true if there is memory to read
    /// the rest of the request.
    fn update_stage(&mut self, now: Instant, has_memory: bool, is_handshaking: bool) {
        let stage = self.responder.stage().unwrap_or(match self.parser.phase() {
            Phase::Idle if is_handshaking => Stage::Handshake,
            Phase::Idle => Stage::Idle,
            Phase::Head => Stage::Head,
            Phase::Body if has_memory => Stage::Body,
            Phase::Body => Stage::Working,
        });
        let progress = match stage {
            Stage::Idle => true,
            Stage::Output => std::mem::take(&mut self.responder.sent_some),
            Stage::Handshake | Stage::Head | Stage::Body | Stage::Linger | Stage::Working => false,
        };
        if stage != self.stage || progress {
            self.since = now;
            self.arrived_at_since = self.arrived();
        }
        self.stage = stage;
    }

    /// Returns the number of body bytes that have arrived, whether they were parsed or discarded.
    fn arrived(&self) -> u32 {
        let dropped = self.responder.dropped_bytes();
        dropped.unwrap_or_else(|| self.parser.body_bytes()) as u32
    }

    /// Returns the time at which the current stage times out if the client does nothing.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let timeout = match self.stage {
            Stage::Idle | Stage::Output if self.responder.has_download => DOWNLOAD_TIMEOUT,
            Stage::Idle if self.beyond.is_some() => RESERVED_CONNECTION_TIMEOUT,
            Stage::Idle => IDLE_TIMEOUT,
            Stage::Handshake | Stage::Head => HEAD_TIMEOUT,
            Stage::Body => BODY_TIMEOUT,
            Stage::Output => WRITE_TIMEOUT,
            Stage::Linger => LINGER_TIMEOUT,
            // The connection is waiting for the server, so the client has no deadline.
            Stage::Working => return None,
        };
        Some(self.since + timeout)
    }

    /// Handles an expired deadline: extends it if the client has made enough progress, and otherwise responds with 408
    /// or closes the connection.
    pub(crate) fn on_timeout(&mut self, context: &mut Context<'_>) -> ConnAction {
        if let (Stage::Idle, Some(limit)) = (self.stage, self.beyond) {
            context.encoder.counters.count(Metric::ConnectionsRefused);
            self.responder.refuse(context, ResponseOptions::CLOSE, &ApiError::TooManyConnections(limit));
            // The place is needed, so the connection does not linger.
            self.advance(context);
            return ConnAction::Close;
        }
        match self.stage {
            Stage::Working => ConnAction::Keep,
            Stage::Output => self.on_output_timeout(context),
            Stage::Body | Stage::Linger if self.arrived() >= self.arrived_at_since + BODY_PROGRESS_BYTES_MIN as u32 => {
                self.since = context.now;
                self.arrived_at_since = self.arrived();
                ConnAction::Keep
            }
            // No error is sent in these stages. Between requests, the client could take it for the response to its next
            // request.
            Stage::Idle | Stage::Handshake | Stage::Linger => ConnAction::Close,
            Stage::Head | Stage::Body => {
                let text = "the request did not arrive in time";
                let reject = Reject::new(Status::RequestTimeout, text);
                let unparsed = std::mem::take(&mut self.leftover);
                self.reject(context, reject, &unparsed);
                self.advance(context)
            }
        }
    }

    /// Closes a connection whose socket has stayed full, unless its client has read from that socket meanwhile.
    fn on_output_timeout(&mut self, context: &mut Context<'_>) -> ConnAction {
        if let Some(elapsed) = context.net.time_since_delivery(self.responder.token) {
            self.since = self.since.max(context.now.earlier_by(elapsed));
        }
        if self.deadline() > Some(context.now) {
            return ConnAction::Keep;
        }
        let client = self.responder.client;
        let seconds = context.now.since(self.since).as_secs();
        let line = format!("closed a connection of {client}, which has read nothing of its answer for {seconds} s");
        context.encoder.logger.warn_once_a_minute("unread answer", &line);
        ConnAction::Close
    }
}

/// Returns how a request is to be answered. `has_successor` is true if further input has arrived behind it.
#[inline(always)]
fn response_options(context: &Context<'_>, request: &Request<'_>, has_successor: bool) -> ResponseOptions {
    let mut options = ResponseOptions::of(request);
    // During a shutdown, the requests that are pipelined behind this one are still answered.
    let is_last = context.closing || !has_successor;
    options.frame.keep_alive &= !(context.stopping && is_last);
    options.frame.cors = context.policy.cross_origin_fields(request);
    options
}

/// Refuses a request on a connection beyond `limit`, unless it comes from a member or checks the node's health.
#[cold]
fn restrict_to_reserve(context: &Context<'_>, limit: ConnectionLimit, decoded: &mut Result<Op<'_>, ApiError>) {
    if !matches!(decoded, Ok(Op::Node(NodeOp::Peer | NodeOp::Health | NodeOp::Ready | NodeOp::Metrics { .. }))) {
        context.encoder.counters.count(Metric::ConnectionsRefused);
        *decoded = Err(ApiError::TooManyConnections(limit));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_connection_is_small() {
        let bytes = size_of::<Conn>();
        assert!(bytes <= 320, "{bytes} bytes");
    }
}
