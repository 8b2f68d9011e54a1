//! Pure. Checks a history of client operations against the guarantees of quorum replication, with one register per key.
//!
//! A key has one possible state for each write, and the initial state of absence. Known versions order these states.
//! Real time orders them too: if a put with version 3 was acknowledged before a read began, and their quorums overlap,
//! the read must return version 3 or a newer one.
//!
//! Every guarantee adds edges of the form "the version of A is at most that of B" between two states. The history is
//! valid if this graph has no cycle. So a write whose version no client received (in a batch, or on a broken
//! connection) takes part like any other, and a violation is a cycle that can be printed. The guarantees are:
//!
//! - A read returns absence, or exactly the value of a write to its key that began before the read ended and was not
//!   refused. A value always has the same version, and no two writes of a key share a version.
//! - If R + W > N, a read of R replicas returns what W replicas have acknowledged, or something newer. The same holds
//!   for a value that an earlier read has returned: it is on at least one replica, or on half of the replicas if a
//!   majority read returned it (on N - R + 1 unless [`Rules::ordered`]).
//! - A write to a majority is newer than every write that a majority acknowledged before it began ([`Rules::ordered`]).
//! - A `local_quorum` read returns what a `local_quorum` write in the same zone has acknowledged, or something newer,
//!   and of two such writes the later is newer.
//! - Once all faults are healed, each replica holds everything that was acknowledged or ever read, and all replicas are
//!   equal. A deletion has a version too, so a deleted key stays deleted until it is written again.
//!
//! An absence without a version may stem from any of the deletions, so the checker requires only what holds for all of
//! them.

use std::collections::{BTreeMap, BTreeSet};

use super::order_graph::OrderGraph;
pub(crate) use super::record::{Anomaly, Outcome, ReadKind, ReadResult, Record, RecordedOp, Rules};
use crate::base::time::Instant;
use crate::base::version::Version;

/// Checks that one register per key explains the whole history.
pub(crate) fn check(history: &[Record], rules: &Rules) -> Result<(), Anomaly> {
    check_with_zones(history, rules, &|_| None)
}

/// Like [`check`], for a history with `local_quorum` requests. Their records have a quorum of 0, and `zone_of` returns
/// the zone in which such a request was made.
pub(crate) fn check_with_zones(
    history: &[Record],
    rules: &Rules,
    zone_of: &dyn Fn(&Record) -> Option<usize>,
) -> Result<(), Anomaly> {
    let keys: BTreeSet<u16> = history.iter().map(|record| record.key).collect();
    for key in keys {
        let of_key = |record: &&Record| record.key == key;
        let records: Vec<&Record> = history.iter().filter(of_key).collect();
        let mut register = Register::new(records, *rules, zone_of);
        register.check().map_err(|text| Anomaly { key, text })?;
    }
    Ok(())
}

/// The operations on one key, and the order constraints derived from them.
struct Register<'h> {
    records: Vec<&'h Record>,
    rules: Rules,
    /// Returns the zone of a `local_quorum` request.
    zone_of: &'h dyn Fn(&Record) -> Option<usize>,
    /// The possible states of the key. The first is the initial absence.
    states: Vec<State>,
    /// The index in `states` of each written value.
    by_value: BTreeMap<u64, usize>,
    /// The constraints between the versions of states, each with its reason.
    order: OrderGraph<Reason>,
}

/// A state that the key may be in.
#[derive(Clone, Copy, Debug)]
struct State {
    /// The index of the write's record. `None` for the initial absence, and for a tombstone that was read and belongs
    /// to some delete with an unknown version.
    write: Option<usize>,
    version: Option<Version>,
    deleted: bool,
}

/// The reason for an order constraint.
#[derive(Clone, Copy, Debug)]
enum Reason {
    /// The known versions are in this order, or the first state is the initial absence.
    Versions,
    /// The later record began after the earlier one had ended.
    RealTime { earlier: usize, later: usize },
    /// The read required this minimum version with `X-KV-After`.
    MinVersion { later: usize },
}

const ABSENT: usize = 0;

/// What a read reveals about the state that it returned.
#[derive(Clone, Copy, Debug, Default)]
struct Observation {
    /// The state is no newer than this one.
    upper_bound: Option<usize>,
    /// The state is exactly this one.
    exact: Option<usize>,
}

