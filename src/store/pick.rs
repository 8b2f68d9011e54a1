//! Pure. Which compaction to run next: a decision over table metadata, no I/O.
//!
//! Leveled shape: level 0 holds flushed tables that may overlap (newest first); levels 1 to 4 hold disjoint
//! tables, each level ten times the one above.
//!
//! ```text
//! score(L0) = tables / MAX_L0_FILES          score(Ln) = bytes / target(n),  target(n) = base * 10^(n-1)
//! ```
//!
//! The level with the highest score of at least 1 is compacted into the next: the oldest tables of level 0 with what
//! they overlap, or from level n the table that overlaps the fewest bytes of level n+1 per byte of its own (RocksDB's
//! kMinOverlappingRatio); ties go to the smallest key, so the choice is repeatable.
//!
//! Tombstones are small, so a level full of them stays below its target while the values they hide fill the levels
//! below. If no level is over its target, tables are therefore compacted for their tombstones alone: down towards the
//! values, and in place once nothing lies below and all of them may go. That is worth it if enough of the entries or
//! bytes that are written again can be expected to vanish: a quarter, or a few where the last change is long ago and
//! nothing else will clean up. It comes to an end without new writes: a table can go down only so often, and a table is
//! rewritten in place only if it loses all of its tombstones. A memtable that does not fill up is flushed for the same
//! reason. A table is also rewritten when enough of its values have ended (`ends`).

use super::format::edit::{LEVELS, TableMeta};
use crate::base::version::Version;

/// How many times larger each level is than the one above it.
const FANOUT: u64 = 10;
/// More than MAX_L0_FILES tables of level 0 are compacted at once while they have at most this many times the target of
/// level 1,
const UPPER_PER_BASE: u64 = 4;
/// and this many bytes,
const UPPER_BYTES_MAX: u64 = 256 << 20;
/// and rows no longer than this: a merge holds one of each table in memory.
const LONG_ROW_BYTES: u64 = 64 << 10;
/// Entries or bytes written again for each one that tombstones make vanish: at most this many,
const REWRITTEN_PER_GAIN: u64 = 4;
/// and this many in tables that were last changed long ago.
const REWRITTEN_PER_GAIN_SETTLED: u64 = 64;

/// What the choice depends on besides the tables.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    /// MAX_L0_FILES.
    pub(crate) l0_files_max: usize,
    /// Tables of level 0 that one job takes: one, and others while they are together no longer than this.
    pub(crate) upper_bytes_max: u64,
    /// Target size of level 1.
    pub(crate) base_bytes: u64,
    /// Tombstones of smaller versions may be dropped if no table holds an older version of their keys.
    pub(crate) purge_before: Version,
    /// A table with only smaller versions was last changed long ago.
    pub(crate) settled_before: Version,
    /// Values that have ended by this time may be dropped.
    pub(crate) ended_ms: u64,
}

impl Policy {
    /// Size above which a level is compacted into the next.
    fn target_bytes(&self, level: usize) -> u64 {
        self.base_bytes
            .saturating_mul(FANOUT.saturating_pow(level.saturating_sub(1) as u32))
    }
}

/// One compaction: merge the inputs, write the result to `to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Job {
    pub(crate) from: usize,
    pub(crate) to: usize,
    /// Tables of level `from`, in that level's order.
    pub(crate) upper: Vec<u64>,
    /// Tables of level `to` that overlap them, in key order.
    pub(crate) lower: Vec<u64>,
    /// Nothing to merge with: the table only changes its level, by an edit of the manifest.
    pub(crate) moves: bool,
}

/// Returns the most urgent compaction, if there is any to do, and how urgent it is: the score of the level it relieves,
/// or 0 if it is done for tombstones. `levels[0]` is newest first, the others are in key order.
pub(crate) fn pick(levels: &[Vec<&TableMeta>], policy: &Policy) -> Option<(f64, Job)> {
    let fullest = (0..LEVELS - 1)
        .map(|level| (level, score(levels, level, policy)))
        .filter(|(_, score)| *score >= 1.0)
        .max_by(|(a, left), (b, right)| left.total_cmp(right).then(b.cmp(a)));
    match fullest {
        Some((0, score)) => Some((score, oldest_of_level_0(levels, policy)?)),
        Some((from, score)) => Some((score, one_table(levels, from)?)),
        None => Some((
            0.0,
            for_tombstones(levels, policy).or_else(|| for_ends(levels, policy))?,
        )),
    }
}

/// Whether it is worth it to flush a memtable, and to compact what lies in level 0 then, for its tombstones alone.
pub(crate) fn pays_to_flush(
    levels: &[Vec<&TableMeta>],
    memtable: &TableMeta,
    policy: &Policy,
) -> bool {
    let mut levels = levels.to_vec();
    let Some(newest_first) = levels.first_mut() else {
        return false;
    };
    newest_first.insert(0, memtable);
    let upper = newest_first.clone();
    pays(&levels, 0, &upper, policy)
}

