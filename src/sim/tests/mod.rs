//! Seeded simulations: the real store on a disk that crashes, tears writes, fills up and fails, and whole clusters with
//! faults in their network, clocks, disks and processes.
//!
//! ```text
//! Plan(seed)     which sizes, which mix of work, which faults: each seed turns some of them off
//!    │
//! scenario ─▶ world: boot ─▶ session: open, write, read, scan ─▶ crash | kill | close ─▶ boot ─▶ ...
//!    │                          │ every acknowledgement and every read result
//!    └──────────────────────▶ model: what was submitted, what was acknowledged, what may be read
//! ```
//!
//! The clusters are those of `kvstore sim`.
//!
//! A failure prints the command that repeats it: with `SEED` set, only that seed is run. `SIM_SEEDS=n` runs n seeds
//! instead of the usual number (overnight, say), and `SIM_SEEDS=a..b` runs that range.

mod cached_rows;
mod large_values;
mod model;
mod overload;
mod plan;
mod scenario;
mod session;
mod silence;

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::base::bugs::{self, Bug};
use crate::node::tests::sim_seeds as seeds;
use crate::rt::sim::disk::{Fault, Op};
use crate::sim::plan::{Faults, NODES_MAX};
use crate::sim::scenarios::full_cluster;
use crate::sim::{self, Violation};

use self::plan::Plan;
use self::scenario::Report;
use crate::base::test_size::sized;

/// The bugs that can be observed on a single node.
const STORE_BUGS: [Bug; 7] = [
    Bug::AckBeforeSync,
    Bug::GroupUnchecked,
    Bug::BlockUnchecked,
    Bug::ReplaySkips,
    Bug::FirstHitWins,
    Bug::ReserveSpent,
    Bug::TombstonePrefixesOmitted,
];

/// The bugs that can be observed only in a cluster.
const CLUSTER_BUGS: [Bug; 9] = [
    Bug::ReplicaAssignsVersion,
    Bug::HintGetsNewVersion,
    Bug::LastArrivalWins,
    Bug::HintAcknowledges,
    Bug::TombstoneUnrepaired,
    Bug::TombstonesOmitted,
    Bug::ScanShowsMinorityRow,
    Bug::HintForgotten,
    Bug::OldCopyOverlooked,
];

/// The bugs that can be observed when clients use conditional writes.
const CAS_BUGS: [Bug; 8] = [
    Bug::VersionWithoutQuery,
    Bug::PromiseIgnored,
    Bug::ReadIgnoresPromise,
    Bug::RewriteChangesVersion,
    Bug::BaseIgnored,
    Bug::ReevaluatedAfterPreemption,
    Bug::ConditionFailsOnMinorityRow,
    Bug::LogNotDrained,
];

/// The bugs that only watchers can observe.
const WATCH_BUGS: [Bug; 2] = [Bug::ResumedLate, Bug::ShardUnwatched];

/// A report that others can be added to.
trait Summable: Default + Debug {
    fn add_report(&mut self, other: &Self);
}

impl Summable for Report {
    fn add_report(&mut self, other: &Self) {
        self.add(other);
    }
}

impl Summable for sim::report::Report {
    fn add_report(&mut self, other: &Self) {
        self.add(other);
    }
}

/// Runs one scenario per seed and adds up the reports.
fn run_seeds<R: Summable>(name: &str, default_count: u64, run_scenario: impl Fn(u64) -> Result<R, Violation>) -> R {
    let mut sum = R::default();
    for seed in seeds(default_count) {
        let outcome = catch_unwind(AssertUnwindSafe(|| run_scenario(seed)));
        let report = match outcome {
            Ok(Ok(report)) => report,
            Ok(Err(violation)) => {
                panic!("SEED={seed} cargo long --lib -- --include-ignored {name}\n  {}", violation.0)
            }
            Err(panic) => {
                eprintln!("SEED={seed} cargo long --lib -- --include-ignored {name}");
                std::panic::resume_unwind(panic);
            }
        };
        sum.add_report(&report);
    }
    eprintln!("{name}: {sum:?}");
    sum
}

/// True if the seeds of the long run are run. Only then must every kind of event have occurred.
fn runs_default_seeds() -> bool {
    sized(false, true) && std::env::var_os("SEED").is_none() && std::env::var_os("SIM_SEEDS").is_none()
}

