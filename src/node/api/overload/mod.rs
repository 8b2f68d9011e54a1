//! Pure. Overload control: counts the requests that wait on one core, and refuses those that would be queued until
//! their clients have given up (docs/overload.md).
//!
//! Each [`Class`] of requests has its own [`Limit`]. Only the first request of a connection counts, because those
//! behind it belong to a client that already waits.

pub(crate) mod class;
mod held_distance;
mod limit;
mod patience;
mod probe;

use std::time::Duration;

use self::class::{Class, Demand};
use self::held_distance::HeldDistance;
use self::limit::{Bounds, Limit, Situation, Wait};
use self::patience::Timeout;
use crate::base::counts::Counts;
use crate::base::hash::Map;
use crate::base::limits::{OVERLOAD_REVIEW_INTERVAL, READS_WAITING_MAX, RESERVED_HOLDERS_MIN};
use crate::base::time::Instant;
use crate::node::shared::request_kind::{LimitReports, RequestKind};
use crate::rt::net::Token;

/// The reads that a limit on gets leaves free, so that reads from memory need not queue behind those from disk.
const FREE_READS: u32 = READS_WAITING_MAX as u32 / 4;

/// The waiting requests of one core, and their limits.
pub(crate) struct Overload {
    /// False if no limit ever begins.
    is_on: bool,
    /// `None` on a single node.
    cluster: Option<ClusterTimes>,
    /// By [`RequestKind`]. A class is added with its first request, and stays.
    queues: Box<[Vec<Queue>; RequestKind::ALL.len()]>,
    /// True if some class of gets has a limit.
    limits_gets: bool,
    /// The number of conditional writes and transactions in progress for each key, by its fingerprint.
    writers: Counts<u64>,
    /// The keys for which the request of a connection counts in `writers`.
    keys: Map<Token, Vec<u64>>,
    /// The requests that are still in progress although their connections have ended, each with the number of outcomes
    /// that it awaits.
    orphans: Map<Token, (Waiter, u16)>,
    /// `None` while no client gives up.
    pub review_at: Option<Instant>,
}

/// The requests of one class that are in progress.
struct Queue {
    class: Class,
    limit: Limit,
    /// The distance at the last review, or 0 while no client gives up.
    distance_ms: u16,
    /// Used only for contended keys.
    held_distance: HeldDistance,
    total: u32,
    /// Those that come from the holders of locks.
    holders: u32,
    /// By [`Client::token_index`].
    by_token: [u32; 256],
}

/// Names the queue of one class.
#[derive(Clone, Copy)]
pub(crate) struct QueueId {
    pub kind: RequestKind,
    index: u8,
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

/// A request that counts towards the limit of its class, until it is passed to [`Overload::end`].
#[derive(Clone, Copy)]
pub(crate) struct Waiter {
    pub queue: QueueId,
    pub since: Instant,
    position: u16,
    distance_ms: u16,
    token_index: u8,
    is_of_holder: bool,
}

/// How a request has ended.
#[derive(Clone, Copy)]
pub(crate) struct Ending {
    /// Also true if it was cancelled.
    pub has_failed: bool,
    pub has_client_left: bool,
}

/// What the event loop must do after a review.
#[derive(Default)]
pub(crate) struct Changes {
    /// The kinds of the limits that have begun, each with the timeout of its clients.
    pub begun: Vec<(RequestKind, Duration)>,
    /// The connections whose refusals must be sent now.
    pub probed: Vec<Token>,
    /// True if a class has got a backlog, so that the work for clients that have left must be cancelled.
    pub has_new_backlog: bool,
    /// True if requests are slow although hardly any are admitted, so the members may be further away than they seem.
    pub doubts_distance: bool,
}

/// Keeps a [`Waiter`] small, because every connection has room for one.
#[inline]
fn saturated(number: impl TryInto<u16>) -> u16 {
    number.try_into().unwrap_or(u16::MAX)
}

impl Waiter {
    fn wait_until(self, now: Instant) -> Wait {
        let distance = Duration::from_millis(self.distance_ms.into());
        Wait { length: now.since(self.since), position: self.position.into(), distance, was_served: false }
    }
}

impl Queue {
    #[cold]
    fn new(class: Class, cluster: Option<ClusterTimes>) -> Queue {
        // If reads waited longer, each would be hedged, which makes the queues of the replicas longer still.
        let timeout_max = cluster.map_or(Duration::MAX, |cluster| cluster.hedge_delay_max);
        let bounds = match class.kind {
            RequestKind::Get => Bounds { positions_max: READS_WAITING_MAX as u32 - FREE_READS, timeout_max },
            // Multi-gets leave those reads free by themselves, except for one read each.
            RequestKind::MultiGet => Bounds { positions_max: FREE_READS, timeout_max },
            _ => Bounds { positions_max: u32::MAX, timeout_max: Duration::MAX },
        };
        Queue {
            class,
            limit: Limit::new(bounds),
            distance_ms: 0,
            held_distance: HeldDistance::default(),
            total: 0,
            holders: 0,
            by_token: [0; 256],
        }
    }

