//! Stores a follower's batch through any passing trouble of kvstore.
//!
//! A batch with an unknown outcome may still arrive, and overwrite newer rows. So each attempt has a time limit in
//! `X-KV-Until`. After an unknown outcome, the sender waits until that has passed, and then sends the same rows again.
//! No later row is sent meanwhile.

use std::time::Duration;

use serde::Serialize;

use super::node_clock::ask_date_ms;
use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::time::Instant;
use crate::cli::StartError;
use crate::cli::client::not_done;
use crate::http::Method;
use crate::http::fields::UNTIL_FIELD;
use crate::remote::Request;
use crate::remote::client::{Client, DATE_RESOLUTION_MS, Error, Kind, RequestKind};
use crate::rt::threaded::{Clock, sleep};

/// A batch has this fraction of `-timeout` to arrive, because a follower stands still for as long after a node's crash.
const WINDOWS_PER_TIMEOUT: u32 = 10;
/// Up to a second of a window is lost, because the nodes' time is rounded down.
const WINDOW_MIN: Duration = Duration::from_millis(2 * DATE_RESOLUTION_MS);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Returns how long a batch may take to arrive.
pub(super) fn window(timeout: Duration) -> Duration {
    WINDOW_MIN.max(timeout / WINDOWS_PER_TIMEOUT)
}

/// Returns the time after which no node takes a batch that was sent with this window.
pub(super) fn lifetime(window: Duration) -> Duration {
    window + Duration::from_millis(CLOCK_SPREAD_MS)
}

/// Stores the items. When it returns, no attempt can take effect any more, even after an error.
pub(super) fn send(nodes: &mut Client, items: &[impl Serialize]) -> Result<(), Error> {
    let window = window(nodes.options().timeout);
    retry(nodes, |nodes| {
        let until_ms = ask_date_ms(nodes)? + window.as_millis() as u64;
        let clock = Clock::start();
        let mut sent = nodes.batch_until(items, until_ms);
        if let Err(error) = &mut sent
            && error.kind == Kind::Unknown
        {
            sleep(lifetime(window).saturating_sub(clock.now().since(Instant(0))));
            error.kind = Kind::NotDone;
        }
        sent
    })
}

/// Makes sure that the nodes refuse a late batch. A proxy may remove the time limit, or report another time.
pub(super) fn check_support(nodes: &mut Client) -> Result<(), StartError> {
    let refusal = retry(nodes, |nodes| {
        let past_ms = ask_date_ms(nodes)? - CLOCK_SPREAD_MS;
        let mut request = Request::new(Method::Post, "/batch").with(UNTIL_FIELD, Some(&past_ms.to_string()));
        request.body = Some(br#"{"items":[]}"#.to_vec());
        match nodes.call(request, RequestKind::Read) {
            Ok(_) => Ok(Some("a batch was taken after its time limit".to_owned())),
            Err(error) if error.code() == "too_late" => Ok(None),
            Err(error) if error.status() == Some(400) => Ok(Some(error.message)),
            Err(error) => Err(error),
        }
    })?;
    let Some(refusal) = refusal else { return Ok(()) };
    Err(not_done(StartError::new(
        format!("-follow needs nodes that refuse a late batch: {refusal}"),
        "nothing was stored; upgrade the nodes to the version of this program; a proxy must pass on X-KV-Until, and \
         its clock must be right",
    )))
}

/// Repeats `attempt` for `-timeout` after its first failure, unless the cause cannot pass.
pub(super) fn retry<T>(nodes: &mut Client, attempt: impl Fn(&mut Client) -> Result<T, Error>) -> Result<T, Error> {
    let clock = Clock::start();
    let mut deadline = None;
    loop {
        let error = match attempt(nodes) {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        let may_pass = match error.status() {
            // If no node has ever answered, the address is probably wrong.
            None => nodes.has_reached_node,
            Some(status) => matches!(status, 408 | 412 | 429 | 500..),
        };
        // Parallel batches can keep each other waiting for the rate of their token for longer than any timeout.
        let is_over_rate = error.code() == "rate_limited";
        if !may_pass || !is_over_rate && clock.now() >= *deadline.get_or_insert(clock.now() + nodes.options().timeout) {
            return Err(error);
        }
        sleep(RETRY_PAUSE);
    }
}
