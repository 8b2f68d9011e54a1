//! Pure. Merges the pages of a scan from replicas that leave out their tombstones and expired values, and decides when
//! those rows are needed after all.
//!
//! ```text
//!  replica A:  a3      c5  d2  | upto f                 a: both have a row, and the newer one wins
//!  replica B:  a3          d4  | upto h, omits rows     c: disputed, because B may have omitted a newer tombstone
//! ```
//!
//! A key is disputed if its newest row is live, and a stream that covers the key has returned no row for it in a page
//! that omits rows. In every other case the omitted rows cannot change the result. The driver resolves a dispute by
//! reading again from that key on, from a whole quorum and with tombstones. The key is thus decided exactly as if the
//! scan had begun there, and the first answers play no part.
//!
//! A stream may also leave out its values, if an earlier stream reads the same keys with theirs. A key is then disputed
//! too if its newest row is live, and comes without its value.
//!
//! After a dispute, each stream keeps asking for everything until one of its pages passes without a disagreement. A
//! replica that has missed many deletions therefore costs one repeated page, and not one for each key.
//!
//! Replicas never leave out a row with an intent. If it is the newest of its key, a majority scan reads that key by
//! itself, and continues with the result.

use super::merge::{InvalidPage, Merge, Progress};
use crate::base::bugs::{self, Bug};
use crate::base::hash::partitioner::{Partitioner, PlacementHash};
use crate::base::record::{Entry, Row};
use crate::base::rows::Rows;
use crate::base::scan::{Direction, Projection};
use crate::base::version::Version;

/// The merge of a scan from its start, or from its last dispute, on.
pub(crate) struct LiveMerge {
    partitioner: Partitioner,
    merge: Merge,
    direction: Direction,
    /// Values that have expired by this time are not live.
    now_ms: u64,
    /// True if the merge begins at a disputed key.
    resolves_dispute: bool,
    pub isolation: Isolation,
    locked: Option<Locked>,
    streams: Vec<Stream>,
    /// The streams that have omitted rows.
    omitting: Vec<usize>,
}

/// What a scan sees of transactions, which decides the keys that the merge reports as locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    IgnoresIntents,
    WaitsForIntents,
    /// The scan shows the rows of this time.
    Snapshot(Version),
}

impl Isolation {
    pub(crate) fn of_present(waits_for_intents: bool) -> Isolation {
        if waits_for_intents { Isolation::WaitsForIntents } else { Isolation::IgnoresIntents }
    }

    /// Returns the time of a scan of the past.
    pub(crate) fn at(self) -> Option<Version> {
        if let Isolation::Snapshot(at) = self { Some(at) } else { None }
    }
}

/// The state of a key for whose intent the merge has stopped.
enum Locked {
    Awaited(Box<[u8]>),
    /// The live row that has been read in its place.
    Resolved {
        row: Rows,
        is_emitted: bool,
    },
}

struct Stream {
    /// The keys from the first to the last page that has omitted rows.
    omitted: Option<KeySpan>,
    /// The keys that the stream returns without their values.
    without_values: Option<KeySpan>,
    /// True if the last request was for tombstones too, or the first one will be.
    wants_tombstones: bool,
    /// The number of disagreements at the time of the last request.
    disagreements: Option<u64>,
}

/// The keys beyond `after` and up to `upto`, in the direction of the scan. `None` is unbounded.
struct KeySpan {
    after: Option<Box<[u8]>>,
    upto: Option<Box<[u8]>>,
}

/// A page that the driver must request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PageWanted {
    pub stream: usize,
    /// The key beyond which the page starts.
    pub after: Option<Box<[u8]>>,
    /// True if the page must include tombstones and expired values.
    pub with_tombstones: bool,
}

