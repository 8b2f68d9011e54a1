//! Pure. Load shedding: counts the requests that wait on one core, and refuses those that would wait until their
//! clients have given up (docs/overload.md).
//!
//! Each kind of request has its own [`Limit`]. Only the first request of a connection counts, because those behind it
//! belong to a client that already waits.

mod limit;

use std::time::Duration;

use self::limit::{Limit, Rules};
use crate::base::hash::Map;
use crate::base::limits::{OVERLOAD_REVIEW_INTERVAL, READS_WAITING_MAX};
use crate::base::time::Instant;
use crate::node::shared::request_kind::{LimitReports, RequestKind};
use crate::rt::net::Token;

/// The reads that a limit on gets leaves free, so that reads from memory need not queue behind those from disk.
const FREE_READS: u32 = READS_WAITING_MAX as u32 / 4;

/// The waiting requests of one core, and their limits.
pub(crate) struct Overload {
    /// False if no limit ever begins.
    is_on: bool,
    /// By [`RequestKind`].
    queues: Box<[Queue; RequestKind::ALL.len()]>,
    /// The number of conditional writes and transactions in progress for each key, by its fingerprint.
    writers: Map<u64, u32>,
    /// The keys for which the request of a connection counts in `writers`.
    keys: Map<Token, Vec<u64>>,
    /// The writes that are still in progress although their connections have ended.
    orphans: Map<Token, Waiter>,
    /// `None` while no client gives up.
    pub review_at: Option<Instant>,
}

/// The requests of one kind that are in progress.
struct Queue {
    limit: Limit,
    /// A request that fails after this long counts as given up.
    network_timeout: Option<Duration>,
    /// The arrival of the request that was answered last.
    last_answered_arrival: Instant,
    total: u32,
    /// By [`Client::token_index`].
    by_token: [u32; 256],
}

/// The times for which a member waits for the others.
#[derive(Clone, Copy)]
pub(crate) struct ClusterTimes {
    /// The time after which it hedges every read.
    pub hedge_delay_max: Duration,
    pub network_timeout: Duration,
}

/// What is known about the sender of a request.
#[derive(Clone, Copy)]
pub(crate) struct Client {
    pub connection: Token,
    /// Tells the bearer tokens apart. It is 0 without one.
    pub token_index: u8,
    /// The most that the connection has waited for an answer.
    pub longest_wait: Duration,
}

/// A request that counts towards the limit of its kind, until it is passed to [`Overload::end`].
#[derive(Clone, Copy)]
pub(crate) struct Waiter {
    pub kind: RequestKind,
    pub since: Instant,
    position: u32,
    token_index: u8,
}

/// How a request has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Answered,
    /// The work was done, but the client had left.
    Wasted,
    /// The request has failed while its client was still waiting.
    Failed,
    /// The request has failed without a client, was cancelled, or did not have to wait, so it says nothing about the
    /// capacity.
    Unmeasured,
}

/// What the event loop must do after a review.
#[derive(Default)]
pub(crate) struct Changes {
    /// The kinds whose limits have begun, each with the timeout of its clients.
    pub begun: Vec<(RequestKind, Duration)>,
    /// The connections whose refusals must be sent now.
    pub probed: Vec<Token>,
}

impl Queue {
    fn new(kind: RequestKind, cluster: Option<ClusterTimes>) -> Queue {
        let positions_max = match kind {
            RequestKind::Get => READS_WAITING_MAX as u32 - FREE_READS,
            // Multi-gets leave those reads free by themselves, except for one read each.
            RequestKind::MultiGet => FREE_READS,
            _ => u32::MAX,
        };
        let reads_keys = matches!(kind, RequestKind::Get | RequestKind::MultiGet);
        let rules = Rules {
            positions_max,
            // If reads waited longer, each would be hedged, which makes the queues of the replicas longer still.
            timeout_max: cluster.filter(|_| reads_keys).map_or(Duration::MAX, |cluster| cluster.hedge_delay_max),
            is_shared: matches!(kind, RequestKind::ContendedConditional | RequestKind::ContendedTransaction),
            serves_from_memory: reads_keys,
        };
        // Reads of keys that time out are held back by `WaitingReads` instead.
        let learns_from_timeouts = matches!(kind, RequestKind::Write | RequestKind::Batch | RequestKind::Scan);
        let network_timeout = cluster.filter(|_| learns_from_timeouts).map(|cluster| cluster.network_timeout);
        let limit = Limit::new(rules);
        Queue { limit, network_timeout, last_answered_arrival: Instant::default(), total: 0, by_token: [0; 256] }
    }

