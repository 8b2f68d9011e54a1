//! Pure. The expiry of a value, as specified in the request that writes it.

use std::time::Duration;

use crate::base::fields::Fields;
use crate::base::record::State;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// `ttl`: this long after the write.
    After(Duration),
    /// `ends`: at this time, in milliseconds since 1970.
    At(u64),
}

impl Expiry {
    /// The metadata and the state to store for a write at `now_ms`. A value that has already expired becomes a
    /// deletion.
    pub(crate) fn apply(self, state: State<'_>, now_ms: u64) -> (Fields, State<'_>) {
        let ttl = match self {
            Expiry::After(ttl) => ttl,
            Expiry::At(ends_ms) if ends_ms > now_ms => Duration::from_millis(ends_ms - now_ms),
            Expiry::At(_) => return (Fields::default(), State::Deleted),
        };
        (Fields::ending(Some(ttl), state, now_ms), state)
    }
}
