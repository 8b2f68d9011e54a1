//! Short runs with only the transaction clients, and with the timing that exposes each wrong shortcut of the protocol.

mod fast_paths;
mod repeats;

use super::*;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::Condition;
use crate::base::hash::partitioner::Partitioner;
use crate::base::test_size::sized;
use crate::base::time::Instant;
use crate::checker::transactions::call::Item;
use crate::sim::cluster::HostResources;
use crate::sim::plan::Faults;

use crate::sim::{Violation, advance, check_run, until_all_serve, until_idle};

/// The time within which the nodes must finish every interrupted transaction.
const FINISH_WAIT: Duration = Duration::from_secs(10);
/// The interval between the bursts of requests in a run with pauses. It lets the nodes reconnect after each.
const PAUSE_PERIOD_MS: u64 = 8_000;

/// What happens again and again to one of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Its messages are delayed, so that other requests fit between two steps of its transactions.
    Delay,
    /// Its messages are delayed in the same way, and its clock is 100 ms ahead of that of the node before.
    DelayAndSkew,
    /// Its messages are delayed in the same way, and now and then it loses some of its connections.
    DelayAndReset,
    /// It loses its connections to its peers, and is paused until they have finished its transactions.
    Pause,
    /// It loses power.
    Crash,
}

impl Fault {
    /// Injects the fault, and returns how long it lasts.
    fn inject(self, cluster: &mut SimCluster, node: u16, rng: &mut fastrand::Rng) -> Duration {
        cluster.step(&format!("{self:?} node {node}"));
        let peers = cluster.node_ids().filter(|other| *other != node);
        match self {
            Fault::Delay | Fault::DelayAndSkew | Fault::DelayAndReset => {
                if self == Fault::DelayAndSkew {
                    cluster.world.set_skew_ms(node, 100 * i64::from(node - 1));
                }
                for peer in peers {
                    let delay = Duration::from_millis([0, 0, 20][rng.usize(..3)]);
                    cluster.world.delay_link(node, peer, delay);
                    if self == Fault::DelayAndReset && rng.u8(..16) == 0 {
                        cluster.world.sever(node, peer);
                    }
                }
                Duration::ZERO
            }
            Fault::Pause => {
                // Each call resets about half of the connections.
                for peer in peers.flat_map(|peer| [peer; 4]) {
                    cluster.world.sever(node, peer);
                }
                let span = Duration::from_secs(6);
                cluster.pause(node, span);
                span
            }
            Fault::Crash => {
                cluster.terminate(node, true);
                Duration::ZERO
            }
        }
    }
}

/// Returns a source of operations that repeats a script, whose requests are separated by `;`.
///
/// `a` reads the first key, `+a` increments it and `=a` puts a value. A request with an increment is a transaction,
/// and may have several items. In a transaction, `^a` puts a value if the key has none, and `~a` deletes it. `%a` is an
/// increment outside a transaction, and `?` a random request. A script that begins with `crowd: ` is that of a
/// client in the crowd. With `repeats: ` after that, the client repeats its writes with an `Idempotency-Key`, and with
/// `repeats late: ` often after their receipts have expired.
fn follow(script: &'static str) -> impl FnMut(&mut Workload, Range<u16>, u64) -> Operation {
    let mut requests = script.rsplit(": ").next().unwrap_or(script).split("; ").cycle();
    move |workload, keys, unique| {
        let first = keys.start;
        let by = unique.cast_signed();
        let item = |word: &str| {
            let (action, name) = match *word.as_bytes() {
                [name] => (Action::Read, name),
                [b'+' | b'%', name] => (Action::Increment { by, min: None }, name),
                [b'=', name] => (Action::Put(by << 20), name),
                [b'~', name] => (Action::Delete, name),
                [b'^', name] => {
                    let put = Action::Put(by << 20).on(first + u16::from(name - b'a'));
                    return Item { condition: Some(Condition::Absent), ..put };
                }
                _ => panic!("{word:?} is not an item"),
            };
            action.on(first + u16::from(name - b'a'))
        };
        match requests.next().expect("a cycle does not end") {
            "?" => workload.next(keys, unique),
            words if words.contains('+') => Operation::Transaction(words.split(' ').map(item).collect()),
            word => Operation::Single(item(word)),
        }
    }
}

