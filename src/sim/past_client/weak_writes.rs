//! Writes that one replica acknowledges, and the conditions under which a read of the past must have them.

use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;

use super::write;
use crate::checker::past::workload;
use crate::checker::response::Reply;
use crate::http::Method;
use crate::sim::conditional_client::ConditionalClient;
use crate::sim::connection::json_request;
use crate::sim::plan::Plan;

/// True if a plan has weak writes. The replica that acknowledges one must stay a replica, and keep its rows.
pub(super) fn suits(plan: &Plan) -> bool {
    let faults = plan.faults;
    // A slow clock can date a weak write before a tombstone that has been purged, and so bring its key back.
    let may_undo_deletions = faults.skews && plan.short_grace().is_some();
    plan.changes.is_none() && !faults.new_disk && !faults.flip && !faults.rot && !may_undo_deletions
}

/// Writes twice through each chosen node, so that its hints have several versions of the key.
pub(super) async fn write_pairs(mut client: ConditionalClient) {
    let plan = Rc::clone(&client.plan);
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x7765_616b);
    for _ in 0..plan.bursts / 2 {
        let node = client.recorder.target_node(&plan, rng.u16(1..=plan.nodes));
        for _ in 0..2 {
            let operation = workload::draw_weak(&mut rng, client.recorder.next_value().cast_signed());
            write(&mut client, node, operation).await;
        }
        client.rt.sleep(Duration::from_millis(rng.u64(1..=2 * plan.think_ms_max))).await;
    }
    client.finish();
}

/// True if every hint of the run has been delivered. The writes must have ended at least a timeout ago.
pub(super) async fn are_hints_delivered(client: &mut ConditionalClient) -> bool {
    let plan = Rc::clone(&client.plan);
    // A restart can lose hints, and resets the count of those that were dropped.
    if !suits(&plan) || !plan.keeps_all_hints() {
        return false;
    }
    for node in 1..=plan.nodes {
        let interpret = |_, reply: &Reply| match reply {
            Reply::Answer { body, .. } => Ok(serde_json::from_slice::<Value>(body).ok()),
            _ => Ok(None),
        };
        let request = (&"/metrics", json_request(Method::Get, "/metrics", None));
        let (_, metrics) = client.execute(node, request, false, interpret).await;
        if !metrics.is_some_and(|metrics| metrics["hints_dropped"] == 0 && metrics["hint_bytes"] == 0) {
            return false;
        }
    }
    true
}
