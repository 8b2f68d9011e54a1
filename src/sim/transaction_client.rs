//! Simulated clients that mix transactions with other requests (`checker::transactions`), on keys of their own.
//!
//! All of them work on one group of keys until its history is full, and then on the next. No client returns to a group
//! before the audit, so the nodes must finish its interrupted transactions by themselves.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use super::SCRUB_WAIT;
use super::cluster::SimCluster;
use super::conditional_client::{CROWD_CLIENTS, ConditionalClient};
use super::connection::json_request;
use super::plan::Plan;
use super::recorder::Recorder;
use super::repeater::{Repeater, gets_receipt};
use super::report::Report;
use crate::checker::encoding::Keys;
use crate::checker::record::Anomaly;
use crate::checker::response::Reply;
use crate::checker::transactions;
use crate::checker::transactions::Versions;
use crate::checker::transactions::call::{Action, Call, CallResult, Operation};
use crate::checker::transactions::workload::Workload;
use crate::http::Method;
use crate::rt::sim::wall_ms_at;

/// The id of the client that audits. The other clients have the following ids.
const AUDITOR_ID: u16 = 900;
/// The clients that repeat their writes. The last is in the crowd.
const REPEATER_IDS: [u16; 3] = [920, 921, 922];
/// The number of the first key, which no other workload of the simulator comes near.
const FIRST_KEY: u16 = 1_000;
const KEYS_PER_GROUP: u16 = 3;
const KEY_PREFIX: &str = "t";
/// A majority scan precedes one in this many requests.
const SCAN_ONE_IN: u8 = 32;

struct TransactionClient {
    client: ConditionalClient,
    workload: Workload,
    keys: Keys,
    is_in_crowd: bool,
    /// Present if the client repeats its writes with an `Idempotency-Key`.
    repeater: Option<Repeater>,
}

/// Starts `count` clients that use any node.
pub(super) fn start(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>, count: u16) {
    for id in 1..=count {
        let client = TransactionClient::new(cluster, AUDITOR_ID + id, plan, recorder);
        client.client.rt.clone().spawn(client.work(Workload::next));
    }
}

/// Adds a crowd to `count` such clients. It writes one key through one node, so its transactions form groups.
pub(super) fn start_crowd(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>, count: u16) {
    for id in (count + 1..).take(CROWD_CLIENTS.into()) {
        let client =
            TransactionClient { is_in_crowd: true, ..TransactionClient::new(cluster, AUDITOR_ID + id, plan, recorder) };
        client.client.rt.clone().spawn(client.work(Workload::next_on_popular_key));
    }
}

/// Adds clients that repeat their writes.
pub(super) fn start_repeaters(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    for id in REPEATER_IDS {
        let mut client = TransactionClient::new(cluster, id, plan, recorder);
        client.repeater = Some(Repeater::new(id, plan.seed));
        client.is_in_crowd = REPEATER_IDS.last() == Some(&id);
        let draw = if client.is_in_crowd { Workload::next_on_popular_key } else { Workload::next };
        client.client.rt.clone().spawn(client.work(draw));
    }
}

/// Starts a client that checks that no transaction is left half applied, and that all keys can be written. All faults
/// are healed, so every request must succeed.
pub(super) fn audit(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    let client = TransactionClient::new(cluster, AUDITOR_ID, plan, recorder);
    client.client.rt.clone().spawn(client.audit());
}

/// Checks the history of each group of keys.
pub(super) fn check(plan: &Plan, recorder: &Recorder) -> Result<(), Anomaly> {
    for (&key, calls) in recorder.transaction_calls.borrow().iter() {
        let versions =
            transactions::check(calls, plan.clocks().unwrap_or_default()).map_err(|text| Anomaly { key, text })?;
        recorder.count(|counts| counts.excused_lock_ballot += u64::from(versions == Versions::OrLockBallot));
    }
    Ok(())
}