#[test]
#[ignore = "long run"]
fn model() {
    let sum = run_seeds("model", sized(200, 2_000), run_model);
    if runs_default_seeds() {
        assert!(sum.flushes > 10_000 && sum.compactions > 5_000, "{sum:?}");
        assert!(sum.crashes > 500 && sum.acked > 100_000, "{sum:?}");
    }
}

fn run_model(seed: u64) -> Result<Report, Violation> {
    scenario::model(&Plan::draw(seed))
}

#[test]
#[ignore = "long run"]
fn same_seed_same_history() {
    for seed in 0..sized(3, 50) {
        let first = run_model(seed).expect("the model test tells more");
        let again = run_model(seed).expect("the model test tells more");
        assert_eq!(first, again, "seed {seed}");
    }
    for seed in sized(3..4, 0..20) {
        let first = sim::run_seed(seed).expect("the cluster test tells more");
        let again = sim::run_seed(seed).expect("the cluster test tells more");
        assert_eq!(first, again, "seed {seed}");
    }
}

#[test]
fn power_loss_at_every_disk_operation() {
    let sum = run_seeds("power_loss_at_every_disk_operation", 2, |seed| {
        let plan = Plan::compact(seed);
        at_each_disk_op(
            &plan,
            70,
            |_| true,
            |op| {
                let report = scenario::crash_at(&plan, 70, op)?;
                assert!(report.crashes > 0, "seed {seed}: no crash at operation {op}");
                Ok(report)
            },
        )
    });
    assert!(sum.flushes > sized(10, 1_000) && sum.compactions > sized(5, 500), "{sum:?}");
}

#[test]
fn an_error_at_every_disk_operation() {
    let faults = [(Fault::Io, false), (Fault::Io, true), (Fault::Full, false), (Fault::Full, true)];
    let sum = run_seeds("an_error_at_every_disk_operation", 4, |seed| {
        let (fault, lasting) = faults[(seed % 4) as usize];
        let plan = Plan::compact(seed);
        at_each_disk_op(&plan, 40, |_| true, |op| scenario::fail_at(&plan, 40, op, fault, lasting))
    });
    assert!(sum.failures > sized(1, 100), "{sum:?}");
}

#[test]
fn a_wrong_bit_in_every_table_read() {
    let sum = run_seeds("a_wrong_bit_in_every_table_read", 8, wrong_bits);
    assert!(sum.runs > sized(0, 100), "{sum:?}");
}

fn wrong_bits(seed: u64) -> Result<Report, Violation> {
    let mut plan = Plan::compact(seed);
    plan.cache_bytes = 0;
    plan.read_percent = 40;
    let reads = |op| op == Op::Read;
    at_each_disk_op(&plan, 60, reads, |op| scenario::fail_at(&plan, 60, op, Fault::FlipRead, false))
}

#[test]
fn an_error_at_every_operation_of_a_recovery() {
    let sum = run_seeds("an_error_at_every_operation_of_a_recovery", 3, |seed| {
        let plan = Plan::compact(seed);
        let mut sum = Report::default();
        for op in (0..150).step_by(sized(7, 1)) {
            let report = scenario::fail_recovery_at(&plan, 30, op);
            sum.add(&report.map_err(|violation| violation_at_op(op, &violation))?);
        }
        Ok(sum)
    });
    assert!(sum.failures > sized(0, 20), "{sum:?}");
}

#[test]
#[ignore = "long run"]
fn a_full_disk() {
    let sum = run_seeds("a_full_disk", 150, |seed| {
        let capacity_bytes = (1 << 20) + 4096 * (seed * 7 % 200);
        scenario::small_disk(&Plan::draw(seed), 80, capacity_bytes)
    });
    if runs_default_seeds() {
        assert!(sum.acked > 2_000, "{sum:?}");
    }
    run_seeds("a_full_disk", sized(0, 8), run_fill_and_empty);
}

fn run_fill_and_empty(seed: u64) -> Result<Report, Violation> {
    let mut plan = Plan::draw(seed);
    // Tables so large that the list of them is small beside them, as it is on a real disk.
    plan.options.memtable_bytes = 64 << 10;
    plan.tunables.table_bytes_max = u64::MAX;
    // It would read all the time while the others wait.
    plan.reader = false;
    scenario::fill_and_empty_disk(&plan, (5 << 20) + 4096 * (seed * 7 % 200))
}

