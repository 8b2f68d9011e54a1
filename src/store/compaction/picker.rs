//! Pure. The compaction picker, which chooses the next compaction from table metadata without any I/O.
//!
//! Compaction is leveled. Level 0 holds flushed tables, newest first, which may overlap. Levels 1 to 4 hold disjoint
//! tables, and each is ten times as large as the one above.
//!
//! ```text
//! score(L0) = tables / MAX_L0_FILES          score(Ln) = bytes / target(n),  target(n) = base * 10^(n-1)
//! ```
//!
//! The level with the highest score of at least 1 is compacted into the next. From level 0, the oldest tables are
//! merged with those that they overlap. From level n, the picker takes the table that overlaps the fewest bytes of
//! level n+1 per byte of its own (RocksDB's kMinOverlappingRatio). Ties go to the smallest key, so the choice is
//! deterministic.
//!
//! Tombstones are small, so a level full of them stays below its target while the values that they hide fill the levels
//! below. If no level is over its target, tables are therefore compacted only for their tombstones. They move down
//! towards the values, and are rewritten in place once nothing lies below them and all their tombstones may be purged.
//! This is worthwhile if enough of the rewritten entries or bytes can be expected to disappear: a quarter, or only a
//! few in cold tables, which nothing else would clean up. Without new writes the process terminates, because a table
//! can move down only a limited number of times, and is rewritten in place only if it loses all its tombstones.
//!
//! A memtable that does not fill up is flushed for the same reason. A table is also rewritten when enough of its values
//! have expired (see `ExpiryStats`). These estimates assume values of equal size; `reclaim` measures what they miss.

use crate::base::version::Version;
use crate::store::format::edit::{LEVELS, TableMeta};

/// How many times larger each level is than the one above it.
const FANOUT: u64 = 10;
/// More than MAX_L0_FILES tables of level 0 are compacted at once only while their total size is at most this many
/// times the target of level 1.
const UPPER_PER_BASE: u64 = 4;
/// The limit in bytes on the total size that `UPPER_PER_BASE` allows.
const UPPER_BYTES_MAX: u64 = 256 << 20;
/// Tables with a larger average row get no allowance from `UPPER_PER_BASE`, because a merge holds one row of each table
/// in memory.
const LONG_ROW_BYTES: u64 = 64 << 10;
/// A compaction for tombstones may rewrite at most this many entries or bytes for each one that it removes.
const REWRITTEN_PER_GAIN: u64 = 4;
/// Replaces `REWRITTEN_PER_GAIN` for cold tables, whose last change was long ago.
const REWRITTEN_PER_GAIN_COLD: u64 = 64;

/// The inputs of the picker other than the tables.
#[derive(Clone, Debug)]
pub(crate) struct PickerPolicy {
    /// MAX_L0_FILES.
    pub(crate) l0_files_max: usize,
    /// The limit on the total size of the level 0 tables in one job. A job always takes at least one.
    pub(crate) upper_bytes_max: u64,
    /// Target size of level 1.
    pub(crate) base_bytes: u64,
    /// The bytes that compression has saved in each level. They count towards its size, or level 1 would hold many
    /// more rows, which every compaction of level 0 rewrites.
    pub(crate) saved_bytes: [u64; LEVELS],
    /// Tombstones of smaller versions may be dropped if no table holds an older version of their keys.
    pub(crate) purge_before: Version,
    /// The ids of the tables whose old tombstones cannot be purged yet.
    pub(crate) delayed_tables: Vec<std::ops::Range<u64>>,
    /// A table whose versions are all below this one is cold: its last change was long ago.
    pub(crate) cold_before: Version,
    /// Values that have expired by this time may be dropped.
    pub(crate) expired_ms: u64,
}

impl PickerPolicy {
    /// Size above which a level is compacted into the next.
    fn target_bytes(&self, level: usize) -> u64 {
        self.base_bytes.saturating_mul(FANOUT.saturating_pow(level.saturating_sub(1) as u32))
    }
}

