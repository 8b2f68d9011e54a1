//! Scenario: many mirrors resume their watches amid late rows, expiries and purges.
//!
//! Other workloads write the same keys again and again, which hides a missed change. This one writes each key once with
//! W = 1, and deletes some later.

use std::rc::Rc;
use std::time::Duration;

use crate::base::hash::partitioner::Partitioner;
use crate::http::Method;
use crate::rt::Rt;
use crate::sim::client::client_host;
use crate::sim::cluster::{HostResources, SimCluster};
use crate::sim::connection::{Connection, plain_request};
use crate::sim::plan::{Faults, Plan};
use crate::sim::recorder::Recorder;
use crate::sim::report::Report;
use crate::sim::variation::Variation;
use crate::sim::{CONNECT_WAIT, Violation, advance, check_run, run_faults, until_all_serve, watcher};

const NODES: u16 = 3;
const WORK_DURATION: Duration = Duration::from_secs(40);
const TTL_SECONDS_MAX: u64 = 15;
/// A few values fill a memtable, so that catch-ups read tables.
const VALUE_BYTES: usize = 700;
/// The number of earlier mirrors that resume at the end.
const MIRRORS: usize = 24;

/// True for one in thirteen of the seeds that have a watcher.
pub(in crate::sim) fn is_selected(seed: u64) -> bool {
    seed % 39 == 5
}

/// Runs the scenario in a new cluster.
pub(in crate::sim) fn run(plan: &Plan) -> Result<Report, Violation> {
    let plan = Rc::new(adapted(plan));
    let recorder = Rc::default();
    let host = HostResources { variation: Variation::for_mirrors(), ..HostResources::of(&plan) };
    let mut cluster = SimCluster::new(&plan, Partitioner::UNGROUPED, host, &recorder);
    let simulated = run_phases(&mut cluster, &plan, &recorder);
    check_run(&cluster, &plan, &recorder, simulated)
}

fn adapted(plan: &Plan) -> Plan {
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x6d69_7272);
    let purges = rng.u8(..3) == 0;
    let mut options = plan.options.clone();
    options.memtable_bytes = 16 << 10;
    options.keys_per_block_max = 16;
    options.gc_grace = Duration::from_secs(if purges { 1 } else { 3600 });
    let faults = Faults {
        cuts: rng.bool(),
        kills: true,
        crashes: true,
        stops: true,
        skews: rng.u8(..4) == 0,
        full_disks: rng.u8(..4) == 0,
        ..Faults::default()
    };
    Plan {
        nodes: NODES,
        shards: plan.shards.min(2),
        replication_factor: rng.u16(2..=NODES),
        write_quorum: 1,
        read_quorum: 1,
        zones: false,
        timeout: Duration::from_secs(1),
        repair_every: purges.then_some(Duration::from_secs(1)),
        faults,
        victim: None,
        fault_ms: 2_500,
        changes: None,
        options,
        ..plan.clone()
    }
}

fn run_phases(cluster: &mut SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> Result<(), Violation> {
    until_all_serve(cluster)?;
    let watcher = watcher::start(cluster, plan, recorder, MIRRORS);
    let rt = cluster.world.boot(client_host(0), 1).remove(0);
    recorder.busy.set(1);
    rt.spawn(write(rt.clone(), Rc::clone(plan), Rc::clone(recorder)));
    run_faults(cluster, plan, None, recorder)?;
    advance(cluster, Duration::from_secs(TTL_SECONDS_MAX))?;
    // No feed survives this, so each mirror depends on its durable positions.
    cluster.restart_all()?;
    until_all_serve(cluster)?;
    advance(cluster, CONNECT_WAIT)?;
    watcher::audit(cluster, recorder, watcher)
}

async fn write(rt: Rt, plan: Rc<Plan>, recorder: Rc<Recorder>) {
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x6f6e_6365);
    let mut connection = Connection::new(&rt);
    let until = rt.now() + WORK_DURATION;
    let mut key = 0;
    while rt.now() < until {
        key += 1;
        let (method, target) = match rng.u8(..4) {
            0 => (Method::Delete, format!("m{}", rng.u32(..key))),
            1 => (Method::Put, format!("m{key}?ttl={}", rng.u64(1..=TTL_SECONDS_MAX))),
            _ => (Method::Put, format!("m{key}")),
        };
        let request = plain_request(method, &target, || vec![b'v'; VALUE_BYTES]);
        connection.send(rng.u16(1..=NODES), &[request], plan.timeout).await;
        rt.sleep(Duration::from_millis(rng.u64(100..600))).await;
    }
    connection.close();
    recorder.busy.set(0);
}
