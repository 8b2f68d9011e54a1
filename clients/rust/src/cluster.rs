//! Chooses a node for each attempt, and decides whether and when to try again.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use crate::Error;
use crate::hedge::{HedgeBudget, OVERDUE_AFTER};
use crate::key_queues::{KeyQueues, Place};
use crate::lock::Turns;
use crate::node::{Node, NodeOptions, lock};
use crate::patience::Patience;
use crate::request::{Answer, Request};
use crate::retry::{FIRST_BACKOFF, LONGEST_BACKOFF, RetryBudget, pause_after};

/// An overdue request does not count while another node is responsive.
const CONCURRENT_REQUESTS: usize = 64;
/// With this many conditional writes of a key under way, the next is waiting at the node when the key becomes free.
const WRITES_PER_KEY: usize = 8;
/// A node commits the transactions that wait for a key together, so more of them are sent.
const TRANSACTIONS_PER_KEY: usize = CONCURRENT_REQUESTS / 2;
/// A client keeps this many idle connections to all its nodes together.
const IDLE_CONNECTIONS_MAX: usize = 128;
/// This often, a client moves to a random node, so that clients do not pile up on those that have not restarted.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(10);
/// A client moves only to a node that says within this time that it is ready.
const REBALANCE_TIMEOUT: Duration = Duration::from_millis(500);
/// While other nodes fail, a silent one is asked this often whether it is ready.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A node that may be frozen has this long to answer. No call waits for that, and a distant node needs the time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) timeout: Duration,
    pub(crate) retry_for: Duration,
}

pub(crate) struct Cluster {
    /// Of nodes with the same rank, the first is chosen.
    nodes: Mutex<Vec<Arc<Node>>>,
    node_options: NodeOptions,
    max_calls: usize,
    calls: Semaphore,
    write_queues: KeyQueues,
    transaction_queues: KeyQueues,
    requests: Semaphore,
    patience: Patience,
    budget: Mutex<RetryBudget>,
    pub(crate) hedges: Mutex<HedgeBudget>,
    pub(crate) turns: Turns,
    rebalanced_at: Mutex<Instant>,
    closing: watch::Sender<()>,
}

impl Cluster {
    pub(crate) fn new(addresses: &[String], node_options: NodeOptions, max_calls: usize) -> Result<Cluster, Error> {
        Ok(Cluster {
            nodes: Mutex::new(node_options.create_nodes(addresses)?),
            node_options,
            max_calls,
            calls: Semaphore::new(max_calls.min(Semaphore::MAX_PERMITS)),
            write_queues: KeyQueues::new(WRITES_PER_KEY),
            transaction_queues: KeyQueues::new(TRANSACTIONS_PER_KEY),
            requests: Semaphore::new(CONCURRENT_REQUESTS),
            patience: Patience::default(),
            budget: Mutex::new(RetryBudget::new(Instant::now())),
            hedges: Mutex::new(HedgeBudget::new(Instant::now())),
            turns: Turns::default(),
            rebalanced_at: Mutex::new(Instant::now()),
            closing: watch::Sender::new(()),
        })
    }

    /// Replaces the nodes. Those that stay keep their connections, their health and their order.
    pub(crate) fn set_nodes(&self, addresses: &[String]) -> Result<(), Error> {
        let wanted = self.node_options.create_nodes(addresses)?;
        let mut nodes = lock(&self.nodes);
        for removed in nodes.extract_if(.., |node| wanted.iter().all(|other| other.endpoint != node.endpoint)) {
            removed.pool.retire();
        }
        for node in wanted {
            if !nodes.iter().any(|other| other.endpoint == node.endpoint) {
                nodes.push(node);
            }
        }
        Ok(())
    }

    /// Sends a request until it succeeds, or until repeating it would be useless or unsafe.
    pub(crate) async fn send(self: &Arc<Self>, request: &Request, timeouts: Timeouts) -> Result<Answer, Error> {
        if timeouts.timeout.is_zero() {
            return Err(Error::invalid_argument("timeout must be above zero"));
        }
        let slot = self.take_slot()?;
        self.rebalance();
        lock(&self.hedges).count_call();
        let mut call = self.patience.begin_call();
        let result = self.retry(request, timeouts, call.started_at, slot).await;
        call.is_finished = true;
        result
    }

