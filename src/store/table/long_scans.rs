//! Recognises long scans, and reads ahead for them from one page to the next.
//!
//! A long scan arrives as many pages, and often as many requests. Nothing in them names the scan, so a core remembers
//! where its latest cursors have left their tables, as a kernel does for files. A cursor that continues there joins the
//! same [`Sequence`]. Once that is long, it gets buffers:
//!
//! ```text
//! ├ previous read ┼ current read ┼ next read, in flight ┤
//!                       ▲ position
//! ```
//!
//! The previous read is kept because a request that ends at its limit discards the pages that it has fetched in
//! advance, and the next request asks for those rows again.
//!
//! Tables never change, so a wrong guess only costs a read. A buffer does not keep the file of a replaced table.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::iter::Peekable;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use super::Table;
use super::cache::{BLOCK_BYTES_TYPICAL, Cache};
use crate::base::scan::Direction;
use crate::base::time::Instant;
use crate::rt::Rt;
use crate::rt::disk::IoClass;
use crate::store::error::FileError;
use crate::store::format::block::Block;
use crate::store::format::table::BlockHandle;

/// The number of sequences beyond which a new one replaces the oldest that has no buffers.
const SEQUENCES_MAX: usize = 256;
const BUFFERS_PER_SEQUENCE: usize = 3;
/// The buffers of all cores take at most the memory for requests divided by this.
const MEMORY_DIVISOR: u64 = 16;
const BYTES_PER_CORE_MAX: u64 = 32 << 20;
/// A sequence that has not advanced for this long gives up its buffers if another one lacks memory.
const IDLE_UNDER_PRESSURE: Duration = Duration::from_millis(500);
/// A sequence that has not advanced for this long is forgotten, so that blocks in repeated use move to the cache.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// A larger block is not kept in its decoded form.
const DECODED_BYTES_MAX: u64 = 4 * BLOCK_BYTES_TYPICAL;

/// The sequences of one core.
pub(crate) struct LongScans {
    memory: Rc<BufferMemory>,
    /// The longest read. The other distances are fractions of it.
    read_bytes_max: u64,
    /// The least recently joined comes first.
    sequences: RefCell<VecDeque<(Weak<Table>, Rc<Sequence>)>>,
}

/// Counts the memory of a core's buffers, also towards the node's limit.
struct BufferMemory {
    rt: Rt,
    bytes: Cell<u64>,
}

/// The consecutive blocks of one table that a scan has missed in the cache.
pub(super) struct Sequence {
    direction: Direction,
    class: IoClass,
    /// The offset in the file at which the scan has left its furthest block.
    position: Cell<u64>,
    /// The length of the blocks so far.
    scanned_bytes: Cell<u64>,
    advanced_at: Cell<Instant>,
    /// In the order of the scan.
    buffers: RefCell<VecDeque<Rc<Buffer>>>,
    /// The offset and the content of the last block, which the next page seeks into.
    decoded: RefCell<Option<(u64, Rc<Block>)>>,
}

/// Whole blocks of a table that have been read, or are being read.
struct Buffer {
    range: Range<u64>,
    /// The inner value is `None` if the read has failed.
    bytes: OnceCell<Option<Vec<u8>>>,
    waiting: RefCell<Vec<Waker>>,
    memory: Rc<BufferMemory>,
}

impl LongScans {
    pub(crate) fn new(rt: &Rt, read_bytes_max: u64) -> LongScans {
        let memory = Rc::new(BufferMemory { rt: rt.clone(), bytes: Cell::new(0) });
        LongScans { memory, read_bytes_max, sequences: RefCell::default() }
    }

    /// Returns the sequence that a cursor continues at `block`, or a new one.
    pub(super) fn join(
        &self,
        table: &Rc<Table>,
        direction: Direction,
        class: IoClass,
        block: BlockHandle,
    ) -> Rc<Sequence> {
        let mut sequences = self.sequences.borrow_mut();
        let fits = |(other, sequence): &(Weak<Table>, Rc<Sequence>)| {
            other.as_ptr() == Rc::as_ptr(table)
                && (sequence.direction, sequence.class) == (direction, class)
                && self.belongs_to(sequence, block)
        };
        let fitting = sequences.iter().enumerate().filter(|(_, entry)| fits(entry));
        let longest = fitting.max_by_key(|(_, (_, sequence))| sequence.scanned_bytes.get()).map(|(at, _)| at);
        let sequence = match longest.and_then(|at| sequences.remove(at)) {
            Some((_, sequence)) => sequence,
            None => {
                if sequences.len() >= SEQUENCES_MAX
                    && let Some(oldest) = sequences.iter().position(|(_, sequence)| !sequence.has_buffers())
                {
                    sequences.remove(oldest);
                }
                Rc::new(Sequence::new(direction, class, block, self.memory.rt.now()))
            }
        };
        sequences.push_back((Rc::downgrade(table), Rc::clone(&sequence)));
        sequence
    }

