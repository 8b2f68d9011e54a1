//! Short runs with only the clients of the past, and with the timing that exposes each wrong shortcut.

use super::reader::Form;
use super::retention::{LONG, Retention};
use super::slips::Slips;
use super::*;
use crate::base::bugs::{self, Bug};
use crate::base::hash::partitioner::Partitioner;
use crate::base::history::read_time::ReadTime;
use crate::base::version::Version;
use crate::checker::past::workload::MIXED_KEY;
use crate::checker::transactions::call::Action;
use crate::sim::cluster::HostResources;
use crate::sim::plan::Faults;
use crate::sim::report::Report;
use crate::sim::{Violation, advance, check_run, until_all_serve, until_idle};

const RETENTION: Retention = Retention { window: LONG, others: LONG, has_slips: true };

/// A cluster of three nodes with history.
struct Run {
    cluster: SimCluster,
    plan: Rc<Plan>,
    recorder: Rc<Recorder>,
}

impl Run {
    fn new(seed: u64, replication_factor: u16) -> Run {
        let mut plan = Plan {
            nodes: 3,
            replication_factor,
            cores_max: 1,
            shards: 1,
            virtual_nodes: 16,
            zones: false,
            secret: false,
            // Interrupted transactions stay unfinished for this long.
            timeout: Duration::from_secs(12),
            repair_every: None,
            bursts: 20,
            think_ms_max: 200,
            faults: Faults { cuts: true, ..Faults::default() },
            ..Plan::draw(seed, 1)
        };
        plan.options.memtable_bytes = 1 << 20;
        plan.options.gc_grace = LONG;
        let plan = Rc::new(plan);
        let recorder = Rc::default();
        let mut host = HostResources::of(&plan);
        host.variation.history = Some(RETENTION);
        let cluster = SimCluster::new(&plan, Partitioner::UNGROUPED, host, &recorder);
        let mut run = Run { cluster, plan, recorder };
        run.cluster.world.end_stalls();
        run.wait_until_connected();
        run
    }

    fn wait_until_connected(&mut self) {
        until_all_serve(&mut self.cluster).unwrap();
        advance(&mut self.cluster, Duration::from_secs(2)).unwrap();
    }

    fn wait_for_clients(&mut self) {
        until_idle(&mut self.cluster, &self.recorder, |_| {}).unwrap();
    }

    fn start_write(&self, node: u16, operation: Operation) {
        let mut client = ConditionalClient::new(&self.cluster, WRITER_IDS[0] + node, &self.plan, &self.recorder);
        client.rt.clone().spawn(async move {
            write(&mut client, node, operation).await;
            client.finish();
        });
    }

    /// Starts a transaction through node 1, and cuts that node off at a step that depends on the seed. Returns a
    /// time just after that.
    fn interrupt_transaction(&mut self) -> Version {
        let put = |value| (MIXED_KEY + 1..WEAK_KEY).map(|key| Action::Put(value).on(key)).collect();
        self.start_write(1, Operation::Transaction(put(1)));
        self.wait_for_clients();
        let world = &self.cluster.world;
        (2..=3).for_each(|peer| world.delay_link(peer, 1, Duration::from_millis(20)));
        self.start_write(1, Operation::Transaction(put(2)));
        world.run_for(Duration::from_millis(70 + self.plan.seed * 17 % 130));
        // The replies that are under way still arrive, so node 1 takes one more step by itself.
        (2..=3).for_each(|peer| world.partition(1, peer));
        world.run_for(Duration::from_millis(100));
        (2..=3).for_each(|peer| world.partition(peer, 1));
        Version::end_of_ms(wall_ms_at(world.now()))
    }

    /// Reads all keys at a time, and again at the newest version that this shows.
    fn read(&self, node: u16, at: Version) {
        let mut reader = Reader::new(&self.cluster, READER_IDS[0], &self.plan, &self.recorder, RETENTION);
        self.cluster.world.run(&reader.client.rt.clone(), async move {
            let snapshot = reader.read(&[node], Form::MultiGet, ReadTime::Fixed(at), false).await;
            let values = snapshot.iter().flat_map(|snapshot| &snapshot.rows).filter_map(|row| row.1);
            if let Some(newest) = values.map(|shown| shown.version).max() {
                reader.read(&[node], Form::MultiGet, ReadTime::Fixed(newest), false).await;
            }
            reader.client.finish();
        });
    }