/// How full a level is: 1.0 is its target.
fn score(levels: &[Vec<&TableMeta>], level: usize, policy: &Policy) -> f64 {
    let Some(tables) = levels.get(level) else {
        return 0.0;
    };
    if level == 0 {
        return tables.len() as f64 / policy.l0_files_max.max(1) as f64;
    }
    let bytes: u64 = tables.iter().map(|table| table.bytes).sum();
    bytes as f64 / policy.target_bytes(level).max(1) as f64
}

/// Level 0 tables overlap each other: taking the oldest ones, without a gap, keeps "newer above older" true.
/// MAX_L0_FILES of them, or more if they are small. The more are taken at a time, the less often level 1 is rewritten.
fn oldest_of_level_0(levels: &[Vec<&TableMeta>], policy: &Policy) -> Option<Job> {
    let newest_first = levels.first()?;
    let mut bytes = 0u64;
    let base = policy.base_bytes;
    let most = |table: &TableMeta| match table.bytes / table.entries.max(1) > LONG_ROW_BYTES {
        true => base,
        false => base.max(base.saturating_mul(UPPER_PER_BASE).min(UPPER_BYTES_MAX)),
    };
    let oldest = (0..).zip(newest_first.iter().rev());
    let oldest = oldest.take_while(|(before, table)| {
        bytes = bytes.saturating_add(table.bytes);
        let is_short = *before < policy.l0_files_max || bytes <= most(table);
        *before == 0 || is_short && bytes <= policy.upper_bytes_max
    });
    let upper = newest_first.get(newest_first.len() - oldest.count()..)?;
    let range = Range::of(upper)?;
    Some(Job {
        from: 0,
        to: 1,
        upper: ids(upper),
        lower: ids(range.within(levels, 1)),
        moves: false,
    })
}

/// The table of `from` with the least bytes below it per byte of its own.
fn one_table(levels: &[Vec<&TableMeta>], from: usize) -> Option<Job> {
    let cost = |table: &TableMeta| {
        let below = Range::of_one(table).within(levels, from + 1);
        let below: u64 = below.iter().map(|table| table.bytes).sum();
        below as f64 / table.bytes.max(1) as f64
    };
    let costs = levels.get(from)?.iter().map(|table| (cost(table), *table));
    let (_, table) = costs.min_by(|(a, _), (b, _)| a.total_cmp(b))?;
    let job = down(levels, from, table);
    Some(Job {
        // A table with tombstones is rewritten even when nothing overlaps: only a merge can drop them.
        moves: job.moves && table.tombstones == 0,
        ..job
    })
}

/// Merges one table of `from` into the next level, or moves it there if it overlaps nothing.
fn down(levels: &[Vec<&TableMeta>], from: usize, table: &TableMeta) -> Job {
    let lower = ids(Range::of_one(table).within(levels, from + 1));
    Job {
        from,
        to: from + 1,
        upper: vec![table.id],
        moves: lower.is_empty(),
        lower,
    }
}

/// The first compaction from the top that is worth its cost for the tombstones alone.
fn for_tombstones(levels: &[Vec<&TableMeta>], policy: &Policy) -> Option<Job> {
    // With little room a job takes only the oldest tables, which have to go before those with the tombstones can.
    if pays(levels, 0, levels.first()?, policy) {
        return oldest_of_level_0(levels, policy);
    }
    (1..LEVELS).find_map(|level| {
        let mut tables = levels.get(level)?.iter();
        let table = tables.find(|table| pays(levels, level, &[table], policy))?;
        let range = Range::of_one(table);
        if range.below(levels, level).is_some() {
            return Some(down(levels, level, table));
        }
        // What lies above and holds older versions would keep the tombstones alive: it has to come down first.
        let blocks =
            |above: &&&TableMeta| range.overlaps(above) && above.min_version < table.max_version;
        if levels.first()?.iter().any(|above| blocks(&above)) {
            return oldest_of_level_0(levels, policy);
        }
        let above = (1..level).find_map(|above| {
            let table = range.within(levels, above).iter().find(blocks)?;
            Some(down(levels, above, table))
        });
        Some(above.unwrap_or_else(|| in_place(level, table)))
    })
}

/// The first compaction from the top that drops enough values which have ended.
fn for_ends(levels: &[Vec<&TableMeta>], policy: &Policy) -> Option<Job> {
    rewrite(levels, policy, |table| {
        table.thins_ms.is_some_and(|ms| ms <= policy.ended_ms)
    })
}

/// The first compaction from the top that writes such a table again, or clears the way for that.
pub(crate) fn rewrite(
    levels: &[Vec<&TableMeta>],
    policy: &Policy,
    is_due: impl Fn(&TableMeta) -> bool,
) -> Option<Job> {
    (0..).zip(levels).find_map(|(level, tables)| {
        let table = tables.iter().find(|table| is_due(table))?;
        match level {
            0 => oldest_of_level_0(levels, policy),
            _ => Some(in_place(level, table)),
        }
    })
}

