//! etcd as a source, through its JSON gateway.

mod cursor;
mod gateway;
mod leases;
mod messages;
mod watch;

use serde_json::json;

use self::cursor::Cursor;
use self::gateway::{Gateway, Outcome};
use self::leases::Leases;
use self::messages::{Header, KeyValue, Range, TimeToLive, Transaction, key_range, one_key};
use self::watch::Watch;
use super::access::Access;
use super::{Changes, Content, Entry, PAGE_BYTES, Sink, Source, SourceError};
use crate::cli::client::warn;
use crate::rt::threaded::wall_ms;

/// The number of keys in the first page, and the factor by which a page may grow. Nothing reveals the size of values
/// beforehand.
const PAGE_GROWTH: usize = 8;
/// The most keys that one transaction reads. By default, etcd allows 128.
const TRANSACTION_KEYS_MAX: usize = 128;
/// The most leases that are read again between two looks at the watch.
const REREADS_MAX: usize = 1000;

pub(super) struct Etcd {
    gateway: Gateway,
    prefix: Vec<u8>,
    cursor: Cursor,
    /// The number of keys to ask for next.
    page_keys: usize,
    /// The revision of the scan, or 0 for the latest. A follower reads the latest, because a page must not undo an
    /// event.
    revision: i64,
    is_scanning: bool,
    /// The identity and the latest revision of the cluster.
    seen: Header,
    leases: Leases,
    watch: Option<Watch>,
}

impl Etcd {
    pub(super) fn open(access: Access, prefix: Vec<u8>) -> Result<Etcd, SourceError> {
        let mut gateway = Gateway::open(access)?;
        let seen = present(&mut gateway, &prefix)?;
        Ok(Etcd {
            gateway,
            cursor: Cursor::new(&prefix),
            prefix,
            page_keys: PAGE_GROWTH,
            revision: seen.revision.0,
            is_scanning: true,
            seen,
            leases: Leases::default(),
            watch: None,
        })
    }

    /// Returns the latest revision. Fails if the data is no continuation of what was read before.
    fn check_continuity(&mut self) -> Result<i64, SourceError> {
        let header = present(&mut self.gateway, &self.prefix)?;
        if header.cluster_id != self.seen.cluster_id || header.revision.0 < self.seen.revision.0 {
            return Err(SourceError::failed(
                format!("{} has been replaced, or restored from a snapshot", self.gateway.access.address),
                "the copy is no longer current, and is left as it was; to begin again, delete it and run the command anew",
            ));
        }
        self.seen = header;
        Ok(self.seen.revision.0)
    }

    fn entry(&mut self, pair: KeyValue) -> Result<Entry, SourceError> {
        let id = pair.lease.0;
        if id != 0 && self.leases.ends(id).is_none() {
            let lease: TimeToLive = self.gateway.call("lease/timetolive", &json!({"ID": id.to_string()}))?;
            if lease.granted.0 == 0 {
                return Ok(Entry { key: pair.key.0, content: Content::Absent });
            }
            self.leases.record(id, &lease, wall_ms());
        }
        Ok(Entry { key: pair.key.0, content: Content::Value { bytes: pair.value.0, ends: self.leases.ends(id) } })
    }

    /// Looks up keys in transactions that only read, and passes each part of them to `take` with what was found.
    fn look_up(&mut self, keys: &[Vec<u8>], keys_only: bool, take: &mut Take<'_>) -> Result<(), SourceError> {
        for keys in keys.chunks(TRANSACTION_KEYS_MAX) {
            let read = |key: &Vec<u8>| {
                let mut request = one_key(key);
                request["keys_only"] = keys_only.into();
                json!({"request_range": request})
            };
            match self.gateway.try_call("kv/txn", &json!({"success": Vec::from_iter(keys.iter().map(read))}))? {
                Outcome::Answer(Transaction { responses }, _) if responses.len() == keys.len() => {
                    // A member that was replaced must not be taken to say that keys are deleted.
                    self.check_continuity()?;
                    take(self, keys, responses.into_iter().map(|mut of| of.response_range.kvs.pop()).collect())?;
                }
                Outcome::TooLarge if keys.len() > 1 => {
                    for half in keys.chunks(keys.len().div_ceil(2)) {
                        self.look_up(half, keys_only, take)?;
                    }
                }
                Outcome::TooLarge => return Err(self.gateway.too_large()),
                _ => return Err(self.gateway.access.malformed()),
            }
        }
        Ok(())
    }

