//! One HTTP connection as a plain state machine: bytes in, requests to the router, answers out in order.
//!
//! ```text
//!  socket ─read─▶ core's buffer ─▶ Parser ─▶ api ─▶ Router ─┬─ at once ──▶ core's out buffer ─write─▶ socket
//!                     │ rest                                └─ later ──▶ Pipeline slot ─▶ (its context) ─┘  │
//!                     ▼                                                                             rest ▼
//!                  leftover                                                                          output
//! ```
//!
//! Promises to the client
//! * Answers leave in the order of the requests.
//! * A read sees every write that came before it on this connection and none that came after it: reads and
//!   writes wait for each other. Consecutive reads, and consecutive writes, are in flight together.
//! * A request is carried out only when it has arrived completely; a client that stops sending still gets its answers.
//!
//! Bounds: parsing stops at `PIPELINE_REQUESTS_MAX` requests in progress or `OUTPUT_BYTES_HIGH` unsent bytes, and the
//! socket is not read meanwhile. An idle connection holds no buffer at all: it reads into the core's buffer and answers
//! from the core's, and keeps only what the socket did not take.
//!
//! No task, no timer and no allocation per request on the hot path; deadlines are checked by the core's sweep.

use super::admission;
use super::api::{self, Op};
use super::context::{Context, Fate};
use super::encode::Form;
use super::refusal::Refusal;
use super::responder::{Responder, Stage};
use super::room::Room;
use crate::base::limits::{
    BODY_PROGRESS_BYTES_MIN, BODY_TIMEOUT, HEAD_TIMEOUT, IDLE_TIMEOUT, LINGER_TIMEOUT,
    WRITE_TIMEOUT,
};
use crate::base::time::Instant;
use crate::http::parser::{Next, Parser, Phase};
use crate::http::request::Request;
use crate::http::status::{Reject, Status};
use crate::node::mesh::Guest;
use crate::node::peer::greet::TurnedAway;
use crate::node::router::outcome::Outcome;
use crate::rt::net::Token;
use std::cell::Cell;
use std::io::ErrorKind;
use std::net::IpAddr;

/// One per accepted socket, owned by its core.
pub(crate) struct Conn {
    pub(super) parser: Parser,
    /// Bytes read but not yet consumed by the parser: an unfinished head, or what waits while parsing is stopped.
    leftover: Vec<u8>,
    /// Parsing stopped although the leftover may hold a whole request.
    stalled: bool,
    /// `Host` must be one of ours: the client is on this machine (see `admission.rs`).
    guarded: bool,
    pub(super) responder: Responder,
    /// The fields for the page whose request is still arriving.
    pub(super) cors: Option<&'static str>,
    pub(super) room: Room,
    stage: Stage,
    /// When the stage began or last made the progress it must make.
    since: Instant,
    /// [`Conn::arrived`] at `since`.
    mark: usize,
    /// What this connection holds according to the core's last count ([`Conn::held_bytes`]).
    pub(crate) counted: usize,
    /// What TLS holds for it.
    tls_bytes: u32,
    /// Set when a member has dialled: the core that takes over its connection, and what that core must know.
    guest: Option<Box<(usize, Guest)>>,
}

impl Conn {
    pub(crate) fn new(token: Token, client: IpAddr, now: Instant) -> Conn {
        Conn {
            parser: Parser::new(api::ANY_BODY_BYTES_MAX),
            leftover: Vec::new(),
            stalled: false,
            guarded: admission::is_loopback(client),
            responder: Responder::new(token),
            cors: None,
            room: Room::default(),
            stage: Stage::Idle,
            since: now,
            mark: 0,
            counted: 0,
            tls_bytes: 0,
            guest: None,
        }
    }

