//! Golden-file tests of the read state machine, and helpers that build and format rows for tests.

mod randomized;

use std::fmt;

use super::super::tests::{field, node, targets, transcript_line};
use super::*;
use crate::base::golden;
use crate::base::record::{OwnedState, State};
use crate::base::row_meta::Metadata;
use crate::cluster::PeerState;
use crate::cluster::quorum::{QuorumGroup, RequiredAcks};

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Full(node) => write!(f, "full {node}"),
            Action::Digest(node) => write!(f, "digest {node}"),
            Action::Repair(node) => write!(f, "repair {node}"),
            Action::Answer(outcome) => write!(f, "answer {outcome}"),
            Action::Finished => f.write_str("finished"),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Found => f.write_str("found"),
            Outcome::Unavailable { alive, needed } => {
                write!(f, "unavailable alive={alive} needed={needed}")
            }
            Outcome::TimedOut { answered, needed } => {
                write!(f, "timed out answered={answered} needed={needed}")
            }
            Outcome::Stale => f.write_str("stale"),
        }
    }
}

pub(crate) fn entry(hlc: u64, value: Option<&str>) -> OwnedEntry {
    OwnedEntry {
        version: Version { hlc, origin: 0 },
        state: match value {
            None => OwnedState::Deleted,
            Some(value) => OwnedState::Live { value: value.as_bytes().into(), text: true },
        },
    }
}

pub(crate) fn digest(entry: Option<&OwnedEntry>) -> Digest {
    Digest::of(entry.map(OwnedEntry::as_entry).as_ref())
}

/// Parses a row: `5:a` is the value a with version 5, `5!` is a tombstone with version 5, and `-` is no row.
pub(crate) fn parse_row(text: &str) -> Option<OwnedEntry> {
    let version = |digits: &str| digits.parse().expect("a version");
    match (text.split_once(':'), text.strip_suffix('!')) {
        (Some((digits, value)), _) => Some(entry(version(digits), Some(value))),
        (None, Some(digits)) => Some(entry(version(digits), None)),
        (None, None) => None,
    }
}

/// Formats a row in the notation that [`parse_row`] parses.
pub(crate) fn format_row(entry: Option<&OwnedEntry>) -> String {
    let value = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    match entry.map(OwnedEntry::as_entry) {
        None => "-".into(),
        Some(entry) => match entry.value() {
            Some(bytes) => format!("{}:{}", entry.version.hlc, value(bytes)),
            None => format!("{}!", entry.version.hlc),
        },
    }
}

fn event(text: &str) -> Event {
    let words: Vec<&str> = text.split(' ').collect();
    match words[..] {
        ["full", replica, row] => Event::Full(node(replica), parse_row(row)),
        ["digest", replica, row] => Event::Digest(node(replica), digest(parse_row(row).as_ref())),
        ["failed", replica] => Event::Failed(node(replica)),
        ["repaired", replica] => Event::Repaired(node(replica)),
        ["unrepaired", replica] => Event::RepairFailed(node(replica)),
        ["hedge"] => Event::Hedge,
        ["deadline"] => Event::Deadline,
        _ => panic!("no such event: {text}"),
    }
}

#[test]
fn golden() {
    golden::check_cases("read", |lines| {
        let words: Vec<&str> = lines[0].split(' ').collect();
        let list = targets(field(&words, "targets").expect("targets="));
        let number = |name| field(&words, name).map(|digits| digits.parse().expect("a number"));
        let plan = ReadPlan {
            targets: &list,
            after: entry(number("after").unwrap_or(0), None).version,
            own: (words.contains(&"own") || words.contains(&"partial")).then_some(list[0].node),
            partial: words.contains(&"partial"),
            check_all: words.contains(&"check_all"),
        };
        let mut out = Vec::new();
        let mut read = Read::start(&plan, Quorum::stable(list.len(), number("r").expect("r=") as u16), &mut out);
        let mut answer = transcript_line("get", out.drain(..));
        for text in &lines[1..] {
            read.on(event(text), &mut out);
            let newest = format_row(read.newest());
            let words = out.drain(..).map(|action| match action {
                Action::Answer(Outcome::Found) => format!("{action} {newest}"),
                Action::Repair(_) => format!("{action} {newest}"),
                _ => action.to_string(),
            });
            answer += &transcript_line(text, words);
        }
        answer
    });
}

#[test]
fn a_locked_row_does_not_satisfy_a_client_that_has_seen_the_transaction() {
    let [old, new, applied] = [1, 2, 3].map(Version::at_ms);
    let locked = Metadata::locked(old).wrap(new, State::text("old"));
    let applied = Metadata::rewritten(new).wrap(applied, State::text("new"));
    let list = [0, 1].map(|at| Target { node: NodeId(at), state: PeerState::Up });
    for (second, outcome) in [(&applied, Outcome::Found), (&locked, Outcome::Stale)] {
        let plan = ReadPlan { targets: &list, after: new, own: Some(NodeId(0)), partial: false, check_all: false };
        let mut out = Vec::new();
        let mut read = Read::start(&plan, Quorum::stable(2, 1), &mut out);
        read.on(Event::Full(NodeId(0), Some(locked.clone())), &mut out);
        assert_eq!(out, [0, 1].map(|at| Action::Full(NodeId(at))));
        read.on(Event::Full(NodeId(1), Some(second.clone())), &mut out);
        assert_eq!((out[2], read.newest()), (Action::Answer(outcome), Some(second)));
    }
}

/// Replicas 0 and 1 are in both configurations, 2 is only in the old one, and 3 only in the new one.
#[test]
fn a_hedge_replaces_a_silent_replica_in_both_configurations() {
    let list = [0, 1, 2, 3].map(|at| Target { node: NodeId(at), state: PeerState::Up });
    let groups = [0b0111, 0b1011].map(|places| QuorumGroup { places, replication_factor: 3 });
    let plan =
        ReadPlan { targets: &list, after: Version::ZERO, own: Some(NodeId(0)), partial: false, check_all: false };
    let mut out = Vec::new();
    let mut read = Read::start(&plan, Quorum::new(groups, RequiredAcks::majority(3)), &mut out);
    assert_eq!(out, [Action::Full(NodeId(0)), Action::Digest(NodeId(1))]);
    let row = parse_row("5:a");
    read.on(Event::Full(NodeId(0), row.clone()), &mut out);
    read.on(Event::Hedge, &mut out);
    for node in [2, 3] {
        read.on(Event::Digest(NodeId(node), digest(row.as_ref())), &mut out);
    }
    assert_eq!(out.last(), Some(&Action::Answer(Outcome::Found)));
}