    /// Reads the leases that are due, and adds the keys of those that were renewed.
    fn reread_leases(&mut self, changes: &mut Changes) -> Result<(), SourceError> {
        let now_ms = wall_ms();
        for _ in 0..REREADS_MAX {
            let Some(id) = self.leases.take_due(now_ms) else { return Ok(()) };
            let mut lease: TimeToLive =
                self.gateway.call("lease/timetolive", &json!({"ID": id.to_string(), "keys": true}))?;
            lease.keys.retain(|key| key.0.starts_with(&self.prefix));
            if lease.keys.is_empty() {
                self.leases.forget(id);
            } else if self.leases.record(id, &lease, wall_ms()) {
                changes.keys.extend(lease.keys.into_iter().map(|key| key.0));
            }
        }
        changes.is_complete = false;
        Ok(())
    }
}

type Take<'a> = dyn FnMut(&mut Etcd, &[Vec<u8>], Vec<Option<KeyValue>>) -> Result<(), SourceError> + 'a;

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
                self.revision = self.check_continuity()?;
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
        sink(page.kvs.into_iter().map(|pair| self.entry(pair)).collect::<Result<_, _>>()?)?;
        Ok(self.is_scanning)
    }

    fn read(&mut self, keys: Vec<Vec<u8>>, sink: &mut Sink<'_>) -> Result<(), SourceError> {
        self.look_up(&keys, false, &mut |etcd, keys, found| {
            let entries = keys.iter().zip(found).map(|(key, pair)| match pair {
                Some(pair) => etcd.entry(pair),
                None => Ok(Entry { key: key.clone(), content: Content::Absent }),
            });
            Ok(sink(entries.collect::<Result<_, _>>()?)?)
        })
    }

    fn exist(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>, SourceError> {
        // etcd refuses the empty key, which stands for a key in kvstore that is just the prefix.
        let valid: Vec<_> = keys.iter().filter(|key| !key.is_empty()).cloned().collect();
        let mut exist = Vec::new();
        self.look_up(&valid, true, &mut |_, _, found| {
            exist.extend(found.iter().map(Option::is_some));
            Ok(())
        })?;
        let mut exist = exist.into_iter();
        Ok(keys.iter().map(|key| !key.is_empty() && exist.next() == Some(true)).collect())
    }

    fn subscribe(&mut self) -> Result<(), SourceError> {
        self.gateway.reconnect()?;
        self.check_continuity()?;
        self.watch = Some(Watch::open(&self.gateway, &self.prefix)?);
        self.cursor = Cursor::new(&self.prefix);
        self.page_keys = PAGE_GROWTH;
        self.revision = 0;
        self.is_scanning = true;
        self.leases = Leases::default();
        Ok(())
    }

    fn changes(&mut self) -> Result<Changes, SourceError> {
        let latest = self.check_continuity()?;
        // A scan need not wait for events that are on their way.
        let awaited = if self.is_scanning { 0 } else { latest };
        let mut changes = self.watch.as_mut().expect("the follower has subscribed").changes(&self.gateway, awaited)?;
        self.reread_leases(&mut changes)?;
        Ok(changes)
    }
}

/// Returns the header of a linearizable read. It asks for a key with `prefix`, because the user may read no other.
fn present(gateway: &mut Gateway, prefix: &[u8]) -> Result<Header, SourceError> {
    let mut request = one_key(&[prefix, &[0]].concat());
    request["keys_only"] = true.into();
    Ok(gateway.call::<Range>("kv/range", &request)?.header)
}
