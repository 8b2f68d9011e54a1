//! Receives the keyspace notifications of Redis, and notices the changes that send none.

use redis::Value;

use super::connection::{Connection, Info};
use super::glob;
use crate::cli::client::import::source::{Changes, EVENTS_MAX, SourceError};

const SETTING: &str = "notify-keyspace-events";
const GET_SETTING: &[&[u8]] = &[b"CONFIG", b"GET", SETTING.as_bytes()];
const NEW_COPY_HINT: &str =
    "the copy is no longer current, and is left as it was; to begin again, delete it and run the command anew";

pub(super) struct Subscription {
    events: Connection,
    /// What the name of a channel has before the key.
    channel_prefix: Vec<u8>,
    /// The number of `PING`s without a reply so far. A reply follows all events that came before its `PING`.
    open_pings: u64,
    /// Identifies the server's process.
    run_id: String,
    can_read_setting: bool,
    counters: Counters,
}

/// The server's statistics about commands after which notifications do not tell the whole story.
#[derive(Debug)]
struct Counters {
    /// The calls of `FLUSHDB`, `FLUSHALL` and `SWAPDB`, in any database.
    flushes: u64,
    role_changes: u64,
    is_replica: bool,
    config_sets: u64,
    /// The calls of `INFO`, which grow with every check unless the statistics were reset.
    checks: u64,
}

impl Subscription {
    /// Subscribes to the keys with `prefix`. `commands` is a new connection to the same server. With `force`, a
    /// setting that cannot be read is taken to be right.
    pub(super) fn open(
        commands: &mut Connection,
        prefix: &[u8],
        previous: Option<&Subscription>,
        force: bool,
    ) -> Result<Subscription, SourceError> {
        let access = commands.access.clone();
        let address = &access.address;
        let run_id = Info(commands.call(&[b"INFO", b"server"])?).field("run_id").unwrap_or_default().to_owned();
        let counters = Counters::read(commands)?;
        if let Some(previous) = previous {
            if previous.run_id != run_id {
                let error = format!("{address} has been restarted or replaced, and may have lost keys");
                return Err(SourceError::failed(error, NEW_COPY_HINT));
            }
            previous.counters.check_flushes(&counters, commands)?;
        }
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
        if counters.is_replica {
            // Only the tracking of client-side caches reports that a replica has loaded its primary's data anew.
            let id: u64 = events.call(&[b"CLIENT", b"ID"])?;
            events.call::<()>(&[b"CLIENT", b"TRACKING", b"ON", b"REDIRECT", id.to_string().as_bytes()])?;
            events.call::<()>(&[b"SUBSCRIBE", b"__redis__:invalidate"])?;
        }
        let channel_prefix = format!("__keyspace@{}__:", address.database).into_bytes();
        events.call::<()>(&[b"PSUBSCRIBE", &[&channel_prefix[..], &glob(prefix)].concat()])?;
        let can_read_setting = setting.is_some();
        Ok(Subscription { events, channel_prefix, open_pings: 0, run_id, can_read_setting, counters })
    }

    pub(super) fn changes(&mut self) -> Result<Changes, SourceError> {
        self.events.push(&[b"PING"]);
        self.open_pings += 1;
        let mut changes = Changes::default();
        for _ in 0..EVENTS_MAX {
            let message: Vec<Value> = self.events.reply()?;
            match &message[..] {
                [_, _, Value::BulkString(channel), Value::BulkString(event)] => {
                    // This event is sent for a key that the source may never have had.
                    if event != b"keymiss" {
                        changes.keys.extend(channel.strip_prefix(&self.channel_prefix[..]).map(Vec::from));
                    }
                }
                [Value::BulkString(kind), _] if kind == b"pong" => {
                    // The reply to the `PING` of an earlier call says nothing about the events since then.
                    self.open_pings -= 1;
                    if self.open_pings == 0 {
                        changes.is_complete = true;
                        break;
                    }
                }
                _ => return Err(SourceError::Broken(format!("{} has reloaded its data", self.events.access.address))),
            }
        }
        Ok(changes)
    }

    /// Fails if the data may have changed without notifications since the last check.
    pub(super) fn check(&mut self, commands: &mut Connection) -> Result<(), SourceError> {
        if self.can_read_setting {
            check_setting(&commands.call::<Vec<String>>(GET_SETTING)?, commands)?;
        }
        let now = Counters::read(commands)?;
        let before = &self.counters;
        before.check_flushes(&now, commands)?;
        let why = if now.checks <= before.checks {
            "has reset its statistics"
        } else if now.is_replica != before.is_replica || now.role_changes != before.role_changes {
            "has changed its role"
        } else if now.config_sets > before.config_sets + 1 {
            // It takes two commands to turn notifications off and on again.
            "has changed its settings"
        } else {
            self.counters = now;
            return Ok(());
        };
        Err(SourceError::Broken(format!("{} {why}", commands.access.address)))
    }
}

impl Counters {
    fn read(commands: &mut Connection) -> Result<Counters, SourceError> {
        commands.push(&[b"INFO", b"replication"]);
        commands.push(&[b"INFO", b"commandstats"]);
        let replication = Info(commands.reply()?);
        let statistics = Info(commands.reply()?);
        replication.check_replication(&commands.access)?;
        let calls = |names: &[&str]| -> u64 {
            names.iter().map(|name| statistics.number(&format!("cmdstat_{name}"), "calls")).sum()
        };
        let counters = Counters {
            flushes: calls(&["flushdb", "flushall", "swapdb"]),
            role_changes: calls(&["replicaof", "slaveof", "failover"]),
            is_replica: replication.field("master_link_status").is_some(),
            config_sets: calls(&["config|set"]),
            checks: calls(&["info"]),
        };
        Ok(counters)
    }

    fn check_flushes(&self, now: &Counters, commands: &Connection) -> Result<(), SourceError> {
        if now.flushes <= self.flushes {
            return Ok(());
        }
        let address = &commands.access.address;
        let error = format!("{address} has run FLUSHDB, FLUSHALL or SWAPDB, which do not say what they have changed");
        Err(SourceError::failed(error, NEW_COPY_HINT))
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
        format!("{} does not report all changes: its setting {SETTING} is {flags:?}", commands.access.address),
        format!("-follow needs K and A in it; run this there: CONFIG SET {SETTING} '{flags}{missing}'"),
    ))
}