/// The result of one step of the merge.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    /// The next live row.
    Row(Row<'a>),
    /// The next key that may be live. The driver must continue with [`LiveMerge::after_dispute`] from this key on.
    Disputed(&'a [u8]),
    /// The next key has an intent. It is skipped, unless the driver calls [`LiveMerge::wait_for_key`].
    Locked(&'a [u8]),
    /// The merge cannot continue until a page arrives, or the row of an awaited key.
    Blocked,
    Done,
}

impl LiveMerge {
    /// Returns a merge without streams.
    pub(crate) fn new(partitioner: Partitioner, direction: Direction, now_ms: u64) -> LiveMerge {
        LiveMerge {
            partitioner,
            merge: Merge::in_direction(direction),
            direction,
            now_ms,
            resolves_dispute: false,
            isolation: Isolation::IgnoresIntents,
            locked: None,
            streams: Vec::new(),
            omitting: Vec::new(),
        }
    }

    /// Returns the merge that replaces this one after a dispute. Its streams must start at the disputed key.
    pub(crate) fn after_dispute(&self) -> LiveMerge {
        LiveMerge {
            resolves_dispute: true,
            isolation: self.isolation,
            ..LiveMerge::new(self.partitioner, self.direction, self.now_ms)
        }
    }

    /// Adds streams that start beyond the key `after`.
    pub(crate) fn extend(&mut self, streams: usize, after: Option<&[u8]>) {
        self.merge.extend(streams, after);
        self.streams.extend((0..streams).map(|_| Stream {
            omitted: None,
            without_values: None,
            wants_tombstones: self.resolves_dispute,
            disagreements: None,
        }));
    }

    /// The positions and the buffered pages of the streams.
    pub(crate) fn pages(&self) -> &Merge {
        &self.merge
    }

    /// See [`Merge::abandon`].
    pub(crate) fn abandon(&mut self, stream: usize) {
        self.merge.abandon(stream);
    }

    /// See [`Merge::skip_prefix`].
    pub(crate) fn skip_prefix(&mut self, prefix: &[u8]) {
        self.merge.skip_prefix(prefix);
    }

    /// Returns the number of keys that were received, and left out because they are not live.
    pub(crate) fn dead_keys(&self) -> u64 {
        self.merge.dead_keys()
    }

    pub(crate) fn next_page_request(&mut self) -> Option<PageWanted> {
        let (at, after) = self.merge.next_page_request()?;
        let stream = &mut self.streams[at];
        let disagreements = self.merge.disagreements();
        stream.wants_tombstones &= stream.disagreements.replace(disagreements) != Some(disagreements);
        Some(PageWanted { stream: at, after, with_tombstones: stream.wants_tombstones })
    }

    /// Notes that the page which a stream has just been asked for, and all later ones, come without values.
    pub(crate) fn leave_out_values(&mut self, at: usize) {
        let stream = &mut self.streams[at];
        debug_assert!(!stream.wants_tombstones, "a dispute needs values, or it would never end");
        stream
            .without_values
            .get_or_insert_with(|| KeySpan { after: self.merge.examined(at).map(Box::from), upto: None });
    }

    /// Adds a requested page; see [`Merge::add`]. A page is also invalid if it omits the tombstones that were
    /// requested, because the dispute would then never end.
    pub(crate) fn add(
        &mut self,
        at: usize,
        rows: Rows,
        resume: Option<Box<[u8]>>,
        omits_dead_rows: bool,
    ) -> Result<(), InvalidPage> {
        let stream = self.streams.get_mut(at).ok_or(InvalidPage)?;
        if !omits_dead_rows {
            return self.merge.add(at, rows, resume);
        }
        if stream.wants_tombstones {
            return Err(InvalidPage);
        }
        let (after, upto) = (self.merge.examined(at).map(Box::from), resume.clone());
        self.merge.add(at, rows, resume)?;
        match &mut stream.omitted {
            Some(omitted) => omitted.upto = upto,
            None => {
                stream.omitted = Some(KeySpan { after, upto });
                self.omitting.push(at);
            }
        }
        Ok(())
    }

    /// Blocks the merge at the key of the last [`Step::Locked`], until [`LiveMerge::add_unlocked`].
    pub(crate) fn wait_for_key(&mut self) {
        self.locked = Some(Locked::Awaited(self.merge.last_row().key.into()));
    }

    pub(crate) fn locked_key(&self) -> Option<&[u8]> {
        match &self.locked {
            Some(Locked::Awaited(key)) => Some(key),
            _ => None,
        }
    }

    /// Adds the result of the read of the awaited key.
    pub(crate) fn add_unlocked(&mut self, entry: Option<Entry<'_>>, projection: Projection) {
        let live = entry.filter(|entry| entry.is_live(self.now_ms));
        self.locked = self.locked_key().zip(live).map(|(key, entry)| {
            let mut row = Rows::default();
            row.push_projected(Row { key, entry }, projection);
            Locked::Resolved { row, is_emitted: false }
        });
    }

    /// Returns the memory of all buffered rows.
    pub(crate) fn held_bytes(&self) -> usize {
        match &self.locked {
            Some(Locked::Resolved { row, .. }) => self.merge.held_bytes() + row.memory_bytes(),
            _ => self.merge.held_bytes(),
        }
    }

    /// Goes to the next key that is or may be live. `covers` says whether a stream reads the keys with a given hash.
    #[inline]
    pub(crate) fn next(&mut self, covers: impl Fn(usize, PlacementHash) -> bool) -> Step<'_> {
        match self.locked {
            None => {}
            Some(Locked::Awaited(_)) => return Step::Blocked,
            Some(Locked::Resolved { is_emitted: true, .. }) => self.locked = None,
            Some(Locked::Resolved { ref row, ref mut is_emitted }) => {
                *is_emitted = true;
                return Step::Row(row.get(0).expect("it has one row"));
            }
        }
        let mut is_locked = false;
        let progress = self.merge.advance(|entry| {
            is_locked = match self.isolation {
                Isolation::IgnoresIntents => false,
                Isolation::WaitsForIntents => entry.intent().is_some(),
                Isolation::Snapshot(at) => entry.is_undecided_at(at),
            };
            is_locked || entry.is_live(self.now_ms)
        });
        match progress {
            Progress::Row if is_locked => Step::Locked(self.merge.last_row().key),
            Progress::Row if self.lacks_value() || !self.omitting.is_empty() && self.is_disputed(covers) => {
                Step::Disputed(self.merge.last_row().key)
            }
            Progress::Row => Step::Row(self.merge.last_row()),
            Progress::Blocked => Step::Blocked,
            Progress::Done => Step::Done,
        }
    }

    /// Returns true if the row that the merge has just reached has come without its value.
    #[inline]
    fn lacks_value(&self) -> bool {
        let keys = self.streams[self.merge.last_stream()].without_values.as_ref();
        keys.is_some_and(|keys| keys.contains(self.merge.last_row().key, self.direction))
            && !bugs::is_active(Bug::ValuelessRowReturned)
    }

    /// Returns true if a stream may have omitted a newer row of the key that the merge has just reached.
    fn is_disputed(&self, covers: impl Fn(usize, PlacementHash) -> bool) -> bool {
        let row = self.merge.last_row();
        let mut hash = None;
        let may_have_omitted = |&at: &usize| {
            let omitted = self.streams[at].omitted.as_ref();
            omitted.is_some_and(|omitted| omitted.contains(row.key, self.direction))
                && !self.merge.has_returned(at, row.key)
                && covers(at, *hash.get_or_insert_with(|| self.partitioner.hash(row.key)))
        };
        self.omitting.iter().any(may_have_omitted)
    }
}

impl KeySpan {
    fn contains(&self, key: &[u8], direction: Direction) -> bool {
        let is_beyond = |bound: &[u8]| direction.order(key, bound).is_gt();
        self.after.as_deref().is_none_or(is_beyond) && !self.upto.as_deref().is_some_and(is_beyond)
    }
}

#[cfg(test)]
mod tests;
