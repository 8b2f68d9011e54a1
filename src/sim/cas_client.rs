//! A simulated client that runs the compare-and-set workload (`checker::cas_workload`), beside the other clients and on
//! separate keys.

use std::rc::Rc;
use std::time::Duration;

use super::client::client_host;
use super::cluster::SimCluster;
use super::connection::Connection;
use super::plan::Plan;
use super::recorder::Recorder;
use crate::checker::cas_workload;
use crate::checker::cas_workload::{CasOp, FIRST_KEY};
use crate::checker::encoding::{Encoding, Keys};
use crate::checker::response::Reply;
use crate::rt::Rt;

/// The id of the first such client, which is above those of the ordinary clients.
const FIRST_ID: u16 = 300;
/// The number of requests in each burst. This client sends as many bursts as the ordinary clients.
const OPS_PER_BURST: usize = 2;
const KEYS: std::ops::Range<u16> = FIRST_KEY..FIRST_KEY + 2;

struct CasClient {
    rt: Rt,
    workload: cas_workload::CasWorkload,
    plan: Rc<Plan>,
    recorder: Rc<Recorder>,
    connection: Connection,
}

/// Starts all compare-and-set clients of the plan.
pub(super) fn start(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    for id in 0..plan.contenders {
        let it = CasClient::new(cluster, id, plan, recorder);
        it.rt.clone().spawn(it.work());
    }
}

/// Starts a client that reads the workload's keys through every node. All faults are healed, so every read must
/// succeed.
pub(super) fn audit(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    let mut it = CasClient::new(cluster, plan.contenders, plan, recorder);
    it.rt.clone().spawn(async move {
        for node in 1..=it.plan.nodes {
            for key in KEYS {
                it.execute(node, &CasOp::get(key), true).await;
            }
        }
        it.finish();
    });
}

impl CasClient {
    fn new(cluster: &SimCluster, id: u16, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> CasClient {
        let rt = cluster.world.boot(client_host(FIRST_ID + id), 1).remove(0);
        let encoding = Encoding {
            keys: Keys::Prefixed("c".to_owned()),
            value_bytes_max: plan.value_bytes_max,
        };
        recorder.busy.update(|busy| busy + 1);
        CasClient {
            workload: cas_workload::CasWorkload::new(id, plan.seed, encoding),
            plan: Rc::clone(plan),
            recorder: Rc::clone(recorder),
            connection: Connection::new(&rt),
            rt,
        }
    }

    async fn work(mut self) {
        for _ in 0..self.plan.bursts {
            let node = self
                .recorder
                .target_node(&self.plan, self.workload.rng.u16(1..=self.plan.nodes));
            // The first key is preferred, so that the clients often conflict.
            let key = self.workload.rng.u16(KEYS).min(self.workload.rng.u16(KEYS));
            for _ in 0..OPS_PER_BURST {
                let op = self.workload.next(key, self.recorder.next_value());
                if !self.execute(node, &op, self.plan.faults.are_none()).await {
                    self.rt
                        .sleep(Duration::from_millis(self.workload.rng.u64(1..200)))
                        .await;
                }
            }
            // All clients begin their bursts at the same instants.
            let period_ns = self.plan.think_ms_max * 500_000;
            self.rt
                .sleep(Duration::from_nanos(
                    period_ns - self.rt.now().0 % period_ns,
                ))
                .await;
        }
        self.finish();
    }

    fn finish(mut self) {
        self.connection.close();
        self.recorder.busy.update(|busy| busy - 1);
    }

    /// Sends and records one request, and returns true if it was carried out. If `must_succeed` is true, a failure is a
    /// violation.
    async fn execute(&mut self, node: u16, op: &CasOp, must_succeed: bool) -> bool {
        let (request, invoke) = (self.workload.request(op).bytes("node"), self.rt.now());
        let timeout = self.plan.timeout * 2 + Duration::from_secs(1);
        let (reply, complete) = self
            .connection
            .send(node, &[request], timeout)
            .await
            .remove(0);
        let done = matches!(
            reply,
            Reply::Answer {
                status: 200 | 404 | 412,
                ..
            }
        );
        let is_excused = self.recorder.is_excused(invoke, &reply);
        let recorded = match self.workload.record_reply(op, (invoke, complete), &reply) {
            _ if must_succeed && !done && !is_excused => {
                Err("refused although nothing is wrong".to_owned())
            }
            recorded => recorded,
        };
        match recorded {
            Ok(call) => call.into_iter().for_each(|call| self.recorder.call(call)),
            Err(what) => self
                .recorder
                .report_violation(format!("node {node}, {op:?}: {what}: {}", reply.show())),
        }
        done
    }
}