#[test]
#[ignore = "long run"]
fn bit_rot_never_causes_a_wrong_read() {
    let sum = run_seeds("bit_rot_never_causes_a_wrong_read", 400, |seed| scenario::bit_rot(&Plan::draw(seed), 60));
    if runs_default_seeds() {
        assert!(sum.failures > 40 && sum.failures < 360, "{sum:?}");
    }
}

/// Runs a scenario once for each disk operation of the plan that `selects` selects. Outside the long run, it takes a
/// sample of them.
fn at_each_disk_op(
    plan: &Plan,
    steps: usize,
    selects: impl Fn(Op) -> bool,
    run_scenario: impl Fn(u64) -> Result<Report, Violation>,
) -> Result<Report, Violation> {
    let mut sum = Report::default();
    let operations = scenario::operations(plan, steps)?;
    let selected = (0..).zip(operations).filter(|(_, kind)| selects(*kind));
    for (op, _) in selected.step_by(sized(23, 1)) {
        sum.add(&run_scenario(op).map_err(|violation| violation_at_op(op, &violation))?);
    }
    Ok(sum)
}

fn violation_at_op(op: u64, violation: &Violation) -> Violation {
    Violation(format!("hurt at operation {op}: {}", violation.0))
}

#[test]
#[ignore = "long run"]
fn clusters_keep_their_guarantees_under_faults() {
    // `.ci/run` runs others, with a release build.
    let sum = run_seeds("clusters_keep_their_guarantees_under_faults", 200, sim::run_seed);
    if runs_default_seeds() {
        let sim::report::Report {
            acked,
            not_applied,
            unknown,
            gets,
            scans,
            unread,
            healed,
            cuts,
            resets,
            kills,
            crashes,
            stops,
            pauses,
            skews,
            new_disks,
            full,
            failures,
            rotten,
            ..
        } = sum;
        assert!(acked > 5_000 && gets > 5_000 && scans > 500, "{sum:?}");
        for count in [not_applied, unknown, unread, failures] {
            assert!(count > 20, "{sum:?}");
        }
        for count in [resets, kills, crashes, stops, pauses, skews] {
            assert!(count > 50, "{sum:?}");
        }
        assert!(sum.decided > 1_000 && sum.unmet > 1_000 && sum.undecided > 20, "{sum:?}");
        assert!(cuts > 50 && healed > 400 && rotten > 100, "{sum:?}");
        assert!(full > 0 && new_disks > 5, "{sum:?}");
        assert!(sum.changes > 100 && sum.cancelled > 10, "{sum:?}");
        assert!(sum.committed > 500 && sum.merged > 200 && sum.snapshots > 200, "{sum:?}");
        assert!(sum.rejected > 100 && sum.in_doubt > 10, "{sum:?}");
        assert!(sum.fast_writes > 1_000 && sum.fast_commits > 300, "{sum:?}");
        for count in [sum.fast_writes_renumbered, sum.fast_writes_queried, sum.fast_commits_prepared] {
            assert!(count > 2, "{sum:?}");
        }
        assert!(sum.fast_rounds > 30 && sum.fast_transactions > 8, "{sum:?}");
        assert!(sum.fast_rounds_declined > 30 && sum.fast_transactions_validated > 2, "{sum:?}");
        for count in [sum.listings, sum.multi_gets, sum.prefix_deletions] {
            assert!(count > 30, "{sum:?}");
        }
        for count in [sum.failed_backups, sum.restores, sum.faulty_purges, sum.deduplicated, sum.watches_resumed] {
            assert!(count > 2, "{sum:?}");
        }
        assert_excuses_stay_under_their_ceilings(&sum);
    }
}

#[test]
#[ignore = "long run"]
fn full_clusters_accept_writes_again() {
    run_seeds("full_clusters_accept_writes_again", 20, |seed| {
        full_cluster::run(&sim::plan::Plan::draw(seed, NODES_MAX))
    });
}

#[test]
#[ignore = "long run"]
fn bugs_of_reads_on_full_disks_are_caught() {
    for bug in [Bug::ReadNeedsSpace, Bug::OldestRowRead] {
        bugs::inject(Some(bug));
        let caught = first_failing_seed(0.., |seed| full_cluster::run(&sim::plan::Plan::draw(seed, NODES_MAX)));
        bugs::inject(None);
        let (_, caught) = caught.unwrap_or_else(|| panic!("no client sees {bug:?}"));
        eprintln!("{bug:?} is caught {}", caught.lines().next().unwrap_or_default());
    }
}

