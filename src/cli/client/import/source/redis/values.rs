//! Reads the values of keys, with pipelines whose replies have a bounded size.

use std::collections::BTreeMap;

use redis::Value;

use super::Redis;
use super::collection::{Collection, Shape};
use super::connection::Info;
use super::split::Found;
use crate::base::limits::VALUE_BYTES_MAX;
use crate::cli::client::import::cause::Cause;
use crate::cli::client::import::source::{Content, Ends, Entry, PAGE_BYTES, PAGE_KEYS_MAX, Sink, SourceError};

/// Strings below this length are read without asking for their type and size first.
const SHORT_STRING_BYTES: usize = PAGE_BYTES / PAGE_KEYS_MAX;
/// The next page is taken for short strings if at most this share of the last one was anything else.
const OTHER_VALUES_PERCENT_MAX: usize = 10;
/// The size of one reply that is aimed at. A value that takes more memory is read by itself.
const PIECE_BYTES: usize = 256 << 10;
const PIECE_ELEMENTS_MAX: usize = 1000;
/// The number of elements in the first piece of a large collection, and the factor by which a piece may grow.
const PIECE_GROWTH: usize = 4;
/// The size that is assumed where `MEMORY USAGE` is not allowed.
const UNKNOWN_BYTES: usize = 64 << 10;
/// How often a key is read if it changes its type meanwhile, or is a long list that changes.
const ATTEMPTS_MAX: usize = 5;
const WRONG_TYPE: &[&str] = &["WRONGTYPE"];

/// The position of the next piece of a collection, which is 0 after the last, and the elements of this one.
type Piece = (u64, Vec<Vec<u8>>);

/// A key with its type, and the memory that it takes in Redis.
struct Measured {
    key: Vec<u8>,
    /// `None` for a string.
    shape: Option<Shape>,
    bytes: usize,
}

/// The result of one attempt to read a value.
enum Attempt {
    /// `None` if the key has been deleted.
    String(Option<Vec<u8>>),
    Collection(Collection),
    /// The value needs more than one command.
    Unfinished,
    Changed,
}

/// The reply to `PEXPIRETIME` or `PTTL`.
enum Lifetime {
    Over,
    Until(Option<Ends>),
}

impl Redis {
    /// Reads up to a page of keys.
    pub(super) fn read_page(&mut self, mut keys: Vec<Vec<u8>>, sink: &mut Sink<'_>) -> Result<(), SourceError> {
        if self.expects_short_strings {
            keys = self.read_short_strings(keys, sink)?;
        } else {
            keys = self.read_any(keys, true, sink)?;
        }
        for _ in 0..ATTEMPTS_MAX {
            keys = self.read_any(keys, false, sink)?;
        }
        // A follower gets an event for each change, and then reads the key again.
        if self.subscription.is_some() {
            return Ok(());
        }
        self.deliver(keys.into_iter().map(|key| whole(key, Content::Unfit(Cause::Changing))).collect(), sink)
    }

    /// Reads the keys that have short strings, with half the commands of [`Redis::read_any`]. Returns the others.
    fn read_short_strings(&mut self, keys: Vec<Vec<u8>>, sink: &mut Sink<'_>) -> Result<Vec<Vec<u8>>, SourceError> {
        let last_index = (SHORT_STRING_BYTES - 1).to_string();
        for key in &keys {
            self.connection.push(&[b"GETRANGE", key, b"0", last_index.as_bytes()]);
            self.push_lifetime(key);
        }
        let mut entries = Vec::with_capacity(keys.len());
        let mut others = Vec::new();
        for key in keys {
            let value = self.connection.reply_unless(WRONG_TYPE)?;
            match (value, self.lifetime()?) {
                (_, Lifetime::Over) => entries.push(whole(key, Content::Absent)),
                // An empty reply may also mean that the key was absent.
                (Some(Value::BulkString(bytes)), Lifetime::Until(ends))
                    if (1..SHORT_STRING_BYTES).contains(&bytes.len()) =>
                {
                    entries.push(whole(key, Content::Value { bytes, ends }));
                }
                _ => others.push(key),
            }
        }
        self.expects_short_strings = are_few(others.len(), entries.len() + others.len());
        self.deliver(entries, sink)?;
        Ok(others)
    }

