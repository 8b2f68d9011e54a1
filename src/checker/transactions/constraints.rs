//! Pure. What real time and versions say about the order of the calls in a history.
//!
//! The versions of a key increase along the order, with one exception: a plain write that nobody has read may take
//! effect later than its version says, directly before another write replaces it. Versions of different keys are never
//! compared.

use std::collections::BTreeMap;

use super::call::{Call, CallResult};
use crate::base::condition::Condition;
use crate::base::version::Version;

/// A set of calls, with one bit for each index in the history.
pub(super) type CallSet = u128;

pub(super) fn select(calls: &[Call], is_selected: impl Fn(&Call) -> bool) -> CallSet {
    let selected = calls.iter().enumerate().filter(|(_, call)| is_selected(call));
    selected.fold(0, |set, (at, _)| set | (1 << at))
}

/// The calls that name one version of a key.
#[derive(Clone, Copy, Default)]
struct Accesses {
    writers: CallSet,
    readers: CallSet,
}

pub(super) struct Constraints {
    /// For each call, those that had ended with a known outcome when it began.
    pub earlier: Vec<CallSet>,
    /// For each call, those that precede it according to the versions of some key.
    pub lower: Vec<CallSet>,
    accesses: BTreeMap<(u16, Version), Accesses>,
}

impl Constraints {
    pub(super) fn of(calls: &[Call]) -> Constraints {
        assert!(calls.len() <= CallSet::BITS as usize, "the history is too long");
        let ended_before =
            |call: &Call| select(calls, |other| other.complete < call.invoke && other.result != CallResult::Unknown);
        let plain = select(calls, |call| call.operation.is_plain_write());
        let accesses = accesses(calls);
        let mut lower = vec![0; calls.len()];
        let mut below: BTreeMap<u16, CallSet> = BTreeMap::new();
        for (&(key, _), &Accesses { writers, readers }) in &accesses {
            let below = below.entry(key).or_default();
            let all = writers | readers;
            if all & !plain == 0 {
                continue;
            }
            // Two writers of one version must each follow the other, so no order exists.
            for at in (0..calls.len()).filter(|at| all & (1 << at) != 0) {
                lower[at] |= *below | writers;
            }
            *below |= all;
        }
        Constraints { earlier: calls.iter().map(ended_before).collect(), lower, accesses }
    }

    /// Returns the calls that have found this version, and so precede the write that replaces it.
    pub(super) fn readers(&self, key: u16, version: Version) -> CallSet {
        self.accesses.get(&(key, version)).map_or(0, |access| access.readers)
    }
}

fn accesses(calls: &[Call]) -> BTreeMap<(u16, Version), Accesses> {
    let mut accesses: BTreeMap<_, Accesses> = BTreeMap::new();
    for (at, call) in calls.iter().enumerate() {
        let mut add = |key, version: Option<Version>, is_write| match version
            .map(|version| accesses.entry((key, version)).or_default())
        {
            Some(access) if is_write => access.writers |= 1 << at,
            Some(access) => access.readers |= 1 << at,
            None => {}
        };
        let items = call.operation.items();
        match &call.result {
            CallResult::Done(states) => {
                for (item, state) in items.iter().zip(states) {
                    add(item.key, state.version, item.is_write());
                    if let Some(Condition::Is(version)) = item.condition {
                        add(item.key, Some(version), false);
                    }
                }
            }
            CallResult::Rejected { item, version } => add(items[*item].key, *version, false),
            CallResult::Unknown => {}
        }
    }
    accesses
}
