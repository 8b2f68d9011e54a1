//! What the tasks share that send and receive rows in a joint epoch: they retry until it ends, and give way to clients.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::base::time::Instant;
use crate::node::shards::Shards;
use crate::node::shared::counters::Counters;
use crate::node::shared::logging::Logger;
use crate::rt::Rt;

/// The maximum number of rows in a page. A receiver applies a page in one step, which takes its core about a
/// millisecond.
pub(super) const PAGE_ROWS: usize = 1024;
pub(super) const PAGE_BYTES: usize = 512 << 10;
/// The delay before the first retry after a failure. It doubles with each failure, up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// Only this many bytes of the last key are saved as progress. Resuming from such a prefix only repeats some rows.
const KEY_BYTES_KEPT: usize = 256;
/// A core counts as having clients for this long after a request.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(1);

/// One core's transfer of rows in one epoch, in either direction.
pub(super) struct Transfer {
    pub rt: Rt,
    pub logger: Logger,
    pub epoch: u64,
    /// Set when the epoch has ended.
    pub is_stopped: Rc<Cell<bool>>,
    counters: Rc<Counters>,
    /// The number of requests that the core had served at the last look, and when that was seen to change.
    last_requests: Cell<(u64, Option<Instant>)>,
}

/// The reason why a step of a transfer must be tried again.
pub(super) enum Delay {
    /// Waiting is normal here, so nothing is logged.
    Expected,
    Failed(String),
}

impl From<String> for Delay {
    fn from(why: String) -> Delay {
        Delay::Failed(why)
    }
}

impl Transfer {
    pub(super) fn new(shards: &Shards, epoch: u64) -> Transfer {
        Transfer {
            rt: shards.rt.clone(),
            logger: shards.logger.clone(),
            epoch,
            is_stopped: Rc::default(),
            counters: Rc::clone(&shards.counters),
            last_requests: Cell::new((shards.counters.data_requests(), None)),
        }
    }

    /// True if the epoch has ended, or the node shuts down.
    pub(super) fn is_over(&self) -> bool {
        self.is_stopped.get() || self.rt.stop().is_raised()
    }

    /// Retries `work` with exponential backoff until it succeeds. Returns `None` if the transfer is over first.
    pub(super) async fn retry<T, E: Into<Delay>>(&self, mut work: impl AsyncFnMut() -> Result<T, E>) -> Option<T> {
        let mut pause = RETRY_MIN;
        while !self.is_over() {
            match work().await.map_err(E::into) {
                Ok(done) => return Some(done),
                Err(Delay::Failed(why)) if pause == RETRY_MAX => {
                    let line = format!("streaming to the new replicas is waiting: {why}");
                    self.logger.warn_once_a_minute(&line, &line);
                }
                Err(_) => {}
            }
            self.rt.sleep(pause).await;
            pause = RETRY_MAX.min(2 * pause);
        }
        None
    }

    /// True if this core has lately served a client, as its coordinator or as a replica.
    pub(super) fn has_clients(&self) -> bool {
        let now = self.rt.now();
        let requests = self.counters.data_requests();
        if requests != self.last_requests.get().0 {
            self.last_requests.set((requests, Some(now)));
        }
        self.last_requests.get().1.is_some_and(|at| now.since(at) < CLIENTS_TIMEOUT)
    }
}

/// Returns the form in which a key is saved as progress.
pub(super) fn saved_key(key: &[u8]) -> Vec<u8> {
    key[..key.len().min(KEY_BYTES_KEPT)].to_vec()
}