    /// Reads keys of any type and size, and returns those that have changed meanwhile.
    fn read_any(
        &mut self,
        keys: Vec<Vec<u8>>,
        is_whole_page: bool,
        sink: &mut Sink<'_>,
    ) -> Result<Vec<Vec<u8>>, SourceError> {
        let measured = self.measure(keys, sink)?;
        if is_whole_page {
            let others = measured.iter().filter(|of| of.shape.is_some() || of.bytes >= SHORT_STRING_BYTES);
            self.expects_short_strings = are_few(others.count(), measured.len());
        }
        let checks_fields = measured.iter().any(|of| of.shape == Some(Shape::Hash)) && self.may_fields_expire()?;
        let mut changed = Vec::new();
        let mut rest = &measured[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let is_within_page = |of: &&Measured| {
                bytes += of.bytes;
                bytes <= PAGE_BYTES
            };
            let (group, later) = rest.split_at(rest.iter().take_while(is_within_page).count().max(1));
            changed.extend(self.read_group(group, checks_fields, sink)?);
            rest = later;
        }
        Ok(changed)
    }

    /// Asks for the type and size of each key, and delivers those that have no value to read.
    fn measure(&mut self, keys: Vec<Vec<u8>>, sink: &mut Sink<'_>) -> Result<Vec<Measured>, SourceError> {
        // By default, Redis estimates from five elements, and so overlooks the one large field of a hash.
        let samples = PIECE_ELEMENTS_MAX.to_string();
        for key in &keys {
            self.connection.push(&[b"TYPE", key]);
            self.connection.push(&[b"MEMORY", b"USAGE", key, b"SAMPLES", samples.as_bytes()]);
        }
        let mut measured = Vec::new();
        let mut entries = Vec::new();
        for key in keys {
            let name: String = self.connection.reply()?;
            let bytes: Option<Option<usize>> = self.connection.reply_unless(&["ERR", "NOPERM"])?;
            let shape = match &*name {
                "string" => Ok(None),
                "hash" => Ok(Some(Shape::Hash)),
                "list" => Ok(Some(Shape::List)),
                "set" => Ok(Some(Shape::Set)),
                "zset" => Ok(Some(Shape::SortedSet)),
                "none" => Err(Content::Absent),
                "stream" => Err(Content::Unfit(Cause::Stream)),
                _ => Err(Content::Unfit(Cause::OtherType)),
            };
            match shape {
                Ok(shape) => measured.push(Measured { key, shape, bytes: bytes.flatten().unwrap_or(UNKNOWN_BYTES) }),
                Err(content) => entries.push(whole(key, content)),
            }
        }
        self.deliver(entries, sink)?;
        Ok(measured)
    }

    /// Reads the small values in one pipeline, and then each of the others. Returns the keys that have changed.
    fn read_group(
        &mut self,
        group: &[Measured],
        checks_fields: bool,
        sink: &mut Sink<'_>,
    ) -> Result<Vec<Vec<u8>>, SourceError> {
        let (small, mut large): (Vec<_>, Vec<_>) = group.iter().partition(|of| of.bytes <= PIECE_BYTES);
        let mut entries = Vec::new();
        let mut changed = Vec::new();
        for (of, attempt, lifetime) in self.read_small(&small)? {
            match attempt {
                Attempt::Unfinished => large.push(of),
                attempt => match self.found(&of.key, attempt, lifetime, checks_fields)? {
                    Some(found) => entries.push(found),
                    None => changed.push(of.key.clone()),
                },
            }
        }
        self.deliver(entries, sink)?;
        for Measured { key, shape, .. } in large {
            let attempt = match shape {
                Some(shape) => self.read_in_pieces(key, *shape)?,
                None => self.read_long_string(key)?,
            };
            self.push_lifetime(key);
            let lifetime = self.lifetime()?;
            match self.found(key, attempt, lifetime, checks_fields)? {
                Some(found) => self.deliver(vec![found], sink)?,
                None => changed.push(key.clone()),
            }
        }
        Ok(changed)
    }

