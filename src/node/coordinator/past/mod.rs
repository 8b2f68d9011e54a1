//! Reads of the past (docs/internals/history.md).
//!
//! - `time` fixes the time of a read, and waits until it has passed.
//! - `too_early` answers or refuses a read of a time before history begins.
//! - `read` finds the state of one key at a time. A scan uses it for the keys that have an intent.
//! - `requests` lets a task ask replicas for pages.
//! - `upkeep` tells the local shards since when their history is complete.
//!
//! These reads run as tasks of transactions, because they may have to decide one.

pub(super) mod read;
mod requests;
mod time;
mod too_early;
mod upkeep;

use self::read::PastReader;
use self::upkeep::Upkeep;
use super::Coordinator;
use super::transaction::registers::Registers;
use crate::base::history::read_time::ReadTime;
use crate::base::history::windows::Windows;
use crate::base::limits::{PAST_READS_PER_CORE_MAX, RESERVED_PAST_READS_PER_CORE, RESERVED_PAST_READS_PER_TOKEN};
use crate::cluster::quorum::Required;
use crate::node::coordinator::readers::Readers;
use crate::node::core::Core;
use crate::node::messages::address::RequestId;
use crate::node::messages::outcome::{Outcome, PastFailure, PastRows};
use crate::node::shared::failure::Failure;
use crate::node::shared::quota::{Quota, QuotaLimits, Tenant};

/// What a client wants to know of the past.
pub(crate) enum PastQuery {
    Keys(Vec<Vec<u8>>),
    /// The time for a scan between these inclusive bounds, once the scan may start.
    Range([Option<Vec<u8>>; 2]),
    /// The values and deletions of a key up to the time.
    Changes {
        key: Vec<u8>,
        entries_max: usize,
    },
}

/// One core's state for history.
pub(super) struct Past {
    /// The running reads.
    quota: Quota,
    pub upkeep: Upkeep,
}

impl Past {
    pub(super) fn new() -> Past {
        let quota = Quota::new(QuotaLimits {
            shared: PAST_READS_PER_CORE_MAX,
            reserved: RESERVED_PAST_READS_PER_CORE,
            per_tenant: RESERVED_PAST_READS_PER_TOKEN,
        });
        Past { quota, upkeep: Upkeep::default() }
    }
}

impl Coordinator {
    /// Starts a read of the past, whose outcome is delivered later.
    pub(crate) fn read_past(
        &mut self,
        core: &mut Core,
        request_id: RequestId,
        tenant: Tenant,
        query: PastQuery,
        time: ReadTime,
        needed: Required,
    ) -> Result<(), PastFailure> {
        let now_ms = core.shards.now_ms();
        let fixed = time.fixed(now_ms);
        let (limiting_key, window_ms) = query.shortest_window(&core.shards.shared.history_windows())?;
        let since_ms = now_ms.saturating_sub(window_ms);
        let lists_changes = matches!(query, PastQuery::Changes { .. });
        if !self.past.quota.admits(tenant) {
            return Err(Failure::Busy.into());
        }
        self.past.quota.acquire(tenant);
        let clocks = time::Clocks { now_ms, is_standalone: core.cluster.is_none() };
        let read = async move |registers: &Registers| {
            let at = clocks.choose(registers, fixed).await?;
            let reader = PastReader { registers, readers: Readers::fewest(needed) };
            if !lists_changes {
                if at.wall_ms() < since_ms {
                    let refusal = reader.refusal_before(&limiting_key, since_ms).await;
                    return reader.too_early(refusal, &query, at).await;
                }
                clocks.wait_for(registers, at).await?;
            }
            match query {
                PastQuery::Keys(ref keys) => match reader.states(keys, at).await {
                    Err(PastFailure::Failed(refusal @ Failure::NoHistory { .. })) => {
                        reader.too_early(refusal, &query, at).await
                    }
                    found => found,
                },
                PastQuery::Range(_) => Ok(PastRows { at, rows: Vec::new(), next: None }),
                PastQuery::Changes { key, entries_max } => reader.changes(&key, at, entries_max, fixed.is_none()).await,
            }
        };
        self.transactions.registers.spawn(read, move |coordinator, core, result| {
            coordinator.past.quota.release(tenant);
            core.outbox.outcomes.push((request_id, Outcome::Past(Box::new(result))));
        });
        Ok(())
    }
}

impl PastQuery {
    /// Returns a key of the query that has its shortest window, and that window in milliseconds.
    fn shortest_window(&self, windows: &Windows) -> Result<(Vec<u8>, u64), PastFailure> {
        let by_window = |(_, ms): &(&[u8], u64)| *ms;
        let shortest = match self {
            PastQuery::Keys(keys) => keys.iter().map(|key| (&key[..], windows.ms.of_key(key))).min_by_key(by_window),
            PastQuery::Changes { key, .. } => Some((&key[..], windows.ms.of_key(key))),
            PastQuery::Range([from, to]) => {
                let shortest = windows.ms.of_range(from.as_deref(), to.as_deref()).min_by_key(by_window);
                shortest.map(|(start, ms)| (start.max(from.as_deref().unwrap_or_default()), ms))
            }
        };
        match shortest {
            Some((key, 0)) => Err(PastFailure::NoWindow(key.into())),
            _ => Ok(shortest.map_or((Vec::new(), u64::MAX), |(key, ms)| (key.to_vec(), ms))),
        }
    }
}