    /// True if a token has fewer than half of the requests that the busy tokens have on average.
    fn has_reserve_for(&self, token_index: u8) -> bool {
        let own = self.by_token[usize::from(token_index)];
        own * 2 < self.total && own * 2 * self.by_token.iter().filter(|count| **count > 0).count() as u32 <= self.total
    }

    /// True if the holders of locks have fewer requests than the limit allows for everybody.
    fn has_reserve_for_holder(&self) -> bool {
        self.limit.positions().is_none_or(|positions| self.holders < positions.max(RESERVED_HOLDERS_MIN))
    }
}

impl Overload {
    pub(crate) fn new(is_on: bool, cluster: Option<ClusterTimes>) -> Overload {
        Overload {
            is_on,
            cluster,
            queues: Box::default(),
            limits_gets: false,
            writers: Counts::default(),
            keys: Map::default(),
            orphans: Map::default(),
            review_at: None,
        }
    }

    #[inline]
    fn queue(&self, id: QueueId) -> &Queue {
        &self.queues[id.kind as usize][usize::from(id.index)]
    }

    #[inline]
    fn queue_mut(&mut self, id: QueueId) -> &mut Queue {
        &mut self.queues[id.kind as usize][usize::from(id.index)]
    }

    #[inline(always)]
    pub(crate) fn queue_of(&mut self, class: Class) -> QueueId {
        let queues = &mut self.queues[class.kind as usize];
        let index = queues.iter().position(|queue| queue.class == class).unwrap_or(queues.len());
        if index == queues.len() {
            queues.push(Queue::new(class, self.cluster));
        }
        QueueId { kind: class.kind, index: u8::try_from(index).expect("a kind has few classes") }
    }

    #[inline]
    pub(crate) fn limits_gets(&self) -> bool {
        self.limits_gets
    }

    pub(crate) fn limited_classes(&self) -> impl Iterator<Item = Class> {
        self.queues.iter().flatten().filter(|queue| queue.limit.positions().is_some()).map(|queue| queue.class)
    }

    pub(crate) fn is_limited(&self, id: QueueId) -> bool {
        self.queue(id).limit.positions().is_some()
    }

    /// See [`Limit::is_backlogged`].
    pub(crate) fn is_backlogged(&self, id: QueueId) -> bool {
        self.queue(id).limit.is_backlogged()
    }

    /// Admits a request, or returns the queue whose limit it exceeds.
    pub(crate) fn admit(&mut self, now: Instant, client: Client, demand: Demand) -> Result<Waiter, QueueId> {
        let Demand { mut class, keys, is_of_holder } = demand;
        let writers = keys.iter().map(|key| self.writers.of(*key)).max().filter(|writers| *writers > 0);
        class.kind = match (class.kind, writers) {
            (RequestKind::Conditional, Some(_)) => RequestKind::ContendedConditional,
            (RequestKind::Transaction, Some(_)) => RequestKind::ContendedTransaction,
            (kind, _) => kind,
        };
        let id = self.queue_of(class);
        let queue = self.queue_mut(id);
        let position = writers.unwrap_or(queue.total) + 1;
        let is_admitted = queue.limit.admits(position, client.longest_wait)
            || queue.has_reserve_for(client.token_index)
            || is_of_holder && queue.has_reserve_for_holder();
        if !is_admitted {
            return Err(id);
        }
        queue.holders += u32::from(is_of_holder);
        if !keys.is_empty() {
            for key in &keys {
                self.writers.increment(*key);
            }
            let earlier = self.keys.insert(client.connection, keys);
            debug_assert!(earlier.is_none(), "only one request of a connection counts");
        }
        Ok(Waiter { position: saturated(position), is_of_holder, ..self.add(now, id, client.token_index) })
    }

    /// Counts a request whose class has no limit at present.
    #[inline]
    pub(crate) fn add(&mut self, now: Instant, id: QueueId, token_index: u8) -> Waiter {
        let queue = self.queue_mut(id);
        queue.total += 1;
        queue.by_token[usize::from(token_index)] += 1;
        let position = saturated(queue.total);
        Waiter { queue: id, since: now, position, distance_ms: queue.distance_ms, token_index, is_of_holder: false }
    }

    /// Stops counting a request. Returns how long it has waited, if it was answered while other clients gave up.
    #[inline]
    pub(crate) fn end(&mut self, now: Instant, connection: Token, waiter: Waiter, ending: Ending) -> Option<Duration> {
        if !self.keys.is_empty() {
            self.release_keys(connection);
        }
        if ending.has_failed && !ending.has_client_left {
            self.on_failed(now, waiter);
        }
        let queue = self.queue_mut(waiter.queue);
        queue.total -= 1;
        queue.holders -= u32::from(waiter.is_of_holder);
        queue.by_token[usize::from(waiter.token_index)] -= 1;
        if !queue.limit.is_observing() {
            return None;
        }
        queue.held_distance.on_request_ended(waiter.since);
        let wait = Wait { was_served: !ending.has_failed, ..waiter.wait_until(now) };
        queue.limit.measure(wait);
        if ending.has_failed || ending.has_client_left {
            return None;
        }
        queue.limit.on_answered(wait.length);
        Some(wait.length)
    }

