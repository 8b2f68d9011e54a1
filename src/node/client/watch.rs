//! The responses of `/watch`, as NDJSON or as server-sent events, and of long polls.
//!
//! A long poll watches its key only to learn when to read it. Its response is that of an ordinary read. If the watched
//! replica has an older version than the client, either the replica is stale or the data was restored from a backup. A
//! search for the client's version distinguishes the two, and a quorum read then confirms the restore.

use std::time::Duration;

use super::context::Context;
use super::encode::{Form, Tag};
use super::refusal::Refusal;
use super::rows::{put_deletion, put_line};
use super::scan::Taken;
use super::tokens::Right;
use crate::base::follow::Keys;
use crate::base::level::Level;
use crate::base::record::OwnedEntry;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::quorum::Need;
use crate::http::response::{Kind, Stream};
use crate::http::status::Status;
use crate::node::mailbox::Place;
use crate::node::mesh::Failure;
use crate::node::router::outcome::Outcome;
use crate::node::router::watch::bookmark::Bookmark;
use crate::node::router::watch::machine::Event;

/// A decoded request for a watch stream or a long poll.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub keys: Keys,
    /// The resume token. `None` means that only changes from now on are sent.
    pub after: Option<Bookmark>,
    pub manner: Manner,
    /// The request's `Authorization` field. It is checked again whenever something is sent, because the token may have
    /// been revoked.
    pub authorization: Option<Box<[u8]>>,
}

/// How the changes of a watch are delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manner {
    /// A stream of NDJSON lines.
    Lines,
    /// A stream of server-sent events.
    Events,
    /// A long poll, which has a single response.
    Poll(Poll),
}

/// The parameters of a long poll: how long to wait, and the consistency level and minimum version of its read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Poll {
    pub wait: Duration,
    pub level: Level,
    pub after: Version,
}

/// The state of the response to a watch or a long poll.
pub(crate) struct WatchAnswer {
    /// The id of the watch in the coordinator.
    pub id: u64,
    wanted: Wanted,
    place: Place,
    /// Set once the response head has been written.
    stream: Option<Stream>,
    /// The deadline of a long poll.
    until: Option<Instant>,
    /// For a long poll: true once the watch has reported the key's current state.
    is_named: bool,
    /// For a long poll: the client's version, if the watched replica has an older one.
    missing: Option<Version>,
    /// For a long poll: the read that is in progress.
    reading: Option<Read>,
    /// For a long poll: the outcome of that read, once it has arrived.
    pub outcome: Option<Outcome>,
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

impl WatchAnswer {
    pub(super) fn start(
        context: &mut Context<'_>,
        place: Place,
        mut wanted: Wanted,
    ) -> Result<WatchAnswer, Refusal> {
        let (level, until) = match wanted.manner {
            Manner::Poll(poll) => (poll.level, Some(context.now + poll.wait)),
            Manner::Lines | Manner::Events => (Level::One, None),
        };
        context.router.read_needed(level)?;
        let id = context.router.start_watch(
            place.token,
            wanted.keys.clone(),
            wanted.after.take(),
            until,
        );
        Ok(WatchAnswer {
            id: id.ok_or(Refusal::TooManyWatches)?,
            wanted,
            place,
            stream: None,
            until,
            is_named: false,
            missing: None,
            reading: None,
            outcome: None,
        })
    }

    /// Like [`ScanAnswer::take`](super::scan::ScanAnswer::take), for a watch. `has_left` is true if the client has
    /// closed its sending side.
    pub(super) fn take(
        &mut self,
        context: &mut Context<'_>,
        form: Form,
        bytes_max: usize,
        has_left: bool,
    ) -> Taken {
        let admitted = context
            .admission
            .tokens
            .judge(self.wanted.authorization.as_deref(), Right::Read);
        let taken = match (admitted, self.wanted.manner) {
            (Err(bad), _) => Err(bad.into()),
            (_, Manner::Poll(poll)) => self.poll(context, form, poll, has_left),
            _ if context.stopping => Err(Failure::Closed.into()),
            _ if has_left || form.frame.head_only => {
                self.started(context, form).end(context.out);
                Ok(Taken::Done)
            }
            _ => self.flow(context, form, bytes_max),
        };
        let taken = taken.unwrap_or_else(|refusal| self.refuse(context, form, &refusal));
        if taken == Taken::Done {
            context.router.end_watch(self.id);
        }
        taken
    }

    /// Writes the response head if that has not happened yet, and returns the stream.
    fn started(&mut self, context: &mut Context<'_>, form: Form) -> Stream {
        let kind = if self.is_for_browser() {
            Kind::Events
        } else {
            Kind::JsonLines
        };
        // Without `X-Accel-Buffering`, nginx holds lines back until its buffer is full.
        let extra: [(&str, &[u8]); 2] = [("Vary", b"Accept"), ("X-Accel-Buffering", b"no")];
        *self.stream.get_or_insert_with(|| {
            form.frame
                .start(context.out, &context.encoder.date, Status::Ok, kind, &extra)
        })
    }

    fn is_for_browser(&self) -> bool {
        self.wanted.manner == Manner::Events
    }

    /// Ends the watch with an error, which is sent inside the stream if that has begun or consists of server-sent
    /// events.
    fn refuse(&mut self, context: &mut Context<'_>, form: Form, refusal: &Refusal) -> Taken {
        // An `EventSource` never reconnects after a status other than 200.
        if self.stream.is_none() && !self.is_for_browser() {
            context.encoder.refused(context.out, form, refusal);
            return Taken::Done;
        }
        let (problem, mut text) = (refusal.problem(), Vec::new());
        let line = serde_json::json!({"error": problem.code, "message": problem.text});
        self.put(&mut text, |out| out.extend(format!("{line}\n").bytes()));
        let stream = self.started(context, form);
        stream.piece(context.out, &text);
        stream.end(context.out);
        Taken::Done
    }

