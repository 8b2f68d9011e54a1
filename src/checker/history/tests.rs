//! Short histories of one key, written in a compact notation, and the checker's result for each.

use super::*;

const THREE_REPLICAS: Rules = Rules { moves: false, replication_factor: 3, ordered: false, deletions_told: true };
const ONE_REPLICA: Rules = Rules { moves: false, replication_factor: 1, ordered: true, deletions_told: false };

fn version(digits: &str) -> Version {
    Version { hlc: digits.parse().expect("a number"), origin: 1 }
}

/// Parses one operation: its start and end time, its kind (`put`, `del`, `get`, `scan`, `healed` or `last`), and
/// optional words. `#7` is the value, `v5` the version, `>v4` the minimum version of a read, and `q1` a quorum of one
/// instead of two. A write is acknowledged unless it has `no` (not applied) or `open` (unknown outcome). Examples:
/// `0-1 put #7 v5`, `2-3 del v6`, `4-5 get #7 v5 >v4`.
fn record(line: &str) -> Record {
    let words: Vec<&str> = line.split_whitespace().collect();
    let tail = |prefix: &str| words.iter().find_map(|word| word.strip_prefix(prefix));
    let (invoke, complete) = words[0].split_once('-').expect("two times");
    let time = |digits: &str| Instant(digits.parse().expect("a number"));
    let reported = tail("v").map(version);
    let value = tail("#").map(|digits| digits.parse().expect("a number"));
    let outcome = match () {
        () if words.contains(&"no") => Outcome::NotApplied,
        () if words.contains(&"open") => Outcome::Unknown,
        () => Outcome::Acked(reported),
    };
    let read = |how| RecordedOp::Read {
        how,
        after: tail(">v").map_or(Version::ZERO, version),
        seen: ReadResult { value, version: reported },
    };
    Record {
        client: 0,
        key: 0,
        quorum: tail("q").map_or(2, |digits| digits.parse().expect("a number")),
        invoke: time(invoke),
        complete: time(complete),
        act: match words[1] {
            "put" | "del" => RecordedOp::Write { value, outcome },
            "get" => read(ReadKind::Get),
            "scan" => read(ReadKind::Scan),
            "healed" => read(ReadKind::Healed),
            "last" => read(ReadKind::Last),
            other => panic!("{other}?"),
        },
    }
}

/// Checks a comma-separated history, and returns "fine" or the violation.
fn check_history(rules: &Rules, history: &str) -> String {
    let records: Vec<Record> = history.split(',').map(record).collect();
    match check(&records, rules) {
        Ok(()) => "fine".to_owned(),
        Err(unexplained) => unexplained.text,
    }
}

#[track_caller]
fn assert_valid(rules: &Rules, history: &str) {
    assert_eq!(check_history(rules, history), "fine", "{history}");
}

#[track_caller]
fn assert_violation(rules: &Rules, history: &str, what: &str) {
    let result = check_history(rules, history);
    assert!(result.contains(what), "{history}: {result}");
}

#[test]
fn a_read_returns_a_written_value_with_its_version() {
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 get #1 v5");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 get #2 v5", "nobody has written");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 get #1 v6", "was written as");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 open, 2-3 get #1 v5, 2-3 get #1 v6", "was written as");
    assert_violation(&THREE_REPLICAS, "4-5 put #1 v5, 2-3 get #1 v5", "before it was written");
    assert_valid(&THREE_REPLICAS, "2-5 put #1 v5, 2-3 get #1 v5");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 0-1 put #2 v5", "one version for two");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 get v5", "version of a value");
}

#[test]
fn a_refused_write_is_never_read_but_an_unknown_one_may_be() {
    assert_violation(&THREE_REPLICAS, "0-1 put #1 no, 2-3 get #1 v5", "was refused");
    assert_valid(&THREE_REPLICAS, "0-1 put #1 open, 2-3 get #1 v5");
    assert_valid(&THREE_REPLICAS, "0-1 put #1 open, 2-3 get");
    // A write with an unknown outcome may even be applied later.
    assert_valid(&THREE_REPLICAS, "0-1 put #1 open, 2-3 get, 4-5 get #1 v5");
}

#[test]
fn overlapping_quorums_see_what_was_acknowledged_or_something_newer() {
    let old = "0-1 put #1 v5, 2-3 put #2 v6, 4-5 get #1 v5";
    assert_violation(&THREE_REPLICAS, old, "was over when");
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 put #2 v6, 4-5 get q1 #1 v5");
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 put q1 #2 v6, 4-5 get #1 v5");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 put q1 #2 v6, 4-5 get q3 #1 v5", "was over when");
    // While the write is in flight, either value is valid.
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 2-6 put #2 v6, 4-5 get #1 v5");
    // With clock skew, the later write has the older version and stays hidden.
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 put #2 v4, 4-5 get #1 v5");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 get", "was over when");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 scan", "was over when");
}

