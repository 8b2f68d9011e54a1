//! Pure. Encodes the responses of the client API: their bodies, header fields and media types.

use std::rc::Rc;

use super::admission;
use super::etags;
use super::json;
use super::metrics;
use super::refusal::Refusal;
use super::{openapi, routes, ui};
use crate::base::record::{Entry, OwnedEntry, State};
use crate::base::version::Version;
use crate::http::date::Date;
use crate::http::request::{Method, Request};
use crate::http::response::{Frame, Kind};
use crate::http::status::Status;
use crate::node::counters::{Counters, Metric, Written};
use crate::node::mesh::Failure;
use crate::node::router::outcome::Outcome;
use crate::node::router::survey::{NodeStatus, Purpose};

/// The name of the field that carries the version of a value.
const VERSION_FIELD: &str = "X-KV-Version";

/// The properties of a request that determine its response. It is small, because it is kept while the request is in
/// progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Form {
    pub frame: Frame,
    /// True if errors are sent as JSON objects.
    pub json: bool,
    pub is_read: bool,
    /// True if the response carries an `ETag`, which is the case below `/kv/`.
    pub tagged: bool,
    /// The `If-Match` condition of a read (RFC 9110 13.1).
    pub only_if: Option<Tag>,
    /// The `If-None-Match` condition of a read.
    pub unless: Option<Tag>,
}

/// The entity tag that a condition of a read matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tag {
    /// This version. Zero stands for a tag that no value can have.
    Version(Version),
    /// `*`, which matches any value.
    Any,
}

impl Form {
    /// The options for the last response of a connection whose request could not be read.
    pub(crate) const CLOSE: Form = Form {
        frame: Frame::CLOSE,
        json: false,
        is_read: false,
        tagged: false,
        only_if: None,
        unless: None,
    };

    pub(crate) fn of(request: &Request<'_>) -> Form {
        let is_read = matches!(request.method, Method::Get | Method::Head);
        let condition = |name| {
            let asked = is_read && request.is_conditional;
            asked
                .then(|| etags::highest(request.fields, name))
                .flatten()
        };
        Form {
            frame: Frame::of(request),
            json: request.accept.json,
            is_read,
            tagged: request.path.starts_with(routes::BYTES_PATH),
            only_if: condition(etags::IF_MATCH),
            unless: condition(etags::IF_NONE_MATCH),
        }
    }
}

impl Tag {
    fn names(self, version: Version) -> bool {
        self == Tag::Any || self == Tag::Version(version)
    }
}

/// A version in double quotes, which is the form of an entity tag.
struct Quoted([u8; 27]);

impl Quoted {
    fn of(version: Version) -> Quoted {
        let mut tag = [b'"'; 27];
        tag[1..26].copy_from_slice(&spell(version));
        Quoted(tag)
    }

    /// Returns the fields `X-KV-Version` and `ETag`. Only responses below `/kv/` include the second.
    fn fields(&self) -> [(&'static str, &[u8]); 2] {
        [(VERSION_FIELD, &self.0[1..26]), ("ETag", &self.0)]
    }
}

/// Encodes responses and counts them in the metrics. Each core has one.
pub(crate) struct Encoder {
    pub date: Date,
    /// The wall-clock time against which expiries are checked.
    pub now_ms: u64,
    pub counters: Rc<Counters>,
}

impl Encoder {
    /// Appends the response for `outcome` to `out`.
    pub(crate) fn answer(&self, out: &mut Vec<u8>, form: Form, outcome: &Outcome) {
        match outcome {
            Outcome::Found(entry) => {
                self.found(out, form, entry.as_ref().map(OwnedEntry::as_entry));
            }
            Outcome::Written(written, version) => self.written(out, form, *written, *version),
            Outcome::Failed(failure) => {
                if !form.is_read && !matches!(failure, Failure::Unmet(_)) {
                    self.counters.count(Metric::WritesFailed);
                }
                self.refused(out, form, &(*failure).into());
            }
            Outcome::Partly(partly) => {
                self.counters.count(Metric::WritesFailed);
                let refusal = Refusal::Partly((**partly).clone());
                self.refused(out, form, &refusal);
            }
            Outcome::Json(json) => form.frame.answer(
                out,
                &self.date,
                Status::Ok,
                Kind::Json,
                &[],
                json.as_bytes(),
            ),
            Outcome::Changed(changed) => match &**changed {
                Ok((is_decided, json)) => {
                    let status = if *is_decided {
                        Status::Accepted
                    } else {
                        Status::Ok
                    };
                    form.frame
                        .answer(out, &self.date, status, Kind::Json, &[], json.as_bytes());
                }
                Err(declined) => self.refused(out, form, &Refusal::Change(declined.clone())),
            },
            Outcome::Backup(_) => unreachable!("a backup slot encodes its own response"),
            Outcome::Status(Purpose::Health, status) => self.health(out, form, status),
            Outcome::Status(Purpose::Front { endpoints }, status) => {
                self.front(out, form, status.word(), *endpoints);
            }
            Outcome::Status(purpose, status) => self.metrics(out, form, *purpose, status),
        }
    }

