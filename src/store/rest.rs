//! Pure. Exponential backoff for failed background jobs, and the choice of which failures are logged.
//!
//! Each consecutive failure doubles the delay, so that a corrupt table neither keeps the core busy nor floods the log.
//! A reason is logged only when it changes. The state is kept per shard and lane, so that the fault of one shard does
//! not delay another.

use std::time::Duration;

use crate::base::time::Instant;

const FIRST: Duration = Duration::from_secs(1);
/// The longest backoff for which writers are made to wait.
const PATIENCE: Duration = Duration::from_secs(4);

/// The backoff state of one lane of one shard.
#[derive(Debug, Default)]
pub(crate) struct Rest {
    until: Instant,
    pause: Duration,
    /// The reason of the last failure, or `None` if the last attempt succeeded or there was none.
    failure: Option<String>,
}

impl Rest {
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        self.until <= now
    }

    /// Whether the last attempt failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns true if so many consecutive attempts have failed that writers should not wait for the next one.
    pub(crate) fn is_hopeless(&self) -> bool {
        self.pause > PATIENCE
    }

    /// Records a success. Returns true if a failure was logged, in which case the recovery should be logged too.
    pub(crate) fn end(&mut self) -> bool {
        std::mem::take(self).failure.is_some()
    }

    /// Records a failure. Returns the delay before the next attempt, and whether the reason differs from the last one.
    pub(crate) fn fail(
        &mut self,
        now: Instant,
        why: &str,
        pause_max: Duration,
    ) -> (Duration, bool) {
        self.pause = (self.pause * 2).clamp(FIRST, pause_max);
        self.until = now + self.pause;
        let before = self.failure.replace(why.to_owned());
        (self.pause, before.as_deref() != Some(why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rests_double_up_to_their_limit_and_each_reason_is_told_once() {
        let mut rest = Rest::default();
        let mut now = Instant::default();
        assert!(rest.is_over(now) && !rest.is_failing() && !rest.end());
        let limit = Duration::from_secs(5);
        let mut told = Vec::new();
        for (why, secs) in [("a", 1), ("a", 2), ("b", 4), ("b", 5), ("a", 5)] {
            let (pause, news) = rest.fail(now, why, limit);
            assert_eq!(pause, Duration::from_secs(secs));
            assert!(!rest.is_over(now) && rest.is_failing());
            told.extend(news.then_some(why));
            now = now + pause;
            assert!(rest.is_over(now));
        }
        assert!(rest.is_hopeless());
        assert_eq!(told, ["a", "b", "a"]);
        assert!(rest.end() && !rest.end() && !rest.is_failing());
        assert_eq!(rest.fail(now, "a", limit), (FIRST, true));
    }
}