    fn read_small<'a>(
        &mut self,
        small: &[&'a Measured],
    ) -> Result<Vec<(&'a Measured, Attempt, Lifetime)>, SourceError> {
        for Measured { key, shape, .. } in small {
            match shape {
                Some(shape) => self.push_piece(key, *shape, 0, PIECE_ELEMENTS_MAX),
                None => self.connection.push(&[b"GET", key]),
            }
            self.push_lifetime(key);
        }
        let mut attempts = Vec::new();
        for &of in small {
            let attempt = match of.shape {
                None => self.connection.reply_unless(WRONG_TYPE)?.map_or(Attempt::Changed, Attempt::String),
                Some(shape) => match self.piece(shape, 0, PIECE_ELEMENTS_MAX)? {
                    Some((0, elements)) => {
                        let mut collection = Collection::new(shape);
                        collection.add(elements);
                        Attempt::Collection(collection)
                    }
                    Some(_) => Attempt::Unfinished,
                    None => Attempt::Changed,
                },
            };
            attempts.push((of, attempt, self.lifetime()?));
        }
        Ok(attempts)
    }

    /// Reads no more of a string than shows that it is too large.
    fn read_long_string(&mut self, key: &[u8]) -> Result<Attempt, SourceError> {
        self.connection.push(&[b"GETRANGE", key, b"0", VALUE_BYTES_MAX.to_string().as_bytes()]);
        let bytes = self.connection.reply_unless::<Vec<u8>>(WRONG_TYPE)?.filter(|bytes| !bytes.is_empty());
        Ok(bytes.map_or(Attempt::Changed, |bytes| Attempt::String(Some(bytes))))
    }

    /// Reads a collection until it ends or is too large.
    fn read_in_pieces(&mut self, key: &[u8], shape: Shape) -> Result<Attempt, SourceError> {
        // A scan returns every element that stays, but a change of a list shifts the indexes of the others.
        let is_watched = shape == Shape::List && self.subscription.is_none();
        if is_watched {
            self.connection.call::<()>(&[b"WATCH", key])?;
        }
        let mut collection = Collection::new(shape);
        let mut position = 0;
        let mut count = PIECE_GROWTH;
        let mut has_changed = loop {
            self.push_piece(key, shape, position, count);
            let Some((next, elements)) = self.piece(shape, position, count)? else { break true };
            let bytes: usize = elements.iter().map(Vec::len).sum();
            collection.add(elements);
            if next == 0 || collection.is_too_large() && !self.splits(shape) {
                break false;
            }
            position = next;
            count = (count * PIECE_BYTES / bytes.max(1)).clamp(1, PIECE_ELEMENTS_MAX.min(count * PIECE_GROWTH));
        };
        if is_watched {
            self.connection.call::<()>(&[b"MULTI"])?;
            has_changed |= self.connection.call::<Value>(&[b"EXEC"])? == Value::Nil && !collection.is_too_large();
        }
        Ok(if has_changed { Attempt::Changed } else { Attempt::Collection(collection) })
    }

    /// Asks for about `count` elements. `position` is an index in a list, and otherwise a cursor.
    fn push_piece(&mut self, key: &[u8], shape: Shape, position: u64, count: usize) {
        let first = position.to_string();
        let scan: &[u8] = match shape {
            Shape::List => {
                let last = (position + count as u64 - 1).to_string();
                return self.connection.push(&[b"LRANGE", key, first.as_bytes(), last.as_bytes()]);
            }
            Shape::Hash => b"HSCAN",
            Shape::Set => b"SSCAN",
            Shape::SortedSet => b"ZSCAN",
        };
        self.connection.push(&[scan, key, first.as_bytes(), b"COUNT", count.to_string().as_bytes()]);
    }

    /// Returns a piece of a collection, or `None` if the key has another type by now.
    fn piece(&mut self, shape: Shape, position: u64, count: usize) -> Result<Option<Piece>, SourceError> {
        if shape != Shape::List {
            return self.connection.reply_unless(WRONG_TYPE);
        }
        let elements: Option<Vec<Vec<u8>>> = self.connection.reply_unless(WRONG_TYPE)?;
        Ok(elements.map(|elements| (if elements.len() < count { 0 } else { position + count as u64 }, elements)))
    }

