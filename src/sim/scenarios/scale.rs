//! Scenario: a fault-free cluster with more cores or members than the test host has. It measures the cost of requests
//! by counting network operations, not by timing them.

use std::rc::Rc;
use std::time::Duration;

use crate::checker::response::Reply;
use crate::cluster::ring::Ring;
use crate::http::Method;
use crate::rt::sim::net::Traffic;
use crate::sim::client::client_host;
use crate::sim::cluster::{HostResources, SimCluster};
use crate::sim::connection::{Connection, plain_request};
use crate::sim::plan::Plan;
use crate::sim::recorder::Recorder;
use crate::sim::{CONNECT_WAIT, Violation};

const VALUE_BYTES: usize = 100;
/// The number of sequential requests on each connection.
const REQUESTS_PER_CONNECTION: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(10);
/// The precision with which the end of a load is detected. It is fine, because the members' background traffic is
/// counted too.
const STEP: Duration = Duration::from_millis(1);

/// A cluster with N = 3, W = R = 2, one shard for each core, and the group separator `::`.
pub struct ScaleCluster {
    cluster: SimCluster,
    recorder: Rc<Recorder>,
}

/// The mean network operations per request, summed over all nodes.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    pub sends: f64,
    pub receives: f64,
    pub bytes_sent: f64,
}

impl ScaleCluster {
    /// Starts `nodes` nodes, at least three, and gives them time to connect.
    #[must_use]
    pub fn start(nodes: u16, cores: u16) -> ScaleCluster {
        let mut plan = Plan {
            nodes,
            shards: cores,
            replication_factor: 3,
            write_quorum: 2,
            read_quorum: 2,
            virtual_nodes: 10,
            zones: false,
            secret: false,
            timeout: TIMEOUT,
            repair_every: None,
            changes: None,
            ..Plan::draw(0, nodes)
        };
        plan.options.memtable_bytes = 1 << 20;
        plan.options.wal_records_per_group_max = 512;
        let large =
            HostResources { cores: cores.into()..=cores.into(), request_bytes: None, ..HostResources::of(&plan) };
        let recorder = Rc::default();
        let cluster = SimCluster::new(&Rc::new(plan), "::".parse().expect("a valid separator"), large, &recorder);
        cluster.world.run_for(CONNECT_WAIT);
        ScaleCluster { cluster, recorder }
    }

    /// Returns the highest number of links of any node, counting both outbound and inbound links.
    #[must_use]
    pub fn links(&self) -> u64 {
        self.traffic().map(|traffic| traffic.sockets).max().unwrap_or(0)
    }

    fn traffic(&self) -> impl Iterator<Item = Traffic> {
        self.cluster.node_ids().map(|node| self.cluster.world.traffic(node))
    }

    fn traffic_totals(&self) -> [u64; 3] {
        self.traffic().fold([0; 3], |[sends, receives, bytes], socket| {
            [sends + socket.sends, receives + socket.receives, bytes + socket.bytes_sent]
        })
    }

    /// Puts values over this many concurrent connections, or gets the values that were put. Every request must succeed.
    pub fn load(&self, method: Method, connections: usize) -> Result<Cost, Violation> {
        let clients = (0..connections).zip(self.cluster.node_ids().cycle());
        self.measure(clients.collect(), move |id, index| {
            plain_request(method, &format!("{id}-{index}"), || vec![b'v'; VALUE_BYTES])
        })
    }

    /// Fills one key group for each connection, and returns the cost of scanning them. Each client connects to a
    /// replica of its group, as it cannot help doing with three members.
    pub fn scan_groups(&self, connections: usize) -> Result<Cost, Violation> {
        let ring = Ring::new(&self.cluster.topology(&Vec::from_iter(self.cluster.node_ids())));
        let client = |id| {
            let hash = self.cluster.partitioner.hash(format!("{id}::").as_bytes());
            (id, ring.replicas(hash.slice())[0].0 + 1)
        };
        let clients: Vec<(usize, u16)> = (0..connections).map(client).collect();
        self.measure(clients.clone(), |id, index| {
            plain_request(Method::Put, &format!("{id}::{index}"), || vec![b'v'; VALUE_BYTES])
        })?;
        self.measure(clients, |id, _| format!("GET /scan?prefix={id}:: HTTP/1.1\r\nHost: node\r\n\r\n").into_bytes())
    }

    /// Runs clients, each with its id and its node. `request` makes a request from the id and a running number.
    fn measure(
        &self,
        clients: Vec<(usize, u16)>,
        request: impl Fn(usize, usize) -> Vec<u8> + Copy + 'static,
    ) -> Result<Cost, Violation> {
        let connections = clients.len();
        let world = &self.cluster.world;
        let before = self.traffic_totals();
        let rt = world.boot(client_host(*self.cluster.node_ids().end()), 1).remove(0);
        self.recorder.busy.set(connections);
        for (id, node) in clients {
            rt.spawn(run_client(
                Connection::new(&rt),
                node,
                move |index| request(id, index),
                Rc::clone(&self.recorder),
            ));
        }
        while self.recorder.busy.get() > 0 {
            world.run_for(STEP);
        }
        let after = self.traffic_totals();
        // Gives the nodes time to close their ends of the connections.
        world.run_for(100 * STEP);
        self.recorder.check()?;
        let each = |at: usize| (after[at] - before[at]) as f64 / (connections * REQUESTS_PER_CONNECTION) as f64;
        Ok(Cost { sends: each(0), receives: each(1), bytes_sent: each(2) })
    }
}

async fn run_client(mut connection: Connection, node: u16, request: impl Fn(usize) -> Vec<u8>, recorder: Rc<Recorder>) {
    for index in 0..REQUESTS_PER_CONNECTION {
        let requests = [request(index)];
        let (reply, _) = connection.send(node, &requests, TIMEOUT).await.remove(0);
        if !matches!(reply, Reply::Answer { status: 200, .. }) {
            recorder.report_violation(format!("node {node}: {}", reply.show()));
        }
    }
    connection.close();
    recorder.busy.update(|busy| busy - 1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn a_scan_of_a_group_sends_as_much_in_a_large_cluster_as_in_a_small_one() {
        let [small, large] =
            [(3, 1), (9, 4)].map(|(nodes, cores)| ScaleCluster::start(nodes, cores).scan_groups(48).unwrap());
        // The ratio of the sends varies with the order of tasks, from 1.14 to 1.30. Only in the large cluster do values
        // cross the network, because a member of the small one has every key.
        assert!(large.sends <= 1.3 * small.sends && large.bytes_sent <= 1.2 * small.bytes_sent, "{small:?} {large:?}");
    }

    #[test]
    #[ignore = "long run"]
    fn links_grow_with_the_cores_and_the_sends_of_a_request_do_not() {
        let [one, many] = [1, 8].map(|cores| {
            let cluster = ScaleCluster::start(3, cores);
            let load = |method| cluster.load(method, 24 * usize::from(cores)).unwrap();
            (load(Method::Put).sends + load(Method::Get).sends, cluster.links())
        });
        assert!(many.0 <= 1.5 * one.0 && many.1 <= 8 * one.1, "{one:?} {many:?}");
    }
}