    /// The socket is ready. `input`: the core's read buffer.
    pub(crate) fn on_ready(
        &mut self,
        context: &mut Context<'_>,
        input: &mut [u8],
        readable: bool,
        writable: bool,
    ) -> Fate {
        if writable && self.responder.send_rest(context) == Fate::Close {
            return Fate::Close;
        }
        // Neither: something else has happened, such as an error or a hang-up; reading tells what.
        if (readable || !writable) && self.read(context, input) == Fate::Close {
            return Fate::Close;
        }
        if self.guest.is_some() {
            return Fate::HandOver;
        }
        self.settle(context)
    }

    /// As [`Pipeline::since`](super::pipeline::Pipeline::since).
    pub(crate) fn since(&self, seq: u32) -> Option<Instant> {
        self.responder.pipeline.since(seq)
    }

    /// The outcome of request `seq` is known; [`Conn::settle`] sends the answer when its turn comes.
    pub(crate) fn fill(&mut self, seq: u32, outcome: Outcome) {
        self.responder.fill(seq, outcome);
    }

    /// Does everything that has become possible, sends what there is, and decides how to go on.
    pub(crate) fn settle(&mut self, context: &mut Context<'_>) -> Fate {
        if self.responder.eof && !self.stalled {
            // No request will follow, so the answer to the last one may say that it is the last.
            self.responder.pipeline.mark_last();
        }
        let owes = !self.responder.pipeline.is_empty();
        if context.stopping
            && owes
            && self.leftover.is_empty()
            && self.parser.phase() == Phase::Idle
        {
            // The client has asked before the node was to stop, and hears of it with the answer.
            self.responder.close_after_answers();
        }
        loop {
            if self.responder.drain(context) == Fate::Close {
                return Fate::Close;
            }
            if let Some((form, op)) = self
                .responder
                .pipeline
                .take_startable(|op| context.waits(op))
            {
                self.responder.perform(context, form, op);
                continue;
            }
            if self.stalled && !self.responder.is_blocked(context) {
                let input = std::mem::take(&mut self.leftover);
                let used = self.consume(context, &input);
                self.keep(&input[used..]);
                if self.guest.is_some() {
                    return Fate::HandOver;
                }
                continue;
            }
            break;
        }
        let has_room = self.find_room(context);
        if self.responder.owes_continue && self.responder.pipeline.is_empty() && has_room {
            self.responder.owes_continue = false;
            context
                .out
                .extend_from_slice(crate::http::response::CONTINUE);
        }
        if context.closing && self.is_idle() {
            self.responder.close_after_answers();
        }
        let fate = self.responder.flush(context, self.stalled, has_room);
        self.responder.pipeline.return_to(context.spares);
        let (is_handshaking, tls_bytes) = context.net.tls_progress(self.responder.token);
        self.tls_bytes = tls_bytes as u32;
        self.note_stage(context.now, has_room, is_handshaking);
        fate
    }

    /// The node is stopping: finishes what has begun, then closes.
    pub(crate) fn on_stop(&mut self, context: &mut Context<'_>, input: &mut [u8]) -> Fate {
        if self.is_idle() {
            // A request may lie in the socket: it gets its answer, with `Connection: close`.
            if self.read(context, input) == Fate::Close {
                return Fate::Close;
            }
        } else if self.parser.phase() == Phase::Idle {
            self.responder.close_after_answers();
        }
        self.settle(context)
    }

    /// Closes the connection, and frees what waits for it elsewhere.
    pub(crate) fn abandon(&mut self, context: &mut Context<'_>) {
        let scans: Vec<u64> = self.responder.pipeline.scans().collect();
        for ticket in scans {
            context.router.end_scan(ticket);
        }
        if let Some(id) = self.responder.pipeline.watch() {
            context.router.end_watch(id);
        }
        context.net.close(self.responder.token);
    }