#[test]
#[ignore = "long run"]
fn a_merge_that_does_not_fit_lets_deleted_values_be_reclaimed() {
    full_cluster::run(&sim::plan::Plan::draw(2412, NODES_MAX)).unwrap();
}

#[test]
#[ignore = "long run"]
fn deletions_on_a_full_disk_wait_only_for_a_compaction_that_runs() {
    for seed in [399, 616] {
        full_cluster::run(&sim::plan::Plan::draw(seed, NODES_MAX)).unwrap();
    }
}

#[test]
#[ignore = "long run"]
fn transactions_that_were_admitted_without_a_limit_are_answered() {
    sim::scenarios::overload::run(&sim::plan::Plan::draw(4_773_521, NODES_MAX)).unwrap();
}

/// Covers the excuses that need faults or history. The others have a test in `src/sim/excuses.rs`.
fn assert_excuses_stay_under_their_ceilings(sum: &sim::report::Report) {
    assert!(sum.excused_move_rate <= 1 && sum.excused_late_purge <= 1, "{sum:?}");
    assert!(sum.excused_late_deletion <= sum.listings / 10, "{sum:?}");
    assert!(sum.excused_preempted_attempt <= sum.past_answered / 100, "{sum:?}");
    assert!(sum.excused_skipped_write <= 2 + sum.past_answered / 10_000, "{sum:?}");
    assert!(sum.excused_unordered_keys <= sum.past_answered * 2 / 5, "{sum:?}");
}

/// Clients notice when a node loses or forgets an acknowledged write, or treats its peers wrongly. Without the injected
/// bug, the same clusters keep their guarantees.
#[test]
#[ignore = "long run"]
fn injected_bugs_are_caught_by_clients() {
    let of_one = [Bug::AckBeforeSync, Bug::ReplaySkips, Bug::BlockUnchecked];
    assert_clients_catch(of_one.into_iter().chain(CLUSTER_BUGS));
}

#[test]
#[ignore = "long run"]
fn injected_bugs_in_write_ordering_are_caught() {
    assert_clients_catch(CAS_BUGS);
}

#[test]
#[ignore = "long run"]
fn injected_bugs_are_caught_by_watchers() {
    assert_clients_catch(WATCH_BUGS);
}

#[test]
#[ignore = "long run"]
fn most_clusters_use_cached_rows() {
    let seeds = seeds(100);
    bugs::inject(Some(Bug::CachedRowLosesVersion));
    let caught = seeds.clone().filter(|seed| first_failing_seed(*seed..seed + 1, sim::run_seed).is_some()).count();
    bugs::inject(None);
    assert!(caught > seeds.count() / 2, "only {caught} seeds use a cached row");
}

fn assert_clients_catch(bugs: impl IntoIterator<Item = Bug>) {
    let mut unseen = Vec::new();
    for bug in bugs {
        bugs::inject(Some(bug));
        let apt = |seed: &u64| may_show(bug, &sim::plan::Plan::draw(*seed, NODES_MAX));
        let run_scenario = |seed| sim::run_plan(&plan_to_provoke(bug, sim::plan::Plan::draw(seed, NODES_MAX)));
        let caught = first_failing_seed((0..).filter(apt), |seed| run_scenario(seed).map(drop));
        bugs::inject(None);
        match caught {
            Some((seed, caught)) => {
                let line = caught.lines().next().unwrap_or_default();
                eprintln!("{bug:?} is caught {line}");
                if let Err(violation) = run_scenario(seed) {
                    panic!("also without {bug:?}: {}", violation.0);
                }
            }
            None => unseen.push(bug),
        }
    }
    assert!(unseen.is_empty(), "no client sees {unseen:?}");
}

/// Whether a cluster with this plan can show this bug at all. Running the others would only take time.
fn may_show(bug: Bug, plan: &sim::plan::Plan) -> bool {
    match bug {
        // With more copies, what one replica has lost comes from the others.
        Bug::AckBeforeSync | Bug::ReplaySkips => plan.replication_factor == 1 && plan.faults.crashes,
        Bug::BlockUnchecked => plan.faults.rot,
        Bug::TombstoneUnrepaired | Bug::TombstonesOmitted | Bug::ScanShowsMinorityRow => plan.replication_factor == 3,
        // Only a batch that fails on its way can be forgotten.
        Bug::HintForgotten => plan.victim.is_some() && plan.faults.resets,
        Bug::OldCopyOverlooked => plan.repair_every.is_some() && plan.faults.end_nodes(),
        _ if WATCH_BUGS.contains(&bug) => plan.is_watched(),
        Bug::LogNotDrained => plan.nodes == 1,
        _ if CAS_BUGS.contains(&bug) => plan.replication_factor == 3,
        _ => true,
    }
}

