//! Pure. What the pending requests of one core wait for at one moment. The log of slow requests samples this.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// Something for which a request can wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Disk,
    Memory,
    Member(String),
    /// The member to which a conditional write was forwarded.
    Proposer(String),
    ContendedKey,
    Backup,
    /// The requests ahead on the same connection, or in the queue of scans or reads.
    EarlierRequests,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Disk => f.write_str("the disk"),
            Cause::Memory => f.write_str("memory"),
            Cause::Member(name) => write!(f, "member {name}"),
            Cause::Proposer(name) => write!(f, "member {name} or a contended key there"),
            Cause::ContendedKey => f.write_str("a contended key"),
            Cause::Backup => f.write_str("a backup"),
            Cause::EarlierRequests => f.write_str("earlier requests"),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Wait {
    pub cause: Cause,
    /// How long the wait has lasted so far.
    pub age: Duration,
}

/// The waits of one core. A key is given as its fingerprint, and `None` stands for all keys.
#[derive(Default)]
pub(crate) struct Waits {
    /// The oldest unanswered request to another member, for each key.
    members: BTreeMap<Option<u64>, Wait>,
    /// The age of the oldest write that is not yet durable.
    pub oldest_log_write: Option<Duration>,
    /// The keys with an unanswered read. Unless it waits for a member, it waits for the local replica.
    pub reads: BTreeSet<u64>,
    /// The keys with conditional writes in progress.
    pub proposals: BTreeSet<u64>,
    /// True if requests are queued for memory.
    pub lacks_memory: bool,
    /// True if a request waits for the intent of a transaction.
    pub has_blocked: bool,
    /// True while a backup holds the commits of transactions back.
    pub holds_commits: bool,
}

impl Waits {
    pub(crate) fn add_member(&mut self, key: Option<u64>, wait: &Wait) {
        for key in [key, None] {
            if self.members.get(&key).is_none_or(|longest| longest.age < wait.age) {
                self.members.insert(key, wait.clone());
            }
        }
    }

    /// Returns the longest wait that can hold up a request of this age.
    pub(crate) fn longest(&self, key: Option<u64>, writes: bool, age: Duration) -> Option<Wait> {
        let member = self.members.get(&key).cloned();
        let mut wait = if writes {
            let disk = self.oldest_log_write.map(|age| Wait { cause: Cause::Disk, age });
            member.into_iter().chain(disk).max_by_key(|wait| wait.age)?
        } else {
            let is_reading =
                key.map_or(!self.reads.is_empty(), |key| self.reads.contains(&key) && !self.proposals.contains(&key));
            let cause = if self.lacks_memory { Cause::Memory } else { Cause::Disk };
            member.or(is_reading.then_some(Wait { cause, age }))?
        };
        wait.age = wait.age.min(age);
        Some(wait)
    }
}
