//! Access to this node's local data, on whichever core a shard lives.
//!
//! Each core has one [`Shards`]. It reads and writes the core's own stores directly, and sends a request through the
//! mesh for any other shard. A caller identifies itself only by an [`Asker`], which is returned with the reply. Results
//! that are not available at once come from [`Shards::on_done`] (the write-ahead log), [`Shards::on_reply`] (another
//! core) or [`Shards::next_arrived`] (a task).
//!
//! At most `MESH_IN_FLIGHT_MAX` requests to one core may be unanswered; beyond that, clients get `503`. Scan pages and
//! change feed requests are exempt, because each scan or watch has only one for each shard, and the number of scans and
//! watches is limited.
//!
//! Other replicas are the job of `node::coordinator`, and hints that of `node::repair`.

mod apply;
mod ask;
mod compare;
mod fence;
mod followers;
pub(super) mod owners;
mod pages;
mod votes;

use std::cell::Cell;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use self::apply::Gather;
use self::followers::Followers;
use self::owners::Owners;
use self::pages::Pages;
use super::counters::{Counters, Metric, Snapshot};
use super::journal::Logger;
use super::mailbox::{Asker, Mailbox};
use super::memory::Memory;
use super::mesh::{Failure, Heed, Left, Msg, Reply};
use crate::base::hash::{KeyHash, Map};
use crate::base::limits::{BODY_COPIES, HELD_BYTES_FREE, ROOM_PATIENCE};
use crate::base::record::Row;
use crate::base::slots::Slots;
use crate::base::version::{Clock, Version};
use crate::rt::Rt;
use crate::rt::mesh::Port;
use crate::rt::net::Token;
use crate::store::completions::Done;
use crate::store::options::Options;
use crate::store::shared::Shared;
use crate::store::{Refused, Store};

pub(crate) use self::apply::newest_of_each;
pub(crate) use self::fence::Fence;

/// Gives one core access to every shard of the node.
pub(crate) struct Shards {
    pub rt: Rt,
    pub owners: Owners,
    pub shared: Rc<Shared>,
    /// The contiguous block of shards that this core owns, in order.
    places: Vec<Place>,
    pub port: Port<Msg>,
    /// The hybrid logical clock of this core.
    pub clock: Clock,
    /// The wall clock of this loop iteration, in milliseconds.
    pub wall_ms: u64,
    /// If this node's clock is skewed, how far the clocks of most members are ahead of `wall_ms`.
    pub skew_ms: Option<i64>,
    pub counters: Rc<Counters>,
    pub memory: Rc<Memory>,
    pub logger: Logger,
    /// Replies of this core's own tasks.
    mailbox: Rc<Mailbox<(Asker, Reply)>>,
    /// The operations that wait for a log or another core.
    tickets: Slots<Ticket>,
    /// For each shard of this core, the ticket of the last write that was given its version as it entered the log.
    last_stamped: Vec<Option<u64>>,
    /// The requests that wait for such a write to become durable, by its ticket.
    behind: Map<u64, Vec<Asker>>,
    /// The number of unanswered requests to each core, not counting scan pages and change feed requests.
    in_flight: Vec<usize>,
    pages: Pages,
    followers: Followers,
    /// True while this core is scanning a shard for a peer's anti-entropy request.
    comparing: Rc<Cell<bool>>,
    /// Every read that has to wait holds a clone of this. Each [`Fence`] replaces it, and can thus tell when all
    /// earlier reads have finished.
    generation: Rc<()>,
}

/// One shard of this core.
enum Place {
    Open(Rc<Store>),
    Shut(Shut),
}

/// A shard that cannot be opened, because one of its files is corrupt.
#[derive(Clone, Debug)]
pub(crate) struct Shut {
    pub why: &'static str,
    /// The options for the next attempt to open the shard.
    pub options: Options,
    /// True if the same corruption was found so often that the shard's rows count as lost.
    pub is_lost: Cell<bool>,
}

/// The operation that waits under a ticket.
enum Ticket {
    /// A request to another core. The flag is true if it reads or writes rows of the local replica.
    Asked(Asker, bool),
    /// Rows that are being written to a local log.
    Logged {
        asker: Asker,
        then: Then,
    },
    /// A Paxos promise that is being written to a local log.
    Promised {
        asker: Asker,
        key: Box<[u8]>,
        ballot: Version,
    },
    Gather(Gather),
}

/// The reply that the writer gets once its rows are durable.
#[derive(Clone, Copy)]
pub(crate) enum Then {
    /// Plain success, for rows that already had their versions.
    Applied,
    /// The version that the rows were assigned here.
    Stamped(Version),
    /// The higher ballot that had been promised when the rows arrived.
    Outbid(Version),
}