    /// Returns true if `block` is buffered for the sequence, or close to its position.
    pub(super) fn belongs_to(&self, sequence: &Sequence, block: BlockHandle) -> bool {
        self.is_close(sequence, block) || sequence.buffer_of(block).is_some()
    }

    /// A scan passes over the blocks that are cached, and each page begins a little before the last one has ended.
    fn is_close(&self, sequence: &Sequence, block: BlockHandle) -> bool {
        let distances = edges(block, sequence.direction).map(|edge| edge.abs_diff(sequence.position.get()));
        distances.into_iter().any(|distance| distance <= self.read_bytes_max / 4)
    }

    /// Moves a sequence to the block at `handle`, and returns that block if the sequence is long. Otherwise the caller
    /// must read it. `blocks` are those that the scan may still need, beginning with this one.
    pub(super) async fn block(
        &self,
        table: &Rc<Table>,
        sequence: &Sequence,
        handle: BlockHandle,
        blocks: impl Iterator<Item = BlockHandle>,
        cache: Option<&Cache>,
    ) -> Result<Option<Rc<Block>>, FileError> {
        let is_new = self.is_close(sequence, handle) && sequence.advance(handle, self.memory.rt.now());
        // One bad sector fails a whole read.
        if table.is_suspect() {
            sequence.release();
            return Ok(None);
        }
        if let Some((_, block)) = sequence.decoded.borrow().as_ref().filter(|(offset, _)| *offset == handle.offset) {
            return Ok(Some(Rc::clone(block)));
        }
        if is_new && sequence.scanned_bytes.get() >= self.read_bytes_max / 2 {
            self.read_ahead(table, sequence, handle, blocks);
        }
        let Some(buffer) = sequence.buffer_of(handle) else {
            return Ok(None);
        };
        let Some(bytes) = buffer.wait_for(handle).await else {
            // The caller's own read shows whether the failure concerns this block.
            sequence.release();
            return Ok(None);
        };
        let block = table.parse(bytes, handle).inspect_err(|_| sequence.release())?;
        if let Some(cache) = cache.filter(|_| is_new) {
            cache.on_long_scan(table.block_id(handle.offset), bytes);
        }
        if block.memory_bytes() <= DECODED_BYTES_MAX && sequence.has_buffers() {
            sequence.decoded.replace(Some((handle.offset, Rc::clone(&block))));
        }
        Ok(Some(block))
    }

    /// Starts the read that has the block at `handle`, and the one after it, unless they have been started.
    fn read_ahead(
        &self,
        table: &Rc<Table>,
        sequence: &Sequence,
        handle: BlockHandle,
        blocks: impl Iterator<Item = BlockHandle>,
    ) {
        let is_in_last_buffer = || sequence.buffers.borrow().back().is_some_and(|buffer| buffer.has(handle));
        let mut unread = blocks.skip_while(|block| sequence.buffer_of(*block).is_some()).peekable();
        if sequence.buffer_of(handle).is_none() {
            self.begin_read(table, sequence, &mut unread);
        }
        if is_in_last_buffer() {
            self.begin_read(table, sequence, &mut unread);
        }
    }

    /// Starts to read as many blocks as fit one buffer. A block that is larger than that is left to its cursor.
    fn begin_read(
        &self,
        table: &Rc<Table>,
        sequence: &Sequence,
        blocks: &mut Peekable<impl Iterator<Item = BlockHandle>>,
    ) {
        let Some(first) = blocks.peek() else {
            return;
        };
        let mut start = first.offset;
        let mut len = 0;
        let len_max = self.make_room(sequence);
        while let Some(block) = blocks.next_if(|block| len + u64::from(block.bytes) <= len_max) {
            start = start.min(block.offset);
            len += u64::from(block.bytes);
        }
        if len == 0 {
            return;
        }
        let buffer = Rc::new(Buffer::new(&self.memory, start..start + len));
        sequence.buffers.borrow_mut().push_back(Rc::clone(&buffer));
        let table = Rc::clone(table);
        let class = sequence.class;
        self.memory.rt.spawn(async move { buffer.fill(table.read(class, start, len as usize).await.ok()) });
    }

