//! Pure. The k-way merge of a scan: combines the pages of all streams in key order, and keeps the newest version of
//! each key.
//!
//! ```text
//!  stream 0 (node a, shard 0): a3 c1 | upto c   ─┐     a: version 3 wins over version 2
//!  stream 1 (node b, shard 0): a2 b4 | upto k   ─┼─▶   b: is emitted at once, as streams 0 and 2 are past it
//!  stream 2 (node a, shard 1):       | upto h   ─┘     c: is emitted next; then the merge waits for stream 0
//! ```
//!
//! A key may occur in any number of streams. A row is emitted only when every stream that has not ended has examined
//! its key, whether or not it returned a row for it. Only then is it certain that no stream has a newer version, such
//! as a tombstone, and that no smaller key follows. A tombstone is emitted like any other row.
//!
//! Each stream has a position in the merge order: its first row or, if it has none, the last key that it has examined,
//! which sorts just after all rows of that key. A tournament tree keeps the smallest position on top. If that is a row,
//! it can be emitted, and otherwise the merge waits. A `BinaryHeap` would not do, because it cannot update the position
//! of a waiting stream when its page arrives. One step costs log2(streams) key comparisons and copies no row: the
//! emitted row is borrowed from its page, which is kept until the next step.
//!
//! The next page of a stream is requested when the last row of its current page enters the tournament, so that the wait
//! overlaps with the rows of other streams. A stream thus holds at most two pages, and the second only once the first
//! is down to its last row.
//!
//! A stream whose source has failed is abandoned. The rows that it has returned still count, and new streams that
//! continue after its last key replace it.
//!
//! The merge does not know the bounds or the limit of the scan. In a reverse scan the order of keys is inverted, so
//! that "smallest" and "after" refer to descending keys.

use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::scan::Direction;
use crate::base::version::Version;

/// The result of one step of a merge.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step<T> {
    /// The merge has reached its next key.
    Next(T),
    /// The merge cannot continue until a page arrives, or the row of a key that is being read.
    Blocked,
    /// No stream has any rows left.
    Done,
}

/// The error for an invalid page: it was not requested, is not in key order, does not follow the previous page, or has
/// a resume key before its own last row. The caller must abandon the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InvalidPage;

/// The merge of one scan, owned by the core that answers the scan.
pub(crate) struct Merge {
    streams: Vec<Stream>,
    /// The tournament, as a complete binary tree of stream indices. `tree[1]` is the stream on top, and the children of
    /// node n are 2n and 2n + 1. The `width` leaves, one for each stream, are not stored.
    tree: Vec<usize>,
    /// The number of streams, rounded up to a power of two.
    width: usize,
    /// The streams that need a page, until the driver takes them.
    needing_page: Vec<usize>,
    /// The streams whose current page is used up. The page is dropped only at the next step, because the last emitted
    /// row may borrow from it.
    spent: Vec<usize>,
    /// The memory of all buffered pages.
    held_bytes: usize,
    direction: Direction,
    /// The row that the last step has emitted.
    emitted: RowRef,
}

/// The buffered rows of one source.
#[derive(Default)]
struct Stream {
    page: Rows,
    /// The index of the current row in `page`.
    at: usize,
    /// The page after `page`, or empty if it has not arrived.
    following: Rows,
    /// The last key examined, after which the next page starts. `None` before the first page.
    upto: Option<Box<[u8]>>,
    phase: Phase,
}

/// The state of a stream's next page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Rows are buffered, and no page is needed yet.
    #[default]
    Buffered,
    /// The stream needs a page, which the driver has not requested yet.
    NeedsPage,
    /// A page has been requested.
    Requested,
    /// No page follows.
    Ended,
}

/// The position of a stream in the merge. The order of the variants and fields is that of a forward merge.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Position<'a> {
    /// The stream has returned no page yet, so the merge waits for it.
    NotStarted,
    /// The stream is at a key: it has a row for it, or has only examined it, which sorts after all rows of that key.
    At(&'a [u8], KeyState),
    /// The stream has no more rows.
    Ended,
}

/// Whether a stream has a row at its position, or has only examined the key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum KeyState {
    Row,
    Examined,
}

/// The location of a row that has been taken from its stream. It is valid until the next step.
#[derive(Clone, Copy, Default)]
struct RowRef {
    stream: usize,
    /// The index of the row in the stream's current page.
    row: usize,
}

impl Merge {
    /// Returns a merge without streams. [`Merge::extend`] must be called before anything else.
    pub(crate) fn in_direction(direction: Direction) -> Merge {
        Merge {
            streams: Vec::new(),
            tree: Vec::new(),
            width: 0,
            needing_page: Vec::new(),
            spent: Vec::new(),
            held_bytes: 0,
            direction,
            emitted: RowRef::default(),
        }
    }

