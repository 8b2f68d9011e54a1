//! Pure. The requests that wait for a transaction to remove its intent from their key, and how long they wait.
//!
//! The owner normally removes the intent through the same proposer, which then serves them at once. Waiting affects
//! only speed, because an intent may be resolved at any time.

use std::time::Duration;

use super::request::Request;
use crate::base::row_meta::TransactionId;
use crate::base::time::Instant;

/// The interval between the checks of blocked requests. An older transaction aborts a younger one that it has met at
/// two checks, which breaks deadlocks (wound-wait).
pub(crate) const BLOCKED_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Returns how long a forwarded request or a lock waits for an intent.
pub(crate) fn shortened_wait(timeout: Duration) -> Duration {
    timeout / 4 * 3
}

#[derive(Debug)]
pub(super) struct Blocked<A> {
    /// In order of arrival.
    pub requests: Vec<Request<A>>,
    /// The intent of the last chosen row.
    pub intent: Option<TransactionId>,
    /// The first check that met this intent, or the last one that found it overdue.
    pub since: Option<Instant>,
    pub was_overdue: bool,
}

impl<A> Blocked<A> {
    pub(super) fn new(intent: Option<TransactionId>) -> Blocked<A> {
        Blocked { requests: Vec::new(), intent, since: None, was_overdue: false }
    }

    /// Takes note of the intent of a newly chosen row, and returns the requests to be evaluated on that row.
    pub(super) fn on_chosen(&mut self, intent: Option<TransactionId>) -> Vec<Request<A>> {
        let requests = std::mem::take(&mut self.requests);
        if intent != self.intent {
            *self = Blocked::new(intent);
        }
        requests
    }

    /// Removes the requests that have waited too long. A forwarded one ends early, because its sender would otherwise
    /// not learn that it had no effect. So does a lock, which leaves its transaction time for another attempt.
    pub(super) fn take_expired(
        &mut self,
        now: Instant,
        timeout: Duration,
        is_forwarded: impl Fn(&A) -> bool,
    ) -> impl Iterator<Item = Request<A>> {
        self.requests.extract_if(.., move |request| {
            let ends_early = is_forwarded(&request.waiter) || request.locks_for().is_some();
            let wait = if ends_early { shortened_wait(timeout) } else { timeout };
            now.since(*request.blocked_since.get_or_insert(now)) >= wait
        })
    }

    /// Returns the intent if it is time to resolve it without its owner.
    pub(super) fn take_overdue(&mut self, now: Instant, timeout: Duration) -> Option<TransactionId> {
        let intent = self.intent.filter(|_| !self.requests.is_empty())?;
        let mut lockers = self.requests.iter().filter_map(Request::locks_for);
        let wait =
            if !self.was_overdue && lockers.any(|id| id < intent) { BLOCKED_CHECK_INTERVAL / 2 } else { timeout / 4 };
        if now.since(*self.since.get_or_insert(now)) < wait {
            return None;
        }
        self.since = Some(now);
        self.was_overdue = true;
        Some(intent)
    }
}
