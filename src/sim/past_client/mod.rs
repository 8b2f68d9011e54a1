//! Simulated clients that write keys of their own, and others that read the past of those keys (`checker::past`).

mod reader;
pub(super) mod retention;
pub(super) mod slips;
#[cfg(test)]
mod tests;
mod weak_writes;

use std::rc::Rc;
use std::time::Duration;

use self::reader::Reader;
use super::cluster::SimCluster;
use super::conditional_client::{CROWD_CLIENTS, ConditionalClient};
use super::plan::Plan;
use super::recorder::Recorder;
use super::repeater::{Repeater, gets_receipt};
use crate::checker::encoding::Keys;
use crate::checker::past::workload::{self, KEYS, MIXED_KEY, WEAK_KEY};
use crate::checker::record::Anomaly;
use crate::checker::response::Reply;
use crate::checker::transactions::call::{Call, CallResult, Operation};
use crate::rt::sim::wall_ms_at;

const WRITER_IDS: [u16; 2] = [940, 941];
const REPEATER_ID: u16 = 942;
const WEAK_WRITER_ID: u16 = 945;
const FIRST_CROWD_ID: u16 = 946;
const READER_IDS: [u16; 2] = [950, 951];
const KEY_PREFIX: &str = "h";

fn keys() -> Keys {
    Keys::Prefixed(KEY_PREFIX.to_owned())
}

/// Starts the writers and the readers, if the nodes keep history.
pub(super) fn start(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    let Some(retention) = cluster.variation().history else {
        return;
    };
    for id in WRITER_IDS {
        let client = ConditionalClient::new(cluster, id, plan, recorder);
        client.rt.clone().spawn(write_bursts(client, id, None));
    }
    // In half of the seeds, a crowd writes one key. In half of those, that key also has plain writes.
    let popular = [None, None, Some(MIXED_KEY), Some(MIXED_KEY + 1)][fastrand::Rng::with_seed(plan.seed).usize(..4)];
    for id in (FIRST_CROWD_ID..FIRST_CROWD_ID + CROWD_CLIENTS).filter(|_| popular.is_some()) {
        let client = ConditionalClient::new(cluster, id, plan, recorder);
        client.rt.clone().spawn(write_bursts(client, id, popular));
    }
    if weak_writes::suits(plan) {
        let client = ConditionalClient::new(cluster, WEAK_WRITER_ID, plan, recorder);
        client.rt.clone().spawn(weak_writes::write_pairs(client));
    }
    for id in READER_IDS {
        let reader = Reader::new(cluster, id, plan, recorder, retention);
        reader.client.rt.clone().spawn(reader.work());
    }
}

/// Adds a writer that repeats its writes with an `Idempotency-Key`, if the nodes keep history.
pub(super) fn start_repeater(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    if cluster.variation().history.is_none() {
        return;
    }
    let client = ConditionalClient::new(cluster, REPEATER_ID, plan, recorder);
    let mut repeater = Repeater::new(REPEATER_ID, plan.seed);
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ u64::from(REPEATER_ID) << 32);
    client.rt.clone().spawn(async move {
        for _ in 0..client.plan.bursts {
            let node = client.recorder.target_node(&client.plan, rng.u16(1..=client.plan.nodes));
            let value = client.recorder.next_value().cast_signed();
            let operation = workload::draw(&mut rng, value, Some(wall_ms_at(client.rt.now())));
            if operation.items()[0].key != WEAK_KEY
                && gets_receipt(&client.plan, &operation)
                && let Some(call) = repeater.execute(&client, node, &operation, &keys()).await
            {
                record_write(&client.recorder, node, call);
            }
            client.await_next_burst().await;
        }
        client.finish();
    });
}

/// Starts a client that reads the past after all faults are healed, if the nodes keep history.
pub(super) fn audit(cluster: &SimCluster, plan: &Plan, recorder: &Rc<Recorder>) {
    if let Some(retention) = cluster.variation().history {
        let reader = Reader::new(cluster, READER_IDS[0], plan, recorder, retention);
        reader.client.rt.clone().spawn(reader.audit());
    }
}

pub(super) fn check(plan: &Plan, recorder: &Recorder) -> Result<(), Anomaly> {
    let calls = recorder.past_calls.borrow();
    let orders_keys = plan.clocks().is_some();
    let excused = calls.check(orders_keys).map_err(|text| Anomaly { key: KEYS.start, text })?;
    recorder.count(|counts| {
        counts.excused_preempted_attempt += excused.preempted_attempts;
        counts.excused_skipped_write += excused.skipped_writes;
        counts.excused_unordered_keys += if orders_keys { 0 } else { calls.snapshots.len() as u64 };
    });
    Ok(())
}

/// Writes as a member of a crowd if there is a `popular` key.
async fn write_bursts(mut client: ConditionalClient, id: u16, popular: Option<u16>) {
    let plan = Rc::clone(&client.plan);
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ u64::from(id) << 32);
    for _ in 0..plan.bursts {
        let node = client.recorder.target_node(&plan, rng.u16(1..=plan.nodes));
        let now_ms = plan.clocks().map(|_| wall_ms_at(client.rt.now()));
        let value = client.recorder.next_value().cast_signed();
        let (node, operation) = match popular {
            Some(key) => (client.node_of_crowd(), workload::draw_on_popular_key(&mut rng, key, value, now_ms)),
            None => (node, workload::draw(&mut rng, value, now_ms)),
        };
        if !write(&mut client, node, operation).await {
            client.rt.sleep(Duration::from_millis(rng.u64(1..400))).await;
        }
        client.await_next_burst().await;
    }
    client.finish();
}

/// Sends and records a write. Returns true if it was carried out.
async fn write(client: &mut ConditionalClient, node: u16, operation: Operation) -> bool {
    let interpret = |(invoke, complete), reply: &Reply| {
        let result = operation.result(&keys(), reply)?.unwrap_or(CallResult::Rejected { item: 0, version: None });
        Ok((*reply != Reply::Unasked).then(|| Call { invoke, complete, operation: operation.clone(), result }))
    };
    let level = if operation.items()[0].key == WEAK_KEY { "one" } else { "quorum" };
    let request = (&operation, operation.request(&keys(), level).bytes("node"));
    let (is_done, call) = client.execute(node, request, false, interpret).await;
    if let Some(call) = call {
        record_write(&client.recorder, node, call);
    }
    is_done
}

fn record_write(recorder: &Recorder, node: u16, call: Call) {
    recorder.add_step(call.complete, Some(KEYS.start), format!("node {node}, {call}"));
    recorder.past_calls.borrow_mut().writes.push(call);
}
