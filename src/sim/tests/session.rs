//! One open store under the seeded workload, with every result checked against the reference model.
//!
//! ```text
//! writer: write, read, scan, pause, flush ...      reader (some seeds): get, scan, get ...
//!            └──── Model::on_submit / on_ack / check_read ─────┘
//! ```
//!
//! A session ends successfully, with a violated guarantee ([`SessionError::Violated`]), or because the store reported
//! that it cannot continue ([`SessionError::Failed`]). The last case is also a violation unless the scenario injected a
//! fault.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use crate::base::hash::KeyHash;
use crate::base::record::{OwnedEntry, OwnedState, Row};
use crate::base::scan::ScanRange;
use crate::base::version::{Clock, Version};
use crate::rt::Rt;
use crate::sim::Violation;
use crate::store::completions::{Completion, WriteFailure};
use crate::store::shared::{Shared, SharedConfig};
use crate::store::{Lookup, Stats, Store, WriteRejected};

use super::model::{Key, Model, ReadResult};
use super::plan::Plan;

/// Virtual time after which a wait is a failure.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of keys that differ only after their last separator.
const KEYS_PER_PREFIX: usize = 3;

/// Why a session ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SessionError {
    /// The store, or a read, reported that it cannot go on.
    Failed(String),
    /// The store violated a guarantee.
    Violated(Violation),
}

impl From<Violation> for SessionError {
    fn from(violation: Violation) -> SessionError {
        SessionError::Violated(violation)
    }
}

/// An open store and the workload on it.
pub(crate) struct Session {
    work: Rc<Workload>,
    rng: fastrand::Rng,
    clock: Clock,
    /// The lower bound for out-of-order versions, because the state from before the session is final.
    late_floor: Version,
    next_ticket: u64,
    in_flight: usize,
}

/// What the writer and the reader share.
struct Workload {
    rt: Rt,
    plan: Plan,
    store: Rc<Store>,
    shared: Rc<Shared>,
    model: Rc<RefCell<Model>>,
    /// Tells the reader to end.
    over: Cell<bool>,
    reader_end: RefCell<Option<SessionError>>,
}

impl Session {
    /// Opens the store, reads all keys, and checks the recovery against the model.
    pub(crate) async fn open(
        rt: &Rt,
        plan: &Plan,
        model: &Rc<RefCell<Model>>,
        run_number: u64,
    ) -> Result<Session, SessionError> {
        let config = SharedConfig {
            shards_on_disk: 1,
            blob_threshold: plan.blob_threshold,
            tunables: plan.tunables,
            ..SharedConfig::with_cache(plan.cache_bytes)
        };
        let shared = Shared::new(rt, config, Rc::new(|_: &str| {}));
        let opened = Store::open(rt, plan.options.clone(), &shared).await;
        let (store, opened) = opened.map_err(|error| SessionError::Failed(error.0))?;
        let work = Rc::new(Workload {
            rt: rt.clone(),
            plan: plan.clone(),
            store,
            shared,
            model: Rc::clone(model),
            over: Cell::new(false),
            reader_end: RefCell::default(),
        });
        let reading = work.read_all().await?;
        work.model.borrow_mut().check_recovery(&reading)?;
        let mut clock = Clock::new(9);
        clock.observe(opened.max_version);
        let late_floor = clock.next_version(rt.wall_ms());
        let newest = reading.values().flatten().map(|entry| entry.version).max();
        if newest.is_some_and(|newest| newest > opened.max_version) {
            let text = format!("open reported {} but {newest:?} is there", opened.max_version);
            return Err(Violation(text).into());
        }
        if plan.reader {
            let reader = Rc::clone(&work);
            let rng = fastrand::Rng::with_seed(plan.seed ^ run_number << 8);
            rt.spawn(async move { reader.keep_reading(rng).await });
        }
        Ok(Session {
            work,
            rng: fastrand::Rng::with_seed(plan.seed.wrapping_mul(31) ^ run_number),
            clock,
            late_floor,
            next_ticket: run_number << 32 | 1,
            in_flight: 0,
        })
    }

