//! A tree in memory that carries out the picker's plans on rows without values.

use std::collections::{BTreeMap, BTreeSet};

use super::{policy, version};
use crate::store::compaction::picker::{Compaction, PickerPolicy, garbage, tiers};
use crate::store::format::edit::TableMeta;

const VALUE_BYTES: u64 = 100;
const TOMBSTONE_BYTES: u64 = 10;
/// Tombstones are kept for this many writes, which also serve as the clock.
const GRACE: u64 = 500;
pub(super) const NEVER: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row {
    written: u64,
    /// The expiry time of a value, or `None` for a tombstone.
    expiry: Option<u64>,
}

impl Row {
    fn bytes(self) -> u64 {
        if self.expiry.is_some() { VALUE_BYTES } else { TOMBSTONE_BYTES }
    }

    fn is_live(self, now: u64) -> bool {
        self.expiry.is_some_and(|expiry| expiry > now)
    }
}

struct Table {
    meta: TableMeta,
    rows: Vec<(u64, Row)>,
}

/// The tree, with what its compactions have cost.
pub(super) struct Model {
    levels: Vec<Vec<Table>>,
    memtable: BTreeMap<u64, Row>,
    /// The newest row of each key.
    expected: BTreeMap<u64, Row>,
    now: u64,
    /// Tables that were last written before this time are cold.
    cold_before: u64,
    next_id: u64,
    pub memtable_rows: u64,
    pub runs_max: usize,
    pub flushed_bytes: u64,
    pub compacted_bytes: u64,
    pub largest_job_bytes: u64,
    pub most_runs: usize,
}

impl Model {
    pub(super) fn new(memtable_rows: u64) -> Model {
        Model {
            levels: vec![Vec::new()],
            memtable: BTreeMap::new(),
            expected: BTreeMap::new(),
            now: 0,
            cold_before: 0,
            next_id: 0,
            memtable_rows,
            runs_max: 30,
            flushed_bytes: 0,
            compacted_bytes: 0,
            largest_job_bytes: 0,
            most_runs: 0,
        }
    }

    pub(super) fn table_bytes(&self) -> u64 {
        self.memtable_rows * VALUE_BYTES
    }

    pub(super) fn stored_bytes(&self) -> u64 {
        self.levels.iter().flatten().map(|table| table.meta.bytes).sum()
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.expected.values().filter(|row| row.is_live(self.now)).count() as u64 * VALUE_BYTES
    }

    /// Writes a value that lives for `ttl` further writes, or a tombstone.
    pub(super) fn write(&mut self, key: u64, ttl: Option<u64>) {
        self.now += 1;
        let row = Row { written: self.now, expiry: ttl.map(|ttl| ttl.saturating_add(self.now)) };
        self.memtable.insert(key, row);
        self.expected.insert(key, row);
        if self.memtable.len() as u64 >= self.memtable_rows {
            self.flush();
            // One job for each flush lets long merges meet new runs, and writers wait where a shard throttles them.
            self.compact();
            while self.is_behind() && self.compact() {}
        }
    }

    fn flush(&mut self) {
        let rows: Vec<_> = std::mem::take(&mut self.memtable).into_iter().collect();
        if !rows.is_empty() {
            let table = self.new_table(rows);
            self.flushed_bytes += table.meta.bytes;
            self.levels[0].insert(0, table);
        }
    }

    fn is_behind(&self) -> bool {
        self.levels[0].len() >= 8 || tiers::backlog(&self.metas(), 24 * self.table_bytes()) >= 1.0
    }

    /// Lets `time` pass without writes, which makes all tables cold. Compacts until the picker finds nothing, and then
    /// checks every key.
    pub(super) fn come_to_rest(&mut self, time: u64) {
        self.flush();
        self.now += time;
        self.cold_before = self.now;
        let jobs_max = 10 * self.levels.iter().flatten().count();
        assert!((0..=jobs_max).any(|_| !self.compact()), "the picker does not come to rest");
        let mut found = BTreeMap::new();
        for table in self.levels.iter().rev().flat_map(|tables| tables.iter().rev()) {
            found.extend(table.rows.iter().copied());
        }
        let live = |rows: &BTreeMap<u64, Row>| -> Vec<(u64, Row)> {
            rows.iter().filter(|(_, row)| row.is_live(self.now)).map(|(key, row)| (*key, *row)).collect()
        };
        assert!(live(&found) == live(&self.expected), "an older row lies above a newer one, or a row is lost");
    }

    fn metas(&self) -> Vec<Vec<&TableMeta>> {
        self.levels.iter().map(|tables| tables.iter().map(|table| &table.meta).collect()).collect()
    }