#[test]
fn majority_reads_are_monotonic() {
    let back = "0-1 put #1 v5, 0-9 put #2 open, 2-3 get #2 v6, 4-5 get #1 v5";
    assert_violation(&THREE_REPLICAS, back, "was over when");
    assert_violation(&THREE_REPLICAS, &back.replace("get #2 v6", "scan #2, 6-7 get #2 v6"), "was over when");
    for unproven in ["scan q1 #2", "get q1 #2 v6", "get q3 #2 v6"] {
        let history = format!("0-1 put #1 v5, 0-9 put #2 open, 2-3 {unproven}, 4-5 get #1 v5, 6-7 get #2 v6");
        assert_valid(&THREE_REPLICAS, &history);
        let all = history.replace("4-5 get", "4-5 get q3");
        assert_violation(&THREE_REPLICAS, &all, "was over when");
    }
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 0-9 put #2 open, 2-4 get #2 v6, 3-5 get #1 v5");
}

#[test]
fn writes_without_a_version_are_ordered_by_what_is_seen() {
    // Either order of #1 and the batch is possible, but not both.
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 put #2 ok, 4-5 scan #1");
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 put #2 ok, 4-5 scan #2");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 put #2 ok, 4-5 scan #1, 6-7 scan #2", "no order explains");
}

#[test]
fn deletions_are_ordered_by_version_like_values() {
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 del v6, 4-5 get #1 v5", "was over when");
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 del v6, 4-5 get v6");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 del v6, 4-5 get", "[absence]: [client 0 0..0 us");
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 del v6, 4-5 scan");
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 del v4, 4-5 get #1 v5");
    // The scan's absence must be newer than the put, and no delete is.
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 del v4, 4-5 scan", "was over");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 del no, 4-5 get v6", "no delete can have left");
    assert_valid(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 del open, 4-5 get v6");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 del open, 4-5 get v6, 6-7 get v7", "no delete can have left");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 6-9 del open, 4-5 get v6", "no delete can have left");
    assert_violation(&THREE_REPLICAS, "0-1 put #1 v5, 2-3 del open, 4-5 get v6, 6-7 get #1 v5", "was over when");
    assert_violation(&THREE_REPLICAS, "4-5 del v6, 2-3 get v6", "before it was written");
}

#[test]
fn a_read_respects_its_minimum_version() {
    let history = "0-1 put #1 v5, 0-1 put q1 #2 v6, 2-3 get q1 >v6 #1 v5";
    assert_violation(&THREE_REPLICAS, history, "demanded it");
    assert_valid(&THREE_REPLICAS, &history.replace("#1 v5 ", "").replace(">v6", ">v5"));
    assert_valid(&THREE_REPLICAS, "0-1 put q1 #2 v6, 2-3 get q1 >v6 #2 v6");
}

#[test]
fn healed_replicas_hold_acknowledged_writes_and_finally_agree() {
    let two = "0-1 put #1 v5, 2-3 put q1 #2 v6, 2-3 put #3 open";
    assert_valid(&THREE_REPLICAS, &format!("{two}, 8-9 healed q1 #2 v6"));
    assert_violation(&THREE_REPLICAS, &format!("{two}, 8-9 healed q1 #1 v5"), "was over when");
    // A value that was only read, and never acknowledged, need not be on every replica after hinted handoff. It must be
    // in the final reads.
    let seen = format!("{two}, 4-5 get #3 v7");
    assert_valid(&THREE_REPLICAS, &format!("{seen}, 8-9 healed q1 #2 v6"));
    assert_violation(&THREE_REPLICAS, &format!("{seen}, 8-9 last q1 #2 v6"), "was over");
    assert_valid(&THREE_REPLICAS, &format!("{seen}, 8-9 last q1 #3 v7, 8-9 last q1 #3 v7"));
    assert_violation(
        &THREE_REPLICAS,
        &format!("{two}, 8-9 last q1 #2 v6, 8-9 last q1 #3 v7"),
        "replicas differ for good",
    );
}

#[test]
fn a_single_replica_applies_writes_in_real_time_order() {
    assert_valid(&ONE_REPLICA, "0-1 put q1 #1 ok, 2-3 put q1 #2 ok, 4-5 get q1 #2");
    let back = "0-1 put q1 #1 ok, 2-3 put q1 #2 ok, 4-5 get q1 #1";
    assert_violation(&ONE_REPLICA, back, "no order explains");
    assert_violation(&ONE_REPLICA, "0-1 put q1 #1 v5, 2-3 put q1 #2 v4", "no order explains");
    // An absence without a version counts as the newest deletion possible.
    assert_valid(&ONE_REPLICA, "0-1 put q1 #1 v5, 2-3 del q1 v6, 4-5 get q1");
    assert_violation(&ONE_REPLICA, "0-1 put q1 #1 v5, 2-3 del q1 v6, 4-5 get q1, 6-7 get q1 #1 v5", "was over when");
    assert_violation(&ONE_REPLICA, "0-1 del q1 v4, 0-1 put q1 #1 v5, 4-5 get q1", "was over when");
    assert_valid(&ONE_REPLICA, "0-1 put q1 #1 v5, 2-3 del q1 open, 4-5 get q1, 6-7 get q1 #1 v5");
}

#[test]
fn keys_are_checked_separately_and_a_violation_names_its_key() {
    let mut records: Vec<Record> = ["0-1 put #1 v5", "2-3 get #1 v5"].map(record).into();
    records[1].key = 4;
    let result = check(&records, &THREE_REPLICAS).expect_err("the other key");
    assert_eq!(result.key, 4, "{}", result.text);
}