    /// Performs this many random operations.
    pub(crate) async fn run(&mut self, steps: usize) -> Result<(), SessionError> {
        for _ in 0..steps {
            let plan = &self.work.plan;
            let mut roll = self.rng.u8(..100);
            let mut falls = |percent: u8| {
                let hit = roll < percent;
                roll = roll.saturating_sub(percent);
                hit
            };
            if falls(plan.read_percent) {
                let key = key_of(self.rng.usize(..plan.keys));
                self.work.read(&key).await?;
            } else if falls(plan.scan_percent) {
                self.work.scan_some(&mut self.rng).await?;
            } else if falls(plan.pause_percent) {
                let pause = Duration::from_micros(self.rng.u64(10..20_000));
                self.work.rt.sleep(pause).await;
            } else if falls(plan.flush_percent) {
                let flush = self.work.store.flush();
                self.work.with_timeout("a flush did not end", flush).await?;
            } else {
                self.write()?;
            }
            self.collect(self.work.plan.in_flight_max - 1).await?;
        }
        Ok(())
    }

    /// Writes new keys until the disk is full, deletes them all, and writes again. The store must be able to recover
    /// from a full disk.
    pub(crate) async fn fill_and_empty(&mut self) -> Result<(), SessionError> {
        let key = |n: usize| -> Key { format!("fill:{n:05}").into_bytes().into() };
        let mut count = 0;
        while self.write_and_wait(key(count), true).await? {
            count += 1;
            if count > 5_000 {
                return Err(Violation("the disk never gets full".to_owned()).into());
            }
        }
        for n in 0..count {
            if !self.write_and_wait(key(n), false).await? {
                let text = format!("deletion {n} of {count} is refused on a full disk");
                return Err(Violation(text).into());
            }
        }
        self.work.rt.sleep(WAIT_TIMEOUT).await;
        if self.write_and_wait(key(0), true).await? {
            Ok(())
        } else {
            Err(Violation("still full after everything was deleted".to_owned()).into())
        }
    }

    /// Puts or deletes one key, and waits for the result. Returns false if the disk is full.
    async fn write_and_wait(&mut self, key: Key, put: bool) -> Result<bool, SessionError> {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        let state = if put {
            OwnedState::Live { value: value_of(ticket, &mut self.rng, 4_000), text: false }
        } else {
            OwnedState::Deleted
        };
        let version = self.clock.next_version(self.work.rt.wall_ms());
        let ops = [(key, OwnedEntry { version, state })];
        self.work.model.borrow_mut().on_submit(ticket, &ops);
        let row = Row { key: &ops[0].0, entry: ops[0].1.as_entry() };
        if let Err(refused) = self.work.store.write(&[row], ticket) {
            self.work.model.borrow_mut().on_refusal(ticket);
            return match refused {
                WriteRejected::Full => Ok(false),
                other => Err(SessionError::Failed(format!("write refused: {other:?}"))),
            };
        }
        self.in_flight += 1;
        match self.collect(0).await {
            Err(SessionError::Failed(why)) if why == describe_failure(WriteFailure::Full) => {
                self.work.model.borrow_mut().on_refusal(ticket);
                Ok(false)
            }
            collected => collected.map(|()| true),
        }
    }

    /// Waits for every answer and reads everything once more.
    pub(crate) async fn finish(&mut self) -> Result<(), SessionError> {
        self.collect(0).await?;
        self.work.over.set(true);
        let reading = self.work.read_all().await?;
        self.work.model.borrow_mut().check_recovery(&reading)?;
        Ok(())
    }

    /// Closes the store: when it is opened again, it is exactly as it was.
    pub(crate) async fn close(&mut self) -> Result<(), SessionError> {
        self.finish().await?;
        let close = self.work.store.close();
        self.work.with_timeout("close did not end", close).await
    }

    pub(crate) fn stats(&self) -> Stats {
        self.work.store.stats()
    }