impl Shards {
    /// `origin` identifies this node and core in the versions that the core assigns.
    pub(crate) fn new(
        rt: &Rt,
        owners: Owners,
        shared: &Rc<Shared>,
        port: Port<Msg>,
        origin: u32,
        logger: Logger,
    ) -> Shards {
        Shards {
            rt: rt.clone(),
            owners,
            shared: Rc::clone(shared),
            places: Vec::new(),
            in_flight: vec![0; port.cores()],
            port,
            clock: Clock::new(origin),
            wall_ms: rt.wall_ms(),
            skew_ms: None,
            counters: Rc::default(),
            memory: Rc::new(Memory::new(rt.room())),
            logger,
            mailbox: Rc::default(),
            tickets: Slots::new(),
            last_stamped: vec![None; owners.shards_of(rt.core()).len()],
            behind: Map::default(),
            pages: Pages::default(),
            followers: Followers::default(),
            comparing: Rc::default(),
            generation: Rc::default(),
        }
    }

    /// Adds the next shard of this core's block. `newest` is its highest version. `floor` is above every version that
    /// this node has assigned, or zero if no such bound is known.
    pub(crate) fn add_store(&mut self, store: Rc<Store>, newest: Version, floor: Version) {
        self.places.push(Place::Open(store));
        match floor {
            Version::ZERO => self.clock.observe(newest),
            // Any version above the floor was assigned by another member, so the clock follows it only within the same
            // limit as at run time.
            _ => self.observe(newest),
        }
    }

    /// Records that the next shard of this core's block could not be opened with `options`, and stays closed.
    pub(crate) fn shut(&mut self, why: String, options: Options) {
        // This leaks only once for each corrupt shard of a process.
        let why = why.leak();
        let is_lost = Cell::new(false);
        self.places.push(Place::Shut(Shut {
            why,
            options,
            is_lost,
        }));
    }

    /// Replaces a failed shard with the store that has now been opened.
    pub(crate) fn reopen(&mut self, at: usize, store: Rc<Store>, newest: Version) {
        self.places[at] = Place::Open(store);
        self.observe(newest);
    }

    /// The open shards of this core, each with its index in the block.
    pub(crate) fn open(&self) -> impl Iterator<Item = (usize, &Rc<Store>)> {
        let places = self.places.iter().enumerate();
        places.filter_map(|(at, place)| match place {
            Place::Open(store) => Some((at, store)),
            Place::Shut(_) => None,
        })
    }

    /// The shards of this core that could not be opened, each with its index in the block.
    pub(crate) fn closed(&self) -> impl Iterator<Item = (usize, &Shut)> {
        let places = self.places.iter().enumerate();
        places.filter_map(|(at, place)| match place {
            Place::Open(_) => None,
            Place::Shut(shut) => Some((at, shut)),
        })
    }

    /// Removes and returns all stores, for shutdown.
    pub(crate) fn take_stores(&mut self) -> Vec<Rc<Store>> {
        let places = std::mem::take(&mut self.places).into_iter();
        let stores = places.filter_map(|place| match place {
            Place::Open(store) => Some(store),
            Place::Shut(_) => None,
        });
        stores.collect()
    }

    /// The failure to report for a shard that is not open on this core.
    pub(crate) fn absence(&self, shard: u16) -> Failure {
        match self.place(shard) {
            Some(Place::Shut(shut)) => Failure::Damaged(shut.why),
            _ => Failure::Closed,
        }
    }

    /// Returns the core that owns a shard which is not open here. Fails if that is this core, or if that core is
    /// overloaded.
    pub(crate) fn way_to(&self, shard: u16) -> Result<usize, Failure> {
        let core = self.owners.core_of(shard);
        match core == self.rt.core() {
            true => Err(self.absence(shard)),
            false => self.may_ask(core).map(|()| core),
        }
    }

    /// True if a reply from a log or another core is outstanding.
    pub(crate) fn is_busy(&self) -> bool {
        self.tickets.len() > 0
    }

    /// True if this core owns the shard, whether or not it is open.
    pub(crate) fn is_ours(&self, shard: u16) -> bool {
        self.owners.core_of(shard) == self.rt.core()
    }

    fn place(&self, shard: u16) -> Option<&Place> {
        let at = shard.checked_sub(self.first())?;
        self.places.get(usize::from(at))
    }

    /// The store of a shard, if this core owns it and it is open.
    pub(crate) fn local(&self, shard: u16) -> Option<&Rc<Store>> {
        match self.place(shard) {
            Some(Place::Open(store)) => Some(store),
            _ => None,
        }
    }

