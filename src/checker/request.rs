//! Pure. The operations that clients issue.

use super::history::ReadKind;
use crate::base::version::Version;

/// A client operation. Keys and values are identified by number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Put { key: u16, value: u64 },
    Delete { key: u16 },
    Batch { items: Vec<(u16, u64)> },
    Get { key: u16, after: Version, how: ReadKind },
    Scan(Rows),
}

/// The range of a scan, as key numbers, including both ends. Key names sort like their numbers. If `from` is
/// greater than `to`, the scan runs in reverse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rows {
    pub from: u16,
    pub to: u16,
    pub rows_max: Option<usize>,
}

impl Operation {
    /// Returns a get without a minimum version.
    #[must_use]
    pub(crate) fn get(key: u16, how: ReadKind) -> Operation {
        let after = Version::ZERO;
        Operation::Get { key, after, how }
    }

    #[must_use]
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Operation::Put { .. } | Operation::Delete { .. } | Operation::Batch { .. } => true,
            Operation::Get { .. } | Operation::Scan(_) => false,
        }
    }

    /// Returns the body of a successful response to this write.
    pub(super) fn success(&self) -> &'static str {
        match self {
            Operation::Put { .. } => "OK",
            Operation::Delete { .. } => "Deleted",
            Operation::Batch { .. } => "Batch Processed",
            Operation::Get { .. } | Operation::Scan(_) => "",
        }
    }

    /// Returns each written key with its new value, and whether a later item of the same batch overwrites it.
    pub(super) fn changes(&self) -> Vec<(u16, Option<u64>, bool)> {
        match self {
            Operation::Put { key, value } => vec![(*key, Some(*value), false)],
            Operation::Delete { key } => vec![(*key, None, false)],
            Operation::Batch { items } => (0..)
                .zip(items)
                .map(|(at, &(key, value))| {
                    let hidden = items.iter().skip(at + 1).any(|later| later.0 == key);
                    (key, Some(value), hidden)
                })
                .collect(),
            Operation::Get { .. } | Operation::Scan(_) => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_of_equal_keys_in_a_batch_wins() {
        let items = vec![(1, 10), (2, 11), (1, 12)];
        let changes = Operation::Batch { items }.changes();
        assert_eq!(changes, [(1, Some(10), true), (2, Some(11), false), (1, Some(12), false)]);
    }
}
