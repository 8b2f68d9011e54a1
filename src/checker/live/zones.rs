//! The zones of a run with `local_quorum`. Each client stays with the nodes of one zone, so the number of a client
//! tells which zone's guarantee applies to its records.

use std::collections::BTreeMap;

use serde_json::Value;

use super::timed_client::REQUEST_TIMEOUT;
use super::{Node, Plan};
use crate::checker::history::{Anomaly, Record, Rules, check_with_zones};
use crate::checker::local_quorum;
use crate::remote::once;

/// The nodes that take `local_quorum` requests, by zone.
#[derive(Debug)]
pub(crate) struct Zones {
    /// The name and the nodes of each zone. There is at least one zone, and each has a node.
    zones: Vec<(String, Vec<Node>)>,
    /// The oldest epoch in which one of the nodes has reported its zone.
    pub epoch: u64,
}

impl Zones {
    /// Asks each node for its zone. Returns the zones, or `None` if no node takes `local_quorum` requests for all keys.
    /// Also returns a sentence about each node that does not.
    pub(crate) fn discover(plan: &Plan, nodes: &[Node]) -> (Option<Zones>, Vec<String>) {
        let (mut zones, mut epochs) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        let mut unused = Vec::new();
        for node in nodes {
            match zone_and_epoch(node, plan.authorization.as_deref()) {
                Ok((zone, epoch)) => {
                    zones.entry(zone).or_default().push(node.clone());
                    epochs.push(epoch);
                }
                Err(why) => unused.push(format!(
                    "{} gets no local_quorum requests: {why}",
                    node.host
                )),
            }
        }
        let zones = zones.into_iter().collect();
        let found = epochs.into_iter().min().map(|epoch| Zones { zones, epoch });
        (found, unused)
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        self.zones.iter().map(|(name, _)| name.as_str()).collect()
    }

    fn index_of(&self, client: u16) -> usize {
        usize::from(client) % self.zones.len()
    }

    /// Returns the nodes to which a client sends its requests.
    pub(super) fn nodes_of(&self, client: u16) -> &[Node] {
        &self.zones[self.index_of(client)].1
    }

    /// Like [`Plan::check_history`], with the guarantee of `local_quorum`. The membership must not have changed.
    pub(crate) fn check_history(&self, plan: &Plan, history: &[Record]) -> Result<(), Anomaly> {
        let zone_of =
            |record: &Record| (record.client < plan.clients).then(|| self.index_of(record.client));
        let rules = Rules {
            ordered: true,
            ..plan.rules(false)
        };
        check_with_zones(history, &rules, &zone_of)
    }
}

/// Returns the zone of a node and its epoch, or why it cannot take `local_quorum` requests for all keys.
fn zone_and_epoch(node: &Node, authorization: Option<&str>) -> Result<(String, u64), String> {
    let get = |path: &str| {
        once::get(node, path, authorization, REQUEST_TIMEOUT).map_err(|error| error.to_string())
    };
    let status: Value = serde_json::from_slice(&get("/cluster")?.1).unwrap_or_default();
    let mut members = status["members"].as_array().into_iter().flatten();
    let own = members.find(|member| member["name"] == status["me"]);
    let zone = own.and_then(|member| member["zone"].as_str());
    let zone = zone
        .filter(|zone| !zone.is_empty())
        .ok_or("it reports no zone")?;
    // A scan is refused unless the zone has a replica of every key.
    let scan = format!(
        "/scan?prefix=kvstore-verify&limit=1{}",
        local_quorum::PARAMETER
    );
    match get(&scan)? {
        (400, body) => Err(String::from_utf8_lossy(&body).trim_end().to_owned()),
        _ => Ok((zone.to_owned(), status["epoch"].as_u64().unwrap_or(0))),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::time::Instant;
    use crate::base::version::Version;
    use crate::checker::history::{Outcome, ReadKind, ReadResult, RecordedOp};

    #[test]
    fn a_missed_write_is_a_violation_only_within_its_zone() {
        let plan = Plan {
            clients: 4,
            keys: 1,
            copies: 6,
            write_quorum: 4,
            read_quorum: 4,
            seed: 1,
            duration: Duration::ZERO,
            prefix: String::new(),
            authorization: None,
        };
        let zones = Zones {
            zones: ["east", "west"]
                .map(|name| (name.to_owned(), Vec::new()))
                .into(),
            epoch: 0,
        };
        let record = |client, at, act| Record {
            client,
            key: 0,
            quorum: 0,
            invoke: Instant(at),
            complete: Instant(at + 1),
            act,
        };
        let write = RecordedOp::Write {
            value: Some(1),
            outcome: Outcome::Acked(None),
        };
        let miss = RecordedOp::Read {
            how: ReadKind::Get,
            after: Version::ZERO,
            seen: ReadResult {
                value: None,
                version: None,
            },
        };
        for (reader, is_violation) in [(0, true), (1, false), (2, true), (3, false)] {
            let history = [record(0, 0, write.clone()), record(reader, 2, miss.clone())];
            let checked = zones.check_history(&plan, &history);
            assert_eq!(checked.is_err(), is_violation, "client {reader}");
        }
    }
}
