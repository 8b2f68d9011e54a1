//! The deterministic simulator. It runs a whole cluster in one thread from a seed, with nodes, clients, injected faults
//! and a final audit.
//!
//! A run has these phases:
//!
//! 1. A [`Plan`] is drawn from the seed, and the nodes start.
//! 2. Clients send HTTP requests over the simulated network, and every response is recorded. Meanwhile the nemesis
//!    injects faults, links and disks become slow, zones are cut off, and the operator changes the membership.
//! 3. All faults are healed. After a wait, every key is read at every node, before and after a read of all replicas.
//! 4. Some seeds continue with a rolling restart under load, the restore of a backup, or exhausted memory and disks.
//! 5. The checker validates the recorded history.
//!
//! The nodes run the production server, `node::run_core`. A seed replays exactly. A failure reports the seed,
//! the plan, the violation, and the last steps before it.
//!
//! The simulator does not cover real time, real sockets, or one slow core beside fast ones (only whole processes are
//! paused).

mod cas_client;
mod client;
pub(crate) mod cluster;
mod conditional_client;
mod connection;
mod counter_client;
mod deleter;
pub(crate) mod excuses;
mod key_groups;
mod local_quorum;
mod nemesis;
mod operator;
mod past_client;
pub(crate) mod plan;
mod prefix_client;
mod recorder;
mod repeater;
pub(crate) mod report;
mod rush;
pub mod scenarios;
mod slowness;
mod transaction_client;
mod variation;
mod watcher;
mod zones;

use std::rc::Rc;
use std::time::Duration;

use self::client::{Client, client_host};
use self::cluster::{HostResources, SimCluster};
use self::local_quorum::ZoneCuts;
use self::nemesis::Nemesis;
use self::operator::Operator;
use self::past_client::slips::Slips;
use self::plan::Plan;
use self::prefix_client::Workload;
use self::recorder::Recorder;
use self::scenarios::secret_rotation::SecretRotation;
use self::scenarios::selection::Scenarios;
use self::scenarios::{backup, full_cluster, large_data, mirrors, overload, restore};
use self::slowness::Slowness;
use self::variation::Variation;
use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::partitioner::Partitioner;
use crate::checker::client_request::ClientRequest;
use crate::checker::history::ReadKind;
use crate::checker::request::{Operation, Rows};
use crate::checker::{counters, history, linearizability};
use crate::rt::sim::wall_ms_at;

/// A violated guarantee, described so that it can be understood without repeating the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation(pub String);

/// The interval at which the nodes are polled.
const TICK: Duration = Duration::from_millis(10);
/// The time within which all nodes must serve, in the absence of faults.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that running nodes are given to connect to each other.
const CONNECT_WAIT: Duration = Duration::from_secs(5);
/// The time within which the clients must finish.
const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(600);
/// The time that hinted handoff and anti-entropy are given after all faults are healed.
const CONVERGENCE_WAIT: Duration = Duration::from_secs(30);
/// The time within which the remaining membership changes must complete after all faults are healed.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(120);
/// The time that `MOVE_RATE` requires is added to `MEMBERSHIP_TIMEOUT` up to this limit, so that endless streaming
/// still fails.
const STREAMING_TIME_MAX: Duration = Duration::from_secs(900);
/// The time that an asynchronous read repair is given.
const READ_REPAIR_WAIT: Duration = Duration::from_secs(2);
/// The time that a node is given to scrub a corrupt table and to fetch the lost rows from other replicas.
const SCRUB_WAIT: Duration = Duration::from_secs(60);

/// Runs the plan of a seed, with the scenarios and key groups that the seed selects, and checks it.
pub(crate) fn run_seed(seed: u64) -> Result<report::Report, Violation> {
    let (plan, variation) = variation::draw(seed);
    if large_data::is_selected(seed) {
        large_data::run(&plan, variation.history)?;
    }
    let mut report =
        run_recorded(&plan, variation, key_groups::partitioner(&plan), Scenarios::draw(&plan), &Rc::default())?;
    if full_cluster::is_selected(seed) {
        full_cluster::run(&plan)?;
    }
    if overload::is_selected(seed) {
        report.overloaded += overload::run(&plan)?;
    }
    if mirrors::is_selected(seed) {
        let mirrored = mirrors::run(&plan)?;
        report.watches_resumed += mirrored.watches_resumed;
        report.watch_states += mirrored.watch_states;
    }
    if scenarios::caches::is_selected(seed) {
        scenarios::caches::run(&plan)?;
    }
    Ok(report)
}

/// Returns the plan that [`run_seed`] runs, with its variation and its scenarios.
pub(crate) fn describe_seed(seed: u64) -> String {
    let (plan, variation) = variation::draw(seed);
    format!("{plan:?}\n{variation:?}\n{:?}", Scenarios::draw(&plan))
}

