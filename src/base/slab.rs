//! A generational slab. It holds entries such as sockets or requests that await a reply, and identifies each by a
//! ticket that is safe to use after the entry has been removed.
//!
//! ```text
//! ticket: u64 = | generation 32 | index 32 |
//! ```
//!
//! A ticket is sent to the WAL, to another core or to the kernel, and comes back later. The generation of an entry is
//! incremented each time the entry is freed, so a stale ticket finds nothing instead of an unrelated new value.

/// A collection of values of type `T`, each identified by the ticket that [`Slab::insert`] returned.
pub(crate) struct Slab<T> {
    entries: Vec<Entry<T>>,
    /// The indexes of the entries that can be reused.
    free: Vec<u32>,
}

struct Entry<T> {
    generation: u32,
    value: Option<T>,
}

/// Splits a ticket into its generation and its index.
fn split(ticket: u64) -> (u32, usize) {
    ((ticket >> 32) as u32, (ticket & 0xffff_ffff) as usize)
}

impl<T> Slab<T> {
    pub(crate) fn new() -> Slab<T> {
        Slab { entries: Vec::new(), free: Vec::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    pub(crate) fn insert(&mut self, value: T) -> u64 {
        let ticket = self.reserve();
        self.put_back(ticket, value);
        ticket
    }

    /// Reserves an entry without a value, and returns its ticket. [`Slab::put_back`] stores the value later.
    pub(crate) fn reserve(&mut self) -> u64 {
        let index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(Entry { generation: 0, value: None });
            (self.entries.len() - 1) as u32
        });
        let entry = &self.entries[index as usize];
        u64::from(entry.generation) << 32 | u64::from(index)
    }

    pub(crate) fn get_mut(&mut self, ticket: u64) -> Option<&mut T> {
        let (generation, index) = split(ticket);
        let entry = self.entries.get_mut(index)?;
        (entry.generation == generation).then_some(entry.value.as_mut()).flatten()
    }

    pub(crate) fn get(&self, ticket: u64) -> Option<&T> {
        let (generation, index) = split(ticket);
        let entry = self.entries.get(index)?;
        (entry.generation == generation).then_some(entry.value.as_ref()).flatten()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().filter_map(|entry| entry.value.as_ref())
    }

    /// Returns the tickets of the entries for which `predicate` returns true.
    pub(crate) fn tickets(&self, predicate: impl Fn(&T) -> bool) -> Vec<u64> {
        let entries = (0..).zip(&self.entries).filter(|(_, entry)| entry.value.as_ref().is_some_and(&predicate));
        entries.map(|(index, entry)| u64::from(entry.generation) << 32 | index).collect()
    }

    /// Frees every entry for which `keep` returns false.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        for (index, entry) in self.entries.iter_mut().enumerate() {
            if entry.value.as_ref().is_some_and(|value| !keep(value)) {
                entry.value = None;
                entry.generation = entry.generation.wrapping_add(1);
                self.free.push(index as u32);
            }
        }
    }

    /// Takes the value out, and keeps its entry reserved until [`Slab::put_back`] or [`Slab::free`] is called.
    pub(crate) fn take(&mut self, ticket: u64) -> Option<T> {
        let (generation, index) = split(ticket);
        let entry = self.entries.get_mut(index)?;
        if entry.generation != generation {
            return None;
        }
        entry.value.take()
    }

    /// Stores a value in an entry that [`Slab::take`] or [`Slab::reserve`] has left reserved.
    #[inline]
    pub(crate) fn put_back(&mut self, ticket: u64, value: T) {
        let (generation, index) = split(ticket);
        let entry = &mut self.entries[index];
        assert!(entry.generation == generation && entry.value.is_none(), "the entry is reserved");
        entry.value = Some(value);
    }

    /// Frees an entry that [`Slab::take`] or [`Slab::reserve`] has left reserved.
    pub(crate) fn free(&mut self, ticket: u64) {
        let (generation, index) = split(ticket);
        let entry = &mut self.entries[index];
        assert!(entry.generation == generation && entry.value.is_none(), "the entry is reserved");
        entry.generation = entry.generation.wrapping_add(1);
        self.free.push(index as u32);
    }

    /// Like [`Slab::remove`], but drops the value where it is, which saves moving a large one.
    pub(crate) fn discard(&mut self, ticket: u64) {
        if self.get(ticket).is_some() {
            self.entries[split(ticket).1].value = None;
            self.free(ticket);
        }
    }

    /// Removes and returns the value, and frees its entry. The ticket is stale from then on.
    pub(crate) fn remove(&mut self, ticket: u64) -> Option<T> {
        let (generation, index) = split(ticket);
        let entry = self.entries.get_mut(index)?;
        if entry.generation != generation {
            return None;
        }
        let value = entry.value.take()?;
        entry.generation = entry.generation.wrapping_add(1);
        self.free.push(index as u32);
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_value_keeps_its_entry_reserved() {
        let mut slab = Slab::new();
        let ticket = slab.insert('a');
        assert_eq!(slab.take(ticket), Some('a'));
        assert_eq!((slab.take(ticket), slab.remove(ticket)), (None, None));
        assert_ne!(slab.insert('b'), ticket);
        slab.put_back(ticket, 'c');
        assert_eq!(slab.take(ticket), Some('c'));
        slab.free(ticket);
        assert_eq!(slab.take(ticket), None);
        assert_eq!(slab.len(), 1);
    }

    #[test]
    fn a_stale_ticket_finds_nothing_after_its_index_is_reused() {
        let mut slab = Slab::new();
        let first = slab.insert('a');
        assert_eq!(slab.remove(first), Some('a'));
        let second = slab.insert('b');
        assert_eq!(first & 0xffff_ffff, second & 0xffff_ffff, "index reused");
        assert_eq!(slab.get_mut(first), None);
        assert_eq!(slab.remove(first), None);
        assert_eq!(slab.get_mut(second), Some(&mut 'b'));
        assert_eq!(slab.len(), 1);
        assert_eq!(slab.get_mut(77), None, "never given out");
    }
}
