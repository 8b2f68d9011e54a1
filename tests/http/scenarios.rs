//! Golden parser scenarios (`tests/golden/http/*.txt`; the format is described in `line.txt`), each replayed with its
//! input split in every way.

use crate::test_size::sized;
use std::fmt::Write as _;
use std::path::PathBuf;

use kvstore::http::server::parser::{Next, Parser, Phase};
use kvstore::http::server::request::Request;

/// One scenario: the input, the pieces in which it arrives, and the events that the golden file expects.
pub(crate) struct Scenario {
    pub(crate) name: String,
    /// The input half of the scenario, as it is written in the file.
    source: String,
    pub(crate) pieces: Vec<Vec<u8>>,
    pub(crate) want: Vec<String>,
}

impl Scenario {
    pub(crate) fn bytes(&self) -> Vec<u8> {
        self.pieces.concat()
    }
}

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden/http")
}

/// Loads every scenario of every file, with the files sorted by name.
pub(crate) fn load() -> Vec<(PathBuf, String, Vec<Scenario>)> {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
        .into_iter()
        .map(|path| {
            let text = std::fs::read_to_string(&path).unwrap();
            let mut preface = String::new();
            let mut scenarios = Vec::new();
            for block in text.split("\n\n") {
                match parse(block.trim_end_matches('\n')) {
                    Some(scenario) => scenarios.push(scenario),
                    None => preface = format!("{}\n", block.trim_end_matches('\n')),
                }
            }
            (path, preface, scenarios)
        })
        .collect()
}

/// Parses one block of a file. Returns `None` if the block has only comments.
fn parse(block: &str) -> Option<Scenario> {
    let (source, want) = block.split_once("\n----\n").unwrap_or((block, ""));
    let (remarks, input): (Vec<&str>, Vec<&str>) = source.lines().partition(|line| line.starts_with("# "));
    if input.is_empty() {
        return None;
    }
    let mut pieces = vec![Vec::new()];
    for line in input {
        if line == "|" {
            pieces.push(Vec::new());
        } else {
            let line = expand_repeats(line);
            pieces.last_mut().expect("never empty").extend(line);
        }
    }
    Some(Scenario {
        name: remarks.join(" "),
        source: source.to_owned(),
        pieces,
        want: want.lines().map(str::to_owned).collect(),
    })
}

/// Expands `<<text*count>>` and escapes.
fn expand_repeats(line: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = line;
    while let Some((before, after)) = rest.split_once("<<") {
        let (inside, behind) = after.split_once(">>").expect("<< needs >>");
        let (text, count) = inside.rsplit_once('*').expect("<<text*count>>");
        out.extend(unescaped(before));
        out.extend(unescaped(text).repeat(count.parse().expect("a count")));
        rest = behind;
    }
    out.extend(unescaped(rest));
    out
}

fn unescaped(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        out.push(match byte {
            b'\\' => match bytes.next().expect("an escape") {
                b'r' => b'\r',
                b'n' => b'\n',
                b't' => b'\t',
                b'0' => 0,
                b'x' => {
                    let mut digit = || char::from(bytes.next().unwrap()).to_digit(16).unwrap() as u8;
                    digit() << 4 | digit()
                }
                byte => byte,
            },
            byte => byte,
        });
    }
    out
}

pub(crate) fn body_limit(head: &Request<'_>) -> Option<usize> {
    Some(match head.path {
        b"/put" => 100,
        b"/batch" => 100_000,
        _ => 16,
    })
}

/// What a connection holding a parser would do with these pieces, one line per event.
pub(crate) fn replay<'p>(pieces: impl IntoIterator<Item = &'p [u8]>) -> Vec<String> {
    let mut parser = Parser::default();
    let mut events = Vec::new();
    let mut kept: Vec<u8> = Vec::new();
    for piece in pieces {
        kept.extend_from_slice(piece);
        let mut at = 0;
        loop {
            match parser.next(&kept[at..], &body_limit) {
                Next::NeedMore { consumed } => {
                    at += consumed;
                    break;
                }
                Next::Continue { consumed } => {
                    at += consumed;
                    events.push("continue".to_owned());
                }
                Next::Request { request, consumed } => {
                    at += consumed;
                    events.push(format_request(&request));
                }
                Next::Reject { reject } => {
                    events.push(format!("reject {} {}", reject.status.code(), reject.text));
                    return events;
                }
            }
        }
        kept.drain(..at);
        assert!(kept.len() <= 32 << 10, "a head is bounded");
    }
    events.push(
        match parser.phase() {
            Phase::Idle => "idle",
            Phase::Head => "in head",
            Phase::Body => "in body",
        }
        .to_owned(),
    );
    events
}

