//! Pure. Statistics about a history.

use std::collections::BTreeSet;

use crate::judge::history::{Act, How, Outcome, Record};

/// Returns the keys that any client has tried to write.
pub(super) fn written(history: &[Record]) -> BTreeSet<u16> {
    let writes = history
        .iter()
        .filter(|record| matches!(record.act, Act::Write { .. }));
    writes.map(|record| record.key).collect()
}

/// True if the history has something to check: at least one acknowledged write and one read.
#[must_use]
pub fn is_telling(history: &[Record]) -> bool {
    let is_acked = |of: &Record| {
        let Act::Write { outcome, .. } = &of.act else {
            return false;
        };
        matches!(outcome, Outcome::Acked(_))
    };
    let is_read = |of: &Record| {
        matches!(
            of.act,
            Act::Read {
                how: How::Get | How::Scan,
                ..
            }
        )
    };
    history.iter().any(is_acked) && history.iter().any(is_read)
}

/// Returns a line for the user that counts the observations by kind.
#[must_use]
pub fn summary(history: &[Record], unanswered: u64) -> String {
    let count = |what: fn(&Act) -> bool| history.iter().filter(|of| what(&of.act)).count();
    let outcome = |wanted: fn(&Outcome) -> bool| {
        let writes = history.iter().filter(|of| match &of.act {
            Act::Write { outcome, .. } => wanted(outcome),
            Act::Read { .. } => false,
        });
        writes.count()
    };
    let keys: BTreeSet<u16> = history.iter().map(|record| record.key).collect();
    format!(
        "{} observations of {} keys: {} reads and scanned rows, {} reads of single copies, \
         {} writes answered, {} refused, {} of unknown outcome; {unanswered} other requests without an answer",
        history.len(),
        keys.len(),
        count(|act| matches!(
            act,
            Act::Read {
                how: How::Get | How::Scan,
                ..
            }
        )),
        count(|act| matches!(
            act,
            Act::Read {
                how: How::Last | How::Healed,
                ..
            }
        )),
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
    use crate::judge::history::Seen;

    #[test]
    fn a_history_tells_something_if_a_write_was_answered_and_something_read() {
        let record = |act| Record {
            client: 0,
            key: 3,
            quorum: 2,
            invoke: Instant(0),
            complete: Instant(1),
            act,
        };
        let write = |outcome| {
            let value = Some(1);
            record(Act::Write { value, outcome })
        };
        let read = |how| {
            let (after, value, version) = (Version::ZERO, None, None);
            let seen = Seen { value, version };
            record(Act::Read { how, after, seen })
        };
        let acked = || write(Outcome::Acked(None));
        assert!(is_telling(&[acked(), read(How::Get)]));
        assert!(!is_telling(&[acked()]), "nothing was read");
        assert!(!is_telling(&[acked(), read(How::Last)]), "only copies");
        let lost = write(Outcome::Unknown);
        assert!(
            !is_telling(&[lost, read(How::Get)]),
            "no write was answered"
        );
    }
}
