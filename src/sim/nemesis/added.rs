//! The disturbances that a variation can add to the faults of a plan.

use std::path::Path;
use std::time::Duration;

use crate::rt::sim::disk::Fault;
use crate::sim::client::client_host;
use crate::sim::cluster::SimCluster;
use crate::sim::connection::Connection;
use crate::sim::nemesis::action::AddedFault;

/// The id of the client that sends an operator's requests.
const ID: u16 = 990;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// About the number of disk operations with which a node starts.
const START_OPERATIONS: u64 = 150;

/// Injects a fault into a running node.
pub(super) fn inject(fault: AddedFault, node: u16, cluster: &mut SimCluster, rng: &mut fastrand::Rng) {
    match fault {
        AddedFault::LosePowerEverywhere => {
            for node in cluster.node_ids() {
                if cluster.is_running(node) {
                    cluster.terminate(node, true);
                }
            }
        }
        AddedFault::LosePowerAtStart => {
            cluster.restart_at_once(node, rng.bool());
            let disk = cluster.disk(node);
            disk.crash_at(disk.ops() + rng.u64(..START_OPERATIONS));
        }
        AddedFault::FailDiskAtStart => {
            cluster.restart_at_once(node, false);
            let fault = [Fault::Io, Fault::Full][rng.usize(..2)];
            cluster.fail_disk(node, fault, rng.u64(..START_OPERATIONS), rng.bool());
        }
        AddedFault::RefuseWrites => {
            let fault = [Fault::Full, Fault::ReadOnly][rng.usize(..2)];
            cluster.fail_disk(node, fault, rng.u64(..30), rng.bool());
        }
        AddedFault::DamageHints => {
            cluster.terminate(node, false);
            cluster.damage_file(node, Path::new("/data/hints"));
        }
        AddedFault::Compact => compact(node, cluster),
    }
}

/// Asks the node for a compaction, and for its state meanwhile. The other clients check that no row changes.
fn compact(node: u16, cluster: &SimCluster) {
    let rt = cluster.world.boot(client_host(ID), 1).remove(0);
    let requests = ["POST /compact", "GET /metrics", "GET /cluster", "GET /top?cluster=true", "GET /compact"]
        .map(|line| format!("{line} HTTP/1.1\r\nHost: node\r\n\r\n").into_bytes());
    let mut connection = Connection::new(&rt);
    rt.spawn(async move {
        connection.send(node, &requests, REQUEST_TIMEOUT).await;
    });
}
