//! Encodes the responses of the client API: their bodies, header fields and media types.

use std::rc::Rc;

use serde_json::json;

use super::buffer::ResponseBuffer;
use super::error::{ApiError, Problem};
use super::row_format::put_rejected_items;
use super::{json, metrics};
use crate::base::condition::proposal::{Output, Verdict};
use crate::base::record::{Entry, OwnedEntry, State};
use crate::base::version::Version;
use crate::http::date::Date;
use crate::http::server::range::ByteRange;
use crate::http::server::request::{Method, Request};
use crate::http::server::response::{ContentType, Frame, Stream, put_fields};
use crate::http::server::status::Status;
use crate::node::api::auth::access_policy;
use crate::node::api::monitor::trace::TraceId;
use crate::node::api::prefix_rules::{PrefixRules, RuleId};
use crate::node::api::request::{etags, routes};
use crate::node::api::ui;
use crate::node::messages::outcome::Outcome;
use crate::node::messages::status::{NodeStatus, StatusPurpose};
use crate::node::peer::link::cause::Cause;
use crate::node::shared::counters::{Counters, Metric, WriteKind};
use crate::node::shared::failure::Failure;
use crate::node::shared::logging::Logger;

/// The name of the field that carries the version of a value.
const VERSION_FIELD: &str = "X-KV-Version";
/// The name of the field that carries the seconds until a value expires.
const TTL_FIELD: &str = "X-KV-TTL";

/// The properties of a request that determine its response. It is small, because it is kept while the request is in
/// progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ResponseOptions {
    pub frame: Frame,
    /// True if errors are sent as JSON objects.
    pub json: bool,
    pub is_read: bool,
    /// True if the response carries an `ETag`, and a value `Accept-Ranges`, which is the case below `/kv/`.
    pub has_etag: bool,
    /// The `If-Match` condition of a read (RFC 9110 13.1).
    pub if_match: Option<Tag>,
    /// The `If-None-Match` condition of a read.
    pub if_none_match: Option<Tag>,
    /// The part of the value that a read returns.
    pub range: Option<ByteRange>,
    /// The request's trace, which ends with the response.
    pub trace: Option<TraceId>,
    /// The prefix rule that has chosen the consistency level.
    pub rule: Option<RuleId>,
}

/// The entity tag that a condition of a read matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tag {
    /// This version. Zero stands for a tag that no value can have.
    Version(Version),
    /// `*`, which matches any value.
    Any,
}

impl ResponseOptions {
    /// The options for the last response of a connection whose request could not be read.
    pub(crate) const CLOSE: ResponseOptions = ResponseOptions {
        frame: Frame::CLOSE,
        json: false,
        is_read: false,
        has_etag: false,
        if_match: None,
        if_none_match: None,
        range: None,
        trace: None,
        rule: None,
    };

    #[inline(always)] // Saves a copy.
    pub(crate) fn of(request: &Request<'_>) -> ResponseOptions {
        let is_read = matches!(request.method, Method::Get | Method::Head) || request.path == routes::MGET_PATH;
        let condition = |name| {
            let asked = is_read && request.is_conditional;
            asked.then(|| etags::highest(request.fields, name)).flatten()
        };
        ResponseOptions {
            frame: Frame::of(request),
            json: request.accept.json,
            is_read,
            has_etag: request.path.starts_with(routes::BYTES_PATH),
            if_match: condition(etags::IF_MATCH),
            if_none_match: condition(etags::IF_NONE_MATCH),
            range: request.has_range.then(|| etags::unconditional_range(request)).flatten(),
            trace: None,
            rule: None,
        }
    }
}

impl Tag {
    fn matches(self, version: Version) -> bool {
        self == Tag::Any || self == Tag::Version(version)
    }
}

/// A version in double quotes, which is the form of an entity tag.
struct ETag([u8; 27]);

impl ETag {
    fn of(version: Version) -> ETag {
        let mut tag = [b'"'; 27];
        tag[1..26].copy_from_slice(&format_version(version));
        ETag(tag)
    }

