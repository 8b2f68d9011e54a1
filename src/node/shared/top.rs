//! Pure. The busiest keys and clients of a core, a node or a cluster: the response of `/top`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::base::limits::TOP_ENTRIES_MAX;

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
    /// True if `accesses` rests on one sample, which says nothing about how busy the item is. Members send no such
    /// keys.
    #[serde(skip)]
    pub is_sampled_once: bool,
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

    /// Removes the keys and groups that were sampled only once.
    pub(crate) fn remove_single_samples(&mut self) {
        self.keys.retain(|counted| !counted.is_sampled_once);
        self.groups.retain(|counted| !counted.is_sampled_once);
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("it has only texts and numbers") + "\n"
    }
}

fn add_entries<T: Ord>(entries: &mut Vec<Counted<T>>, others: Vec<Counted<T>>) {
    let mut sums = BTreeMap::<T, (Accesses, bool)>::new();
    for Counted { item, accesses, is_sampled_once } in entries.drain(..).chain(others) {
        match sums.entry(item) {
            Entry::Vacant(entry) => {
                entry.insert((accesses, is_sampled_once));
            }
            Entry::Occupied(entry) => {
                let (sum, is_sampled_once) = entry.into_mut();
                *sum += accesses;
                *is_sampled_once = false;
            }
        }
    }
    entries.extend(sums.into_iter().map(|(item, (accesses, is_sampled_once))| Counted {
        item,
        accesses,
        is_sampled_once,
    }));
    // A single sample may have a high weight, but must not displace an item that is known to repeat.
    entries.sort_by_key(|entry| (entry.is_sampled_once, Reverse(entry.accesses.sum())));
    entries.truncate(TOP_ENTRIES_MAX);
}
