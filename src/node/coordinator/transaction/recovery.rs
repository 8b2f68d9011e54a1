//! Does the work of a transaction's coordinator that is slow or dead.
//!
//! Every replica of a record is also its finisher. If its row stops changing, the replica aborts the transaction unless
//! it is decided, resolves the intents that are left, and releases the record. The last record under a reused key ends
//! in the same way. The local row only tells that there is a record; all decisions rest on what a majority has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Transactions;
use super::intents::{Intents, Sizes};
use super::registers::Registers;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::proposal::Needed;
use crate::base::condition::record::{Lock, Record, RecordState, record_key};
use crate::base::record::OwnedEntry;
use crate::base::row_meta::TransactionId;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::cas::blocked::BLOCKED_CHECK_INTERVAL;
use crate::node::core::Core;
use crate::node::shards::Shards;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;

/// The interval at which a core lists the records in its shards.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of records that one core finishes at a time. The others wait for the next sweep.
const FINISHING_MAX: usize = 512;
/// The number of records that a core still finishes at a time after many attempts have failed.
const FINISHING_MIN: usize = 8;

/// The key and the stored version of each record in the shards of a core.
type LocalRecords = Vec<(Box<[u8]>, Version)>;

/// Finds the records that have stopped changing.
pub(super) struct Finisher {
    /// For each record of the last sweep, when it was first seen, or when the last attempt to finish it began.
    seen: BTreeMap<(Box<[u8]>, Version), Instant>,
    finishing: BTreeSet<Box<[u8]>>,
    /// The number of records that may be in `finishing`. Attempts that time out on a slow disk still write to it, so
    /// too many at once would keep each other from ever succeeding.
    limit: usize,
    is_sweeping: bool,
}

impl Default for Finisher {
    fn default() -> Finisher {
        Finisher { seen: BTreeMap::new(), finishing: BTreeSet::new(), limit: FINISHING_MAX, is_sweeping: false }
    }
}

impl Finisher {
    /// Returns the records that have not changed for longer than `idle_max`, and are not being finished. If they are
    /// too many, it chooses those that have waited longest.
    fn take_idle(&mut self, records: LocalRecords, now: Instant, idle_max: Duration) -> LocalRecords {
        let earlier = std::mem::take(&mut self.seen);
        let mut by_age: Vec<_> =
            records.into_iter().map(|record| (earlier.get(&record).copied().unwrap_or(now), record)).collect();
        by_age.sort_by_key(|(since, _)| *since);
        let mut idle = Vec::new();
        for (mut since, record) in by_age {
            if now.since(since) > idle_max
                && self.finishing.len() < self.limit
                && self.finishing.insert(record.0.clone())
            {
                idle.push(record.clone());
                // If it cannot be finished, the others get their turn first.
                since = now;
            }
            self.seen.insert(record, since);
        }
        idle
    }

    /// Ends the attempt to finish the record under `key`. A failure halves the limit, and a success raises it by one.
    fn end_attempt(&mut self, key: &[u8], has_succeeded: bool) {
        self.finishing.remove(key);
        let limit = if has_succeeded { self.limit + 1 } else { self.limit / 2 };
        self.limit = limit.clamp(FINISHING_MIN, FINISHING_MAX);
    }
}

impl Transactions {
    /// Looks for idle records, if that is due.
    #[inline]
    pub(in crate::node::coordinator) fn poll(&mut self, core: &mut Core, now: Instant) {
        if now >= self.sweep_at {
            self.sweep_at = now + SWEEP_INTERVAL;
            if core.shards.open().any(|(_, store)| store.has_receipts()) {
                core.announce_receipts();
            }
            self.sweep_records(core);
        }
    }

    /// Lists the local records, and finishes the idle ones.
    fn sweep_records(&mut self, core: &Core) {
        if self.wake_at(&core.shards).is_none()
            || self.finisher.is_sweeping
            || core.shards.rt.stop().is_raised()
            || !core.replicas().may_propose()
        {
            return;
        }
        self.finisher.is_sweeping = true;
        let listing = local_records(&core.shards);
        // The other replicas finish the records of a shard that cannot be read.
        self.registers.spawn(
            async move |_| listing.await.0,
            |coordinator, core, records| {
                coordinator.transactions.finish_idle_records(core, records);
            },
        );
    }

