//! A set of keys that may be larger than memory. A follower keeps the keys that it has copied in one.
//!
//! The latest changes are in memory, and the others in sorted temporary files. Each file is more than twice as large as
//! the next newer one, so there are few of them, and a key that changes often takes little space.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read};

use crate::rt::spool::Spool;

/// The memory that the latest changes may take.
const MEMORY_BYTES_MAX: usize = 8 << 20;
/// The memory that a change takes beside its key.
const CHANGE_BYTES: usize = 64;
const WRITE_BUFFER_BYTES: usize = 64 << 10;

pub(super) struct KeySet {
    /// True for a key that was inserted, and false for one that was removed.
    latest: BTreeMap<Vec<u8>, bool>,
    latest_bytes: usize,
    memory_bytes_max: usize,
    /// The oldest run is the first.
    runs: Vec<Run>,
}

/// Changes in the order of their keys. Each has the length of its key, its flag and the key.
struct Run {
    spool: Spool,
    bytes: usize,
}

/// Reads a run.
pub(super) struct Keys(Box<dyn BufRead>);

impl KeySet {
    pub(super) fn new() -> KeySet {
        KeySet { latest: BTreeMap::new(), latest_bytes: 0, memory_bytes_max: MEMORY_BYTES_MAX, runs: Vec::new() }
    }

    /// Inserts or removes a key, which must be short enough to be stored.
    pub(super) fn set(&mut self, key: Vec<u8>, is_member: bool) -> io::Result<()> {
        let bytes = key.len() + CHANGE_BYTES;
        if self.latest.insert(key, is_member).is_none() {
            self.latest_bytes += bytes;
        }
        if self.latest_bytes > self.memory_bytes_max {
            let run = self.merge_newest(|older, newer| older.bytes <= 2 * newer.bytes)?;
            self.runs.push(run);
        }
        Ok(())
    }

    /// Returns all keys, and leaves the set empty.
    pub(super) fn take(&mut self) -> io::Result<Keys> {
        self.merge_newest(|_, _| true)?.into_keys()
    }

    /// Turns the latest changes into a run, and merges older runs into it for as long as `should_merge` says so.
    fn merge_newest(&mut self, should_merge: impl Fn(&Run, &Run) -> bool) -> io::Result<Run> {
        let mut run = Run::new();
        self.latest_bytes = 0;
        for (key, is_member) in std::mem::take(&mut self.latest) {
            run.push(&key, is_member, self.runs.is_empty())?;
        }
        while let Some(older) = self.runs.pop_if(|older| should_merge(older, &run)) {
            run = merge(older.into_keys()?, run.into_keys()?, self.runs.is_empty())?;
        }
        Ok(run)
    }
}

fn merge(mut older: Keys, mut newer: Keys, is_oldest: bool) -> io::Result<Run> {
    let mut merged = Run::new();
    let mut old = older.next_change()?;
    while let Some((key, is_member)) = newer.next_change()? {
        while let Some((old_key, was_member)) = old.take_if(|(old_key, _)| *old_key <= key) {
            if old_key < key {
                merged.push(&old_key, was_member, is_oldest)?;
            }
            old = older.next_change()?;
        }
        merged.push(&key, is_member, is_oldest)?;
    }
    while let Some((key, is_member)) = old {
        merged.push(&key, is_member, is_oldest)?;
        old = older.next_change()?;
    }
    Ok(merged)
}

impl Run {
    fn new() -> Run {
        Run { spool: Spool::new(WRITE_BUFFER_BYTES), bytes: 0 }
    }

    /// Appends a change. The oldest run needs no removals, because nothing comes before it.
    fn push(&mut self, key: &[u8], is_member: bool, is_oldest: bool) -> io::Result<()> {
        if is_oldest && !is_member {
            return Ok(());
        }
        let [low, high] = u16::try_from(key.len()).expect("a stored key is short").to_le_bytes();
        let head = [low, high, u8::from(is_member)];
        self.bytes += head.len() + key.len();
        self.spool.append(&head)?;
        self.spool.append(key)
    }

    fn into_keys(self) -> io::Result<Keys> {
        self.spool.into_reader().map(Keys)
    }
}

impl Keys {
    /// Returns up to `keys_max` further keys, and none at the end.
    pub(super) fn next_page(&mut self, keys_max: usize) -> io::Result<Vec<Vec<u8>>> {
        let changes = std::iter::from_fn(|| self.next_change().transpose());
        changes.take(keys_max).map(|change| Ok(change?.0)).collect()
    }

    fn next_change(&mut self) -> io::Result<Option<(Vec<u8>, bool)>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut head = [0; 3];
        self.0.read_exact(&mut head)?;
        let [low, high, flag] = head;
        let mut key = vec![0; usize::from(u16::from_le_bytes([low, high]))];
        self.0.read_exact(&mut key)?;
        Ok(Some((key, flag == 1)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_set_on_disk_agrees_with_one_in_memory_and_stays_small() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut set = KeySet { memory_bytes_max: 20 * CHANGE_BYTES, ..KeySet::new() };
        for changes in [0, 5, 100, 5000] {
            let mut model = BTreeSet::new();
            for _ in 0..changes {
                let key = random.u32(..500).to_string().into_bytes();
                let is_member = random.bool();
                set.set(key.clone(), is_member).unwrap();
                model.remove(&key);
                model.extend(is_member.then_some(key));
                assert!(set.runs.len() <= 6 && set.latest.len() <= 20);
            }
            assert_eq!(set.take().unwrap().next_page(usize::MAX).unwrap(), Vec::from_iter(model));
        }
    }
}
