//! Pure. Exponential backoff for failed background jobs, and the choice of which failures are logged.
//!
//! Each consecutive failure doubles the delay, so that a corrupt table neither keeps the core busy nor floods the log.
//! A reason is logged only when it changes. The state is kept per shard and lane, so that the fault of one shard does
//! not delay another.

use std::time::Duration;

use crate::base::time::Instant;

const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// The longest backoff for which writers are made to wait.
const AWAITED_DELAY_MAX: Duration = Duration::from_secs(4);

/// The backoff state of one lane of one shard.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    until: Instant,
    delay: Duration,
    /// The reason of the last failure, or `None` if the last attempt succeeded or there was none.
    failure: Option<String>,
}

impl Backoff {
    pub(crate) fn has_elapsed(&self, now: Instant) -> bool {
        self.until <= now
    }

    /// Whether the last attempt failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns true if so many consecutive attempts have failed that writers should not wait for the next one.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.delay > AWAITED_DELAY_MAX
    }

    /// Records a success. Returns true if a failure was logged, in which case the recovery should be logged too.
    pub(crate) fn record_success(&mut self) -> bool {
        std::mem::take(self).failure.is_some()
    }

    /// Records a failure. Returns the delay before the next attempt, and whether the reason differs from the last one.
    pub(crate) fn record_failure(&mut self, now: Instant, why: &str, delay_max: Duration) -> (Duration, bool) {
        self.delay = (self.delay * 2).clamp(INITIAL_DELAY, delay_max);
        self.until = now + self.delay;
        let before = self.failure.replace(why.to_owned());
        (self.delay, before.as_deref() != Some(why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_only_changed_reasons_are_logged() {
        let mut backoff = Backoff::default();
        let mut now = Instant::default();
        assert!(backoff.has_elapsed(now) && !backoff.is_failing() && !backoff.record_success());
        let limit = Duration::from_secs(5);
        let mut logged = Vec::new();
        for (why, secs) in [("a", 1), ("a", 2), ("b", 4), ("b", 5), ("a", 5)] {
            let (delay, is_new) = backoff.record_failure(now, why, limit);
            assert_eq!(delay, Duration::from_secs(secs));
            assert!(!backoff.has_elapsed(now) && backoff.is_failing());
            logged.extend(is_new.then_some(why));
            now = now + delay;
            assert!(backoff.has_elapsed(now));
        }
        assert!(backoff.is_exhausted());
        assert_eq!(logged, ["a", "b", "a"]);
        assert!(backoff.record_success() && !backoff.record_success() && !backoff.is_failing());
        assert_eq!(backoff.record_failure(now, "a", limit), (INITIAL_DELAY, true));
    }
}
