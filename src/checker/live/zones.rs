//! The zones of a run with `local_quorum`. Each client stays with the nodes of one zone, so the number of a client
//! tells which zone's guarantee applies to its records.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::summary::has_write_and_read;
use super::timed_client::REQUEST_TIMEOUT;
use super::{Node, Plan};
use crate::checker::history::{Anomaly, Record, Rules, check_with_zones};
use crate::http::Method;
use crate::remote::Request;
use crate::remote::connection::Connection;
use crate::rt::threaded::Clock;

/// The nodes that take `local_quorum` requests, by zone.
#[derive(Debug)]
pub struct Zones {
    /// The name and the nodes of each zone. There is at least one zone, and each has a node.
    zones: Vec<(String, Vec<Node>)>,
    /// The oldest epoch in which one of the nodes has reported its zone.
    pub epoch: u64,
}

impl Zones {
    /// Asks each node for its zone. Returns the zones, or `None` if no node takes `local_quorum` requests for all keys.
    /// Also returns a sentence about each node that does not.
    pub(crate) fn discover(plan: &Plan, nodes: &[Node]) -> (Option<Zones>, Vec<String>) {
        let mut zones = BTreeMap::<_, Vec<_>>::new();
        let mut epochs = Vec::new();
        let mut unused = Vec::new();
        for node in nodes {
            match zone_and_epoch(node, plan.authorization.as_deref()) {
                Ok((zone, epoch)) => {
                    zones.entry(zone).or_default().push(node.clone());
                    epochs.push(epoch);
                }
                Err(why) => unused.push(format!("{} gets no local_quorum requests: {why}", node.host)),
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

    /// Returns the index of the zone whose client made a record, or `None` for the final reads of single replicas.
    fn zone_of(&self, plan: &Plan, record: &Record) -> Option<usize> {
        (record.client < plan.clients).then(|| self.index_of(record.client))
    }

    /// Returns the zones whose clients have no acknowledged write or no answered read in the history.
    pub(crate) fn unchecked(&self, plan: &Plan, history: &[Record]) -> Vec<&str> {
        let is_checked = |at: usize| {
            let records = history.iter();
            has_write_and_read(records.filter(|record| self.zone_of(plan, record) == Some(at)))
        };
        let names = self.names().into_iter().enumerate();
        names.filter(|(at, _)| !is_checked(*at)).map(|(_, name)| name).collect()
    }

    /// Like [`Plan::check_history`], with the guarantee of `local_quorum`. The membership must not have changed.
    pub(crate) fn check_history(&self, plan: &Plan, history: &[Record]) -> Result<(), Anomaly> {
        let zone_of = |record: &Record| self.zone_of(plan, record);
        let rules = Rules { ordered: true, ..plan.rules(false) };
        check_with_zones(history, &rules, &zone_of)
    }
}

/// Returns the zone of a node and its epoch, or why it cannot take `local_quorum` requests for all keys.
fn zone_and_epoch(node: &Node, authorization: Option<&str>) -> Result<(String, u64), String> {
    let get = |path: &str| {
        let request = Request::new(Method::Get, path).with_json_errors().with("Authorization", authorization);
        let mut connection = Connection::new(Clock::start()).map_err(|error| error.to_string())?;
        let response = connection.send_within_rate(node, &request, REQUEST_TIMEOUT, Duration::MAX);
        response.map_err(|failure| failure.error.to_string())
    };
    let status: Value = serde_json::from_slice(&get("/cluster")?.body).unwrap_or_default();
    let mut members = status["members"].as_array().into_iter().flatten();
    let own = members.find(|member| member["name"] == status["me"]);
    let zone = own.and_then(|member| member["zone"].as_str());
    let zone = zone.filter(|zone| !zone.is_empty()).ok_or("it reports no zone")?;
    // A scan is refused unless the zone has a replica of every key.
    let response = get("/scan?prefix=kvstore-verify&limit=1&consistency=local_quorum")?;
    match refusal(response.status, &response.body) {
        Some(why) => Err(why),
        None => Ok((zone.to_owned(), status["epoch"].as_u64().unwrap_or(0))),
    }
}

/// Returns the node's message if the response to a `local_quorum` scan says that the zone lacks replicas, or is still
/// receiving its first ones. A zone whose replicas are only down stays in the run, because they may return.
fn refusal(status: u16, body: &[u8]) -> Option<String> {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let is_refused = status == 400 || status == 503 && json["error"] == "joining";
    is_refused.then(|| match json["message"].as_str() {
        Some(message) => message.to_owned(),
        None => String::from_utf8_lossy(body).trim_end().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::time::Instant;
    use crate::base::version::Version;
    use crate::checker::history::{Outcome, ReadKind, ReadResult, RecordedOp};

    #[test]
    fn a_zone_is_left_out_if_it_lacks_replicas_but_not_if_they_are_down() {
        for (status, code, is_left_out) in [
            (400, "bad_consistency", true),
            (503, "joining", true),
            (503, "unavailable", false),
            (200, "joining", false),
        ] {
            let body = format!(r#"{{"error":"{code}","message":"why"}}"#);
            let found = refusal(status, body.as_bytes());
            assert_eq!(found.as_deref(), is_left_out.then_some("why"), "{status} {code}");
        }
    }

    #[test]
    fn a_write_and_a_read_are_checked_only_within_their_zone() {
        let plan = Plan {
            clients: 4,
            keys: 1,
            replication_factor: 6,
            write_quorum: 4,
            read_quorum: 4,
            seed: 1,
            duration: Duration::ZERO,
            prefix: String::new(),
            authorization: None,
        };
        let zones = Zones { zones: ["east", "west"].map(|name| (name.to_owned(), Vec::new())).into(), epoch: 0 };
        let record =
            |client, at, act| Record { client, key: 0, quorum: 0, invoke: Instant(at), complete: Instant(at + 1), act };
        let write = RecordedOp::Write { value: Some(1), outcome: Outcome::Acked(None) };
        let miss = RecordedOp::Read {
            how: ReadKind::Get,
            after: Version::ZERO,
            seen: ReadResult { value: None, version: None },
        };
        for (reader, is_violation) in [(0, true), (1, false), (2, true), (3, false)] {
            let history = [record(0, 0, write.clone()), record(reader, 2, miss.clone())];
            let checked = zones.check_history(&plan, &history);
            assert_eq!(checked.is_err(), is_violation, "client {reader}");
            let unchecked: &[&str] = if is_violation { &["west"] } else { &["east", "west"] };
            assert_eq!(zones.unchecked(&plan, &history), unchecked, "client {reader}");
        }
    }
}