    /// The store with index `at` in this core's block, if it is open.
    pub(crate) fn store_at(&self, at: usize) -> Option<&Rc<Store>> {
        self.local(self.first() + at as u16)
    }

    /// True if a shard of this core is open and has not been wiped. Otherwise other replicas answer for it.
    pub(crate) fn has_rows(&self, shard: u16) -> bool {
        self.local(shard).is_some_and(|store| !store.is_hollow())
    }

    /// The first shard of this core's block.
    pub(crate) fn first(&self) -> u16 {
        self.owners.shards_of(self.rt.core()).start
    }

    /// Assigns a version to a write that this core coordinates.
    pub(crate) fn stamp(&mut self) -> Version {
        self.clock.stamp(self.wall_ms)
    }

    /// Advances the clock so that later versions of this core exceed `version`, unless that is far ahead of the wall
    /// clock.
    pub(crate) fn observe(&mut self, version: Version) {
        self.clock.observe_within(version, self.wall_ms);
    }

    /// Appends rows to the write-ahead log of one of this core's shards.
    pub(crate) fn log(
        &mut self,
        shard: u16,
        rows: &[Row<'_>],
        asker: Asker,
        then: Then,
    ) -> Result<(), Failure> {
        let store = self.local(shard).map(Rc::clone);
        let store = store.ok_or_else(|| self.absence(shard))?;
        // A peer with W = 1 may write faster than this disk can. Refusing its writes early makes it store hints, and
        // leaves queue space for this node's own clients.
        let is_guest = matches!(asker, Asker::Peer(_) | Asker::Gather(_));
        if is_guest && store.is_queue_half_full() {
            return Err(Failure::Busy);
        }
        let ticket = self.tickets.insert(Ticket::Logged { asker, then });
        let taken = store.write(rows, ticket);
        taken.map_err(|refused| self.take_back(shard, ticket, refused))?;
        if let Then::Stamped(_) = then {
            let at = usize::from(shard - self.first());
            self.last_stamped[at] = Some(ticket);
        }
        Ok(())
    }

    /// Frees the ticket of a write that the log has refused, and returns the failure.
    fn take_back(&mut self, shard: u16, ticket: u64, refused: Refused) -> Failure {
        self.tickets.remove(ticket);
        match refused {
            Refused::Full => self.fullness(shard),
            other => Failure::from(other),
        }
    }

    /// True if writes that were assigned versions for a local shard are not visible yet. In that case, a reply is
    /// delivered when they are.
    pub(crate) fn waits_for_log(&mut self, shard: u16, asker: Asker) -> bool {
        let last = self.last_stamped[usize::from(shard - self.first())];
        let last = last.filter(|ticket| self.tickets.get(*ticket).is_some());
        if let Some(ticket) = last {
            self.behind.entry(ticket).or_default().push(asker);
        }
        last.is_some()
    }

    /// The failure for a full disk. It includes the free space if this core's own shard is the one that rejects puts.
    pub(crate) fn fullness(&self, shard: u16) -> Failure {
        let full = self.local(shard).filter(|store| store.refuses_puts());
        let left = full.and_then(|store| store.disk_space());
        Failure::Full(left.map_or(Left::Unknown, |left| match left.free_inodes {
            0 => Left::NoInodes,
            _ => Left::Bytes(left.free_bytes),
        }))
    }

    /// Handles the completion of a log write. Returns the reply and its recipient, if the reply is ready.
    pub(crate) fn on_done(&mut self, done: Done) -> Option<(Asker, Reply)> {
        if !self.behind.is_empty() {
            for asker in self.behind.remove(&done.ticket).unwrap_or_default() {
                self.reply_soon(asker, Reply::Applied(Ok(())));
            }
        }
        let outcome = done.result.map_err(Failure::from);
        match self.tickets.remove(done.ticket)? {
            Ticket::Logged { asker, then } => {
                let reply = match then {
                    Then::Applied => Reply::Applied(outcome),
                    Then::Stamped(version) => Reply::Written(outcome.map(|()| version)),
                    Then::Outbid(by) => Reply::Applied(outcome.and(Err(Failure::Outbid(by)))),
                };
                Some((asker, reply))
            }
            Ticket::Promised { asker, key, ballot } => {
                let got = match outcome {
                    Ok(()) => self.fetch(&key, KeyHash::of(&key), Heed::Above(ballot), asker)?,
                    Err(failure) => Err(failure),
                };
                Some((asker, Reply::Got(got)))
            }
            Ticket::Asked(..) | Ticket::Gather(_) => None,
        }
    }

    /// Requests memory for a client's large request. The result is delivered to the connection later.
    pub(crate) fn wait_for_room(&self, token: Token, bytes: u64) {
        self.counters.count(Metric::MemoryWaits);
        let (rt, mailbox) = (self.rt.clone(), Rc::clone(&self.mailbox));
        self.rt.spawn(async move {
            let grant = rt.room().wait(&rt, bytes, ROOM_PATIENCE).await;
            mailbox.push((Asker::Body(token), Reply::Room(grant)));
        });
    }

    /// Continues, in a task, a read that needs a block from disk or memory for a large value. `bytes` is an upper bound
    /// for the length of the value.
    pub(crate) fn read_later(
        &self,
        (store, bytes): (Rc<Store>, usize),
        (key, hash): (Box<[u8]>, KeyHash),
        heed: Heed,
        asker: Asker,
    ) {
        let (rt, mailbox) = (self.rt.clone(), Rc::clone(&self.mailbox));
        let (memory, logger) = (Rc::clone(&self.memory), self.logger.clone());
        let is_large = bytes > HELD_BYTES_FREE || memory.is_crammed();
        let small = if is_large { 0 } else { bytes };
        memory.disk_reads.update(|sum| sum + small);
        let generation = Rc::clone(&self.generation);
        self.rt.spawn(async move {
            let _held = generation;
            let room = (bytes * BODY_COPIES) as u64;
            let grant = match is_large {
                true => rt.room().wait(&rt, room, ROOM_PATIENCE).await,
                false => None,
            };
            let got = match is_large && grant.is_none() {
                true => Err(Failure::Busy),
                false => {
                    let got = store.get_from_disk(&key, hash).await;
                    let got = got.map_err(|error| logger.unreadable(&error));
                    got.and_then(|entry| {
                        let version = entry.as_ref().map(|entry| entry.version);
                        heed.check(&store, &key, version).map(|()| entry)
                    })
                }
            };
            mailbox.push((asker, Reply::Got(got)));
            // The event loop takes all replies, and accounts for the memory that it keeps, before it starts another
            // read.
            memory.disk_reads.update(|sum| sum - small);
        });
    }

    /// Queues a reply for the event loop, for a recipient that cannot take it now.
    pub(crate) fn reply_soon(&self, asker: Asker, reply: Reply) {
        self.mailbox.push((asker, reply));
    }

    /// Delivers an empty reply after the given delay.
    pub(crate) fn wake_after(&self, pause: Duration, asker: Asker) {
        let (rt, mailbox) = (self.rt.clone(), Rc::clone(&self.mailbox));
        self.rt.spawn(async move {
            rt.sleep(pause).await;
            mailbox.push((asker, Reply::Applied(Ok(()))));
        });
    }

    /// The number of replies that [`Shards::next_arrived`] can return now.
    pub(crate) fn arrived(&self) -> usize {
        self.mailbox.len()
    }

    /// Takes the oldest reply of a task.
    pub(crate) fn next_arrived(&self) -> Option<(Asker, Reply)> {
        self.mailbox.pop()
    }

    /// Ready when a write-ahead log, a task or another core has a result for this core.
    pub(crate) fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        // Every source must be polled, so that each registers the waker.
        let message = self.port.poll_arrived(cx).is_ready();
        let done = self.shared.completions().poll_any(cx).is_ready();
        let arrived = self.mailbox.poll_any(cx).is_ready();
        match message || done || arrived {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }

    /// Returns the bytes of all rows of this core, and the bytes of the tables that await cleanup. A closed shard
    /// counts as one byte of rows, so that it does not look empty.
    pub(crate) fn data_bytes(&self) -> (u64, u64) {
        self.open()
            .fold((self.closed().count() as u64, 0), |sum, (_, store)| {
                let stats = store.stats();
                let rows = if store.newest_version() == Version::ZERO {
                    0
                } else {
                    stats.table_bytes + stats.memtable_bytes
                };
                (sum.0 + rows, sum.1 + store.unclean_bytes())
            })
    }

    /// This core's counters with those of its shards and its cache.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let mut snapshot = self.counters.snapshot();
        for (_, store) in self.open() {
            snapshot.add_shard(&store.stats());
        }
        snapshot.add(Metric::ShardsClosed, self.closed().count() as u64);
        let (hits, misses) = self.shared.cache_stats();
        if self.rt.core() == 0 {
            // All cores share this budget, so only one of them reports it.
            snapshot.add(Metric::MemoryRequests, self.rt.room().held());
        }
        snapshot.add(Metric::MemoryCache, self.shared.cache_bytes());
        snapshot.add(Metric::CacheHits, hits);
        snapshot.add(Metric::CacheMisses, misses);
        snapshot
    }
}