    /// Returns what an attempt has read, or `None` if it must be repeated.
    fn found(
        &mut self,
        key: &[u8],
        attempt: Attempt,
        lifetime: Lifetime,
        checks_fields: bool,
    ) -> Result<Option<Found>, SourceError> {
        let Lifetime::Until(ends) = lifetime else { return Ok(Some(whole(key.to_vec(), Content::Absent))) };
        let converted = match attempt {
            Attempt::String(Some(bytes)) => Ok(bytes),
            Attempt::Collection(hash) if checks_fields && self.has_expiring_field(key, &hash)? => {
                Err(Cause::FieldExpiry)
            }
            Attempt::Collection(hash) if !hash.is_empty() && self.splits(hash.shape) => {
                return Ok(Some(Found { fields: hash.into_fields(), ends, ..whole(key.to_vec(), Content::Absent) }));
            }
            Attempt::Collection(collection) if !collection.is_empty() => collection.to_json(),
            _ => return Ok(None),
        };
        Ok(Some(whole(key.to_vec(), converted.map_or_else(Content::Unfit, |bytes| Content::Value { bytes, ends }))))
    }

    /// True if each element of such a collection becomes a key, so that the whole may have any size.
    fn splits(&self, shape: Shape) -> bool {
        shape == Shape::Hash && self.splitter.is_some()
    }

    /// False if the database is known to have no hash whose fields expire.
    fn may_fields_expire(&mut self) -> Result<bool, SourceError> {
        let Some(info) = self.connection.try_call(&[b"INFO", b"keyspace"])?.map(Info) else { return Ok(true) };
        let database = format!("db{}", self.connection.access.options.address.database.unwrap_or(0));
        // These are the names in Redis and in Valkey.
        Ok(["subexpiry", "keys_with_volatile_items"].iter().any(|name| info.number(&database, name) > 0))
    }

    fn has_expiring_field(&mut self, key: &[u8], collection: &Collection) -> Result<bool, SourceError> {
        if collection.shape != Shape::Hash {
            return Ok(false);
        }
        for fields in collection.names().chunks(PIECE_ELEMENTS_MAX) {
            let count = fields.len().to_string();
            self.connection.push(&[&[b"HPTTL", key, b"FIELDS", count.as_bytes()], fields].concat());
            let left_ms: Option<Vec<i64>> = self.connection.reply_unless(&["ERR", "WRONGTYPE"])?;
            if left_ms.into_iter().flatten().any(|left_ms| left_ms >= 0) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn push_lifetime(&mut self, key: &[u8]) {
        self.connection.push(&[if self.has_absolute_times { b"PEXPIRETIME" } else { b"PTTL" }, key]);
    }

    fn lifetime(&mut self) -> Result<Lifetime, SourceError> {
        Ok(match self.connection.reply::<i64>()? {
            ..=-2 => Lifetime::Over,
            -1 => Lifetime::Until(None),
            time_ms => {
                let origin_ms = if self.has_absolute_times { 0 } else { self.clock.now_ms() };
                Lifetime::Until(Some(Ends { ms: origin_ms + time_ms.unsigned_abs(), renewal_ms: 0 }))
            }
        })
    }

    /// Passes on what was read, unless it may come from a database that was flushed or swapped.
    fn deliver(&mut self, found: Vec<Found>, sink: &mut Sink<'_>) -> Result<(), SourceError> {
        if found.is_empty() {
            return Ok(());
        }
        let mut entries = match &mut self.splitter {
            Some(splitter) => splitter.entries(&mut self.connection, found)?,
            None => found.into_iter().map(|found| found.entry).collect(),
        };
        // A field may be excluded although its hash is not.
        entries.retain(|entry| self.connection.access.options.selects(&entry.key));
        self.check_continuity()?;
        Ok(sink(entries)?)
    }
}

/// Returns what was found under a key that is not split.
fn whole(key: Vec<u8>, content: Content) -> Found {
    Found { entry: Entry { key, content }, fields: BTreeMap::new(), ends: None }
}

fn are_few(others: usize, all: usize) -> bool {
    others * 100 < all * OTHER_VALUES_PERCENT_MAX
}