    fn finish_idle_records(&mut self, core: &Core, mut records: LocalRecords) {
        if let Some(members) = core.members() {
            // A former replica keeps its rows after a restore or a change of `-peers`, and no release reaches it.
            let partitioner = core.shards.partitioner();
            records.retain(|(key, _)| members.placement.is_replica(partitioner.hash(key).slice(), members.config.me));
        }
        let now = core.now();
        core.shards.counters.set(Metric::TransactionRecords, records.len() as u64);
        self.finisher.is_sweeping = false;
        let idle_max = self.registers.timeout + SWEEP_INTERVAL / 2;
        for (key, version) in self.finisher.take_idle(records, now, idle_max) {
            let work = async move |registers: &Registers| {
                // After a failure, a later sweep finds the record again.
                let has_succeeded = finish(registers, &key, version).await.is_ok();
                (key, has_succeeded)
            };
            self.registers.spawn(work, |coordinator, _, (key, has_succeeded)| {
                coordinator.transactions.finisher.end_attempt(&key, has_succeeded);
            });
        }
    }

    /// Aborts every pending transaction of whose record this core has a row, so that a commit which is under way
    /// cannot take effect during a backup.
    pub(crate) fn abort_pending(
        &mut self,
        shards: &Shards,
        done: impl FnOnce(&mut Core, Result<(), Failure>) + 'static,
    ) {
        let listing = local_records(shards);
        let work = async move |registers: &Registers| {
            let (records, is_complete) = listing.await;
            is_complete?;
            registers.retry(async || abort_pending(registers, &records).await).await
        };
        self.registers.spawn(work, |_, core, aborted| done(core, aborted));
    }
}

/// Returns the records of the shards that can be read, and the failure of any other.
fn local_records(shards: &Shards) -> impl Future<Output = (LocalRecords, Result<(), Failure>)> + use<> {
    let own = shards.owners.shards_of(shards.rt.core());
    let listings: Vec<_> = own.filter_map(|shard| shards.record_keys(shard)).collect();
    async move {
        let mut records = Vec::new();
        let mut result = Ok(());
        for listing in listings {
            result = result.and(listing.await.map(|found| records.extend(found)));
        }
        (records, result)
    }
}

async fn abort_pending(registers: &Registers, records: &LocalRecords) -> Result<(), Failure> {
    for wave in registers.waves(records, |(key, _)| registers.peek(key)) {
        let mut aborts = Vec::new();
        for (_, read) in wave {
            let row = read.await?;
            let record = row.as_ref().and_then(|row| Record::of_row(row.as_entry()));
            let pending = record.filter(|record| record.state == RecordState::Pending);
            aborts.extend(pending.map(|record| registers.abort(record.id)));
        }
        for abort in aborts {
            abort.await?;
        }
    }
    Ok(())
}

/// Aborts the owner of an intent unless it is decided, and then applies or removes the intent.
pub(super) async fn resolve_intent(registers: &Registers, key: &[u8], id: TransactionId) -> Result<(), Failure> {
    let mut row = registers.abort(id).await?;
    if Record::of(id, row.as_ref()).is_none() && !bugs::is_active(Bug::MissingRecordIsReleased) {
        row = rule_out_late_record(registers, key, id, row).await?;
    }
    let new_row = Record::of(id, row.as_ref()).and_then(|record| record.new_row(key));
    resolve_remaining(registers, id, &[Lock { key, new_row }]).await
}

/// Returns a row of the record key that has the decided record of `id`, or shows that it is released. `row` has no such
/// record. But a fast attempt sends its record beside its locks and with their version, so that could still arrive
/// unless the key has a chosen row at or above the intent's.
async fn rule_out_late_record(
    registers: &Registers,
    key: &[u8],
    id: TransactionId,
    row: Option<OwnedEntry>,
) -> Result<Option<OwnedEntry>, Failure> {
    if registers.call(|_, core| core.cluster.is_none()).await {
        return Ok(row);
    }
    // Without the intent there is nothing to resolve now. A lock that is under way may still place it.
    let locked = registers.peek(key).await?.filter(|locked| locked.as_entry().intent() == Some(id));
    let floor = locked.ok_or(Failure::Contended)?.version;
    let is_final = |row: &Option<OwnedEntry>| {
        Record::of(id, row.as_ref()).is_some() || row.as_ref().is_some_and(|row| row.version >= floor)
    };
    if is_final(&row) {
        return Ok(row);
    }
    let row = registers.abort_above(id, floor).await?;
    if is_final(&row) { Ok(row) } else { Err(Failure::Contended) }
}

