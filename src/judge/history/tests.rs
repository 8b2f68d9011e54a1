//! Short histories of one key, written in a compact notation, and the checker's result for each.

use super::*;

const THREE: Rules = Rules {
    moves: false,
    copies: 3,
    ordered: false,
    deletions_told: true,
};
const ALONE: Rules = Rules {
    moves: false,
    copies: 1,
    ordered: true,
    deletions_told: false,
};

fn version(digits: &str) -> Version {
    Version {
        hlc: digits.parse().expect("a number"),
        origin: 1,
    }
}

/// Parses one operation: its start and end time, its kind (`put`, `del`, `get`, `scan`, `healed` or `last`), and
/// optional words. `#7` is the value, `v5` the version, `>v4` the minimum version of a read, and `q1` a quorum of one
/// instead of two. A write is acknowledged unless it has `no` (not applied) or `open` (unknown outcome). Examples:
/// `0-1 put #7 v5`, `2-3 del v6`, `4-5 get #7 v5 >v4`.
fn record(line: &str) -> Record {
    let words: Vec<&str> = line.split_whitespace().collect();
    let tail = |mark: &str| words.iter().find_map(|word| word.strip_prefix(mark));
    let (invoke, complete) = words[0].split_once('-').expect("two times");
    let time = |digits: &str| Instant(digits.parse().expect("a number"));
    let told = tail("v").map(version);
    let value = tail("#").map(|digits| digits.parse().expect("a number"));
    let outcome = match () {
        () if words.contains(&"no") => Outcome::NotApplied,
        () if words.contains(&"open") => Outcome::Unknown,
        () => Outcome::Acked(told),
    };
    let read = |how| Act::Read {
        how,
        after: tail(">v").map_or(Version::ZERO, version),
        seen: Seen {
            value,
            version: told,
        },
    };
    Record {
        client: 0,
        key: 0,
        quorum: tail("q").map_or(2, |digits| digits.parse().expect("a number")),
        invoke: time(invoke),
        complete: time(complete),
        act: match words[1] {
            "put" | "del" => Act::Write { value, outcome },
            "get" => read(How::Get),
            "scan" => read(How::Scan),
            "healed" => read(How::Healed),
            "last" => read(How::Last),
            other => panic!("{other}?"),
        },
    }
}

/// Checks a comma-separated history, and returns "fine" or the violation.
fn judge(rules: &Rules, story: &str) -> String {
    let records: Vec<Record> = story.split(',').map(record).collect();
    match check(&records, rules) {
        Ok(()) => "fine".to_owned(),
        Err(unexplained) => unexplained.text,
    }
}

#[track_caller]
fn fine(rules: &Rules, story: &str) {
    assert_eq!(judge(rules, story), "fine", "{story}");
}

#[track_caller]
fn broken(rules: &Rules, story: &str, what: &str) {
    let verdict = judge(rules, story);
    assert!(verdict.contains(what), "{story}: {verdict}");
}

#[test]
fn a_read_shows_what_was_written_as_it_was_written() {
    fine(&THREE, "0-1 put #1 v5, 2-3 get #1 v5");
    broken(&THREE, "0-1 put #1 v5, 2-3 get #2 v5", "nobody has written");
    broken(&THREE, "0-1 put #1 v5, 2-3 get #1 v6", "was written as");
    broken(
        &THREE,
        "0-1 put #1 open, 2-3 get #1 v5, 2-3 get #1 v6",
        "was written as",
    );
    broken(
        &THREE,
        "4-5 put #1 v5, 2-3 get #1 v5",
        "before it was written",
    );
    fine(&THREE, "2-5 put #1 v5, 2-3 get #1 v5");
    broken(
        &THREE,
        "0-1 put #1 v5, 0-1 put #2 v5",
        "one version for two",
    );
    broken(&THREE, "0-1 put #1 v5, 2-3 get v5", "version of a value");
}

