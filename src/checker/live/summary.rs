//! Pure. Statistics about a history.

use std::collections::BTreeSet;

use crate::checker::history::{Outcome, ReadKind, Record, RecordedOp};

/// Returns the keys that any client has tried to write.
pub(super) fn written(history: &[Record]) -> BTreeSet<u16> {
    let writes = history.iter().filter(|record| matches!(record.act, RecordedOp::Write { .. }));
    writes.map(|record| record.key).collect()
}

/// True if the history has something to check: at least one acknowledged write and one read.
#[must_use]
pub fn is_checkable(history: &[Record]) -> bool {
    has_write_and_read(history.iter())
}

/// Like [`is_checkable`], for a part of a history.
pub(super) fn has_write_and_read<'a>(mut records: impl Iterator<Item = &'a Record> + Clone) -> bool {
    let is_acked = |of: &Record| {
        let RecordedOp::Write { outcome, .. } = &of.act else {
            return false;
        };
        matches!(outcome, Outcome::Acked(_))
    };
    let is_read = |of: &Record| matches!(of.act, RecordedOp::Read { how: ReadKind::Get | ReadKind::Scan, .. });
    records.clone().any(is_acked) && records.any(is_read)
}

/// Returns a line for the user that counts the observations by kind.
#[must_use]
pub fn summary(history: &[Record], unanswered: u64) -> String {
    let count = |what: fn(&RecordedOp) -> bool| history.iter().filter(|of| what(&of.act)).count();
    let outcome = |matches_outcome: fn(&Outcome) -> bool| {
        let writes = history.iter().filter(|of| match &of.act {
            RecordedOp::Write { outcome, .. } => matches_outcome(outcome),
            RecordedOp::Read { .. } => false,
        });
        writes.count()
    };
    let keys: BTreeSet<u16> = history.iter().map(|record| record.key).collect();
    format!(
        "{} observations of {} keys: {} reads and scanned rows, {} reads of single copies, \
         {} writes answered, {} refused, {} of unknown outcome; {unanswered} other requests without an answer",
        history.len(),
        keys.len(),
        count(|act| matches!(act, RecordedOp::Read { how: ReadKind::Get | ReadKind::Scan, .. })),
        count(|act| matches!(act, RecordedOp::Read { how: ReadKind::Last | ReadKind::Healed, .. })),
        outcome(|of| matches!(of, Outcome::Acked(_))),
        outcome(|of| matches!(of, Outcome::NotApplied)),
        outcome(|of| matches!(of, Outcome::Unknown)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::Instant;
    use crate::base::version::Version;
    use crate::checker::history::ReadResult;

    #[test]
    fn a_history_is_checkable_with_an_acknowledged_write_and_a_read() {
        let record = |act| Record { client: 0, key: 3, quorum: 2, invoke: Instant(0), complete: Instant(1), act };
        let write = |outcome| {
            let value = Some(1);
            record(RecordedOp::Write { value, outcome })
        };
        let read = |how| {
            let after = Version::ZERO;
            let value = None;
            let version = None;
            let seen = ReadResult { value, version };
            record(RecordedOp::Read { how, after, seen })
        };
        let acked = || write(Outcome::Acked(None));
        assert!(is_checkable(&[acked(), read(ReadKind::Get)]));
        assert!(!is_checkable(&[acked()]), "nothing was read");
        assert!(!is_checkable(&[acked(), read(ReadKind::Last)]), "only copies");
        let lost = write(Outcome::Unknown);
        assert!(!is_checkable(&[lost, read(ReadKind::Get)]), "no write was answered");
    }
}
