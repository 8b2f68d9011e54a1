//! Redis and Valkey as a source.

mod collection;
mod connection;
mod split;
mod subscription;
mod values;

use std::collections::BTreeSet;

use redis::Value;

use self::connection::{Connection, Info};
use self::split::Splitter;
use self::subscription::Subscription;
use super::access::Access;
use super::{PAGE_KEYS_MAX, Scope, Sink, Source, SourceError};
use crate::cli::client::import::node_clock::NodeClock;

/// If the server's clock differs from that of the nodes by more, its expiry times are not taken over as they are.
const CLOCK_SKEW_MAX_MS: u64 = 1000;

pub(super) struct Redis {
    connection: Connection,
    clock: NodeClock,
    /// The cursor of `SCAN`.
    cursor: u64,
    /// True if expiry times are read with `PEXPIRETIME`, which is exact, and not with `PTTL`.
    has_absolute_times: bool,
    /// True if the last page had almost only short strings.
    expects_short_strings: bool,
    splitter: Option<Splitter>,
    subscription: Option<Subscription>,
}

impl Redis {
    pub(super) fn open(access: &Access, clock: NodeClock) -> Result<Redis, SourceError> {
        let mut connection = connect(access)?;
        let has_absolute_times = has_absolute_times(&mut connection, clock)?;
        Ok(Redis {
            connection,
            clock,
            cursor: 0,
            has_absolute_times,
            expects_short_strings: false,
            splitter: access.options.field_separator.as_deref().map(Splitter::new),
            subscription: None,
        })
    }

    fn keys_exist(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>, SourceError> {
        let mut exist = Vec::new();
        for page in keys.chunks(PAGE_KEYS_MAX) {
            page.iter().for_each(|key| self.connection.push(&[b"EXISTS", key]));
            for _ in page {
                exist.push(self.connection.reply()?);
            }
        }
        Ok(exist)
    }

    /// Returns the databases other than 0 that have keys. `INFO` would list them, but a copy does not need that right.
    fn other_databases(&mut self) -> Result<Vec<(u32, u64)>, SourceError> {
        let mut others = Vec::new();
        let mut number = 1_u32;
        loop {
            self.connection.push(&[b"SELECT", number.to_string().as_bytes()]);
            if self.connection.reply_unless::<()>(&["ERR"])?.is_none() {
                break;
            }
            let keys = self.connection.call(&[b"DBSIZE"])?;
            others.extend((keys > 0).then_some((number, keys)));
            number += 1;
        }
        if number > 1 {
            self.connection.call::<()>(&[b"SELECT", b"0"])?;
        }
        Ok(others)
    }

    /// Fails if a follower may have missed changes. What was read before a successful check is valid.
    fn check_continuity(&mut self) -> Result<(), SourceError> {
        self.subscription.as_mut().map_or(Ok(()), |subscription| subscription.check(&mut self.connection))
    }
}

impl Source for Redis {
    fn scan(&mut self, keys_max: usize, sink: &mut Sink<'_>) -> Result<bool, SourceError> {
        let [cursor, count] = [self.cursor, keys_max as u64].map(|number| number.to_string().into_bytes());
        let pattern = glob(&self.connection.access.options.prefix);
        let (next, keys) = self.connection.call(&[b"SCAN", &cursor, b"MATCH", &pattern, b"COUNT", &count])?;
        self.read(keys, sink)?;
        self.cursor = next;
        Ok(next != 0)
    }

    fn read(&mut self, mut keys: Vec<Vec<u8>>, sink: &mut Sink<'_>) -> Result<(), SourceError> {
        keys.retain(|key| self.connection.access.options.selects(key));
        // A scan returns a few keys more than it is asked for, and those do not deserve a page of their own.
        let page_keys = keys.len().div_ceil((keys.len() / PAGE_KEYS_MAX).max(1));
        let mut keys = keys.into_iter();
        while keys.len() > 0 {
            self.read_page(keys.by_ref().take(page_keys).collect(), sink)?;
        }
        Ok(())
    }

