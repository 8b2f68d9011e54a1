//! Pure. The expiry of a value, as specified in the request that writes it.

use std::time::Duration;

use crate::base::record::State;
use crate::base::row_meta::Metadata;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// `ttl`: this long after the write.
    After(Duration),
    /// `ends`: at this time, in milliseconds since 1970.
    At(u64),
    /// `ttl=none`, which overrides the default of a batch or a prefix rule.
    Never,
    /// Like `After`, but from a prefix rule.
    ByRule(Duration),
}

impl Expiry {
    /// The metadata and the state to store for a write at `now_ms`. A value that has already expired becomes a
    /// deletion.
    pub(crate) fn apply(self, state: State<'_>, now_ms: u64) -> (Metadata, State<'_>) {
        let ttl = match self {
            Expiry::Never => return (Default::default(), state),
            Expiry::After(ttl) | Expiry::ByRule(ttl) => ttl,
            Expiry::At(expires_at_ms) if expires_at_ms > now_ms => Duration::from_millis(expires_at_ms - now_ms),
            Expiry::At(_) => return (Metadata::default(), State::Deleted),
        };
        (Metadata::with_ttl(Some(ttl), state, now_ms), state)
    }
}
