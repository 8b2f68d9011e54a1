//! Serves the requests for a shard's change feed, and holds them while there are no changes.
//!
//! Every `FEED_WAIT`, all waiting requests get an empty reply. This advances their positions and removes the requests
//! of subscribers that have gone, so no request ever needs to be cancelled.
//!
//! This file also drives each feed's expiry index: it adds expired keys to the feed, and runs the scans that fill the
//! index.

use std::cell::{Cell, RefMut};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::Shards;
use crate::base::changefeed::{FeedPosition, FeedRequest};
use crate::base::hash::Map;
use crate::base::limits::{FEED_LINGER, FEED_WAIT, FEED_WAITERS_BYTES_MAX};
use crate::base::slices::SLICES_BYTES;
use crate::base::time::Instant;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{CoreRequest, LocalRequest, Reply};
use crate::node::shared::failure::Failure;
use crate::store::Store;
use crate::store::feed::{Feed, FeedMemory};

/// The shortest interval between two polls of the expiry indexes.
const EXPIRY_POLL_MIN: Duration = Duration::from_millis(10);
/// The longest interval between two polls of the expiry indexes.
const EXPIRY_POLL_MAX: Duration = Duration::from_millis(250);
/// The maximum number of expired keys that a core adds to its feeds in one poll. Watches can keep up with this rate, so
/// keys that expire together do not overflow a feed.
const EXPIRED_KEYS_PER_POLL: usize = 2048;

/// A request for changes.
struct Subscriber {
    reply_to: ReplyTo,
    request: Box<FeedRequest>,
}

/// The change feed requests that wait on one core.
#[derive(Default)]
pub(super) struct Subscribers {
    /// The queue of each shard that has a feed.
    queues: BTreeMap<u16, ShardQueue>,
    /// The memory held by the waiting requests.
    bytes: usize,
    /// When all waiting requests are answered next, or `None` if there is no feed.
    release_at: Option<Instant>,
    /// When the expiry indexes are polled next, or `None` while there is no subscription.
    expiries_at: Option<Instant>,
    /// The part of `MemoryUsage::scans` that the expiry indexes hold.
    expiry_bytes: usize,
    /// True while the task that scans for expiries is running. A core has only one.
    is_scanning: Rc<Cell<bool>>,
}

/// The requests that wait for changes of one shard.
#[derive(Default)]
struct ShardQueue {
    /// By the id of their follower. Only members of the previous release have several under one id.
    waiting: Map<u64, Vec<Subscriber>>,
    /// No waiting request needs a change before this position.
    seen: FeedPosition,
    /// The time of the latest request.
    last_request_at: Instant,
}

fn bytes_of(request: &FeedRequest) -> usize {
    let slices = request.slices.as_ref().map_or(0, |_| SLICES_BYTES);
    size_of::<Subscriber>() + size_of::<FeedRequest>() + 2 * request.keys.prefix.len() + slices
}

impl ShardQueue {
    fn add(&mut self, subscriber: Subscriber) {
        if self.waiting.is_empty() {
            self.seen = subscriber.request.from;
        }
        self.waiting.entry(subscriber.request.follower_id()).or_default().push(subscriber);
    }

    /// Removes and returns the requests that may have a matching change, or all requests if `all` is set.
    fn take(&mut self, feed: Option<&Feed>, all: bool) -> Vec<Subscriber> {
        let mut taken = Vec::new();
        let from = self.seen;
        match feed.and_then(|feed| Some((feed, feed.since(from)?))).filter(|_| !all) {
            Some((feed, keys)) => {
                for (number, key) in keys {
                    self.seen.number = number + 1;
                    feed.visit_followers(key, |id| {
                        if self.waiting.get(&id).is_some_and(|some| some[0].request.from.number <= number) {
                            taken.extend(self.waiting.remove(&id).unwrap_or_default());
                        }
                    });
                }
            }
            None => taken.extend(std::mem::take(&mut self.waiting).into_values().flatten()),
        }
        for Subscriber { request, .. } in &mut taken {
            let position = &mut request.from;
            if position.feed == from.feed {
                position.number = position.number.max(from.number);
            }
        }
        taken
    }
}