/// Finishes and releases the record under `key`, whose local row has been idle at version `idle`.
async fn finish(registers: &Registers, key: &[u8], idle: Version) -> Result<(), Failure> {
    // A stale replica must not abort the transaction that uses the key now. The replicas with the newer row judge it.
    let mut row = registers.peek(key).await?.filter(|row| row.version <= idle);
    let record = row.as_ref().and_then(|row| Record::of_row(row.as_entry()));
    let Some((id, state)) = record.map(|record| (record.id, record.state)) else {
        // The proposer may never ask this replica, which would then keep its row until anti-entropy runs.
        return registers.repair(key).await.map(drop);
    };
    if state == RecordState::Pending {
        row = registers.abort(id).await?;
    }
    if let Some(record) = Record::of(id, row.as_ref()) {
        resolve_remaining(registers, id, &record.locks).await?;
        if !registers.is_held() {
            registers.release(id).await?;
        }
    }
    Ok(())
}

/// Resolves those locks whose keys still have the intent. A Paxos round on any other key could undo a write below a
/// majority, long after the transaction.
async fn resolve_remaining(registers: &Registers, id: TransactionId, locks: &[Lock<'_>]) -> Result<(), Failure> {
    let mut remaining = Vec::new();
    let mut result = Ok(());
    // A key that is unavailable must not keep the others locked.
    let (sizes, _) = Sizes::measure(registers, locks).await;
    for wave in sizes.waves(registers, locks, |lock| lock.key, |lock| registers.peek(lock.key)) {
        for (lock, read) in wave {
            match read.await {
                Ok(Some(row)) if row.as_entry().intent() == Some(id) => remaining.push(*lock),
                other => result = result.and(other.map(drop)),
            }
        }
    }
    registers.counters.add(Metric::IntentsResolved, remaining.len() as u64);
    Intents::new(id, remaining, &sizes).resolve(registers, Needed::Majority).await.and(result)
}

/// True if an injected bug lets a reader return the value that it has found under an intent.
pub(super) async fn injected_bug_ignores(registers: &Registers, id: TransactionId) -> bool {
    let ignored = bugs::is_active(Bug::PendingIntentIgnored).then_some(RecordState::Pending);
    if ignored.is_none() {
        registers.rt.sleep(BLOCKED_CHECK_INTERVAL).await;
    }
    let row = registers.peek(&record_key(id.record)).await;
    row.is_ok_and(|row| Record::of(id, row.as_ref()).map(|record| record.state) == ignored)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sweeps 2,000 records at this second, ends all attempts in the same way, and returns their keys.
    fn sweep(finisher: &mut Finisher, second: u64, has_succeeded: bool) -> Vec<Box<[u8]>> {
        let records = (0..2000).map(|number| (record_key(number).into(), Version::ZERO)).collect();
        let now = Instant::default() + Duration::from_secs(second);
        let idle = finisher.take_idle(records, now, Duration::ZERO);
        idle.iter().for_each(|(key, _)| finisher.end_attempt(key, has_succeeded));
        idle.into_iter().map(|(key, _)| key).collect()
    }

    #[test]
    fn failures_slow_the_finisher_down_and_successes_restore_its_rate() {
        let mut finisher = Finisher::default();
        let counts: Vec<usize> = (0..11).map(|second| sweep(&mut finisher, second, second > 2).len()).collect();
        assert_eq!(counts, [0, 512, 8, 8, 16, 32, 64, 128, 256, 512, 512]);
    }

    #[test]
    fn records_that_keep_failing_hold_up_no_others() {
        let mut finisher = Finisher::default();
        let tried: BTreeSet<_> = (0..200).flat_map(|second| sweep(&mut finisher, second, false)).collect();
        assert_eq!(tried.len(), 2000);
    }
}
