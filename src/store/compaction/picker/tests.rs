//! Tests of the picker. Most cases are in `tests/golden/pick`.

use super::*;
use crate::base::golden;

fn version(hlc: u64) -> Version {
    Version { hlc, origin: 0 }
}

/// Parses tables written as `id:smallest-largest:bytes[!tombstones][@min-max]`. Each table has 100 entries,
/// including the given number of tombstones, and its versions lie in the given range.
fn parse(line: &str) -> Vec<TableMeta> {
    line.split_whitespace()
        .map(|word| {
            let (word, versions) = word.split_once('@').unwrap_or((word, "900-999"));
            let (min, max) = versions.split_once('-').expect("min-max");
            let (word, tombstones) = word.split_once('!').unwrap_or((word, "0"));
            let mut parts = word.split([':', '-']);
            let mut next = || parts.next().expect("id:smallest-largest:bytes");
            TableMeta {
                thins_ms: None,
                id: next().parse().expect("id"),
                smallest: next().into(),
                largest: next().into(),
                bytes: next().parse().expect("bytes"),
                entries: 100,
                tombstones: tombstones.parse().expect("tombstones"),
                min_version: version(min.parse().expect("min")),
                max_version: version(max.parse().expect("max")),
            }
        })
        .collect()
}

fn policy() -> PickerPolicy {
    PickerPolicy {
        l0_files_max: 4,
        expired_ms: 0,
        upper_bytes_max: u64::MAX,
        base_bytes: 100,
        step_tables: 6,
        runs_max: 8,
        manual_merge: None,
        purge_before: version(500),
        delayed_tables: Vec::new(),
        cold_before: version(100),
    }
}

/// Describes the next compaction of a tree that is given with one level in each line. Level 0 may be left out.
fn answer(lines: &[&str]) -> String {
    let mut levels = vec![Vec::new()];
    for line in lines {
        match line.split_once(' ').expect("a level and its tables") {
            ("L0", tables) => levels[0] = parse(tables),
            (_, tables) => levels.push(parse(tables)),
        }
    }
    let view: Vec<Vec<&TableMeta>> = levels.iter().map(|level| level.iter().collect()).collect();
    let merge = tiers::pick(&view, &policy()).map(|due| due.plan);
    let Some(job) = merge.or_else(|| garbage::pick(&view, &policy())) else {
        return "nothing\n".to_owned();
    };
    let mut text = match job.to {
        Some(level) => format!("{:?} + L{level} {:?}", job.upper, job.lower),
        None => format!("{:?} as a new run", job.upper),
    };
    if let Some(key) = job.last_key {
        text += &format!(" up to {}", key.escape_ascii());
    }
    text + if job.is_trivial_move { " move\n" } else { "\n" }
}

#[test]
fn with_little_space_older_tables_are_compacted_before_tombstones() {
    let tables = parse("3:a-z:5!100 2:a-k:50 1:l-z:50");
    let policy = PickerPolicy { upper_bytes_max: 0, ..policy() };
    let picked = garbage::pick(&[tables.iter().collect()], &policy);
    assert_eq!(picked.map(|job| job.upper), Some(vec![1]));
}

#[test]
fn with_little_space_a_step_moves_one_table_into_the_next_run() {
    let runs = ["5:a-z:50", "3:a-k:50 4:l-z:50", "1:a-m:50 2:n-z:50"].map(parse);
    let mut levels = vec![Vec::new()];
    levels.extend(runs.iter().map(|run| run.iter().collect()));
    let plan = tiers::pick(&levels, &PickerPolicy { upper_bytes_max: 60, ..policy() }).unwrap().plan;
    assert_eq!((plan.upper, plan.lower, plan.last_key), (vec![3], vec![1], None));
}

#[test]
fn the_backlog_grows_with_the_writes_that_a_merge_has_not_kept_up_with() {
    let backlog = |newer: &str| {
        let runs = [newer, "3:n-z:300", "5:a-m:600 2:n-z:600"].map(parse);
        let mut levels = vec![Vec::new()];
        levels.extend(runs.iter().map(|run| run.iter().collect()));
        tiers::backlog(&levels, 200)
    };
    assert_eq!(["9:a-z:100", "9:a-z:200", "9:a-z:500"].map(backlog), [0.0, 0.5, 2.0]);
    assert_eq!(backlog("4:a-z:500"), 0.0, "this run is from before the merge");
}

#[test]
fn runs_that_count_as_backlog_are_merged_whatever_their_sizes() {
    let runs: Vec<_> = (0..17).map(|at| parse(&format!("{}:a-z:{}", 20 - at, 5u64.pow(at)))).collect();
    let mut levels = vec![Vec::new()];
    levels.extend(runs.iter().map(|run| run.iter().collect()));
    let policy = PickerPolicy { runs_max: 30, ..policy() };
    assert!(tiers::backlog(&levels, 1) > 0.0 && tiers::pick(&levels, &policy).is_some());
    assert!(tiers::backlog(&levels[..17], 1) == 0.0 && tiers::pick(&levels[..17], &policy).is_none());
}

#[test]
fn golden_scenarios() {
    golden::check_cases("pick", answer);
}
