//! Pure. The busiest keys and clients of a core, a node or a cluster: the response of `/top`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::base::limits::TOP_ENTRIES_MAX;

/// An estimate from fewer samples is mostly chance: two accesses may both be sampled, and then count as 128.
const SAMPLES_MIN: u64 = 4;

/// Estimated numbers of accesses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Accesses {
    pub reads: u64,
    pub writes: u64,
}

impl Accesses {
    pub(crate) fn sum(self) -> u64 {
        self.reads.saturating_add(self.writes)
    }
}

impl AddAssign for Accesses {
    fn add_assign(&mut self, other: Accesses) {
        self.reads = self.reads.saturating_add(other.reads);
        self.writes = self.writes.saturating_add(other.writes);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key {
    pub key: String,
}

/// An address, with the name of the token that it has sent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Client {
    pub client: IpAddr,
    pub name: Option<String>,
}

/// A key or a client with its accesses.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Counted<T> {
    #[serde(flatten)]
    pub item: T,
    #[serde(flatten)]
    pub accesses: Accesses,
    /// The number of samples behind `accesses`. It is `None` for an item that is listed in any case: a client, or a key
    /// that another member has listed.
    #[serde(skip)]
    pub samples: Option<u64>,
}

impl<T> Counted<T> {
    /// True if the item has enough samples for an estimate, or if it has repeated while every access was counted.
    fn is_significant(&self) -> bool {
        let Some(samples) = self.samples else {
            return true;
        };
        samples >= SAMPLES_MIN || (samples > 1 && samples == self.accesses.sum())
    }
}

/// The accesses of the last `seconds`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Top {
    pub keys: Vec<Counted<Key>>,
    /// The key groups, each named by the beginning of its keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<Counted<Key>>,
    pub clients: Vec<Counted<Client>>,
    #[serde(flatten)]
    pub total: Accesses,
    pub seconds: u64,
    /// The members whose accesses are not included.
    pub missing: Vec<String>,
}

impl Top {
    /// Adds the accesses of `other`, and keeps the busiest entries in descending order.
    pub(crate) fn add(&mut self, other: Top) {
        add_entries(&mut self.keys, other.keys);
        add_entries(&mut self.groups, other.groups);
        add_entries(&mut self.clients, other.clients);
        self.total += other.total;
        self.seconds = self.seconds.max(other.seconds);
    }

    /// Removes the keys and groups that have too few samples.
    pub(crate) fn remove_insignificant(&mut self) {
        self.keys.retain(Counted::is_significant);
        self.groups.retain(Counted::is_significant);
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("it has only texts and numbers") + "\n"
    }
}

fn add_entries<T: Ord>(entries: &mut Vec<Counted<T>>, others: Vec<Counted<T>>) {
    let mut sums = BTreeMap::<T, (Accesses, Option<u64>)>::new();
    for Counted { item, accesses, samples } in entries.drain(..).chain(others) {
        match sums.entry(item) {
            Entry::Vacant(entry) => {
                entry.insert((accesses, samples));
            }
            Entry::Occupied(entry) => {
                let (sum, all_samples) = entry.into_mut();
                *sum += accesses;
                *all_samples = all_samples.zip(samples).map(|(earlier, more)| earlier + more);
            }
        }
    }
    entries.extend(sums.into_iter().map(|(item, (accesses, samples))| Counted { item, accesses, samples }));
    // A few samples may have a high weight, but must not displace an item that is known to repeat.
    entries.sort_by_key(|entry| (!entry.is_significant(), entry.samples == Some(1), Reverse(entry.accesses.sum())));
    entries.truncate(TOP_ENTRIES_MAX);
}