fn in_place(level: usize, table: &TableMeta) -> Job {
    Job {
        from: level,
        to: level,
        upper: vec![table.id],
        lower: Vec::new(),
        moves: false,
    }
}

/// Whether enough entries or bytes vanish if tables of `level`, newest first, are merged with what lies below them.
fn pays(levels: &[Vec<&TableMeta>], level: usize, upper: &[&TableMeta], policy: &Policy) -> bool {
    let tombstones: u64 = upper.iter().map(|table| table.tombstones).sum();
    if tombstones == 0 {
        return false;
    }
    let last_change = upper.iter().map(|table| table.max_version).max();
    let (Some(last_change), Some(range)) = (last_change, Range::of(upper)) else {
        return false;
    };
    // Tables that hold nothing but tombstones are only on the way to the values.
    let mut below: Vec<&TableMeta> = Vec::new();
    for level in level + 1..LEVELS {
        if below.iter().all(|table| table.tombstones == table.entries) {
            below.extend(range.within(levels, level));
        }
    }
    let below = below.as_slice();
    let mut gain = hidden(upper, below);
    if last_change < policy.purge_before {
        gain.entries = tombstones;
    }
    let rewritten_per_gain = if last_change < policy.settled_before {
        REWRITTEN_PER_GAIN_SETTLED
    } else {
        REWRITTEN_PER_GAIN
    };
    let rewritten = || upper.iter().chain(below);
    let entries: u64 = rewritten().map(|table| table.entries).sum();
    let bytes: u64 = rewritten().map(|table| table.bytes).sum();
    gain.entries > 0
        && (entries <= gain.entries.saturating_mul(rewritten_per_gain)
            || bytes <= gain.bytes.saturating_mul(rewritten_per_gain))
}

/// Some values, which take up nearly all of the tables they lie in: tombstones are small.
#[derive(Clone, Copy, Default)]
struct Values {
    entries: u64,
    bytes: u64,
}

impl Values {
    fn add(&mut self, table: &TableMeta) {
        let live = table.entries - table.tombstones;
        self.entries += live;
        self.bytes += if live > 0 { table.bytes } else { 0 };
    }

    /// Takes out this many, or all there are.
    fn take(&mut self, entries: u64) -> Values {
        let entries = entries.min(self.entries);
        let bytes = self.bytes / self.entries.max(1) * entries;
        self.entries -= entries;
        self.bytes -= bytes;
        Values { entries, bytes }
    }
}

/// What the tombstones of some tables, newest first, can hide in the older ones and below. A table has one entry of a
/// key, so its tombstones hide nothing in itself.
fn hidden(newest_first: &[&TableMeta], below: &[&TableMeta]) -> Values {
    let (mut live, mut hidden) = (Values::default(), Values::default());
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

/// The keys from the smallest to the largest of some tables.
#[derive(Clone, Copy)]
struct Range<'a> {
    smallest: &'a [u8],
    largest: &'a [u8],
}

impl<'a> Range<'a> {
    fn of(tables: &[&'a TableMeta]) -> Option<Range<'a>> {
        Some(Range {
            smallest: tables.iter().map(|table| table.smallest.as_slice()).min()?,
            largest: tables.iter().map(|table| table.largest.as_slice()).max()?,
        })
    }

    fn of_one(table: &'a TableMeta) -> Range<'a> {
        Range {
            smallest: &table.smallest,
            largest: &table.largest,
        }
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
    fn below<'b>(
        self,
        levels: &'b [Vec<&'b TableMeta>],
        level: usize,
    ) -> Option<&'b [&'b TableMeta]> {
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

    /// `id:smallest-largest:bytes[!tombstones][@min-max]` per table: of its 100 entries so many are tombstones, and
    /// its versions lie in that range.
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

    fn policy() -> Policy {
        Policy {
            l0_files_max: 4,
            ended_ms: 0,
            upper_bytes_max: u64::MAX,
            base_bytes: 100,
            purge_before: version(500),
            settled_before: version(100),
        }
    }

    fn answer(lines: &[&str]) -> String {
        let mut levels: Vec<Vec<TableMeta>> = (0..LEVELS).map(|_| Vec::new()).collect();
        for line in lines {
            let (level, tables) = line.split_once(' ').expect("L0 tables");
            levels[level[1..].parse::<usize>().expect("level")] = parse(tables);
        }
        let view: Vec<Vec<&TableMeta>> =
            levels.iter().map(|level| level.iter().collect()).collect();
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
                if job.moves { " move" } else { "" }
            )
            .expect("a string takes all"),
        }
        out
    }

    #[test]
    fn with_little_room_older_tables_make_way_for_tombstones() {
        let tables = parse("3:a-z:5!100 2:a-k:50 1:l-z:50");
        let policy = Policy {
            upper_bytes_max: 0,
            ..policy()
        };
        let picked = pick(&[tables.iter().collect()], &policy);
        assert_eq!(picked.map(|(_, job)| job.upper), Some(vec![1]));
    }

    #[test]
    fn golden_stories() {
        golden::check_stories("pick", answer);
    }
}
