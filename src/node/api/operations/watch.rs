//! The responses of `/watch`, as NDJSON or as server-sent events, and of long polls.
//!
//! A stream scans its state here, page by page, whenever its watch asks for one.
//!
//! A long poll gets the rows of its key from its watch. If one has an older version than the client, either the
//! replicas that were read are stale, or the data was restored from a backup. A search for the client's version
//! distinguishes the two, and a quorum read then confirms the restore.

use std::time::Duration;

use super::call::{Call, Progress};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::UNACKNOWLEDGED_TIMEOUT;
use crate::base::record::OwnedEntry;
use crate::base::scan::{Direction, Projection};
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::live_merge::Isolation;
use crate::cluster::quorum::Required;
use crate::http::server::response::{ContentType, Stream};
use crate::node::api::auth::tokens::{Right, tenant_of};
use crate::node::api::conn::context::Context;
use crate::node::api::conn::read_hold::ReadHold;
use crate::node::api::request::op::{LongPoll, WatchMode, WatchRequest};
use crate::node::api::response::encode::{ResponseOptions, Tag};
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::GROWTH;
use crate::node::api::response::row_format::{put_deletion, put_line};
use crate::node::coordinator::read::ReadOptions;
use crate::node::coordinator::readers::Readers;
use crate::node::coordinator::scan::ScanChunk;
use crate::node::coordinator::scan::merge::{RowWriter, ScanQuery};
use crate::node::messages::address::RequestId;
use crate::node::messages::outcome::Outcome;
use crate::node::shared::failure::Failure;
use crate::node::watch::resume_token::NO_TOKEN;
use crate::node::watch::stream::{Change, WatchEvent, WatchOptions};
use crate::rt::net::Token;

/// The most rows in a page of the state. Each page is a scan of its own, so that a slow client keeps none open.
const STATE_PAGE_ROWS: u64 = 1024;
const STATE_WRITER: RowWriter = RowWriter {
    row: |out, row, _| put_line(out, row, true),
    end: |_, _, _| {},
    growth: GROWTH,
    projection: Projection::Values,
};

/// The state of the response to a watch or a long poll.
pub(crate) struct WatchResponse {
    /// The id of the watch among those of the core.
    id: u64,
    request: WatchRequest,
    /// Set once the response head has been written.
    stream: Option<Stream>,
    needed: Required,
    scan: Option<PageScan>,
    /// For a long poll: the end of its wait, and the expiry of the key's value.
    deadline: Option<Instant>,
    expires_at: Option<Instant>,
    /// For a long poll: the client's version, if the last row has an older one.
    missing: Option<Version>,
    /// For a long poll: the read that is in progress.
    reading: Option<Read>,
    /// True if that read has found no room, and has yet to start.
    is_held: bool,
}

