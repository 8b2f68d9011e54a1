//! Probes the nodes for their cluster's membership and replication factor before the clients start.

use std::io;

use serde_json::Value;

use super::caller::{Caller, PATIENCE};
use super::{Node, Plan};
use crate::base::level::Level;
use crate::http::request::Method;
use crate::judge::answer::Reply;
use crate::judge::ask::{Ask, Asking};
use crate::judge::history::How;
use crate::remote::line::Line;
use crate::remote::{Request, once};
use crate::rt::plain::Clock;

/// An upper bound for the replication factor of any cluster.
const REPLICAS_MAX: u16 = 64;

/// The number of a key outside all generations.
const PROBE: u16 = u16::MAX;

/// Returns the indices of two nodes that belong to different clusters: the second does not find a key that the first
/// has just stored. Returns `None` if there are no such nodes, or if no node accepts writes now.
pub fn strangers(plan: &Plan, nodes: &[Node], clock: Clock) -> io::Result<Option<(usize, usize)>> {
    // The probe uses majorities, whatever the run's quorums are, because any two majorities overlap.
    let level = Level::Exactly(plan.copies / 2 + 1);
    let mut caller = Caller::new(plan, clock)?;
    let mut status = |ask: Ask, at: usize| {
        let heard = caller.ask(&nodes[at], &Asking { ask, level });
        match heard.reply {
            Reply::Answer { status, .. } => Some(status),
            _ => None,
        }
    };
    let (key, value) = (PROBE, 1);
    let takes = |at: &usize| status(Ask::Put { key, value }, *at) == Some(200);
    let Some(first) = (0..nodes.len()).find(takes) else {
        return Ok(None);
    };
    // A 400 means that this node has a lower replication factor than the first, and rejects the quorum.
    let lacks = |at: &usize| matches!(status(Ask::get(key, How::Get), *at), Some(400 | 404));
    let other = (0..nodes.len()).filter(|at| *at != first).find(lacks);
    status(Ask::Delete { key }, first);
    Ok(other.map(|other| (first, other)))
}

/// Returns the number of members in a node's cluster, or `None` if the node does not report it.
#[must_use]
pub fn members_of(node: &Node, authorization: Option<&str>) -> Option<usize> {
    let (_, body) = once::get(node, "/health", authorization, PATIENCE).ok()?;
    let health: Value = serde_json::from_slice(&body).ok()?;
    health["status"].as_str()?;
    // A standalone node has no list of peers.
    Some(1 + health["peers"].as_array().map_or(0, Vec::len))
}

/// Returns the latest epoch that any of the nodes knows, and the nodes that are or may be members in it.
#[must_use]
pub fn present(nodes: &[Node], authorization: Option<&str>) -> (u64, Vec<Node>) {
    let told = |node| -> Option<Value> {
        serde_json::from_slice(&once::get(node, "/cluster", authorization, PATIENCE).ok()?.1).ok()
    };
    let told: Vec<Value> = nodes
        .iter()
        .map(|node| told(node).unwrap_or_default())
        .collect();
    let latest = told
        .iter()
        .max_by_key(|it| it["epoch"].as_u64())
        .cloned()
        .unwrap_or_default();
    let (epoch, members) = (
        latest["epoch"].as_u64().unwrap_or(0),
        latest["members"].as_array().cloned().unwrap_or_default(),
    );
    let has_answered = |member: &Value| told.iter().any(|it| it["me"] == member["name"]);
    // A silent node may be a member as long as some member has not answered.
    let is_present = |told: &Value| match told["me"].is_string() {
        true => !told["not_member"].is_string(),
        false => epoch == 0 || !members.iter().all(has_answered),
    };
    (
        epoch,
        nodes
            .iter()
            .zip(&told)
            .filter(|(_, told)| is_present(told))
            .map(|(node, _)| node.clone())
            .collect(),
    )
}

/// Returns a node's replication factor (N), or `None` if it is unknown. It is found by raising R until the node rejects
/// the read.
pub fn copies_of(
    node: &Node,
    authorization: Option<&str>,
    clock: Clock,
) -> io::Result<Option<u16>> {
    let mut line = Line::new(clock)?;
    for r in 1..=REPLICAS_MAX + 1 {
        let request = Request::new(Method::Get, format!("/get?key=kvstore-verify&r={r}"));
        let request = request.with("Authorization", authorization);
        match line.ask(node, &request, PATIENCE) {
            Ok(answered) if answered.status == 400 && r > 1 => return Ok(Some(r - 1)),
            Ok(answered) if matches!(answered.status, 200 | 404 | 503 | 504) => {}
            _ => return Ok(None),
        }
    }
    Ok(None)
}
