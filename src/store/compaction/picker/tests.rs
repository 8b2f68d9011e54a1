//! Tests of the picker. Most cases are in `tests/golden/pick`.

mod histories;
mod model;

use super::plan::BadPlan;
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
        futile_rewrites: BTreeSet::new(),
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
    let Some(plan) = merge.or_else(|| garbage::pick(&view, &policy()).map(|(_, plan)| plan)) else {
        return "nothing\n".to_owned();
    };
    assert_eq!(plan.check(&view, &policy()), Ok(()), "{plan:?}");
    match plan {
        Compaction::NewRun { tables } => format!("{tables:?} as a new run\n"),
        Compaction::Merge { upper, lower, into } => format!("{upper:?} + L{into} {lower:?}\n"),
        Compaction::PartialMerge { upper, lower, into, last_key } => {
            format!("{upper:?} + L{into} {lower:?} up to {}\n", last_key.escape_ascii())
        }
        Compaction::Move { tables, into } => format!("{tables:?} + L{into} [] move\n"),
        Compaction::Rewrite { table, level } => format!("[{table}] + L{level} []\n"),
    }
}

#[test]
fn with_little_space_older_tables_are_compacted_before_tombstones() {
    let tables = parse("3:a-z:5!100 2:a-k:50 1:l-z:50");
    let policy = PickerPolicy { upper_bytes_max: 0, ..policy() };
    let picked = garbage::pick(&[tables.iter().collect()], &policy);
    assert_eq!(picked, Some((Goal::Tombstones, Compaction::NewRun { tables: vec![1] })));
}

#[test]
fn with_little_space_a_step_moves_one_table_into_the_next_run() {
    let runs = ["5:a-z:50", "3:a-k:50 4:l-z:50", "1:a-m:50 2:n-z:50"].map(parse);
    let mut levels = vec![Vec::new()];
    levels.extend(runs.iter().map(|run| run.iter().collect()));
    let plan = tiers::pick(&levels, &PickerPolicy { upper_bytes_max: 60, ..policy() }).unwrap().plan;
    assert_eq!(plan, Compaction::Merge { upper: vec![3], lower: vec![1], into: 3 });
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
fn level_0_waits_for_a_merge_if_it_can_neither_become_a_run_nor_join_the_newest() {
    let newest: Vec<_> = ('a'..='z').zip(30..).map(|(key, id)| format!("{id}:{key}-{key}:10")).collect();
    let tables = ["60:a-z:10", &newest.join(" "), "2:a-z:100000", "1:a-z:1000000"].map(parse);
    let levels: Vec<Vec<_>> = tables.iter().map(|level| level.iter().collect()).collect();
    let plan = oldest_of_level_0(&levels, &PickerPolicy { runs_max: 3, ..policy() });
    assert_eq!(plan, Some(Compaction::Merge { upper: vec![2], lower: vec![1], into: 3 }));
}

#[test]
fn the_check_refuses_plans_that_misplace_rows_or_read_too_much() {
    let tables =
        ["9:a-z:10 8:a-z:10", "7:a-z:10", "5:a-f:10 6:g-z:10", "1:a-c:10 2:d-k:10 3:l-p:10 4:q-z:10"].map(parse);
    let levels: Vec<Vec<_>> = tables.iter().map(|level| level.iter().collect()).collect();
    let check = |plan: Compaction| plan.check(&levels, &PickerPolicy { step_tables: 2, ..policy() });
    let merge =
        |upper: &[u64], lower: &[u64], into| Compaction::Merge { upper: upper.into(), lower: lower.into(), into };
    assert_eq!(check(merge(&[5], &[1, 2], 3)), Ok(()));
    assert_eq!(check(merge(&[5], &[1], 3)), Err(BadPlan::NotAdjacent));
    assert_eq!(check(merge(&[7, 5], &[1, 2, 3, 4], 3)), Err(BadPlan::NotAdjacent));
    assert_eq!(check(Compaction::NewRun { tables: vec![9] }), Err(BadPlan::NotAdjacent));
    assert_eq!(check(Compaction::Move { tables: vec![5], into: 3 }), Err(BadPlan::NotAdjacent));
    assert_eq!(check(merge(&[1], &[5], 2)), Err(BadPlan::MisplacedTable));
    assert_eq!(check(Compaction::Rewrite { table: 8, level: 0 }), Err(BadPlan::MisplacedTable));
    assert_eq!(check(merge(&[7, 5, 6], &[1, 2, 3, 4], 3)), Err(BadPlan::TooLarge { bytes: 70, bytes_max: 60 }));
}

#[test]
fn golden_scenarios() {
    golden::check_cases("pick", answer);
}