    /// Frees memory for another buffer of `sequence`, and returns its length. That is 0 if there is too little.
    fn make_room(&self, sequence: &Sequence) -> u64 {
        if sequence.buffers.borrow().len() == BUFFERS_PER_SEQUENCE {
            sequence.buffers.borrow_mut().pop_front();
        }
        let bytes_max = self.memory.bytes_max();
        if self.memory.bytes.get() + self.read_bytes_max > bytes_max {
            self.forget_idle_for(IDLE_UNDER_PRESSURE);
        }
        let buffered = self.sequences.borrow().iter().filter(|(_, other)| other.has_buffers()).count();
        let sharers = buffered + usize::from(!sequence.has_buffers());
        let share = bytes_max / (BUFFERS_PER_SEQUENCE * sharers.max(1)) as u64;
        let free = bytes_max.saturating_sub(self.memory.bytes.get());
        // Reads grow with the scan, so that little is wasted if it ends soon.
        let len = (sequence.scanned_bytes.get() / 2).min(self.read_bytes_max).min(share).min(free);
        if len >= self.read_bytes_max / 8 { len } else { 0 }
    }

    /// Forgets the scans that seem to have ended.
    pub(crate) fn forget_idle(&self) {
        self.forget_idle_for(IDLE_MAX);
    }

    fn forget_idle_for(&self, time: Duration) {
        let now = self.memory.rt.now();
        let is_in_use = |table: &Weak<Table>, sequence: &Rc<Sequence>| {
            let has_cursor = Rc::strong_count(sequence) > 1;
            has_cursor || table.strong_count() > 0 && now.since(sequence.advanced_at.get()) < time
        };
        self.sequences.borrow_mut().retain(|(table, sequence)| is_in_use(table, sequence));
    }
}

/// Returns the offsets at which a scan enters and leaves a block.
fn edges(block: BlockHandle, direction: Direction) -> [u64; 2] {
    let end = block.offset + u64::from(block.bytes);
    match direction {
        Direction::Forward => [block.offset, end],
        Direction::Reverse => [end, block.offset],
    }
}

impl Sequence {
    fn new(direction: Direction, class: IoClass, first: BlockHandle, now: Instant) -> Sequence {
        let [entry, _] = edges(first, direction);
        Sequence {
            direction,
            class,
            position: Cell::new(entry),
            scanned_bytes: Cell::new(0),
            advanced_at: Cell::new(now),
            buffers: RefCell::default(),
            decoded: RefCell::default(),
        }
    }

    /// Moves the position past `block`. Returns false if it was there already.
    fn advance(&self, block: BlockHandle, now: Instant) -> bool {
        let [_, exit] = edges(block, self.direction);
        let is_new = match self.direction {
            Direction::Forward => exit > self.position.get(),
            Direction::Reverse => exit < self.position.get(),
        };
        if is_new {
            self.position.set(exit);
            self.advanced_at.set(now);
            self.scanned_bytes.update(|bytes| bytes + u64::from(block.bytes));
        }
        is_new
    }

    fn has_buffers(&self) -> bool {
        !self.buffers.borrow().is_empty()
    }

    fn buffer_of(&self, block: BlockHandle) -> Option<Rc<Buffer>> {
        self.buffers.borrow().iter().find(|buffer| buffer.has(block)).cloned()
    }

    /// Drops all that has been read, so that a retry reads the disk again.
    fn release(&self) {
        self.buffers.borrow_mut().clear();
        self.decoded.take();
    }
}

impl BufferMemory {
    fn bytes_max(&self) -> u64 {
        let cores = self.rt.core_loads().cores() as u64;
        (self.rt.memory_pool().size() / MEMORY_DIVISOR / cores).min(BYTES_PER_CORE_MAX)
    }

    fn set(&self, bytes: u64) {
        self.rt.memory_pool().replace_overhead(self.bytes.replace(bytes), bytes);
    }
}

impl Buffer {
    fn new(memory: &Rc<BufferMemory>, range: Range<u64>) -> Buffer {
        memory.set(memory.bytes.get() + (range.end - range.start));
        Buffer { range, bytes: OnceCell::new(), waiting: RefCell::default(), memory: Rc::clone(memory) }
    }

    fn has(&self, block: BlockHandle) -> bool {
        self.range.contains(&block.offset)
    }

    fn fill(&self, bytes: Option<Vec<u8>>) {
        self.bytes.get_or_init(|| bytes);
        self.waiting.take().into_iter().for_each(Waker::wake);
    }

    /// Returns the bytes of one of its blocks once they have been read, or `None` if that has failed.
    async fn wait_for(&self, block: BlockHandle) -> Option<&[u8]> {
        let filled = poll_fn(|cx| {
            if let Some(bytes) = self.bytes.get() {
                return Poll::Ready(bytes);
            }
            let mut waiting = self.waiting.borrow_mut();
            if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
                waiting.push(cx.waker().clone());
            }
            Poll::Pending
        });
        let bytes = filled.await.as_ref()?;
        bytes.get((block.offset - self.range.start) as usize..)?.get(..block.bytes as usize)
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        self.memory.set(self.memory.bytes.get() - (self.range.end - self.range.start));
    }
}
