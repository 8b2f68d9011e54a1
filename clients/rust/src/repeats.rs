//! The attempts of a write with an idempotency key. The nodes apply at most one, and give all the same answer.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, SystemTime};

use hyper::header::HeaderValue;

use crate::Error;
use crate::cluster::{Cluster, Timeouts};
use crate::node::Node;
use crate::options::encode_time;
use crate::request::{Answer, Request};

/// A node refuses an `X-KV-Until` that is over a day ahead. This leaves a minute for the differences between clocks.
const UNTIL_MAX: Duration = Duration::from_secs(24 * 3600 - 60);
/// The errors with which a write's idempotency key is refused while a member runs 0.18.0.
const NO_RECEIPT_CODES: [&str; 3] = ["no_receipts", "unknown_header", "bad_condition"];

#[derive(Debug)]
pub(crate) struct Repeats {
    duration: Duration,
    until_ms: AtomicU64,
    /// True once an attempt may have been applied without the client's knowledge, or may still be.
    is_in_doubt: AtomicBool,
}

impl Cluster {
    /// Repeats a write like a read, under an idempotency key.
    pub(crate) async fn send_once(self: &Arc<Self>, request: &Request, timeouts: Timeouts) -> Result<Answer, Error> {
        let duration = match &request.idempotency_key {
            Some(own_key) => {
                HeaderValue::from_str(own_key).map_err(Error::invalid_argument)?;
                UNTIL_MAX
            }
            None => UNTIL_MAX.min(timeouts.retry_for.saturating_add(timeouts.timeout)),
        };
        let repeats = Arc::new(Repeats { duration, until_ms: AtomicU64::new(0), is_in_doubt: AtomicBool::new(false) });
        let mut repeated = request.clone();
        repeated.idempotency_key.get_or_insert_with(random_id);
        repeated.repeats = Some(Arc::clone(&repeats));
        let error = match self.send(&repeated, timeouts).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let code = error.code();
        if repeats.is_in_doubt.load(Relaxed) && !error.is_settled() {
            let message = format!("an attempt has an unknown outcome, and then: {error}");
            return Err(Error::UnknownOutcome { code: code.map(str::to_owned), message });
        }
        if code.is_some_and(|code| NO_RECEIPT_CODES.contains(&code)) {
            // A member runs a release without receipts, so the write must not be repeated.
            return self.send(request, timeouts).await;
        }
        Err(error)
    }
}

impl Repeats {
    /// Returns the value of `X-KV-Until`. It stays fixed once an attempt is in doubt, so that none can outlast that
    /// one's receipt.
    pub(crate) fn until_ms(&self, node: &Node) -> u64 {
        if !self.is_in_doubt.load(Relaxed) {
            self.until_ms.store(encode_time(node.health().clock() + self.duration) as u64, Relaxed);
        }
        self.until_ms.load(Relaxed)
    }

    pub(crate) fn mark_in_doubt(&self) {
        self.is_in_doubt.store(true, Relaxed);
    }

    /// Turns an unknown outcome into an error after which the write is sent again.
    pub(crate) fn as_retry(&self, error: Error) -> Error {
        let Error::UnknownOutcome { code, message } = error else {
            return error;
        };
        // An attempt that is too late is not applied itself.
        if code.as_deref() != Some("too_late") {
            self.mark_in_doubt();
        }
        Error::Unavailable { code, message, retry_after: None }
    }
}

/// The program may have seeded `fastrand`, whereas `RandomState` has 128 bits from the operating system. The time and
/// the process tell forks apart, which inherit those bits.
pub(crate) fn random_id() -> String {
    let state = RandomState::new();
    let [high, low] = [0, 1].map(|half| state.hash_one((half, SystemTime::now(), std::process::id())));
    format!("{high:016x}{low:016x}")
}
