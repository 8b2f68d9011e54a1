//! Limits one kind of log line to one a second, across all cores.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::base::time::Instant;

/// The least time between two lines of one kind.
pub(crate) const THROTTLE_INTERVAL: Duration = Duration::from_secs(1);

/// Decides which events of one kind get a line, and counts the others. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Throttle(Arc<State>);

#[derive(Debug, Default)]
struct State {
    /// The [`Instant`] from which the next line is allowed.
    next_at: AtomicU64,
    omitted: AtomicU64,
}

impl Throttle {
    /// If an event may be logged now, returns the number omitted since the last line. Otherwise counts it as omitted.
    pub(crate) fn admit(&self, now: Instant) -> Option<u64> {
        let admitted = self.claim_line(now);
        if admitted.is_none() {
            self.0.omitted.fetch_add(1, Relaxed);
        }
        admitted
    }

    /// Returns the number of omitted events, if there are any and a line may be logged now.
    pub(crate) fn take_omitted(&self, now: Instant) -> Option<u64> {
        (self.0.omitted.load(Relaxed) > 0).then(|| self.claim_line(now))?
    }

    fn claim_line(&self, now: Instant) -> Option<u64> {
        let next = |at| (now.0 >= at).then(|| (now + THROTTLE_INTERVAL).0);
        self.0.next_at.try_update(Relaxed, Relaxed, next).ok()?;
        Some(self.0.omitted.swap(0, Relaxed))
    }
}