/// Adds what a node has counted since its start, given its metrics for Prometheus.
fn count_paths(counts: &mut Report, metrics: &str) {
    for (count, family, label) in [
        (&mut counts.merged, "kvstore_merged_transactions_total", ""),
        (&mut counts.fast_writes, "kvstore_fast_paths_total", "\"write\""),
        (&mut counts.fast_commits, "kvstore_fast_paths_total", "\"commit\""),
        (&mut counts.fast_writes_renumbered, "kvstore_fast_path_fallbacks_total", "\"new_version\""),
        (&mut counts.fast_writes_queried, "kvstore_fast_path_fallbacks_total", "\"version_query\""),
        (&mut counts.fast_commits_prepared, "kvstore_fast_path_fallbacks_total", "\"prepare\""),
        (&mut counts.fast_rounds, "kvstore_fast_paths_total", "\"round\""),
        (&mut counts.fast_transactions, "kvstore_fast_paths_total", "\"transaction\""),
        (&mut counts.fast_rounds_declined, "kvstore_fast_path_fallbacks_total", "\"proposer\""),
        (&mut counts.fast_rounds_in_doubt, "kvstore_fast_path_fallbacks_total", "\"settle\""),
        (&mut counts.fast_transactions_validated, "kvstore_fast_path_fallbacks_total", "\"validate\""),
        (&mut counts.fast_applies_prepared, "kvstore_fast_path_fallbacks_total", "\"apply\""),
    ] {
        let line = metrics.lines().find(|line| line.starts_with(family) && line.contains(label));
        *count += line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(0);
    }
}

/// Returns the group that a key belongs to.
fn group_of(key: u16) -> Range<u16> {
    let first = key - (key - FIRST_KEY) % KEYS_PER_GROUP;
    first..first + KEYS_PER_GROUP
}

