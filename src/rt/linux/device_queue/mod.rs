//! Keeps the request queue of the data directory's device from filling up.
//!
//! A thread that submits to a full queue sleeps in the kernel, even with io_uring or `RWF_NOWAIT`, and a core then
//! serves nobody. Each core therefore gets a fixed share of the queue, and its further transfers wait as tasks.

mod share;
mod sysfs;

use std::path::Path;

use self::share::Limit;
pub(super) use self::share::Share;
use super::ring::Operation;
use crate::rt::semaphore::{Permits, Semaphore};

/// Returns the share of each core, for cores on `cpus` whose files are in `dir`.
pub(super) fn shares(dir: &Path, cpus: &[usize]) -> Vec<Share> {
    let queues = sysfs::queues_of(dir);
    cpus.iter().map(|cpu| Share::of(&queues, cpus, *cpu)).collect()
}

/// Holds the transfers of one core to its share, whether its ring or its I/O threads make them.
pub(super) struct RequestLimiter {
    log: (Limit, Semaphore),
    data: (Limit, Semaphore),
}

impl RequestLimiter {
    pub(super) fn new(share: Share) -> RequestLimiter {
        let with_semaphore = |limit: Limit| (limit, Semaphore::new(limit.requests));
        RequestLimiter { log: with_semaphore(share.log), data: with_semaphore(share.data) }
    }

    /// Waits until the first part of a transfer of `len` bytes may begin. Returns the length of that part, and the
    /// permits to hold until it has ended.
    pub(super) async fn admit(&self, operation: Operation, len: usize) -> (usize, Permits<'_>) {
        let (limit, semaphore) = if operation.is_durable() { &self.log } else { &self.data };
        let (len, requests) = limit.first_part(len);
        (len, semaphore.acquire(requests).await)
    }
}
