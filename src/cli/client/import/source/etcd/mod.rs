//! etcd as a source, through its JSON gateway.

mod cursor;
mod gateway;
mod leases;
mod messages;
mod watch;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use self::cursor::Cursor;
use self::gateway::{Gateway, Outcome};
use self::leases::Leases;
use self::messages::{KeyValue, Range, Transaction, key_range, keys_between, one_key};
use self::watch::Watch;
use super::access::Access;
use super::{Content, Entry, PAGE_BYTES, Scope, Sink, Source, SourceError};
use crate::cli::client::import::node_clock::NodeClock;
use crate::cli::client::warn;

/// The number of keys in the first page, and the factor by which a page may grow. Nothing reveals the size of values
/// beforehand.
const PAGE_GROWTH: usize = 8;
/// The most keys that one request looks up. By default, etcd allows 128 in a transaction.
const LOOKUP_KEYS_MAX: usize = 128;
/// An older etcd that is over its quota raises the alarm `NOSPACE` at a transaction, even if that only reads.
const TRANSACTIONS_SINCE: [u32; 3] = [3, 5, 7];
/// How often a key is read if its lease is gone each time.
const LEASE_ATTEMPTS_MAX: usize = 10;

pub(super) struct Etcd {
    gateway: Gateway,
    clock: NodeClock,
    uses_transactions: bool,
    cursor: Cursor,
    /// The number of keys to ask for next.
    page_keys: usize,
    /// The revision of the scan, or 0 for the latest. A follower reads the latest, because a page must not undo an
    /// event.
    revision: i64,
    is_scanning: bool,
    leases: Leases,
    watch: Option<Watch>,
}

/// What etcd has under each of the first few keys that were looked up.
type Pairs = Vec<Option<KeyValue>>;

impl Etcd {
    pub(super) fn open(access: &Access, clock: NodeClock) -> Result<Etcd, SourceError> {
        let mut gateway = Gateway::open(access.clone())?;
        Ok(Etcd {
            clock,
            revision: latest_revision(&mut gateway)?,
            uses_transactions: gateway.version()? >= Some(TRANSACTIONS_SINCE),
            cursor: Cursor::new(gateway.prefix()),
            page_keys: PAGE_GROWTH,
            is_scanning: true,
            leases: Leases::default(),
            watch: None,
            gateway,
        })
    }

    /// Returns the entry of a key for which a read has found `pair`.
    fn entry(&mut self, key: Vec<u8>, mut pair: Option<KeyValue>) -> Result<Entry, SourceError> {
        for _ in 0..LEASE_ATTEMPTS_MAX {
            let Some(KeyValue { value, lease, .. }) = pair else {
                if let Some(watch) = &mut self.watch {
                    watch.await_deletion(&self.gateway, &key)?;
                }
                return Ok(Entry { key, content: Content::Absent });
            };
            let id = lease.0;
            if id != 0 && self.leases.attach(id, &key).is_none() {
                self.read_lease(id)?;
            }
            let ends = self.leases.attach(id, &key);
            if id == 0 || ends.is_some() {
                return Ok(Entry { key, content: Content::Value { bytes: value.0, ends } });
            }
            // The lease is gone, but the key may have got another one since it was read.
            pair = self.look_up(std::slice::from_ref(&key), false)?.pop().flatten();
        }
        Err(SourceError::Broken(format!("{} does not know the lease of a key", self.gateway.access)))
    }

    /// Returns the keys of the lease if it was renewed.
    fn read_lease(&mut self, id: i64) -> Result<BTreeSet<Vec<u8>>, SourceError> {
        let answer = self.gateway.call("lease/timetolive", &json!({"ID": id.to_string()}))?;
        Ok(self.leases.record(id, &answer, self.clock.now_ms()))
    }