fn format_request(request: &Request<'_>) -> String {
    let mut out = format!("{} {}", request.method.name(), abbreviate(request.path));
    if let Some(query) = request.query {
        write!(out, " ?{}", abbreviate(query)).unwrap();
    }
    match request.host {
        Some(host) => write!(out, " host={}", abbreviate(host)).unwrap(),
        None => out.push_str(" no host"),
    }
    if !request.body.is_empty() {
        write!(out, " body={}", abbreviate(request.body)).unwrap();
    }
    if let Some(token) = request.authorization {
        write!(out, " authorization={}", abbreviate(token)).unwrap();
    }
    let accept = request.accept;
    for (on, name) in [
        (accept.json, " json"),
        (accept.text_plain, " text/plain"),
        (request.is_cross_site(), " cross-site"),
        (request.http10, " 1.0"),
        (!request.keep_alive, " close"),
    ] {
        if on {
            out.push_str(name);
        }
    }
    out
}

fn abbreviate(bytes: &[u8]) -> String {
    if bytes.len() <= 60 {
        bytes.escape_ascii().to_string()
    } else {
        format!("{}..({} bytes)", bytes[..20].escape_ascii(), bytes.len())
    }
}

fn pieces_of(scenario: &Scenario) -> Vec<String> {
    replay(scenario.pieces.iter().map(Vec::as_slice))
}

#[test]
fn scenarios_produce_the_expected_events() {
    let update = std::env::var_os("UPDATE").is_some();
    for (path, preface, scenarios) in load() {
        let mut text = preface;
        for scenario in &scenarios {
            let got = pieces_of(scenario);
            if !update {
                assert_eq!(got, scenario.want, "{}: {}", path.display(), scenario.name);
            }
            write!(text, "\n{}\n----\n{}\n", scenario.source, got.join("\n")).unwrap();
        }
        if update {
            std::fs::write(&path, text.trim_start()).unwrap();
        }
    }
}

/// Removes "100 Continue", the only event that depends on how the input is split: it is sent if the head arrives alone.
fn without_continue(mut events: Vec<String>) -> Vec<String> {
    events.retain(|event| event != "continue");
    events
}

#[test]
#[ignore = "long run"]
fn splitting_the_input_never_changes_the_outcome() {
    for (path, _, scenarios) in load() {
        for scenario in &scenarios {
            let bytes = scenario.bytes();
            let want = without_continue(scenario.want.clone());
            let check = |pieces: Vec<&[u8]>, cut: String| {
                let got = without_continue(replay(pieces));
                assert_eq!(got, want, "{}: {} cut {cut}", path.display(), scenario.name);
            };
            check(vec![&bytes], "nowhere".to_owned());
            check(bytes.chunks(1).collect(), "everywhere".to_owned());
            check(bytes.chunks(1000).collect(), "every 1000 bytes".to_owned());
            for at in (1..bytes.len()).step_by(sized(1 + bytes.len() / 40, 1 + (bytes.len() / 5000).pow(3))) {
                check(vec![&bytes[..at], &bytes[at..]], format!("at {at}"));
            }
        }
    }
}

#[test]
fn pipelined_scenarios_produce_the_same_events_as_each_alone() {
    let all: Vec<Scenario> = load()
        .into_iter()
        .flat_map(|(_, _, scenarios)| scenarios)
        .filter(|scenario| scenario.pieces.len() == 1 && scenario.pieces[0].len() < 1000)
        .collect();
    let ends_idle = |scenario: &&Scenario| scenario.want.last().is_some_and(|last| last == "idle");
    for first in all.iter().filter(ends_idle) {
        // One empty line before a request is forgiven: a story that is an empty line would use that up for the next
        // one. And after a request that closes the connection nothing more is parsed.
        let closes = first.want.iter().any(|event| event.ends_with(" close"));
        if first.want.len() == 1 || closes {
            continue;
        }
        for second in &all {
            let both = [first.bytes(), second.bytes()].concat();
            let mut want = first.want[..first.want.len() - 1].to_vec();
            want.extend(second.want.iter().cloned());
            assert_eq!(replay([both.as_slice()]), want, "{} then {}", first.name, second.name);
        }
    }
}
