//! Redis and Valkey as a source.

mod collection;
mod connection;
mod subscription;
mod values;

use redis::Value;

use self::connection::{Connection, Info};
use self::subscription::Subscription;
use super::access::Access;
use super::{Changes, PAGE_KEYS_MAX, Sink, Source, SourceError};
use crate::rt::threaded::wall_ms;

/// If the server's clock differs from this machine's by more, its expiry times are not taken over as they are.
const CLOCK_SKEW_MAX_MS: u64 = 1000;

pub(super) struct Redis {
    connection: Connection,
    prefix: Vec<u8>,
    /// The cursor of `SCAN`.
    cursor: u64,
    /// True if expiry times are read with `PEXPIRETIME`, which is exact, and not with `PTTL`.
    has_absolute_times: bool,
    /// True if the last page had almost only short strings.
    expects_short_strings: bool,
    subscription: Option<Subscription>,
    force: bool,
}

impl Redis {
    pub(super) fn open(access: Access, prefix: Vec<u8>, force: bool) -> Result<Redis, SourceError> {
        let mut connection = connect(&access)?;
        let has_absolute_times = has_absolute_times(&mut connection, &prefix)?;
        Ok(Redis {
            connection,
            prefix,
            cursor: 0,
            has_absolute_times,
            expects_short_strings: false,
            subscription: None,
            force,
        })
    }

    /// Fails if a follower may have missed changes. What was read before a successful check is valid.
    fn check_continuity(&mut self) -> Result<(), SourceError> {
        self.subscription.as_mut().map_or(Ok(()), |subscription| subscription.check(&mut self.connection))
    }
}

impl Source for Redis {
    fn scan(&mut self, keys_max: usize, sink: &mut Sink<'_>) -> Result<bool, SourceError> {
        let [cursor, count] = [self.cursor, keys_max as u64].map(|number| number.to_string().into_bytes());
        let (next, keys) =
            self.connection.call(&[b"SCAN", &cursor, b"MATCH", &glob(&self.prefix), b"COUNT", &count])?;
        self.read(keys, sink)?;
        self.cursor = next;
        Ok(next != 0)
    }

    fn read(&mut self, keys: Vec<Vec<u8>>, sink: &mut Sink<'_>) -> Result<(), SourceError> {
        // A scan returns a few keys more than it is asked for, and those do not deserve a page of their own.
        let page_keys = keys.len().div_ceil((keys.len() / PAGE_KEYS_MAX).max(1));
        let mut keys = keys.into_iter();
        while keys.len() > 0 {
            self.read_page(keys.by_ref().take(page_keys).collect(), sink)?;
        }
        Ok(())
    }

    fn exist(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>, SourceError> {
        let mut exist = Vec::new();
        for page in keys.chunks(PAGE_KEYS_MAX) {
            page.iter().for_each(|key| self.connection.push(&[b"EXISTS", key]));
            for _ in page {
                exist.push(self.connection.reply()?);
            }
        }
        self.check_continuity()?;
        Ok(exist)
    }

    fn subscribe(&mut self) -> Result<(), SourceError> {
        self.connection = connect(&self.connection.access)?;
        let previous = self.subscription.as_ref();
        self.subscription = Some(Subscription::open(&mut self.connection, &self.prefix, previous, self.force)?);
        self.cursor = 0;
        Ok(())
    }

    fn changes(&mut self) -> Result<Changes, SourceError> {
        let changes = self.subscription.as_mut().expect("the follower has subscribed").changes()?;
        self.check_continuity()?;
        Ok(changes)
    }
}

/// Opens the connection for commands, and refuses a server that has only a part of the data.
fn connect(access: &Access) -> Result<Connection, SourceError> {
    let mut connection = Connection::open(access)?;
    // Every user may send `HELLO`, but it needs Redis 6.
    let hello: Vec<Value> = connection.call(&[b"HELLO", b"2"])?;
    let says = |name: &str, text: &str| {
        hello.chunks(2).any(|pair| pair == [name, text].map(|word| Value::BulkString(word.into())))
    };
    if says("mode", "cluster") || says("mode", "sentinel") {
        return Err(SourceError::failed(
            format!("{} is a Sentinel or a node of a Redis Cluster, and does not have all keys", access.address),
            "nothing was stored; -from needs a single primary or its replica, into which a cluster must be moved first",
        ));
    }
    if says("role", "replica") {
        Info(connection.call(&[b"INFO", b"replication"])?).check_replication(access)?;
    }
    if access.address.database != 0 {
        connection.call::<()>(&[b"SELECT", access.address.database.to_string().as_bytes()])?;
    }
    // This keeps the reads from changing which keys are evicted first. It needs Redis 7.2.
    connection.try_call::<()>(&[b"CLIENT", b"NO-TOUCH", b"ON"])?;
    Ok(connection)
}

/// True if the server has `PEXPIRETIME`, which came with Redis 7, and its clock agrees with this machine's.
fn has_absolute_times(connection: &mut Connection, any_key: &[u8]) -> Result<bool, SourceError> {
    let earliest_ms = wall_ms().saturating_sub(CLOCK_SKEW_MAX_MS);
    let time: Option<(u64, u64)> = connection.try_call(&[b"TIME"])?;
    let plausible_ms = earliest_ms..=wall_ms() + CLOCK_SKEW_MAX_MS;
    let do_clocks_agree =
        time.is_some_and(|(seconds, micros)| plausible_ms.contains(&(seconds * 1000 + micros / 1000)));
    Ok(do_clocks_agree && connection.try_call::<i64>(&[b"PEXPIRETIME", any_key])?.is_some())
}

/// Returns the pattern that matches the keys with `prefix`.
fn glob(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::new();
    for byte in prefix {
        if br"*?[]\".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern
}