#[test]
fn a_refused_write_is_never_seen_and_an_open_one_may_be() {
    broken(&THREE, "0-1 put #1 no, 2-3 get #1 v5", "was refused");
    fine(&THREE, "0-1 put #1 open, 2-3 get #1 v5");
    fine(&THREE, "0-1 put #1 open, 2-3 get");
    // A write with an unknown outcome may even be applied later.
    fine(&THREE, "0-1 put #1 open, 2-3 get, 4-5 get #1 v5");
}

#[test]
fn overlapping_quorums_see_what_was_acknowledged_or_something_newer() {
    let old = "0-1 put #1 v5, 2-3 put #2 v6, 4-5 get #1 v5";
    broken(&THREE, old, "was over when");
    fine(&THREE, "0-1 put #1 v5, 2-3 put #2 v6, 4-5 get q1 #1 v5");
    fine(&THREE, "0-1 put #1 v5, 2-3 put q1 #2 v6, 4-5 get #1 v5");
    broken(
        &THREE,
        "0-1 put #1 v5, 2-3 put q1 #2 v6, 4-5 get q3 #1 v5",
        "was over when",
    );
    // While the write is in flight, either value is valid.
    fine(&THREE, "0-1 put #1 v5, 2-6 put #2 v6, 4-5 get #1 v5");
    // With clock skew, the later write has the older version and stays hidden.
    fine(&THREE, "0-1 put #1 v5, 2-3 put #2 v4, 4-5 get #1 v5");
    broken(&THREE, "0-1 put #1 v5, 2-3 get", "was over when");
    broken(&THREE, "0-1 put #1 v5, 2-3 scan", "was over when");
}

#[test]
fn a_majority_that_has_seen_something_is_not_followed_by_one_that_has_not() {
    let back = "0-1 put #1 v5, 0-9 put #2 open, 2-3 get #2 v6, 4-5 get #1 v5";
    broken(&THREE, back, "was over when");
    for unproven in ["scan #2", "get q1 #2 v6", "get q3 #2 v6"] {
        let story =
            format!("0-1 put #1 v5, 0-9 put #2 open, 2-3 {unproven}, 4-5 get #1 v5, 6-7 get #2 v6");
        fine(&THREE, &story);
        let all = story.replace("4-5 get", "4-5 get q3");
        broken(&THREE, &all, "was over when");
    }
    fine(
        &THREE,
        "0-1 put #1 v5, 0-9 put #2 open, 2-4 get #2 v6, 3-5 get #1 v5",
    );
}

#[test]
fn writes_without_a_version_are_ordered_by_what_is_seen() {
    // Either order of #1 and the batch is possible, but not both.
    fine(&THREE, "0-1 put #1 v5, 2-3 put #2 ok, 4-5 scan #1");
    fine(&THREE, "0-1 put #1 v5, 2-3 put #2 ok, 4-5 scan #2");
    broken(
        &THREE,
        "0-1 put #1 v5, 2-3 put #2 ok, 4-5 scan #1, 6-7 scan #2",
        "no order explains",
    );
}

#[test]
fn deletions_are_versions() {
    broken(
        &THREE,
        "0-1 put #1 v5, 2-3 del v6, 4-5 get #1 v5",
        "was over when",
    );
    fine(&THREE, "0-1 put #1 v5, 2-3 del v6, 4-5 get v6");
    broken(
        &THREE,
        "0-1 put #1 v5, 2-3 del v6, 4-5 get",
        "[absence]: [client 0 0..0 us",
    );
    fine(&THREE, "0-1 put #1 v5, 2-3 del v6, 4-5 scan");
    fine(&THREE, "0-1 put #1 v5, 2-3 del v4, 4-5 get #1 v5");
    // The scan's absence must be newer than the put, and no delete is.
    broken(&THREE, "0-1 put #1 v5, 2-3 del v4, 4-5 scan", "was over");
    broken(
        &THREE,
        "0-1 put #1 v5, 2-3 del no, 4-5 get v6",
        "no delete can have left",
    );
    fine(&THREE, "0-1 put #1 v5, 2-3 del open, 4-5 get v6");
    broken(
        &THREE,
        "0-1 put #1 v5, 2-3 del open, 4-5 get v6, 6-7 get v7",
        "no delete can have left",
    );
    broken(
        &THREE,
        "0-1 put #1 v5, 6-9 del open, 4-5 get v6",
        "no delete can have left",
    );
    broken(
        &THREE,
        "0-1 put #1 v5, 2-3 del open, 4-5 get v6, 6-7 get #1 v5",
        "was over when",
    );
    broken(&THREE, "4-5 del v6, 2-3 get v6", "before it was written");
}

