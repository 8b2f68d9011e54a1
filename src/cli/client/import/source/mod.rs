//! The running stores that `kvstore import -from` reads. No command that is sent to them changes their data.

mod access;
mod address;
mod etcd;
mod redis;

use std::collections::BTreeSet;
use std::time::Duration;

use self::access::Access;
use self::address::Product;
pub(super) use self::address::{Address, is_source_url};
use super::cause::Cause;
use crate::cli::StartError;
use crate::cli::client::not_done;

/// The most keys that are asked for at once.
pub(super) const PAGE_KEYS_MAX: usize = 1000;
/// The size of the values that are asked for at once, as far as it is known beforehand.
const PAGE_BYTES: usize = 4 << 20;
/// The most events that one call of [`Source::changes`] reads. The others wait in the source.
const EVENTS_MAX: usize = 10_000;

/// The flags that say what to read, and how to connect.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SourceOptions {
    pub(super) address: Address,
    /// Only the keys with this prefix are read.
    pub(super) prefix: String,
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
    /// Milliseconds since 1970.
    pub(super) ms: u64,
    /// How much earlier a current copy may expire, because a lease is renewed without an event.
    pub(super) renewal_ms: u64,
}

/// The keys that may have changed. The source has had each of them.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) keys: BTreeSet<Vec<u8>>,
    /// True if no further change was waiting.
    pub(super) is_complete: bool,
}

pub(super) enum SourceError {
    /// The connection is lost, or events may have been. A new subscription can recover from that.
    Broken(String),
    Failed(StartError),
}

/// Takes the entries that a source has read, a few megabytes at a time.
pub(super) type Sink<'a> = dyn FnMut(Vec<Entry>) -> Result<(), StartError> + 'a;

pub(super) trait Source {
    /// Reads the next page, of about `keys_max` keys at most. Returns false after the last one. A key that exists
    /// throughout the scan is read at least once.
    fn scan(&mut self, keys_max: usize, sink: &mut Sink<'_>) -> Result<bool, SourceError>;

    /// Reads the present content of `keys`.
    fn read(&mut self, keys: Vec<Vec<u8>>, sink: &mut Sink<'_>) -> Result<(), SourceError>;

    /// Returns for each key whether the source has it.
    fn exist(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>, SourceError>;

    /// Connects anew, subscribes to all later changes, and restarts the scan. It fails if the data has been replaced
    /// as a whole since the previous subscription.
    fn subscribe(&mut self) -> Result<(), SourceError>;

    /// Returns the changes since the last call. It needs a subscription.
    fn changes(&mut self) -> Result<Changes, SourceError>;
}

/// Connects to the source. With `force`, a Redis is followed even if it does not reveal whether it sends events.
pub(super) fn open(options: &SourceOptions, timeout: Duration, force: bool) -> Result<Box<dyn Source>, StartError> {
    let access = Access::load(options, timeout)?;
    let prefix = options.prefix.clone().into_bytes();
    let opened: Result<Box<dyn Source>, _> = match options.address.product {
        Product::Redis => redis::Redis::open(access, prefix, force).map(|redis| Box::new(redis) as _),
        Product::Etcd => etcd::Etcd::open(access, prefix).map(|etcd| Box::new(etcd) as _),
    };
    opened.map_err(|error| match error {
        SourceError::Broken(why) => not_done(StartError::new(why, options.address.connection_hint())),
        SourceError::Failed(failure) => failure,
    })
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
