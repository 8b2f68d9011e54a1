//! The reference model: the writes submitted to a store, those that it acknowledged, and therefore what a read may
//! return.
//!
//! ```text
//! per key, by version:   ZERO absent(sure)   v3 put(sure)   v5 delete(open)   v9 put(open)
//!                                             ▲ floor: what is read is this or something newer
//! ```
//!
//! - A write is *open* from the moment it is submitted. It is *sure* once it is acknowledged or has been read, because
//!   what is visible must be durable. It is removed when it is refused.
//! - A read may return the newest cell that was sure when the read began, or any newer one, and nothing else.
//! - Recovery decides every open write once. [`Model::check_recovery`] takes the result of reading all keys, and checks
//!   that no sure write is missing and that every write of several keys is atomic. From then on, the model contains
//!   only what was read.
//!
//! Two values are never equal by accident, because the session puts the write's ticket into each.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::record::{OwnedEntry, OwnedState};
use crate::base::version::Version;
use crate::sim::Violation;

/// A key of the workload.
pub(crate) type Key = Box<[u8]>;

/// The result of reading one key: an entry, which may be a tombstone, or nothing.
pub(crate) type ReadResult = Option<OwnedEntry>;

/// All submitted writes and their outcomes.
#[derive(Debug, Default)]
pub(crate) struct Model {
    histories: BTreeMap<Key, BTreeMap<Version, Cell>>,
    writes: BTreeMap<u64, Write>,
    acked: u64,
}

#[derive(Debug)]
struct Cell {
    ticket: u64,
    state: OwnedState,
}

#[derive(Debug, Default)]
struct Write {
    sure: bool,
    cells: Vec<(Key, Version)>,
}

/// The evidence that a read gives about whether one cell of a write was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    Applied,
    Missing,
    /// A newer write hides it, or two deletes look alike.
    Hidden,
}

impl Model {
    /// Writes acknowledged so far.
    pub(crate) fn acked(&self) -> u64 {
        self.acked
    }

    /// The number of submitted writes whose outcome is not yet known.
    pub(crate) fn open(&self) -> usize {
        self.writes.values().filter(|write| !write.sure).count()
    }

    /// Records a write that is about to be submitted.
    pub(crate) fn on_submit(&mut self, ticket: u64, ops: &[(Key, OwnedEntry)]) {
        let write = self.writes.entry(ticket).or_default();
        for (key, entry) in ops {
            write.cells.push((key.clone(), entry.version));
            let cell = Cell { ticket, state: entry.state.clone() };
            let history = self.histories.entry(key.clone()).or_default();
            history.insert(entry.version, cell);
        }
    }

    /// The write was refused: nothing of it exists.
    pub(crate) fn on_refusal(&mut self, ticket: u64) {
        for (key, version) in self.writes.remove(&ticket).unwrap_or_default().cells {
            if let Some(history) = self.histories.get_mut(&key) {
                history.remove(&version);
            }
        }
    }

    /// The write was acknowledged.
    pub(crate) fn on_ack(&mut self, ticket: u64) -> Result<(), Violation> {
        match self.writes.get_mut(&ticket) {
            Some(write) => {
                write.sure = true;
                self.acked += 1;
                Ok(())
            }
            None => Err(Violation(format!("ticket {ticket} was answered but never accepted"))),
        }
    }

    /// The newest version of `key` that must be there; zero if none must.
    pub(crate) fn floor(&self, key: &[u8]) -> Version {
        let history = self.histories.get(key);
        let sure = history.and_then(|history| {
            let mut newest_first = history.iter().rev();
            newest_first.find(|(_, cell)| self.is_sure(cell.ticket))
        });
        sure.map_or(Version::ZERO, |(version, _)| *version)
    }

