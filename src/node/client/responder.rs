//! The sending half of a connection: its pipeline, its unsent output, and the steps by which it closes.
//!
//! ```text
//!  Open ──(Connection: close, bad framing, node stops)──▶ Closing ──(all output sent)──▶ Lingering ──▶ closed
//! ```
//!
//! In a lingering close (RFC 9112 9.6), the server sends FIN and then reads and discards input for a while. Closing at
//! once with unread input would send a reset, which can destroy the last response before the client has read it.

use super::api::Op;
use super::context::{Context, Fate};
use super::encode::Form;
use super::pipeline::{Pipeline, Slot, State};
use super::refusal::Refusal;
use super::scan::Taken;
use crate::base::limits::{
    BATCH_BODY_BYTES_MAX, LINGER_BYTES_MAX, OUTPUT_BYTES_HIGH, PIPELINE_REQUESTS_MAX,
    READ_BYTES_GUESS,
};
use crate::http::status::{Reject, Status};
use crate::node::outgoing::Outgoing;
use crate::node::router::outcome::Outcome;
use crate::rt::net::Token;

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
enum Life {
    Open,
    /// No further requests are read, but pending responses are still sent.
    Closing,
    /// FIN has been sent. Up to `left` more bytes of input are read and discarded.
    Lingering {
        left: usize,
    },
}

/// Starts the requests of one connection, and sends their responses in order.
pub(crate) struct Responder {
    pub token: Token,
    pub pipeline: Pipeline,
    /// The response bytes that the socket has not accepted yet.
    output: Outgoing,
    /// True if bytes have been sent since the connection's stage was last updated.
    pub sent_some: bool,
    life: Life,
    /// True if the client has closed its sending side.
    pub eof: bool,
    /// True if the client waits for `100 Continue`, which must follow all earlier responses.
    pub owes_continue: bool,
    /// True if responses are ready that did not fit into the output limit. The connection must then wait for
    /// writability even if the socket has accepted all output so far, because nothing else would wake it.
    has_more: bool,
    /// The assumed response size of a waiting read, which is the size of the last value that had to be waited for.
    read_guess: usize,
    /// The (readable, writable) interest that was last registered for the socket.
    interest: (bool, bool),
}

