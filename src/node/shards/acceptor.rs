//! The local replica's part in ordering writes: it reports its newest versions, assigns versions above those of other
//! replicas, and makes Paxos promises.

use std::rc::Rc;

use super::{OnCommit, PendingOp, Shards};
use crate::base::hash::KeyHash;
use crate::base::limits::CLOCK_SKEW_MAX;
use crate::base::record::Row;
use crate::base::version::Version;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{CoreRequest, LocalRequest, PromiseCheck, Reply, VersionBound};
use crate::node::shared::failure::Failure;
use crate::store::Store;

/// The number of keys that a task looks up between two yields.
const LOOKUPS_PER_YIELD: usize = 128;

impl Shards {
    /// The time against which expiry is tested: the wall clock of this loop iteration or, if that is skewed, the clock
    /// of most members.
    pub(crate) fn now_ms(&self) -> u64 {
        self.wall_ms.saturating_add_signed(self.skew_ms.unwrap_or(0))
    }

    /// The highest version that this core's clock is willing to follow.
    pub(crate) fn horizon(&self) -> Version {
        let ahead = Version::at_ms(self.wall_ms + CLOCK_SKEW_MAX.as_millis() as u64);
        Version { origin: u32::MAX, ..ahead.max(self.clock.current()) }
    }

    /// Assigns a version above `seen`, regardless of the clocks.
    pub(crate) fn next_version_above(&mut self, seen: Version) -> Version {
        if self.skew_ms.is_none() && seen <= self.horizon() {
            self.clock.observe(seen);
            return self.next_version();
        }
        let seen = seen.max(Version::at_ms(self.now_ms()));
        self.clock.version_above(seen, self.rt.entropy())
    }

    /// Assigns `count` versions above `seen` that have consecutive timestamps, and returns the highest.
    pub(crate) fn reserve_versions_above(&mut self, seen: Version, count: u64) -> Version {
        let lowest = self.next_version_above(seen);
        let highest = Version { hlc: lowest.hlc + (count - 1), ..lowest };
        // The clock does not follow a version that was assigned far ahead of it.
        if lowest == self.clock.current() {
            self.clock.observe(highest);
        }
        highest
    }

    /// Finds a version that none of these keys exceeds on this node. If the result is not returned, it is delivered
    /// later as a reply. `bootstrapping` is true if the local replica is known to be bootstrapping.
    pub(crate) fn newest_version(
        &mut self,
        keys: &[&[u8]],
        horizon: Version,
        bootstrapping: bool,
        reply_to: ReplyTo,
    ) -> Option<Result<VersionBound, Failure>> {
        let shards = self.owners.shards();
        let partitioner = self.partitioner();
        let shard_of = |key: &[u8]| partitioner.hash(key).shard(shards);
        let first = keys.first().map_or(0, |key| shard_of(key));
        if keys.iter().skip(1).all(|key| shard_of(key) == first) {
            return self.newest_version_in(first, keys, horizon, bootstrapping, reply_to);
        }
        let mut keys = keys.to_vec();
        keys.sort_by_cached_key(|key| shard_of(key));
        let parts = keys.chunk_by(|a, b| shard_of(a) == shard_of(b));
        let reply_to = self.gather(reply_to, parts.clone().count(), Reply::VersionBound(Ok(VersionBound::default())));
        for part in parts {
            if let Some(bound) = self.newest_version_in(shard_of(part[0]), part, horizon, bootstrapping, reply_to) {
                self.reply_soon(reply_to, Reply::VersionBound(bound));
            }
        }
        None
    }

    /// Like [`Shards::newest_version`], for keys of one shard. The newest version of the whole shard is known without a
    /// lookup. Keys are looked up only if that version is beyond the horizon, so that one row from a runaway clock does
    /// not push the versions of all other keys into the future.
    #[inline]
    pub(super) fn newest_version_in(
        &mut self,
        shard: u16,
        keys: &[impl AsRef<[u8]>],
        horizon: Version,
        bootstrapping: bool,
        reply_to: ReplyTo,
    ) -> Option<Result<VersionBound, Failure>> {
        let owned = || keys.iter().map(|key| Box::from(key.as_ref())).collect::<Vec<_>>();
        let Some(store) = self.local(shard) else {
            let request = CoreRequest::Local(LocalRequest::Newest { shard, keys: owned(), horizon, bootstrapping });
            return self.remote_owner(shard).map(|core| self.send_request(core, reply_to, request)).err().map(Err);
        };
        let shard_newest = store.newest_version();
        let bootstrapping = bootstrapping || store.is_wiped();
        if shard_newest <= horizon {
            return Some(Ok(VersionBound { version: shard_newest, bootstrapping }));
        }
        self.look_up_newest(Rc::clone(store), owned(), bootstrapping, reply_to);
        None
    }