    fn metrics(&self, out: &mut Vec<u8>, form: Form, purpose: Purpose, status: &NodeStatus) {
        let mut body = Vec::with_capacity(1024);
        let kind = match purpose {
            Purpose::Exposition => {
                metrics::write_exposition(&mut body, status);
                Kind::Metrics
            }
            Purpose::Health | Purpose::Metrics | Purpose::Front { .. } => {
                metrics::write_json(&mut body, status);
                Kind::Json
            }
        };
        // Without `Vary`, a cache could serve one format to a client that wants the other.
        let extra: [(&str, &[u8]); 1] = [("Vary", b"Accept")];
        let (frame, date) = (form.frame, &self.date);
        frame.answer(out, date, Status::Ok, kind, &extra, &body);
    }

    /// Writes the response to a read: the value, or the plain `Not Found` of the original Go program.
    pub(crate) fn found(&self, out: &mut Vec<u8>, form: Form, entry: Option<Entry<'_>>) {
        let (entry, ends_ms) = entry.map(|entry| entry.shown(self.now_ms)).unzip();
        let live = entry.and_then(|entry| match entry.state {
            State::Live { value, text } => Some((entry.version, value, text)),
            State::Deleted => None,
        });
        let found = live.map(|(version, ..)| version);
        if form
            .only_if
            .is_some_and(|tag| !found.is_some_and(|version| tag.names(version)))
        {
            return self.refused(out, form, &Refusal::Unmatched);
        }
        let Some((version, value, text)) = live else {
            let (kind, body): (_, &[u8]) = if form.json {
                (
                    Kind::Json,
                    b"{\"error\":\"not_found\",\"message\":\"key not found\"}\n",
                )
            } else {
                (Kind::Text, b"Not Found\n")
            };
            // A tombstone's version is returned too, so that the client can ask another node for that version or a
            // later one.
            let grave = entry
                .map(|entry| entry.version)
                .filter(|it| *it > Version::ZERO)
                .map(spell);
            let extra = grave.as_ref().map(|spelt| (VERSION_FIELD, &spelt[..]));
            let (frame, extra) = (form.frame, extra.as_slice());
            frame.answer(out, &self.date, Status::NotFound, kind, extra, body);
            return;
        };
        let kind = if text { Kind::Text } else { Kind::Bytes };
        let tag = Quoted::of(version);
        let [spelt, quoted] = tag.fields();
        let left = ends_ms
            .flatten()
            .map(|ms| (ms - self.now_ms).div_ceil(1000).to_string());
        let extra = [
            ("X-KV-TTL", left.as_deref().unwrap_or("").as_bytes()),
            spelt,
            quoted,
        ];
        let status = match form.unless.is_some_and(|tag| tag.names(version)) {
            true => Status::NotModified,
            false => Status::Ok,
        };
        let extra = &extra[usize::from(left.is_none())..2 + usize::from(form.tagged)];
        form.frame
            .answer(out, &self.date, status, kind, extra, value);
    }

    fn written(&self, out: &mut Vec<u8>, form: Form, written: Written, version: Option<Version>) {
        let word: &[u8] = match written {
            Written::Put => b"OK",
            Written::Delete => b"Deleted",
            Written::Batch => b"Batch Processed",
        };
        let tag = version.map(Quoted::of);
        let extra = tag.as_ref().map(Quoted::fields);
        let extra = extra
            .as_ref()
            .map_or(&[][..], |both| &both[..1 + usize::from(form.tagged)]);
        let date = &self.date;
        form.frame
            .answer(out, date, Status::Ok, Kind::Text, extra, word);
    }