    /// Counts a request that has timed out between the members as given up. Reads of keys that do so are held back by
    /// `WaitingReads` instead.
    #[cold]
    fn on_failed(&mut self, now: Instant, waiter: Waiter) {
        let wait = now.since(waiter.since);
        if matches!(waiter.queue.kind, RequestKind::Write | RequestKind::Batch | RequestKind::Scan)
            && self.cluster.is_some_and(|cluster| wait >= cluster.network_timeout)
        {
            self.learn_timeout(now, waiter.queue, Timeout { wait, is_own: true });
        }
    }

    fn release_keys(&mut self, connection: Token) {
        for key in self.keys.remove(&connection).unwrap_or_default() {
            self.writers.decrement(key);
        }
    }

    /// Keeps counting a request whose connection has ended, because later requests still queue behind it.
    pub(crate) fn add_orphan(&mut self, connection: Token, waiter: Waiter, awaited_outcomes: u16) {
        self.orphans.insert(connection, (waiter, awaited_outcomes));
    }

    /// Notes an outcome for a connection that has ended.
    #[cold]
    pub(crate) fn on_orphan_outcome(&mut self, now: Instant, connection: Token, has_failed: bool) {
        match self.orphans.remove(&connection) {
            Some((waiter, awaited @ 2..)) => self.add_orphan(connection, waiter, awaited - 1),
            Some((waiter, _)) => {
                self.end(now, connection, waiter, Ending { has_failed, has_client_left: true });
            }
            None => {}
        }
    }

    /// Notes that the client of a request has left.
    pub(crate) fn on_given_up(&mut self, now: Instant, waiter: Waiter) {
        self.learn_timeout(now, waiter.queue, Timeout { wait: now.since(waiter.since), is_own: false });
        // The request may end only much later.
        self.queue_mut(waiter.queue).limit.measure(waiter.wait_until(now));
    }

    fn learn_timeout(&mut self, now: Instant, id: QueueId, timeout: Timeout) {
        if self.is_on {
            let queue = self.queue_mut(id);
            queue.limit.on_given_up(now, timeout, queue.total);
            self.review_at.get_or_insert(now + OVERLOAD_REVIEW_INTERVAL);
        }
    }

    /// See [`Limit::try_probe`].
    pub(crate) fn try_probe(&mut self, now: Instant, id: QueueId, connection: Token) -> bool {
        self.queue_mut(id).limit.try_probe(now, connection)
    }

    /// True while the refusal on this connection must be held back.
    pub(crate) fn is_probing(&self, id: QueueId, connection: Token) -> bool {
        self.queue(id).limit.is_probing(connection)
    }

    pub(crate) fn on_probe_given_up(&mut self, now: Instant, id: QueueId, connection: Token) {
        self.queue_mut(id).limit.on_probe_given_up(now, connection);
    }

    /// Reviews all limits; see [`Situation`]. `distance_of` returns the time that the requests of a class take now
    /// without any queue.
    pub(crate) fn review(
        &mut self,
        now: Instant,
        is_stalled: bool,
        distance_of: impl Fn(Class) -> Duration,
    ) -> Changes {
        let mut changes = Changes::default();
        self.review_at = None;
        for queue in self.queues.iter_mut().flatten().filter(|queue| queue.limit.is_observing()) {
            let mut distance = distance_of(queue.class);
            if queue.class.is_contended() {
                distance = queue.held_distance.review(now, distance, queue.total);
            }
            let was_backlogged = queue.limit.is_backlogged();
            let review = queue.limit.review(Situation { now, in_progress: queue.total, distance, is_stalled });
            changes.begun.extend(review.begun.map(|timeout| (queue.class.kind, timeout)));
            changes.probed.extend(review.probed);
            changes.has_new_backlog |= queue.limit.is_backlogged() && !was_backlogged;
            changes.doubts_distance |= review.doubts_distance;
            if queue.limit.is_observing() {
                queue.distance_ms = saturated(distance.as_millis());
                self.review_at = Some(now + OVERLOAD_REVIEW_INTERVAL);
            } else {
                queue.distance_ms = 0;
                queue.held_distance = HeldDistance::default();
            }
        }
        let limits_gets = self.limited_classes().any(|class| class.kind == RequestKind::Get);
        self.limits_gets = limits_gets;
        changes
    }

    /// Returns the limits of each kind, for the metrics.
    pub(crate) fn reports(&self) -> LimitReports {
        let mut reports = LimitReports::default();
        for queue in self.queues.iter().flatten() {
            reports[queue.class.kind as usize].merge(queue.limit.report());
        }
        reports
    }

    /// True if no request of an open connection is counted.
    pub(crate) fn has_only_orphans(&self) -> bool {
        let total: u32 = self.queues.iter().flatten().map(|queue| queue.total).sum();
        total as usize == self.orphans.len() && self.keys.len() <= self.orphans.len()
    }
}
