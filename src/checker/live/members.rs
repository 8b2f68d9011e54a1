//! Probes the nodes for their cluster's membership and replication factor before the clients start.

use std::io;
use std::time::Duration;

use serde_json::Value;

use super::timed_client::{REQUEST_TIMEOUT, TimedClient};
use super::{Node, Plan};
use crate::base::consistency::ConsistencyLevel;
use crate::checker::client_request::ClientRequest;
use crate::checker::history::ReadKind;
use crate::checker::request::Operation;
use crate::checker::response::Reply;
use crate::http::Method;
use crate::remote::connection::Connection;
use crate::remote::{Request, once};
use crate::rt::threaded::Clock;

/// An upper bound for the replication factor of any cluster.
const REPLICAS_MAX: u16 = 64;

/// The number of a key outside all generations.
const PROBE: u16 = u16::MAX;

/// Returns the indices of two nodes that belong to different clusters: the second does not find a key that the first
/// has just stored. Returns `None` if there are no such nodes, or if no node accepts writes now.
pub(crate) fn find_cluster_mismatch(plan: &Plan, nodes: &[Node], clock: Clock) -> io::Result<Option<(usize, usize)>> {
    // The probe uses majorities, whatever the run's quorums are, because any two majorities overlap.
    let level = ConsistencyLevel::Exactly(plan.replication_factor / 2 + 1);
    let mut http = TimedClient::new(plan, clock)?;
    let mut status = |ask: Operation, at: usize| {
        let timed = http.execute(&nodes[at], &ClientRequest { ask, level });
        match timed.reply {
            Reply::Answer { status, .. } => Some(status),
            _ => None,
        }
    };
    let key = PROBE;
    let value = 1;
    let takes = |at: &usize| status(Operation::Put { key, value }, *at) == Some(200);
    let Some(first) = (0..nodes.len()).find(takes) else {
        return Ok(None);
    };
    // A 400 means that this node has a lower replication factor than the first, and rejects the quorum.
    let misses_key = |at: &usize| matches!(status(Operation::get(key, ReadKind::Get), *at), Some(400 | 404));
    let other = (0..nodes.len()).filter(|at| *at != first).find(misses_key);
    status(Operation::Delete { key }, first);
    Ok(other.map(|other| (first, other)))
}

/// Returns the number of members in a node's cluster, or `None` if the node does not report it.
#[must_use]
pub(crate) fn members_of(node: &Node, authorization: Option<&str>) -> Option<usize> {
    let (_, body) = once::get(node, "/health", authorization, REQUEST_TIMEOUT).ok()?;
    let health: Value = serde_json::from_slice(&body).ok()?;
    health["status"].as_str()?;
    // A standalone node has no list of peers.
    Some(1 + health["peers"].as_array().map_or(0, Vec::len))
}

/// Returns the latest epoch that any of the nodes knows, and the nodes that are or may be members in it.
#[must_use]
pub fn present(nodes: &[Node], authorization: Option<&str>) -> (u64, Vec<Node>) {
    let fetch_status = |node| -> Option<Value> {
        serde_json::from_slice(&once::get(node, "/cluster", authorization, REQUEST_TIMEOUT).ok()?.1).ok()
    };
    let statuses: Vec<Value> = nodes.iter().map(|node| fetch_status(node).unwrap_or_default()).collect();
    let latest = statuses.iter().max_by_key(|status| status["epoch"].as_u64()).cloned().unwrap_or_default();
    let epoch = latest["epoch"].as_u64().unwrap_or(0);
    let members = latest["members"].as_array().cloned().unwrap_or_default();
    let has_answered = |member: &Value| statuses.iter().any(|status| status["me"] == member["name"]);
    // A silent node may be a member as long as some member has not answered.
    let is_present = |status: &Value| {
        if status["me"].is_string() {
            !status["not_member"].is_string()
        } else {
            epoch == 0 || !members.iter().all(has_answered)
        }
    };
    (
        epoch,
        nodes.iter().zip(&statuses).filter(|(_, status)| is_present(status)).map(|(node, _)| node.clone()).collect(),
    )
}

/// Returns a node's replication factor (N), or `None` if it is unknown. It is found by raising R until the node rejects
/// the read.
pub(crate) fn replication_factor_of(node: &Node, authorization: Option<&str>, clock: Clock) -> io::Result<Option<u16>> {
    let mut connection = Connection::new(clock)?;
    for r in 1..=REPLICAS_MAX + 1 {
        let request = Request::new(Method::Get, format!("/get?key=kvstore-verify&r={r}"));
        let request = request.with("Authorization", authorization);
        match connection.send_within_rate(node, &request, REQUEST_TIMEOUT, Duration::MAX) {
            Ok(response) if response.status == 400 && r > 1 => return Ok(Some(r - 1)),
            Ok(response) if matches!(response.status, 200 | 404 | 503 | 504) => {}
            _ => return Ok(None),
        }
    }
    Ok(None)
}
