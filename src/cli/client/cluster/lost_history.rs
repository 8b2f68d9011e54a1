//! Pure. Finds the members that a change would leave with less history, because too few replicas have it to send.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{elements, text};
use crate::base::history::NEVER;
use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::member::NodeId;
use crate::base::slices::Slice;
use crate::base::time::timestamp;
use crate::cluster::placement::sendable_past_ms;
use crate::cluster::ring::{Ring, Topology};

/// The reports of members with the same history differ by their clocks, their age and their rounding to seconds.
const TOLERANCE_MS: u64 = CLOCK_SPREAD_MS + 2000;

/// Returns the warnings for a change. `cluster` is the response to `GET /cluster`, and `plan` that to the dry run.
pub(super) fn warnings(cluster: &Value, plan: &Value) -> Vec<String> {
    let Some(topology) = Topology::of_fields(&text(&cluster["topology"])) else {
        return Vec::new();
    };
    let ring = Ring::new(&topology);
    let reach: Vec<u64> = topology.members().iter().map(|member| history_since_ms(cluster, &member.name)).collect();
    let since_ms = |node: NodeId| reach[node.index()];
    let mut senders: BTreeMap<String, Vec<(u64, String)>> = BTreeMap::new();
    for transfer in elements(&plan["transfers"]) {
        let name = text(&transfer["from"]);
        if let Some(sender) = topology.find(&name) {
            // The plan does not say which slices move, so all of the sender's count.
            let held = Slice::all().map(|slice| ring.replicas(slice)).filter(|replicas| replicas.contains(&sender));
            let sent_ms = held.map(|replicas| sendable_past_ms(replicas, sender, since_ms)).fold(0, u64::max);
            senders.entry(text(&transfer["to"])).or_default().push((sent_ms, name));
        }
    }
    let mut warnings = Vec::new();
    for (receiver, senders) in senders {
        let longest_ms = senders.iter().map(|(ms, _)| *ms).fold(history_since_ms(cluster, &receiver), u64::min);
        if let Some((shortest_ms, sender)) = senders.into_iter().max()
            && shortest_ms - longest_ms > TOLERANCE_MS
        {
            let what = match shortest_ms {
                NEVER => "all history".to_owned(),
                ms => format!("the history before {}", timestamp(ms)),
            };
            warnings.push(format!(
                "{receiver} may lose {what}: {sender} lacks it, and too few other replicas that are up have it"
            ));
        }
    }
    warnings
}

/// Returns since when a member has history. One that is not up can send none.
fn history_since_ms(cluster: &Value, name: &str) -> u64 {
    let member = elements(&cluster["members"]).iter().find(|member| member["name"] == name && member["state"] == "up");
    match member.and_then(|member| member["history_since"].as_u64()) {
        None | Some(0) => NEVER,
        Some(seconds) => seconds.saturating_mul(1000),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_plan_warns_only_if_the_other_replicas_cannot_stand_in() {
        let plan = json!({"transfers": [{"from": "c:1", "to": "a:1"}]});
        for (n, since, state_of_b, expected) in [
            (3, [60, 60, 600], "up", None),
            (3, [0, 0, 0], "up", None),
            (3, [60, 61, 61], "down", None),
            (3, [60, 60, 0], "down", Some("a:1 may lose all history")),
            (3, [60, 300, 600], "up", Some("a:1 may lose the history before 1970-01-01T00:05:00Z")),
            (1, [60, 60, 600], "up", Some("a:1 may lose the history before 1970-01-01T00:10:00Z")),
        ] {
            let cluster = json!({
                "topology": format!("members=a:1,b:1,c:1;zones=,,;n={n};vnodes=10"),
                "members": [
                    {"name": "a:1", "state": "up", "history_since": since[0]},
                    {"name": "b:1", "state": state_of_b, "history_since": since[1]},
                    {"name": "c:1", "state": "up", "history_since": since[2]},
                ],
            });
            let found = warnings(&cluster, &plan);
            assert_eq!(found.first().map(|line| line.split_once(": c:1 lacks it").unwrap().0), expected, "{since:?}");
        }
    }
}
