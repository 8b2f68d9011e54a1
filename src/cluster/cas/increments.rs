//! Pure. Combines the increments that wait for one key into one row.
//!
//! The increments are applied in order of arrival, and the row holds the last result. The last increment gets the
//! ballot as its version, and the others get the timestamps directly below it, which the proposer has reserved. Each
//! increment remembers its result under the ballot, so that a later round that finds the row answers with that result
//! instead of applying the increment again.

use super::current_row::CurrentRow;
use super::request::{Attempt, Request};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::proposal::{ConditionalWrite, Effect, Needed, Output, Verdict};
use crate::base::record::{OwnedEntry, State};
use crate::base::row_meta::{Lineage, Metadata};
use crate::base::version::Version;

/// The increments that share one row.
pub(super) struct SharedIncrements {
    /// The increments in the order in which they are applied.
    results: Vec<Applied>,
}

/// The state of the counter after one increment.
struct Applied {
    /// The position of the increment among the requests.
    at: usize,
    count: i64,
    expiry_ms: Option<u64>,
}

impl SharedIncrements {
    /// Applies up to `count_max` of the increments to `current`. An increment that is rejected at its turn is left out,
    /// and is evaluated again on the chosen row. While increments are in doubt, no others are included. Only
    /// increments that wait for `needed` replicas are included, so that one with a high W cannot hold up the others.
    pub(super) fn collect<A>(
        requests: &[Request<A>],
        current: &CurrentRow<'_>,
        needed: Needed,
        count_max: u64,
        now_ms: u64,
    ) -> SharedIncrements {
        let is_in_doubt = requests.iter().any(Request::is_proposed);
        let mut count = current.count;
        let mut expiry_ms = current.expiry_ms;
        let mut is_present = current.is_present();
        let mut results = Vec::new();
        for (at, request) in requests.iter().enumerate() {
            let Some(write @ ConditionalWrite { effect: Effect::Increment(increment), .. }) = request.as_write() else {
                continue;
            };
            let may_share = request.is_proposed() == is_in_doubt && request.proposal.needed == needed;
            if !may_share || write.if_present && !is_present {
                continue;
            }
            let Ok(sum) = increment.add_to(count) else {
                continue;
            };
            if !is_present || bugs::is_active(Bug::ExpiryReplaced) {
                expiry_ms = increment.expiry_from(now_ms).or(write.change.as_entry().metadata().0.expiry_ms);
            }
            // An `ends` in the past creates an expired value. The next increment then starts from 0 again.
            is_present = expiry_ms.is_none_or(|expiry_ms| expiry_ms > now_ms);
            count = Some(if is_present { sum } else { 0 });
            results.push(Applied { at, count: sum, expiry_ms });
            if results.len() as u64 >= count_max {
                break;
            }
        }
        SharedIncrements { results }
    }

    /// Builds the row, and records it as an attempt of every request that it concerns.
    pub(super) fn propose<A>(
        self,
        requests: &mut [Request<A>],
        ballot: Version,
        lineage: Option<Lineage>,
    ) -> OwnedEntry {
        let stored = if bugs::is_active(Bug::IncrementsLost) { self.results.first() } else { self.results.last() };
        let stored = stored.map_or(0, |counter| counter.count);
        let meta = Metadata {
            expiry_ms: self.results.last().and_then(|result| result.expiry_ms),
            lineage,
            ..Metadata::default()
        };
        let row = meta.wrap(ballot, State::text(&stored.to_string()));
        let ballot = row.version;
        // A request in doubt that this row leaves out has certainly had no effect if this row is chosen.
        for request in requests.iter_mut().filter(|request| request.is_proposed()) {
            request.attempts.push(Attempt { version: ballot, applied: None });
        }
        for (later, Applied { at, count, expiry_ms }) in (0..).zip(self.results.into_iter().rev()) {
            let is_repeated = bugs::is_active(Bug::IncrementResultRepeated);
            let applied = Some(Verdict {
                version: Version { hlc: ballot.hlc - later, ..ballot },
                result: Ok(Output::Integer(if is_repeated { stored } else { count })),
                expiry_ms: expiry_ms.filter(|_| requests[at].wants_expiry()),
            });
            requests[at].attempts.pop_if(|attempt| attempt.version == ballot);
            requests[at].attempts.push(Attempt { version: ballot, applied });
        }
        row
    }
}