    fn exist(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>, SourceError> {
        let exist = match &mut self.splitter {
            Some(splitter) => splitter.exist(&mut self.connection, keys)?,
            None => self.keys_exist(keys)?,
        };
        self.check_continuity()?;
        Ok(exist)
    }

    fn scope(&mut self) -> Result<Scope, SourceError> {
        let mut scope = Scope::default();
        if hello_says(&mut self.connection, "role", &["replica"])? {
            let info = Info(self.connection.call(&[b"INFO", b"replication"])?);
            info.check_replication(&self.connection.access)?;
            let [host, port] = ["master_host", "master_port"].map(|name| info.field(name).unwrap_or_default());
            scope.primary =
                Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") });
        }
        if self.connection.access.options.address.database.is_none() {
            scope.other_databases = self.other_databases()?;
        }
        Ok(scope)
    }

    fn subscribe(&mut self, force: bool) -> Result<(), SourceError> {
        self.subscription = Some(Subscription::open(&mut self.connection, force)?);
        if let Some(splitter) = &mut self.splitter {
            splitter.report_lost_fields();
        }
        Ok(())
    }

    fn changes(&mut self, clock: NodeClock, _: bool) -> Result<BTreeSet<Vec<u8>>, SourceError> {
        self.clock = clock;
        let subscription = self.subscription.as_mut().expect("the follower has subscribed");
        subscription.check(&mut self.connection)?;
        Ok(std::mem::take(&mut subscription.changed))
    }
}

/// Opens the connection for commands, and refuses a server that has only a part of the data.
fn connect(access: &Access) -> Result<Connection, SourceError> {
    let mut connection = Connection::open(access)?;
    if hello_says(&mut connection, "mode", &["cluster", "sentinel"])? {
        return Err(SourceError::failed(
            format!("{access} is a Sentinel or a node of a Redis Cluster, and does not have all keys"),
            "nothing was stored; -from needs a single primary or its replica, into which a cluster must be moved first",
        ));
    }
    if let Some(database @ 1..) = access.options.address.database {
        connection.call::<()>(&[b"SELECT", database.to_string().as_bytes()])?;
    }
    // This keeps the reads from changing which keys are evicted first. It needs Redis 7.2.
    connection.try_call::<()>(&[b"CLIENT", b"NO-TOUCH", b"ON"])?;
    Ok(connection)
}

/// True if a field in the reply to `HELLO` has one of the `texts`. Every user may send that, but it needs Redis 6.
fn hello_says(connection: &mut Connection, name: &str, texts: &[&str]) -> Result<bool, SourceError> {
    let hello: Vec<Value> = connection.call(&[b"HELLO", b"2"])?;
    let says =
        |text: &&str| hello.chunks(2).any(|pair| pair == [name, text].map(|word| Value::BulkString(word.into())));
    Ok(texts.iter().any(says))
}

/// True if the server has `PEXPIRETIME`, which came with Redis 7, and its clock agrees with that of the nodes.
fn has_absolute_times(connection: &mut Connection, clock: NodeClock) -> Result<bool, SourceError> {
    let earliest_ms = clock.now_ms().saturating_sub(CLOCK_SKEW_MAX_MS);
    let time: Option<(u64, u64)> = connection.try_call(&[b"TIME"])?;
    let plausible_ms = earliest_ms..=clock.now_ms() + CLOCK_SKEW_MAX_MS;
    let any_key = connection.access.options.prefix.clone().into_bytes();
    let do_clocks_agree =
        time.is_some_and(|(seconds, micros)| plausible_ms.contains(&(seconds * 1000 + micros / 1000)));
    Ok(do_clocks_agree && connection.try_call::<i64>(&[b"PEXPIRETIME", &any_key])?.is_some())
}

/// Returns the pattern that matches the keys with `prefix`.
fn glob(prefix: &str) -> Vec<u8> {
    let mut pattern = Vec::new();
    for byte in prefix.as_bytes() {
        if br"*?[]\".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern
}