/// The scan for a [`WatchEvent::ScanPage`].
#[derive(Clone, Copy)]
struct PageScan {
    ticket: u64,
    is_state: bool,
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
            WatchMode::Lines | WatchMode::Events => (ConsistencyLevel::Default, None),
        };
        let needed = context.core.admission().read_quorum(level)?;
        context.core.replicas().check_zone_has(&request.keys.prefix, needed)?;
        let options = WatchOptions {
            connection: request_id.token,
            tenant: tenant_of(request.authorization.as_deref()),
            needed,
            start: request.start.take(),
            failover: request.failover,
            heartbeat: request.heartbeat,
        };
        let id = context.watches.start(context.core, &request.keys, options).ok_or(ApiError::TooManyWatches)?;
        Ok(WatchResponse {
            id,
            request,
            stream: None,
            needed,
            scan: None,
            deadline,
            expires_at: None,
            missing: None,
            reading: None,
            is_held: false,
        })
    }

    /// Appends what is ready of the response. `outcome` is that of a long poll's read.
    pub(super) fn advance(
        &mut self,
        context: &mut Context<'_>,
        call: Call,
        read_hold: &mut ReadHold,
        outcome: Option<Outcome>,
    ) -> Progress {
        let options = call.options;
        let progress = match (self.authorize(context), self.request.mode) {
            (Err(error), _) => Err(error),
            (_, WatchMode::LongPoll(poll)) => self.poll(context, call, poll, read_hold, outcome),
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

    /// Removes the watch and its scan from the core, if they still exist.
    pub(super) fn end(&self, context: &mut Context<'_>) {
        context.watches.end(context.core, self.id);
        if let Some(PageScan { ticket, .. }) = self.scan {
            context.coordinator.scans.end(context.core, ticket);
        }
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
        let line = serde_json::json!({"error": problem.code, "message": problem.text});
        self.write_lines(context, options, format!("{line}\n").as_bytes());
        self.ensure_started(context, options).end(&mut context.out.bytes);
        Progress::Done
    }

    /// Writes the pending events of the watch to the out buffer, until it holds `bytes_max` bytes.
    fn write_events(&mut self, context: &mut Context<'_>, call: Call) -> Result<Progress, ApiError> {
        let options = call.options;
        while context.out.bytes.len() < call.bytes_max {
            match self.next_event(context) {
                None if self.write_page(context, options) => {}
                None => return Ok(Progress::Waiting),
                Some(WatchEvent::Failed(failure)) => return Err(failure_to_error(context, failure)),
                Some(WatchEvent::Begin(reason)) => {
                    if let Some(PageScan { ticket, .. }) = self.scan.take() {
                        context.coordinator.scans.end(context.core, ticket);
                    }
                    // A client that has received only a part of the state cannot resume at its earlier position.
                    let fields = format!("\"state\":\"begin\",\"reason\":\"{}\",", reason.name());
                    self.write_token(context, options, &fields, NO_TOKEN);
                }
                Some(WatchEvent::ScanPage { from, expired_by_ms, is_state }) => {
                    match self.start_page(context, call.id.token, from, expired_by_ms) {
                        Ok(ticket) => self.scan = Some(PageScan { ticket, is_state }),
                        Err(failure) => context.watches.on_page(context.core, self.id, Err(failure)),
                    }
                }
                Some(WatchEvent::End(next)) => self.write_token(context, options, "\"state\":\"end\",", &next),
                Some(WatchEvent::Next(next, waiting_for)) => {
                    // Heartbeats never fill the socket's buffer, and the kernel would resend them for 15 minutes.
                    context.net.end_if_unacknowledged(call.id.token, UNACKNOWLEDGED_TIMEOUT);
                    let fields = waiting_for.map(|member| format!("\"waiting_for\":{},", serde_json::json!(member)));
                    self.write_token(context, options, &fields.unwrap_or_default(), &next);
                }
                Some(WatchEvent::Change(change)) => {
                    self.write_lines(context, options, change.line.get_or_init(|| line_of(&change)));
                }
            }
        }
        Ok(Progress::OutputFull)
    }

    /// Starts the scan of a page of the state, and returns its ticket.
    fn start_page(
        &self,
        context: &mut Context<'_>,
        connection: Token,
        from: Box<[u8]>,
        expired_by_ms: u64,
    ) -> Result<u64, Failure> {
        let query = ScanQuery {
            from: Some(from),
            to: Some(self.request.keys.last()),
            direction: Direction::Forward,
            rows_max: Some(STATE_PAGE_ROWS),
            writer: &STATE_WRITER,
            listing: None,
            expired_by_ms,
        };
        // At the level `one`, the stream may later rely on any single replica, so it must have the rows of each.
        let readers =
            if self.needed.overlaps() { Readers::fewest(self.needed) } else { Readers::thorough(self.needed) };
        let isolation = Isolation::of_present(self.needed.is_majority());
        let tenant = tenant_of(self.request.authorization.as_deref());
        context.coordinator.scans.start(context.core, connection, tenant, query, readers, isolation)
    }

    /// Writes the page of the state whose scan has ended. Returns false if there is none.
    fn write_page(&mut self, context: &mut Context<'_>, options: ResponseOptions) -> bool {
        let Some(PageScan { ticket, is_state }) = self.scan else {
            return false;
        };
        let page = match context.coordinator.scans.next_chunk(context.core, ticket) {
            ScanChunk::Waiting => return false,
            ScanChunk::Part(_) => unreachable!("a scan with a limit is returned in one piece"),
            ScanChunk::Last { rows, next } => Ok((rows.to_vec(), next.map(Box::from))),
            ScanChunk::Failed(failure) => Err(failure),
        };
        context.coordinator.scans.end(context.core, ticket);
        self.scan = None;
        if is_state && let Ok((lines, _)) = &page {
            self.write_lines(context, options, lines);
        }
        context.watches.on_page(context.core, self.id, page.map(|(_, next)| next));
        true
    }

    /// Writes a line with the JSON members `fields` and the resume token `next`.
    fn write_token(&mut self, context: &mut Context<'_>, options: ResponseOptions, fields: &str, next: &str) {
        let line = format!("{{{fields}\"next\":\"{next}\"}}\n");
        let text = if self.is_sse() { format!("id: {next}\ndata: {line}\n") } else { line };
        self.ensure_started(context, options).piece(&mut context.out.bytes, text.as_bytes());
    }

    /// Writes complete lines, each framed as a server-sent event if the client has asked for those.
    fn write_lines(&mut self, context: &mut Context<'_>, options: ResponseOptions, lines: &[u8]) {
        let stream = self.ensure_started(context, options);
        if !self.is_sse() {
            return stream.piece(&mut context.out.bytes, lines);
        }
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            stream.piece(&mut context.out.bytes, &[b"data: ", line, b"\n"].concat());
        }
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
        read_hold: &mut ReadHold,
        mut outcome: Option<Outcome>,
    ) -> Result<Progress, ApiError> {
        let encoder = context.encoder;
        let known = call.options.if_none_match;
        loop {
            let is_over = call.has_client_closed
                || context.stopping
                || context.is_leaving()
                || self.ends_at() <= Some(context.now);
            self.reading = match (self.reading, outcome.take()) {
                (Some(read), None) if self.is_held && !read_hold.is_queued() => Some(read),
                (Some(_), None) => return Ok(Progress::Waiting),
                (Some(read), Some(outcome)) if ends_poll(read, &outcome, known, encoder.now_ms) => {
                    encoder.encode_outcome(context.out, call.options, &outcome);
                    return Ok(Progress::Done);
                }
                _ if is_over => Some(Read::Final(Version::ZERO)),
                (Some(Read::Search(_)), Some(Outcome::Failed(Failure::Stale))) => Some(Read::Quorum),
                _ => self.next_read(context, known, poll, &mut outcome)?,
            };
            let Some(read) = self.reading else {
                context.watches.wake_by(context.core, self.id, self.ends_at().unwrap_or(context.now));
                return Ok(Progress::Waiting);
            };
            if outcome.is_some() {
                continue;
            }
            let needed = context.core.admission().read_quorum(poll.level)?;
            let (needed, after) = match read {
                Read::Final(min_version) | Read::Search(min_version) => (needed, poll.after.max(min_version)),
                Read::Quorum if needed.is_majority() => (needed, poll.after),
                // One zone may merely be behind another, so only a majority of all zones can confirm a restore.
                Read::Quorum => (context.core.admission().read_quorum(ConsistencyLevel::Quorum)?, poll.after),
            };
            let key = &self.request.keys.prefix;
            let required = ReadOptions { after, ..ReadOptions::any_version(needed) };
            let found = context
                .coordinator
                .get(context.core, key, required, call.id, |entry| entry.map(|entry| entry.to_owned()));
            self.is_held = matches!(found, Some(Err(failure)) if read_hold.try_hold(context, call.id.token, failure));
            outcome = found.filter(|_| !self.is_held).map(|found| found.map_or_else(Outcome::Failed, Outcome::Found));
        }
    }

    /// Returns when a long poll reads its key, whether or not a change has come.
    fn ends_at(&self) -> Option<Instant> {
        self.deadline.into_iter().chain(self.expires_at).min()
    }

    /// Consumes the events of the watch, and returns the read that they call for. If the last row serves as its result,
    /// that is put into `outcome`. A failed search is repeated at the next event, which is the heartbeat at the latest.
    fn next_read(
        &mut self,
        context: &mut Context<'_>,
        known: Option<Tag>,
        poll: LongPoll,
        outcome: &mut Option<Outcome>,
    ) -> Result<Option<Read>, ApiError> {
        let mut has_events = false;
        let mut last = None;
        while let Some(event) = self.next_event(context) {
            has_events = true;
            match event {
                WatchEvent::Failed(failure) => return Err(failure_to_error(context, failure)),
                WatchEvent::Change(change) => last = Some(change),
                _ => {}
            }
        }
        if let Some(change) = last {
            // The response tests the expiry by this node's clock, so the poll must wake by it too.
            let now_ms = context.encoder.now_ms;
            let (entry, expiry_ms) = change.row().entry.client_view(now_ms);
            self.expires_at =
                expiry_ms.map(|expiry_ms| context.now + Duration::from_millis(expiry_ms - now_ms + 1).min(poll.wait));
            self.missing = None;
            let has_changed = match known {
                None => entry.value().is_some(),
                Some(Tag::Version(known)) if entry.version < known => {
                    self.missing = Some(known);
                    false
                }
                Some(Tag::Version(known)) => entry.value().is_none() || entry.version > known,
                Some(_) => entry.value().is_none(),
            };
            if has_changed {
                *outcome = (entry.version >= poll.after).then(|| Outcome::Found(change.entry.clone()));
                return Ok(Some(Read::Final(entry.version)));
            }
        }
        Ok(self.missing.filter(|_| has_events).map(Read::Search))
    }
}

/// Returns the line of a changed key.
fn line_of(change: &Change) -> Vec<u8> {
    let mut line = Vec::new();
    if change.is_live {
        put_line(&mut line, change.row(), true)
    } else {
        put_deletion(&mut line, change.row())
    }
    line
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
