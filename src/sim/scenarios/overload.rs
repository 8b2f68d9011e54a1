//! Scenario: clients ask more of a cluster with slow disks than it can do, and leave at any moment.
//!
//! Every write has keys of its own, so a final scan shows what became of it. A write that was answered with
//! `not_applied` must be absent, an acknowledged one present, and a transaction whole or absent. A client that only
//! closes its sending side must get an answer, and the cluster must serve again afterwards.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::hash::partitioner::Partitioner;
use crate::checker::response::Reply;
use crate::http::Method;
use crate::rt::sim::throttle::Limits;
use crate::sim::client::client_host;
use crate::sim::cluster::{HostResources, SimCluster};
use crate::sim::connection::{Connection, json_request};
use crate::sim::plan::{Faults, Plan};
use crate::sim::recorder::Recorder;
use crate::sim::rush::{Exchange, Patience, Rush, is_overloaded};
use crate::sim::{CONNECT_WAIT, CONVERGENCE_WAIT, Violation, advance, until_all_serve};

const RUSH_SPAN: Duration = Duration::from_secs(4);
/// The disks recover after this time at the latest. If they answer nothing during the rush, no limit begins, and the
/// admitted requests could outlast any client.
const SLOW_SPAN_MAX: Duration = Duration::from_secs(40);
const EXCHANGES_PER_SECOND: u32 = 300;
const VALUE_BYTES: usize = 1500;
/// The counter that all transactions increment.
const POPULAR_KEY: &str = "popular";

/// What the clients of one exchange ask for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    Put,
    /// Two puts, pipelined.
    Puts,
    Batch,
    Conditional,
    Transaction,
    Get,
    MultiGet,
    Scan,
}

const WRITES: [Work; 5] = [Work::Put, Work::Puts, Work::Batch, Work::Conditional, Work::Transaction];
const READS: [Work; 3] = [Work::Get, Work::MultiGet, Work::Scan];

/// True for one seed in eleven.
pub(in crate::sim) fn is_selected(seed: u64) -> bool {
    seed % 11 == 5
}

/// Runs the scenario in a new cluster, and returns the number of requests that were refused for overload.
pub(in crate::sim) fn run(plan: &Plan) -> Result<u64, Violation> {
    let plan = Rc::new(simplified(plan));
    let recorder: Rc<Recorder> = Rc::default();
    let host = HostResources { request_bytes: None, ..HostResources::of(&plan) };
    let mut cluster = SimCluster::new(&plan, Partitioner::UNGROUPED, host, &recorder);
    let describe = |Violation(what)| Violation(format!("SEED={}: under overload, {what}\n{plan:?}", plan.seed));
    run_phases(&mut cluster, &plan).map_err(describe)
}

fn simplified(plan: &Plan) -> Plan {
    let mut options = plan.options.clone();
    options.memtable_bytes = 128 << 10;
    options.wal_segment_bytes = 256 << 10;
    options.gc_grace = Duration::from_secs(3600);
    let nodes = plan.nodes.min(3);
    let replication_factor = plan.replication_factor.min(nodes);
    Plan {
        nodes,
        replication_factor,
        shards: plan.shards.min(2),
        write_quorum: plan.write_quorum.min(replication_factor),
        read_quorum: plan.read_quorum.min(replication_factor),
        zones: false,
        timeout: Duration::from_secs(2),
        repair_every: None,
        faults: Faults::default(),
        victim: None,
        changes: None,
        options,
        ..plan.clone()
    }
}

fn run_phases(cluster: &mut SimCluster, plan: &Plan) -> Result<u64, Violation> {
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x7275_7368);
    cluster.world.widen_sockets();
    until_all_serve(cluster)?;
    advance(cluster, CONNECT_WAIT)?;
    for node in cluster.node_ids() {
        let limits = Limits { operations_per_second: rng.u64(50..200), bytes_per_second: rng.u64(150_000..400_000) };
        cluster.disk(node).set_limits(Some(limits));
    }
    let rt = cluster.world.boot(client_host(0), 1).remove(0);
    if rng.bool() {
        cluster.world.reset_on_close(client_host(0));
    }
    let [first, second] = [(); 2].map(|()| WRITES[rng.usize(..WRITES.len())]);
    let mix = [first, first, first, second, READS[rng.usize(..READS.len())]];
    let work_of = move |number: u64| mix[number as usize % mix.len()];
    let rush = Rush::new(&rt, cluster.node_ids());
    let timeout_ms = rng.u64(120..700);
    let mut client_rng = rng.fork();
    rush.offer(EXCHANGES_PER_SECOND, RUSH_SPAN, move |number| {
        (requests(work_of(number), number), draw_patience(&mut client_rng, timeout_ms))
    });
    if rng.u8(..3) == 0 {
        advance(cluster, RUSH_SPAN.mul_f64(rng.f64()))?;
        cluster.pause(rng.u16(cluster.node_ids()), Duration::from_millis(rng.u64(100..1500)));
    }
    let slow_until = cluster.world.now() + SLOW_SPAN_MAX;
    while !rush.is_done() && cluster.world.now() < slow_until {
        advance(cluster, Duration::from_millis(100))?;
    }
    for node in cluster.node_ids() {
        cluster.disk(node).set_limits(None);
    }
    while !rush.is_done() {
        advance(cluster, Duration::from_millis(100))?;
    }
    advance(cluster, CONVERGENCE_WAIT)?;

    let scan = [json_request(Method::Get, "/scan?consistency=all", None)];
    let scanned = cluster.world.run(&rt, async { Connection::new(&rt).send(1, &scan, CONVERGENCE_WAIT).await });
    let Reply::Answer { status: 200, body, .. } = &scanned[0].0 else {
        return Err(Violation(format!("the final scan got {}", scanned[0].0.show())));
    };
    let stored = serde_json::from_slice(body).map_err(|error| Violation(format!("the final scan: {error}")))?;
    let exchanges = rush.exchanges.take();
    check(&exchanges, work_of, &stored).map_err(Violation)?;
    check_recovery(cluster, &rush, mix)?;
    Ok(exchanges.iter().flat_map(|exchange| &exchange.replies).filter(|reply| is_overloaded(&reply.0)).count() as u64)
}