    /// Hands one random write to the store.
    fn write(&mut self) -> Result<(), SessionError> {
        let work = Rc::clone(&self.work);
        let plan = &work.plan;
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        let mut picked: Vec<usize> = (0..plan.keys).collect();
        self.rng.shuffle(&mut picked);
        picked.truncate(self.rng.usize(1..=plan.batch_max));
        let late = self.rng.u8(..100) < plan.late_percent;
        let mut ops = Vec::new();
        for index in picked {
            let stamp = self.clock.next_version(self.work.rt.wall_ms());
            let version = if late { self.late_version(stamp) } else { stamp };
            let state = if self.rng.u8(..100) < plan.delete_percent {
                OwnedState::Deleted
            } else {
                OwnedState::Live {
                    value: value_of(ticket, &mut self.rng, plan.value_bytes_max),
                    text: ticket.is_multiple_of(2),
                }
            };
            ops.push((key_of(index), OwnedEntry { version, state }));
        }
        self.work.model.borrow_mut().on_submit(ticket, &ops);
        let borrowed: Vec<Row<'_>> = ops.iter().map(|(key, entry)| Row { key, entry: entry.as_entry() }).collect();
        match self.work.store.write(&borrowed, ticket) {
            Ok(()) => self.in_flight += 1,
            Err(refused) => {
                self.work.model.borrow_mut().on_refusal(ticket);
                if refused != WriteRejected::Busy {
                    return Err(SessionError::Failed(format!("write refused: {refused:?}")));
                }
            }
        }
        Ok(())
    }

    /// A version between the start of the session and `next_version`, of another origin so that it is unique.
    fn late_version(&mut self, stamp: Version) -> Version {
        Version { hlc: self.rng.u64(self.late_floor.hlc..=stamp.hlc), origin: 10 + self.rng.u32(..1 << 20) }
    }