    /// Writes the pending events of the watch to the out buffer, until it holds `bytes_max` bytes.
    fn flow(
        &mut self,
        context: &mut Context<'_>,
        form: Form,
        bytes_max: usize,
    ) -> Result<Taken, Refusal> {
        while context.out.len() < bytes_max {
            let text = match context.router.next_event(self.id) {
                None => return Ok(Taken::Waiting),
                Some(Event::Failed(failure)) => return Err(explained(context, failure)),
                // A client that has received only a part of the state cannot resume at its earlier position, so the
                // token is reset.
                Some(Event::Begin) => self.mark("\"state\":\"begin\",", &Bookmark::default()),
                Some(Event::End(next)) => self.mark("\"state\":\"end\",", &next),
                Some(Event::Next(next)) => self.mark("", &next),
                Some(Event::Rows(rows, judged_ms)) => {
                    let mut text = Vec::with_capacity(rows.byte_len() + 80 * rows.len());
                    for row in rows.iter() {
                        self.put(&mut text, |out| match row.entry.is_live(judged_ms) {
                            true => put_line(out, row, true),
                            false => put_deletion(out, row),
                        });
                    }
                    text
                }
            };
            self.started(context, form).piece(context.out, &text);
        }
        Ok(Taken::NoRoom)
    }

    /// Returns a line with the JSON members `fields` and the resume token `next`.
    fn mark(&self, fields: &str, next: &Bookmark) -> Vec<u8> {
        let mut text = Vec::new();
        if self.is_for_browser() {
            text.extend(format!("id: {next}\n").bytes());
        }
        self.put(&mut text, |out| {
            out.extend(format!("{{{fields}\"next\":\"{next}\"}}\n").bytes())
        });
        text
    }

    /// Appends one line, framed as a server-sent event if the client has asked for those.
    fn put(&self, out: &mut Vec<u8>, line: impl FnOnce(&mut Vec<u8>)) {
        if !self.is_for_browser() {
            return line(out);
        }
        out.extend_from_slice(b"data: ");
        line(out);
        out.push(b'\n');
    }

    /// Advances a long poll, and writes its response once the key has changed or the wait is over.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        form: Form,
        poll: Poll,
        has_left: bool,
    ) -> Result<Taken, Refusal> {
        let (encoder, known) = (context.encoder, form.unless);
        let is_over = has_left || context.stopping || self.until <= Some(context.now);
        loop {
            self.reading = match (self.reading, self.outcome.take()) {
                (Some(_), None) => return Ok(Taken::Waiting),
                (Some(read), Some(outcome)) if is_answer(read, &outcome, known, encoder.now_ms) => {
                    encoder.answer(context.out, form, &outcome);
                    return Ok(Taken::Done);
                }
                _ if is_over => Some(Read::Final(Version::ZERO)),
                (Some(Read::Search(_)), Some(Outcome::Failed(Failure::Stale))) => {
                    Some(Read::Quorum)
                }
                _ => self.news(context, known)?,
            };
            let Some(read) = self.reading else {
                return Ok(Taken::Waiting);
            };
            if matches!(read, Read::Final(_)) {
                context.router.end_watch(self.id);
            }
            let needed = context.router.read_needed(poll.level)?;
            let wanted = match read {
                // The read may go to a different replica than the watched one, so it demands the version that the watch
                // has seen.
                Read::Final(least) | Read::Search(least) => (needed, poll.after.max(least)),
                Read::Quorum if needed.is_majority() => (needed, poll.after),
                Read::Quorum => (Need::majority(needed.of), poll.after),
            };
            let key = &self.wanted.keys.prefix;
            let found = context.router.get(key, wanted, self.place, |entry| {
                entry.map(|it| it.to_owned())
            });
            self.outcome = found.map(|found| found.map_or_else(Outcome::Failed, Outcome::Found));
        }
    }

    /// Consumes the events of the watch, and returns the read that they call for. A failed search is repeated at the
    /// next event, which is the heartbeat at the latest.
    fn news(
        &mut self,
        context: &mut Context<'_>,
        known: Option<Tag>,
    ) -> Result<Option<Read>, Refusal> {
        let mut has_events = false;
        while let Some(event) = context.router.next_event(self.id) {
            has_events = true;
            let entry = match &event {
                Event::Failed(failure) => return Err(explained(context, *failure)),
                Event::Rows(rows, now_ms) => rows.last().map(|row| row.entry.shown(*now_ms).0),
                Event::End(_) if !self.is_named => None,
                Event::Begin => {
                    self.is_named = false;
                    continue;
                }
                Event::End(_) | Event::Next(_) => continue,
            };
            self.is_named = true;
            let (version, is_live) = entry.map_or((Version::ZERO, false), |it| {
                (it.version, it.value().is_some())
            });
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
fn is_answer(read: Read, outcome: &Outcome, known: Option<Tag>, now_ms: u64) -> bool {
    match (read, outcome) {
        (Read::Final(_), _) => true,
        (_, Outcome::Found(found)) => {
            let entry = found.as_ref().map(OwnedEntry::as_entry);
            let shown = entry.map(|entry| entry.shown(now_ms).0);
            let live = shown.filter(|entry| entry.value().is_some());
            live.map(|entry| Tag::Version(entry.version)) != known
        }
        _ => false,
    }
}

/// Returns the error for a failed watch. If the node has stopped serving, that reason is reported instead of `failure`.
fn explained(context: &Context<'_>, failure: Failure) -> Refusal {
    let denied = context.router.read_needed(Level::One).err();
    denied.map_or(failure.into(), Refusal::from)
}