/// Runs one plan without transactions or key groups, and checks the history of its clients.
#[cfg(test)]
pub(crate) fn run_plan(plan: &Plan) -> Result<report::Report, Violation> {
    run_recorded(plan, Variation::default(), Partitioner::UNGROUPED, Scenarios::default(), &Rc::default())
}

/// Runs and checks one plan, and leaves the record of the run in `recorder`, which must be new.
fn run_recorded(
    plan: &Plan,
    variation: Variation,
    partitioner: Partitioner,
    added: Scenarios,
    recorder: &Rc<Recorder>,
) -> Result<report::Report, Violation> {
    let plan = Rc::new(plan.clone());
    recorder.excuses.forgets_promises.set(variation.forgets_promises());
    recorder.excuses.has_slow_replicas.set(variation.has_slow_replicas(&plan));
    let host = HostResources { variation, ..HostResources::of(&plan) };
    let mut cluster = SimCluster::new(&plan, partitioner, host, recorder);
    let simulated = run_phases(&mut cluster, &plan, added, recorder);
    check_run(&cluster, &plan, recorder, simulated)
}

/// Checks the histories of a run that has ended with the result `simulated`, and describes any violation in full.
fn check_run(
    cluster: &SimCluster,
    plan: &Plan,
    recorder: &Recorder,
    simulated: Result<(), Violation>,
) -> Result<report::Report, Violation> {
    let zone_of = |record: &history::Record| recorder.zones.borrow().zone_of(record);
    let checked = history::check_with_zones(&recorder.records(), &plan.rules(), &zone_of)
        .and_then(|()| linearizability::check(&recorder.calls.borrow(), plan.tolerance()))
        .and_then(|()| counters::check(&recorder.counter_calls.borrow(), plan.tolerance()))
        .and_then(|()| transaction_client::check(plan, recorder))
        .and_then(|()| past_client::check(plan, recorder));
    let mut report = recorder.counts();
    report.rotten = cluster.rotten_reads();
    report.trace = cluster.world.trace();
    let (key, what) = match (simulated, checked) {
        (Ok(()), Ok(())) => return Ok(report),
        (Err(violation), _) => (None, violation.0),
        (Ok(()), Err(found)) => (Some(found.key), format!("key {}: {}", found.key, found.text)),
    };
    let steps = recorder.steps(key);
    let seed = plan.seed;
    let groups = cluster.partitioner;
    let variation = cluster.variation();
    let text = format!("SEED={seed}: {what}\n{plan:?} with {groups}\n{variation:?}\n{report:?}\nlast steps:\n{steps}");
    Err(Violation(text))
}

fn run_phases(
    cluster: &mut SimCluster,
    plan: &Rc<Plan>,
    added: Scenarios,
    recorder: &Rc<Recorder>,
) -> Result<(), Violation> {
    until_all_serve(cluster)?;
    if plan.initial_members() == 1 && plan.nodes > 1 {
        cluster.let_grow(1);
        until_all_serve(cluster)?;
    }
    advance(cluster, CONNECT_WAIT)?;
    recorder.stable_members.replace((1..=plan.initial_members()).collect());
    recorder.members.replace((1..=plan.initial_members()).collect());
    for id in 0..plan.clients {
        let rt = cluster.world.boot(client_host(id), 1).remove(0);
        rt.spawn(Client::new(&rt, id, plan, recorder).work());
    }
    recorder.busy.set(usize::from(plan.clients));
    cas_client::start(cluster, plan, recorder);
    counter_client::start(cluster, plan, recorder);
    transaction_client::start(cluster, plan, recorder, added.transaction_clients);
    if added.has_crowd {
        transaction_client::start_crowd(cluster, plan, recorder, added.transaction_clients);
    }
    past_client::start(cluster, plan, recorder);
    let watcher = watcher::start(cluster, plan, recorder, watcher::MIRRORS);
    let deleted = deleter::start(cluster, plan, recorder);
    local_quorum::start_clients(cluster, plan, recorder);
    start_clients_with_keys(cluster, plan, added, recorder);
    if added.has_mistakes {
        scenarios::mistakes::start(cluster, plan, recorder);
    }
    let directories = added.has_prefix_client.then(|| prefix_client::start(cluster, plan, recorder, Workload::SMALL));
    let made = added.has_backup.then(|| backup::start(cluster, plan, recorder));
    let rotation = added.rotates_secret.then(|| SecretRotation::new(plan));
    let healed_ms = run_faults(cluster, plan, rotation, recorder)?;
    recorder.stable_members.take();
    recorder.members.take();
    advance(cluster, CONVERGENCE_WAIT)?;
    until_all_serve(cluster)?;
    audit_keys(cluster, plan, added.transaction_clients, recorder)?;
    past_client::audit(cluster, plan, recorder);
    until_idle(cluster, recorder, |_| {})?;
    if let Some(directories) = directories {
        prefix_client::audit(cluster, plan, recorder, Workload::SMALL, directories);
        until_idle(cluster, recorder, |_| {})?;
    }
    if let Some(deleted) = deleted {
        deleter::until_purgeable(cluster, plan, recorder, healed_ms)?;
        deleter::audit(cluster, plan, recorder, deleted);
        until_idle(cluster, recorder, |_| {})?;
    }
    watcher::audit(cluster, recorder, watcher)?;
    if plan.rolling {
        scenarios::rolling_restart::run(cluster, plan, recorder)?;
    }
    if let Some(made) = made {
        let set = backup::finish(cluster, plan, recorder, &made)?;
        restore::run(cluster, plan, added.transaction_clients, recorder, &set)?;
    }
    if plan.has_shortage() {
        scenarios::exhaustion::run(plan, cluster.variation().history, recorder)?;
    }
    Ok(())
}

