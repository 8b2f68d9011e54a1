//! A simulated client that runs the compare-and-set workload (`checker::cas_workload`), beside the other clients and on
//! separate keys.

use std::rc::Rc;
use std::time::Duration;

use super::cluster::SimCluster;
use super::conditional_client::ConditionalClient;
use super::plan::Plan;
use super::recorder::Recorder;
use crate::checker::cas_workload;
use crate::checker::cas_workload::{CasOp, FIRST_KEY};
use crate::checker::encoding::{Encoding, Keys};

/// The id of the first such client, which is above those of the ordinary clients.
const FIRST_ID: u16 = 300;
/// The number of requests in each burst. This client sends as many bursts as the ordinary clients.
const OPS_PER_BURST: usize = 2;
const KEYS: std::ops::Range<u16> = FIRST_KEY..FIRST_KEY + 2;

struct CasClient {
    client: ConditionalClient,
    workload: cas_workload::CasWorkload,
}

/// Starts all compare-and-set clients of the plan.
pub(super) fn start(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    for id in 0..plan.contenders {
        let client = CasClient::new(cluster, id, plan, recorder);
        client.client.rt.clone().spawn(client.work());
    }
}

/// Starts a client that reads the workload's keys through every node. All faults are healed, so every read must
/// succeed.
pub(super) fn audit(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    let mut client = CasClient::new(cluster, plan.contenders, plan, recorder);
    client.client.rt.clone().spawn(async move {
        for node in 1..=client.client.plan.nodes {
            for key in KEYS {
                client.execute(node, &CasOp::get(key), true).await;
            }
        }
        client.client.finish();
    });
}

impl CasClient {
    fn new(cluster: &SimCluster, id: u16, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> CasClient {
        let encoding = Encoding { keys: Keys::Prefixed("c".to_owned()), value_bytes_max: plan.value_bytes_max };
        let mut workload = cas_workload::CasWorkload::new(id, plan.seed, encoding);
        // The pages of the previous release do not report promises.
        workload.has_scans = !plan.mixes_releases();
        CasClient { client: ConditionalClient::new(cluster, FIRST_ID + id, plan, recorder), workload }
    }

    async fn work(mut self) {
        let plan = Rc::clone(&self.client.plan);
        for _ in 0..plan.bursts {
            let node = self.workload.rng.u16(1..=plan.nodes);
            // The first key is preferred, so that the clients often conflict.
            let key = self.workload.rng.u16(KEYS).min(self.workload.rng.u16(KEYS));
            for _ in 0..OPS_PER_BURST {
                let node = self.client.recorder.target_node(&plan, node);
                let op = self.workload.next(key, self.client.recorder.next_value());
                if !self.execute(node, &op, plan.faults.are_none()).await {
                    let pause = Duration::from_millis(self.workload.rng.u64(1..200));
                    self.client.rt.sleep(pause).await;
                }
            }
            self.client.await_next_burst().await;
        }
        self.client.finish();
    }

    /// Sends and records one request; see [`ConditionalClient::execute`].
    async fn execute(&mut self, node: u16, op: &CasOp, must_succeed: bool) -> bool {
        let CasClient { client, workload } = self;
        let request = (op, workload.request(op).with_json_errors().bytes("node"));
        let (is_done, call) =
            client.execute(node, request, must_succeed, |span, reply| workload.record_reply(op, span, reply)).await;
        if let Some(call) = call {
            client.recorder.call(call);
        }
        is_done
    }
}
