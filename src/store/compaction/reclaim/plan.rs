//! Pure. Chooses the tables whose superseded rows are worth a rewrite.

use std::collections::BTreeMap;

/// A flush may write this many times as much as a rewrite with the same gain, because it would happen later anyway.
const FLUSH_ALLOWANCE_FACTOR: u64 = 4;

/// How much a shard may write in order to free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pressure {
    /// The shard takes writes. Only mass deletions are reclaimed, so that write amplification stays as it is.
    Busy,
    Idle,
    /// The disk is full.
    Full,
}

impl Pressure {
    /// Returns how many bytes may be written in order to free `gain` bytes.
    pub(super) fn allowance(self, gain: u64) -> u64 {
        match self {
            Pressure::Busy => gain / 8,
            Pressure::Idle => gain * 2,
            Pressure::Full => gain * 16,
        }
    }
}

/// The estimated bytes of superseded rows, by the place of their successors.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Superseded {
    pub by_tables: u64,
    pub by_memtables: u64,
}

impl Superseded {
    fn bytes(self, after_flush: bool) -> u64 {
        self.by_tables + if after_flush { self.by_memtables } else { 0 }
    }
}

/// What a survey has found in one table.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Estimate {
    pub id: u64,
    pub level: u8,
    /// True if a compaction of level 0 rewrites the table.
    pub merges_with_level_0: bool,
    pub table_bytes: u64,
    pub blob_bytes: u64,
    pub in_table: Superseded,
    pub in_blobs: Superseded,
}

/// The inputs of the planner other than the tables.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    pub pressure: Pressure,
    /// The size of the active memtable, or `None` if it cannot be flushed.
    pub memtable_bytes: Option<u64>,
    /// Nothing is done for a smaller gain.
    pub gain_min: u64,
}

/// The work that is worthwhile.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// True if the memtable must be flushed first.
    pub flushes: bool,
    /// The expected gain of each table that is to be rewritten, by its id.
    pub tables: BTreeMap<u64, u64>,
}

impl Plan {
    fn gain(&self) -> u64 {
        self.tables.values().sum()
    }
}

pub(super) fn plan(tables: &[Estimate], policy: &Policy) -> Plan {
    let [without, with] = [false, true].map(|flushes| choose(tables, policy.pressure, flushes));
    let extra = with.gain().saturating_sub(without.gain());
    let allowance = FLUSH_ALLOWANCE_FACTOR * policy.pressure.allowance(extra);
    if extra >= policy.gain_min && policy.memtable_bytes.is_some_and(|bytes| bytes <= allowance) {
        with
    } else if without.gain() >= policy.gain_min {
        without
    } else {
        Plan::default()
    }
}

fn choose(tables: &[Estimate], pressure: Pressure, flushes: bool) -> Plan {
    let gain = |table: &Estimate| {
        let gain = table.in_table.bytes(flushes) + table.in_blobs.bytes(flushes);
        let is_most = 2 * gain > table.table_bytes + table.blob_bytes;
        if is_most || pressure != Pressure::Busy { gain } else { 0 }
    };
    // A rewrite copies no blob.
    let cost = |estimate: &Estimate| estimate.table_bytes.saturating_sub(estimate.in_table.bytes(flushes));
    // Level 0 is ordered by table id, so its tables cannot be rewritten in place.
    let merged = || tables.iter().filter(|table| table.merges_with_level_0);
    let merges = merged().map(cost).sum::<u64>() <= pressure.allowance(merged().map(gain).sum());
    let chosen = tables.iter().filter(|table| match table.level {
        0 => merges && gain(table) > 0,
        _ => cost(table) < pressure.allowance(gain(table)),
    });
    let tables = chosen.map(|table| (table.id, gain(table))).collect();
    Plan { flushes, tables }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Policy = Policy { pressure: Pressure::Idle, memtable_bytes: Some(10), gain_min: 10 };

    /// Returns a table of 1,000 bytes.
    fn table(level: u8, by_tables: u64, by_memtables: u64) -> Estimate {
        Estimate {
            id: level.into(),
            level,
            merges_with_level_0: level < 2,
            table_bytes: 1000,
            in_table: Superseded { by_tables, by_memtables },
            ..Estimate::default()
        }
    }

    #[test]
    fn more_pressure_tolerates_less_garbage() {
        for (pressure, tolerated) in [(Pressure::Busy, 880), (Pressure::Idle, 330), (Pressure::Full, 50)] {
            let gain = |bytes| plan(&[table(2, bytes, 0)], &Policy { pressure, ..IDLE }).gain();
            assert_eq!((gain(tolerated), gain(tolerated + 20)), (0, tolerated + 20));
        }
    }

    #[test]
    fn level_0_must_pay_for_level_1_too() {
        assert_eq!(plan(&[table(0, 500, 0), table(2, 0, 0)], &IDLE).gain(), 500);
        assert_eq!(plan(&[table(0, 500, 0), table(1, 0, 0)], &IDLE).gain(), 0);
    }

    #[test]
    fn a_flush_must_be_possible_and_worthwhile() {
        for (memtable_bytes, gain) in [(Some(4000), 500), (Some(4001), 0), (None, 0)] {
            let plan = plan(&[table(2, 0, 500)], &Policy { memtable_bytes, ..IDLE });
            assert_eq!((plan.flushes, plan.gain()), (gain > 0, gain));
        }
    }
}