impl TransactionClient {
    fn new(cluster: &SimCluster, id: u16, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> TransactionClient {
        let client = ConditionalClient::new(cluster, id, plan, recorder);
        TransactionClient {
            client,
            workload: Workload::new(id, plan.seed),
            keys: Keys::Prefixed(KEY_PREFIX.to_owned()),
            is_in_crowd: false,
            repeater: None,
        }
    }

    /// Returns the group of keys for the next request.
    fn current_group(&self) -> Range<u16> {
        let histories = self.client.recorder.transaction_calls.borrow();
        group_of(match histories.last_key_value() {
            Some((first, calls)) if transactions::is_full(calls) => first + KEYS_PER_GROUP,
            Some((first, _)) => *first,
            None => FIRST_KEY,
        })
    }

    /// Sends one request for each burst of the plan. `draw` has the parameters of [`Workload::next`].
    async fn work(mut self, mut draw: impl FnMut(&mut Workload, Range<u16>, u64) -> Operation) {
        let plan = Rc::clone(&self.client.plan);
        let recorder = Rc::clone(&self.client.recorder);
        let must_succeed = plan.faults.are_none();
        self.client.may_time_out = plan.has_short_timeout();
        for _ in 0..plan.bursts {
            let node = if self.is_in_crowd {
                self.client.node_of_crowd()
            } else {
                recorder.target_node(&plan, self.workload.rng.u16(1..=plan.nodes))
            };
            if self.workload.rng.u8(..SCAN_ONE_IN) == 0 {
                self.get(node, &format!("/scan?prefix={KEY_PREFIX}&consistency=quorum"), must_succeed).await;
            }
            self.workload.now_ms = plan.clocks().map(|_| wall_ms_at(self.client.rt.now()));
            let keys = self.current_group();
            let operation = draw(&mut self.workload, keys, recorder.next_value());
            if let None | Some(CallResult::Unknown) = self.execute(node, operation, "quorum", must_succeed).await {
                let pause = Duration::from_millis(self.workload.rng.u64(1..400));
                self.client.rt.sleep(pause).await;
            }
            self.client.await_next_burst().await;
        }
        self.client.finish();
    }

    /// Checks that no record is left, before any request can finish a transaction. It then compares a scan with reads.
    async fn audit(mut self) {
        self.audit_records().await;
        let scanned = self.scan().await;
        for first in (FIRST_KEY..self.current_group().end).step_by(KEYS_PER_GROUP.into()) {
            let node = self.workload.rng.u16(1..=self.client.plan.nodes);
            for key in group_of(first) {
                let read = Operation::Single(Action::Read.on(key));
                let shown = scanned.get(&self.keys.name(key));
                if let Some(CallResult::Done(states)) = self.execute(node, read, "all", true).await
                    && states[0].value.map(|balance| balance.to_string()).as_ref() != shown
                {
                    self.client
                        .recorder
                        .report_violation(format!("key {key} is {shown:?} in a scan, and then {}", states[0]));
                }
            }
            let items = group_of(first).map(|key| Action::Increment { by: 1, min: None }.on(key));
            self.execute(node, Operation::Transaction(items.collect()), "quorum", true).await;
        }
        self.client.finish();
    }

    /// Checks that every node has released all of its records, and counts the paths that its requests have taken.
    async fn audit_records(&mut self) {
        for node in 1..=self.client.plan.nodes {
            let metrics = self.get(node, "/metrics?format=prometheus", true).await.unwrap_or_default();
            self.client.recorder.count(|counts| count_paths(counts, &metrics));
            let records = metrics.lines().find(|line| line.starts_with("kvstore_transaction_records"));
            if !records.is_some_and(|line| line.ends_with(" 0")) {
                let text = format!("node {node} has records left: {records:?}");
                self.client.recorder.report_violation(text);
            }
        }
    }

    /// Returns the newest value of each key. A scan that meets a flipped bit fails, and is repeated after the repair.
    async fn scan(&mut self) -> BTreeMap<String, String> {
        let target = format!("/scan?prefix={KEY_PREFIX}&consistency=all");
        for must_succeed in [!self.client.plan.faults.flip, true] {
            if let Some(body) = self.get(1, &target, must_succeed).await {
                return serde_json::from_str(&body).expect("a node sends JSON");
            }
            self.client.rt.sleep(SCRUB_WAIT).await;
        }
        BTreeMap::new()
    }

    /// Returns the body of a successful response.
    async fn get(&mut self, node: u16, target: &str, must_succeed: bool) -> Option<String> {
        let request = json_request(Method::Get, target, None);
        let body = |_, reply: &Reply| match reply {
            Reply::Answer { status: 200, body, .. } => Ok(String::from_utf8(body.clone()).ok()),
            _ => Ok(None),
        };
        self.client.execute(node, (&target, request), must_succeed, body).await.1
    }

    /// Sends and records one request; see [`ConditionalClient::execute`].
    async fn execute(
        &mut self,
        node: u16,
        operation: Operation,
        consistency: &str,
        must_succeed: bool,
    ) -> Option<CallResult> {
        let keys = &self.keys;
        let recorder = Rc::clone(&self.client.recorder);
        let group = group_of(operation.items()[0].key).start;
        let interpret = |(invoke, complete), reply: &Reply| {
            let result = operation.result(keys, reply)?;
            if let None | Some(CallResult::Unknown) = result {
                let text = format!("node {node}, {operation}: {}", reply.show());
                recorder.add_step(complete, Some(group), text);
            }
            let operation = operation.clone();
            Ok(result.map(|result| Call { invoke, complete, operation, result }))
        };
        let call = match self.repeater.as_mut().filter(|_| gets_receipt(&self.client.plan, &operation)) {
            Some(repeater) => repeater.execute(&self.client, node, &operation, keys).await?,
            None => {
                let request = (&operation, operation.request(keys, consistency).bytes("node"));
                self.client.execute(node, request, must_succeed, interpret).await.1?
            }
        };
        self.workload.observe(&call);
        recorder.transaction_call(group, call.clone());
        Some(call.result)
    }
}

#[cfg(test)]
mod tests;
