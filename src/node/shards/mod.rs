//! This node's own data, on whichever of its cores it lies.
//!
//! ```text
//!              ┌─ ours ──▶ Store::get / write ─────────────▶ answered now, or by ticket: log, disk
//!  key ─▶ shard┤                                                                     │
//!              └─ theirs ─▶ Ask{ticket} ─▶ their Shards ─▶ Reply{ticket} ─────────────┴─▶ (Asker, Reply)
//! ```
//!
//! One per core. It knows who asks only as an [`Asker`], which it hands back with the reply: what is not known at once
//! comes out of [`Shards::on_done`], [`Shards::on_reply`] or [`Shards::next_arrived`].
//!
//! Bound: at most `MESH_IN_FLIGHT_MAX` requests to one core are unanswered; beyond that, clients get 503. The pages of
//! a scan and the requests of a watcher are exempt (one per shard, and both are limited in number).
//!
//! Absent: other replicas (`router`), and where rows of this node that others lack are kept (`healing`).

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
    /// The block of shards this core owns, in order.
    places: Vec<Place>,
    pub port: Port<Msg>,
    pub clock: Clock,
    /// Wall clock of this turn, milliseconds.
    pub wall_ms: u64,
    /// How far most members' clocks are ahead of that, if this node's is wrong.
    pub skew_ms: Option<i64>,
    pub counters: Rc<Counters>,
    pub memory: Rc<Memory>,
    pub logger: Logger,
    /// Replies of this core's own tasks.
    mailbox: Rc<Mailbox<(Asker, Reply)>>,
    tickets: Slots<Ticket>,
    /// By shard of this core, the ticket of the last write that was stamped on its way into the log.
    last_stamped: Vec<Option<u64>>,
    /// Who waits for such tickets.
    behind: Map<u64, Vec<Asker>>,
    /// Unanswered requests to each core, pages of scans excepted.
    in_flight: Vec<usize>,
    pages: Pages,
    followers: Followers,
    /// Whether a shard of this core is being walked over for another member.
    comparing: Rc<Cell<bool>>,
    /// Every read that has to wait holds it. A new one begins with each [`Fence`].
    generation: Rc<()>,
}

/// One shard of this core.
enum Place {
    Open(Rc<Store>),
    Shut(Shut),
}

/// A shard that cannot be opened, because a file of it is damaged.
#[derive(Clone, Debug)]
pub(crate) struct Shut {
    pub why: &'static str,
    /// To try again with.
    pub options: Options,
    /// It was found with the same wrong bytes so often that its rows count as lost.
    pub is_lost: Cell<bool>,
}

/// What a ticket stands for.
enum Ticket {
    /// Something that another core does for the asker. True: it reads or writes rows of this node's own copy.
    Asked(Asker, bool),
    /// Rows on their way into our log.
    Logged {
        asker: Asker,
        then: Then,
    },
    /// A promise on its way there.
    Promised {
        asker: Asker,
        key: Box<[u8]>,
        ballot: Version,
    },
    Gather(Gather),
}

/// What the writer of rows is told once they are durable.
#[derive(Clone, Copy)]
pub(crate) enum Then {
    Applied,
    /// The version that they got here.
    Stamped(Version),
    /// That this had been promised when they came.
    Outbid(Version),
}

impl Shards {
    /// `origin`: what versions stamped by this core carry.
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

    /// Adds the next shard of this core's block. `newest`: its greatest version. `floor`: a version above everything
    /// this node has stamped; zero if that is not known.
    pub(crate) fn add_store(&mut self, store: Rc<Store>, newest: Version, floor: Version) {
        self.places.push(Place::Open(store));
        match floor {
            Version::ZERO => self.clock.observe(newest),
            // Anything above the floor was stamped by another member: it is followed no further than while the node
            // runs.
            _ => self.observe(newest),
        }
    }

