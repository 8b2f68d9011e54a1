//! Scenario: a cluster starts under load, and is then restarted node by node, as an orchestrator does it. The next node
//! is stopped only when `/ready` of all nodes returns 200.
//!
//! No faults are injected meanwhile. As behind a load balancer, clients use only nodes that report themselves ready,
//! and no request may fail.

use std::rc::Rc;
use std::time::Duration;

use crate::checker::response::Reply;
use crate::sim::client::{Client, client_host};
use crate::sim::cluster::SimCluster;
use crate::sim::connection::Connection;
use crate::sim::plan::{Faults, Plan};
use crate::sim::recorder::Recorder;
use crate::sim::{START_TIMEOUT, Violation, advance, until_idle};

/// The interval at which the orchestrator probes the nodes' readiness.
const PROBE_EVERY: Duration = Duration::from_millis(200);
/// The timeout of a readiness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The percentage of scans. A scan needs several nodes until it ends, so a restart affects it most.
const SCAN_PERCENT: u8 = 20;
/// The maximum pause of a client between requests.
const THINK_MS_MAX: u64 = 200;

/// True if the node reports itself ready.
pub(in crate::sim) async fn is_ready(connection: &mut Connection, node: u16) -> bool {
    let probe = b"GET /ready HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec();
    let replies = connection.send(node, &[probe], PROBE_TIMEOUT).await;
    matches!(replies[..], [(Reply::Answer { status: 200, .. }, _)])
}

/// Restarts all nodes at once and then one by one, while clients check that no request fails.
pub(in crate::sim) fn run(cluster: &mut SimCluster, plan: &Plan, recorder: &Rc<Recorder>) -> Result<(), Violation> {
    let mut fault_free = Plan {
        // In a plan without faults, a refused request is a violation.
        faults: Faults::default(),
        victim: None,
        // A response that closes its connection would leave the requests pipelined behind it unanswered.
        burst_max: 1,
        think_ms_max: THINK_MS_MAX,
        ..plan.clone()
    };
    // An explicit consistency level could fail, because one replica is down at times.
    fault_free.op_mix.explicit = 0;
    fault_free.op_mix.scan = SCAN_PERCENT;
    let fault_free = Rc::new(fault_free);
    cluster.restart_all()?;
    recorder.rolling.set(true);
    for id in 0..plan.clients {
        // The ids up to that of the auditor are in use.
        let id = id + plan.clients + 1;
        let rt = cluster.world.boot(client_host(id), 1).remove(0);
        rt.spawn(Client::new(&rt, id, &fault_free, recorder).work_during_restart());
    }
    recorder.busy.set(usize::from(plan.clients));
    let rolled = cluster.node_ids().try_for_each(|node| {
        until_ready(cluster, recorder)?;
        cluster.step(&format!("node {node} is restarted in its turn"));
        cluster.stop(node);
        recorder.count(|counts| counts.rolled += 1);
        Ok(())
    });
    rolled.and_then(|()| until_ready(cluster, recorder))?;
    recorder.rolling.set(false);
    until_idle(cluster, recorder, |_| {})
}

/// Waits until all nodes run and report themselves ready.
fn until_ready(cluster: &mut SimCluster, recorder: &Recorder) -> Result<(), Violation> {
    let until = cluster.world.now() + START_TIMEOUT;
    let rt = cluster.world.boot(client_host(u16::from(u8::MAX)), 1).remove(0);
    let mut connection = Connection::new(&rt);
    let mut ready = false;
    while !ready {
        if cluster.world.now() > until {
            return Err(Violation("not all nodes get ready".to_owned()));
        }
        advance(cluster, PROBE_EVERY)?;
        recorder.check()?;
        ready = cluster.all_serve();
        for node in cluster.node_ids() {
            ready = ready && cluster.world.run(&rt, is_ready(&mut connection, node));
        }
    }
    connection.close();
    Ok(())
}
