//! HTTP requests, from their bytes to the operations that they ask for, and the responses that the commands read.

use std::fmt::Debug;
use std::slice::Chunks;
use std::sync::LazyLock;

use super::{Case, assert_split_independent, prepend};
use crate::http::Method;
use crate::http::client::{self, ParsedResponse, ResponseParser};
use crate::http::server::field_cache::FieldCache;
use crate::http::server::parser::{Next, Parser};
use crate::http::server::range::ByteRange;
use crate::http::server::request::Request;
use crate::node::api::auth::access_policy::{AccessPolicy, Origin};
use crate::node::api::auth::scope::Scope;
use crate::node::api::auth::tokens::Right;
use crate::node::api::request::body::{parse_batch, parse_put};
use crate::node::api::request::{ANY_BODY_BYTES_MAX, Caller, body_limit, decode};

pub(super) const REQUESTS: Case = Case::new(request_seeds, requests);
/// The first byte selects a line of `WITH_BODY`, and the rest is its body. The length in the head is always right.
pub(super) const BODIES: Case = Case::new(body_seeds, body);
pub(super) const RESPONSES: Case = Case::new(response_seeds, responses);

const WITHOUT_BODY: &str = "\
GET /get?key=a%20b&consistency=quorum
GET /kv/a?wait=1m30.5s&r=2
GET /mget?key=a&key=b&format=ndjson
GET /scan?start=a&end=b&limit=3&reverse=true&keys=true&cursor=AWE
GET /scan?prefix=a&delimiter=/&sizes=true&count=false&format=ndjson
GET /get?key=a&at=2026-03-01T09:30:00+01:00
GET /history?key=a&limit=2&format=ndjson
GET /watch?prefix=a&after=1AAAAAAAAAAABAg&state=no
GET /backup?name=b&part=checksums
GET /metrics?format=prometheus
GET /top?cluster=true
GET /ui/page.js
HEAD http://localhost:1/health
POST /incr?key=a&by=-1&min=0&max=9&ttl=7d&if=present
POST /expire?key=a&ends=1800000000000&if=present,0000000000000001.00000001
POST /backup/hold?name=b&step=begin
POST /backup/download?name=b&state=running
POST /compact
POST /repair
PROPFIND /kv/a/
OPTIONS *";

