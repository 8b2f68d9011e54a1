//! Pure. Finds the most frequent items of a stream in fixed memory, by the Space-Saving algorithm.
//!
//! An item's hash selects a set of a few counters, as in a CPU cache, so that an update does not search them all. An
//! item stays if it has more than about one in `SETS * WAYS` of the accesses.

use crate::base::hash::KeyHash;
use crate::node::messages::top::{Accesses, Counted};

const SETS: usize = 32;
const WAYS: usize = 8;

pub(super) struct Sketch(Box<[[Counter; WAYS]; SETS]>);

#[derive(Default)]
struct Counter {
    hash: u64,
    /// The accesses of this item and of all that it has replaced. The lowest of a set is replaced next.
    upper_bound: u64,
    /// The accesses since the item got this counter.
    accesses: Accesses,
    /// The number of samples behind `accesses`.
    samples: u64,
    item: Vec<u8>,
}

impl Sketch {
    pub(super) fn new() -> Sketch {
        Sketch(Box::default())
    }

    pub(super) fn add(&mut self, item: &[u8], accesses: Accesses) {
        let hash = KeyHash::of(item).fingerprint();
        let set = &mut self.0[hash as usize % SETS];
        let found = set.iter().position(|counter| counter.hash == hash);
        let counter = match found {
            Some(at) => &mut set[at],
            None => {
                let lowest = set.iter_mut().min_by_key(|counter| counter.upper_bound).expect("a set is not empty");
                lowest.hash = hash;
                lowest.accesses = Accesses::default();
                lowest.samples = 0;
                item.clone_into(&mut lowest.item);
                lowest
            }
        };
        counter.upper_bound += accesses.sum();
        counter.accesses += accesses;
        counter.samples += 1;
    }

    /// Returns the items that have a counter, in no particular order.
    pub(super) fn entries<T>(&self, decode: impl Fn(&[u8]) -> T) -> Vec<Counted<T>> {
        let used = self.0.iter().flatten().filter(|counter| counter.upper_bound > 0);
        used.map(|counter| Counted {
            item: decode(&counter.item),
            accesses: counter.accesses,
            samples: Some(counter.samples),
        })
        .collect()
    }
}
