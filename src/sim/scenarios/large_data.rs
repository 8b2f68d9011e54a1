//! Scenario: megabytes of rows amid crashes and membership changes. Only so much data makes scans stream, cursors read
//! ahead and batches take several steps, and only so many batches are under way when the epoch changes.

use std::rc::Rc;
use std::time::Duration;

use crate::base::hash::partitioner::Partitioner;
use crate::sim::cluster::{HostResources, SimCluster};
use crate::sim::past_client::retention::Retention;
use crate::sim::plan::{Changes, Faults, Plan};
use crate::sim::prefix_client::{self, Workload};
use crate::sim::recorder::Recorder;
use crate::sim::variation::Variation;
use crate::sim::{
    CONNECT_WAIT, CONVERGENCE_WAIT, Violation, advance, check_run, run_faults, until_all_serve, until_idle, watcher,
};

/// The clients with hundreds of keys. The others send small batches back to back.
const LARGE_CLIENTS: u16 = 3;
const CLIENTS: u16 = 12;

/// True for one seed in fifty, because the scenario takes as long as several others.
pub(in crate::sim) fn is_selected(seed: u64) -> bool {
    seed % 50 == 47
}

/// Runs the scenario in a new cluster, with the storage settings of the plan.
pub(in crate::sim) fn run(plan: &Plan, history: Option<Retention>) -> Result<(), Violation> {
    let plan = Rc::new(enlarged(plan));
    let recorder = Rc::default();
    let host = HostResources {
        cores: 2..=2,
        request_bytes: None,
        disk_bytes: None,
        variation: Variation::for_large_data(history),
    };
    let mut cluster = SimCluster::new(&plan, Partitioner::UNGROUPED, host, &recorder);
    // A simulated connection whose buffer stays full carries ever smaller packets.
    cluster.world.widen_sockets();
    let simulated = run_phases(&mut cluster, &plan, &recorder);
    check_run(&cluster, &plan, &recorder, simulated).map(drop)
}

fn enlarged(plan: &Plan) -> Plan {
    let mut options = plan.options.clone();
    options.memtable_bytes = options.memtable_bytes.max(256 << 10);
    options.wal_segment_bytes = 1 << 20;
    options.wal_records_per_group_max = 512;
    options.keys_per_block_max = 64;
    options.gc_grace = Duration::from_secs(3600);
    Plan {
        nodes: 3,
        shards: 1,
        replication_factor: 2,
        write_quorum: 2,
        read_quorum: 2,
        zones: false,
        timeout: Duration::from_secs(2),
        repair_every: None,
        bursts: 12,
        think_ms_max: 600,
        value_bytes_max: 6_000,
        faults: Faults { crashes: true, ..Faults::default() },
        victim: None,
        fault_ms: 2_000,
        changes: Some(Changes { founders: 2, varies_replication_factor: false, pause_ms: 1_000, move_rate: 64 << 20 }),
        options,
        ..plan.clone()
    }
}

fn run_phases(cluster: &mut SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> Result<(), Violation> {
    until_all_serve(cluster)?;
    let watcher = watcher::start(cluster, plan, recorder, 0);
    advance(cluster, CONNECT_WAIT)?;
    let start = |number| {
        let only_puts = number >= LARGE_CLIENTS;
        let scale = if only_puts { 1 } else { 60 };
        let workload = Workload { number, scale, only_puts };
        (workload, prefix_client::start(cluster, plan, recorder, workload))
    };
    let clients: Vec<_> = (0..CLIENTS).map(start).collect();
    run_faults(cluster, plan, None, recorder)?;
    advance(cluster, CONVERGENCE_WAIT)?;
    until_all_serve(cluster)?;
    for (workload, directories) in clients {
        prefix_client::audit(cluster, plan, recorder, workload, directories);
    }
    until_idle(cluster, recorder, |_| {})?;
    watcher::audit(cluster, recorder, watcher)
}