#[test]
fn what_the_client_demanded_is_met() {
    let story = "0-1 put #1 v5, 0-1 put q1 #2 v6, 2-3 get q1 >v6 #1 v5";
    broken(&THREE, story, "demanded it");
    fine(&THREE, &story.replace("#1 v5 ", "").replace(">v6", ">v5"));
    fine(&THREE, "0-1 put q1 #2 v6, 2-3 get q1 >v6 #2 v6");
}

#[test]
fn healed_replicas_hold_what_was_acknowledged_and_in_the_end_agree() {
    let two = "0-1 put #1 v5, 2-3 put q1 #2 v6, 2-3 put #3 open";
    fine(&THREE, &format!("{two}, 8-9 healed q1 #2 v6"));
    broken(
        &THREE,
        &format!("{two}, 8-9 healed q1 #1 v5"),
        "was over when",
    );
    // A value that was only read, and never acknowledged, need not be on every replica after hinted handoff. It must be
    // in the final reads.
    let seen = format!("{two}, 4-5 get #3 v7");
    fine(&THREE, &format!("{seen}, 8-9 healed q1 #2 v6"));
    broken(&THREE, &format!("{seen}, 8-9 last q1 #2 v6"), "was over");
    fine(
        &THREE,
        &format!("{seen}, 8-9 last q1 #3 v7, 8-9 last q1 #3 v7"),
    );
    broken(
        &THREE,
        &format!("{two}, 8-9 last q1 #2 v6, 8-9 last q1 #3 v7"),
        "replicas differ for good",
    );
}

#[test]
fn one_copy_is_written_in_order() {
    fine(&ALONE, "0-1 put q1 #1 ok, 2-3 put q1 #2 ok, 4-5 get q1 #2");
    let back = "0-1 put q1 #1 ok, 2-3 put q1 #2 ok, 4-5 get q1 #1";
    broken(&ALONE, back, "no order explains");
    broken(
        &ALONE,
        "0-1 put q1 #1 v5, 2-3 put q1 #2 v4",
        "no order explains",
    );
    // An absence without a version counts as the newest deletion possible.
    fine(&ALONE, "0-1 put q1 #1 v5, 2-3 del q1 v6, 4-5 get q1");
    broken(
        &ALONE,
        "0-1 put q1 #1 v5, 2-3 del q1 v6, 4-5 get q1, 6-7 get q1 #1 v5",
        "was over when",
    );
    broken(
        &ALONE,
        "0-1 del q1 v4, 0-1 put q1 #1 v5, 4-5 get q1",
        "was over when",
    );
    fine(
        &ALONE,
        "0-1 put q1 #1 v5, 2-3 del q1 open, 4-5 get q1, 6-7 get q1 #1 v5",
    );
}

#[test]
fn keys_are_apart_and_named() {
    let mut records: Vec<Record> = ["0-1 put #1 v5", "2-3 get #1 v5"].map(record).into();
    records[1].key = 4;
    let verdict = check(&records, &THREE).expect_err("the other key");
    assert_eq!(verdict.key, 4, "{}", verdict.text);
}