    fn check(mut self) -> Result<Report, Violation> {
        until_idle(&mut self.cluster, &self.recorder, |_| {})?;
        check_run(&self.cluster, &self.plan, &self.recorder, Ok(()))
    }
}

/// Runs the random workload with unequal clocks, and links whose delays keep changing.
fn with_delays(seed: u64) -> Result<Report, Violation> {
    let mut run = Run::new(seed, 1);
    run.cluster.world.set_skew_ms(1, -200);
    run.cluster.world.set_skew_ms(3, 200);
    start(&run.cluster, &run.plan, &run.recorder);
    let mut rng = fastrand::Rng::with_seed(seed);
    until_idle(&mut run.cluster, &run.recorder, |cluster| {
        cluster.world.delay_link(rng.u16(1..=3), rng.u16(1..=3), Duration::from_millis([0, 0, 20][rng.usize(..3)]));
    })?;
    audit(&run.cluster, &run.plan, &run.recorder);
    run.check()
}

/// The records of 0.10.0 have no commit version. A read of such a time must not blame a clock.
#[test]
fn a_time_within_a_transaction_without_a_commit_version_has_no_history() {
    let mut run = Run::new(1, 3);
    let put = |value| (MIXED_KEY + 1..WEAK_KEY).map(|key| Action::Put(value).on(key)).collect();
    bugs::inject(Some(Bug::LockBallotAsVersion));
    run.start_write(1, Operation::Transaction(put(1)));
    run.wait_for_clients();
    bugs::inject(None);
    let CallResult::Done(states) = run.recorder.past_calls.borrow().writes[0].result.clone() else {
        panic!("the transaction has failed");
    };
    run.read(2, states.iter().filter_map(|state| state.version).min().unwrap());
    assert_eq!(run.check().unwrap().past_refused, 1);
}

/// A write through node 1 reaches the other replicas after one with a higher version.
fn with_late_write(seed: u64) -> Result<Report, Violation> {
    let mut run = Run::new(seed, 3);
    // Between two pings, a write begins with a version query, which makes its row late.
    run.cluster.world.run_for(Duration::from_millis(seed * 70 % 500));
    for peer in [2, 3] {
        run.cluster.world.delay_link(1, peer, Duration::from_millis(100));
    }
    for node in [1, 2] {
        run.start_write(node, Operation::Single(Action::Put(node.into()).on(KEYS.start)));
        run.cluster.world.run_for(Duration::from_millis(150));
    }
    let between = Version::end_of_ms(wall_ms_at(run.cluster.world.now()) - 160);
    run.wait_for_clients();
    run.cluster.keep_down(1, LONG);
    run.read(2, between);
    run.check()
}

/// Node 1 is cut off while it overwrites a key, and delivers its hints afterwards.
fn with_hints(seed: u64) -> Result<Report, Violation> {
    let mut run = Run::new(seed, 3);
    for peer in [2, 3] {
        run.cluster.world.partition(1, peer);
        run.cluster.world.sever(1, peer);
    }
    advance(&mut run.cluster, Duration::from_secs(15))?;
    for value in 1..=4 {
        run.start_write(1, Operation::Single(Action::Put(value).on(WEAK_KEY)));
        run.wait_for_clients();
    }
    run.cluster.world.heal();
    advance(&mut run.cluster, Duration::from_secs(15))?;
    audit(&run.cluster, &run.plan, &run.recorder);
    let report = run.check()?;
    assert_eq!(report.past_with_weak_writes, report.past_answered, "the hints are delivered");
    Ok(report)
}

/// The coordinator of a transaction is cut off during a read, and then goes on.
fn with_partition(seed: u64) -> Result<Report, Violation> {
    let mut run = Run::new(seed, 3);
    let at = run.interrupt_transaction();
    advance(&mut run.cluster, Duration::from_secs(5))?;
    run.read(2, at);
    run.cluster.world.heal();
    run.wait_for_clients();
    run.read(2, at);
    run.check()
}

