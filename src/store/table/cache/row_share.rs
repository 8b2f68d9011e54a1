//! Pure. Decides how much of the cache holds rows instead of blocks.
//!
//! Only a read from the disk that repeats a recent one shows what more memory would have saved. If the same row was
//! missed, that row would have done the block's work in less room. If only the block was, the block was needed. So the
//! share grows while rows are missed again, and stays as it is while nothing is missed.

use super::BlockId;
use super::recent_misses::RecentMisses;
use crate::base::hash::KeyHash;

/// A row that is missed again gains this many times its size, because some of the other hot rows have been forgotten.
const ROW_GAIN: u64 = 4;
/// A block that is missed again for another row costs this many times that row's size. Blocks serve scans too.
const ROW_LOSS: u64 = 8;
/// Blocks keep the room divided by this number, because rows are found through them.
const BLOCK_ROOM_DIVISOR: u64 = 8;
/// One missed block is remembered for this many bytes of room.
const ROOM_BYTES_PER_BLOCK: u64 = 8 << 10;
/// Rows are sampled by their size, so that one stands for this many bytes of rows, however small they are.
const SAMPLE_BYTES: u64 = 2 << 10;
/// One sampled row is remembered for this many bytes of room.
const ROOM_BYTES_PER_SAMPLE: u64 = 4 << 10;
/// The most that one read costs the rows. The repairs of two peers read each blob twice, and must not push rows out.
const LOSS_BYTES_MAX: u64 = 8 << 10;

/// A block, partition or blob that a lookup has read from the disk.
#[derive(Clone, Copy)]
pub(crate) struct DiskRead {
    pub id: BlockId,
    pub bytes: u32,
}

#[derive(Default)]
pub(super) struct RowShare {
    /// The memory for rows and raw blocks together.
    pub room: u64,
    /// The length of all tables and their blobs.
    pub data_bytes: u64,
    /// The memory that the misses have assigned to rows.
    earned_bytes: u64,
    missed_blocks: RecentMisses,
    missed_rows: RecentMisses,
    /// The bytes that requests have read from the disk since a row was last used, or would have been if it were cached.
    bytes_since_use: u64,
}

impl RowShare {
    /// Returns the capacity for rows. They also get half of what the data and a compaction's copy of it leave free.
    pub(super) fn capacity(&self) -> u64 {
        let spare = self.room.saturating_sub(2 * self.data_bytes);
        self.earned_bytes.min(self.earned_bytes_max()).max(spare / 2)
    }

    fn earned_bytes_max(&self) -> u64 {
        self.room - self.room / BLOCK_ROOM_DIVISOR
    }

    /// Records the last read of a lookup. `row_bytes` is the cost of its row, or `None` if that cannot be cached.
    pub(super) fn on_lookup(&mut self, read: DiskRead, key: KeyHash, row_bytes: Option<u64>) {
        let is_block_repeated = self.missed_blocks.record(read.id, self.room / ROOM_BYTES_PER_BLOCK);
        let Some(row_bytes) = row_bytes else {
            if is_block_repeated {
                self.lose(u64::from(read.bytes).min(LOSS_BYTES_MAX));
            }
            return;
        };
        let is_sampled = key.fingerprint() % SAMPLE_BYTES < row_bytes;
        if !is_sampled {
            return;
        }
        if self.missed_rows.record(key.fingerprint(), self.room / ROOM_BYTES_PER_SAMPLE) {
            self.bytes_since_use = 0;
            self.gain(ROW_GAIN * SAMPLE_BYTES);
        } else if is_block_repeated {
            self.lose(ROW_LOSS * SAMPLE_BYTES);
        }
    }

    fn gain(&mut self, bytes: u64) {
        // The room may be small for a moment, during a large request, so it only stops the growth.
        self.earned_bytes += bytes.min(self.earned_bytes_max().saturating_sub(self.earned_bytes));
    }

    fn lose(&mut self, bytes: u64) {
        self.earned_bytes = self.earned_bytes.saturating_sub(bytes);
    }

    #[inline]
    pub(super) fn on_row_hit(&mut self) {
        self.bytes_since_use = 0;
    }

