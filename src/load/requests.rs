//! Pure. Chooses the next request of each connection of a thread: at random from a mix, or by the state of the queue.

use std::borrow::Cow;
use std::ops::Range;

use super::generator::{RequestGenerator, RequestInfo, Thread};
use super::plan::{LoadPlan, Workload};
use super::queue::Queue;
use super::stats::Op;
use crate::http::client::Answer;

/// The requests of one thread.
pub(super) struct Requests<'a> {
    pub(super) generator: RequestGenerator<'a>,
    queue: Option<Queue>,
}

impl<'a> Requests<'a> {
    /// `connections` are the indices of this thread's connections among those of all threads.
    pub(super) fn new(plan: Cow<'a, LoadPlan>, thread: Thread, connections: Range<u64>) -> Requests<'a> {
        let queue = match &plan.work {
            Workload::Queue { space } => Some(Queue::new(space, connections, plan.connections as u64)),
            _ => None,
        };
        Requests { generator: RequestGenerator::for_thread(plan, thread), queue }
    }

    /// Appends the next request of connection `at`. The other arguments are those of [`RequestGenerator::next`].
    pub(super) fn next(
        &mut self,
        at: usize,
        target: usize,
        follow: &mut Option<u64>,
        out: &mut Vec<u8>,
    ) -> RequestInfo {
        match &mut self.queue {
            Some(queue) => self.generator.queue_request(target, queue.next(at), out),
            None => self.generator.next(target, follow, out),
        }
    }

    /// Takes a response on connection `at`, also during the warm-up.
    pub(super) fn on_response(&mut self, at: usize, request: RequestInfo, response: &Answer<'_>) {
        if let (Some(queue), Op::Scan) = (&mut self.queue, request.op) {
            queue.on_scan(at, response);
        }
    }

    /// Returns the exclusive upper bound of the key numbers that may have been written.
    pub(super) fn keys_end(&self) -> u64 {
        let jobs_end = self.queue.as_ref().map_or(0, |queue| queue.jobs_end);
        self.generator.keys_end().max(jobs_end)
    }
}