/// Starts the clients that send an `Idempotency-Key`.
fn start_clients_with_keys(cluster: &SimCluster, plan: &Rc<Plan>, added: Scenarios, recorder: &Rc<Recorder>) {
    recorder.may_have_receipts.set(added.has_repeaters || added.has_retries);
    if added.has_repeaters {
        transaction_client::start_repeaters(cluster, plan, recorder);
        past_client::start_repeater(cluster, plan, recorder);
    }
    if added.has_retries {
        scenarios::retries::start(cluster, plan, recorder);
    }
}

/// Injects faults until the clients are done, heals them, and lets the operator finish. Returns the wall time of the
/// healing.
fn run_faults(
    cluster: &mut SimCluster,
    plan: &Rc<Plan>,
    mut rotation: Option<SecretRotation>,
    recorder: &Rc<Recorder>,
) -> Result<u64, Violation> {
    let mut zone_cuts = ZoneCuts::new(plan);
    let variation = cluster.variation();
    let mut nemesis = Nemesis::new(plan, &variation.faults_off, &variation.faults_added);
    let mut slips = Slips::of(cluster, plan);
    let mut slowness = Slowness::of(plan);
    let mut operator = Operator::new(cluster, plan, recorder);
    until_idle(cluster, recorder, |cluster| {
        nemesis.tick(cluster, recorder);
        zone_cuts.tick(cluster, recorder);
        if let Some(slips) = &mut slips {
            slips.tick(cluster);
        }
        rotation.iter_mut().for_each(|rotation| rotation.tick(cluster));
        slowness.iter_mut().for_each(|slowness| slowness.tick(cluster));
        operator.iter_mut().for_each(|operator| operator.tick(cluster));
    })?;
    slowness.iter().for_each(|slowness| slowness.end(cluster));
    cluster.heal();
    let healed_ms = wall_ms_at(cluster.world.now());
    if let Some(operator) = &mut operator {
        until_concluded(cluster, operator, recorder)?;
    }
    // Without faults, the clients are often done before the first rotation is.
    while let Some(rotation) = rotation.as_mut().filter(|rotation| plan.faults.are_none() && !rotation.has_rotated()) {
        rotation.tick(cluster);
        advance(cluster, TICK)?;
    }
    Ok(healed_ms)
}

/// Reads the keys of each workload, after all faults are healed.
fn audit_keys(
    cluster: &mut SimCluster,
    plan: &Rc<Plan>,
    transaction_clients: u16,
    recorder: &Rc<Recorder>,
) -> Result<(), Violation> {
    let rt = cluster.world.boot(client_host(plan.clients), 1).remove(0);
    recorder.busy.set(1);
    let auditor = Client::new(&rt, plan.clients, plan, recorder);
    rt.spawn(audit(auditor, Rc::clone(plan), Rc::clone(recorder)));
    until_idle(cluster, recorder, |_| {})?;
    if plan.contenders > 0 {
        cas_client::audit(cluster, plan, recorder);
        counter_client::audit(cluster, plan, recorder);
        until_idle(cluster, recorder, |_| {})?;
    }
    if transaction_clients > 0 {
        transaction_client::audit(cluster, plan, recorder);
        until_idle(cluster, recorder, |_| {})?;
    }
    Ok(())
}