impl Responder {
    pub(crate) fn new(token: Token) -> Responder {
        Responder {
            token,
            pipeline: Pipeline::default(),
            output: Outgoing::default(),
            sent_some: false,
            life: Life::Open,
            eof: false,
            owes_continue: false,
            has_more: false,
            read_guess: READ_BYTES_GUESS,
            interest: (true, false),
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.life == Life::Open
    }

    /// Returns true if there are no requests in progress and no unsent output.
    pub(crate) fn is_quiet(&self) -> bool {
        self.pipeline.is_empty() && self.output.is_empty()
    }

    /// Returns the number of input bytes discarded so far, if the connection is in its lingering close.
    pub(crate) fn dropped_bytes(&self) -> Option<usize> {
        match self.life {
            Life::Lingering { left } => Some(LINGER_BYTES_MAX - left),
            Life::Open | Life::Closing => None,
        }
    }

    /// Returns true if no further request may be started now.
    pub(crate) fn is_blocked(&self, context: &Context<'_>) -> bool {
        !self.is_open()
            || self.pipeline.is_held()
            || self.pipeline.len() >= PIPELINE_REQUESTS_MAX
            || self.held_bytes() + context.out.len() >= OUTPUT_BYTES_HIGH
            || self.pipeline.reads() * self.read_guess >= OUTPUT_BYTES_HIGH
    }

    /// Returns the bytes of responses that have not been sent.
    pub(crate) fn held_bytes(&self) -> usize {
        self.output.len() + self.pipeline.parked_bytes()
    }

    /// Records the outcome of request `seq`.
    pub(crate) fn fill(&mut self, seq: u32, outcome: Outcome) {
        if let Outcome::Found(found) = &outcome {
            let value = found.as_ref().and_then(|entry| entry.as_entry().value());
            self.read_guess = value.map_or(0, <[u8]>::len).max(READ_BYTES_MIN);
        }
        self.pipeline.fill(seq, outcome);
    }

    /// Returns the connection's stage if the sending half determines it, and `None` if the parser does.
    pub(crate) fn stage(&self) -> Option<Stage> {
        match self.life {
            Life::Lingering { .. } => Some(Stage::Linger),
            Life::Open | Life::Closing if !self.output.is_empty() => Some(Stage::Output),
            Life::Open | Life::Closing if !self.pipeline.is_empty() => Some(Stage::Working),
            Life::Open | Life::Closing => None,
        }
    }

    /// Starts a newly parsed request, or holds it in the pipeline if it must wait.
    pub(crate) fn start(&mut self, context: &mut Context<'_>, mut form: Form, op: Op<'_>) {
        if form.frame.http10 && matches!(op, Op::Scan { .. } | Op::Backup(_) | Op::Watch(_)) {
            // HTTP/1.0 has no chunks, so only closing the connection can mark the end of a streamed response.
            form.frame.keep_alive = false;
        }
        if !form.frame.keep_alive {
            self.life = Life::Closing;
        }
        if context.waits(&op) || self.pipeline.must_wait(&op) {
            let state = State::Held(op.into_owned());
            self.pipeline.push(Slot { form, state });
            return;
        }
        self.perform(context, form, op);
    }

    /// Responds to a request with an error.
    pub(crate) fn refuse(&mut self, context: &mut Context<'_>, form: Form, refusal: &Refusal) {
        if !form.frame.keep_alive {
            self.life = Life::Closing;
        }
        let encoder = context.encoder;
        self.put(context, form, |out| encoder.refused(out, form, refusal));
    }

    /// Responds with an error to a request that could not be read, and closes the connection, because further input
    /// cannot be parsed reliably. `cors` holds the CORS response fields, if the request's origin could be read.
    pub(crate) fn reject(
        &mut self,
        context: &mut Context<'_>,
        reject: Reject,
        cors: Option<&'static str>,
    ) {
        let mut form = Form {
            json: reject.json,
            ..Form::CLOSE
        };
        form.frame.cors = cors;
        let bytes_max = context.router.shards.memory.body_bytes_max();
        let refusal = match reject.status {
            Status::ContentTooLarge if bytes_max < BATCH_BODY_BYTES_MAX => {
                Refusal::BodyBeyondMemory { bytes_max }
            }
            _ => Refusal::Unread(reject),
        };
        self.refuse(context, form, &refusal);
        self.owes_continue = false;
    }

    /// Appends a response that is known immediately. It goes to the out buffer, or into a slot if earlier requests are
    /// still in progress.
    pub(super) fn put(
        &mut self,
        context: &mut Context<'_>,
        form: Form,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        if self.pipeline.is_empty() {
            write(context.out);
        } else {
            let mut later = Vec::new();
            write(&mut later);
            let state = State::Encoded(later);
            self.pipeline.push(Slot { form, state });
        }
    }

    /// Stops reading requests, and makes the last response carry `Connection: close`.
    pub(crate) fn close_after_answers(&mut self) {
        if self.is_open() {
            self.life = Life::Closing;
            self.owes_continue = false;
            self.pipeline.mark_last();
        }
    }

    /// Encodes the finished responses at the front of the pipeline into the out buffer.
    pub(crate) fn drain(&mut self, context: &mut Context<'_>) -> Fate {
        self.has_more = false;
        while let Some(slot) = self.pipeline.front() {
            let form = slot.form;
            let room = OUTPUT_BYTES_HIGH.saturating_sub(self.output.len());
            let ready = matches!(
                slot.state,
                State::Answered(_)
                    | State::Encoded(_)
                    | State::Scan(_)
                    | State::Several(_)
                    | State::Backup(_)
                    | State::Watch(_)
            );
            if ready && context.out.len() >= room {
                self.has_more = true;
                return Fate::Keep;
            }
            match &mut slot.state {
                State::Answered(outcome) => context.encoder.answer(context.out, form, outcome),
                State::Encoded(bytes) => context.out.extend_from_slice(bytes),
                State::Scan(scan) => match scan.take(context, form, room) {
                    Taken::Waiting => return Fate::Keep,
                    Taken::NoRoom => {
                        self.has_more = true;
                        return Fate::Keep;
                    }
                    Taken::Cut => return Fate::Close,
                    Taken::Done => {}
                },
                State::Backup(answer) => match answer.take(context, form) {
                    Taken::Waiting | Taken::NoRoom => return Fate::Keep,
                    Taken::Cut => return Fate::Close,
                    Taken::Done => {}
                },
                State::Watch(answer) => {
                    let taken = answer.take(context, form, room, self.eof);
                    if taken != Taken::Done {
                        self.has_more = taken == Taken::NoRoom;
                        return Fate::Keep;
                    }
                }
                State::Several(several) => several.answer(context.encoder, context.out, form),
                State::Write(..)
                | State::Read(_)
                | State::ListedRead(_)
                | State::Held(_)
                | State::OneOf(_) => {
                    return Fate::Keep;
                }
            }
            self.pipeline.pop();
        }
        Fate::Keep
    }

    /// Sends the out buffer, updates the socket's interest, and closes the connection when it is finished. `has_room`
    /// is true if there is memory for further input.
    pub(crate) fn flush(
        &mut self,
        context: &mut Context<'_>,
        stalled: bool,
        has_room: bool,
    ) -> Fate {
        if self.output.is_empty() {
            let written = match context.out.is_empty() {
                true => Ok(0),
                false => context.net.write(self.token, context.out),
            };
            match written {
                Ok(written) => self.output.end().extend_from_slice(&context.out[written..]),
                Err(error) if Fate::of(&error) == Fate::Close => return Fate::Close,
                Err(_) => self.output.end().extend_from_slice(context.out),
            }
        } else {
            self.output.end().extend_from_slice(context.out);
        }
        context.out.clear();
        if self.is_quiet() {
            match self.life {
                Life::Open if self.eof && !stalled => return Fate::Close,
                Life::Closing if self.eof => return Fate::Close,
                Life::Closing => {
                    context.net.shutdown_write(self.token);
                    let left = LINGER_BYTES_MAX;
                    self.life = Life::Lingering { left };
                }
                Life::Open | Life::Lingering { .. } => {}
            }
        }
        let readable = match self.life {
            Life::Open => !self.eof && has_room && !self.is_blocked(context),
            // Only a read reveals that a watching client has disconnected.
            Life::Closing => !self.eof && self.pipeline.watch().is_some(),
            Life::Lingering { .. } => true,
        };
        // Stalled requests that can now be parsed need a writability event too, because there may be no unsent output
        // to cause one.
        let has_more = self.has_more || (stalled && !self.is_blocked(context));
        let interest = (readable, has_more || !self.output.is_empty());
        if interest != self.interest {
            self.interest = interest;
            let set = context.net.set_interest(self.token, interest.0, interest.1);
            if set.is_err() {
                return Fate::Close;
            }
        }
        Fate::Keep
    }

    /// Sends the unsent output after the socket has become writable.
    pub(crate) fn send_rest(&mut self, context: &mut Context<'_>) -> Fate {
        match self.output.send(context.net, self.token) {
            Ok(sent_some) => self.sent_some |= sent_some,
            Err(_) => return Fate::Close,
        }
        if self.output.is_empty() {
            // The buffer is freed, because most clients never have unsent output again.
            self.output = Outgoing::default();
        }
        Fate::Keep
    }

    /// Reads and discards input after the connection has stopped accepting requests.
    pub(crate) fn discard(&mut self, context: &mut Context<'_>, input: &mut [u8]) -> Fate {
        let read = match context.net.read(self.token, input) {
            Ok(read) => read,
            Err(error) => return Fate::of(&error),
        };
        self.eof |= read == 0;
        match &mut self.life {
            Life::Lingering { left } if read > 0 && read <= *left => {
                *left -= read;
                Fate::Keep
            }
            Life::Lingering { .. } => Fate::Close,
            Life::Open | Life::Closing => Fate::Keep,
        }
    }
}