    /// Looks up sorted keys, and passes each part of them to `take` with what was found.
    fn look_up_all(&mut self, mut keys: &[Vec<u8>], keys_only: bool, take: &mut Take<'_>) -> Result<(), SourceError> {
        // etcd counts all keys in a range, which is not worth it for a few that may be far apart.
        let count_max = if self.uses_transactions || keys.len() > LOOKUP_KEYS_MAX { LOOKUP_KEYS_MAX } else { 1 };
        let mut count = count_max;
        while !keys.is_empty() {
            let pairs = self.look_up(&keys[..count.min(keys.len())], keys_only)?;
            let (done, rest) = keys.split_at(pairs.len());
            count = count_max.min(if pairs.len() < count { pairs.len() } else { 2 * count });
            take(self, done, pairs)?;
            keys = rest;
        }
        Ok(())
    }

    /// Looks up as many of the sorted keys as fit into one answer, and at least the first.
    fn look_up(&mut self, keys: &[Vec<u8>], keys_only: bool) -> Result<Pairs, SourceError> {
        let found = if self.uses_transactions {
            self.look_up_in_transaction(keys, keys_only)?
        } else {
            self.look_up_in_range(keys, keys_only)?
        };
        let pairs = match found {
            Some(pairs) => pairs,
            None if keys.len() > 1 => return self.look_up(&keys[..keys.len() / 2], keys_only),
            None => return Err(self.gateway.too_large()),
        };
        self.note(pairs.iter().flatten());
        Ok(pairs)
    }

    /// Returns `None` if the keys are too many.
    fn look_up_in_transaction(&mut self, keys: &[Vec<u8>], keys_only: bool) -> Result<Option<Pairs>, SourceError> {
        let read = |key: &Vec<u8>| {
            let mut request = one_key(key);
            request["keys_only"] = keys_only.into();
            json!({"request_range": request})
        };
        match self.gateway.try_call("kv/txn", &json!({"success": Vec::from_iter(keys.iter().map(read))}))? {
            Outcome::Answer(Transaction { responses }, _) if responses.len() == keys.len() => {
                Ok(Some(responses.into_iter().map(|mut of| of.response_range.kvs.pop()).collect()))
            }
            Outcome::TooLarge => Ok(None),
            _ => Err(self.gateway.access.malformed()),
        }
    }

    /// Reads the range that the keys span, up to a limit, because other keys may lie between them. Returns `None` if
    /// the answer is too large.
    fn look_up_in_range(&mut self, keys: &[Vec<u8>], keys_only: bool) -> Result<Option<Pairs>, SourceError> {
        debug_assert!(keys.is_sorted());
        let mut request = keys_between(&keys[0], &[&keys[keys.len() - 1][..], &[0]].concat());
        request["keys_only"] = keys_only.into();
        request["limit"] = keys.len().into();
        let Outcome::Answer(Range { kvs, more, .. }, _) = self.gateway.try_call("kv/range", &request)? else {
            return Ok(None);
        };
        let covered = match kvs.last() {
            Some(last) if more => keys.partition_point(|key| *key <= last.key.0),
            _ => keys.len(),
        };
        let mut found: BTreeMap<_, _> = kvs.into_iter().map(|pair| (pair.key.0.clone(), pair)).collect();
        Ok(Some(keys[..covered].iter().map(|key| found.remove(key)).collect()))
    }

    /// Tells the watch of keys that exist, so that it notices if they vanish without an event.
    fn note<'a>(&mut self, pairs: impl Iterator<Item = &'a KeyValue>) {
        if let Some(watch) = &mut self.watch {
            for pair in pairs {
                watch.note(pair);
            }
        }
    }
}

type Take<'a> = dyn FnMut(&mut Etcd, &[Vec<u8>], Pairs) -> Result<(), SourceError> + 'a;