    /// Returns the fields `X-KV-Version` and `ETag`. Only responses below `/kv/` include the second.
    fn fields(&self) -> [(&'static str, &[u8]); 2] {
        [(VERSION_FIELD, &self.0[1..26]), ("ETag", &self.0)]
    }
}

/// Appends a header field whose value contains no text of a client, and so needs no check.
#[inline(always)] // Text of a constant length is copied without a call.
fn put_own_field(out: &mut Vec<u8>, (name, value): (&str, &[u8])) {
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// Encodes responses and counts them in the metrics. Each core has one.
pub(crate) struct Encoder {
    pub date: Date,
    /// The wall-clock time against which expiries are checked.
    pub now_ms: u64,
    pub counters: Rc<Counters>,
    pub logger: Logger,
    /// `None` if no rule has an effect.
    pub prefix_rules: Option<PrefixRules>,
}

impl Encoder {
    /// Appends a whole response.
    pub(crate) fn answer(
        &self,
        out: &mut ResponseBuffer,
        frame: Frame,
        status: Status,
        kind: ContentType,
        extra: &[(&str, &[u8])],
        body: &[u8],
    ) {
        out.begin(status);
        frame.answer(&mut out.bytes, &self.date, status, kind, extra, body);
    }

    /// Appends the head of a successful response whose length is not known yet.
    pub(crate) fn begin_stream(
        &self,
        out: &mut ResponseBuffer,
        frame: Frame,
        kind: ContentType,
        extra: &[(&str, &[u8])],
    ) -> Stream {
        out.begin(Status::Ok);
        frame.start(&mut out.bytes, &self.date, Status::Ok, kind, extra)
    }

    /// Appends the response for `outcome` to `out`.
    pub(crate) fn encode_outcome(&self, out: &mut ResponseBuffer, options: ResponseOptions, outcome: &Outcome) {
        match outcome {
            Outcome::Found(entry) => {
                self.found(out, options, entry.as_ref().map(OwnedEntry::as_entry));
            }
            Outcome::Written(written, version) => self.written(out, options, confirmation(*written), *version),
            Outcome::Verdict(written, verdict) => self.verdict(out, options, *written, verdict),
            Outcome::Failed(failure) => {
                if !options.is_read && *failure != Failure::NoLocalReplica {
                    self.counters.count(Metric::WritesFailed);
                }
                self.error(out, options, &(*failure).into());
            }
            Outcome::PartialBatch(partly) => {
                self.counters.count(Metric::WritesFailed);
                let error = ApiError::PartialBatch((**partly).clone());
                self.error(out, options, &error);
            }
            Outcome::Json(json) => self.answer(out, options.frame, Status::Ok, ContentType::Json, &[], json.as_bytes()),
            Outcome::Changed(changed) => match &**changed {
                Ok((is_decided, json)) => {
                    let status = if *is_decided { Status::Accepted } else { Status::Ok };
                    self.answer(out, options.frame, status, ContentType::Json, &[], json.as_bytes());
                }
                Err(declined) => self.error(out, options, &ApiError::Change(declined.clone())),
            },
            Outcome::Transaction(Err(declined)) => self.error(out, options, &ApiError::Declined(declined.clone())),
            Outcome::Transaction(Ok(_)) => unreachable!("the operation adds the keys"),
            Outcome::Backup(_) | Outcome::Past(_) => unreachable!("the operation encodes its own response"),
            Outcome::Status(StatusPurpose::Health, status) => self.health(out, options, status),
            Outcome::Status(StatusPurpose::FrontPage { endpoints }, status) => {
                self.root(out, options, status.state_name(), *endpoints);
            }
            Outcome::Status(purpose, status) => self.metrics(out, options, *purpose, status),
        }
    }

    fn metrics(&self, out: &mut ResponseBuffer, options: ResponseOptions, purpose: StatusPurpose, status: &NodeStatus) {
        let mut body = Vec::with_capacity(1024);
        let kind = if purpose == StatusPurpose::Prometheus {
            metrics::write_exposition(&mut body, status);
            ContentType::Metrics
        } else {
            metrics::write_json(&mut body, status);
            ContentType::Json
        };
        // Without `Vary`, a cache could serve one format to a client that wants the other.
        let extra: [(&str, &[u8]); 1] = [("Vary", b"Accept")];
        self.answer(out, options.frame, Status::Ok, kind, &extra, &body);
    }

    /// Writes the response to a read: the value, or the plain `Not Found` of the original Go program.
    #[inline]
    pub(crate) fn found(&self, out: &mut ResponseBuffer, options: ResponseOptions, entry: Option<Entry<'_>>) {
        self.found_at(out, options, entry, self.now_ms);
    }

    /// Like [`Encoder::found`], but judges expiry as of `time_ms`.
    pub(crate) fn found_at(
        &self,
        out: &mut ResponseBuffer,
        options: ResponseOptions,
        entry: Option<Entry<'_>>,
        time_ms: u64,
    ) {
        let (entry, expires_at_ms) = entry.map(|entry| entry.client_view(time_ms)).unzip();
        let live = entry.and_then(|entry| match entry.state {
            State::Live { value, text } => Some((entry.version, value, text)),
            State::Deleted => None,
        });
        let found = live.map(|(version, ..)| version);
        self.counters.count(found.map_or(Metric::GetMisses, |_| Metric::GetHits));
        if options.if_match.is_some_and(|tag| !found.is_some_and(|version| tag.matches(version))) {
            return self.error(out, options, &ApiError::Unmatched);
        }
        let Some((version, value, text)) = live else {
            return self.not_found(out, options, entry);
        };
        let kind = if text { ContentType::Text } else { ContentType::Bytes };
        let (status, part) = match options.range.map(|range| range.within(value.len())) {
            _ if options.if_none_match.is_some_and(|tag| tag.matches(version)) => (Status::NotModified, None),
            Some(None) => {
                let length = value.len();
                return self.error(out, options, &ApiError::BeyondValue { length });
            }
            // `Content-Range` cannot describe an empty range.
            Some(Some(part)) if !part.is_empty() => (Status::PartialContent, Some(part)),
            _ => (Status::Ok, None),
        };
        out.begin(status);
        options.frame.begin_answer(&mut out.bytes, &self.date, status, kind);
        if let Some(expiry_ms) = expires_at_ms.flatten() {
            put_fields(&mut out.bytes, &[(TTL_FIELD, seconds_between(time_ms, expiry_ms).as_bytes())]);
        }
        let tag = ETag::of(version);
        let [version_field, tag_field] = tag.fields();
        put_own_field(&mut out.bytes, version_field);
        if options.has_etag {
            put_own_field(&mut out.bytes, ("Accept-Ranges", b"bytes"));
            put_own_field(&mut out.bytes, tag_field);
        }
        if let Some(part) = &part {
            let positions = format!("bytes {}-{}/{}", part.start, part.end - 1, value.len());
            put_fields(&mut out.bytes, &[("Content-Range", positions.as_bytes())]);
        }
        options.frame.end_answer(&mut out.bytes, status, part.map_or(value, |part| &value[part]));
    }

    fn not_found(&self, out: &mut ResponseBuffer, options: ResponseOptions, entry: Option<Entry<'_>>) {
        let (kind, body): (_, &[u8]) = if options.json {
            (ContentType::Json, b"{\"error\":\"not_found\",\"message\":\"key not found\"}\n")
        } else {
            (ContentType::Text, b"Not Found\n")
        };
        // A tombstone's version is returned too, so that the client can ask another node for that version or a
        // later one.
        let tombstone_version =
            entry.map(|entry| entry.version).filter(|version| *version > Version::ZERO).map(format_version);
        let extra = tombstone_version.as_ref().map(|text| (VERSION_FIELD, &text[..]));
        self.answer(out, options.frame, Status::NotFound, kind, extra.as_slice(), body);
    }

    fn verdict(&self, out: &mut ResponseBuffer, options: ResponseOptions, written: WriteKind, verdict: &Verdict) {
        let version = verdict.version;
        let expiry_ms = verdict.expiry_ms;
        match verdict.result {
            Ok(Output::None) => self.written(out, options, confirmation(written), Some(version)),
            Ok(Output::Integer(number)) => {
                let version = format_version(version);
                let body = number.to_string();
                let ttl = expiry_ms.map(|ms| seconds_between(self.now_ms, ms)).unwrap_or_default();
                let extra = [(VERSION_FIELD, &version[..]), (TTL_FIELD, ttl.as_bytes())];
                let extra = &extra[..1 + usize::from(expiry_ms.is_some())];
                let kind = ContentType::Text;
                self.answer(out, options.frame, Status::Ok, kind, extra, body.as_bytes());
            }
            Err(why) => self.error(out, options, &ApiError::Rejected { why, version, expiry_ms }),
        }
    }

    fn written(&self, out: &mut ResponseBuffer, options: ResponseOptions, body: &[u8], version: Option<Version>) {
        out.begin(Status::Ok);
        options.frame.begin_answer(&mut out.bytes, &self.date, Status::Ok, ContentType::Text);
        if let Some(tag) = version.map(ETag::of) {
            let [version_field, tag_field] = tag.fields();
            put_own_field(&mut out.bytes, version_field);
            if options.has_etag {
                put_own_field(&mut out.bytes, tag_field);
            }
        }
        options.frame.end_answer(&mut out.bytes, Status::Ok, body);
    }

    /// Writes an error response, and counts it in the metrics.
    pub(crate) fn error(&self, out: &mut ResponseBuffer, options: ResponseOptions, error: &ApiError) {
        let problem = self.problem(error, options.rule);
        self.report_failure(error, &problem);
        if problem.code != "not_found" {
            self.count(problem.status);
        }
        let mut extra: Vec<(&str, Vec<u8>)> = Vec::new();
        match error {
            ApiError::Rejected { version, expiry_ms, .. } => {
                if *version > Version::ZERO {
                    let fields = ETag::of(*version).fields().map(|(name, value)| (name, value.to_vec()));
                    extra.extend(fields.into_iter().take(1 + usize::from(options.has_etag)));
                }
                extra.extend(expiry_ms.map(|ms| (TTL_FIELD, seconds_between(self.now_ms, ms).into())));
            }
            ApiError::BeyondValue { length } => extra.push(("Content-Range", format!("bytes */{length}").into())),
            ApiError::Method { allow } => extra.push(("Allow", allow.as_bytes().into())),
            ApiError::Token(bad) => {
                extra.extend(bad.challenge().map(|challenge| ("WWW-Authenticate", challenge.into())))
            }
            ApiError::RateLimited { seconds, .. } => extra.push(("Retry-After", seconds.to_string().into())),
            ApiError::Peer(rejection) => extra.extend(rejection.cause().map(Cause::to_field)),
            ApiError::Unencrypted => extra.push(Cause::TlsMode.to_field()),
            _ => {}
        }
        if problem.status == Status::UnsupportedMediaType {
            extra.push(("Accept-Encoding", "identity".into()));
        }
        if options.is_read
            && problem.status != Status::Gone
            && matches!(error, ApiError::Store(failure) if *failure != Failure::NoLocalReplica)
        {
            self.counters.count(Metric::ReadsFailed);
        }
        if error.is_overload() {
            self.counters.count(Metric::RejectedOverload);
            extra.push(("Retry-After", "1".into()));
        }
        let extra: Vec<_> = extra.iter().map(|(name, value)| (*name, &value[..])).collect();
        let (kind, body) = if options.json {
            (ContentType::Json, json_error(error, &problem))
        } else {
            (ContentType::Text, format!("{}\n", problem.text).into_bytes())
        };
        self.answer(out, options.frame, problem.status, kind, &extra, &body);
        out.is_overload = error.is_overload();
    }

    fn health(&self, out: &mut ResponseBuffer, options: ResponseOptions, node: &NodeStatus) {
        let status = node.state_name();
        let version = env!("CARGO_PKG_VERSION");
        let mut body = format!("{{\"status\":\"{status}\",\"version\":\"{version}\"").into_bytes();
        if let Some(members) = &node.members {
            let offset_ms = members.view.ahead_tenths * 100;
            let offset = format!(",\"clock_offset_ms\":{offset_ms},\"peers\":[");
            body.extend_from_slice(offset.as_bytes());
            for (at, (node, name)) in members.names.iter().enumerate() {
                let comma: &[u8] = if at == 0 { b"" } else { b"," };
                body.extend_from_slice(comma);
                body.extend_from_slice(b"{\"name\":");
                json::put_text(&mut body, name.as_bytes());
                let state = members.view.of(*node).as_str();
                body.extend_from_slice(format!(",\"state\":\"{state}\"}}").as_bytes());
            }
            body.push(b']');
        }
        for (name, value) in [
            ("upgrade_warning", json!(node.members.as_ref().and_then(|members| members.upgrade_warning.as_ref()))),
            ("tombstone_note", json!(node.tombstone_note())),
            ("purge_warning", json!(node.purge_warning())),
            ("connection_warning", json!(node.sum.connection_limit.map(|limit| limit.warning()))),
            ("overload_warning", json!(node.overload_warning())),
            ("access_warnings", json!(Some(&node.access_warnings).filter(|warnings| !warnings.is_empty()))),
        ] {
            if !value.is_null() {
                body.extend(format!(",\"{name}\":{value}").bytes());
            }
        }
        body.extend_from_slice(b"}\n");
        let code = match status {
            "not_member" | "mismatch" | "joining" | "clock_skew" | "disk_full" | "damaged" => {
                Status::ServiceUnavailable
            }
            _ => Status::Ok,
        };
        self.count(code);
        self.answer(out, options.frame, code, ContentType::Json, &[], &body);
    }

    /// Writes the response of `/ready`. `reasons` lists why this node should get no requests, and is empty if it is
    /// ready.
    pub(crate) fn ready(&self, out: &mut ResponseBuffer, options: ResponseOptions, reasons: &[&str]) {
        let (code, status) = match reasons {
            [] => (Status::Ok, "ready"),
            _ => (Status::ServiceUnavailable, "not_ready"),
        };
        let reasons: Vec<String> = reasons.iter().map(|why| format!("\"{why}\"")).collect();
        let body = format!("{{\"status\":\"{status}\",\"reasons\":[{}]}}\n", reasons.join(","));
        self.count(code);
        self.answer(out, options.frame, code, ContentType::Json, &[], body.as_bytes());
    }

    /// Writes the response to `OPTIONS`. `requested_headers` lists the header fields that a cross-origin page wants to
    /// send.
    pub(crate) fn options(
        &self,
        out: &mut ResponseBuffer,
        options: ResponseOptions,
        allow: &str,
        requested_headers: &[u8],
    ) {
        let extra: [(&str, &[u8]); 4] = [
            ("Allow", allow.as_bytes()),
            // The remaining fields answer the CORS preflight request for an allowed origin. Allowing header fields that
            // this server does not use is harmless.
            ("Access-Control-Allow-Methods", allow.as_bytes()),
            ("Access-Control-Allow-Headers", requested_headers),
            ("Access-Control-Max-Age", b"600"),
        ];
        let is_listed = options.frame.cors.is_some_and(access_policy::allows_reading);
        let included = if is_listed { &extra[..] } else { &extra[..1] };
        self.answer(out, options.frame, Status::NoContent, ContentType::Text, included, b"");
    }

    /// Writes the response to `GET /` for curl and load balancers, with a field that sends a browser on to the status
    /// page. `state` is the node's state, and `endpoints` is true if the client may see the list of endpoints.
    fn root(&self, out: &mut ResponseBuffer, options: ResponseOptions, state: &str, endpoints: bool) {
        let mut body = format!("kvstore {}: {state}\n", env!("CARGO_PKG_VERSION"));
        if endpoints {
            body.push('\n');
            body.push_str(routes::ENDPOINTS);
            body.push('\n');
        }
        let body = body.as_bytes();
        self.answer(out, options.frame, Status::Ok, ContentType::Text, &[ui::ROOT_REFRESH], body);
    }

    fn count(&self, status: Status) {
        match status.code() {
            500.. => self.counters.count(Metric::Errors),
            400.. => self.counters.count(Metric::BadRequests),
            _ => {}
        }
    }
}

/// Returns the body of an error response in its JSON form.
fn json_error(error: &ApiError, problem: &Problem<'_>) -> Vec<u8> {
    let mut body = b"{\"error\":".to_vec();
    json::put_text(&mut body, problem.code.as_bytes());
    body.extend_from_slice(b",\"message\":");
    json::put_text(&mut body, problem.text.as_bytes());
    if let Some(outcome) = error.outcome() {
        body.extend_from_slice(b",\"outcome\":");
        json::put_text(&mut body, outcome.as_bytes());
    }
    if let Some(items) = error.failed_items() {
        let indexes: Vec<String> = items.iter().map(u32::to_string).collect();
        let list = format!(",\"failed_items\":[{}]", indexes.join(","));
        body.extend_from_slice(list.as_bytes());
    }
    if let ApiError::Declined(declined) = error {
        put_rejected_items(&mut body, declined);
    }
    if let ApiError::OutsideScope(why) = error {
        body.extend(format!(",\"prefixes\":{}", json!(why.prefixes)).bytes());
    }
    if let ApiError::PartialDeletion { deleted, .. } = error {
        body.extend(format!(",\"deleted\":{deleted}").bytes());
    }
    body.extend_from_slice(b"}\n");
    body
}

fn seconds_between(time_ms: u64, expiry_ms: u64) -> String {
    expiry_ms.saturating_sub(time_ms).div_ceil(1000).to_string()
}

/// Returns the body of the response to a successful write.
fn confirmation(written: WriteKind) -> &'static [u8] {
    match written {
        WriteKind::Put | WriteKind::Transaction => b"OK",
        WriteKind::Delete => b"Deleted",
        WriteKind::Batch => b"Batch Processed",
    }
}

/// Formats a [`Version`] as its `Display` does. It is written by hand for speed, because every response on the hot path
/// carries a version.
pub(super) fn format_version(version: Version) -> [u8; 25] {
    let mut text = [b'.'; 25];
    text[..8].copy_from_slice(&hex_digits((version.hlc >> 32) as u32));
    text[8..16].copy_from_slice(&hex_digits(version.hlc as u32));
    text[17..].copy_from_slice(&hex_digits(version.origin));
    text
}

/// Returns the eight lower-case hexadecimal digits of `value`, which are computed together in one word.
fn hex_digits(value: u32) -> [u8; 8] {
    const EACH_BYTE: u64 = u64::MAX / 255;
    let halves = (u64::from(value) << 16 | u64::from(value)) & 0x0000_ffff_0000_ffff;
    let bytes = (halves << 8 | halves) & 0x00ff_00ff_00ff_00ff;
    let digits = (bytes << 4 | bytes) & (EACH_BYTE * 15);
    // Adding 6 carries into bit 4 for the digits from 10 upwards.
    let letters = ((digits + EACH_BYTE * 6) >> 4) & EACH_BYTE;
    (digits + EACH_BYTE * u64::from(b'0') + letters * u64::from(b'a' - b'0' - 10)).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::sim::World;

    fn encoder() -> Encoder {
        let rt = World::new(1).boot(1, 1).remove(0);
        Encoder {
            now_ms: 0,
            date: Date::new(784_111_777_000),
            counters: Rc::default(),
            prefix_rules: None,
            logger: Logger::new(&rt, Rc::new(|_: &str| {}).into()),
        }
    }

    const OPTIONS: ResponseOptions =
        ResponseOptions { frame: Frame { keep_alive: true, ..Frame::CLOSE }, is_read: true, ..ResponseOptions::CLOSE };

    fn text(outcome: &Outcome, options: ResponseOptions) -> String {
        let mut out = ResponseBuffer::default();
        encoder().encode_outcome(&mut out, options, outcome);
        String::from_utf8(out.bytes)
            .expect("text")
            .replace("Server: kvstore\r\nX-Content-Type-Options: nosniff\r\nCache-Control: no-cache\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n", "")
    }

    #[test]
    fn format_version_matches_display() {
        let version = Version { hlc: 0x0123_4567_89ab_cdef, origin: 0xfe };
        assert_eq!(format_version(version), version.to_string().as_bytes());
    }

    #[test]
    fn responses_match_the_original_program() {
        let version = Version { hlc: 10, origin: 2 };
        assert_eq!(
            text(&Outcome::Written(WriteKind::Put, Some(version)), OPTIONS),
            "HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\n\
             X-KV-Version: 000000000000000a.00000002\r\nContent-Length: 2\r\n\r\nOK"
        );
        assert!(text(&Outcome::Written(WriteKind::Delete, None), OPTIONS).ends_with("\r\n\r\nDeleted"));
        assert!(text(&Outcome::Written(WriteKind::Batch, None), OPTIONS).ends_with("\r\n\r\nBatch Processed"));
        assert_eq!(
            text(&Outcome::Found(None), OPTIONS),
            "HTTP/1.1 404 Not Found\r\nContent-Type: text/plain; charset=utf-8\r\n\
             Content-Length: 10\r\n\r\nNot Found\n"
        );
    }

    #[test]
    fn errors_have_a_text_and_a_json_form() {
        let busy = Outcome::Failed(Failure::Busy);
        let plain = text(&busy, OPTIONS);
        assert!(plain.starts_with("HTTP/1.1 503 "), "{plain}");
        assert!(plain.contains("\r\nRetry-After: 1\r\n"), "{plain}");
        assert!(plain.ends_with("overloaded; nothing was done, try again\n"), "{plain}");
        let mut out = ResponseBuffer::default();
        let options = ResponseOptions { json: true, ..OPTIONS };
        encoder().error(&mut out, options, &ApiError::UnknownPath);
        let json = String::from_utf8(out.bytes).expect("text");
        let body = json.split_once("\r\n\r\n").expect("a body").1;
        let body: serde_json::Value = serde_json::from_str(body).expect("JSON");
        assert_eq!(body["error"], "no_such_endpoint");
    }

    #[test]
    fn a_buffer_knows_the_status_of_its_last_response() {
        let mut out = ResponseBuffer::default();
        for (outcome, status, is_overload) in [
            (Outcome::Failed(Failure::Busy), Status::ServiceUnavailable, true),
            (Outcome::Written(WriteKind::Put, None), Status::Ok, false),
            (Outcome::Failed(Failure::Closed), Status::ServiceUnavailable, false),
            (Outcome::Found(None), Status::NotFound, false),
        ] {
            encoder().encode_outcome(&mut out, OPTIONS, &outcome);
            assert_eq!((out.status, out.is_overload), (Some(status), is_overload));
        }
    }

    #[test]
    fn binary_values_are_sent_as_octet_stream() {
        let mut out = ResponseBuffer::default();
        let entry = Entry { version: Version::ZERO, state: State::Live { value: b"\xff", text: false } };
        encoder().found(&mut out, OPTIONS, Some(entry));
        let head = String::from_utf8_lossy(&out.bytes);
        assert!(head.contains("Content-Type: application/octet-stream\r\n"), "{head}");
    }
}
