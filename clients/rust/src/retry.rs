//! The pauses and the budget that keep retries from adding to an overload.

use std::time::Duration;

use tokio::time::Instant;

use crate::Error;
use crate::node::Node;

pub(crate) const FIRST_BACKOFF: Duration = Duration::from_millis(20);
pub(crate) const LONGEST_BACKOFF: Duration = Duration::from_secs(1);
const RETRY_BURST: f64 = 100.0;
const RETRIES_PER_SECOND: f64 = 10.0;
/// The retries of unavailable keys leave this much of the budget, so that they do not hold up the calls for other keys.
const RESERVED_RETRIES: f64 = 50.0;

/// Returns the pause before a retry. `Retry-After` counts from the last failure of the next node, so one that has not
/// refused is tried at once. The random part keeps clients that have failed together from returning together.
pub(crate) fn pause_after(failure: &Error, next_node: &Node, backoff: Duration) -> Duration {
    let jitter = backoff.mul_f64(fastrand::f64());
    match (failure, next_node.health().failed_at) {
        (Error::Unavailable { retry_after: Some(wait), .. }, Some(at)) => wait.saturating_sub(at.elapsed()) + jitter,
        _ => jitter,
    }
}

/// A token bucket. Each retry takes a token, and gives it back unless it finds the node unavailable.
pub(crate) struct RetryBudget {
    tokens: f64,
    filled_at: Instant,
}

impl RetryBudget {
    pub(crate) fn new(now: Instant) -> RetryBudget {
        RetryBudget { tokens: RETRY_BURST, filled_at: now }
    }

    pub(crate) fn has_token(&mut self, failure: &Error, now: Instant) -> bool {
        let earned = (now - self.filled_at).as_secs_f64() * RETRIES_PER_SECOND;
        self.tokens = RETRY_BURST.min(self.tokens + earned);
        self.filled_at = now;
        let is_key_unavailable = matches!(failure.code(), Some("damaged" | "unavailable"));
        let reserved = if is_key_unavailable { RESERVED_RETRIES } else { 0.0 };
        self.tokens >= reserved + 1.0
    }

    pub(crate) fn take(&mut self, failure: &Error, now: Instant) -> bool {
        if !self.has_token(failure, now) {
            return false;
        }
        self.tokens -= 1.0;
        true
    }

    pub(crate) fn give_back(&mut self) {
        self.tokens += 1.0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_keeps_a_reserve_and_grows_with_time() {
        let start = Instant::now();
        let mut budget = RetryBudget::new(start);
        for (code, seconds, allowed) in [("damaged", 0, 50), ("overloaded", 0, 50), ("overloaded", 1, 10)] {
            let failure = Error::Unavailable { code: Some(code.into()), message: String::new(), retry_after: None };
            let now = start + Duration::from_secs(seconds);
            assert_eq!((0..200).filter(|_| budget.take(&failure, now)).count(), allowed);
        }
    }
}