    /// Notes that the next shard of this core's block stays closed. `options`: those it could not be opened with.
    pub(crate) fn shut(&mut self, why: String, options: Options) {
        // Once for each damaged shard of a process.
        let why = why.leak();
        let is_lost = Cell::new(false);
        self.places.push(Place::Shut(Shut {
            why,
            options,
            is_lost,
        }));
    }

    /// Takes in a shard that could be opened after all.
    pub(crate) fn reopen(&mut self, at: usize, store: Rc<Store>, newest: Version) {
        self.places[at] = Place::Open(store);
        self.observe(newest);
    }

    /// The open shards of this core, each with its place in the block.
    pub(crate) fn open(&self) -> impl Iterator<Item = (usize, &Rc<Store>)> {
        let places = self.places.iter().enumerate();
        places.filter_map(|(at, place)| match place {
            Place::Open(store) => Some((at, store)),
            Place::Shut(_) => None,
        })
    }

    /// The closed ones.
    pub(crate) fn closed(&self) -> impl Iterator<Item = (usize, &Shut)> {
        let places = self.places.iter().enumerate();
        places.filter_map(|(at, place)| match place {
            Place::Open(_) => None,
            Place::Shut(shut) => Some((at, shut)),
        })
    }

    /// Takes all stores, for the end.
    pub(crate) fn take_stores(&mut self) -> Vec<Rc<Store>> {
        let places = std::mem::take(&mut self.places).into_iter();
        let stores = places.filter_map(|place| match place {
            Place::Open(store) => Some(store),
            Place::Shut(_) => None,
        });
        stores.collect()
    }

    /// Why a shard is not ours, or not open.
    pub(crate) fn absence(&self, shard: u16) -> Failure {
        match self.place(shard) {
            Some(Place::Shut(shut)) => Failure::Damaged(shut.why),
            _ => Failure::Closed,
        }
    }

    /// The core to ask for a shard that is not open here.
    pub(crate) fn way_to(&self, shard: u16) -> Result<usize, Failure> {
        let core = self.owners.core_of(shard);
        match core == self.rt.core() {
            true => Err(self.absence(shard)),
            false => self.may_ask(core).map(|()| core),
        }
    }

    /// Whether a reply of the log or of another core is still to come.
    pub(crate) fn is_busy(&self) -> bool {
        self.tickets.len() > 0
    }

    /// Whether this core has that shard, open or not.
    pub(crate) fn is_ours(&self, shard: u16) -> bool {
        self.owners.core_of(shard) == self.rt.core()
    }

    fn place(&self, shard: u16) -> Option<&Place> {
        let at = shard.checked_sub(self.first())?;
        self.places.get(usize::from(at))
    }

    /// The store of a shard, if it is ours and open.
    pub(crate) fn local(&self, shard: u16) -> Option<&Rc<Store>> {
        match self.place(shard) {
            Some(Place::Open(store)) => Some(store),
            _ => None,
        }
    }

    /// The same, by its place in the block.
    pub(crate) fn store_at(&self, at: usize) -> Option<&Rc<Store>> {
        self.local(self.first() + at as u16)
    }

    /// Whether a shard of ours is open and has not lost everything: other replicas answer for it until then.
    pub(crate) fn has_rows(&self, shard: u16) -> bool {
        self.local(shard).is_some_and(|store| !store.is_hollow())
    }

    /// The first shard of this core's block.
    pub(crate) fn first(&self) -> u16 {
        self.owners.shards_of(self.rt.core()).start
    }

    /// A version for a write that this core coordinates.
    pub(crate) fn stamp(&mut self) -> Version {
        self.clock.stamp(self.wall_ms)
    }

    /// Has later stamps of this core win over a version that was met, unless that is far ahead of the wall clock.
    pub(crate) fn observe(&mut self, version: Version) {
        self.clock.observe_within(version, self.wall_ms);
    }