    /// Records a read of any request. Scans thus take the room of rows only once no lookup uses them any more.
    pub(super) fn on_miss(&mut self, bytes: u64) {
        self.bytes_since_use += bytes;
        if self.bytes_since_use > self.room {
            self.lose(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::hash::BuildHasher;
    use std::rc::Rc;

    use fastrand::Rng;

    use super::super::{Cache, Cached, Owner};
    use super::*;
    use crate::base::hash::FixedState;
    use crate::base::record::{Entry, Row, State};
    use crate::base::test_size::sized;
    use crate::base::version::Version;

    const CAPACITY: u64 = 1 << 20;
    const ROWS_PER_BLOCK: u64 = 18;
    /// Rows of 200 bytes, compressed to about half.
    const BLOCK: [u8; 2200] = [7; _];
    const LOOKUPS: usize = 20_000;

    /// A cache in front of one table, whose rows lie in the order of their numbers.
    struct Trace {
        cache: Cache,
        /// `None` if only blocks are cached.
        owner: Option<Owner>,
        rows: u64,
        rng: Rng,
    }

    impl Trace {
        /// Warms the cache with a table whose length is this percentage of its capacity.
        fn new(data_percent: u64, caches_rows: bool) -> Trace {
            Trace::with_capacity(CAPACITY, data_percent, caches_rows)
        }

        fn with_capacity(capacity: u64, data_percent: u64, caches_rows: bool) -> Trace {
            let cache = Cache::new(capacity);
            let blocks = capacity * data_percent / 100 / BLOCK.len() as u64;
            cache.set_data_bytes(blocks * BLOCK.len() as u64);
            cache.resize(capacity, 0);
            for block in 0..blocks {
                cache.offer(block_id(block), &BLOCK);
            }
            let owner = caches_rows.then(|| cache.add_row_owner());
            Trace { cache, owner, rows: blocks * ROWS_PER_BLOCK, rng: Rng::with_seed(1) }
        }

        fn read_block(&self, block: u64) -> Option<DiskRead> {
            let (id, bytes) = (block_id(block), BLOCK.len() as u32);
            let decoded = Cached::Blob(Rc::default());
            if self.cache.get(id, bytes, |_| Some(decoded.clone())).is_some() {
                return None;
            }
            self.cache.insert(id, &BLOCK, decoded);
            Some(DiskRead { id, bytes })
        }

        /// Returns true if the lookup reads the disk.
        fn look_up(&self, number: u64) -> bool {
            let key = &number.to_le_bytes();
            let hash = KeyHash::of(key);
            if self.owner.is_some_and(|owner| self.cache.get_row(owner, key, hash, |_| true).is_some()) {
                return false;
            }
            let read = self.read_block(number / ROWS_PER_BLOCK);
            if let Some(owner) = self.owner {
                let entry = Entry { version: Version::ZERO, state: State::Live { value: &[7; 212], text: true } };
                self.cache.on_lookup(owner, hash, Some(Row { key, entry }), read);
            }
            read.is_some()
        }

        /// Returns the disk reads per 100 lookups.
        fn miss_percent(&mut self, draw: fn(&mut Rng, u64) -> u64) -> f64 {
            let mut misses = 0;
            for _ in 0..LOOKUPS {
                let number = draw(&mut self.rng, self.rows);
                misses += u32::from(self.look_up(number));
            }
            assert!(self.cache.bytes() <= CAPACITY);
            100.0 * f64::from(misses) / LOOKUPS as f64
        }

        fn steady_miss_percent(&mut self, draw: fn(&mut Rng, u64) -> u64) -> f64 {
            self.miss_percent(draw);
            self.miss_percent(draw)
        }
    }

    fn block_id(block: u64) -> BlockId {
        BlockId { shard: 0, table: 1, offset: block * BLOCK.len() as u64 }
    }

    fn uniform(rng: &mut Rng, rows: u64) -> u64 {
        rng.u64(..rows)
    }

    fn first_quarter(rng: &mut Rng, rows: u64) -> u64 {
        rng.u64(..rows / 4)
    }

    /// YCSB's scrambled Zipfian distribution, in which each power of ten of the ranks is about equally popular.
    fn zipfian(rng: &mut Rng, rows: u64) -> u64 {
        FixedState.hash_one(1e10f64.powf(rng.f64()) as u64) % rows
    }

    fn scattered_twentieth(rng: &mut Rng, rows: u64) -> u64 {
        if rng.u8(..100) < 98 { FixedState.hash_one(rng.u64(..rows / 20)) % rows } else { uniform(rng, rows) }
    }

    #[test]
    fn scattered_hot_rows_are_cached_until_they_are_no_longer_read() {
        let mut trace = Trace::new(250, true);
        let mut blocks_only = Trace::new(250, false);
        let misses = [&mut trace, &mut blocks_only].map(|trace| trace.steady_miss_percent(scattered_twentieth));
        assert!(misses[0] < 2.5 && misses[1] > 20.0, "{misses:?}");
        trace.steady_miss_percent(uniform);
        assert!(trace.cache.row_bytes() < CAPACITY / 32, "{}", trace.cache.row_bytes());
    }

    #[test]
    fn hot_rows_are_cached_within_a_few_rounds_whatever_came_before() {
        const ROW_BYTES: u64 = 274;
        for &capacity in sized(&[CAPACITY][..], &[CAPACITY, 8 * CAPACITY, 64 * CAPACITY][..]) {
            let mut trace = Trace::with_capacity(capacity, 400, true);
            // Each turn has other hot rows, which would fill a fifth of the cache.
            for (turn, follows_export) in [false, true, false, false].into_iter().enumerate() {
                if follows_export {
                    for block in 0..trace.rows / ROWS_PER_BLOCK {
                        trace.read_block(block);
                    }
                }
                let mut hot: Vec<u64> = (0..capacity / 5 / ROW_BYTES).map(|_| trace.rng.u64(..trace.rows)).collect();
                let misses = [(); 6].map(|()| {
                    trace.rng.shuffle(&mut hot);
                    hot.iter().filter(|number| trace.look_up(**number)).count()
                });
                assert!(misses[5] < hot.len() / 20, "{capacity} bytes, turn {turn}: {misses:?} of {}", hot.len());
            }
        }
    }

    #[test]
    fn the_share_outlasts_repeated_reads_of_blobs_and_a_moment_with_little_room() {
        let mut share =
            RowShare { room: 100 << 20, data_bytes: 1 << 30, earned_bytes: 50 << 20, ..RowShare::default() };
        for (number, room) in (0..500).zip([100 << 20, 1 << 20].into_iter().cycle()) {
            share.room = room;
            for _ in 0..2 {
                share.on_lookup(DiskRead { id: block_id(number), bytes: 100_000 }, KeyHash::of(b"blob"), None);
            }
        }
        share.room = 100 << 20;
        assert!((45 << 20..50 << 20).contains(&share.capacity()), "{}", share.capacity());
    }

    #[test]
    fn rows_cost_no_disk_reads_where_blocks_are_better() {
        for draw in [uniform, first_quarter, zipfian] {
            let [misses, without_rows] = [true, false].map(|rows| Trace::new(250, rows).steady_miss_percent(draw));
            assert!(misses <= without_rows * 1.02, "{misses} instead of {without_rows}");
        }
    }

    #[test]
    fn data_that_just_fits_as_blocks_stays_cached() {
        let mut trace = Trace::new(85, true);
        for draw in [scattered_twentieth, zipfian, uniform] {
            assert_eq!(trace.miss_percent(draw), 0.0);
        }
    }

    #[test]
    fn scans_take_the_room_of_rows_only_once_those_are_unused() {
        let mut trace = Trace::new(250, true);
        let before = trace.steady_miss_percent(scattered_twentieth);
        let blocks = trace.rows / ROWS_PER_BLOCK;
        for block in 0..5 * blocks {
            trace.read_block(block % blocks);
            let number = scattered_twentieth(&mut trace.rng, trace.rows);
            trace.look_up(number);
        }
        let after = trace.miss_percent(scattered_twentieth);
        assert!(after < before + 0.5, "{after} instead of {before}");
        for block in 0..5 * blocks {
            trace.read_block(block % blocks);
        }
        while !trace.cache.shrink(CAPACITY) {}
        assert_eq!(trace.cache.row_bytes(), 0);
    }
}