    /// Takes answers until at most `left` writes are in flight.
    async fn collect(&mut self, left: usize) -> Result<(), SessionError> {
        let mut done: Vec<Completion> = Vec::new();
        loop {
            let completions = self.work.shared.completions();
            completions.take(&mut done);
            for answer in done.drain(..) {
                self.in_flight -= 1;
                match answer.result {
                    Ok(()) => self.work.model.borrow_mut().on_ack(answer.ticket)?,
                    Err(why) => return Err(SessionError::Failed(describe_failure(why))),
                }
            }
            if let Some(why) = completions.failure() {
                return Err(SessionError::Failed(why));
            }
            if let Some(end) = self.work.reader_end.take() {
                return Err(end);
            }
            if self.in_flight <= left {
                return Ok(());
            }
            let any = poll_fn(|cx| completions.poll_any(cx));
            self.work.with_timeout("no write was answered", any).await?;
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.work.over.set(true);
    }
}

impl Workload {
    /// Waits with a timeout, because a store that only retries would keep the simulation running for ever.
    async fn with_timeout(&self, what: &str, work: impl Future<Output = ()>) -> Result<(), SessionError> {
        let mut work = pin!(work);
        let mut late = pin!(self.rt.sleep(WAIT_TIMEOUT));
        poll_fn(|cx| {
            if work.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Ok(()));
            }
            late.as_mut().poll(cx).map(|()| Err(SessionError::Failed(format!("{what} within {WAIT_TIMEOUT:?}"))))
        })
        .await
    }

    async fn keep_reading(&self, mut rng: fastrand::Rng) {
        while !self.over.get() {
            let key = key_of(rng.usize(..self.plan.keys));
            let outcome = match rng.u8(..8) {
                0 => self.scan_some(&mut rng).await,
                _ => self.read(&key).await,
            };
            if let Err(end) = outcome {
                self.reader_end.replace(Some(end));
                return;
            }
            self.rt.sleep(Duration::from_micros(rng.u64(1..3_000))).await;
        }
    }

    async fn get(&self, key: &[u8]) -> Result<ReadResult, SessionError> {
        let hash = KeyHash::of(key);
        let got = self.store.get(key, hash, |entry| entry.map(|entry| entry.to_owned()));
        match got.map_err(|error| SessionError::Failed(error.to_string()))? {
            Lookup::Answer(seen) => Ok(seen),
            Lookup::Disk(_) => {
                let read = self.store.get_from_disk(key, hash).await;
                read.map_err(|error| SessionError::Failed(error.to_string()))
            }
        }
    }

    async fn read(&self, key: &[u8]) -> Result<(), SessionError> {
        let floor = self.model.borrow().floor(key);
        let seen = self.get(key).await?;
        self.model.borrow_mut().check_read(key, floor, &seen)?;
        Ok(())
    }

    /// Reads all keys by `get`, and once more by scan: both must say the same. Only while nothing is written.
    async fn read_all(&self) -> Result<BTreeMap<Key, ReadResult>, SessionError> {
        let mut reading = BTreeMap::new();
        let keys: Vec<Key> = self.model.borrow().keys().cloned().collect();
        for key in keys {
            let seen = self.get(&key).await?;
            reading.insert(key, seen);
        }
        let rows = self.scan(&ScanRange::default(), 7).await?;
        let live = |seen: &ReadResult| match seen {
            Some(entry) if entry.state != OwnedState::Deleted => Some(entry.clone()),
            _ => None,
        };
        let by_get: BTreeMap<Key, OwnedEntry> =
            reading.iter().filter_map(|(key, seen)| Some((key.clone(), live(seen)?))).collect();
        if by_get != rows {
            let text = format!("get and scan differ: get {by_get:?}, scan {rows:?}");
            return Err(Violation(text).into());
        }
        Ok(reading)
    }

    /// Scans a random range in random pages; a key that is missing is checked like one that is there.
    async fn scan_some(&self, rng: &mut fastrand::Rng) -> Result<(), SessionError> {
        let mut ends = [rng.usize(..=self.plan.keys), rng.usize(..=self.plan.keys)];
        ends.sort_unstable();
        if (ends[0] + ends[1]) % 3 == 1 {
            // Within one prefix, a scan skips tables by their filters.
            let first = ends[0] - ends[0] % KEYS_PER_PREFIX;
            ends = [first, first + KEYS_PER_PREFIX - 1];
        }
        let range = ScanRange {
            from: (ends[0] > 0).then(|| key_of(ends[0])),
            after: None,
            to: (ends[1] < self.plan.keys).then(|| key_of(ends[1])),
            ..ScanRange::default()
        };
        let inside = |key: &Key| {
            range.from.as_ref().is_none_or(|from| key >= from) && range.to.as_ref().is_none_or(|to| key <= to)
        };
        let floors: Vec<(Key, Version)> = {
            let model = self.model.borrow();
            let keys = model.keys().filter(|key| inside(key));
            keys.map(|key| (key.clone(), model.floor(key))).collect()
        };
        let rows = self.scan(&range, rng.usize(1..10)).await?;
        if let Some(stray) = rows.keys().find(|key| !inside(key)) {
            return Err(Violation(format!("scan of {range:?} gave {stray:?}")).into());
        }
        let mut model = self.model.borrow_mut();
        for (key, floor) in &floors {
            match rows.get(key) {
                Some(entry) => model.check_read(key, *floor, &Some(entry.clone()))?,
                None => model.check_read(key, *floor, &None)?,
            }
        }
        // A key first written during the scan has no floor yet: whatever was written may be seen.
        for (key, entry) in rows.iter().filter(|(key, _)| !floors.iter().any(|(known, _)| known == *key)) {
            model.check_read(key, Version::ZERO, &Some(entry.clone()))?;
        }
        Ok(())
    }

    async fn scan(&self, range: &ScanRange, rows_max: usize) -> Result<BTreeMap<Key, OwnedEntry>, SessionError> {
        let mut rows: BTreeMap<Key, OwnedEntry> = BTreeMap::new();
        let mut range = range.clone();
        loop {
            let page = self.store.scan_page(&range, rows_max, 4096).await;
            let page = page.map_err(|error| SessionError::Failed(error.to_string()))?;
            if page.rows.len() > rows_max {
                return Err(Violation(format!("{} rows in a page of {rows_max}", page.rows.len())).into());
            }
            for row in page.rows.iter() {
                let ascends = rows.last_key_value().is_none_or(|(last, _)| **last < *row.key);
                if !ascends || row.entry.value().is_none() {
                    return Err(Violation(format!("scan gave {:?} out of order or dead", row.key)).into());
                }
                rows.insert(row.key.into(), row.entry.to_owned());
            }
            match page.resume {
                Some(resume) => range.after = Some(resume),
                None => return Ok(rows),
            }
        }
    }
}

fn describe_failure(why: WriteFailure) -> String {
    format!("write failed: {why:?}")
}

fn key_of(index: usize) -> Key {
    format!("k:{:03}/{}", index / KEYS_PER_PREFIX, index % KEYS_PER_PREFIX).into_bytes().into()
}

/// Returns a value that consists of the ticket, so that no two writes look alike, and filler.
fn value_of(ticket: u64, rng: &mut fastrand::Rng, filler_bytes_max: usize) -> Box<[u8]> {
    let mut value = ticket.to_le_bytes().to_vec();
    let filler = rng.u8(..);
    value.resize(8 + rng.usize(..=filler_bytes_max), filler);
    value.into()
}