    /// True if a token has fewer than half of the requests that the busy tokens have on average.
    fn has_reserve_for(&self, token_index: u8) -> bool {
        let own = self.by_token[usize::from(token_index)];
        own * 2 < self.total && own * 2 * self.by_token.iter().filter(|count| **count > 0).count() as u32 <= self.total
    }
}

impl Overload {
    /// `cluster` is `None` on a single node.
    pub(crate) fn new(is_on: bool, cluster: Option<ClusterTimes>) -> Overload {
        Overload {
            is_on,
            queues: Box::new(RequestKind::ALL.map(|kind| Queue::new(kind, cluster))),
            writers: Map::default(),
            keys: Map::default(),
            orphans: Map::default(),
            review_at: None,
        }
    }

    #[inline]
    fn limit(&mut self, kind: RequestKind) -> &mut Limit {
        &mut self.queues[kind as usize].limit
    }

    #[inline]
    pub(crate) fn is_limited(&self, kind: RequestKind) -> bool {
        self.queues[kind as usize].limit.is_limiting()
    }

    /// Admits a request, or returns the kind whose limit it exceeds. `keys` has the fingerprints of the keys that a
    /// conditional write or a transaction writes.
    pub(crate) fn admit(
        &mut self,
        now: Instant,
        client: Client,
        kind: RequestKind,
        keys: Vec<u64>,
    ) -> Result<Waiter, RequestKind> {
        let writers = keys.iter().filter_map(|key| self.writers.get(key)).max();
        let (kind, position) = match (kind, writers) {
            (RequestKind::Conditional, Some(writers)) => (RequestKind::ContendedConditional, writers + 1),
            (RequestKind::Transaction, Some(writers)) => (RequestKind::ContendedTransaction, writers + 1),
            _ => (kind, self.queues[kind as usize].total + 1),
        };
        let queue = &self.queues[kind as usize];
        if !queue.limit.admits(position, client.longest_wait) && !queue.has_reserve_for(client.token_index) {
            return Err(kind);
        }
        if !keys.is_empty() {
            for key in &keys {
                *self.writers.entry(*key).or_default() += 1;
            }
            let earlier = self.keys.insert(client.connection, keys);
            debug_assert!(earlier.is_none(), "only one request of a connection counts");
        }
        Ok(Waiter { position, ..self.add(now, kind, client.token_index) })
    }

    /// Counts a request whose kind has no limit at present.
    #[inline]
    pub(crate) fn add(&mut self, now: Instant, kind: RequestKind, token_index: u8) -> Waiter {
        let queue = &mut self.queues[kind as usize];
        queue.total += 1;
        queue.by_token[usize::from(token_index)] += 1;
        Waiter { kind, since: now, position: queue.total, token_index }
    }

    /// Stops counting a request. Returns how long it has waited, if it was answered while other clients gave up.
    #[inline]
    pub(crate) fn end(&mut self, now: Instant, connection: Token, waiter: Waiter, ending: Ending) -> Option<Duration> {
        if !self.keys.is_empty() {
            self.release_keys(connection);
        }
        let queue = &mut self.queues[waiter.kind as usize];
        queue.total -= 1;
        queue.by_token[usize::from(waiter.token_index)] -= 1;
        if ending == Ending::Answered {
            queue.last_answered_arrival = waiter.since;
        } else if ending == Ending::Failed {
            self.on_failed(now, waiter);
            return None;
        }
        if !queue.limit.is_observing() || ending == Ending::Unmeasured {
            return None;
        }
        let waited = now.since(waiter.since);
        queue.limit.on_served(waiter.position, waited, ending == Ending::Answered);
        (ending == Ending::Answered).then_some(waited)
    }