impl Shards {
    /// Requests the changes of a shard from the core that owns it.
    pub(crate) fn read_changes(&mut self, mut request: Box<FeedRequest>, reply_to: ReplyTo) {
        let shard = request.shard;
        if !self.owns(shard) {
            let core = self.owners.core_of(shard);
            return self.send_request(core, reply_to, CoreRequest::Local(LocalRequest::Changes(request)));
        }
        let now = self.rt.now();
        let queue = self.subscribers.queues.entry(shard).or_default();
        queue.last_request_at = now;
        let seen = queue.seen;
        let replaced = request.follower.as_ref().and_then(|update| queue.waiting.remove(&update.id));
        for replaced in replaced.unwrap_or_default() {
            // None of the keys that it has waited through was wanted then, so a new range is spared them too.
            if request.from.feed == seen.feed && replaced.request.from.feed == seen.feed {
                request.from.number = request.from.number.max(seen.number).max(replaced.request.from.number);
            }
            self.subscribers.bytes -= bytes_of(&replaced.request);
            self.reply_soon(replaced.reply_to, Reply::Changes(Err(Failure::Busy)));
        }
        self.subscribers.release_at.get_or_insert(now + FEED_WAIT);
        let may_wait = request.waits;
        self.serve_subscriber(Subscriber { reply_to, request }, may_wait);
    }

    fn serve_subscriber(&mut self, mut subscriber: Subscriber, may_wait: bool) {
        let reply_to = subscriber.reply_to;
        let request = &mut *subscriber.request;
        let now = self.rt.now();
        let store = self.local(request.shard).filter(|_| !self.rt.stop().is_raised());
        let Some(store) = store.map(Rc::clone) else {
            return self.reply_soon(reply_to, Reply::Changes(Err(self.not_open_failure(request.shard))));
        };
        let adds_ranges = request.follower.as_ref().is_some_and(|update| !update.added.is_empty());
        let feed_clock_ms = self.feed_of(&store).subscribe(request, now);
        let clock_ms = request.subscribes.then_some(feed_clock_ms);
        if clock_ms.is_some() && request.durable.is_some() {
            store.feed.mark_if_due(&store);
        }
        let page = self.feed_of(&store).page(self.partitioner(), request);
        if adds_ranges || page.response.lost {
            // The subscription may be new, and need a scan.
            let soon = now + EXPIRY_POLL_MIN;
            let at = self.subscribers.expiries_at.get_or_insert(soon);
            *at = soon.min(*at);
        }
        if may_wait && page.keys.is_empty() && !page.response.lost {
            if self.subscribers.bytes >= FEED_WAITERS_BYTES_MAX {
                return self.reply_soon(reply_to, Reply::Changes(Err(Failure::Busy)));
            }
            request.from = page.response.next;
            self.subscribers.bytes += bytes_of(request);
            let queue = self.subscribers.queues.entry(request.shard).or_default();
            return queue.add(subscriber);
        }
        let mailbox = Rc::clone(&self.mailbox);
        let logger = self.logger.clone();
        self.rt.start(async move {
            let answer = store.feed.respond(&store, &subscriber.request, page, clock_ms).await;
            let answer = answer.map(Box::new).map_err(|error| logger.unreadable(&error));
            mailbox.push((reply_to, Reply::Changes(answer)));
        });
    }