impl Source for Etcd {
    fn scan(&mut self, keys_max: usize, sink: &mut Sink<'_>) -> Result<bool, SourceError> {
        let limit = self.page_keys.min(keys_max);
        let (start, shared) = self.cursor.range();
        let mut request = key_range(start, shared);
        request["limit"] = limit.into();
        request["revision"] = self.revision.to_string().into();
        let (page, bytes): (Range, _) = match self.gateway.try_call("kv/range", &request)? {
            Outcome::Answer(page, bytes) => (page, bytes),
            Outcome::TooLarge if limit == 1 => return Err(self.gateway.too_large()),
            Outcome::TooLarge => {
                self.page_keys = PAGE_GROWTH.min(limit / 2);
                return Ok(true);
            }
            Outcome::Compacted => {
                warn(
                    false,
                    "etcd has compacted the revision that was being read, so the other keys are of a later one",
                );
                self.revision = latest_revision(&mut self.gateway)?;
                return Ok(true);
            }
        };
        if let Some(last) = page.kvs.last().filter(|_| page.more) {
            self.page_keys = (limit * PAGE_BYTES / bytes).clamp(1, limit * PAGE_GROWTH);
            self.cursor.advance(&last.key.0, page.count.0 as usize / limit);
        } else {
            self.is_scanning = self.cursor.leave_range();
        }
        if self.watch.is_none() {
            // The leases are read anew for each page, so that none is out of date and they take little memory.
            self.leases = Leases::default();
        }
        self.note(page.kvs.iter());
        let mut entries = Vec::new();
        for pair in page.kvs {
            if self.gateway.access.options.selects(&pair.key.0) {
                entries.push(self.entry(pair.key.0.clone(), Some(pair))?);
            }
        }
        sink(entries)?;
        Ok(self.is_scanning)
    }

    fn read(&mut self, mut keys: Vec<Vec<u8>>, sink: &mut Sink<'_>) -> Result<(), SourceError> {
        keys.retain(|key| self.gateway.access.options.selects(key));
        // The sink may sync a file, so it does not get the keys one by one.
        let mut entries = Vec::new();
        let mut bytes = 0;
        self.look_up_all(&keys, false, &mut |etcd, keys, pairs| {
            for (key, pair) in keys.iter().zip(pairs) {
                bytes += pair.as_ref().map_or(0, |pair| pair.value.0.len());
                entries.push(etcd.entry(key.clone(), pair)?);
            }
            if entries.len() >= LOOKUP_KEYS_MAX || bytes >= PAGE_BYTES {
                bytes = 0;
                sink(std::mem::take(&mut entries))?;
            }
            Ok(())
        })?;
        Ok(sink(entries)?)
    }

    fn exist(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>, SourceError> {
        // etcd refuses the empty key, which stands for a key in kvstore that is just the prefix.
        let (empty, valid) = keys.split_at(keys.partition_point(Vec::is_empty));
        let mut exist = vec![false; empty.len()];
        self.look_up_all(valid, true, &mut |_, _, pairs| {
            exist.extend(pairs.iter().map(Option::is_some));
            Ok(())
        })?;
        if let Some(watch) = &mut self.watch {
            watch.catch_up(&mut self.gateway)?;
        }
        Ok(exist)
    }

    fn scope(&mut self) -> Result<Scope, SourceError> {
        Ok(Scope::default())
    }

    fn subscribe(&mut self, _: bool) -> Result<(), SourceError> {
        self.watch = Some(Watch::open(&self.gateway)?);
        self.revision = 0;
        Ok(())
    }

    fn changes(&mut self, clock: NodeClock, must_be_complete: bool) -> Result<BTreeSet<Vec<u8>>, SourceError> {
        self.clock = clock;
        let watch = self.watch.as_mut().expect("the follower has subscribed");
        if must_be_complete || !self.is_scanning && watch.is_check_due() {
            watch.check(&mut self.gateway)?;
        } else {
            watch.catch_up(&mut self.gateway)?;
        }
        let mut keys = std::mem::take(&mut watch.changed);
        let now_ms = clock.now_ms();
        while let Some(id) = self.leases.take_due(now_ms) {
            keys.extend(self.read_lease(id)?);
        }
        Ok(keys)
    }
}

/// Returns the revision of a linearizable read. It asks for a key with the prefix, because the user may read no other.
fn latest_revision(gateway: &mut Gateway) -> Result<i64, SourceError> {
    let mut request = one_key(&[gateway.prefix(), &[0]].concat());
    request["keys_only"] = true.into();
    Ok(gateway.call::<Range>("kv/range", &request)?.header.revision.0)
}
