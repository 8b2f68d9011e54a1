//! Scenario: clients exhaust the memory and the small disks of a cluster, which must always be able to recover.
//!
//! 1. Many clients put large values until each is refused.
//! 2. All nodes are killed, and restart on their full disks.
//! 3. The acknowledged values are read, and all keys are deleted.
//! 4. Puts must work again at every node, without intervention.
//!
//! Throughout, no node may exit, and requests may hold no more memory than their budget.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::SMALL_REQUEST_BYTES_MAX;
use crate::checker::response::Reply;
use crate::http::Method;
use crate::rt::Rt;
use crate::sim::client::client_host;
use crate::sim::cluster::{HostResources, SimCluster};
use crate::sim::connection::{Connection, plain_request};
use crate::sim::past_client::retention::Retention;
use crate::sim::plan::Plan;
use crate::sim::recorder::Recorder;
use crate::sim::{CONNECT_WAIT, Violation, advance, until_all_serve, until_idle};

/// The value size, which is large enough that a request must reserve memory from the budget.
const VALUE_BYTES: usize = SMALL_REQUEST_BYTES_MAX + 4096;
/// The memory budget, which is enough for two such requests at a time.
const REQUEST_BYTES: u64 = 4 << 20;
const DISK_BYTES_PER_SHARD: u64 = 10 << 20;
const CLIENTS: u16 = 8;
/// A client stops filling the disks after this many refusals.
const REFUSALS: u32 = 3;
/// How long a request is retried, and so how long deleted values may keep their disk space.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Runs the scenario in a new cluster with the plan's configuration.
pub(in crate::sim) fn run(plan: &Plan, history: Option<Retention>, recorder: &Rc<Recorder>) -> Result<(), Violation> {
    let mut plan = plan.clone();
    plan.shards = plan.shards.min(2);
    // Frequent anti-entropy passes would read the whole disk each time.
    plan.repair_every = None;
    plan.changes = None;
    // The node reduces these sizes to fit the small disk, as it does with the defaults.
    plan.options.memtable_bytes = 1 << 20;
    plan.options.wal_segment_bytes = 256 << 10;
    let mut small = HostResources {
        request_bytes: Some(REQUEST_BYTES),
        disk_bytes: Some(DISK_BYTES_PER_SHARD * u64::from(plan.shards)),
        ..HostResources::of(&plan)
    };
    small.variation.history = history;
    let mut cluster = SimCluster::new(&Rc::new(plan), Partitioner::UNGROUPED, small, recorder);
    cluster.world.widen_sockets();
    cluster.step("a new cluster, with little memory and small disks");
    let keys = Rc::default();
    run_clients(&mut cluster, recorder, &keys, Client::fill)?;
    for node in cluster.node_ids() {
        cluster.terminate(node, node % 2 == 0);
    }
    run_clients(&mut cluster, recorder, &keys, Client::verify_and_delete)?;
    run_clients(&mut cluster, recorder, &keys, Client::put_again)
}

/// The keys that were put, each with whether that was acknowledged.
type Keys = Rc<RefCell<Vec<(String, bool)>>>;

/// Waits until all nodes serve, then runs `work` on all clients concurrently.
fn run_clients<F: Future<Output = Result<(), String>> + 'static>(
    cluster: &mut SimCluster,
    recorder: &Rc<Recorder>,
    keys: &Keys,
    work: impl Fn(Client) -> F,
) -> Result<(), Violation> {
    until_all_serve(cluster)?;
    advance(cluster, CONNECT_WAIT)?;
    recorder.busy.set(usize::from(CLIENTS));
    for id in 0..CLIENTS {
        let rt = cluster.world.boot(client_host(id), 1).remove(0);
        let work = work(Client {
            connection: Connection::new(&rt),
            rt: rt.clone(),
            id,
            // Each node gets one client, and the last node gets all remaining ones.
            node: (id + 1).min(*cluster.node_ids().end()),
            keys: Rc::clone(keys),
            recorder: Rc::clone(recorder),
        });
        let recorder = Rc::clone(recorder);
        rt.spawn(async move {
            work.await.unwrap_or_else(|what| recorder.report_violation(what));
            recorder.busy.update(|busy| busy - 1);
        });
    }
    until_idle(cluster, recorder, |cluster| {
        let held = cluster.request_bytes_max();
        if held > REQUEST_BYTES / 4 * 5 {
            recorder.report_violation(format!("requests hold {held} bytes of {REQUEST_BYTES}"));
        }
    })
}

struct Client {
    rt: Rt,
    connection: Connection,
    id: u16,
    node: u16,
    keys: Keys,
    recorder: Rc<Recorder>,
}

impl Client {
    async fn fill(mut self) -> Result<(), String> {
        let mut refusals = 0;
        for n in 0.. {
            let key = format!("{n}-{}", self.id);
            // If only some replicas are full, the outcome is unknown.
            let (status, _) = self.send(Method::Put, &key, &[200, 503, 507]).await?;
            self.keys.borrow_mut().push((key, status == 200));
            self.recorder.count(|counts| counts.full += u64::from(status == 507));
            if status != 200 {
                refusals += 1;
                if refusals == REFUSALS {
                    break;
                }
                self.rt.sleep(RETRY_PAUSE).await;
            }
        }
        Ok(())
    }

    async fn verify_and_delete(mut self) -> Result<(), String> {
        let keys = Rc::clone(&self.keys);
        for (key, is_stored) in std::iter::from_fn(|| keys.borrow_mut().pop()) {
            if is_stored && self.send(Method::Get, &key, &[200]).await?.1 != value_of(&key) {
                return Err(format!("{key} has another value than was put"));
            }
            self.send(Method::Delete, &key, &[200]).await?;
            self.send(Method::Get, &key, &[404]).await?;
        }
        Ok(())
    }

    async fn put_again(mut self) -> Result<(), String> {
        let key = format!("again-{}", self.id);
        self.send(Method::Put, &key, &[200]).await.map(drop)
    }

    /// Sends a request with consistency `all`, and retries transient failures until the response has a status in
    /// `expected`.
    async fn send(&mut self, method: Method, key: &str, expected: &[u16]) -> Result<(u16, Vec<u8>), String> {
        let request = plain_request(method, &format!("{key}?consistency=all"), || value_of(key));
        let requests = [request];
        let node = self.node;
        let until = self.rt.now() + RETRY_TIMEOUT;
        loop {
            let (reply, now) = self.connection.send(node, &requests, RETRY_TIMEOUT).await.remove(0);
            let is_transient = match reply {
                Reply::Answer { status, body, .. } if expected.contains(&status) => {
                    return Ok((status, body));
                }
                Reply::Answer { status: 507, .. } => method == Method::Put,
                Reply::Answer { status, .. } => matches!(status, 503 | 504),
                _ => false,
            };
            let text = format!("node {node}, {method:?} {key}: {:.300}", reply.show());
            if !is_transient || now > until {
                return Err(text);
            }
            self.recorder.step(now, &text);
            self.rt.sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns the value of a key, which is random and therefore incompressible.
fn value_of(key: &str) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(crc32fast::hash(key.as_bytes()).into()).fill(&mut value);
    value
}