    fn policy(&self) -> PickerPolicy {
        PickerPolicy {
            base_bytes: 4 * self.table_bytes(),
            step_tables: 24,
            runs_max: self.runs_max,
            purge_before: version(self.now.saturating_sub(GRACE)),
            cold_before: version(self.cold_before),
            expired_ms: self.now,
            ..policy()
        }
    }

    /// Checks and runs the next compaction. Returns false if none is due.
    fn compact(&mut self) -> bool {
        let levels = self.metas();
        let policy = self.policy();
        let merge = tiers::pick(&levels, &policy).map(|due| due.plan);
        let Some(plan) = merge.or_else(|| garbage::pick(&levels, &policy).map(|(_, plan)| plan)) else {
            return false;
        };
        assert_eq!(plan.check(&levels, &policy), Ok(()), "{plan:?}");
        self.run(&plan);
        self.most_runs = self.most_runs.max(self.levels.len() - 1);
        true
    }

    fn run(&mut self, plan: &Compaction) {
        let into = plan.output_level().unwrap_or_else(|| {
            self.levels.insert(1, Vec::new());
            1
        });
        let ids: BTreeSet<u64> = plan.inputs().collect();
        let mut inputs = Vec::new();
        for (level, tables) in self.levels.iter_mut().enumerate() {
            inputs.extend(tables.extract_if(.., |table| ids.contains(&table.meta.id)).map(|table| (level, table)));
        }
        if let Compaction::Move { .. } = plan {
            self.levels[into].extend(inputs.into_iter().map(|(_, table)| table));
        } else {
            self.merge(inputs, plan.last_key(), into);
        }
        let runs = self.levels.split_off(1);
        for mut run in runs.into_iter().filter(|run| !run.is_empty()) {
            run.sort_by_key(|table| table.rows[0].0);
            assert!(run.is_sorted_by(|a, b| a.meta.largest < b.meta.smallest), "{plan:?} makes tables overlap");
            self.levels.push(run);
        }
    }

    /// Merges tables, which are given newest first with their levels.
    fn merge(&mut self, inputs: Vec<(usize, Table)>, last_key: Option<&[u8]>, into: usize) {
        self.largest_job_bytes = self.largest_job_bytes.max(inputs.iter().map(|(_, table)| table.meta.bytes).sum());
        let last_key = last_key.map_or(u64::MAX, |key| u64::from_be_bytes(key.try_into().unwrap()));
        let mut merged = BTreeMap::new();
        for (level, mut table) in inputs.into_iter().rev() {
            let remainder = table.rows.split_off(table.rows.partition_point(|(key, _)| *key <= last_key));
            self.write_tables(level, remainder);
            merged.extend(table.rows);
        }
        let mut rows = Vec::new();
        for (key, mut row) in merged {
            row.expiry = row.expiry.filter(|expiry| *expiry > self.now);
            if row.expiry.is_some() || !self.may_purge(key, row) {
                rows.push((key, row));
            }
        }
        self.write_tables(into, rows);
    }

    fn may_purge(&self, key: u64, tombstone: Row) -> bool {
        let may_hold_older = |table: &Table| {
            let keys = table.rows[0].0..=table.rows[table.rows.len() - 1].0;
            keys.contains(&key) && table.meta.min_version.hlc < tombstone.written
        };
        tombstone.written + GRACE < self.now && !self.levels.iter().flatten().any(may_hold_older)
    }

    fn write_tables(&mut self, level: usize, rows: Vec<(u64, Row)>) {
        let mut rows = rows.into_iter().peekable();
        while rows.peek().is_some() {
            let mut bytes = 0;
            let mut taken = Vec::new();
            while let Some((key, row)) = rows.next_if(|_| bytes < self.table_bytes()) {
                bytes += row.bytes();
                taken.push((key, row));
            }
            let table = self.new_table(taken);
            self.compacted_bytes += bytes;
            self.levels[level].push(table);
        }
    }

    fn new_table(&mut self, rows: Vec<(u64, Row)>) -> Table {
        self.next_id += 1;
        let bytes: u64 = rows.iter().map(|(_, row)| row.bytes()).sum();
        let mut expiries: Vec<u64> = rows.iter().filter_map(|(_, row)| row.expiry).collect();
        expiries.sort_unstable();
        let written = || rows.iter().map(|(_, row)| version(row.written));
        let meta = TableMeta {
            id: self.next_id,
            bytes,
            smallest: rows[0].0.to_be_bytes().into(),
            largest: rows[rows.len() - 1].0.to_be_bytes().into(),
            entries: rows.len() as u64,
            tombstones: (rows.len() - expiries.len()) as u64,
            min_version: written().min().unwrap(),
            max_version: written().max().unwrap(),
            thins_ms: expiries.get(bytes.div_ceil(4 * VALUE_BYTES) as usize - 1).copied(),
        };
        Table { meta, rows }
    }
}