/// The coordinator of a transaction crashes. The first read includes its replica, and the later ones do not.
fn with_crash(seed: u64) -> Result<Report, Violation> {
    let mut run = Run::new(seed, 3);
    let at = run.interrupt_transaction();
    // No message of the transaction may arrive after the partition.
    run.cluster.node_ids().for_each(|node| run.cluster.restart_at_once(node, true));
    run.cluster.world.heal();
    run.wait_until_connected();
    run.read(1, at);
    run.cluster.keep_down(1, LONG);
    run.read(2, at);
    // A read of the present resolves the intents.
    run.start_write(2, Operation::snapshot(MIXED_KEY..WEAK_KEY));
    run.wait_for_clients();
    run.read(2, at);
    run.check()
}

/// Searches for a seed that shows a wrong past with the bug, and checks that it passes without.
fn assert_caught(bug: Bug, scenario: fn(u64) -> Result<Report, Violation>) {
    bugs::inject(Some(bug));
    let caught = (0..200).find(|seed| scenario(*seed).is_err_and(|violation| violation.0.contains("wrong past")));
    bugs::inject(None);
    let seed = caught.unwrap_or_else(|| panic!("no client sees {bug:?}"));
    eprintln!("{bug:?} is caught by seed {seed}");
    let report = scenario(seed).unwrap_or_else(|violation| panic!("without {bug:?}: {}", violation.0));
    assert!(report.past_answered > report.past_refused + report.past_failed, "{report:?}");
}

#[test]
#[ignore = "long run"]
fn injected_bugs_in_the_versions_of_the_past_are_caught() {
    assert_caught(Bug::LockBallotAsVersion, with_delays);
    assert_caught(Bug::CommitVersionFromClock, with_delays);
    assert_caught(Bug::PastByStoredVersion, with_delays);
    assert_caught(Bug::PastReadDoesNotWait, with_delays);
    assert_caught(Bug::LateRowNotKept, with_late_write);
}

#[test]
#[ignore = "long run"]
fn injected_bugs_in_the_past_of_interrupted_transactions_are_caught() {
    assert_caught(Bug::PastIgnoresIntents, with_crash);
    assert_caught(Bug::RecordReadAtTime, with_crash);
    assert_caught(Bug::AnyCommitCounts, with_crash);
    assert_caught(Bug::PendingRecordUndecided, with_partition);
}

#[test]
#[ignore = "long run"]
fn the_injected_omission_of_a_groups_replaced_writes_is_caught() {
    assert_caught(Bug::GroupOmitsReplacedWrites, with_delays);
}

#[test]
#[ignore = "long run"]
fn the_injected_dropping_of_hinted_versions_is_caught() {
    assert_caught(Bug::OlderHintsDropped, with_hints);
}

#[test]
#[ignore = "long run"]
fn the_past_outlasts_slips_and_restarts() {
    let mut run = Run::new(1, 3);
    let mut slips = Slips::of(&run.cluster, &Plan { fault_ms: 200, ..Plan::clone(&run.plan) }).unwrap();
    let mut rng = fastrand::Rng::with_seed(1);
    start(&run.cluster, &run.plan, &run.recorder);
    let disturb = |cluster: &mut SimCluster| {
        slips.tick(cluster);
        if rng.u8(..150) == 0 {
            cluster.restart_at_once(rng.u16(1..=3), true);
        }
    };
    until_idle(&mut run.cluster, &run.recorder, disturb).unwrap();
    run.cluster.heal();
    run.wait_until_connected();
    // The restarts may have lost hints.
    let plan = Plan { faults: Faults { crashes: true, ..Faults::default() }, ..Plan::clone(&run.plan) };
    audit(&run.cluster, &plan, &run.recorder);
    let report = run.check().unwrap_or_else(|violation| panic!("{}", violation.0));
    assert!(report.past_refused > 0 && report.past_answered > 0, "{report:?}");
}
