//! What the simulated compare-and-set, counter, transaction and prefix clients have in common: a host, a connection,
//! and the check that a request is refused only while something is wrong.

use std::fmt::Debug;
use std::rc::Rc;
use std::time::Duration;

use super::client::client_host;
use super::cluster::SimCluster;
use super::connection::Connection;
use super::excuses::Excuse;
use super::plan::Plan;
use super::recorder::Recorder;
use crate::base::history::read_time::ReadTime;
use crate::base::time::Instant;
use crate::checker::response::Reply;
use crate::rt::Rt;

/// The number of clients in a crowd.
pub(super) const CROWD_CLIENTS: u16 = 4;
/// The time after which a crowd moves to another node.
const CROWD_PERIOD: Duration = Duration::from_secs(2);

/// A client that sends one request at a time. It counts as busy until [`ConditionalClient::finish`].
pub(super) struct ConditionalClient {
    /// True if conflicts with transactions can outlast the plan's timeout.
    pub may_time_out: bool,
    pub rt: Rt,
    pub plan: Rc<Plan>,
    pub recorder: Rc<Recorder>,
    connection: Connection,
}

impl ConditionalClient {
    pub(super) fn new(cluster: &SimCluster, id: u16, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> ConditionalClient {
        let rt = cluster.world.boot(client_host(id), 1).remove(0);
        recorder.busy.update(|busy| busy + 1);
        ConditionalClient {
            may_time_out: false,
            plan: Rc::clone(plan),
            recorder: Rc::clone(recorder),
            connection: Connection::new(&rt),
            rt,
        }
    }

    /// Sends `request`, which encodes `op`. Returns true if it was carried out, and the call that `interpret` makes of
    /// the reply. An error of `interpret` is a violation, and so is a failed request if `must_succeed` is true.
    pub(super) async fn execute<Call>(
        &mut self,
        node: u16,
        (op, request): (&impl Debug, Vec<u8>),
        must_succeed: bool,
        interpret: impl FnOnce((Instant, Instant), &Reply) -> Result<Option<Call>, String>,
    ) -> (bool, Option<Call>) {
        self.connection.close_if_stale(&self.recorder);
        let invoke = self.rt.now();
        let timeout = self.plan.timeout * 2 + Duration::from_secs(1);
        let (reply, complete) = self.connection.send(node, &[request], timeout).await.remove(0);
        let is_done = matches!(reply, Reply::Answer { status: 200 | 404 | 412, .. });
        let excuse = || {
            let has_timed_out = complete.since(invoke) >= self.plan.timeout;
            let excuses = &self.recorder.excuses;
            excuses
                .for_refusal(node, invoke, &reply)
                .or((has_timed_out && self.may_time_out).then_some(Excuse::ShortTimeout))
                .or_else(|| excuses.for_slow_replicas(&reply).filter(|_| has_timed_out))
                .or_else(|| excuses.for_preemption(&self.plan, invoke, &reply))
        };
        let allowed = if must_succeed { self.recorder.require(is_done, excuse) } else { Ok(()) };
        let what = match allowed.and(interpret((invoke, complete), &reply)) {
            Ok(call) => return (is_done, call),
            Err(what) => what,
        };
        let text = format!("node {node}, {op:?}: {what}: {}", reply.show());
        self.recorder.report_violation(text);
        (is_done, None)
    }

    /// Returns the `X-KV-Cursor` of the last response.
    pub(super) fn cursor(&self) -> Option<&str> {
        self.connection.last_fields.cursor.as_deref()
    }

    /// Returns the `X-KV-At` of the last response.
    pub(super) fn read_time(&self) -> Option<ReadTime> {
        self.connection.last_fields.read_time
    }

    /// True if the last response has `X-KV-Skipped`.
    pub(super) fn has_skipped_replicas(&self) -> bool {
        self.connection.last_fields.has_skipped_replicas
    }

    /// Returns the node for the next request of a crowd, whose clients all use the same one for a while. Their
    /// transactions then commit in groups.
    pub(super) fn node_of_crowd(&self) -> u16 {
        let period = self.rt.now().0 / CROWD_PERIOD.as_nanos() as u64;
        self.recorder
            .target_node(&self.plan, fastrand::Rng::with_seed(self.plan.seed ^ period).u16(1..=self.plan.nodes))
    }

    /// Waits for the next burst. All clients begin their bursts at the same instants, so that their requests conflict
    /// or share rounds.
    pub(super) async fn await_next_burst(&self) {
        let period_ns = self.plan.think_ms_max * 500_000;
        let pause = Duration::from_nanos(period_ns - self.rt.now().0 % period_ns);
        self.rt.sleep(pause).await;
    }

    pub(super) fn finish(mut self) {
        self.connection.close();
        self.recorder.busy.update(|busy| busy - 1);
    }
}
