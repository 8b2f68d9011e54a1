//! Shows that the cache changes no result of the parser, and keeps no secrets.

use fastrand::Rng;

use super::*;
use crate::base::limits::{HEAD_BYTES_MAX, TARGET_BYTES_MAX};
use crate::base::test_size::sized;
use crate::http::server::parser::{Next, Parser};

const LINES: &[&str] = &[
    "GET /get?key=a HTTP/1.1",
    "POST /put HTTP/1.1",
    "HEAD /kv/a%20b HTTP/1.0",
    "PUT http://other:1/kv/a HTTP/1.1",
    "\r\nOPTIONS * HTTP/1.1",
    "LOCK /tfstate/a HTTP/1.1",
];

/// Names of fields, each with its usual value first.
const FIELDS: &[(&str, &[&str])] = &[
    ("Host", &[" db1:80 ", "db2", "", " a b"]),
    ("user-agent", &[" hey", "\tcurl"]),
    ("Accept", &[" application/json", " text/plain", " */*"]),
    ("Connection", &[" keep-alive", " close"]),
    ("Content-Type", &[" text/html", " a/b"]),
    ("Content-Length", &[" 2", "0", " 02 ", " 9", " 200", " -1", ""]),
    ("Transfer-Encoding", &[" chunked", " gzip"]),
    ("Authorization", &[" Bearer a", " Bearer\tb ", " ü", ""]),
    ("Expect", &[" 100-continue", "", " other"]),
    ("Origin", &[" http://db1:80", " null"]),
    ("Sec-Fetch-Site", &[" none", " cross-site"]),
    ("Content-Encoding", &[" identity", " gzip"]),
    ("If-Match", &[" *", " \"a\""]),
    ("Range", &[" bytes=1-"]),
    ("X-KV-After", &[" 1", " 2"]),
    ("Idempotency-Key", &[" a"]),
    ("X-Other", &[" a", " a\r\nContent-Length: 1", " a\r\n", " a\r\n b"]),
];

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

/// Returns a request with these fields, in which a value or a byte is sometimes changed.
fn request(rng: &mut Rng, fields: &[(&str, &[&str])]) -> Vec<u8> {
    let mut text = format!("{}\r\n", pick(rng, LINES));
    let mut body = "";
    for (name, values) in fields {
        let value = if rng.u8(..6) == 0 { pick(rng, values) } else { values[0] };
        text += &format!("{name}:{value}\r\n");
        match *name {
            "Content-Length" => body = "hi",
            "Transfer-Encoding" => body = "2\r\nhi\r\n0\r\n\r\n",
            _ => {}
        }
    }
    let mut bytes = format!("{text}\r\n{body}").into_bytes();
    let at = rng.usize(..bytes.len());
    let byte = pick(rng, b"\r\n\t\0\x0c\x7f\xff :#%a1");
    match rng.u8(..12) {
        0 => bytes[at] = byte,
        1 => bytes.insert(at, byte),
        2 => drop(bytes.remove(at)),
        _ => {}
    }
    bytes
}

/// Gives `input`, cut in two at `cut`, to a parser with the cache and to one without. Returns the number of requests.
fn compare(cache: &mut FieldCache, input: &[u8], cut: usize) -> u32 {
    let mut cached = Parser::new(4);
    let mut full = Parser::new(4);
    let mut used = 0;
    let mut requests = 0;
    for end in [cut, input.len()] {
        loop {
            let next = full.next(&input[used..end], &|_| Some(8));
            let found = cached.next_cached(cache, &input[used..end], &|_| Some(8));
            assert_eq!(format!("{found:?}"), format!("{next:?}"), "{}", input.escape_ascii());
            let needs_more = matches!(next, Next::NeedMore { .. });
            requests += u32::from(matches!(next, Next::Request { .. }));
            match next {
                Next::Reject { .. } => return requests,
                Next::NeedMore { consumed } | Next::Continue { consumed } | Next::Request { consumed, .. } => {
                    used += consumed
                }
            }
            assert_eq!(format!("{cached:?}"), format!("{full:?}"));
            if needs_more {
                break;
            }
        }
    }
    requests
}

#[test]
fn the_cache_gives_the_results_of_the_full_parser() {
    let mut rng = Rng::with_seed(1);
    let mut cache = FieldCache::default();
    let mut requests = 0;
    let mut misses = 0;
    for _ in 0..sized(150, 3000) {
        let mut fields: Vec<_> = (0..rng.u8(..6)).map(|_| pick(&mut rng, FIELDS)).collect();
        fields.insert(rng.usize(..=fields.len()), FIELDS[0]);
        for _ in 0..30 {
            let input = [(); 3].map(|()| request(&mut rng, &fields)).concat();
            requests += compare(&mut cache, &input, rng.usize(..=input.len()));
            misses += std::mem::take(&mut cache.misses);
        }
    }
    assert!(misses < requests * 3 / 4, "{misses} of {requests} requests have missed the cache");
    assert_eq!(cache.templates.len(), TEMPLATES_MAX);
}

#[test]
fn the_limits_of_a_head_also_hold_for_known_fields() {
    let mut cache = FieldCache::default();
    let head = |target: usize, value: usize| {
        let target = "/".repeat(target);
        let value = "v".repeat(value);
        format!("GET {target} HTTP/1.1\r\nHost: h\r\nX:{value}\r\n\r\n")
    };
    let room = HEAD_BYTES_MAX - head(1, 0).len();
    for (target, value, accepted) in
        [(1, 1, 1), (1, room, 1), (1, room + 1, 0), (TARGET_BYTES_MAX, 1, 1), (TARGET_BYTES_MAX + 1, 1, 0)]
    {
        assert_eq!(compare(&mut cache, head(target, value).as_bytes(), 0), accepted);
    }
    assert_eq!(cache.misses, 1);
}

#[test]
fn a_template_holds_no_credentials() {
    let fields = b"Authorization: Bearer a\r\nHost: h\r\ncookie: b\r\nX-Api-Key: c\r\n\r\n";
    let template = Template::of(fields).expect("it has a host");
    let texts = template.gaps.iter().map(|(before, _)| &before[..]);
    let texts: Vec<_> = texts.chain([&template.end[..]]).collect();
    assert_eq!(texts.concat(), b"Authorization:\r\nHost: h\r\ncookie:\r\nX-Api-Key:\r\n\r\n");
}
