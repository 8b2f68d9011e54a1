//! Pages through the accounts of the bank as they were at earlier transfers. The times are versions, so the clock of
//! this machine does not matter.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::timed_client::TimedClient;
use super::{ClientEvent, Node, invalid_response};
use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::checker::encoding::Keys;
use crate::checker::response::Reply;
use crate::checker::transactions::bank::ACCOUNTS;
use crate::checker::transactions::call::CallResult;
use crate::http::Method;
use crate::http::client::put_query_value;
use crate::remote::Request;

const PAGE_ROWS: usize = 3;
/// The least time between two transfers that a client reads again.
const INTERVAL: Duration = Duration::from_millis(100);
/// A read of a more recent transfer would wait.
const AGE_MIN: Duration = Duration::from_millis(CLOCK_SPREAD_MS);

/// The transfers that one client will read again, each with the time of its answer.
#[derive(Default)]
pub(super) struct PastBank(VecDeque<(Instant, Version)>);

impl PastBank {
    pub(super) fn observe(&mut self, event: &ClientEvent, now: Instant) {
        if let ClientEvent::Transacted(operation, CallResult::Done(states)) = event
            && operation.is_write()
            && self.0.back().is_none_or(|(answered, _)| now.since(*answered) >= INTERVAL)
        {
            self.0.extend(states[0].version.map(|version| (now, version)));
        }
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.0.front().is_some_and(|(answered, _)| now.since(*answered) > AGE_MIN)
    }

    /// Reads the accounts at the oldest transfer. Returns `None` if there is none, or if the node does not answer.
    pub(super) fn read(&mut self, http: &mut TimedClient<'_>, node: &Node, keys: &Keys) -> Option<ClientEvent> {
        let (_, at) = self.0.pop_front()?;
        let [mut start, end] = [ACCOUNTS.start, ACCOUNTS.end - 1].map(|key| {
            let mut encoded = String::new();
            put_query_value(&mut encoded, keys.name(key).as_bytes());
            encoded
        });
        let mut balances = Vec::new();
        loop {
            let target = format!("/scan?start={start}&end={end}&limit={PAGE_ROWS}&consistency=quorum&at={at}");
            let timed = http.send(node, Request::new(Method::Get, target.clone()));
            let Reply::Answer { status: 200, body, .. } = &timed.reply else {
                // A cluster without history is thus asked only about once a second.
                self.0.clear();
                return None;
            };
            let Some(page) = parse_balances(body).filter(|page| balances.len() + page.len() <= ACCOUNTS.len()) else {
                return Some(invalid_response(node, &target, "these are not the accounts", &timed.reply));
            };
            balances.extend(page);
            match timed.next {
                Some(next) => start = next,
                None => return Some(ClientEvent::Paged(at, balances)),
            }
        }
    }
}

fn parse_balances(body: &[u8]) -> Option<Vec<i64>> {
    let rows: BTreeMap<String, String> = serde_json::from_slice(body).ok()?;
    rows.values().map(|balance| balance.parse().ok()).collect()
}
