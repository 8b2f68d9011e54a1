//! Finds the state of a key at an earlier time: the highest row of a majority among those that had begun, or the value
//! of the transaction whose intent that row has.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;

use super::requests::request_rows;
use crate::base::bugs::{self, Bug};
use crate::base::condition::record::{Record, RecordState, record_key};
use crate::base::history::{NEVER, PastView, Selection};
use crate::base::limits::{MGET_BYTES_MAX, SCAN_BUFFER_BYTES};
use crate::base::record::OwnedEntry;
use crate::base::record::is_receipt_key;
use crate::base::row_meta::TransactionId;
use crate::base::scan::ScanRange;
use crate::base::version::Version;
use crate::cluster::quorum::Required;
use crate::node::coordinator::readers::Readers;
use crate::node::coordinator::timers::STARTUP_RETRY_DELAY;
use crate::node::coordinator::transaction::registers::{RETRY_PAUSE, Registers};
use crate::node::messages::outcome::{PastFailure, PastRows};
use crate::node::shared::failure::Failure;

/// The number of keys of one request that are read at a time.
const WAVE_KEYS: usize = 16;

pub(in crate::node::coordinator) struct PastReader<'a> {
    pub registers: &'a Registers,
    pub readers: Readers,
}

impl PastReader<'_> {
    pub(super) async fn states(&self, keys: &[Vec<u8>], at: Version) -> Result<PastRows, PastFailure> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        for wave in keys.chunks(WAVE_KEYS) {
            let found = join_all(wave.iter().map(|key| self.state(key, at, Selection::State))).await;
            for (key, row) in wave.iter().zip(found) {
                let row = row.map_err(|failure| PastFailure::of_key(failure, key))?;
                bytes += row.as_ref().map_or(0, value_bytes);
                rows.push(row);
            }
            if bytes > MGET_BYTES_MAX {
                break;
            }
        }
        Ok(PastRows { at, rows, next: None })
    }

    /// Lists the changes of a key from `at` backwards, by reading its state just before each. The list ends where
    /// history does, but the first page fails if there is none at all.
    pub(super) async fn changes(
        &self,
        key: &[u8],
        at: Version,
        entries_max: usize,
        is_first_page: bool,
    ) -> Result<PastRows, PastFailure> {
        let mut page = PastRows { at, rows: Vec::new(), next: None };
        let mut time = at;
        let mut bytes = 0;
        let mut was_found_absent = false;
        for reads in 0.. {
            let row = match self.change_at(key, time).await {
                Ok(Some(row)) => row,
                Ok(None) => break,
                // History that begins later ends the list. Replicas that keep none would leave it incomplete.
                Err(Failure::NoHistory { since_ms }) if since_ms != NEVER && (reads > 0 || !is_first_page) => break,
                Err(failure) => return Err(PastFailure::of_key(failure, key)),
            };
            // The page ends only once a further row is known. Rows that are not listed cost reads too, so those have a
            // limit of their own.
            if page.rows.len() >= entries_max || bytes >= SCAN_BUFFER_BYTES || reads > 4 * entries_max {
                page.next = Some(time);
                break;
            }
            let entry = row.as_entry();
            // Just before this row began, the key had its previous one.
            time = entry.chosen_from().predecessor();
            // If a round has found the key absent, the proposals right before it were never chosen: it would have found
            // a chosen value, or else its tombstone.
            let is_unchosen = was_found_absent && entry.metadata().0.lineage.is_some() && !entry.is_deletion();
            was_found_absent = is_unchosen || entry.visible_version().hlc == 0;
            // Neither an expiry nor a round on an absent key is a write.
            if entry.begin() == entry.visible_version() && !is_unchosen {
                bytes += value_bytes(&row);
                page.rows.push(Some(row));
            }
        }
        Ok(page)
    }

    /// Like [`PastReader::state`], but a lock with a ballot from the future yields the value that it has locked. The
    /// order of a key's changes is known even where their times are not.
    async fn change_at(&self, key: &[u8], at: Version) -> Result<Option<OwnedEntry>, Failure> {
        let selection = Selection::LastChange;
        match self.state(key, at, selection).await {
            Err(Failure::FutureVersion) => match highest(self.rows(key, PastView { at, selection }).await?) {
                Some(row) if row.as_entry().chosen_from() > at => Err(Failure::FutureVersion),
                row => Ok(row),
            },
            state => state,
        }
    }

    /// Refuses a time before the window of `key`. Its replicas name a later start if they have not filled the window.
    pub(super) async fn refusal_before(&self, key: &[u8], since_ms: u64) -> Failure {
        match self.rows(key, PastView { at: Version::at_ms(since_ms), selection: Selection::State }).await {
            Err(later @ Failure::NoHistory { .. }) => later,
            _ => Failure::NoHistory { since_ms },
        }
    }

    /// Returns the row that `key` had at `at`. The caller judges its expiry.
    pub(in crate::node::coordinator) async fn state(
        &self,
        key: &[u8],
        at: Version,
        selection: Selection,
    ) -> Result<Option<OwnedEntry>, Failure> {
        let row = highest(self.rows(key, PastView { at, selection }).await?);
        let row = row.filter(|row| row.version <= at || !bugs::is_active(Bug::PastByStoredVersion));
        // Nearly always, the highest row of the majority is the answer.
        let Some(entry) = row.as_ref().map(OwnedEntry::as_entry).filter(|entry| entry.is_undecided_at(at)) else {
            return Ok(row);
        };
        // A replica returns a row that had not begun only if a wrong clock has dated it, so its real time is unknown.
        if entry.begin() > at {
            return Err(Failure::FutureVersion);
        }
        // The row holds the value from before its transaction. Only the record says whether and when that committed.
        let id = entry.intent().expect("an undecided row that has begun has an intent");
        let outcome = Box::pin(self.outcome(id, key, at)).await?;
        let outcome = outcome.filter(|record| record.version <= at || !bugs::is_active(Bug::RecordReadAtTime));
        let Some(record) = Record::of(id, outcome.as_ref()).filter(|record| record.state == RecordState::Committed)
        else {
            return Ok(row);
        };
        // The rules of every replica of the record give this key no history.
        let lock = record.locks.iter().find(|lock| lock.key == key).ok_or(Failure::NoHistory { since_ms: NEVER })?;
        if let Some(new_row) = record.new_row_at(key, at) {
            return Ok(Some(new_row.to_owned()));
        }
        // The versions in a group's record differ between its transactions, and never within one.
        let mut new_rows = record.locks.iter().filter(|lock| !is_receipt_key(lock.key)).filter_map(|lock| lock.new_row);
        let has_written = record.replaced.is_none() && new_rows.any(|row| row.visible_version() <= at);
        match lock.new_row {
            // This key has kept the ballot of its lock, so its older value would show half of the transaction.
            Some(new_row) if has_written && !bugs::is_active(Bug::LockBallotAsVersion) => {
                let ballot = new_row.visible_version();
                if ballot.is_marked_ahead() || selection != Selection::State {
                    return Err(Failure::FutureVersion);
                }
                // The record has no commit version, like those that 0.10.0 has stored. No history is complete before
                // such a transaction has ended.
                Err(Failure::NoHistory { since_ms: ballot.wall_ms() + 1 })
            }
            // The transaction has only read the key, or has committed later.
            _ => Ok(row),
        }
    }

    /// Decides a transaction if it is still pending, and returns the last row of its record, which has locked a key.
    async fn outcome(&self, id: TransactionId, locked: &[u8], at: Version) -> Result<Option<OwnedEntry>, Failure> {
        let registers = self.registers;
        let key = record_key(id.record);
        let state_of = |row: Option<&OwnedEntry>| Record::of(id, row).map(|record| record.state);
        let view = PastView { at, selection: Selection::Record { attempt: id.attempt } };
        if bugs::is_active(Bug::AnyCommitCounts) {
            let mut copies = self.rows(&key, view).await?.into_iter();
            if let Some(copy) = copies.find(|copy| state_of(Some(copy)) == Some(RecordState::Committed)) {
                return Ok(Some(copy));
            }
        }
        // A pending transaction could still commit before `at`. It gets some time to end, and is then aborted.
        let abort_at = registers.rt.now() + registers.timeout / 4;
        loop {
            let ask =
                async || if registers.rt.now() < abort_at { registers.peek(&key) } else { registers.abort(id) }.await;
            // The failures of a write would tell the client that its request may have had an effect.
            let row =
                registers.retry(ask).await.map_err(|why| if why.may_have_applied() { Failure::Lost } else { why })?;
            match state_of(row.as_ref()) {
                Some(RecordState::Pending) if !bugs::is_active(Bug::PendingRecordUndecided) => {}
                Some(_) => return Ok(row),
                // The record has been released or reused, so its last row is in history.
                None => return self.released_record(id, locked, view).await,
            }
            registers.rt.sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the last row of a record from history. Each replica keeps it without the keys that have no history by
    /// its own rules, so copies of one row differ. If it has committed, this looks for a copy that has `locked`.
    async fn released_record(
        &self,
        id: TransactionId,
        locked: &[u8],
        view: PastView,
    ) -> Result<Option<OwnedEntry>, Failure> {
        let key = record_key(id.record);
        // `None` stands for a row that has not committed.
        let has_lock = |row: &OwnedEntry| {
            let record = Record::of(id, Some(row)).filter(|record| record.state == RecordState::Committed)?;
            Some(record.locks.iter().any(|lock| lock.key == locked))
        };
        // The outcome is on a majority, so even a thorough read needs no more.
        let majority = PastReader { registers: self.registers, readers: Readers::fewest(self.readers.needed) };
        let last = majority.rows(&key, view).await?.into_iter().max_by_key(|row| (row.version, has_lock(row)));
        if last.as_ref().and_then(has_lock) != Some(false) {
            return Ok(last);
        }
        let all = PastReader { registers: self.registers, readers: Readers::thorough(self.readers.needed) };
        let mut copies = all.rows(&key, view).await?;
        copies.retain(|row| has_lock(row) == Some(true));
        Ok(highest(copies).or(last))
    }

    /// Returns the rows of enough replicas. If one of them fails, the others are asked again together with another.
    async fn rows(&self, key: &[u8], view: PastView) -> Result<Vec<OwnedEntry>, Failure> {
        let mut excluded = Vec::new();
        let mut failures = Vec::new();
        let mut answered = BTreeSet::new();
        loop {
            let range =
                ScanRange { from: Some(key.into()), to: Some(key.into()), past: Some(view), ..ScanRange::default() };
            let readers = self.readers.clone();
            let failed_before = excluded.clone();
            let asked = self.registers.call(move |_, core| request_rows(core, &range, &readers, &failed_before));
            let responses = match asked.await {
                Ok(responses) => responses,
                // A replica may only be waiting to hear from this node, so the client is spared the failure.
                Err(_) if failures.contains(&Failure::Lost) && self.has_just_started().await => {
                    self.registers.rt.sleep(STARTUP_RETRY_DELAY).await;
                    excluded.clear();
                    failures.clear();
                    continue;
                }
                Err(unavailable) => return Err(self.cause(&failures, answered.len(), unavailable)),
            };
            let failure_count = failures.len();
            let mut rows = Vec::new();
            for (node, response) in responses {
                match response.row().await {
                    Ok(row) => {
                        answered.insert(node);
                        rows.extend(row);
                    }
                    Err(failure) => {
                        self.readers.skip(node, failure);
                        excluded.push(node);
                        failures.push(failure);
                    }
                }
            }
            if failures.len() == failure_count {
                return Ok(rows);
            }
        }
    }

    async fn has_just_started(&self) -> bool {
        self.registers.call(|_, core| core.replicas().has_just_started()).await
    }

    /// Explains why too few replicas are left. History counts as missing only if it would not help that the others
    /// come back.
    fn cause(&self, failures: &[Failure], answered: usize, unavailable: Failure) -> Failure {
        let since_of = |failure: &Failure| match failure {
            Failure::NoHistory { since_ms } => Some(*since_ms),
            _ => None,
        };
        let mut times: Vec<u64> = failures.iter().filter_map(since_of).collect();
        times.sort_unstable();
        if let Required::Global(acks) = self.readers.needed
            && times.len() > usize::from(acks.of - acks.count)
        {
            // A minority that keeps no history does not decide since when the others have it.
            let keeping = times.partition_point(|since_ms| *since_ms < NEVER);
            if times.len() - keeping <= usize::from(acks.of - acks.count) {
                times.truncate(keeping);
            }
            let lacking = usize::from(acks.count).saturating_sub(answered).clamp(1, times.len());
            return Failure::NoHistory { since_ms: times[lacking - 1] };
        }
        *failures.iter().find(|failure| since_of(failure).is_none()).unwrap_or(&unavailable)
    }
}

fn highest(rows: Vec<OwnedEntry>) -> Option<OwnedEntry> {
    rows.into_iter().max_by(|one, other| one.as_entry().order(&other.as_entry()))
}

fn value_bytes(row: &OwnedEntry) -> usize {
    row.as_entry().value().map_or(0, <[u8]>::len)
}

/// Runs futures side by side, and returns their results in order.
async fn join_all<F: Future>(futures: impl Iterator<Item = F>) -> impl Iterator<Item = F::Output> {
    let mut running: Vec<_> = futures.map(|future| (Box::pin(future), None)).collect();
    poll_fn(|cx| {
        for (future, result) in running.iter_mut().filter(|(_, result)| result.is_none()) {
            if let Poll::Ready(output) = future.as_mut().poll(cx) {
                *result = Some(output);
            }
        }
        if running.iter().all(|(_, result)| result.is_some()) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    running.into_iter().filter_map(|(_, result)| result)
}
