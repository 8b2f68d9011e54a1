//! Receives the keyspace notifications of Redis, and notices when they may not tell the whole story.
//!
//! It does not try to find out what has happened then. Each sign only breaks the subscription.

use std::collections::BTreeSet;

use redis::Value;

use super::connection::{Connection, Info};
use super::glob;
use crate::cli::client::import::source::SourceError;

const SETTING: &str = "notify-keyspace-events";
const GET_SETTING: &[&[u8]] = &[b"CONFIG", b"GET", SETTING.as_bytes()];
/// The commands that may change many keys without a notification.
const SILENT_COMMANDS: [&str; 6] = ["swapdb", "flushdb", "flushall", "replicaof", "slaveof", "failover"];

pub(super) struct Subscription {
    events: Connection,
    /// What the name of a channel has before the key.
    channel_prefix: Vec<u8>,
    pattern: Vec<u8>,
    /// The keys of the notifications that have arrived.
    pub(super) changed: BTreeSet<Vec<u8>>,
    can_read_setting: bool,
    calls: Calls,
}

/// How often the server has run certain commands.
struct Calls {
    silent: u64,
    config_sets: u64,
    /// The calls of `INFO`, which grow with every check unless the statistics were reset.
    checks: u64,
}

impl Subscription {
    /// Subscribes to the keys that `commands` reads. With `force`, the server may refuse what shows that all changes
    /// are reported.
    pub(super) fn open(commands: &mut Connection, force: bool) -> Result<Subscription, SourceError> {
        let access = commands.access.clone();
        let address = &access.options.address;
        // A server that is still loading its data takes the other commands, but refuses this one.
        commands.call::<u64>(&[b"DBSIZE"])?;
        let setting: Option<Vec<String>> = commands.try_call(GET_SETTING)?;
        match &setting {
            Some(setting) => check_setting(setting, commands)?,
            None if force => {}
            None => {
                return Err(SourceError::failed(
                    format!("{address} does not allow CONFIG GET, so it is unknown whether it sends notifications"),
                    format!("nothing was changed; make sure that its setting {SETTING} has KA, and pass -force"),
                ));
            }
        }
        let mut events = Connection::open(&access)?;
        if !track_flushes(&mut events)? && !force {
            return Err(SourceError::failed(
                format!("{address} does not allow CLIENT TRACKING, without which a flush may go unnoticed"),
                "nothing was changed; allow it, or pass -force and rely on -compare",
            ));
        }
        let channel_prefix = format!("__keyspace@{}__:", address.database.unwrap_or(0)).into_bytes();
        let pattern = [&channel_prefix[..], &glob(&access.options.prefix)].concat();
        let can_read_setting = setting.is_some();
        let calls = Calls::read(commands)?;
        let mut subscription =
            Subscription { events, channel_prefix, pattern, changed: BTreeSet::new(), can_read_setting, calls };
        subscription.receive()?;
        Ok(subscription)
    }

    /// Receives the notifications of all changes so far. Fails if there may have been changes without one. So if a key
    /// was absent before a successful check, and existed earlier in the subscription, its deletion has been reported.
    pub(super) fn check(&mut self, commands: &mut Connection) -> Result<(), SourceError> {
        self.receive()?;
        if self.can_read_setting {
            check_setting(&commands.call::<Vec<String>>(GET_SETTING)?, commands)?;
        }
        let now = Calls::read(commands)?;
        let why = if now.checks <= self.calls.checks {
            "has reset its statistics"
        } else if now.silent != self.calls.silent {
            "has swapped or flushed a database, or changed its role"
        } else if now.config_sets > self.calls.config_sets + 1 {
            // It takes two commands to turn notifications off and on again.
            "has changed its settings"
        } else {
            self.calls = now;
            return Ok(());
        };
        Err(SourceError::Broken(format!("{} {why}", commands.access)))
    }

    /// Subscribes, again if need be, because the confirmation follows all earlier notifications. So would the reply to
    /// `PING`, but Redis refuses that while it cannot save.
    fn receive(&mut self) -> Result<(), SourceError> {
        self.events.push(&[b"PSUBSCRIBE", &self.pattern]);
        loop {
            let message: Vec<Value> = self.events.reply()?;
            match &message[..] {
                [_, _, Value::BulkString(channel), Value::BulkString(event)] => {
                    // This event reports a read.
                    if event != b"keymiss" {
                        self.changed.extend(channel.strip_prefix(&self.channel_prefix[..]).map(Vec::from));
                    }
                }
                [Value::BulkString(kind), ..] if kind == b"psubscribe" => return Ok(()),
                _ => {
                    let why = format!("{} has flushed a database, or loaded its data anew", self.events.access);
                    return Err(SourceError::Broken(why));
                }
            }
        }
    }
}

/// Asks for the message that makes client-side caches drop everything. It is the only report of a replica's full
/// synchronisation, and of a flush whose client leaves early. Returns false if the server does not allow it.
fn track_flushes(events: &mut Connection) -> Result<bool, SourceError> {
    let Some(id) = events.try_call::<u64>(&[b"CLIENT", b"ID"])? else { return Ok(false) };
    let id = id.to_string();
    Ok(events.try_call::<()>(&[b"CLIENT", b"TRACKING", b"ON", b"REDIRECT", id.as_bytes()])?.is_some()
        && events.try_call::<()>(&[b"SUBSCRIBE", b"__redis__:invalidate"])?.is_some())
}

impl Calls {
    fn read(commands: &mut Connection) -> Result<Calls, SourceError> {
        commands.push(&[b"INFO", b"replication"]);
        commands.push(&[b"INFO", b"commandstats"]);
        let replication = Info(commands.reply()?);
        let statistics = Info(commands.reply()?);
        replication.check_replication(&commands.access)?;
        let calls = |name: &str| statistics.number(&format!("cmdstat_{name}"), "calls");
        let silent = SILENT_COMMANDS.into_iter().map(calls).sum();
        Ok(Calls { silent, config_sets: calls("config|set"), checks: calls("info") })
    }
}

/// Checks the reply to `CONFIG GET`. `K` turns on the channels of keys, and `A` the events of all commands.
fn check_setting(reply: &[String], commands: &Connection) -> Result<(), SourceError> {
    let flags = reply.get(1).map_or("", String::as_str);
    let missing: String = ['K', 'A'].into_iter().filter(|flag| !flags.contains(*flag)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(SourceError::failed(
        format!("{} does not report all changes: its setting {SETTING} is {flags:?}", commands.access),
        format!("-follow needs K and A in it; run this there: CONFIG SET {SETTING} '{flags}{missing}'"),
    ))
}