    /// Reads once and handles every whole request.
    fn read(&mut self, context: &mut Context<'_>, input: &mut [u8]) -> Fate {
        if !self.responder.is_open() {
            return self.responder.discard(context, input);
        }
        let kept = self.leftover.len();
        let Some(room) = input.get_mut(kept..).filter(|room| !room.is_empty()) else {
            return Fate::Keep;
        };
        let read = match context.net.read(self.responder.token, room) {
            Ok(0) => {
                self.responder.eof = true;
                return Fate::Keep;
            }
            Ok(read) => read,
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                self.responder
                    .refuse(context, Form::CLOSE, &Refusal::Unencrypted);
                return Fate::Keep;
            }
            Err(error) => return Fate::of(&error),
        };
        input[..kept].copy_from_slice(&self.leftover);
        self.leftover.clear();
        let filled = &input[..kept + read];
        let used = self.consume(context, filled);
        self.keep(&filled[used..]);
        Fate::Keep
    }

    /// Keeps bytes for later; if there are none, frees the memory.
    fn keep(&mut self, rest: &[u8]) {
        if rest.is_empty() || !self.responder.is_open() {
            self.leftover = Vec::new();
        } else {
            self.leftover.extend_from_slice(rest);
        }
    }

    /// Carries out the requests at the start of `input`; returns how many bytes have been consumed.
    fn consume(&mut self, context: &mut Context<'_>, input: &[u8]) -> usize {
        let mut used = 0;
        let (admission, guarded) = (context.admission, self.guarded);
        let body_bytes_max = context.router.shards.memory.body_bytes_max();
        self.responder.pipeline.borrow_from(context.spares);
        loop {
            self.stalled = self.responder.is_blocked(context);
            if self.stalled {
                return used;
            }
            let cors = Cell::new(self.cors);
            let judge = |head: &Request<'_>| {
                cors.set(admission.fields_for(head.origin));
                let limit = api::judge(head, admission, guarded);
                limit.map(|bytes| bytes.min(body_bytes_max))
            };
            match self.parser.next(&input[used..], &judge) {
                Next::NeedMore { consumed } => {
                    self.cors = cors.get();
                    return used + consumed;
                }
                Next::Continue { consumed } => {
                    self.cors = cors.get();
                    used += consumed;
                    self.responder.owes_continue = true;
                }
                Next::Request { request, consumed } => {
                    used += consumed;
                    self.cors = None;
                    self.since = context.now;
                    self.mark = 0;
                    self.room.carry_out();
                    self.responder.owes_continue = false;
                    let mut form = Form::of(&request);
                    // What the client has sent behind it is answered too.
                    let is_last = context.closing || used == input.len();
                    form.frame.keep_alive &= !(context.stopping && is_last);
                    form.frame.cors = admission.fields_for(request.origin);
                    match api::decode(&request, admission, guarded) {
                        Ok(Op::Peer) => {
                            let fields = request.fields.to_vec();
                            if self.welcome(context, form, &fields, &input[used..]) {
                                return input.len();
                            }
                        }
                        Ok(op) => self.responder.start(context, form, op),
                        Err(refusal) => self.responder.refuse(context, form, &refusal),
                    }
                }
                Next::Reject { reject } => {
                    let cors = cors.get();
                    let cors = cors.or_else(|| admission.fields_for_unread(&input[used..]));
                    self.responder.reject(context, reject, cors);
                    return input.len();
                }
            }
        }
    }

    /// Memory this connection makes the core hold beyond what it has taken room for: an incomplete body, bytes not
    /// parsed yet, answers not sent.
    pub(crate) fn held_bytes(&self) -> usize {
        let input = self.parser.memory_bytes() + self.leftover.len() + self.tls_bytes as usize;
        input.saturating_sub(self.room.bytes()) + self.responder.held_bytes()
    }

    /// The core holds too much for its clients, and this one has just asked for more.
    pub(crate) fn on_overload(&mut self, context: &mut Context<'_>) -> Fate {
        if self.parser.phase() != Phase::Body || !self.responder.is_quiet() {
            return Fate::Close;
        }
        self.refuse_for_room(context);
        self.settle(context)
    }

    /// Drops what has come of a request that was refused.
    pub(super) fn forget_input(&mut self) {
        self.leftover = Vec::new();
        self.parser = Parser::default();
        self.room = Room::None;
    }

    /// Judges the Upgrade of a member that dials. True: the connection is no longer ours.
    fn welcome(
        &mut self,
        context: &mut Context<'_>,
        form: Form,
        fields: &[u8],
        rest: &[u8],
    ) -> bool {
        if !self.responder.is_quiet() || !context.out.is_empty() {
            let why = "requests came before the upgrade".to_owned();
            let refusal = TurnedAway::NoPeer(why).into();
            self.responder.refuse(context, form, &refusal);
            return false;
        }
        let binding = context.net.binding(self.responder.token);
        let greeted = match &context.router.cluster {
            Some(cluster) => cluster
                .members
                .greet(fields, binding)
                .map_err(Refusal::from),
            None => Err(Refusal::UnknownPath),
        };
        match greeted {
            Ok((core, mut guest)) => {
                guest.input = rest.to_vec();
                self.guest = Some(Box::new((core, guest)));
                true
            }
            Err(refusal) => {
                self.responder.refuse(context, form, &refusal);
                false
            }
        }
    }

    /// Returns which core takes over this connection, after [`Fate::HandOver`].
    pub(crate) fn take_guest(&mut self) -> Option<(usize, Guest)> {
        self.guest.take().map(|guest| *guest)
    }

    /// Whether it is between requests, with nothing owed to the client.
    fn is_idle(&self) -> bool {
        self.responder.is_quiet() && !self.stalled && self.parser.phase() == Phase::Idle
    }

    /// `has_room`: the rest of the request may come.
    fn note_stage(&mut self, now: Instant, has_room: bool, is_handshaking: bool) {
        let stage = self.responder.stage().unwrap_or(match self.parser.phase() {
            Phase::Idle if is_handshaking => Stage::Handshake,
            Phase::Idle => Stage::Idle,
            Phase::Head => Stage::Head,
            Phase::Body if has_room => Stage::Body,
            Phase::Body => Stage::Working,
        });
        let progress = match stage {
            Stage::Idle => true,
            Stage::Output => std::mem::take(&mut self.responder.sent_some),
            Stage::Handshake | Stage::Head | Stage::Body | Stage::Linger | Stage::Working => false,
        };
        if stage != self.stage || progress {
            self.since = now;
            self.mark = self.arrived();
        }
        self.stage = stage;
    }

    /// Bytes of a body that have arrived, whether it is wanted or not.
    fn arrived(&self) -> usize {
        let dropped = self.responder.dropped_bytes();
        dropped.unwrap_or_else(|| self.parser.body_bytes())
    }

    /// When to look at this connection again, if the client does nothing.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let patience = match self.stage {
            Stage::Idle => IDLE_TIMEOUT,
            Stage::Handshake | Stage::Head => HEAD_TIMEOUT,
            Stage::Body => BODY_TIMEOUT,
            Stage::Output => WRITE_TIMEOUT,
            Stage::Linger => LINGER_TIMEOUT,
            // It is the server's move.
            Stage::Working => return None,
        };
        Some(self.since + patience)
    }

    /// The deadline has passed.
    pub(crate) fn on_overdue(&mut self, context: &mut Context<'_>) -> Fate {
        match self.stage {
            Stage::Working => Fate::Keep,
            Stage::Body | Stage::Linger
                if self.arrived() >= self.mark + BODY_PROGRESS_BYTES_MIN =>
            {
                self.since = context.now;
                self.mark = self.arrived();
                Fate::Keep
            }
            // Between requests an error answer could be taken for the answer to the next one.
            Stage::Idle | Stage::Handshake | Stage::Output | Stage::Linger => Fate::Close,
            Stage::Head | Stage::Body => {
                let text = "the request did not arrive in time";
                let reject = Reject::new(Status::RequestTimeout, text);
                self.responder.reject(context, reject, self.cors);
                self.leftover = Vec::new();
                self.settle(context)
            }
        }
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