/// Changes a plan so that the bug shows soon.
fn plan_to_provoke(bug: Bug, mut plan: sim::plan::Plan) -> sim::plan::Plan {
    plan.changes = None;
    match bug {
        // Replicas miss many deletions, crashes lose the hints, and no anti-entropy makes up for them.
        Bug::TombstoneUnrepaired | Bug::TombstonesOmitted => sim::plan::Plan {
            write_quorum: if bug == Bug::TombstoneUnrepaired { 1 } else { 2 },
            read_quorum: 2,
            contenders: 0,
            keys: 8,
            think_ms_max: 200,
            fault_ms: 200,
            op_mix: sim::plan::OpMix { get: 30, delete: 30, batch: 0, scan: 15, explicit: 0, after: 0 },
            rolling: false,
            victim: None,
            repair_every: None,
            faults: Faults { cuts: true, crashes: true, ..Faults::default() },
            ..plan
        },
        // As for tombstones, but with few writes, so that one which only a single replica has is read several times.
        Bug::ScanShowsMinorityRow => sim::plan::Plan {
            clients: 8,
            op_mix: sim::plan::OpMix { get: 45, delete: 0, batch: 0, scan: 40, explicit: 0, after: 0 },
            ..plan_to_provoke(Bug::TombstoneUnrepaired, plan)
        },
        // Broken links make several nodes lead the same key.
        _ if CAS_BUGS.contains(&bug) => sim::plan::Plan {
            clients: 1,
            contenders: 8,
            bursts: 60,
            think_ms_max: 20,
            fault_ms: 20,
            rolling: false,
            victim: None,
            repair_every: None,
            value_bytes_max: 0,
            faults: Faults { resets: true, skews: bug == Bug::VersionWithoutQuery, ..Faults::default() },
            ..plan
        },
        _ => plan,
    }
}

/// Each injected bug must be caught by one of the store scenarios within a few hundred seeds.
#[test]
#[ignore = "long run"]
fn injected_bugs_are_caught() {
    for bug in STORE_BUGS {
        let run_scenario = match bug {
            Bug::BlockUnchecked => wrong_bits,
            Bug::ReserveSpent => run_fill_and_empty,
            _ => run_model,
        };
        bugs::inject(Some(bug));
        let caught = first_failing_seed(0.., run_scenario);
        bugs::inject(None);
        let (_, caught) = caught.unwrap_or_else(|| panic!("no story sees {bug:?}"));
        eprintln!("{bug:?} is caught {caught}");
    }
}

/// The store needs every sync that it makes: if one is skipped, data is lost and a scenario notices.
#[test]
#[ignore = "long run"]
fn forgotten_syncs_are_caught() {
    let syncs = [
        (Op::Write, "/wal/"),
        (Op::Sync, "/wal/"),
        (Op::SyncDir, "/wal"),
        (Op::Sync, "/sst/"),
        (Op::SyncDir, "/sst"),
        (Op::Sync, "MANIFEST"),
        (Op::Write, "MANIFEST"),
        (Op::SyncDir, "/0003$"),
    ];
    for lie in syncs {
        let caught = first_failing_seed(0.., |seed| {
            let mut plan = Plan::draw(seed);
            plan.lie = Some(lie);
            scenario::model(&plan)
        });
        let (_, caught) = caught.unwrap_or_else(|| panic!("no story needs {lie:?}"));
        eprintln!("without {lie:?} a loss is seen {caught}");
    }
}

/// Returns the first of these seeds whose scenario fails, together with the violation. Tries at most 400 seeds.
fn first_failing_seed<R>(
    seeds: impl Iterator<Item = u64>,
    run_scenario: impl Fn(u64) -> Result<R, Violation>,
) -> Option<(u64, String)> {
    seeds.take(400).find_map(|seed| {
        let what = match catch_unwind(AssertUnwindSafe(|| run_scenario(seed))) {
            Ok(Ok(_)) => return None,
            Ok(Err(violation)) => format!("by seed {seed}: {}", violation.0),
            Err(_) => format!("by seed {seed}, which panics"),
        };
        Some((seed, what))
    })
}