impl<'h> Register<'h> {
    fn new(records: Vec<&'h Record>, rules: Rules, zone_of: &'h dyn Fn(&Record) -> Option<usize>) -> Register<'h> {
        let absent = State { write: None, version: Some(Version::ZERO), deleted: true };
        Register {
            records,
            rules,
            zone_of,
            states: vec![absent],
            by_value: BTreeMap::new(),
            order: OrderGraph::default(),
        }
    }

    fn check(&mut self) -> Result<(), String> {
        self.learn_writes();
        self.learn_values()?;
        self.learn_deletions()?;
        self.order_versions()?;
        self.order_writes();
        self.order_reads();
        if let Some(cycle) = self.order.cycle() {
            return Err(self.describe_cycle(&cycle));
        }
        self.compare_last()
    }

    fn learn_writes(&mut self) {
        for (at, record) in self.records.iter().enumerate() {
            let RecordedOp::Write { value, outcome } = record.act else {
                continue;
            };
            if let Some(value) = value {
                self.by_value.insert(value, self.states.len());
            }
            self.states.push(State {
                write: Some(at),
                version: match outcome {
                    Outcome::Acked(version) => version,
                    Outcome::NotApplied | Outcome::Unknown => None,
                },
                deleted: value.is_none(),
            });
        }
    }

    fn reads(&self) -> Vec<(usize, &'h Record, ReadResult)> {
        let numbered = self.records.iter().enumerate();
        let reads = numbered.filter_map(|(at, record)| match &record.act {
            RecordedOp::Read { seen, .. } => Some((at, *record, *seen)),
            RecordedOp::Write { .. } => None,
        });
        reads.collect()
    }

    /// Checks that every value read belongs to a write that may have happened by then, and learns the write's version.
    fn learn_values(&mut self) -> Result<(), String> {
        for (_, record, seen) in self.reads() {
            let Some(value) = seen.value else { continue };
            let Some(&state) = self.by_value.get(&value) else {
                return Err(format!("{record}, which nobody has written to this key"));
            };
            self.may_have_happened(state, record)?;
            match (self.states[state].version, seen.version) {
                (None, reported) => self.states[state].version = reported,
                (Some(known), Some(reported)) if known != reported => {
                    return Err(format!("{record}, which was written as {known}"));
                }
                (Some(_), _) => {}
            }
        }
        Ok(())
    }

    fn may_have_happened(&self, state: usize, read: &Record) -> Result<(), String> {
        let Some(write) = self.states[state].write.map(|at| self.records[at]) else {
            return Ok(());
        };
        if self.is_refused(state) {
            return Err(format!("{read}, which was refused: {write}"));
        }
        if write.invoke >= read.complete {
            return Err(format!("{read} before it was written: {write}"));
        }
        Ok(())
    }

    fn is_refused(&self, state: usize) -> bool {
        let write = self.states[state].write.map(|at| &self.records[at].act);
        matches!(write, Some(RecordedOp::Write { outcome: Outcome::NotApplied, .. }))
    }

    /// Checks that every tombstone that was read with a version belongs to an acknowledged delete, or can belong to a
    /// delete with an unknown version.
    fn learn_deletions(&mut self) -> Result<(), String> {
        let mut unmatched: BTreeMap<Version, &Record> = BTreeMap::new();
        for (_, record, seen) in self.reads() {
            let (None, Some(version)) = (seen.value, seen.version) else {
                continue;
            };
            match self.state_of(version) {
                Some(state) if self.states[state].deleted => {
                    self.may_have_happened(state, record)?;
                }
                Some(_) => return Err(format!("{record}, which is the version of a value")),
                None => {
                    let first = unmatched.entry(version).or_insert(record);
                    if record.complete < first.complete {
                        *first = record;
                    }
                }
            }
        }
        let mut open: Vec<Instant> = self.unversioned_deletes().map(|write| write.invoke).collect();
        open.sort_unstable();
        let mut seen: Vec<(Version, &Record)> = unmatched.into_iter().collect();
        seen.sort_by_key(|(_, first)| first.complete);
        for (nth, (version, first)) in seen.into_iter().enumerate() {
            if open.get(nth).is_none_or(|invoke| *invoke >= first.complete) {
                return Err(format!("{first}, which no delete can have left"));
            }
            self.states.push(State { write: None, version: Some(version), deleted: true });
        }
        Ok(())
    }

    fn state_of(&self, version: Version) -> Option<usize> {
        let mut states = self.states.iter();
        states.position(|state| state.version == Some(version))
    }

    /// Returns the deletes that may have been applied, and whose version no client received.
    fn unversioned_deletes(&self) -> impl Iterator<Item = &'h Record> {
        self.records.iter().copied().filter(|record| {
            matches!(record.act, RecordedOp::Write { value: None, outcome: Outcome::Unknown | Outcome::Acked(None) })
        })
    }

    fn order_versions(&mut self) -> Result<(), String> {
        let mut known: Vec<(Version, usize)> =
            (0..).zip(&self.states).filter_map(|(at, state)| Some((state.version?, at))).collect();
        known.sort_unstable();
        for pair in known.windows(2) {
            let (older, a) = pair[0];
            let (newer, b) = pair[1];
            if older == newer {
                let (a, b) = (self.name(a), self.name(b));
                return Err(format!("one version for two writes: {a} and {b}"));
            }
            self.order.add(a, b, Reason::Versions);
        }
        for state in 1..self.states.len() {
            self.order.add(ABSENT, state, Reason::Versions);
        }
        Ok(())
    }

    fn order_writes(&mut self) {
        if !self.rules.ordered {
            return;
        }
        let writes: Vec<(usize, usize)> =
            (0..).zip(&self.states).filter_map(|(state, of)| Some((state, of.write?))).collect();
        let is_majority = |write: &Record| 2 * write.quorum > self.rules.replication_factor;
        for &(a, earlier) in &writes {
            for &(b, later) in &writes {
                let (first, second) = (self.records[earlier], self.records[later]);
                let overlap = is_majority(first) && is_majority(second) || self.share_zone(first, second);
                let may_constrain = overlap && self.is_acked(earlier) && !self.is_refused(b);
                if may_constrain && first.complete < second.invoke {
                    self.order.add(a, b, Reason::RealTime { earlier, later });
                }
            }
        }
    }

    /// True if both records are of `local_quorum` requests in the same zone.
    fn share_zone(&self, a: &Record, b: &Record) -> bool {
        (self.zone_of)(a).is_some_and(|zone| (self.zone_of)(b) == Some(zone))
    }

    fn is_acked(&self, write: usize) -> bool {
        let act = &self.records[write].act;
        matches!(act, RecordedOp::Write { outcome, .. } if matches!(outcome, Outcome::Acked(_)))
    }

    fn order_reads(&mut self) {
        let mut earlier: Vec<(usize, usize)> = (0..)
            .zip(&self.states)
            .filter_map(|(state, of)| Some((of.write?, state)))
            .filter(|(write, _)| self.is_acked(*write))
            .collect();
        let observations: Vec<(usize, &Record, Observation)> =
            self.reads().into_iter().map(|(at, record, seen)| (at, record, self.observation(record, seen))).collect();
        let exact = |(at, _, observation): &(usize, &Record, Observation)| Some((*at, observation.exact?));
        earlier.extend(observations.iter().filter_map(exact));
        for (later, read, observation) in observations {
            let Some(upper_bound) = observation.upper_bound else {
                continue;
            };
            for &(earlier, state) in &earlier {
                let before = self.records[earlier].complete < read.invoke;
                if before && self.must_observe(self.records[earlier], read) {
                    self.order.add(state, upper_bound, Reason::RealTime { earlier, later });
                }
            }
            if let RecordedOp::Read { after, .. } = read.act
                && let Some(required) = self.state_of(after)
            {
                self.order.add(required, upper_bound, Reason::MinVersion { later });
            }
        }
    }

    fn observation(&self, read: &Record, seen: ReadResult) -> Observation {
        let known = |state: Option<usize>| Observation { upper_bound: state, exact: state };
        if let Some(value) = seen.value {
            return known(self.by_value.get(&value).copied());
        }
        if let Some(version) = seen.version {
            return known(self.state_of(version));
        }
        let has_versions = !matches!(read.act, RecordedOp::Read { how: ReadKind::Scan, .. });
        if has_versions && self.rules.deletions_told {
            return known(Some(ABSENT));
        }
        let began_in_time = |write: &Record| write.invoke < read.complete;
        if self.unversioned_deletes().any(began_in_time) {
            return Observation::default();
        }
        let deletions = (1..self.states.len()).filter(|&state| {
            let write = self.states[state].write.map(|at| self.records[at]);
            let begun = write.is_some_and(began_in_time);
            begun && self.states[state].deleted && !self.is_refused(state)
        });
        let newest = deletions.max_by_key(|&state| self.states[state].version);
        Observation { upper_bound: Some(newest.unwrap_or(ABSENT)), exact: newest.is_none().then_some(ABSENT) }
    }

    /// True if the later read must reach a replica that holds what the earlier operation wrote or read.
    fn must_observe(&self, earlier: &Record, later: &Record) -> bool {
        let replication_factor = self.rules.replication_factor;
        let is_write = matches!(earlier.act, RecordedOp::Write { .. });
        let held_by = match earlier.act {
            RecordedOp::Write { .. } => earlier.quorum,
            // A majority `get` or scan responds only once this many replicas hold the row that it returns.
            RecordedOp::Read { how: ReadKind::Get | ReadKind::Scan, .. } if 2 * earlier.quorum > replication_factor => {
                if self.rules.ordered {
                    replication_factor.div_ceil(2)
                } else {
                    replication_factor + 1 - earlier.quorum
                }
            }
            RecordedOp::Read { .. } if self.rules.moves => return false,
            RecordedOp::Read { .. } => 1,
        };
        match later.act {
            RecordedOp::Read { how: ReadKind::Healed, .. } => is_write,
            RecordedOp::Read { how: ReadKind::Last, .. } => true,
            RecordedOp::Read { .. } | RecordedOp::Write { .. } => {
                held_by + later.quorum > replication_factor || is_write && self.share_zone(earlier, later)
            }
        }
    }

    /// Checks that all replicas return the same row in the final reads.
    fn compare_last(&self) -> Result<(), String> {
        let last = |record: &Record| matches!(record.act, RecordedOp::Read { how: ReadKind::Last, .. });
        let mut reads = self.reads().into_iter().filter(|(_, record, _)| last(record));
        let Some((_, first, seen)) = reads.next() else {
            return Ok(());
        };
        // Replicas purge a tombstone at different times, and then no longer report its version.
        let is_purged = |seen: &ReadResult| seen.version.is_none() && !self.rules.deletions_told;
        let differs = |other: &ReadResult| match seen.value.or(other.value) {
            None if is_purged(&seen) || is_purged(other) => false,
            _ => *other != seen,
        };
        match reads.find(|(_, _, other)| differs(other)) {
            None => Ok(()),
            Some((_, other, _)) => Err(format!("replicas differ for good: {first}; {other}")),
        }
    }

    fn name(&self, state: usize) -> String {
        let of = self.states[state];
        match (of.write, of.version) {
            (Some(at), _) => self.records[at].to_string(),
            (None, Some(version)) if version > Version::ZERO => format!("a delete as {version}"),
            (None, _) => "absence".to_owned(),
        }
    }

    /// Describes a cycle of constraints for the violation report.
    fn describe_cycle(&self, cycle: &[usize]) -> String {
        let mut text = "no order explains this:".to_owned();
        for (at, &a) in cycle.iter().enumerate() {
            let b = cycle[(at + 1) % cycle.len()];
            let why = match self.order.why(a, b) {
                Some(Reason::RealTime { earlier, later }) => {
                    let (earlier, later) = (self.records[*earlier], self.records[*later]);
                    format!("[{earlier}] was over when [{later}] began")
                }
                Some(Reason::MinVersion { later }) => {
                    format!("[{}] demanded it", self.records[*later])
                }
                Some(Reason::Versions) | None => "by their versions".to_owned(),
            };
            let (a, b) = (self.name(a), self.name(b));
            text.push_str(&format!("\n    [{a}] is not newer than [{b}]: {why}"));
        }
        text
    }
}

#[cfg(test)]
mod tests;