/// Runs the cluster until the operator's last membership change has ended.
fn until_concluded(cluster: &mut SimCluster, operator: &mut Operator, recorder: &Recorder) -> Result<(), Violation> {
    let until = cluster.world.now() + MEMBERSHIP_TIMEOUT;
    let streamed_before = operator.streaming_time();
    while !operator.conclude(cluster) {
        let excused = operator.streaming_time().saturating_sub(streamed_before).min(STREAMING_TIME_MAX);
        if cluster.world.now() > until + excused {
            return Err(Violation("the members do not come to rest".to_owned()));
        }
        advance(cluster, TICK)?;
        recorder.check()?;
    }
    recorder.count(|counts| counts.excused_move_rate += u64::from(cluster.world.now() > until));
    Ok(())
}

fn until_all_serve(cluster: &mut SimCluster) -> Result<(), Violation> {
    let until = cluster.world.now() + START_TIMEOUT;
    while !cluster.all_serve() {
        if cluster.world.now() > until {
            return Err(Violation("not all nodes start".to_owned()));
        }
        cluster.world.run_for(TICK);
        cluster.poll_nodes()?;
    }
    Ok(())
}

/// Advances the simulation by `span`.
fn advance(cluster: &mut SimCluster, span: Duration) -> Result<(), Violation> {
    let until = cluster.world.now() + span;
    while cluster.world.now() < until {
        cluster.world.run_for(TICK);
        cluster.poll_nodes()?;
    }
    Ok(())
}

/// Advances the simulation until every client is done. `meanwhile` is called before each tick.
fn until_idle(
    cluster: &mut SimCluster,
    recorder: &Recorder,
    mut meanwhile: impl FnMut(&mut SimCluster),
) -> Result<(), Violation> {
    let until = cluster.world.now() + WORKLOAD_TIMEOUT;
    while recorder.busy.get() > 0 {
        if cluster.world.now() > until {
            return Err(Violation("clients do not finish".to_owned()));
        }
        meanwhile(cluster);
        cluster.world.run_for(TICK);
        cluster.poll_nodes()?;
        recorder.check()?;
    }
    Ok(())
}

/// Reads every key at every node. All faults are healed, so every request must succeed.
async fn audit(mut client: Client, plan: Rc<Plan>, recorder: Rc<Recorder>) {
    let get = |key, how, level| ClientRequest { ask: Operation::get(key, how), level };
    if plan.faults.flip {
        // Reading a corrupt block makes the node detect it and repair it in the background.
        client.execute(1, &[scan_of_all(&plan)]).await;
        client.sleep(SCRUB_WAIT).await;
    }
    let mut requests = Vec::new();
    // Single replicas can be checked before any read repair in two cases. With anti-entropy, they must be equal even in
    // keys that no client has read. Otherwise, if no hint can be lost, they must have all acknowledged writes.
    let unread = match plan.repair_every {
        Some(_) => Some(ReadKind::Last),
        None => plan.keeps_all_hints().then_some(ReadKind::Healed),
    };
    if let Some(how) = unread {
        for (key, node) in key_node_pairs(&plan) {
            requests.push((node, get(key, how, ConsistencyLevel::One)));
        }
    }
    for key in 0..plan.keys {
        requests.push((1, get(key, ReadKind::Get, ConsistencyLevel::All)));
    }
    let last = requests.len();
    for (key, node) in key_node_pairs(&plan) {
        requests.push((node, get(key, ReadKind::Last, ConsistencyLevel::One)));
    }
    for node in 1..=plan.nodes {
        requests.push((node, scan_of_all(&plan)));
        requests.push((node, put_to_all(&plan, &recorder)));
    }
    for (at, (node, op)) in requests.into_iter().enumerate() {
        if at == last {
            client.sleep(READ_REPAIR_WAIT).await;
        }
        let text = format!("node {node} does not serve although all is healed: {op:?}");
        if !client.execute(node, &[op]).await {
            for node in 1..=plan.nodes {
                client.record_metrics(node).await;
            }
            recorder.report_violation(text);
            break;
        }
    }
    recorder.busy.set(0);
}

/// Returns a put to all replicas of a key outside the range that the clients use.
fn put_to_all(plan: &Plan, recorder: &Recorder) -> ClientRequest {
    let ask = Operation::Put { key: plan.keys, value: recorder.next_value() };
    ClientRequest { ask, level: ConsistencyLevel::All }
}

/// Returns a scan of all keys on all replicas.
fn scan_of_all(plan: &Plan) -> ClientRequest {
    let ask = Operation::Scan(Rows { from: 0, to: plan.keys - 1, rows_max: None });
    let level = ConsistencyLevel::All;
    ClientRequest { ask, level }
}

/// Returns every pair of a key and a node.
fn key_node_pairs(plan: &Plan) -> impl Iterator<Item = (u16, u16)> + use<> {
    let nodes = plan.nodes;
    (0..plan.keys).flat_map(move |key| (1..=nodes).map(move |node| (key, node)))
}

#[cfg(test)]
mod tests;