    /// Adds streams that start after the key `after`, each of which needs its first page.
    pub(crate) fn extend(&mut self, streams: usize, after: Option<&[u8]>) {
        let first = self.streams.len();
        let fresh = || Stream { upto: after.map(Box::from), ..Stream::default() };
        self.streams.extend((0..streams).map(|_| fresh()));
        for stream in first..self.streams.len() {
            self.queue_page_request(stream);
        }
        self.width = self.streams.len().next_power_of_two();
        self.tree = vec![0; self.width];
        for node in (1..self.width).rev() {
            self.tree[node] = self.smaller(node);
        }
    }

    /// Ends a stream after the rows that it has already returned. A page that is still in flight must not be added.
    pub(crate) fn abandon(&mut self, at: usize) {
        self.needing_page.retain(|stream| *stream != at);
        self.streams[at].phase = Phase::Ended;
        self.replay(at);
    }

    /// True if no further page of this stream follows.
    #[must_use]
    pub(crate) fn has_ended(&self, at: usize) -> bool {
        self.streams[at].phase == Phase::Ended
    }

    /// True if no further page of any stream follows.
    pub(crate) fn has_all_pages(&self) -> bool {
        self.streams.iter().all(|stream| stream.phase == Phase::Ended)
    }

    /// Returns the last key that this stream has examined, or `None` before its first page.
    #[must_use]
    pub(crate) fn examined(&self, at: usize) -> Option<&[u8]> {
        self.streams[at].upto.as_deref()
    }

    /// Takes the next page request: the index of the stream, and the key after which the page starts.
    pub(crate) fn next_page_request(&mut self) -> Option<(usize, Option<Box<[u8]>>)> {
        let at = self.needing_page.pop()?;
        let stream = &mut self.streams[at];
        stream.phase = Phase::Requested;
        Some((at, stream.upto.clone()))
    }

    /// Adds a requested page. `resume` is the last key examined, or `None` if the stream ends with this page.
    pub(crate) fn add(&mut self, at: usize, rows: Rows, resume: Option<Box<[u8]>>) -> Result<(), InvalidPage> {
        self.drop_spent_pages();
        let stream = self.streams.get_mut(at).ok_or(InvalidPage)?;
        let is_valid = rows.is_page_after(stream.upto.as_deref(), resume.as_deref(), self.direction);
        if stream.phase != Phase::Requested || !is_valid {
            return Err(InvalidPage);
        }
        let moves = stream.rows_left() == 0;
        self.held_bytes += rows.memory_bytes();
        stream.take_page(rows);
        match resume {
            Some(_) => {
                stream.upto = resume;
                stream.phase = Phase::Buffered;
            }
            None => stream.phase = Phase::Ended,
        }
        if moves {
            self.replay(at);
        }
        self.queue_page_request(at);
        Ok(())
    }

    /// Goes to the next key, whose newest row [`Merge::last_row`] then returns. The result is the number of streams
    /// that have returned that version.
    #[inline]
    pub(super) fn advance(&mut self) -> Step<usize> {
        self.drop_spent_pages();
        let Some(first) = self.top() else {
            return Step::Done;
        };
        if self.streams[first].rows_left() == 0 {
            return if self.has_ended(first) { Step::Done } else { Step::Blocked };
        }
        Step::Next(self.take_key(first))
    }

    /// Discards the buffered rows with `prefix` at the front of every stream. The streams that run out of rows then
    /// need their next pages all at once.
    pub(super) fn skip_prefix(&mut self, prefix: &[u8]) {
        self.drop_spent_pages();
        for at in 0..self.streams.len() {
            while (self.streams[at].front()).is_some_and(|row| row.key.starts_with(prefix)) {
                self.take_row(at);
                self.drop_spent_pages();
            }
        }
    }

