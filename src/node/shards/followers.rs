//! Serves long-poll requests for a shard's change feed, and holds them while there are no changes.
//!
//! Every `FOLLOW_WAIT`, all waiting requests get an empty reply. This advances their positions and removes the requests
//! of subscribers that have gone, so no request ever needs to be cancelled.
//!
//! This file also drives each feed's expiry index: it adds expired keys to the feed, and runs the scans that fill the
//! index.

use std::cell::{Cell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::Shards;
use crate::base::follow::{Follow, Position};
use crate::base::hash::Map;
use crate::base::limits::{
    FEED_BYTES_PER_CORE_MAX, FEED_LINGER, FOLLOW_WAIT, FOLLOWERS_BYTES_MAX, SCAN_BYTES_PER_CORE_MAX,
};
use crate::base::slices::SLICES_BYTES;
use crate::base::time::Instant;
use crate::node::mailbox::Asker;
use crate::node::mesh::{Ask, Failure, OwnCopy, Reply};
use crate::store::Store;
use crate::store::feed::{Feed, FeedMemory};

/// The shortest interval between two polls of the expiry indexes.
const EXPIRY_PAUSE_MIN: Duration = Duration::from_millis(10);
/// The longest interval between two polls of the expiry indexes.
const EXPIRY_PAUSE_MAX: Duration = Duration::from_millis(250);
/// The maximum number of expired keys that a core adds to its feeds in one poll. Watches can keep up with this rate, so
/// keys that expire together do not overflow a feed.
const EXPIRED_KEYS_PER_LOOK: usize = 2048;

/// A request for changes.
struct Follower {
    asker: Asker,
    follow: Box<Follow>,
    /// True if the request subscribes to expiries.
    subscribes: bool,
}

/// The change feed requests that wait on one core.
#[derive(Default)]
pub(super) struct Followers {
    /// The queue of each shard that has a feed.
    queues: BTreeMap<u16, Queue>,
    /// The memory held by the waiting requests.
    bytes: usize,
    /// When all waiting requests are answered next, or `None` if there is no feed.
    release_at: Option<Instant>,
    /// When the expiry indexes are polled next, or `None` while there is no subscription.
    expiries_at: Option<Instant>,
    /// The part of `Memory::scans` that the expiry indexes hold.
    expiry_bytes: usize,
    /// True while the task that scans for expiries is running. A core has only one.
    is_scanning: Rc<Cell<bool>>,
}

/// The requests that wait for changes of one shard.
#[derive(Default)]
struct Queue {
    by_prefix: Map<Box<[u8]>, Vec<Follower>>,
    /// The lengths of the watched prefixes, not counting exact keys. A write costs one lookup for each length, however
    /// many requests wait.
    lengths: BTreeSet<usize>,
    /// No waiting request needs a change before this position.
    seen: Position,
    /// The time of the latest request.
    asked_at: Instant,
}

fn bytes_of(follow: &Follow) -> usize {
    let slices = follow.slices.as_ref().map_or(0, |_| SLICES_BYTES);
    size_of::<Follower>() + size_of::<Follow>() + 2 * follow.keys.prefix.len() + slices
}

impl Queue {
    fn add(&mut self, follower: Follower) {
        let follow = &follower.follow;
        if self.by_prefix.is_empty() {
            self.seen = follow.from;
        }
        if !follow.keys.exact {
            self.lengths.insert(follow.keys.prefix.len());
        }
        self.by_prefix
            .entry(follow.keys.prefix.clone())
            .or_default()
            .push(follower);
    }

    /// Removes and returns the requests that have a matching change, or all requests if `all` is set.
    fn take(&mut self, feed: Option<&Feed>, all: bool) -> Vec<Follower> {
        let (mut taken, from) = (Vec::new(), self.seen);
        match feed.and_then(|feed| feed.since(from)).filter(|_| !all) {
            Some(keys) => {
                for (number, key) in keys {
                    self.seen.number = number + 1;
                    self.take_for(number, key, &mut taken);
                }
            }
            None => {
                self.lengths.clear();
                taken.extend(std::mem::take(&mut self.by_prefix).into_values().flatten());
            }
        }
        for Follower { follow, .. } in &mut taken {
            if follow.from.feed == from.feed {
                follow.from.number = follow.from.number.max(from.number);
            }
        }
        taken
    }

    fn take_for(&mut self, number: u64, key: &[u8], taken: &mut Vec<Follower>) {
        for length in self.lengths.range(..key.len()).chain([&key.len()]) {
            if let Some(some) = self.by_prefix.get_mut(&key[..*length]) {
                taken.extend(some.extract_if(.., |it| {
                    it.follow.from.number <= number && it.follow.wants(key)
                }));
            }
        }
    }
}

impl Shards {
    /// Requests the changes of a shard from the core that owns it.
    pub(crate) fn follow(&mut self, mut follow: Box<Follow>, asker: Asker) {
        if !self.is_ours(follow.shard) {
            let core = self.owners.core_of(follow.shard);
            return self.ask(core, asker, Ask::Own(OwnCopy::Follow(follow)));
        }
        let now = self.rt.now();
        self.followers
            .queues
            .entry(follow.shard)
            .or_default()
            .asked_at = now;
        self.followers.release_at.get_or_insert(now + FOLLOW_WAIT);
        let (may_wait, subscribes) = (follow.waits, follow.from.take_subscription());
        self.serve_follower(
            Follower {
                asker,
                follow,
                subscribes,
            },
            may_wait,
        );
    }

    fn serve_follower(&mut self, mut follower: Follower, may_wait: bool) {
        let (asker, follow, now) = (follower.asker, &mut follower.follow, self.rt.now());
        let store = self
            .local(follow.shard)
            .filter(|_| !self.rt.stop().is_raised());
        let Some(store) = store.map(Rc::clone) else {
            return self.reply_soon(asker, Reply::Followed(Err(self.absence(follow.shard))));
        };
        let mut feed = self.feed_of(&store);
        let clock_ms = follower
            .subscribes
            .then(|| feed.subscribe(follow, now))
            .flatten();
        let (keys, answer) = feed.page(follow);
        drop(feed);
        if clock_ms.is_some() && answer.lost {
            // The subscription may be new, and need a scan.
            let soon = now + EXPIRY_PAUSE_MIN;
            let at = self.followers.expiries_at.get_or_insert(soon);
            *at = soon.min(*at);
        }
        if may_wait && keys.is_empty() && !answer.lost {
            if self.followers.bytes >= FOLLOWERS_BYTES_MAX {
                return self.reply_soon(asker, Reply::Followed(Err(Failure::Busy)));
            }
            follow.from = answer.next;
            self.followers.bytes += bytes_of(follow);
            let queue = self.followers.queues.entry(follow.shard).or_default();
            return queue.add(follower);
        }
        let (mailbox, logger) = (Rc::clone(&self.mailbox), self.logger.clone());
        let is_small = follow.waits;
        self.rt.start(async move {
            let answer = store.look_up((keys, answer), is_small, clock_ms).await;
            let answer = answer
                .map(Box::new)
                .map_err(|error| logger.unreadable(&error));
            mailbox.push((asker, Reply::Followed(answer)));
        });
    }

    /// The feed of a shard. Its ring buffer and its expiry index each get an eighth of the memory budget for requests.
    /// The index counts towards the memory of scans, and leaves them at least half of it.
    fn feed_of<'s>(&self, store: &'s Store) -> RefMut<'s, Feed> {
        let of_core = self.rt.room().size() as usize / 8 / self.owners.cores();
        let memory = FeedMemory {
            ring_bytes: of_core.min(FEED_BYTES_PER_CORE_MAX) / self.places.len(),
            expiry_bytes: of_core.min(SCAN_BYTES_PER_CORE_MAX / 2) / self.places.len(),
        };
        store.feed(memory, self.now_ms())
    }

    /// When [`Shards::look_at_followers`] must run next even if nothing is written.
    pub(crate) fn followers_due_at(&self) -> Option<Instant> {
        let release_at = self.followers.release_at?;
        let expiries_at = self.followers.expiries_at.unwrap_or(release_at);
        Some(release_at.min(expiries_at))
    }

    /// Answers the requests that have a matching change or have waited long enough. Called once per loop iteration.
    pub(crate) fn look_at_followers(&mut self, now: Instant) {
        let Some(release_at) = self.followers.release_at else {
            return;
        };
        if self.followers.expiries_at.is_some_and(|at| at <= now) {
            self.look_at_expiries(now);
        }
        let all = release_at <= now || self.rt.stop().is_raised();
        let (mut queues, mut taken) = (std::mem::take(&mut self.followers.queues), Vec::new());
        queues.retain(|shard, queue| {
            let store = self.local(*shard);
            if let Some(store) = store.filter(|_| all) {
                self.feed_of(store).drop_idle_subscriptions(now);
            }
            if !queue.by_prefix.is_empty() {
                let feed = store.map(|store| self.feed_of(store));
                taken.append(&mut queue.take(feed.as_deref(), all));
            } else if now.since(queue.asked_at) >= FEED_LINGER {
                store.into_iter().for_each(|store| store.end_feed());
                return false;
            }
            true
        });
        self.followers.queues = queues;
        if all {
            let has_feeds = !self.followers.queues.is_empty();
            self.followers.release_at = has_feeds.then_some(now + FOLLOW_WAIT);
            if !has_feeds {
                self.count_expiry_bytes(0);
            }
        }
        for follower in taken {
            self.followers.bytes -= bytes_of(&follower.follow);
            self.serve_follower(follower, false);
        }
    }

    /// Adds expired keys to the feeds, starts the scans that are needed, and schedules the next poll.
    fn look_at_expiries(&mut self, now: Instant) {
        let shards = self.followers.queues.keys();
        let keys_max = EXPIRED_KEYS_PER_LOOK.div_ceil(shards.len().max(1));
        let (mut pause, mut bytes, mut to_scan) = (EXPIRY_PAUSE_MAX, 0, Vec::new());
        for store in shards.filter_map(|shard| self.local(*shard)) {
            let mut feed = self.feed_of(store);
            if let Some(next_in_ms) = feed.push_expired(keys_max) {
                pause = pause.min(Duration::from_millis(next_in_ms));
            }
            if feed.begin_scans() {
                pause = Duration::ZERO;
                to_scan.push(Rc::downgrade(store));
            }
            bytes += feed.expiry_bytes();
        }
        self.count_expiry_bytes(bytes);
        self.followers.expiries_at = (bytes > 0).then(|| now + pause.max(EXPIRY_PAUSE_MIN));
        if !to_scan.is_empty() && !self.followers.is_scanning.replace(true) {
            let (rt, is_scanning) = (self.rt.clone(), Rc::clone(&self.followers.is_scanning));
            self.rt.spawn(async move {
                for store in to_scan.iter().filter_map(Weak::upgrade) {
                    store.scan_for_expiries().await;
                    rt.yield_now().await;
                }
                is_scanning.set(false);
            });
        }
    }

    fn count_expiry_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.followers.expiry_bytes, bytes);
        self.memory.scans.update(|sum| sum + bytes - before);
    }
}