    /// Writes rows of a shard of ours into its log.
    pub(crate) fn log(
        &mut self,
        shard: u16,
        rows: &[Row<'_>],
        asker: Asker,
        then: Then,
    ) -> Result<(), Failure> {
        let store = self.local(shard).map(Rc::clone);
        let store = store.ok_or_else(|| self.absence(shard))?;
        // A member with W = 1 may write faster than this disk. It keeps hints then; our own clients would be refused.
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

    /// Frees the ticket of what a log has refused.
    fn take_back(&mut self, shard: u16, ticket: u64, refused: Refused) -> Failure {
        self.tickets.remove(ticket);
        match refused {
            Refused::Full => self.fullness(shard),
            other => Failure::from(other),
        }
    }

    /// Whether writes that were stamped for a shard of ours are not visible yet. If so, the asker is told when they are.
    pub(crate) fn waits_for_log(&mut self, shard: u16, asker: Asker) -> bool {
        let last = self.last_stamped[usize::from(shard - self.first())];
        let last = last.filter(|ticket| self.tickets.get(*ticket).is_some());
        if let Some(ticket) = last {
            self.behind.entry(ticket).or_default().push(asker);
        }
        last.is_some()
    }

    /// That there is no room for puts, and what is left if it is the disk of a shard of ours.
    pub(crate) fn fullness(&self, shard: u16) -> Failure {
        let full = self.local(shard).filter(|store| store.refuses_puts());
        let left = full.and_then(|store| store.disk_space());
        Failure::Full(left.map_or(Left::Unknown, |left| match left.free_inodes {
            0 => Left::NoInodes,
            _ => Left::Bytes(left.free_bytes),
        }))
    }

    /// Takes in the log's answer to a write.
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

    /// Asks for room for a large request of a client. Whether there is any, the connection hears later.
    pub(crate) fn wait_for_room(&self, token: Token, bytes: u64) {
        self.counters.count(Metric::MemoryWaits);
        let (rt, mailbox) = (self.rt.clone(), Rc::clone(&self.mailbox));
        self.rt.spawn(async move {
            let grant = rt.room().wait(&rt, bytes, ROOM_PATIENCE).await;
            mailbox.push((Asker::Body(token), Reply::Room(grant)));
        });
    }

    /// Goes on with a lookup that needs a block from the disk, or room for a large value. `bytes`: at least the length
    /// of the value.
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
            // The loop takes all replies, and counts what it keeps of them, before it begins another read.
            memory.disk_reads.update(|sum| sum - small);
        });
    }

    /// Hands a reply to the loop, for an asker that cannot take it now.
    pub(crate) fn reply_soon(&self, asker: Asker, reply: Reply) {
        self.mailbox.push((asker, reply));
    }

    /// Tells the asker when this time has passed.
    pub(crate) fn wake_after(&self, pause: Duration, asker: Asker) {
        let (rt, mailbox) = (self.rt.clone(), Rc::clone(&self.mailbox));
        self.rt.spawn(async move {
            rt.sleep(pause).await;
            mailbox.push((asker, Reply::Applied(Ok(()))));
        });
    }

    /// The number of replies that [`Shards::next_arrived`] returns now.
    pub(crate) fn arrived(&self) -> usize {
        self.mailbox.len()
    }

    /// Takes the oldest reply of a task.
    pub(crate) fn next_arrived(&self) -> Option<(Asker, Reply)> {
        self.mailbox.pop()
    }

    /// Ready when a log, a task or another core has something to say.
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

    /// Bytes of all rows of this core, and of the tables that may have rows which were given up. A closed shard has
    /// some.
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
            // All cores share it.
            snapshot.add(Metric::MemoryRequests, self.rt.room().held());
        }
        snapshot.add(Metric::MemoryCache, self.shared.cache_bytes());
        snapshot.add(Metric::CacheHits, hits);
        snapshot.add(Metric::CacheMisses, misses);
        snapshot
    }
}