    /// Returns the row that the last step has reached.
    #[inline]
    pub(super) fn last_row(&self) -> Row<'_> {
        self.row(self.emitted)
    }

    /// Returns the stream of that row. Of equal rows, it is that of the first stream.
    #[inline]
    pub(super) fn last_stream(&self) -> usize {
        self.emitted.stream
    }

    /// Returns the version that a stream had for `key`, the key that the last step has reached.
    pub(super) fn returned_version(&self, at: usize, key: &[u8]) -> Option<Version> {
        let stream = &self.streams[at];
        let taken = stream.page.get(stream.at.checked_sub(1)?)?;
        (taken.key == key).then_some(taken.entry.version)
    }

    /// Returns the key at which the merge stands, or `None` if it is done or waits for the first page of a stream. All
    /// keys before that one have been emitted or left out.
    pub(crate) fn current_key(&self) -> Option<&[u8]> {
        match self.streams[self.top()?].position() {
            Position::At(key, _) => Some(key),
            Position::NotStarted | Position::Ended => None,
        }
    }

    /// Returns the memory of all buffered pages.
    #[must_use]
    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// True if no stream has a row or a page left. If it is false, the remaining rows may still all be tombstones.
    #[must_use]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.streams.iter().all(|stream| stream.position() == Position::Ended)
    }

    /// Takes the rows of the smallest key from all streams, emits the newest, and returns how many have its version.
    /// `first` is the stream on top. All rows of the key are known at this point, because a stream without one is
    /// positioned after the key.
    fn take_key(&mut self, first: usize) -> usize {
        let mut winner = self.take_row(first);
        let mut equal_rows = 1;
        // The keys of a stream ascend, so the key is finished once `first` is on top again.
        while let Some(at) = self.top().filter(|at| *at != first)
            && let Some(row) = self.streams[at].front()
            && let best = self.row(winner)
            && row.key == best.key
        {
            let is_newer = row.entry.order(&best.entry).is_gt();
            if row.entry.version == best.entry.version {
                equal_rows += 1;
            } else if is_newer {
                equal_rows = 1;
            }
            let row = self.take_row(at);
            if is_newer {
                winner = row;
            }
        }
        self.emitted = winner;
        equal_rows
    }

    #[inline]
    fn take_row(&mut self, at: usize) -> RowRef {
        let stream = &mut self.streams[at];
        let row = stream.at;
        stream.at += 1;
        if stream.at == stream.page.len() {
            self.spent.push(at);
        }
        self.replay(at);
        self.queue_page_request(at);
        RowRef { stream: at, row }
    }

    #[inline]
    fn row(&self, taken: RowRef) -> Row<'_> {
        let row = self.streams[taken.stream].page.get(taken.row);
        row.expect("it was there, and its page stays until the next step")
    }

    /// Drops the pages that are used up.
    #[inline]
    fn drop_spent_pages(&mut self) {
        while let Some(at) = self.spent.pop() {
            let stream = &mut self.streams[at];
            self.held_bytes -= stream.page.memory_bytes();
            stream.page = std::mem::take(&mut stream.following);
            stream.at = 0;
        }
    }

    /// Queues a page request if the stream has at most one row left.
    #[inline]
    fn queue_page_request(&mut self, at: usize) {
        let stream = &mut self.streams[at];
        if stream.rows_left() <= 1 && stream.phase == Phase::Buffered {
            stream.phase = Phase::NeedsPage;
            self.needing_page.push(at);
        }
    }

    /// Returns the stream with the smallest position.
    fn top(&self) -> Option<usize> {
        let at = self.winner(1);
        (at < self.streams.len()).then_some(at)
    }

    /// Updates the tournament on the path from a stream to the root, after the stream's position has changed.
    fn replay(&mut self, at: usize) {
        let mut node = (self.width + at) / 2;
        while node > 0 {
            self.tree[node] = self.smaller(node);
            node /= 2;
        }
    }

    /// Returns the stream that has won at this tree node. An index past the last stream stands for an unused leaf.
    fn winner(&self, node: usize) -> usize {
        if node < self.width { self.tree[node] } else { node - self.width }
    }

    /// Returns the winner among the two children of a tree node. On a tie the left one wins, which has the smaller
    /// stream index.
    fn smaller(&self, node: usize) -> usize {
        let (left, right) = (self.winner(2 * node), self.winner(2 * node + 1));
        match (self.streams.get(left), self.streams.get(right)) {
            (Some(mine), Some(theirs)) if theirs.position().precedes(&mine.position(), self.direction) => right,
            _ => left,
        }
    }
}

impl Position<'_> {
    #[inline]
    fn precedes(&self, other: &Position<'_>, direction: Direction) -> bool {
        match (self, other) {
            (Position::At(key, state), Position::At(other_key, other_state)) => {
                let by_key = direction.order(key, other_key);
                by_key.then(state.cmp(other_state)).is_lt()
            }
            _ => self < other,
        }
    }
}

impl Stream {
    /// Returns the current row.
    #[inline(always)] // A call would return the row through memory.
    fn front(&self) -> Option<Row<'_>> {
        self.page.get(self.at).or_else(|| self.following.get(0))
    }

    /// Returns the number of buffered rows that have not been taken.
    #[inline]
    fn rows_left(&self) -> usize {
        self.page.len() - self.at + self.following.len()
    }

    /// Stores a requested page. At most one row of the previous page is left at this point.
    fn take_page(&mut self, rows: Rows) {
        if self.rows_left() == 0 {
            self.page = rows;
            self.at = 0;
        } else {
            assert!(self.following.is_empty(), "no page is asked for twice");
            self.following = rows;
        }
    }

    #[inline(always)] // The tournament compares positions twice for each row.
    fn position(&self) -> Position<'_> {
        match (self.page.key(self.at).or_else(|| self.following.key(0)), &self.upto) {
            (Some(key), _) => Position::At(key, KeyState::Row),
            (None, _) if self.phase == Phase::Ended => Position::Ended,
            (None, Some(upto)) => Position::At(upto, KeyState::Examined),
            (None, None) => Position::NotStarted,
        }
    }
}

#[cfg(test)]
mod tests;
