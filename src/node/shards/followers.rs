//! Answers those who ask a shard for its changes, and keeps them waiting while there are none.
//!
//! Every `FOLLOW_WAIT` all who wait are answered, with nothing. That moves their positions on and clears out those who
//! have gone, so no request is ever cancelled.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::Shards;
use crate::base::follow::{Follow, Position};
use crate::base::hash::Map;
use crate::base::limits::{FEED_BYTES_PER_CORE_MAX, FEED_LINGER, FOLLOW_WAIT, FOLLOWERS_BYTES_MAX};
use crate::base::slices::SLICES_BYTES;
use crate::base::time::Instant;
use crate::node::mailbox::Asker;
use crate::node::mesh::{Ask, Failure, OwnCopy, Reply};
use crate::store::feed::Feed;

type Follower = (Asker, Box<Follow>);

/// Of one core.
#[derive(Default)]
pub(super) struct Followers {
    /// The shards that have a feed.
    queues: BTreeMap<u16, Queue>,
    bytes: usize,
    /// `None`: there is no feed.
    release_at: Option<Instant>,
}

/// Who waits for one shard.
#[derive(Default)]
struct Queue {
    by_prefix: Map<Box<[u8]>, Vec<Follower>>,
    /// Of the prefixes that are no whole keys: a write costs a lookup for each, however many wait.
    lengths: BTreeSet<usize>,
    /// Nobody who waits wants a change before this.
    seen: Position,
    asked_at: Instant,
}

fn bytes_of(follow: &Follow) -> usize {
    let slices = follow.slices.as_ref().map_or(0, |_| SLICES_BYTES);
    size_of::<Follower>() + size_of::<Follow>() + 2 * follow.keys.prefix.len() + slices
}

impl Queue {
    fn add(&mut self, asker: Asker, follow: Box<Follow>) {
        if self.by_prefix.is_empty() {
            self.seen = follow.from;
        }
        if !follow.keys.exact {
            self.lengths.insert(follow.keys.prefix.len());
        }
        self.by_prefix
            .entry(follow.keys.prefix.clone())
            .or_default()
            .push((asker, follow));
    }

    /// Takes out those for whom there is a change, or `all`.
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
        for (_, follow) in &mut taken {
            if follow.from.feed == from.feed {
                follow.from.number = follow.from.number.max(from.number);
            }
        }
        taken
    }

    fn take_for(&mut self, number: u64, key: &[u8], taken: &mut Vec<Follower>) {
        for length in self.lengths.range(..key.len()).chain([&key.len()]) {
            if let Some(some) = self.by_prefix.get_mut(&key[..*length]) {
                taken.extend(
                    some.extract_if(.., |(_, it)| it.from.number <= number && it.wants(key)),
                );
            }
        }
    }
}

impl Shards {
    /// Asks a shard for its changes, whichever core owns it.
    pub(crate) fn follow(&mut self, follow: Box<Follow>, asker: Asker) {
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
        let may_wait = follow.waits;
        self.serve_follower((asker, follow), may_wait);
    }

    fn serve_follower(&mut self, (asker, mut follow): Follower, may_wait: bool) {
        let store = self
            .local(follow.shard)
            .filter(|_| !self.rt.stop().is_raised());
        let Some(store) = store.map(Rc::clone) else {
            return self.reply_soon(asker, Reply::Followed(Err(self.absence(follow.shard))));
        };
        let (keys, answer) = store.feed(self.feed_bytes_max()).page(&follow);
        if may_wait && keys.is_empty() && !answer.lost {
            if self.followers.bytes >= FOLLOWERS_BYTES_MAX {
                return self.reply_soon(asker, Reply::Followed(Err(Failure::Busy)));
            }
            follow.from = answer.next;
            self.followers.bytes += bytes_of(&follow);
            return self
                .followers
                .queues
                .entry(follow.shard)
                .or_default()
                .add(asker, follow);
        }
        let (mailbox, logger) = (Rc::clone(&self.mailbox), self.logger.clone());
        self.rt.start(async move {
            let answer = store.look_up((keys, answer), follow.waits).await;
            let answer = answer
                .map(Box::new)
                .map_err(|error| logger.unreadable(&error));
            mailbox.push((asker, Reply::Followed(answer)));
        });
    }

    fn feed_bytes_max(&self) -> usize {
        let of_core = self.rt.room().size() as usize / 8 / self.owners.cores();
        of_core.min(FEED_BYTES_PER_CORE_MAX) / self.places.len()
    }

    /// When [`Shards::look_at_followers`] is due although nothing is written.
    pub(crate) fn followers_due_at(&self) -> Option<Instant> {
        self.followers.release_at
    }

    /// Answers those for whom something was written, or who have waited long enough. Called once per turn.
    pub(crate) fn look_at_followers(&mut self, now: Instant) {
        let Some(release_at) = self.followers.release_at else {
            return;
        };
        let all = release_at <= now || self.rt.stop().is_raised();
        let (mut queues, mut taken) = (std::mem::take(&mut self.followers.queues), Vec::new());
        queues.retain(|shard, queue| {
            let store = self.local(*shard);
            if !queue.by_prefix.is_empty() {
                let feed = store.map(|store| store.feed(self.feed_bytes_max()));
                taken.append(&mut queue.take(feed.as_deref(), all));
            } else if now.since(queue.asked_at) >= FEED_LINGER {
                store.into_iter().for_each(|store| store.end_feed());
                return false;
            }
            true
        });
        if all {
            self.followers.release_at = (!queues.is_empty()).then_some(now + FOLLOW_WAIT);
        }
        self.followers.queues = queues;
        for follower in taken {
            self.followers.bytes -= bytes_of(&follower.1);
            self.serve_follower(follower, false);
        }
    }
}