    /// Writes an error response, and counts it in the metrics.
    pub(crate) fn refused(&self, out: &mut Vec<u8>, form: Form, refusal: &Refusal) {
        let problem = refusal.problem();
        self.count(problem.status);
        let in_force = refusal.version_in_force().map(Quoted::of);
        let extra = in_force.iter().flat_map(Quoted::fields);
        let mut extra: Vec<_> = extra.take(1 + usize::from(form.tagged)).collect();
        if let Some(allow) = refusal.allow() {
            extra.push(("Allow", allow.as_bytes()));
        }
        if let Some(challenge) = refusal.challenge() {
            extra.push(("WWW-Authenticate", challenge.as_bytes()));
        }
        if problem.status == Status::UnsupportedMediaType {
            extra.push(("Accept-Encoding", b"identity"));
        }
        if form.is_read && matches!(refusal, Refusal::Store(_)) {
            self.counters.count(Metric::ReadsFailed);
        }
        if refusal.is_overload() {
            self.counters.count(Metric::RejectedOverload);
            extra.push(("Retry-After", b"1"));
        }
        let (frame, date) = (form.frame, &self.date);
        if !form.json {
            frame.error(out, date, problem.status, &extra, &problem.text);
            return;
        }
        let mut body = b"{\"error\":".to_vec();
        json::put_text(&mut body, problem.code.as_bytes());
        body.extend_from_slice(b",\"message\":");
        json::put_text(&mut body, problem.text.as_bytes());
        if let Some(outcome) = refusal.outcome() {
            body.extend_from_slice(b",\"outcome\":");
            json::put_text(&mut body, outcome.as_bytes());
        }
        if let Some(items) = refusal.failed_items() {
            let places: Vec<String> = items.iter().map(u32::to_string).collect();
            let list = format!(",\"failed_items\":[{}]", places.join(","));
            body.extend_from_slice(list.as_bytes());
        }
        body.extend_from_slice(b"}\n");
        frame.answer(out, date, problem.status, Kind::Json, &extra, &body);
    }

    fn health(&self, out: &mut Vec<u8>, form: Form, node: &NodeStatus) {
        let status = node.word();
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
                let state = members.view.of(*node).word();
                body.extend_from_slice(format!(",\"state\":\"{state}\"}}").as_bytes());
            }
            body.push(b']');
        }
        if let Some(warning) = node.purge_warning() {
            let warning = serde_json::json!(warning);
            body.extend_from_slice(format!(",\"purge_warning\":{warning}").as_bytes());
        }
        body.extend_from_slice(b"}\n");
        let code = match status {
            "not_member" | "mismatch" | "joining" | "clock_skew" | "disk_full" | "damaged" => {
                Status::ServiceUnavailable
            }
            _ => Status::Ok,
        };
        self.count(code);
        let (frame, date) = (form.frame, &self.date);
        frame.answer(out, date, code, Kind::Json, &[], &body);
    }

    /// Writes the response of `/ready`. `reasons` lists why this node should get no requests, and is empty if it is
    /// ready.
    pub(crate) fn ready(&self, out: &mut Vec<u8>, form: Form, reasons: &[&str]) {
        let (code, status) = match reasons {
            [] => (Status::Ok, "ready"),
            _ => (Status::ServiceUnavailable, "not_ready"),
        };
        let reasons: Vec<String> = reasons.iter().map(|why| format!("\"{why}\"")).collect();
        let body = format!(
            "{{\"status\":\"{status}\",\"reasons\":[{}]}}\n",
            reasons.join(",")
        );
        self.count(code);
        let (frame, date) = (form.frame, &self.date);
        frame.answer(out, date, code, Kind::Json, &[], body.as_bytes());
    }

    pub(crate) fn description(&self, out: &mut Vec<u8>, form: Form) {
        let (frame, body) = (form.frame, openapi::DESCRIPTION.as_bytes());
        frame.answer(out, &self.date, Status::Ok, Kind::Json, &[], body);
    }

    /// Writes the response to `OPTIONS`. `wanted` lists the header fields that a cross-origin page wants to send.
    pub(crate) fn options(&self, out: &mut Vec<u8>, form: Form, allow: &str, wanted: &[u8]) {
        let extra: [(&str, &[u8]); 4] = [
            ("Allow", allow.as_bytes()),
            // The remaining fields answer the CORS preflight request for an allowed origin. Allowing header fields that
            // this server does not use is harmless.
            ("Access-Control-Allow-Methods", allow.as_bytes()),
            ("Access-Control-Allow-Headers", wanted),
            ("Access-Control-Max-Age", b"600"),
        ];
        let is_listed = form.frame.cors.is_some_and(admission::lets_read);
        let shown = match is_listed {
            true => &extra[..],
            false => &extra[..1],
        };
        let (frame, date) = (form.frame, &self.date);
        frame.answer(out, date, Status::NoContent, Kind::Text, shown, b"");
    }

    /// Writes the response to `GET /` for curl and load balancers, with a field that sends a browser on to the status
    /// page. `word` is the node's state, and `endpoints` is true if the client may see the list of endpoints.
    fn front(&self, out: &mut Vec<u8>, form: Form, word: &str, endpoints: bool) {
        let mut body = format!("kvstore {}: {word}\n", env!("CARGO_PKG_VERSION"));
        if endpoints {
            body.push('\n');
            body.push_str(routes::ENDPOINTS);
            body.push('\n');
        }
        let (frame, date, body) = (form.frame, &self.date, body.as_bytes());
        frame.answer(out, date, Status::Ok, Kind::Text, &[ui::FROM_FRONT], body);
    }

    fn count(&self, status: Status) {
        match status.code() {
            500.. => self.counters.count(Metric::Errors),
            400.. => self.counters.count(Metric::BadRequests),
            _ => {}
        }
    }
}