    /// The feed of a shard. Its ring buffer and its ranges each get an eighth of the memory budget for requests.
    fn feed_of<'s>(&self, store: &'s Store) -> RefMut<'s, Feed> {
        let per_core = self.rt.memory_pool().size() as usize / 8 / self.owners.cores();
        let memory = FeedMemory {
            ring_bytes: per_core.min(self.shared.tunables.feed_bytes_per_core_max) / self.slots.len(),
            expiry_bytes: per_core.min(self.shared.tunables.expiry_index_bytes_per_core_max) / self.slots.len(),
        };
        store.complete_record();
        store.feed.get_or_start(&self.rt, memory, self.now_ms())
    }

    /// When [`Shards::poll_subscribers`] must run next even if nothing is written.
    pub(crate) fn subscribers_due_at(&self) -> Option<Instant> {
        let release_at = self.subscribers.release_at?;
        let expiries_at = self.subscribers.expiries_at.unwrap_or(release_at);
        Some(release_at.min(expiries_at))
    }

    /// Answers the requests that have a matching change or have waited long enough. Called once per loop iteration.
    pub(crate) fn poll_subscribers(&mut self, now: Instant) {
        let Some(release_at) = self.subscribers.release_at else {
            return;
        };
        if self.subscribers.expiries_at.is_some_and(|at| at <= now) {
            self.poll_expiries(now);
        }
        let all = release_at <= now || self.rt.stop().is_raised();
        let mut queues = std::mem::take(&mut self.subscribers.queues);
        let mut taken = Vec::new();
        queues.retain(|shard, queue| {
            let store = self.local(*shard);
            if let Some(store) = store.filter(|_| all) {
                self.feed_of(store).drop_idle_subscriptions(now);
            }
            if !queue.waiting.is_empty() {
                let feed = store.map(|store| self.feed_of(store));
                taken.append(&mut queue.take(feed.as_deref(), all));
            } else if now.since(queue.last_request_at) >= FEED_LINGER {
                store.into_iter().for_each(|store| store.feed.end());
                return false;
            }
            true
        });
        self.subscribers.queues = queues;
        if all {
            let has_feeds = !self.subscribers.queues.is_empty();
            self.subscribers.release_at = has_feeds.then_some(now + FEED_WAIT);
            if !has_feeds {
                self.count_expiry_bytes(0);
            }
        }
        for subscriber in taken {
            self.subscribers.bytes -= bytes_of(&subscriber.request);
            self.serve_subscriber(subscriber, false);
        }
    }

    /// Adds expired keys to the feeds, starts the scans and marks that are needed, and schedules the next poll.
    fn poll_expiries(&mut self, now: Instant) {
        let shards = self.subscribers.queues.keys();
        let keys_max = EXPIRED_KEYS_PER_POLL.div_ceil(shards.len().max(1));
        let mut delay = EXPIRY_POLL_MAX;
        let mut bytes = 0;
        let mut to_scan = Vec::new();
        for store in shards.filter_map(|shard| self.local(*shard)) {
            let mut feed = self.feed_of(store);
            if let Some(next_in_ms) = feed.push_expired(keys_max) {
                delay = delay.min(Duration::from_millis(next_in_ms));
            }
            if feed.begin_scans() {
                delay = Duration::ZERO;
                to_scan.push(Rc::downgrade(store));
            }
            bytes += feed.expiry_bytes();
            if feed.has_marks() {
                drop(feed);
                store.feed.mark_if_due(store);
            }
        }
        self.count_expiry_bytes(bytes);
        self.subscribers.expiries_at = (bytes > 0).then(|| now + delay.max(EXPIRY_POLL_MIN));
        if !to_scan.is_empty() && !self.subscribers.is_scanning.replace(true) {
            let rt = self.rt.clone();
            let is_scanning = Rc::clone(&self.subscribers.is_scanning);
            self.rt.spawn(async move {
                for store in to_scan.iter().filter_map(Weak::upgrade) {
                    store.feed.scan_for_expiries(&store).await;
                    rt.yield_now().await;
                }
                is_scanning.set(false);
            });
        }
    }

    fn count_expiry_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.subscribers.expiry_bytes, bytes);
        self.memory.scans.update(|sum| sum + bytes - before);
    }
}