    #[cold]
    fn on_failed(&mut self, now: Instant, waiter: Waiter) {
        let queue = &mut self.queues[waiter.kind as usize];
        let waited = now.since(waiter.since);
        if self.is_on && queue.network_timeout.is_some_and(|timeout| waited >= timeout) {
            // Requests that arrive close together may be answered in any order, so only a much later one counts.
            let was_overtaken = queue.last_answered_arrival > waiter.since + waited / 2;
            queue.limit.on_timed_out(now, waiter.position, waited, was_overtaken);
            self.review_at.get_or_insert(now + OVERLOAD_REVIEW_INTERVAL);
        }
    }

    fn release_keys(&mut self, connection: Token) {
        for key in self.keys.remove(&connection).unwrap_or_default() {
            match self.writers.get_mut(&key) {
                Some(writers) if *writers > 1 => *writers -= 1,
                _ => {
                    self.writers.remove(&key);
                }
            }
        }
    }

    /// Keeps counting a write whose connection has ended, because later requests still queue behind it.
    pub(crate) fn add_orphan(&mut self, connection: Token, waiter: Waiter) {
        self.orphans.insert(connection, waiter);
    }

    /// Notes an outcome for a connection that has ended.
    #[cold]
    pub(crate) fn end_orphan(&mut self, now: Instant, connection: Token, ending: Ending) {
        if let Some(waiter) = self.orphans.remove(&connection) {
            self.end(now, connection, waiter, ending);
        }
    }

    /// Notes that the client of a request has left.
    pub(crate) fn on_given_up(&mut self, now: Instant, waiter: Waiter) {
        if !self.is_on {
            return;
        }
        self.limit(waiter.kind).on_given_up(now, waiter.position, now.since(waiter.since));
        self.review_at.get_or_insert(now + OVERLOAD_REVIEW_INTERVAL);
    }

    /// See [`Limit::on_refused`].
    pub(crate) fn on_refused(&mut self, now: Instant, kind: RequestKind, connection: Option<Token>) -> bool {
        self.limit(kind).on_refused(now, connection)
    }

    /// True while the refusal on this connection must be held back.
    pub(crate) fn is_probing(&self, kind: RequestKind, connection: Token) -> bool {
        self.queues[kind as usize].limit.is_probing(connection)
    }

    pub(crate) fn on_probe_given_up(&mut self, now: Instant, kind: RequestKind, connection: Token) {
        self.limit(kind).on_probe_given_up(now, connection);
    }

    /// Reviews all limits; see [`Limit::review`].
    pub(crate) fn review(&mut self, now: Instant, is_stalled: bool) -> Changes {
        let mut changes = Changes::default();
        for kind in RequestKind::ALL {
            let review = self.limit(kind).review(now, is_stalled);
            changes.begun.extend(review.begun.map(|timeout| (kind, timeout)));
            changes.probed.extend(review.probed);
        }
        let is_observing = self.queues.iter().any(|queue| queue.limit.is_observing());
        self.review_at = is_observing.then(|| now + OVERLOAD_REVIEW_INTERVAL);
        changes
    }

    /// Returns the limit of each kind, for the metrics.
    pub(crate) fn reports(&self) -> LimitReports {
        self.queues.each_ref().map(|queue| queue.limit.report())
    }

    /// True if no request of an open connection is counted.
    pub(crate) fn has_only_orphans(&self) -> bool {
        let total: u32 = self.queues.iter().map(|queue| queue.total).sum();
        total as usize == self.orphans.len() && self.keys.len() <= self.orphans.len()
    }
}