/// Most clients have the same timeout, and the others leave at any moment.
fn draw_patience(rng: &mut fastrand::Rng, timeout_ms: u64) -> Patience {
    let after_us = if rng.u8(..5) == 0 { rng.u64(..2000 * timeout_ms) } else { 1000 * timeout_ms };
    let after = Duration::from_micros(after_us);
    if rng.bool() { Patience::Closes(after) } else { Patience::HalfCloses(after) }
}

fn key(number: u64, part: usize) -> String {
    format!("{:04}-{part}", number * 7919 % 10_000)
}

fn requests(work: Work, number: u64) -> Vec<Vec<u8>> {
    let mut rng = fastrand::Rng::with_seed(number);
    let value: String = (0..VALUE_BYTES).map(|_| rng.alphanumeric()).collect();
    let put =
        |part, query| json_request(Method::Put, &format!("/kv/{}{query}", key(number, part)), Some(value.as_bytes()));
    let post =
        |target, items: Value| json_request(Method::Post, target, Some(json!({"items": items}).to_string().as_bytes()));
    let item = |part| json!({"key": key(number, part), "value": value});
    let get = |target: String| json_request(Method::Get, &target, None);
    let mut old_key = || key(rng.u64(..=number), 0);
    match work {
        Work::Put => vec![put(0, "")],
        Work::Puts => vec![put(0, ""), put(1, "")],
        Work::Batch => vec![post("/batch", json!([item(0), item(1)]))],
        Work::Conditional => vec![put(0, "?if=absent")],
        Work::Transaction => vec![post("/txn", json!([item(0), item(1), {"key": POPULAR_KEY, "by": 1}]))],
        Work::Get => vec![get(format!("/kv/{}", old_key()))],
        Work::MultiGet => vec![get(format!("/mget?key={}&key={}&key={}", old_key(), old_key(), old_key()))],
        Work::Scan => vec![get(format!("/scan?start={}&limit=3", old_key()))],
    }
}

/// Returns whether a write must be present or absent, or `None` if either is correct.
fn is_applied(reply: &Reply) -> Option<bool> {
    match reply {
        Reply::Answer { status: 200, .. } => Some(true),
        Reply::Answer { body, .. } => {
            let error: Value = serde_json::from_slice(body).ok()?;
            (error["outcome"] == "not_applied").then_some(false)
        }
        Reply::Unasked => Some(false),
        Reply::Lost | Reply::Nonsense(_) => None,
    }
}

fn check(
    exchanges: &[Exchange],
    work_of: impl Fn(u64) -> Work,
    stored: &BTreeMap<String, String>,
) -> Result<(), String> {
    let mut transactions = 0;
    for Exchange { number, sent_at, patience, replies } in exchanges {
        let work = work_of(*number);
        let is_stored = [0, 1].map(|part| stored.contains_key(&key(*number, part)));
        for (at, (reply, ended_at)) in replies.iter().enumerate() {
            let parts = match work {
                Work::Put | Work::Puts | Work::Conditional => &is_stored[at..=at],
                Work::Batch | Work::Transaction => &is_stored[..],
                Work::Get | Work::MultiGet | Work::Scan => &[],
            };
            let is_wrong = match reply {
                Reply::Lost => matches!(patience, Patience::HalfCloses(_)),
                Reply::Answer { status, .. } => !matches!(status, 200 | 404 | 503 | 504),
                Reply::Nonsense(_) => true,
                Reply::Unasked => false,
            };
            let is_partial = work == Work::Transaction && is_stored[0] != is_stored[1];
            if is_wrong || is_partial || is_applied(reply).is_some_and(|applied| parts.contains(&!applied)) {
                let request = format!("request {at} of exchange {number} at {sent_at:?}, which {patience:?}");
                let reply = format!("{:.300} at {ended_at:?}", reply.show());
                return Err(format!("{request}, got {reply}, and its keys are stored: {parts:?}"));
            }
        }
        transactions += u64::from(work == Work::Transaction && is_stored[0]);
    }
    let counted = stored.get(POPULAR_KEY).map_or("0", String::as_str);
    if counted != transactions.to_string() {
        return Err(format!("{transactions} transactions have taken effect, but their counter is {counted}"));
    }
    Ok(())
}

/// Checks that a burst of the same requests is served, which no limit would admit.
fn check_recovery(cluster: &mut SimCluster, rush: &Rc<Rush>, mix: [Work; 5]) -> Result<(), Violation> {
    let work = if mix[0] == Work::Transaction { Work::Put } else { mix[0] };
    let patience = Patience::Closes(CONVERGENCE_WAIT);
    rush.offer(100_000, Duration::from_micros(500), move |number| (requests(work, number), patience));
    while !rush.is_done() {
        advance(cluster, Duration::from_millis(100))?;
    }
    let exchanges = rush.exchanges.take();
    match exchanges.iter().flat_map(|exchange| &exchange.replies).find(|reply| is_applied(&reply.0) != Some(true)) {
        Some((reply, _)) => Err(Violation(format!("a later write got {}", reply.show()))),
        None => Ok(()),
    }
}
