//! Waits for a response, and sends the request to further nodes while it is overdue, if that is safe.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::Error;
use crate::cluster::Cluster;
use crate::node::{Node, Reply, lock};
use crate::request::Request;

/// A call is overdue if no part of its response has come for this time, which includes connecting.
pub(crate) const OVERDUE_AFTER: Duration = Duration::from_millis(300);
const HEDGE_BURST: f64 = 100.0;
const HEDGES_PER_CALL: f64 = 0.02;
const HEDGES_PER_SECOND: f64 = 1.0;

impl Cluster {
    /// Sends a request to `first`, and returns the first success of any node, or the first error that every node would
    /// give. The other connections are then reset. Any other error counts only if its attempt is the last to end.
    ///
    /// `release` is called while the request is overdue and another node could serve the calls that wait behind it.
    pub(crate) async fn ask(
        &self,
        first: Arc<Node>,
        request: &Request,
        timeout: Duration,
        mut release: impl FnMut(),
    ) -> Result<Reply, Error> {
        let has_progressed = AtomicBool::new(false);
        let on_progress = || has_progressed.store(true, Ordering::Relaxed);
        let mut attempts = Vec::new();
        let mut replies = FuturesUnordered::new();
        let mut next = Some(first);
        loop {
            if let Some(node) = next.take() {
                let index = attempts.len();
                attempts.push(Attempt::begin(self, &node));
                replies.push(async move { (index, node.ask(request, timeout, on_progress).await) });
            }
            if let Ok(Some((index, result))) = tokio::time::timeout(OVERDUE_AFTER, replies.next()).await {
                attempts[index].finish(result.is_ok());
                let refusal = result.as_ref().ok().and_then(|reply| reply.error(request));
                if replies.is_empty() || result.is_ok() && refusal.as_ref().is_none_or(Error::is_settled) {
                    return result;
                }
                if let (Ok(reply), Some(refusal)) = (result, refusal) {
                    attempts[index].note_refusal(&refusal);
                    reply.node.pool.put(reply.connection);
                }
            } else if has_progressed.swap(false, Ordering::Relaxed) {
                // A hedge would only compete with a long response for the network.
                continue;
            } else if !request.is_watch() {
                for attempt in attempts.iter_mut().filter(|attempt| !attempt.is_finished) {
                    attempt.mark_overdue();
                }
                self.probe_silent_nodes();
                if self.best_node().health().is_responsive() {
                    release();
                }
            }
            next = self.node_for_hedge(request, &attempts);
            if let (Some(_), Some(repeats)) = (&next, &request.repeats) {
                repeats.mark_in_doubt();
            }
        }
    }

    fn node_for_hedge(&self, request: &Request, attempts: &[Attempt<'_>]) -> Option<Arc<Node>> {
        // A second attempt competes with the first for its keys, so a node that is only slow keeps the write.
        // A node is probed after its first silent check, so only the second proves that it is not just slow.
        let is_answering = |attempt: &Attempt<'_>| !attempt.is_finished && attempt.silent_checks < 2;
        if request.is_write && (request.repeats.is_none() || attempts.iter().any(is_answering)) {
            return None;
        }
        let node = self.best_node_among(|node| !attempts.iter().any(|attempt| attempt.rules_out(node)))?;
        // Writes wait for a probe, and it costs a node almost nothing.
        (request.is_probe() || lock(&self.hedges).take(Instant::now())).then_some(node)
    }
}

/// A request that waits for one node. It keeps the node's health up to date, also if its future is dropped.
struct Attempt<'a> {
    cluster: &'a Cluster,
    node: Arc<Node>,
    /// The number of the node's answers when this attempt began, or was last found overdue.
    answers_seen: u64,
    /// How often in a row the attempt was found overdue without any new answer of the node.
    silent_checks: u32,
    is_overdue: bool,
    is_finished: bool,
    /// When the node may get a further hedge, if it was unavailable.
    may_repeat_at: Option<Instant>,
}

impl<'a> Attempt<'a> {
    fn begin(cluster: &'a Cluster, node: &Arc<Node>) -> Attempt<'a> {
        let answers_seen = node.health().answers;
        Attempt {
            cluster,
            node: Arc::clone(node),
            answers_seen,
            silent_checks: 0,
            is_overdue: false,
            is_finished: false,
            may_repeat_at: None,
        }
    }

    fn rules_out(&self, node: &Arc<Node>) -> bool {
        Arc::ptr_eq(&self.node, node) && self.may_repeat_at.is_none_or(|time| Instant::now() < time)
    }

    fn note_refusal(&mut self, refusal: &Error) {
        self.node.mark_failed();
        if let Error::Unavailable { retry_after, .. } = refusal {
            self.may_repeat_at = Some(Instant::now() + OVERDUE_AFTER.max(retry_after.unwrap_or_default()));
        }
    }

    fn mark_overdue(&mut self) {
        let mut health = self.node.health();
        if !self.is_overdue {
            self.is_overdue = true;
            health.overdue_calls += 1;
            health.overdue_at = Some(Instant::now());
        }
        self.silent_checks = if health.answers == self.answers_seen { self.silent_checks + 1 } else { 0 };
        health.is_stalled |= self.silent_checks > 0;
        self.answers_seen = health.answers;
    }

    fn finish(&mut self, is_answered: bool) {
        self.is_finished = true;
        if self.is_overdue {
            let mut health = self.node.health();
            health.overdue_calls -= 1;
            health.is_stalled |= !is_answered;
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        self.finish(false);
        // Without a probe, callers that give up before their calls are overdue would never leave a frozen node.
        let has_answered = self.node.health().answers > self.answers_seen;
        if !self.is_overdue && !has_answered {
            self.cluster.probe(&self.node);
        }
    }
}

/// A token bucket that keeps hedges from adding to an overload.
pub(crate) struct HedgeBudget {
    tokens: f64,
    filled_at: Instant,
}

impl HedgeBudget {
    pub(crate) fn new(now: Instant) -> HedgeBudget {
        HedgeBudget { tokens: HEDGE_BURST, filled_at: now }
    }

    pub(crate) fn count_call(&mut self) {
        self.tokens += HEDGES_PER_CALL;
    }

    fn take(&mut self, now: Instant) -> bool {
        let earned = (now - self.filled_at).as_secs_f64() * HEDGES_PER_SECOND;
        self.tokens = HEDGE_BURST.min(self.tokens + earned);
        self.filled_at = now;
        if self.tokens < 1.0 {
            return false;
        }
        self.tokens -= 1.0;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_grows_with_calls_and_time_up_to_its_limit() {
        let start = Instant::now();
        let mut budget = HedgeBudget::new(start);
        for (calls, seconds, allowed) in [(1000, 0, 100), (0, 0, 0), (160, 0, 3), (0, 2, 2), (0, 1000, 100)] {
            for _ in 0..calls {
                budget.count_call();
            }
            let now = start + Duration::from_secs(seconds);
            assert_eq!((0..200).filter(|_| budget.take(now)).count(), allowed);
        }
    }
}
