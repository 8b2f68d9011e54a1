//! A simulated client that runs the counter workload (`checker::counters`), beside the other clients and on separate
//! keys.

use std::rc::Rc;
use std::time::Duration;

use super::cluster::SimCluster;
use super::conditional_client::ConditionalClient;
use super::plan::Plan;
use super::recorder::Recorder;
use crate::checker::counters::call::CounterOp;
use crate::checker::counters::workload::{CounterRequest, CounterWorkload, FIRST_KEY};
use crate::checker::encoding::Keys;

/// The id of the first such client, which is above those of the compare-and-set clients.
const FIRST_ID: u16 = 350;
/// The number of requests in each burst.
const OPS_PER_BURST: usize = 2;
/// The clients move on to a new key after this many bursts, because each write with an unknown outcome weakens the
/// check of its key.
const BURSTS_PER_KEY: usize = 8;

struct CounterClient {
    client: ConditionalClient,
    workload: CounterWorkload,
}

/// Returns the number of counter clients. Half of the plans with conditional writes have any. It uses a separate
/// generator.
fn count(plan: &Plan) -> u16 {
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x696e_6372);
    [0, 0, 3, 6][rng.usize(..4)] * u16::from(plan.contenders > 0)
}

/// Starts all counter clients of the plan.
pub(super) fn start(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    for id in 0..count(plan) {
        let client = CounterClient::new(cluster, id, plan, recorder);
        client.client.rt.clone().spawn(client.work());
    }
}

/// Starts a client that increments and reads every counter. All faults are healed, so every request must succeed.
pub(super) fn audit(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    if count(plan) == 0 {
        return;
    }
    let mut client = CounterClient::new(cluster, count(plan), plan, recorder);
    client.client.rt.clone().spawn(async move {
        for key in FIRST_KEY..=key_of(client.client.plan.bursts) {
            let expiry_ms = client.client.rt.wall_ms() + 60_000;
            for op in [CounterOp::Get, CounterOp::Increment { max: None, expiry_ms }] {
                let node = client.workload.rng.u16(1..=client.client.plan.nodes);
                let wall_ms = client.client.rt.wall_ms();
                client.execute(node, &CounterRequest { key, op, wall_ms }, true).await;
            }
        }
        client.client.finish();
    });
}

fn key_of(burst: usize) -> u16 {
    FIRST_KEY + (burst / BURSTS_PER_KEY) as u16
}

impl CounterClient {
    fn new(cluster: &SimCluster, id: u16, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> CounterClient {
        CounterClient {
            client: ConditionalClient::new(cluster, FIRST_ID + id, plan, recorder),
            workload: CounterWorkload::new(id, plan.seed, Keys::Prefixed("n".to_owned())),
        }
    }

    async fn work(mut self) {
        let plan = Rc::clone(&self.client.plan);
        for burst in 0..plan.bursts {
            let node = self.workload.rng.u16(1..=plan.nodes);
            for _ in 0..OPS_PER_BURST {
                let node = self.client.recorder.target_node(&plan, node);
                let unique = self.client.recorder.next_value();
                let wall_ms = self.client.rt.wall_ms();
                let request = self.workload.next(key_of(burst), unique, wall_ms);
                if !self.execute(node, &request, plan.faults.are_none()).await {
                    let pause = Duration::from_millis(self.workload.rng.u64(1..200));
                    self.client.rt.sleep(pause).await;
                }
            }
            self.client.await_next_burst().await;
        }
        self.client.finish();
    }

    /// Sends and records one request; see [`ConditionalClient::execute`].
    async fn execute(&mut self, node: u16, op: &CounterRequest, must_succeed: bool) -> bool {
        let CounterClient { client, workload } = self;
        let request = (op, workload.request(op).with_json_errors().bytes("node"));
        let (is_done, call) =
            client.execute(node, request, must_succeed, |span, reply| workload.record_reply(op, span, reply)).await;
        if let Some(call) = call {
            client.recorder.counter_call(call);
        }
        is_done
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::{Faults, NODES_MAX, Plan};
    use super::super::run_plan;
    use super::{FIRST_KEY, count};
    use crate::base::bugs;
    use crate::base::bugs::Bug;

    /// Returns short runs on three replicas, in which broken links make several nodes propose for the same key.
    fn contended_plans() -> impl Iterator<Item = Plan> {
        let plans = (0..3_000).map(|seed| Plan::draw(seed, NODES_MAX));
        let plans = plans.filter(|plan| plan.replication_factor == 3 && count(plan) == 6 && !plan.has_shortage());
        plans.map(|plan| Plan {
            clients: 1,
            contenders: 1,
            bursts: 40,
            think_ms_max: 20,
            fault_ms: 20,
            rolling: false,
            victim: None,
            changes: None,
            repair_every: None,
            value_bytes_max: 0,
            faults: Faults { resets: true, ..Faults::default() },
            ..plan
        })
    }

    #[test]
    #[ignore = "long run"]
    fn injected_bugs_in_counters_are_caught() {
        let counter_key = format!("key {}", FIRST_KEY / 100);
        for bug in [
            Bug::IncrementsLost,
            Bug::IncrementsAppliedTwice,
            Bug::IncrementResultRepeated,
            Bug::ExpiryReplaced,
            Bug::ExpiryUnchanged,
        ] {
            bugs::inject(Some(bug));
            let caught = contended_plans().find_map(|plan| {
                let violation = run_plan(&plan).err().filter(|violation| violation.0.contains(&counter_key))?;
                Some((plan, violation))
            });
            bugs::inject(None);
            let (plan, violation) = caught.unwrap_or_else(|| panic!("no client sees {bug:?}"));
            eprintln!("{bug:?} is caught: {:.120}", violation.0);
            assert_eq!(run_plan(&plan).err(), None, "without {bug:?}");
        }
    }
}
