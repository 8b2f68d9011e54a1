//! Pure. The entries of a history with transactions. A request for a single key counts as a transaction of one item.

use std::fmt;

use crate::base::condition::Condition;
use crate::base::time::Instant;
use crate::base::version::Version;

/// What an item does with its key. All values are integers, so that any of them can be incremented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Read,
    Put(i64),
    Delete,
    Increment { by: i64, min: Option<i64> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    pub key: u16,
    pub action: Action,
    pub condition: Option<Condition>,
    /// The expiry time of a value that is put.
    pub expiry_ms: Option<u64>,
}

/// A request to at least a majority of the replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Transaction(Vec<Item>),
    /// A request to `/kv/` or `/incr`.
    Single(Item),
}

/// The value and the version of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyState {
    pub value: Option<i64>,
    /// `None` if no response has named the version, as for a tombstone that was purged.
    pub version: Option<Version>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallResult {
    /// The request has succeeded, and has left the key of each item in this state.
    Done(Vec<KeyState>),
    /// The condition or bound of the item with this index was false. That says nothing about the other keys.
    Rejected { item: usize, version: Option<Version> },
    /// The request may take effect at any time after it began, or never.
    Unknown,
}

/// One request, as its client saw it. Failed reads and writes that were `not_applied` are no part of a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Call {
    pub invoke: Instant,
    pub complete: Instant,
    pub operation: Operation,
    pub result: CallResult,
}

impl Action {
    /// Returns an item without a condition.
    pub(crate) fn on(self, key: u16) -> Item {
        Item { key, action: self, condition: None, expiry_ms: None }
    }

    /// Returns the value that this action leaves in a key that has the value `before`, regardless of any bound.
    pub(super) fn value_after(self, before: Option<i64>) -> Option<i64> {
        match self {
            Action::Read => before,
            Action::Put(value) => Some(value),
            Action::Delete => None,
            Action::Increment { by, .. } => Some(before.unwrap_or(0) + by),
        }
    }
}

impl Item {
    pub(crate) fn is_write(&self) -> bool {
        self.action != Action::Read
    }

    /// Returns whether the condition and the bound hold in `state`, or `None` if both answers are possible.
    pub(super) fn holds_in(&self, state: KeyState) -> Option<bool> {
        if let Action::Increment { min, .. } = self.action
            && self.action.value_after(state.value) < min
        {
            return Some(false);
        }
        match self.condition {
            Some(Condition::Absent) => Some(state.value.is_none()),
            Some(Condition::Present) => Some(state.value.is_some()),
            Some(Condition::Is(version)) if state.version? != version => Some(false),
            // A tombstone may have been purged, and its version with it.
            Some(Condition::Is(_)) => state.value.map(|_| true),
            _ => Some(true),
        }
    }
}

impl Operation {
    /// Returns a transaction that only reads.
    pub(crate) fn snapshot(keys: impl Iterator<Item = u16>) -> Operation {
        Operation::Transaction(keys.map(|key| Action::Read.on(key)).collect())
    }

    pub(crate) fn items(&self) -> &[Item] {
        match self {
            Operation::Transaction(items) => items,
            Operation::Single(item) => std::slice::from_ref(item),
        }
    }

    pub(crate) fn is_write(&self) -> bool {
        self.items().iter().any(Item::is_write)
    }

    pub(crate) fn is_transaction_that_writes(&self, key: u16) -> bool {
        matches!(self, Operation::Transaction(items) if items.iter().any(|item| item.key == key && item.is_write()))
    }

    /// True for a put or a deletion that needs no consensus.
    pub(super) fn is_plain_write(&self) -> bool {
        matches!(self, Operation::Single(Item { action: Action::Put(_) | Action::Delete, condition: None, .. }))
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.key;
        match self.action {
            Action::Read => write!(f, "read {key}"),
            Action::Put(value) => write!(f, "put {key} = {value}"),
            Action::Delete => write!(f, "delete {key}"),
            Action::Increment { by, min: None } => write!(f, "incr {key} by {by}"),
            Action::Increment { by, min: Some(min) } => write!(f, "incr {key} by {by} min {min}"),
        }?;
        self.expiry_ms.map_or(Ok(()), |expiry_ms| write!(f, " until {expiry_ms}"))?;
        self.condition.map_or(Ok(()), |condition| write!(f, " if {condition}"))
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Operation::Transaction(items) => write!(f, "txn({})", joined(items)),
            Operation::Single(item) => item.fmt(f),
        }
    }
}

impl fmt::Display for KeyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.value {
            Some(value) => value.fmt(f),
            None => f.write_str("absent"),
        }?;
        self.version.map_or(Ok(()), |version| write!(f, " at {version}"))
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (self.invoke.0 / 1_000, self.complete.0 / 1_000);
        write!(f, "{from}..{to} us {}: ", self.operation)?;
        match &self.result {
            CallResult::Done(states) => f.write_str(&joined(states)),
            CallResult::Rejected { item, version } => {
                write!(f, "item {item} is false")?;
                version.map_or(Ok(()), |version| write!(f, " at {version}"))
            }
            CallResult::Unknown => f.write_str("unknown"),
        }
    }
}

fn joined(parts: &[impl ToString]) -> String {
    let parts: Vec<String> = parts.iter().map(ToString::to_string).collect();
    parts.join(", ")
}