/// Formats a [`Version`] as its `Display` does. It is written by hand for speed, because every response on the hot path
/// carries a version.
pub(super) fn spell(version: Version) -> [u8; 25] {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    let mut text = [b'.'; 25];
    for (digit, place) in text[..16].iter_mut().enumerate() {
        *place = HEX[(version.hlc >> (60 - 4 * digit) & 15) as usize];
    }
    for (digit, place) in text[17..].iter_mut().enumerate() {
        *place = HEX[(version.origin >> (28 - 4 * digit) & 15) as usize];
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoder() -> Encoder {
        Encoder {
            now_ms: 0,
            date: Date::new(784_111_777_000),
            counters: Rc::default(),
        }
    }

    const FORM: Form = Form {
        frame: Frame {
            keep_alive: true,
            http10: false,
            head_only: false,
            cors: None,
        },
        json: false,
        is_read: true,
        tagged: false,
        only_if: None,
        unless: None,
    };

    fn text(outcome: &Outcome, form: Form) -> String {
        let mut out = Vec::new();
        encoder().answer(&mut out, form, outcome);
        String::from_utf8(out)
            .expect("text")
            .replace("Server: kvstore\r\nX-Content-Type-Options: nosniff\r\nCache-Control: no-cache\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n", "")
    }

    #[test]
    fn versions_are_spelt_as_displayed() {
        let version = Version {
            hlc: 0x0123_4567_89ab_cdef,
            origin: 0xfe,
        };
        assert_eq!(spell(version), version.to_string().as_bytes());
    }

    #[test]
    fn the_words_of_the_original() {
        let version = Version { hlc: 10, origin: 2 };
        assert_eq!(
            text(&Outcome::Written(Written::Put, Some(version)), FORM),
            "HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\n\
             X-KV-Version: 000000000000000a.00000002\r\nContent-Length: 2\r\n\r\nOK"
        );
        assert!(text(&Outcome::Written(Written::Delete, None), FORM).ends_with("\r\n\r\nDeleted"));
        assert!(
            text(&Outcome::Written(Written::Batch, None), FORM)
                .ends_with("\r\n\r\nBatch Processed")
        );
        assert_eq!(
            text(&Outcome::Found(None), FORM),
            "HTTP/1.1 404 Not Found\r\nContent-Type: text/plain; charset=utf-8\r\n\
             Content-Length: 10\r\n\r\nNot Found\n"
        );
    }

    #[test]
    fn errors_have_a_text_and_a_json_form() {
        let busy = Outcome::Failed(Failure::Busy);
        let plain = text(&busy, FORM);
        assert!(plain.starts_with("HTTP/1.1 503 "), "{plain}");
        assert!(plain.contains("\r\nRetry-After: 1\r\n"), "{plain}");
        assert!(
            plain.ends_with("overloaded; nothing was done, try again\n"),
            "{plain}"
        );
        let mut out = Vec::new();
        let form = Form { json: true, ..FORM };
        encoder().refused(&mut out, form, &Refusal::UnknownPath);
        let json = String::from_utf8(out).expect("text");
        let body = json.split_once("\r\n\r\n").expect("a body").1;
        let body: serde_json::Value = serde_json::from_str(body).expect("JSON");
        assert_eq!(body["error"], "no_such_endpoint");
    }

    #[test]
    fn bytes_that_are_not_text_are_not_called_text() {
        let mut out = Vec::new();
        let entry = Entry {
            version: Version::ZERO,
            state: State::Live {
                value: b"\xff",
                text: false,
            },
        };
        encoder().found(&mut out, FORM, Some(entry));
        let head = String::from_utf8_lossy(&out);
        assert!(
            head.contains("Content-Type: application/octet-stream\r\n"),
            "{head}"
        );
    }
}
