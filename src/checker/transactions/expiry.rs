//! Pure. When a call may find a value expired, given that the clocks of the nodes differ.
//!
//! Near the expiry time, a call may find the value or not. Once a transaction has found it expired, it is gone for all
//! later calls. Other requests bind nobody.

use super::call::{Action, Call, CallResult, Item, KeyState, Operation};
use crate::base::time::Instant;

/// How the wall clocks of the nodes relate to the times in a history.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clocks {
    /// The true wall time at the instant 0.
    pub origin_ms: u64,
    /// The most by which a clock differs from the true time.
    pub skew_ms: u64,
}

/// The state of a key, with the expiry time of its value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stored {
    pub state: KeyState,
    pub expiry_ms: Option<u64>,
}

impl Clocks {
    /// Returns the states in which `call` can find a key, if the calls before it in the order have all begun by
    /// `last_invoke`.
    pub(super) fn views(self, stored: Stored, call: &Call, last_invoke: Instant) -> impl Iterator<Item = Stored> {
        let wall_ms = |instant: Instant| self.origin_ms + instant.0 / 1_000_000;
        let earliest = match call.operation {
            Operation::Transaction(_) => last_invoke.max(call.invoke),
            Operation::Single(_) => call.invoke,
        };
        let may_be_live = stored.expiry_ms.is_none_or(|expiry_ms| wall_ms(earliest) < expiry_ms + self.skew_ms);
        let has_reached =
            |expiry_ms| call.result == CallResult::Unknown || expiry_ms <= wall_ms(call.complete) + self.skew_ms;
        let expired = Stored { state: KeyState { value: None, ..stored.state }, expiry_ms: None };
        may_be_live.then_some(stored).into_iter().chain(stored.expiry_ms.is_some_and(has_reached).then_some(expired))
    }
}

impl Stored {
    /// Returns what is stored after an item has found this key as `view`, and has left it in `state`.
    pub(super) fn after(self, call: &Call, item: &Item, view: Stored, state: KeyState) -> Stored {
        let is_rejected = matches!(call.result, CallResult::Rejected { .. });
        match (if is_rejected { Action::Read } else { item.action }, &call.operation) {
            (Action::Read, Operation::Single(_)) => {
                Stored { state: KeyState { value: self.state.value, ..state }, ..self }
            }
            (Action::Read | Action::Increment { .. }, _) => Stored { state, expiry_ms: view.expiry_ms },
            (Action::Put(_) | Action::Delete, _) => Stored { state, expiry_ms: item.expiry_ms },
        }
    }
}