    /// Counts a call towards `max_calls`, until the slot is dropped.
    fn take_slot(&self) -> Result<SemaphorePermit<'_>, Error> {
        self.calls.try_acquire().map_err(|_| {
            let calls = self.max_calls;
            Error::unavailable(format!("the client has {calls} calls in progress, which is its max_calls"))
        })
    }

    async fn retry(
        &self,
        request: &Request,
        timeouts: Timeouts,
        started_at: Instant,
        slot: SemaphorePermit<'_>,
    ) -> Result<Answer, Error> {
        let mut slot = Some(slot);
        let mut closing = self.closing();
        let mut backoff = FIRST_BACKOFF;
        let mut result = self.attempt(request, timeouts, started_at, &mut slot).await;
        while let Err(failure @ Error::Unavailable { .. }) = &result {
            self.check_certificates()?;
            if slot.is_none() {
                slot = Some(self.take_slot()?);
            }
            let pause = pause_after(failure, &self.best_node(), backoff);
            if started_at.elapsed() + pause > timeouts.retry_for || self.would_shut_out_calls(failure) {
                break;
            }
            let is_closed = timeout(pause, closing.changed()).await.is_ok();
            if is_closed {
                break;
            }
            backoff = LONGEST_BACKOFF.min(2 * backoff);
            if lock(&self.budget).take(failure, Instant::now()) {
                result = self.attempt(request, timeouts, started_at, &mut slot).await;
                if !result.as_ref().is_err_and(Error::is_unavailable) {
                    lock(&self.budget).give_back();
                }
            }
        }
        result
    }

    /// True if over half of `max_calls` are in progress, and a retry would have to wait for the budget to fill.
    fn would_shut_out_calls(&self, failure: &Error) -> bool {
        let is_crowded = self.calls.available_permits() < self.max_calls.min(Semaphore::MAX_PERMITS).div_ceil(2);
        is_crowded && !lock(&self.budget).has_token(failure, Instant::now())
    }

    /// Waits until a request may be sent, and returns the permits that it must hold meanwhile.
    async fn take_turn<'a>(
        &'a self,
        request: &'a Request,
        started_at: Instant,
    ) -> (Vec<Place<'a>>, SemaphorePermit<'a>) {
        let key_queues = if request.is_transaction() { &self.transaction_queues } else { &self.write_queues };
        loop {
            let queued_at = Instant::now();
            // The keys come first, so that a request takes no connection while it waits for a key.
            let places = key_queues.enter(&request.locked_keys).await;
            let permits = (places, self.requests.acquire().await.expect("the semaphore is never closed"));
            let Some(until) = self.patience.delay_until(started_at, queued_at) else {
                return permits;
            };
            drop(permits);
            sleep_until(until).await;
        }
    }

    /// Sends a request once. If it gets stuck at a silent node, it gives up its turn and the call's `slot`.
    async fn attempt(
        &self,
        request: &Request,
        timeouts: Timeouts,
        started_at: Instant,
        slot: &mut Option<SemaphorePermit<'_>>,
    ) -> Result<Answer, Error> {
        let time_left = timeouts.retry_for.max(timeouts.timeout).saturating_sub(started_at.elapsed());
        let Ok(permits) = timeout(time_left, self.take_turn(request, started_at)).await else {
            return Err(Error::unavailable("the request has waited too long behind others of this client"));
        };
        let mut permits = Some(permits);
        let release = || {
            permits = None;
            *slot = None;
        };
        let result = self.exchange(request, timeouts.timeout, release).await;
        if result.as_ref().is_err_and(Error::is_node_failure) {
            self.probe_silent_nodes();
        }
        match &request.repeats {
            Some(repeats) => result.map_err(|error| repeats.as_retry(error)),
            None => result,
        }
    }

    async fn exchange(&self, request: &Request, timeout: Duration, release: impl FnMut()) -> Result<Answer, Error> {
        let node = if request.is_write { self.node_for_write(request, timeout).await? } else { self.best_node() };
        let reply = self.ask(node, request, timeout, release).await?;
        let node = Arc::clone(&reply.node);
        let result = reply.into_answer(request);
        self.limit_idle_connections(&node);
        result
    }

    /// A plain write cannot be repeated once the kernel of a frozen node has taken it, so a doubtful node must answer
    /// first. Any other needs the node's time, so even a single node must have answered.
    async fn node_for_write(&self, request: &Request, timeout: Duration) -> Result<Arc<Node>, Error> {
        let count = lock(&self.nodes).len();
        for _ in 0..count {
            let node = self.best_node();
            let is_only_choice = count == 1 && (request.repeats.is_none() || node.health().answers > 0);
            if is_only_choice || self.is_answering(&node) {
                return Ok(node);
            }
            let probe = Request::probe();
            let reply = self.ask(node, &probe, timeout, || ()).await?;
            let node = Arc::clone(&reply.node);
            if reply.into_answer(&probe).is_ok() {
                return Ok(node);
            }
        }
        // A node that is not ready may still take the write, or can say why it does not.
        Ok(self.best_node())
    }

    /// While any call is overdue, only a recent answer counts: that call may wait for this node, even at another one.
    fn is_answering(&self, node: &Node) -> bool {
        let Some(answered_at) = node.health().answered_at else {
            return false;
        };
        answered_at.elapsed() < OVERDUE_AFTER || lock(&self.nodes).iter().all(|node| node.health().overdue_calls == 0)
    }

    fn has_several_nodes(&self) -> bool {
        lock(&self.nodes).len() > 1
    }

    fn limit_idle_connections(&self, current: &Arc<Node>) {
        let nodes = lock(&self.nodes);
        let idle: usize = nodes.iter().map(|node| node.pool.len()).sum();
        let mut excess = idle.saturating_sub(IDLE_CONNECTIONS_MAX);
        for node in nodes.iter().filter(|node| !Arc::ptr_eq(node, current)) {
            excess -= node.pool.close_oldest(excess);
        }
    }

    pub(crate) fn best_node(&self) -> Arc<Node> {
        self.best_node_among(|_| true).expect("a client has a node")
    }

    pub(crate) fn best_node_among(&self, is_eligible: impl Fn(&Arc<Node>) -> bool) -> Option<Arc<Node>> {
        lock(&self.nodes).iter().filter(|node| is_eligible(node)).min_by_key(|node| node.health().rank()).cloned()
    }

    /// Moves to a random node from time to time. Only a watch waits for that task, because it stays with its node.
    pub(crate) fn rebalance(self: &Arc<Self>) -> Option<JoinHandle<()>> {
        let mut rebalanced_at = lock(&self.rebalanced_at);
        if rebalanced_at.elapsed() < REBALANCE_INTERVAL {
            return None;
        }
        *rebalanced_at = Instant::now();
        drop(rebalanced_at);
        let node = Arc::clone(fastrand::choice(lock(&self.nodes).iter())?);
        if Arc::ptr_eq(&node, &self.best_node()) {
            return None;
        }
        let probe = Probe::begin(&node)?;
        let cluster = Arc::clone(self);
        Some(tokio::spawn(async move {
            if probe.run(REBALANCE_TIMEOUT).await {
                node.health().failed_at = None;
                node.health().overdue_at = None;
                lock(&cluster.nodes).sort_by_key(|other| !Arc::ptr_eq(other, &node));
            }
        }))
    }

    /// Finds out whether a silent or stalled node can take over from one that has just failed or is overdue.
    pub(crate) fn probe_silent_nodes(&self) {
        let nodes = lock(&self.nodes).clone();
        for node in &nodes {
            let health = node.health();
            let has_rested = health.failed_at.is_some_and(|time| time.elapsed() > PROBE_INTERVAL);
            let is_due = if health.is_silent { has_rested } else { health.is_stalled };
            drop(health);
            if is_due {
                self.probe(node);
            }
        }
    }

    /// Probes a node in the background, unless there is no other to choose.
    pub(crate) fn probe(&self, node: &Arc<Node>) {
        // A future may be dropped outside its runtime.
        if self.has_several_nodes()
            && let Ok(runtime) = Handle::try_current()
            && let Some(probe) = Probe::begin(node)
        {
            runtime.spawn(probe.run(PROBE_TIMEOUT));
        }
    }

    /// Gives up if a certificate is untrusted, unless another node is still untried or has answered before.
    pub(crate) fn check_certificates(&self) -> Result<(), Error> {
        let mut result = Ok(());
        for node in lock(&self.nodes).iter() {
            let health = node.health();
            if let Some(error) = &health.certificate_error {
                result = Err(error.clone());
            } else if !health.is_silent || health.answers > 0 {
                return Ok(());
            }
        }
        result
    }

    /// Returns a receiver that the next `close` notifies.
    pub(crate) fn closing(&self) -> watch::Receiver<()> {
        self.closing.subscribe()
    }

    pub(crate) fn close(&self) {
        self.closing.send_replace(());
        for node in lock(&self.nodes).iter() {
            node.pool.clear();
        }
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = lock(&self.nodes).clone();
        f.debug_list().entries(nodes.iter().map(|node| node.name())).finish()
    }
}

/// A request to `/ready`. A node has at most one at a time, and meanwhile other nodes are preferred.
struct Probe {
    node: Arc<Node>,
}

impl Probe {
    fn begin(node: &Arc<Node>) -> Option<Probe> {
        let was_probed = std::mem::replace(&mut node.health().is_probed, true);
        if was_probed { None } else { Some(Probe { node: Arc::clone(node) }) }
    }

    /// Returns true if the node is ready.
    async fn run(self, timeout: Duration) -> bool {
        let request = Request::probe();
        let reply = self.node.ask(&request, timeout, || ()).await;
        reply.and_then(|reply| reply.into_answer(&request)).is_ok()
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.node.health().is_probed = false;
    }
}
