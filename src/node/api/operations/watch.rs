//! The responses of `/watch`, as NDJSON or as server-sent events, and of long polls.
//!
//! A long poll watches its key only to learn when to read it. Its response is that of an ordinary read. If the watched
//! replica has an older version than the client, either the replica is stale or the data was restored from a backup. A
//! search for the client's version distinguishes the two, and a quorum read then confirms the restore.

use super::call::{Call, Progress};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::UNACKNOWLEDGED_TIMEOUT;
use crate::base::record::OwnedEntry;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::http::server::response::{ContentType, Stream};
use crate::node::api::auth::tokens::{Right, tenant_of};
use crate::node::api::conn::context::Context;
use crate::node::api::request::op::{LongPoll, WatchMode, WatchRequest};
use crate::node::api::response::encode::{ResponseOptions, Tag};
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::{put_deletion, put_line};
use crate::node::coordinator::read::ReadOptions;
use crate::node::messages::address::RequestId;
use crate::node::messages::outcome::Outcome;
use crate::node::shared::failure::Failure;
use crate::node::watch::WatchOptions;
use crate::node::watch::resume_token::{ResumeToken, WatchStart};
use crate::node::watch::state_machine::WatchEvent;

/// The state of the response to a watch or a long poll.
pub(crate) struct WatchResponse {
    /// The id of the watch among those of the core.
    id: u64,
    request: WatchRequest,
    /// Set once the response head has been written.
    stream: Option<Stream>,
    /// The deadline of a long poll.
    deadline: Option<Instant>,
    /// For a long poll: true once the watch has reported the key's current state.
    has_key_state: bool,
    /// For a long poll: the client's version, if the watched replica has an older one.
    missing: Option<Version>,
    /// For a long poll: the read that is in progress.
    reading: Option<Read>,
}

/// A read that a long poll performs.
#[derive(Clone, Copy)]
enum Read {
    /// A read whose result is the response. It must return at least this version.
    Final(Version),
    /// A read that asks the replicas for the client's version. Its result is the response only if it differs from what
    /// the client has.
    Search(Version),
    /// A quorum read after a search that has found only older versions. Its result is treated like that of a search.
    Quorum,
}

impl WatchResponse {
    pub(super) fn start(
        context: &mut Context<'_>,
        request_id: RequestId,
        mut request: WatchRequest,
    ) -> Result<WatchResponse, ApiError> {
        let (level, deadline) = match request.mode {
            WatchMode::LongPoll(poll) => (poll.level, Some(context.now + poll.wait)),
            WatchMode::Lines | WatchMode::Events => (ConsistencyLevel::One, None),
        };
        let needed = context.core.admission().read_quorum(level)?;
        context.core.replicas().check_zone_has(&request.keys.prefix, needed)?;
        let start = std::mem::replace(&mut request.start, WatchStart::Present);
        let options = WatchOptions {
            keys: request.keys.clone(),
            start,
            failover: request.failover,
            heartbeat: request.heartbeat,
            // A long poll may have chosen a level that one replica can serve.
            needs_quorum: deadline.is_none() || needed.count() > 1,
        };
        let tenant = tenant_of(request.authorization.as_deref());
        let id = context.watches.start(context.core, request_id.token, tenant, options, deadline);
        Ok(WatchResponse {
            id: id.ok_or(ApiError::TooManyWatches)?,
            request,
            stream: None,
            deadline,
            has_key_state: false,
            missing: None,
            reading: None,
        })
    }

