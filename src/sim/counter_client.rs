//! A simulated client that runs the counter workload (`checker::counters`), beside the other clients and on separate
//! keys.

use std::rc::Rc;
use std::time::Duration;

use super::client::client_host;
use super::cluster::SimCluster;
use super::connection::Connection;
use super::plan::Plan;
use super::recorder::Recorder;
use crate::checker::counters::call::CounterOp;
use crate::checker::counters::workload::{CounterRequest, CounterWorkload, FIRST_KEY};
use crate::checker::encoding::Keys;
use crate::checker::response::Reply;
use crate::rt::Rt;

/// The id of the first such client, which is above those of the compare-and-set clients.
const FIRST_ID: u16 = 350;
/// The number of requests in each burst.
const OPS_PER_BURST: usize = 2;
/// The clients move on to a new key after this many bursts, because each write with an unknown outcome weakens the
/// check of its key.
const BURSTS_PER_KEY: usize = 8;

struct CounterClient {
    rt: Rt,
    workload: CounterWorkload,
    plan: Rc<Plan>,
    recorder: Rc<Recorder>,
    connection: Connection,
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
        let it = CounterClient::new(cluster, id, plan, recorder);
        it.rt.clone().spawn(it.work());
    }
}

/// Starts a client that increments and reads every counter. All faults are healed, so every request must succeed.
pub(super) fn audit(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    if count(plan) == 0 {
        return;
    }
    let mut it = CounterClient::new(cluster, count(plan), plan, recorder);
    it.rt.clone().spawn(async move {
        for key in FIRST_KEY..=key_of(it.plan.bursts) {
            let ends_ms = it.rt.wall_ms() + 60_000;
            for op in [CounterOp::Get, CounterOp::Increment { max: None, ends_ms }] {
                let (node, wall_ms) = (it.workload.rng.u16(1..=it.plan.nodes), it.rt.wall_ms());
                it.execute(node, &CounterRequest { key, op, wall_ms }, true)
                    .await;
            }
        }
        it.finish();
    });
}

fn key_of(burst: usize) -> u16 {
    FIRST_KEY + (burst / BURSTS_PER_KEY) as u16
}

impl CounterClient {
    fn new(
        cluster: &SimCluster,
        id: u16,
        plan: &Rc<Plan>,
        recorder: &Rc<Recorder>,
    ) -> CounterClient {
        let rt = cluster.world.boot(client_host(FIRST_ID + id), 1).remove(0);
        recorder.busy.update(|busy| busy + 1);
        CounterClient {
            workload: CounterWorkload::new(id, plan.seed, Keys::Prefixed("n".to_owned())),
            plan: Rc::clone(plan),
            recorder: Rc::clone(recorder),
            connection: Connection::new(&rt),
            rt,
        }
    }

    async fn work(mut self) {
        for burst in 0..self.plan.bursts {
            let node = self.workload.rng.u16(1..=self.plan.nodes);
            let node = self.recorder.target_node(&self.plan, node);
            for _ in 0..OPS_PER_BURST {
                let (unique, wall_ms) = (self.recorder.next_value(), self.rt.wall_ms());
                let request = self.workload.next(key_of(burst), unique, wall_ms);
                if !self
                    .execute(node, &request, self.plan.faults.are_none())
                    .await
                {
                    let pause = Duration::from_millis(self.workload.rng.u64(1..200));
                    self.rt.sleep(pause).await;
                }
            }
            // All clients begin their bursts at the same instants, so that their increments share rounds.
            let period_ns = self.plan.think_ms_max * 500_000;
            let pause = Duration::from_nanos(period_ns - self.rt.now().0 % period_ns);
            self.rt.sleep(pause).await;
        }
        self.finish();
    }

    fn finish(mut self) {
        self.connection.close();
        self.recorder.busy.update(|busy| busy - 1);
    }

    /// Sends and records one request, and returns true if it was carried out. If `must_succeed` is true, a failure is a
    /// violation.
    async fn execute(&mut self, node: u16, request: &CounterRequest, must_succeed: bool) -> bool {
        let (bytes, invoke) = (self.workload.request(request).bytes("node"), self.rt.now());
        let timeout = self.plan.timeout * 2 + Duration::from_secs(1);
        let (reply, complete) = self
            .connection
            .send(node, &[bytes], timeout)
            .await
            .remove(0);
        let is_done = matches!(
            reply,
            Reply::Answer {
                status: 200 | 404 | 412,
                ..
            }
        );
        let is_required = must_succeed && !self.recorder.is_excused(invoke, &reply);
        match self
            .workload
            .record_reply(request, (invoke, complete), &reply)
        {
            Ok(call) if is_done || !is_required => {
                call.into_iter()
                    .for_each(|call| self.recorder.counter_call(call));
            }
            recorded => {
                let what = recorded.err();
                let what = what
                    .as_deref()
                    .unwrap_or("refused although nothing is wrong");
                let text = format!("node {node}, {request:?}: {what}: {}", reply.show());
                self.recorder.report_violation(text);
            }
        }
        is_done
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::{Faults, NODES_MAX, Plan};
    use super::super::run;
    use super::{FIRST_KEY, count};
    use crate::base::injected_bugs;
    use crate::base::injected_bugs::CounterBug;

    /// Returns short runs on three replicas, in which broken links make several nodes propose for the same key.
    fn contended_plans() -> impl Iterator<Item = Plan> {
        let plans = (0..3_000).map(|seed| Plan::draw(seed, NODES_MAX));
        let plans = plans.filter(|it| it.copies == 3 && count(it) == 6 && !it.has_shortage());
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
            faults: Faults {
                resets: true,
                ..Faults::default()
            },
            ..plan
        })
    }

    #[test]
    fn injected_bugs_in_counters_are_caught() {
        let counter_key = format!("key {}", FIRST_KEY / 100);
        for bug in [
            CounterBug::IncrementsLost,
            CounterBug::AppliedTwice,
            CounterBug::NumberRepeated,
            CounterBug::ExpiryReplaced,
            CounterBug::ExpiryUnchanged,
        ] {
            injected_bugs::inject_counter_bug(Some(bug));
            let caught = contended_plans().find_map(|plan| {
                let violation = run(&plan).err().filter(|it| it.0.contains(&counter_key))?;
                Some((plan, violation))
            });
            injected_bugs::inject_counter_bug(None);
            let (plan, violation) = caught.unwrap_or_else(|| panic!("no client sees {bug:?}"));
            eprintln!("{bug:?} is caught: {:.120}", violation.0);
            assert_eq!(run(&plan).err(), None, "without {bug:?}");
        }
    }
}