fn plan(seed: u64, nodes: u16) -> Plan {
    let mut plan = Plan {
        seed,
        nodes,
        replication_factor: nodes,
        cores_max: 1,
        shards: 2,
        virtual_nodes: 16,
        zones: false,
        secret: false,
        timeout: Duration::from_millis(300),
        repair_every: None,
        bursts: 25,
        faults: Faults { pauses: true, crashes: true, ..Faults::default() },
        ..Plan::draw(seed, 1)
    };
    plan.options.memtable_bytes = 1 << 20;
    plan
}

fn run(plan: &Plan, fault: Fault, scripts: &[&'static str]) -> Result<Report, Violation> {
    let recorder = Rc::default();
    let mut cluster =
        SimCluster::new(&Rc::new(plan.clone()), Partitioner::UNGROUPED, HostResources::of(plan), &recorder);
    // The clients wait for a paused node, because its late answers are of interest.
    let plan = Rc::new(Plan {
        timeout: FINISH_WAIT,
        think_ms_max: match fault {
            Fault::Pause => 2 * PAUSE_PERIOD_MS,
            Fault::Delay | Fault::DelayAndSkew | Fault::DelayAndReset | Fault::Crash => 1,
        },
        ..plan.clone()
    });
    let simulated = run_phases(&mut cluster, &plan, &recorder, fault, scripts);
    check_run(&cluster, &plan, &recorder, simulated)
}

fn run_phases(
    cluster: &mut SimCluster,
    plan: &Rc<Plan>,
    recorder: &Rc<Recorder>,
    fault: Fault,
    scripts: &[&'static str],
) -> Result<(), Violation> {
    until_all_serve(cluster)?;
    if fault == Fault::Pause {
        // With slow disks, most pauses begin while the coordinator waits for a reply.
        for node in cluster.node_ids() {
            cluster.disk(node).slow_down(Duration::from_millis(5));
        }
    }
    for (id, script) in (AUDITOR_ID + 1..).zip(scripts) {
        let is_in_crowd = script.starts_with("crowd: ");
        let mut repeater = script.contains("repeats").then(|| Repeater::new(id, plan.seed));
        if let Some(repeater) = repeater.as_mut().filter(|_| script.contains("repeats late")) {
            repeater.very_late_one_in = 6;
        }
        let client = TransactionClient { is_in_crowd, repeater, ..TransactionClient::new(cluster, id, plan, recorder) };
        client.client.rt.clone().spawn(client.work(follow(script)));
    }
    let mut rng = fastrand::Rng::with_seed(plan.seed);
    let mut next_at = Instant::default();
    let mut committed = 0;
    // The first transactions of a crowd run alone, so its pauses must come later in a burst.
    let has_crowd = scripts.iter().any(|script| script.starts_with("crowd: "));
    let draw_pause_ms = |rng: &mut fastrand::Rng| if has_crowd { rng.u64(20..250) } else { 20 };
    let mut pause_ms = draw_pause_ms(&mut rng);
    until_idle(cluster, recorder, |cluster| {
        let now = cluster.world.now();
        // Pauses and crashes come at a random step of working clients.
        let is_due = match fault {
            Fault::Delay | Fault::DelayAndSkew | Fault::DelayAndReset => true,
            Fault::Pause => {
                (pause_ms..pause_ms + 80).contains(&(now.0 / 1_000_000 % PAUSE_PERIOD_MS)) && rng.u8(..3) == 0
            }
            Fault::Crash => recorder.counts().committed > committed && rng.u8(..4) == 0,
        };
        if now < next_at || !cluster.all_serve() {
            committed = recorder.counts().committed;
        } else if is_due {
            let node = rng.u16(cluster.node_ids());
            next_at = now + fault.inject(cluster, node, &mut rng);
            pause_ms = draw_pause_ms(&mut rng);
        }
    })?;
    cluster.heal();
    // Among unequal distances, the audit's own load would change the proposers, which may fail a transaction.
    for from in cluster.node_ids() {
        cluster.node_ids().for_each(|to| cluster.world.delay_link(from, to, Duration::ZERO));
    }
    until_all_serve(cluster)?;
    advance(cluster, FINISH_WAIT)?;
    audit(cluster, plan, recorder);
    until_idle(cluster, recorder, |_| {})
}

#[test]
#[ignore = "long run"]
fn transactions_are_serializable_and_are_finished_without_their_coordinators() {
    for seed in 0..sized(1, 3) {
        for (nodes, fault) in [(1, Fault::Crash), (3, Fault::Crash), (3, Fault::Pause), (3, Fault::Delay)] {
            let plan = Plan { bursts: sized(5, 25), ..plan(seed, nodes) };
            let report = run(&plan, fault, &["?"; 4]).unwrap_or_else(|violation| panic!("{fault:?}: {}", violation.0));
            assert!(report.committed > 1, "{fault:?}: {report:?}");
        }
    }
}

/// Searches for a seed whose history is not serializable with the bug, and checks that it passes without.
fn assert_caught(bug: Bug, replication_factor: u16, fault: Fault, scripts: &[&'static str]) {
    assert_caught_by(bug, |seed| run(&Plan { replication_factor, ..plan(seed, 3) }, fault, scripts));
}

fn assert_caught_by(bug: Bug, run_seed: impl Fn(u64) -> Result<Report, Violation>) {
    assert_shows(bug, "no serial order", run_seed);
}

/// Searches for a seed whose violation contains `symptom` with the bug, and checks that it passes without.
fn assert_shows(bug: Bug, symptom: &str, run_seed: impl Fn(u64) -> Result<Report, Violation>) {
    bugs::inject(Some(bug));
    let caught = (0..200).find(|seed| run_seed(*seed).is_err_and(|violation| violation.0.contains(symptom)));
    bugs::inject(None);
    let seed = caught.unwrap_or_else(|| panic!("no client sees {bug:?}"));
    eprintln!("{bug:?} is caught by seed {seed}");
    assert_eq!(run_seed(seed).err(), None, "without {bug:?}");
}

#[test]
#[ignore = "long run"]
fn injected_bugs_in_transactions_are_caught() {
    let deadlock: &[&str] = &["+a +b", "+b +c", "+c +a"];
    for (bug, scripts) in [
        (Bug::RecordBesideLocks, deadlock),
        (Bug::RecordReleasedEarly, deadlock),
        (Bug::PendingIntentIgnored, &["+a +b", "=a; b"]),
        (Bug::ReleasedIntentIgnored, &["+a +b", "a; b", "b; a"]),
        (Bug::LocksNotValidated, &["+a +b", "=a; b; a"]),
        (Bug::OtherIntentsNotValidated, &["+a b", "+b a"]),
        (Bug::ApplyIgnoresIntent, &["+a +b", "=a; b; a"]),
    ] {
        // With one replica, a slow link holds up one key of a transaction and not the other.
        assert_caught(bug, 1, Fault::Delay, scripts);
    }
    assert_caught(Bug::ReleaseTakenForAbort, 3, Fault::Pause, &["+a", "+b", "+c"]);
}

/// A crowd whose transactions are rejected on the writes of each other. Deadlocks over `c` abort some of its groups.
const REJECTING_CROWD: &[&str] = &[
    "crowd: +a ~b",
    "crowd: +a ~b; +a ^b",
    "crowd: +a ^b",
    "crowd: +a ^b",
    "crowd: +a ^b; +a +c",
    "crowd: +a +c; +a ^b",
    "+c +a",
    "+c +a; b",
];
/// A crowd whose key gets plain writes.
const OVERWRITTEN_CROWD: &[&str] = &["crowd: +a +b", "crowd: +a +b", "crowd: +a +b", "crowd: +a +b", "=a; b; a"];

#[test]
#[ignore = "long run"]
fn groups_are_serializable_and_are_finished_without_their_coordinators() {
    for seed in crate::node::tests::sim_seeds(8) {
        for (nodes, fault) in [(1, Fault::Crash), (3, Fault::Crash), (3, Fault::Pause), (3, Fault::Delay)] {
            for scripts in [REJECTING_CROWD, OVERWRITTEN_CROWD] {
                let plan = Plan { bursts: sized(8, 25), cores_max: 2, ..plan(seed, nodes) };
                let report =
                    run(&plan, fault, scripts).unwrap_or_else(|violation| panic!("{fault:?}: {}", violation.0));
                assert!(report.merged > 0 || fault != Fault::Delay, "{report:?}");
            }
        }
    }
}

#[test]
#[ignore = "long run"]
fn the_injected_rejection_before_a_commit_is_caught() {
    assert_caught(Bug::GroupRejectsBeforeCommit, 1, Fault::Delay, REJECTING_CROWD);
}

#[test]
#[ignore = "long run"]
fn the_injected_rejection_after_an_unknown_commit_is_caught() {
    let crowd = ["crowd: +a ~b", "crowd: +a ^b", "crowd: +a ^b"].repeat(4);
    assert_caught(Bug::GroupRejectsAfterUnknownCommit, 3, Fault::Pause, &crowd);
}

#[test]
#[ignore = "long run"]
fn injected_bugs_in_the_order_of_groups_are_caught() {
    for bug in [
        Bug::GroupSharesVersion,
        Bug::GroupIgnoresLostIntent,
        Bug::GroupSharesLockBallot,
        Bug::GroupKeepsOverwrittenVersions,
    ] {
        assert_caught(bug, 1, Fault::Delay, OVERWRITTEN_CROWD);
    }
    assert_caught(Bug::GroupAdmitsLatecomers, 1, Fault::Delay, &["crowd: +a +b", "crowd: +a +b", "crowd: =a; +a +b"]);
}

/// Sends each request of `script` through its node, so many milliseconds after the start, and checks the history. It
/// does so for several groups of keys, so that their placement varies. `script` gets the first key and the start time.
fn run_timed(
    has_skews: bool,
    prepare: impl Fn(&SimCluster),
    script: impl Fn(u16, u64) -> [(u64, u16, Operation); 3],
) -> Result<Report, Violation> {
    let faults = Faults { skews: has_skews, ..Faults::default() };
    let mut plans =
        (0..).map(|seed| Plan { replication_factor: 1, timeout: Duration::from_secs(2), faults, ..plan(seed, 2) });
    let plan = Rc::new(plans.find(|plan| plan.clocks().is_some()).unwrap());
    let recorder = Rc::default();
    let mut cluster = SimCluster::new(&plan, Partitioner::UNGROUPED, HostResources::of(&plan), &recorder);
    until_all_serve(&mut cluster)?;
    prepare(&cluster);
    advance(&mut cluster, Duration::from_secs(2))?;
    for first in (FIRST_KEY..).step_by(KEYS_PER_GROUP.into()).take(16) {
        for (id, (delay_ms, node, operation)) in (AUDITOR_ID..).zip(script(first, wall_ms_at(cluster.world.now()))) {
            let mut client = TransactionClient::new(&cluster, id, &plan, &recorder);
            client.client.rt.clone().spawn(async move {
                client.client.rt.sleep(Duration::from_millis(delay_ms)).await;
                client.execute(node, operation, "quorum", true).await;
                client.client.finish();
            });
        }
        until_idle(&mut cluster, &recorder, |_| {})?;
    }
    check_run(&cluster, &plan, &recorder, Ok(()))
}

#[test]
#[ignore = "long run"]
fn injected_bugs_in_the_expiry_of_transactions_are_caught() {
    let write = |key, expiry_ms| {
        let lease = Item { expiry_ms: Some(expiry_ms), ..Action::Put(1).on(key) };
        Operation::Transaction(vec![lease, Action::Increment { by: 1, min: None }.on(key + 1)])
    };
    let read = |key| Operation::snapshot(key..key + 1);
    let with_slow_clock = || {
        let script = |key, now_ms| [(1, 1, write(key, now_ms + 100)), (110, 1, read(key)), (170, 2, read(key))];
        run_timed(true, |cluster| cluster.world.set_skew_ms(2, -150), script)
    };
    // The write locks its second key only after a put that follows the expiry, so its first value is never visible.
    let with_late_lock = || {
        let put = |key| Operation::Single(Action::Put(7).on(key));
        let script = |key, now_ms| [(1, 1, write(key, now_ms + 50)), (40, 1, read(key)), (60, 2, put(key + 1))];
        run_timed(false, |cluster| cluster.world.delay_link(1, 2, Duration::from_millis(100)), script)
    };
    let cases: [(Bug, &dyn Fn() -> _); 2] =
        [(Bug::ExpiryNotMadeFinal, &with_slow_clock), (Bug::TimeTakenBeforeWait, &with_late_lock)];
    for (bug, run) in cases {
        assert_eq!(run().err(), None, "without {bug:?}");
        bugs::inject(Some(bug));
        let result = run();
        bugs::inject(None);
        assert!(result.is_err_and(|violation| violation.0.contains("no serial order")), "{bug:?}");
    }
}