    /// Appends what is ready of the response. `outcome` is that of a long poll's read.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, call: Call, outcome: Option<Outcome>) -> Progress {
        let options = call.options;
        let progress = match (self.authorize(context), self.request.mode) {
            (Err(error), _) => Err(error),
            (_, WatchMode::LongPoll(poll)) => self.poll(context, call, poll, outcome),
            _ if context.stopping => Err(Failure::Closed.into()),
            _ if call.has_client_closed || options.frame.head_only => {
                self.ensure_started(context, options).end(&mut context.out.bytes);
                Ok(Progress::Done)
            }
            _ => self.write_events(context, call),
        };
        let progress = progress.unwrap_or_else(|error| self.refuse(context, options, &error));
        if progress == Progress::Done {
            self.end(context);
        }
        progress
    }

    /// Checks the client's token again, because the token may have been revoked or have lost a prefix.
    fn authorize(&self, context: &Context<'_>) -> Result<(), ApiError> {
        let authorization = self.request.authorization.as_deref();
        match context.policy.tokens.authorize(authorization, Right::Read)? {
            Some(scope) => Ok(scope.check(&self.request.keys.prefix)?),
            None => Ok(()),
        }
    }

    /// Removes the watch from the core, if it still exists.
    pub(super) fn end(&self, context: &mut Context<'_>) {
        context.watches.end(context.core, self.id);
    }

    fn next_event(&self, context: &mut Context<'_>) -> Option<WatchEvent> {
        context.watches.next_event(context.core, self.id)
    }

    /// Writes the response head if that has not happened yet, and returns the stream.
    fn ensure_started(&mut self, context: &mut Context<'_>, options: ResponseOptions) -> Stream {
        let kind = if self.is_sse() { ContentType::Events } else { ContentType::JsonLines };
        // Without `X-Accel-Buffering`, nginx holds lines back until its buffer is full.
        let extra: [(&str, &[u8]); 2] = [("Vary", b"Accept"), ("X-Accel-Buffering", b"no")];
        *self.stream.get_or_insert_with(|| context.encoder.begin_stream(context.out, options.frame, kind, &extra))
    }

    fn is_sse(&self) -> bool {
        self.request.mode == WatchMode::Events
    }

    /// Ends the watch with an error, which is sent inside the stream if that has begun or consists of server-sent
    /// events.
    fn refuse(&mut self, context: &mut Context<'_>, options: ResponseOptions, error: &ApiError) -> Progress {
        // An `EventSource` never reconnects after a status other than 200.
        if self.stream.is_none() && !self.is_sse() {
            context.encoder.error(context.out, options, error);
            return Progress::Done;
        }
        let problem = error.problem();
        let mut text = Vec::new();
        let line = serde_json::json!({"error": problem.code, "message": problem.text});
        self.put(&mut text, |out| out.extend(format!("{line}\n").bytes()));
        let stream = self.ensure_started(context, options);
        stream.piece(&mut context.out.bytes, &text);
        stream.end(&mut context.out.bytes);
        Progress::Done
    }

    /// Writes the pending events of the watch to the out buffer, until it holds `bytes_max` bytes.
    fn write_events(&mut self, context: &mut Context<'_>, call: Call) -> Result<Progress, ApiError> {
        while context.out.bytes.len() < call.bytes_max {
            let event = self.next_event(context);
            if matches!(event, Some(WatchEvent::Next(_) | WatchEvent::Waiting(..))) {
                // Heartbeats never fill the socket's buffer, and the kernel would resend them for a quarter of an hour.
                context.net.end_if_unacknowledged(call.id.token, UNACKNOWLEDGED_TIMEOUT);
            }
            let text = match event {
                None => return Ok(Progress::Waiting),
                Some(WatchEvent::Failed(failure)) => {
                    return Err(failure_to_error(context, failure));
                }
                // A client that has received only a part of the state cannot resume at its earlier position, so the
                // token is reset.
                Some(WatchEvent::Begin(reason)) => {
                    let fields = format!("\"state\":\"begin\",\"reason\":\"{}\",", reason.name());
                    self.token_line(&fields, &ResumeToken::default())
                }
                Some(WatchEvent::Waiting(next, member)) => {
                    self.token_line(&format!("\"waiting_for\":{},", serde_json::json!(member)), &next)
                }
                Some(WatchEvent::End(next)) => self.token_line("\"state\":\"end\",", &next),
                Some(WatchEvent::Next(next)) => self.token_line("", &next),
                Some(WatchEvent::Rows(rows, checked_at_ms)) => {
                    let mut text = Vec::with_capacity(rows.byte_len() + 80 * rows.len());
                    for row in rows.iter() {
                        self.put(&mut text, |out| {
                            if row.entry.is_live(checked_at_ms) {
                                put_line(out, row, true)
                            } else {
                                put_deletion(out, row)
                            }
                        });
                    }
                    text
                }
            };
            self.ensure_started(context, call.options).piece(&mut context.out.bytes, &text);
        }
        Ok(Progress::OutputFull)
    }

    /// Returns a line with the JSON members `fields` and the resume token `next`.
    fn token_line(&self, fields: &str, next: &ResumeToken) -> Vec<u8> {
        let mut text = Vec::new();
        if self.is_sse() {
            text.extend(format!("id: {next}\n").bytes());
        }
        self.put(&mut text, |out| out.extend(format!("{{{fields}\"next\":\"{next}\"}}\n").bytes()));
        text
    }

    /// Appends one line, framed as a server-sent event if the client has asked for those.
    fn put(&self, out: &mut Vec<u8>, line: impl FnOnce(&mut Vec<u8>)) {
        if !self.is_sse() {
            return line(out);
        }
        out.extend_from_slice(b"data: ");
        line(out);
        out.push(b'\n');
    }

    pub(super) fn is_long_poll(&self) -> bool {
        matches!(self.request.mode, WatchMode::LongPoll(_))
    }

    /// Advances a long poll, and writes its response once the key has changed or the wait is over.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        call: Call,
        poll: LongPoll,
        mut outcome: Option<Outcome>,
    ) -> Result<Progress, ApiError> {
        let encoder = context.encoder;
        let known = call.options.if_none_match;
        let is_over =
            call.has_client_closed || context.stopping || context.is_leaving() || self.deadline <= Some(context.now);
        loop {
            self.reading = match (self.reading, outcome.take()) {
                (Some(_), None) => return Ok(Progress::Waiting),
                (Some(read), Some(outcome)) if ends_poll(read, &outcome, known, encoder.now_ms) => {
                    encoder.encode_outcome(context.out, call.options, &outcome);
                    return Ok(Progress::Done);
                }
                _ if is_over => Some(Read::Final(Version::ZERO)),
                (Some(Read::Search(_)), Some(Outcome::Failed(Failure::Stale))) => Some(Read::Quorum),
                _ => self.next_read(context, known)?,
            };
            let Some(read) = self.reading else {
                return Ok(Progress::Waiting);
            };
            if matches!(read, Read::Final(_)) {
                self.end(context);
            }
            let needed = context.core.admission().read_quorum(poll.level)?;
            let (needed, after) = match read {
                // The read may go to a different replica than the watched one, so it demands the version that the watch
                // has seen.
                Read::Final(min_version) | Read::Search(min_version) => (needed, poll.after.max(min_version)),
                Read::Quorum if needed.is_majority() => (needed, poll.after),
                // One zone may merely be behind another, so only a majority of all zones can confirm a restore.
                Read::Quorum => {
                    let needed = context.core.admission().read_quorum(ConsistencyLevel::Quorum)?;
                    (needed, poll.after)
                }
            };
            let key = &self.request.keys.prefix;
            let required = ReadOptions { after, ..ReadOptions::any_version(needed) };
            let found = context
                .coordinator
                .get(context.core, key, required, call.id, |entry| entry.map(|entry| entry.to_owned()));
            outcome = found.map(|found| found.map_or_else(Outcome::Failed, Outcome::Found));
        }
    }

    /// Consumes the events of the watch, and returns the read that they call for. A failed search is repeated at the
    /// next event, which is the heartbeat at the latest.
    fn next_read(&mut self, context: &mut Context<'_>, known: Option<Tag>) -> Result<Option<Read>, ApiError> {
        let mut has_events = false;
        while let Some(event) = self.next_event(context) {
            has_events = true;
            let entry = match &event {
                WatchEvent::Failed(failure) => return Err(failure_to_error(context, *failure)),
                WatchEvent::Rows(rows, now_ms) => rows.last().map(|row| row.entry.client_view(*now_ms).0),
                WatchEvent::End(_) if !self.has_key_state => None,
                WatchEvent::Begin(_) => {
                    self.has_key_state = false;
                    continue;
                }
                WatchEvent::End(_) | WatchEvent::Next(_) | WatchEvent::Waiting(..) => continue,
            };
            self.has_key_state = true;
            let (version, is_live) =
                entry.map_or((Version::ZERO, false), |entry| (entry.version, entry.value().is_some()));
            self.missing = None;
            match known {
                None if is_live => return Ok(Some(Read::Final(version))),
                Some(Tag::Any) if !is_live => return Ok(Some(Read::Final(version))),
                Some(Tag::Version(known)) if version < known => self.missing = Some(known),
                Some(Tag::Version(known)) if !is_live || version > known => {
                    return Ok(Some(Read::Final(version)));
                }
                _ => {}
            }
        }
        Ok(self.missing.filter(|_| has_events).map(Read::Search))
    }
}

/// Returns true if the outcome of a read ends the long poll of a client that has sent the tag `known`.
fn ends_poll(read: Read, outcome: &Outcome, known: Option<Tag>, now_ms: u64) -> bool {
    match (read, outcome) {
        (Read::Final(_), _) => true,
        (_, Outcome::Found(found)) => {
            let entry = found.as_ref().map(OwnedEntry::as_entry);
            let visible = entry.map(|entry| entry.client_view(now_ms).0);
            let live = visible.filter(|entry| entry.value().is_some());
            live.map(|entry| Tag::Version(entry.version)) != known
        }
        _ => false,
    }
}

/// Returns the error for a failed watch. If the node has stopped serving, that reason is reported instead of `failure`.
fn failure_to_error(context: &Context<'_>, failure: Failure) -> ApiError {
    let denied = context.core.admission().read_quorum(ConsistencyLevel::One).err();
    denied.map_or(failure.into(), ApiError::from)
}
