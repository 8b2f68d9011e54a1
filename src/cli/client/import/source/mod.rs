//! The running stores that `kvstore import -from` reads. No command that is sent to them changes their data.

mod access;
mod address;
mod etcd;
mod redis;

use std::collections::BTreeSet;

pub(super) use self::access::Access;
pub(super) use self::address::{Address, Product, is_source_url};
use super::cause::Cause;
use super::node_clock::NodeClock;
use crate::cli::StartError;
use crate::cli::client::{NOT_FOUND, not_done};
use crate::remote::client::Error;

/// The most keys that are asked for at once.
pub(super) const PAGE_KEYS_MAX: usize = 1000;
/// The size of the values that are asked for at once, as far as it is known beforehand.
const PAGE_BYTES: usize = 4 << 20;

/// The flags that say what to read, and how to connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SourceOptions {
    pub(super) address: Address,
    /// Only the keys with this prefix are read.
    pub(super) prefix: String,
    /// The keys with these prefixes are not.
    pub(super) excluded: Vec<Vec<u8>>,
    /// If there is one, each field of a hash counts as a key, whose name has this between the hash's key and the field.
    pub(super) field_separator: Option<String>,
    pub(super) password_file: Option<String>,
    pub(super) ca_file: Option<String>,
    /// The files of a client certificate and of its key.
    pub(super) certificate_files: Option<(String, String)>,
}

/// A key, and what the source had under it when it was read.
pub(super) struct Entry {
    pub(super) key: Vec<u8>,
    pub(super) content: Content,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Content {
    Value {
        bytes: Vec<u8>,
        ends: Option<Ends>,
    },
    Absent,
    /// A value that has no counterpart in kvstore.
    Unfit(Cause),
}

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ends {
    /// Milliseconds since 1970, by the clock of the nodes.
    pub(super) ms: u64,
    /// How much earlier a current copy may expire, because a lease is renewed without an event.
    pub(super) renewal_ms: u64,
}

/// What a user may want moved, but the source does not show.
#[derive(Default)]
pub(super) struct Scope {
    /// The address of the primary, if the source is a replica.
    pub(super) primary: Option<String>,
    /// The number and the size of each other database that has keys, unless the URL has chosen one.
    other_databases: Vec<(u32, u64)>,
}

pub(super) enum SourceError {
    /// The source has trouble that may pass, or events may have been lost. A follower then opens it anew.
    Broken(String),
    Failed(StartError),
}

/// Takes the entries that a source has read, a few megabytes at a time.
pub(super) type Sink<'a> = dyn FnMut(Vec<Entry>) -> Result<(), StartError> + 'a;

pub(super) trait Source {
    /// Reads the next page, of about `keys_max` keys at most. Returns false after the last one. A key that exists
    /// throughout the scan is read at least once.
    fn scan(&mut self, keys_max: usize, sink: &mut Sink<'_>) -> Result<bool, SourceError>;

    /// Reads the present content of `keys`, which are sorted. With a subscription, a key that was found earlier is
    /// absent only if the source has reported that.
    fn read(&mut self, keys: Vec<Vec<u8>>, sink: &mut Sink<'_>) -> Result<(), SourceError>;

    /// Returns for each of `keys`, which are sorted, whether the source has it.
    fn exist(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>, SourceError>;

    fn scope(&mut self) -> Result<Scope, SourceError>;

    /// Subscribes to all later changes. It must precede the scan. With `force`, a Redis is followed even if it does not
    /// reveal whether it reports all.
    fn subscribe(&mut self, force: bool) -> Result<(), SourceError>;

    /// Returns the keys that may have changed since the last call, and sets the clock. With `must_be_complete`, which
    /// needs a finished scan, they include every change that the source had acknowledged before this call.
    fn changes(&mut self, clock: NodeClock, must_be_complete: bool) -> Result<BTreeSet<Vec<u8>>, SourceError>;
}

/// Connects to the source. Where it reports how long a key has left, `clock` turns that into a time.
pub(super) fn open(access: &Access, clock: NodeClock) -> Result<Box<dyn Source>, SourceError> {
    Ok(match access.options.address.product {
        Product::Redis => Box::new(redis::Redis::open(access, clock)?),
        Product::Etcd => Box::new(etcd::Etcd::open(access, clock)?),
    })
}

impl SourceOptions {
    pub(super) fn selects(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix.as_bytes()) && !self.excluded.iter().any(|prefix| key.starts_with(prefix))
    }
}

impl Scope {
    /// Fails with exit code 1 for a replica, because nothing on it shows how far it lags.
    pub(super) fn check_primary(&self) -> Result<(), StartError> {
        let Some(primary) = &self.primary else { return Ok(()) };
        let error = format!("the source is a replica, and may lack the latest writes of its primary at {primary}");
        let hint = format!("before you switch, run -compare with the primary, {primary}");
        Err(StartError { exit: NOT_FOUND, ..StartError::new(error, hint) })
    }

    /// Fails with exit code 1 if keys stay behind in other databases.
    pub(super) fn check_databases(&self) -> Result<(), StartError> {
        let Some((first, _)) = self.other_databases.first() else { return Ok(()) };
        let list: Vec<_> =
            self.other_databases.iter().map(|(number, keys)| format!("{keys} in database {number}")).collect();
        let error = format!("only database 0 is read, and Redis has more keys: {}", list.join(", "));
        let hint =
            format!("end the URL with /0 if that is meant; /{first} reads another, which needs a -prefix of its own");
        Err(StartError { exit: NOT_FOUND, ..StartError::new(error, hint) })
    }
}

impl SourceError {
    fn failed(error: impl Into<String>, hint: impl Into<String>) -> SourceError {
        SourceError::Failed(not_done(StartError::new(error, hint)))
    }
}

impl From<StartError> for SourceError {
    fn from(failure: StartError) -> SourceError {
        SourceError::Failed(failure)
    }
}

impl From<Error> for SourceError {
    fn from(error: Error) -> SourceError {
        SourceError::Failed(error.into())
    }
}

impl From<SourceError> for StartError {
    fn from(error: SourceError) -> StartError {
        match error {
            SourceError::Broken(why) => {
                not_done(StartError::new(why, "not all keys were read; run the command again when the source is back"))
            }
            SourceError::Failed(failure) => failure,
        }
    }
}