    /// All keys ever written.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.histories.keys()
    }

    /// Checks an answer to a read of `key` that began when its floor was `floor`.
    pub(crate) fn check_read(&mut self, key: &[u8], floor: Version, seen: &ReadResult) -> Result<(), Violation> {
        match self.sources(key, floor, seen)[..] {
            [] => Err(self.impossible(key, floor, seen)),
            // Exactly one write explains what was read, so that write must survive from now on.
            [version] => {
                let ticket = self.histories.get(key).and_then(|all| all.get(&version));
                if let Some(write) = ticket.and_then(|cell| self.writes.get_mut(&cell.ticket)) {
                    write.sure = true;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Checks the result of reading all keys after a recovery, and makes it the state of the model.
    pub(crate) fn check_recovery(&mut self, reading: &BTreeMap<Key, ReadResult>) -> Result<(), Violation> {
        let mut sources = BTreeMap::new();
        for key in self.histories.keys() {
            let seen = reading.get(key).unwrap_or(&None);
            let floor = self.floor(key);
            let versions = self.sources(key, floor, seen);
            if versions.is_empty() {
                return Err(self.impossible(key, floor, seen));
            }
            sources.insert(key.clone(), versions);
        }
        if let Some((key, seen)) = reading.iter().find(|(key, _)| !sources.contains_key(*key)) {
            return Err(Violation(format!("{} was never written: {seen:?}", show(key))));
        }
        for (ticket, write) in &self.writes {
            self.check_atomic(*ticket, write, &sources)?;
        }
        self.writes.clear();
        for (key, versions) in sources {
            let kept = versions.first().copied().unwrap_or(Version::ZERO);
            if let Some(history) = self.histories.get_mut(&key) {
                history.retain(|version, _| *version == kept);
            }
        }
        Ok(())
    }

    fn is_sure(&self, ticket: u64) -> bool {
        self.writes.get(&ticket).is_none_or(|write| write.sure)
    }

    /// The versions, oldest first, that explain an answer.
    fn sources(&self, key: &[u8], floor: Version, seen: &ReadResult) -> Vec<Version> {
        let history = self.histories.get(key);
        let newer = history.into_iter().flat_map(|history| history.range(floor..));
        let explains = |version: &Version, cell: &Cell| match seen {
            Some(entry) => entry.version == *version && entry.state == cell.state,
            None => cell.state == OwnedState::Deleted,
        };
        let mut versions: Vec<Version> =
            newer.filter(|(version, cell)| explains(version, cell)).map(|(version, _)| *version).collect();
        if floor == Version::ZERO && seen.is_none() {
            versions.insert(0, Version::ZERO);
        }
        versions
    }

    /// Checks that a write is there for all of its keys or for none.
    fn check_atomic(&self, ticket: u64, write: &Write, sources: &BTreeMap<Key, Vec<Version>>) -> Result<(), Violation> {
        let signs: BTreeSet<_> = write
            .cells
            .iter()
            .map(|(key, version)| evidence_of(*version, sources.get(key).map_or(&[], |all| &all[..])) as u8)
            .collect();
        let missing = signs.contains(&(Evidence::Missing as u8));
        let applied = signs.contains(&(Evidence::Applied as u8));
        if missing && (applied || write.sure) {
            return Err(Violation(format!(
                "write {ticket} is there in part only (sure: {}): {:?}",
                write.sure,
                write.cells.iter().map(|(key, _)| show(key)).collect::<Vec<_>>()
            )));
        }
        Ok(())
    }

    fn impossible(&self, key: &[u8], floor: Version, seen: &ReadResult) -> Violation {
        let mut text = format!("{} answered {}; possible:", show(key), show_read_result(seen));
        if floor == Version::ZERO {
            text.push_str(" nothing,");
        }
        for (version, cell) in self.histories.get(key).into_iter().flatten() {
            let mark = match (*version < floor, self.is_sure(cell.ticket)) {
                (true, _) => "past",
                (false, true) => "sure",
                (false, false) => "open",
            };
            text.push_str(&format!(" {version} {mark} #{} {},", cell.ticket, show_state(&cell.state)));
        }
        Violation(text)
    }
}

fn evidence_of(version: Version, sources: &[Version]) -> Evidence {
    match (sources.first(), sources.last()) {
        (Some(first), Some(last)) if first == last && *first == version => Evidence::Applied,
        (_, Some(last)) if *last < version => Evidence::Missing,
        _ => Evidence::Hidden,
    }
}

fn show(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

fn show_state(state: &OwnedState) -> String {
    match state {
        OwnedState::Deleted => "deleted".to_owned(),
        OwnedState::Live { value, .. } => {
            format!("{} bytes {:02x?}", value.len(), value.get(..8).unwrap_or(value))
        }
    }
}

fn show_read_result(seen: &ReadResult) -> String {
    match seen {
        None => "nothing".to_owned(),
        Some(entry) => format!("{} {}", entry.version, show_state(&entry.state)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(hlc: u64) -> Version {
        Version { hlc, origin: 1 }
    }

    fn put(hlc: u64) -> OwnedEntry {
        OwnedEntry { version: at(hlc), state: OwnedState::Live { value: hlc.to_le_bytes().into(), text: false } }
    }

    fn delete(hlc: u64) -> OwnedEntry {
        OwnedEntry { version: at(hlc), state: OwnedState::Deleted }
    }

    fn key(name: &str) -> Key {
        name.as_bytes().into()
    }

    fn model_with(writes: &[(u64, &[(&str, OwnedEntry)])]) -> Model {
        let mut model = Model::default();
        for (ticket, ops) in writes {
            let ops: Vec<_> = ops.iter().map(|(name, entry)| (key(name), entry.clone())).collect();
            model.on_submit(*ticket, &ops);
        }
        model
    }

    fn check_recovery(model: &mut Model, rows: &[(&str, ReadResult)]) -> Result<(), Violation> {
        let reading = rows.iter().map(|(name, seen)| (key(name), seen.clone())).collect();
        model.check_recovery(&reading)
    }

    #[test]
    fn an_open_write_may_or_may_not_be_read_an_acknowledged_one_must() {
        let mut books = model_with(&[(1, &[("a", put(1))]), (2, &[("a", put(2))])]);
        let floor = books.floor(b"a");
        assert!(books.check_read(b"a", floor, &None).is_ok());
        books.on_ack(1).unwrap();
        let floor = books.floor(b"a");
        assert!(books.check_read(b"a", floor, &None).is_err(), "an acknowledged write is lost");
        assert!(books.check_read(b"a", floor, &Some(put(3))).is_err(), "never written");
        assert!(books.check_read(b"a", floor, &Some(put(1))).is_ok());
        assert!(books.check_read(b"a", floor, &Some(put(2))).is_ok());
        assert_eq!(books.open(), 0, "what was read must survive");
        let floor = books.floor(b"a");
        assert!(books.check_read(b"a", floor, &Some(put(1))).is_err(), "went back in time");
        let mut torn = put(2);
        torn.state = put(7).state;
        assert!(books.check_read(b"a", floor, &Some(torn)).is_err(), "right version, wrong bytes");
        assert!(books.on_ack(9).is_err());
    }

    #[test]
    fn deletes_and_refusals() {
        let mut books = model_with(&[(1, &[("a", put(1))]), (2, &[("a", delete(2))])]);
        books.on_ack(1).unwrap();
        books.on_ack(2).unwrap();
        let floor = books.floor(b"a");
        assert!(books.check_read(b"a", floor, &None).is_ok());
        assert!(books.check_read(b"a", floor, &Some(delete(2))).is_ok());
        assert!(books.check_read(b"a", floor, &Some(put(1))).is_err(), "the deleted came back");
        books.on_submit(3, &[(key("a"), put(3))]);
        books.on_refusal(3);
        assert!(books.check_read(b"a", floor, &Some(put(3))).is_err());
    }

    #[test]
    fn a_write_of_two_keys_is_atomic() {
        let both: &[(&str, OwnedEntry)] = &[("a", put(5)), ("b", put(6))];
        for (a, b, fine) in [
            (None, None, true),
            (Some(put(5)), Some(put(6)), true),
            (Some(put(5)), None, false),
            (None, Some(put(6)), false),
        ] {
            let mut books = model_with(&[(1, both)]);
            assert_eq!(check_recovery(&mut books, &[("a", a.clone()), ("b", b.clone())]).is_ok(), fine);
        }
        let mut hidden = model_with(&[(1, both), (2, &[("a", put(7))])]);
        assert!(check_recovery(&mut hidden, &[("a", Some(put(7))), ("b", None)]).is_ok());
    }

    #[test]
    fn the_outcome_of_a_recovery_is_final() {
        let mut books = model_with(&[(1, &[("a", put(1))])]);
        check_recovery(&mut books, &[("a", None)]).unwrap();
        assert!(check_recovery(&mut books, &[("a", Some(put(1)))]).is_err(), "rose from the dead");
        let mut books = model_with(&[(1, &[("a", put(1))])]);
        check_recovery(&mut books, &[("a", Some(put(1)))]).unwrap();
        assert!(check_recovery(&mut books, &[("a", None)]).is_err(), "was there, and is lost");
        assert!(check_recovery(&mut books, &[("a", Some(put(1))), ("b", None)]).is_err());
    }
}