/// One compaction: merge the inputs, write the result to `to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Compaction {
    pub(crate) from: usize,
    pub(crate) to: usize,
    /// Tables of level `from`, in that level's order.
    pub(crate) upper: Vec<u64>,
    /// Tables of level `to` that overlap them, in key order.
    pub(crate) lower: Vec<u64>,
    /// True if the table overlaps nothing, so that a manifest edit moves it to the next level without a merge.
    pub(crate) is_trivial_move: bool,
}

/// Returns the most urgent compaction, if there is any, with its urgency. The urgency is the score of the source level,
/// or 0 for a compaction that only drops tombstones or expired values. `levels[0]` is ordered newest first, and the
/// other levels are in key order.
pub(crate) fn pick(levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> Option<(f64, Compaction)> {
    let fullest = (0..LEVELS - 1)
        .map(|level| (level, score(levels, level, policy)))
        .filter(|(_, score)| *score >= 1.0)
        .max_by(|(a, left), (b, right)| left.total_cmp(right).then(b.cmp(a)));
    match fullest {
        Some((0, score)) => Some((score, oldest_of_level_0(levels, policy)?)),
        Some((from, score)) => Some((score, least_overlapping(levels, from)?)),
        None => Some((0.0, for_tombstones(levels, policy).or_else(|| for_expired_values(levels, policy))?)),
    }
}

/// Returns true if the tombstones of a memtable alone justify flushing it and then compacting level 0.
pub(crate) fn is_worth_flushing(levels: &[Vec<&TableMeta>], memtable: &TableMeta, policy: &PickerPolicy) -> bool {
    let mut levels = levels.to_vec();
    let Some(newest_first) = levels.first_mut() else {
        return false;
    };
    newest_first.insert(0, memtable);
    let upper = newest_first.clone();
    is_worth_compacting(&levels, 0, &upper, policy)
}

/// Returns how full a level is, where 1.0 is its target.
fn score(levels: &[Vec<&TableMeta>], level: usize, policy: &PickerPolicy) -> f64 {
    let Some(tables) = levels.get(level) else {
        return 0.0;
    };
    if level == 0 {
        return tables.len() as f64 / policy.l0_files_max.max(1) as f64;
    }
    let bytes: u64 = tables.iter().map(|table| table.bytes).sum();
    (bytes + policy.saved_bytes[level]) as f64 / policy.target_bytes(level).max(1) as f64
}

/// Returns a compaction of the oldest tables of level 0: MAX_L0_FILES of them, or more if they are small.
///
/// These tables overlap each other, so taking a contiguous run of the oldest keeps newer data above older data. The
/// more are taken at a time, the less often level 1 is rewritten.
pub(super) fn oldest_of_level_0(levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> Option<Compaction> {
    let newest_first = levels.first()?;
    let mut bytes = 0u64;
    let base = policy.base_bytes;
    let size_limit = |table: &TableMeta| {
        if table.bytes / table.entries.max(1) > LONG_ROW_BYTES {
            base
        } else {
            base.max(base.saturating_mul(UPPER_PER_BASE).min(UPPER_BYTES_MAX))
        }
    };
    let oldest = (0..).zip(newest_first.iter().rev());
    let oldest = oldest.take_while(|(before, table)| {
        bytes = bytes.saturating_add(table.bytes);
        let is_within_limit = *before < policy.l0_files_max || bytes <= size_limit(table);
        *before == 0 || is_within_limit && bytes <= policy.upper_bytes_max
    });
    let upper = newest_first.get(newest_first.len() - oldest.count()..)?;
    let range = KeyRange::of(upper)?;
    Some(Compaction { from: 0, to: 1, upper: ids(upper), lower: ids(range.within(levels, 1)), is_trivial_move: false })
}

/// Returns a compaction of the table of level `from` with the least overlap in the next level, relative to its size.
fn least_overlapping(levels: &[Vec<&TableMeta>], from: usize) -> Option<Compaction> {
    let cost = |table: &TableMeta| {
        let below = KeyRange::of_one(table).within(levels, from + 1);
        let below: u64 = below.iter().map(|table| table.bytes).sum();
        below as f64 / table.bytes.max(1) as f64
    };
    let costs = levels.get(from)?.iter().map(|table| (cost(table), *table));
    let (_, table) = costs.min_by(|(a, _), (b, _)| a.total_cmp(b))?;
    let job = into_next_level(levels, from, table);
    Some(Compaction {
        // A table with tombstones is rewritten even when nothing overlaps: only a merge can drop them.
        is_trivial_move: job.is_trivial_move && table.tombstones == 0,
        ..job
    })
}

/// Merges one table of `from` into the next level, or moves it there if it overlaps nothing.
pub(super) fn into_next_level(levels: &[Vec<&TableMeta>], from: usize, table: &TableMeta) -> Compaction {
    let lower = ids(KeyRange::of_one(table).within(levels, from + 1));
    Compaction { from, to: from + 1, upper: vec![table.id], is_trivial_move: lower.is_empty(), lower }
}

/// Returns the first compaction, from level 0 downwards, that is worthwhile for its tombstones alone.
fn for_tombstones(levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> Option<Compaction> {
    // With little disk space a job takes only the oldest tables, which must be compacted before those with the
    // tombstones.
    if is_worth_compacting(levels, 0, levels.first()?, policy) {
        return oldest_of_level_0(levels, policy);
    }
    (1..LEVELS).find_map(|level| {
        let mut tables = levels.get(level)?.iter();
        let table = tables.find(|table| is_worth_compacting(levels, level, &[table], policy))?;
        let range = KeyRange::of_one(table);
        if range.below(levels, level).is_some() {
            return Some(into_next_level(levels, level, table));
        }
        // Older versions in higher levels would prevent purging the tombstones, so those tables must move down first.
        let blocks = |above: &&&TableMeta| range.overlaps(above) && above.min_version < table.max_version;
        if levels.first()?.iter().any(|above| blocks(&above)) {
            return oldest_of_level_0(levels, policy);
        }
        let above = (1..level).find_map(|above| {
            let table = range.within(levels, above).iter().find(blocks)?;
            Some(into_next_level(levels, above, table))
        });
        Some(above.unwrap_or_else(|| in_place(level, table)))
    })
}

/// Returns the first compaction, from level 0 downwards, that drops enough expired values.
fn for_expired_values(levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> Option<Compaction> {
    rewrite(levels, policy, |table| table.thins_ms.is_some_and(|ms| ms <= policy.expired_ms))
}

/// Returns a compaction for the first table, from level 0 downwards, for which `is_due` is true. It rewrites that table
/// or, in level 0, older tables that must be compacted first.
pub(crate) fn rewrite(
    levels: &[Vec<&TableMeta>],
    policy: &PickerPolicy,
    is_due: impl Fn(&TableMeta) -> bool,
) -> Option<Compaction> {
    (0..).zip(levels).find_map(|(level, tables)| {
        let table = tables.iter().find(|table| is_due(table))?;
        match level {
            0 => oldest_of_level_0(levels, policy),
            _ => Some(in_place(level, table)),
        }
    })
}

pub(super) fn in_place(level: usize, table: &TableMeta) -> Compaction {
    Compaction { from: level, to: level, upper: vec![table.id], lower: Vec::new(), is_trivial_move: false }
}

/// Returns true if merging `upper`, tables of `level` given newest first, with the tables below them would remove
/// enough entries or bytes.
fn is_worth_compacting(levels: &[Vec<&TableMeta>], level: usize, upper: &[&TableMeta], policy: &PickerPolicy) -> bool {
    let tombstones: u64 = upper.iter().map(|table| table.tombstones).sum();
    if tombstones == 0 {
        return false;
    }
    let last_change = upper.iter().map(|table| table.max_version).max();
    let (Some(last_change), Some(range)) = (last_change, KeyRange::of(upper)) else {
        return false;
    };
    // Tables that hold only tombstones have no values to remove, so the next level is included too.
    let mut below: Vec<&TableMeta> = Vec::new();
    for level in level + 1..LEVELS {
        if below.iter().all(|table| table.tombstones == table.entries) {
            below.extend(range.within(levels, level));
        }
    }
    let below = below.as_slice();
    let mut gain = hidden_values(upper, below);
    let is_delayed = |table: &&TableMeta| policy.delayed_tables.iter().any(|ids| ids.contains(&table.id));
    if last_change < policy.purge_before && !upper.iter().any(is_delayed) {
        gain.entries = tombstones;
    }
    let rewritten_per_gain =
        if last_change < policy.cold_before { REWRITTEN_PER_GAIN_COLD } else { REWRITTEN_PER_GAIN };
    let rewritten = || upper.iter().chain(below);
    let entries: u64 = rewritten().map(|table| table.entries).sum();
    let bytes: u64 = rewritten().map(|table| table.bytes).sum();
    gain.entries > 0
        && (entries <= gain.entries.saturating_mul(rewritten_per_gain)
            || bytes <= gain.bytes.saturating_mul(rewritten_per_gain))
}

/// A number of live values and their size. The size is estimated as that of their tables, because tombstones are small.
#[derive(Clone, Copy, Default)]
struct LiveValues {
    entries: u64,
    bytes: u64,
}

impl LiveValues {
    fn add(&mut self, table: &TableMeta) {
        let live = table.entries - table.tombstones;
        self.entries += live;
        self.bytes += if live > 0 { table.bytes } else { 0 };
    }

    /// Removes and returns this many values, or all if there are fewer.
    fn take(&mut self, entries: u64) -> LiveValues {
        let entries = entries.min(self.entries);
        let bytes = self.bytes / self.entries.max(1) * entries;
        self.entries -= entries;
        self.bytes -= bytes;
        LiveValues { entries, bytes }
    }
}

/// Estimates the values that the tombstones of `newest_first` can hide in the older of these tables and in `below`. A
/// table has only one entry per key, so its tombstones hide nothing in the table itself.
fn hidden_values(newest_first: &[&TableMeta], below: &[&TableMeta]) -> LiveValues {
    let mut live = LiveValues::default();
    let mut hidden = LiveValues::default();
    for table in below {
        live.add(table);
    }
    for table in newest_first.iter().rev() {
        let taken = live.take(table.tombstones);
        hidden.entries += taken.entries;
        hidden.bytes += taken.bytes;
        live.add(table);
    }
    hidden
}

fn ids(tables: &[&TableMeta]) -> Vec<u64> {
    tables.iter().map(|table| table.id).collect()
}

/// The key range that a set of tables spans.
#[derive(Clone, Copy)]
struct KeyRange<'a> {
    smallest: &'a [u8],
    largest: &'a [u8],
}

impl<'a> KeyRange<'a> {
    fn of(tables: &[&'a TableMeta]) -> Option<KeyRange<'a>> {
        Some(KeyRange {
            smallest: tables.iter().map(|table| table.smallest.as_slice()).min()?,
            largest: tables.iter().map(|table| table.largest.as_slice()).max()?,
        })
    }

    fn of_one(table: &'a TableMeta) -> KeyRange<'a> {
        KeyRange { smallest: &table.smallest, largest: &table.largest }
    }

    fn overlaps(self, table: &TableMeta) -> bool {
        table.smallest.as_slice() <= self.largest && self.smallest <= table.largest.as_slice()
    }

    /// The tables of a level other than 0 that overlap this range.
    fn within<'b>(self, levels: &'b [Vec<&'b TableMeta>], level: usize) -> &'b [&'b TableMeta] {
        let tables = levels.get(level).map_or(&[][..], Vec::as_slice);
        let from = tables.partition_point(|table| table.largest.as_slice() < self.smallest);
        let tables = &tables[from..];
        &tables[..tables.partition_point(|table| table.smallest.as_slice() <= self.largest)]
    }

    /// The tables that overlap this range in the first level below `level` that has any.
    fn below<'b>(self, levels: &'b [Vec<&'b TableMeta>], level: usize) -> Option<&'b [&'b TableMeta]> {
        let below = (level + 1..LEVELS).map(|level| self.within(levels, level));
        below.into_iter().find(|tables| !tables.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::golden;
    use std::fmt::Write;

    fn version(hlc: u64) -> Version {
        Version { hlc, origin: 0 }
    }

    /// Parses tables written as `id:smallest-largest:bytes[!tombstones][@min-max]`. Each table has 100 entries,
    /// including the given number of tombstones, and its versions lie in the given range.
    fn parse(line: &str) -> Vec<TableMeta> {
        line.split_whitespace()
            .map(|word| {
                let (word, versions) = word.split_once('@').unwrap_or((word, "900-999"));
                let (min, max) = versions.split_once('-').expect("min-max");
                let (word, tombstones) = word.split_once('!').unwrap_or((word, "0"));
                let mut parts = word.split([':', '-']);
                let mut next = || parts.next().expect("id:smallest-largest:bytes");
                TableMeta {
                    thins_ms: None,
                    id: next().parse().expect("id"),
                    smallest: next().into(),
                    largest: next().into(),
                    bytes: next().parse().expect("bytes"),
                    entries: 100,
                    tombstones: tombstones.parse().expect("tombstones"),
                    min_version: version(min.parse().expect("min")),
                    max_version: version(max.parse().expect("max")),
                }
            })
            .collect()
    }

    fn policy() -> PickerPolicy {
        PickerPolicy {
            l0_files_max: 4,
            expired_ms: 0,
            upper_bytes_max: u64::MAX,
            base_bytes: 100,
            saved_bytes: [0; LEVELS],
            purge_before: version(500),
            delayed_tables: Vec::new(),
            cold_before: version(100),
        }
    }

    fn answer(lines: &[&str]) -> String {
        let mut levels: Vec<Vec<TableMeta>> = (0..LEVELS).map(|_| Vec::new()).collect();
        for line in lines {
            let (level, tables) = line.split_once(' ').expect("L0 tables");
            levels[level[1..].parse::<usize>().expect("level")] = parse(tables);
        }
        let view: Vec<Vec<&TableMeta>> = levels.iter().map(|level| level.iter().collect()).collect();
        let mut out = String::new();
        match pick(&view, &policy()) {
            None => out.push_str("nothing\n"),
            Some((_, job)) => writeln!(
                out,
                "L{} {:?} + L{} {:?}{}",
                job.from,
                job.upper,
                job.to,
                job.lower,
                if job.is_trivial_move { " move" } else { "" }
            )
            .expect("writing to a String cannot fail"),
        }
        out
    }

    #[test]
    fn with_little_space_older_tables_are_compacted_before_tombstones() {
        let tables = parse("3:a-z:5!100 2:a-k:50 1:l-z:50");
        let policy = PickerPolicy { upper_bytes_max: 0, ..policy() };
        let picked = pick(&[tables.iter().collect()], &policy);
        assert_eq!(picked.map(|(_, job)| job.upper), Some(vec![1]));
    }

    #[test]
    fn a_level_is_as_full_as_it_would_be_without_compression() {
        let tables = parse("1:a-z:40");
        let levels = [Vec::new(), tables.iter().collect()];
        assert!(pick(&levels, &policy()).is_none());
        assert!(pick(&levels, &PickerPolicy { saved_bytes: [0, 60, 0, 0, 0], ..policy() }).is_some());
    }

    #[test]
    fn golden_scenarios() {
        golden::check_cases("pick", answer);
    }
}