#[rustfmt::skip]
const WITH_BODY: [(&str, &str); 15] = [
    ("POST /put", r#"{"key":"a","value":"longer than one word"}"#),
    ("POST /batch", r#"{"items":[{"key":"a","value":"longer than one word"}, {"key":"b","value":""}]}"#),
    ("POST /put", r#"{"key":"a\u00e9","value":"v","ttl":"90s","if":"absent","w":2}"#),
    ("PUT /put?ttl=keep", r#"{"key":"a","base64":"/wA=","consistency":"all"}"#),
    ("POST /batch", r#"{"items":[{"key":"a","value":"v","ends":1800000000000},{"key":"b","delete":true}],"ttl":9}"#),
    ("POST /txn", r#"{"items":[{"key":"a","by":-5,"min":0,"max":9},{"key":"b","value":"v","if":"any"},{"key":"c"}]}"#),
    ("POST /mget", r#"{"keys":["a","b"],"r":1}"#),
    ("POST /delete", r#"{"key":"a","if":"0000000000000001.00000001"}"#),
    ("POST /delete?prefix=a&limit=5&start=ab", r#"{"other":[{"a":-1.5},null]}"#),
    ("DELETE /kv/a", r#"{"if":"present"}"#),
    ("POST /cluster", r#"{"add":["d:1"],"replace":{"a:1":"e:1"},"set":{"n":3,"zone:d:1":"z"},"dry_run":true}"#),
    ("LOCK /tfstate/a", r#"{"ID":"1"}"#),
    ("POST /tfstate/a?ID=1", "{}"),
    ("PUT /tfstate/a/lock", r#"{"ID":"1","Operation":"","Who":"a@b"}"#),
    ("DELETE /tfstate/a/lock", r#"{"ID":"1"}"#),
];

#[rustfmt::skip]
const FIELDS: [&[(&str, &str)]; 7] = [
    &[("Authorization", "Bearer scoped"), ("Accept", "application/json, text/event-stream;q=0.5"), ("Depth", "0")],
    &[("Authorization", "Basic OmFkbWlu"), ("Origin", "http://app"), ("Sec-Fetch-Site", "cross-site")],
    &[("Range", "bytes=1-5"), ("If-Range", "\"0000000000000001.00000001\""), ("If-None-Match", "*")],
    &[("If-Match", "\"0000000000000001.00000001\", \"0000000000000002.00000001\", W/\"x\"")],
    &[("X-KV-After", "0000000000000001.00000001"), ("Idempotency-Key", "\"k\""), ("Last-Event-ID", "0")],
    &[("Expect", "100-continue"), ("Content-Encoding", "identity"), ("Content-MD5", "mZFLkyvTelC5g8XnyQrpOw==")],
    &[("Connection", "keep-alive, close")],
];

const CHUNKED: &str = "Transfer-Encoding: chunked\r\n\r\n2;a=\"b\"\r\n{}\r\n1\r\n\n\r\n0\r\nName: value\r\n\r\n";

/// Encodes a request from a method and a target. The client's encoder lacks some methods, so the method is replaced.
fn encode(line: &str, fields: &[(&str, &str)], body: Option<&[u8]>) -> Vec<u8> {
    let (method, target) = line.split_once(' ').expect("a method and a target");
    let mut out = Vec::new();
    client::request(&mut out, Method::Get, target, "127.0.0.1:1", fields, body);
    [method.as_bytes(), &out["GET".len()..]].concat()
}

fn request_seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![format!("PUT /kv/a HTTP/1.1\r\nHost: [::1]\r\n{CHUNKED}").into_bytes()];
    for fields in [&[], FIELDS[0]] {
        seeds.extend(WITHOUT_BODY.lines().map(|line| encode(line, fields, None)));
        seeds.extend(WITH_BODY.map(|(line, body)| encode(line, fields, Some(body.as_bytes()))));
    }
    for (line, body) in [("GET /kv/a", None), ("PUT /kv/a", Some(&b"v"[..]))] {
        seeds.extend(FIELDS.map(|fields| encode(line, fields, body).repeat(3)));
    }
    seeds.iter().map(|seed| prepend(7, seed)).collect()
}

fn body_seeds() -> Vec<Vec<u8>> {
    (0..).zip(WITH_BODY).map(|(at, (_, body))| prepend(at, body)).collect()
}

fn response_seeds() -> Vec<Vec<u8>> {
    let ends = [CHUNKED, "Content-Length: 2\r\n\r\nOK", "Connection: close\r\n\r\nOK"];
    ends.map(|end| prepend(3, format!("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n{end}"))).to_vec()
}

/// Only a request with a token meets a node with tokens, so that the others get past the access check too.
fn policy(request: &Request<'_>) -> &'static AccessPolicy {
    static POLICIES: LazyLock<[AccessPolicy; 2]> = LazyLock::new(|| {
        let mut guarded = AccessPolicy::default();
        let prefixes = vec!["a".to_owned()];
        guarded.origins.push(Origin::new("http://app"));
        guarded.tokens.add("admin", Right::Admin, None);
        guarded.tokens.add("scoped", Right::Write, Some(Scope { prefixes }));
        [AccessPolicy::default(), guarded]
    });
    &POLICIES[usize::from(request.authorization.is_some())]
}

pub(super) fn requests(input: &[u8]) {
    let uncached = parse_requests(input.get(1..).unwrap_or_default().chunks(usize::MAX), None);
    assert_split_independent(input, |pieces| {
        let cached = parse_requests(pieces, Some(FieldCache::default()));
        assert_eq!(cached, uncached);
    });
}

fn body(input: &[u8]) {
    if let [at, body @ ..] = input
        && let Some((line, _)) = WITH_BODY.get(usize::from(*at))
    {
        let request = encode(line, &[], Some(body));
        assert_eq!(parse_requests(request.chunks(usize::MAX), None).len(), 1);
        // A byte-order mark keeps a body from the fast paths for plain JSON.
        let marked = ["\u{feff}".as_bytes(), body].concat();
        if body.first().is_some_and(u8::is_ascii) {
            assert_eq!(parse_put(body).ok(), parse_put(&marked).ok());
            assert_eq!(parse_batch(body).ok(), parse_batch(&marked).ok());
        }
    }
}

/// Returns all that the server learns from a request.
fn interpret(request: &Request<'_>) -> impl PartialEq + Debug + use<> {
    let op = decode(request, policy(request), true, &mut Caller::default());
    let op = op.map(|op| op.into_owned()).map_err(|error| format!("{:?}", error.problem()));
    let range = ByteRange::of(request.fields).and_then(|range| range.within(4));
    assert!(range.is_none_or(|range| range.start < range.end && range.end <= 4));
    let fields = &[][..];
    let body = &[][..];
    let head = format!("{:?}", Request { fields, body, ..*request });
    (head, request.fields.to_vec(), request.body.to_vec(), op)
}

fn parse_requests(pieces: Chunks<'_, u8>, mut cache: Option<FieldCache>) -> Vec<impl PartialEq + Debug + use<>> {
    let limit = |request: &Request<'_>| {
        // A refused request with this field is answered before its body arrives, so the split would matter.
        let expects = crate::http::fields::values(request.fields, "Expect").next();
        body_limit(request, policy(request), true).or(expects.map(|_| ANY_BODY_BYTES_MAX as usize))
    };
    let mut parser = Parser::new(ANY_BODY_BYTES_MAX);
    let mut buffer = Vec::new();
    let mut results = Vec::new();
    for piece in pieces {
        buffer.extend_from_slice(piece);
        loop {
            let next = match &mut cache {
                Some(cache) => parser.next_cached(cache, &buffer, &limit),
                None => parser.next(&buffer, &limit),
            };
            let consumed = match next {
                Next::NeedMore { consumed: 0 } => break,
                Next::NeedMore { consumed } | Next::Continue { consumed } => consumed,
                Next::Request { request, consumed } => {
                    results.push(Ok(interpret(&request)));
                    consumed
                }
                Next::Reject { reject } => {
                    results.push(Err(reject));
                    return results;
                }
            };
            buffer.drain(..consumed);
        }
    }
    results
}

/// The first byte is the length of the pieces. The result may depend on it, because a doubtful head is refused only
/// while it is incomplete.
fn responses(input: &[u8]) {
    let [length @ 1..=255, stream @ ..] = input else {
        return;
    };
    let mut parser = ResponseParser::new(1 << 30);
    let mut buffer = Vec::new();
    for piece in stream.chunks(usize::from(*length)) {
        buffer.extend_from_slice(piece);
        loop {
            match parser.next(&buffer, Method::Get) {
                ParsedResponse::NeedMore { consumed: 0 } => break,
                ParsedResponse::Bad { .. } => return,
                ParsedResponse::NeedMore { consumed }
                | ParsedResponse::Interim { consumed }
                | ParsedResponse::Answer { consumed, .. } => buffer.drain(..consumed),
            };
        }
    }
    assert!(parser.closed().is_none_or(|last| stream.ends_with(last.body)));
}