    /// Finds the newest version of `keys` in a task, and delivers it as a reply.
    #[cold]
    fn look_up_newest(&self, store: Rc<Store>, keys: Vec<Box<[u8]>>, bootstrapping: bool, reply_to: ReplyTo) {
        let shard_newest = store.newest_version();
        let rt = self.rt.clone();
        let mailbox = Rc::clone(&self.mailbox);
        let generation = Rc::clone(&self.generation);
        self.rt.spawn(async move {
            let _held = generation;
            let mut version = Version::ZERO;
            for (count, key) in (1..).zip(&keys) {
                let found = store.version_from_disk(key, KeyHash::of(key)).await;
                let found = found.map(|version| version.unwrap_or(Version::ZERO));
                let found = found.map(|row| store.acceptor.promised_above(key, row).unwrap_or(row));
                version = version.max(found.unwrap_or(shard_newest));
                if count % LOOKUPS_PER_YIELD == 0 {
                    rt.yield_now().await;
                }
            }
            mailbox.push((reply_to, Reply::VersionBound(Ok(VersionBound { version, bootstrapping }))));
        });
    }

    /// Promises a ballot on the core that owns the key. When the promise is durable, the reply carries the key's newest
    /// row. If `only_adds_data` is true, the round can only add data, so a full disk refuses the promise.
    pub(crate) fn promise(
        &mut self,
        key: Box<[u8]>,
        ballot: Version,
        only_adds_data: bool,
        reply_to: ReplyTo,
    ) -> Result<(), Failure> {
        let shard = self.partitioner().hash(&key).shard(self.owners.shards());
        let Some(store) = self.local(shard).map(Rc::clone) else {
            let core = self.remote_owner(shard)?;
            self.send_request(
                core,
                reply_to,
                CoreRequest::Local(LocalRequest::Promise { key, ballot, only_adds_data }),
            );
            return Ok(());
        };
        if only_adds_data {
            self.check_room_for(shard, &key)?;
        }
        self.observe(ballot);
        if let Some(own) = store.acceptor.refusing_round(&store, &key, matches!(reply_to, ReplyTo::Coordinator(_))) {
            self.reply_soon(reply_to, Reply::Got(Err(Failure::Preempted(own))));
            return Ok(());
        }
        let ticket = self.tickets.reserve();
        let taken = store.acceptor.promise(&store, &key, ballot, ticket);
        self.tickets.put_back(ticket, PendingOp::Promised { reply_to, key, ballot, since_ms: self.wall_ms });
        taken.map_err(|refused| self.on_log_refused(shard, ticket, refused))
    }

    /// Promises the ballot of this node's fast round over the row with the version `over`. Returns false if the key is
    /// not free for that. Otherwise a reply follows when the promise is durable.
    pub(crate) fn begin_own_round(
        &mut self,
        shard: u16,
        key: &[u8],
        over: Version,
        ballot: Version,
        reply_to: ReplyTo,
    ) -> bool {
        let Some(store) = self.store_for_fast_round(shard, key, over, ballot) else {
            return false;
        };
        self.observe(ballot);
        let logged = PendingOp::Logged { reply_to, on_commit: OnCommit::Applied, since_ms: self.wall_ms };
        let ticket = self.tickets.insert(logged);
        let taken = store.acceptor.begin_own_round(&store, key, ballot, ticket);
        taken.map_err(|refused| self.on_log_refused(shard, ticket, refused)).is_ok()
    }

    /// Promises the ballot of a peer's fast round and stores its row, in one step. Returns false if the key is not free
    /// for that. Otherwise a reply follows when the row is durable.
    pub(crate) fn accept_over(
        &mut self,
        shard: u16,
        row: Row<'_>,
        over: Version,
        reply_to: ReplyTo,
    ) -> Result<bool, Failure> {
        let Some(store) = self.store_for_fast_round(shard, row.key, over, row.entry.version) else {
            return Ok(false);
        };
        self.apply(shard, &[row], PromiseCheck::Enforce, reply_to)?;
        store.acceptor.promise_with_row(row.key, row.entry.version);
        // A read would meet the promise, and make the key's proposer begin a needless round.
        store.hold_reads(row.key);
        Ok(true)
    }

    fn store_for_fast_round(&self, shard: u16, key: &[u8], over: Version, ballot: Version) -> Option<Rc<Store>> {
        let store = self.local(shard).filter(|store| !store.is_wiped())?;
        // Requests that have waited for an intent go first.
        let has_waiters = self.intent_waiters.contains_key(&KeyHash::of(key).fingerprint());
        (!has_waiters && store.acceptor.allows_fast_round(store, key, over, ballot)).then(|| Rc::clone(store))
    }
}
