//! Coordinates a read of one key, from the local replica or from R replicas, with read repair.
//!
//! The core that owns the key's shard coordinates the read. With R = 1, a complete local replica usually answers alone,
//! without a state machine (`Router::reads_alone`). All other reads run the [`Read`] state machine, which requests rows
//! and digests from the replicas and repairs the stale ones.
//!
//! A local read is not hedged: another replica may be stale, and a client must be able to read here what it has written
//! through this node. If the local read hits a corrupt block, all other replicas are asked instead
//! (`Router::read_elsewhere`). If the whole shard is closed or wiped, the local replica is treated like a bootstrapping
//! one.

use std::collections::VecDeque;
use std::rc::Rc;

use super::outcome::Denied;
use super::own_read::is_stale;
use super::{NOBODY, Router, Waiting};
use crate::base::hash::KeyHash;
use crate::base::level::Level;
use crate::base::limits::{HELD_BYTES_FREE, READS_WAITING_MAX};
use crate::base::member::NodeId;
use crate::base::record::{Entry, OwnedEntry, Row};
use crate::base::slices::Slice;
use crate::base::version::Version;
use crate::cluster::REPLICAS_MAX;
use crate::cluster::layout::Layout;
use crate::cluster::quorum::Need;
use crate::cluster::read::{self, Read};
use crate::node::counters::{Metric, Written};
use crate::node::mailbox::{Asker, Place};
use crate::node::mesh::{Ask, Failure, Heed, Reply};
use crate::node::peer::links::{Heard, What};
use crate::store::Got;
use crate::wire::message::{Message, Why};
use crate::wire::order::Order;

/// One in this many reads with R = 1 compares all replicas, so that stale replicas are found even if nothing else
/// checks them. The other reads ask one replica.
const CHECK_ONE_IN: u32 = 16;

/// A read over replicas that is in flight.
pub(super) struct Reading {
    machine: Read,
    /// Holds the epoch watermark of the links back while the read is in flight.
    _planned_by: Rc<Layout>,
    client: Asker,
    key: Box<[u8]>,
    hash: KeyHash,
    needed: Need,
    /// True if the local shard is open and has not been wiped.
    has_rows: bool,
    /// True if the local replica cannot be read and may be the only one with the key. Its absence elsewhere is then an
    /// error.
    own_lost: bool,
    heed: Heed,
    /// A ballot that a replica has promised above its row. The key's proposer must then answer the read.
    outbid: Option<Version>,
    /// True if a read repair was preempted. The promise may belong to another key, and the repair was stored anyway, so
    /// the read is repeated to find out.
    is_unsure: bool,
    /// True if a replica has reported that it is bootstrapping.
    met_partial: bool,
    /// The oldest version that the client accepts.
    after: Version,
    /// The number of times that the read has been restarted.
    repeats: usize,
    is_answered: bool,
}

/// The requirements of a read.
struct Demand {
    /// The number of replicas that must answer.
    needed: Need,
    /// An answer with an older version does not count.
    after: Version,
    /// True if the local replica cannot be read and may be the only one with the key. Its absence elsewhere is then an
    /// error.
    own_lost: bool,
    /// The number of times that the read has been restarted.
    repeats: usize,
}

impl Reading {
    pub(super) fn note_outbid(&mut self, by: Version, what: What) {
        self.is_unsure = what == What::Repair && self.repeats < REPLICAS_MAX;
        self.outbid = Some(by);
    }

    /// Converts the local replica's result into an event for the state machine.
    fn own_event(&mut self, me: NodeId, got: Result<Option<OwnedEntry>, Failure>) -> read::Event {
        if let Err(Failure::Outbid(by)) = got {
            self.outbid = Some(by);
        }
        got.map_or(read::Event::Failed(me), |entry| {
            read::Event::Full(me, entry)
        })
    }
}

impl Demand {
    fn of_client(needed: Need, after: Version) -> Demand {
        Demand {
            needed,
            after,
            own_lost: false,
            repeats: 0,
        }
    }
}

impl Router {
    /// Returns R for a request that asks for `level`, or why the request is refused.
    pub(crate) fn read_needed(&self, level: Level) -> Result<Need, Denied> {
        let Some(cluster) = &self.cluster else {
            return self.needed(level, 1);
        };
        let write = false;
        let serves = cluster.members.may_serve(write);
        serves.map_err(|why| Denied::NotServing { why, write })?;
        self.needed(level, cluster.members.quorums.1)
    }

    /// Fails if too many reads are pending, because each may return a value of the maximum length.
    fn may_wait(&self) -> Result<(), Failure> {
        if self.reads_waiting < READS_WAITING_MAX {
            Ok(())
        } else {
            Err(Failure::Busy)
        }
    }

    /// Reads a key for a client of this core. Returns `Some` if the result is known at once: either `read` has run on
    /// the entry, or the read has failed. After `None`, the outcome is delivered to the request later.
    pub(crate) fn get<R>(
        &mut self,
        key: &[u8],
        (needed, after): (Need, Version),
        place: Place,
        read: impl FnOnce(Option<Entry<'_>>) -> R,
    ) -> Option<Result<R, Failure>> {
        self.shards.counters.count(Metric::Reads);
        let hash = KeyHash::of(key);
        let shard = hash.shard(self.shards.owners.shards());
        // `written` is unused for a read, so any value will do.
        let written = Written::Put;
        let client = Asker::Client { place, written };
        let Some(store) = self.shards.local(shard).map(Rc::clone) else {
            let gone = self.get_away(client, (key, hash), (needed, after));
            return gone.err().map(Err);
        };
        let alone = self.reads_alone(hash, needed, after);
        let shards = &mut self.shards;
        let got = alone.then(|| {
            store.get(key, hash, |entry| {
                let version = entry.map(|entry| entry.version);
                shards.observe(version.unwrap_or(Version::ZERO));
                let value = entry.and_then(|entry| entry.value()).unwrap_or_default();
                match is_stale(version, after) {
                    true => Ok(Err(Failure::Stale)),
                    false if value.len() > HELD_BYTES_FREE && shards.memory.is_full() => {
                        Err(value.len())
                    }
                    false => Ok(Ok(read(entry))),
                }
            })
        });
        let got = match got {
            Some(Ok(Got::Answer(Ok(answer)))) => return Some(answer),
            // The value is in memory, but the response must wait for the memory budget.
            Some(Ok(Got::Answer(Err(bytes)))) => Some(Ok(bytes)),
            Some(Ok(Got::Disk(miss))) => Some(Ok(miss.bytes())),
            Some(Err(error)) => Some(Err(error)),
            None => None,
        };
        if let Err(failure) = self.may_wait() {
            return Some(Err(failure));
        }
        self.reads_waiting += 1;
        match got {
            Some(Ok(bytes)) => {
                self.read_own(client, (store, bytes), key.into(), (hash, after));
            }
            Some(Err(error)) => {
                let failure = self.shards.logger.unreadable(&error);
                self.read_elsewhere(client, key, hash, failure);
            }
            None => self.start_read(client, key, hash, Demand::of_client(needed, after)),
        }
        None
    }

    /// Starts a read whose shard is closed or belongs to another core.
    fn get_away(
        &mut self,
        client: Asker,
        (key, hash): (&[u8], KeyHash),
        (needed, after): (Need, Version),
    ) -> Result<(), Failure> {
        let shard = hash.shard(self.shards.owners.shards());
        if self.cluster.is_some() && self.shards.is_ours(shard) {
            self.may_wait()?;
            self.reads_waiting += 1;
            self.start_read(client, key, hash, Demand::of_client(needed, after));
            return Ok(());
        }
        let core = self.shards.way_to(shard)?;
        self.may_wait()?;
        self.reads_waiting += 1;
        let ask = Ask::Get {
            key: key.into(),
            hash,
            needed,
            after,
        };
        self.shards.ask(core, client, ask);
        Ok(())
    }

    /// Coordinates a read of one of this core's keys for a client of another core.
    pub(super) fn read_for(
        &mut self,
        asker: Asker,
        key: Box<[u8]>,
        hash: KeyHash,
        (needed, after): (Need, Version),
    ) {
        if self.reads_alone(hash, needed, after) {
            self.read_alone(asker, key, hash, after);
        } else {
            self.start_read(asker, &key, hash, Demand::of_client(needed, after));
        }
    }

    /// True if the local replica answers this read alone. The answer may still be too old ([`is_stale`]).
    fn reads_alone(&mut self, hash: KeyHash, needed: Need, after: Version) -> bool {
        let Some(cluster) = &mut self.cluster else {
            return true;
        };
        let members = &cluster.members;
        let (slice, me) = (Slice::of(hash.token()), members.config.me);
        let shard = hash.shard(self.shards.owners.shards());
        needed.among(members.copies()) == 1
            && after == Version::ZERO
            && members.layout.lists_of(slice, me) == [true; 2]
            && !members.is_partial(slice, me)
            && self.shards.has_rows(shard)
            // With N = 1, the only replica is a majority, so the read must respect promises.
            && (members.copies() > 1 || !self.shards.local(shard).is_some_and(|it| it.has_promised()))
            && cluster.chance.u32(..CHECK_ONE_IN) > 0
    }

    /// Reads from all other replicas, because the local replica cannot be read.
    pub(super) fn read_elsewhere(
        &mut self,
        client: Asker,
        key: &[u8],
        hash: KeyHash,
        failure: Failure,
    ) {
        let others = self.copies() - 1;
        if others == 0 {
            return self.reply(client, Reply::Got(Err(failure)));
        }
        let demand = Demand {
            needed: Need {
                count: others,
                of: others + 1,
            },
            after: Version::ZERO,
            own_lost: true,
            repeats: 0,
        };
        self.start_read(client, key, hash, demand);
    }

    /// Reads one of this core's keys from a majority.
    pub(super) fn read_majority(&mut self, asker: Asker, key: &[u8], hash: KeyHash) {
        let demand = Demand::of_client(Need::majority(self.copies()), Version::ZERO);
        self.start_read(asker, key, hash, demand);
    }

    /// Starts the state machine that reads from the replicas. The entry is delivered to `client`.
    fn start_read(&mut self, client: Asker, key: &[u8], hash: KeyHash, demand: Demand) {
        let Demand { needed, after, .. } = demand;
        self.shards.observe(after);
        let Some(cluster) = &mut self.cluster else {
            return self.reply(client, Reply::Got(Err(Failure::Closed)));
        };
        let members = &cluster.members;
        let mut targets = [NOBODY; REPLICAS_MAX];
        let (slice, layout) = (Slice::of(hash.token()), Rc::clone(&members.layout));
        let (count, partial) = members.readers(slice, &mut targets);
        let quorum = layout.quorum(slice, &targets[..count], needed);
        let me = members.config.me;
        let own = targets[..count].first().is_some_and(|own| own.node == me);
        let has_rows = self
            .shards
            .has_rows(hash.shard(self.shards.owners.shards()));
        let partial = partial || own && !has_rows;
        // A read that the local replica could have answered alone gets here only if it was sampled for a comparison of
        // all replicas.
        let drawn = own && !partial && after == Version::ZERO;
        let mut actions = Vec::with_capacity(REPLICAS_MAX);
        let plan = read::Plan {
            targets: &targets[..count],
            needed: needed.count,
            copies: needed.of,
            after,
            own: own.then_some(me),
            partial,
            check_all: quorum.is_one() && (drawn || cluster.chance.u32(..CHECK_ONE_IN) == 0),
        };
        let machine = Read::of(&plan, quorum, &mut actions);

        let ticket = self.waiting.reserve();
        self.set_hedged_deadline(ticket);
        let reading = Box::new(Reading {
            machine,
            _planned_by: layout,
            client,
            key: key.into(),
            hash,
            needed,
            has_rows,
            own_lost: demand.own_lost,
            heed: self.heed_of(needed),
            outbid: None,
            is_unsure: false,
            met_partial: false,
            after,
            repeats: demand.repeats,
            is_answered: false,
        });
        self.drive_read(ticket, reading, actions);
    }

    /// Handles a peer's response to a request of a read.
    pub(super) fn on_peer_read(&mut self, ticket: u64, (node, what): (NodeId, What), heard: Heard) {
        if let (Heard::Refused(Why::Partial), Some(Waiting::Reading(reading))) =
            (&heard, self.waiting.get_mut(ticket))
        {
            reading.met_partial = true;
        }
        self.on_read(ticket, event_of(node, what, heard));
    }

    fn read_again(&mut self, reading: &Reading, repeats: usize) {
        let demand = Demand {
            own_lost: reading.own_lost,
            repeats,
            ..Demand::of_client(reading.needed, reading.after)
        };
        self.start_read(reading.client, &reading.key, reading.hash, demand);
    }

    /// Passes an event to the state machine of a read, and executes the resulting actions.
    pub(super) fn on_read(&mut self, ticket: u64, event: read::Event) {
        let is_read = matches!(self.waiting.get_mut(ticket), Some(Waiting::Reading(_)));
        let Some(Waiting::Reading(mut reading)) =
            is_read.then(|| self.waiting.lend(ticket)).flatten()
        else {
            return;
        };
        let mut actions = Vec::new();
        self.tell_machine(&mut reading, event, &mut actions);
        self.drive_read(ticket, reading, actions);
    }

    /// Executes the actions of a read's state machine, and feeds back the events that they cause immediately.
    fn drive_read(&mut self, ticket: u64, mut reading: Box<Reading>, first: Vec<read::Action>) {
        let mut actions = VecDeque::from(first);
        let mut more = Vec::new();
        loop {
            if let Some(by) = reading.outbid.filter(|_| !reading.is_answered) {
                self.waiting.free(ticket);
                return self.give_way(*reading, by);
            }
            let Some(action) = actions.pop_front() else {
                break;
            };
            match action {
                read::Action::Full(node) | read::Action::Digest(node) if self.is_me(node) => {
                    let got = self.shards.fetch(
                        &reading.key,
                        reading.hash,
                        reading.heed,
                        Asker::Request(ticket),
                    );
                    more.extend(got.map(|got| reading.own_event(node, got)));
                }
                read::Action::Full(node) => {
                    more.extend(self.ask_peer(node, (ticket, What::Full), &reading))
                }
                read::Action::Digest(node) => {
                    more.extend(self.ask_peer(node, (ticket, What::Digest), &reading))
                }
                read::Action::Repair(node) => more.extend(self.repair(node, ticket, &reading)),
                read::Action::Answer(read::Outcome::Unavailable { .. })
                    if reading.met_partial && self.is_early() =>
                {
                    self.waiting.free(ticket);
                    return self.again_soon(move |router| router.read_again(&reading, 0));
                }
                read::Action::Answer(outcome) => {
                    reading.is_answered = true;
                    let mut found = found(outcome, reading.machine.newest());
                    if reading.own_lost && !matches!(found, Ok(Some(_))) {
                        found = Err(Failure::Unreadable);
                    }
                    if let Ok(Some(entry)) = &found {
                        self.shards.observe(entry.version);
                    }
                    let shard = reading.hash.shard(self.shards.owners.shards());
                    let found = found.map_err(|why| self.blame(why, shard));
                    self.reply(reading.client, Reply::Got(found));
                }
                read::Action::Finished => return self.waiting.free(ticket),
            }
            if actions.is_empty() {
                let mut next = Vec::new();
                for event in more.drain(..) {
                    self.tell_machine(&mut reading, event, &mut next);
                }
                actions.extend(next);
            }
        }
        self.waiting.give_back(ticket, Waiting::Reading(reading));
    }

    /// Handles a read that was preempted by a promise: repeats it, or passes it to the key's proposer.
    fn give_way(&mut self, reading: Reading, by: Version) {
        let client = reading.client;
        match client {
            _ if reading.is_unsure => self.read_again(&reading, reading.repeats + 1),
            Asker::Decision(_) => self.reply(client, Reply::Got(Err(Failure::Outbid(by)))),
            _ => self.decide(client, self.inquiry(reading.key)),
        }
    }

    fn tell_machine(
        &self,
        reading: &mut Reading,
        event: read::Event,
        actions: &mut Vec<read::Action>,
    ) {
        if let read::Event::Failed(node) = event {
            reading.own_lost |= reading.needed.count == 1 && reading.has_rows && self.is_me(node);
        }
        reading.machine.on(event, actions);
    }

    /// Requests a row or digest from a peer. Returns an event if the request fails at once.
    fn ask_peer(
        &mut self,
        node: NodeId,
        request: (u64, What),
        reading: &Reading,
    ) -> Option<read::Event> {
        let (key, digest_only) = (&reading.key[..], request.1 == What::Digest);
        let message = match reading.heed == Heed::Nothing || self.is_old(node) {
            true => Message::Read { key, digest_only },
            false => Message::Order(Order::Look { key, digest_only }),
        };
        let sent = self.send(node, Some(reading.hash), request, &message);
        sent.is_err().then_some(read::Event::Failed(node))
    }

    /// Read repair: sends the newest row to a stale replica. Returns an event if that fails at once.
    fn repair(&mut self, node: NodeId, ticket: u64, reading: &Reading) -> Option<read::Event> {
        let Some(newest) = reading.machine.newest() else {
            return Some(read::Event::RepairFailed(node));
        };
        let entry = newest.as_entry();
        let key = &reading.key[..];
        let sent = if self.is_me(node) {
            let shard = reading.hash.shard(self.shards.owners.shards());
            let asker = Asker::Repair(ticket);
            let row = Row { key, entry };
            self.shards
                .apply(shard, &[row], reading.heed, asker)
                .is_ok()
        } else {
            let message = self.write_message(node, vec![Row { key, entry }], reading.heed);
            let request = (ticket, What::Repair);
            self.send(node, Some(reading.hash), request, &message)
                .is_ok()
        };
        (!sent).then_some(read::Event::RepairFailed(node))
    }

    /// Handles the local replica's row, which the state machine has requested.
    pub(super) fn on_own_copy(&mut self, ticket: u64, got: Result<Option<OwnedEntry>, Failure>) {
        if let Some(me) = self.me()
            && let Some(Waiting::Reading(reading)) = self.waiting.get_mut(ticket)
        {
            let event = reading.own_event(me, got);
            self.on_read(ticket, event);
        }
    }

    /// Handles the result of a read repair of the local replica.
    pub(super) fn on_own_repair(&mut self, ticket: u64, outcome: Result<(), Failure>) {
        let Some(me) = self.me() else {
            return;
        };
        if let Err(Failure::Outbid(by)) = outcome {
            self.note_outbid(ticket, (me, by), What::Repair);
        }
        let event = match outcome.is_ok() {
            true => read::Event::Repaired(me),
            false => read::Event::RepairFailed(me),
        };
        self.on_read(ticket, event);
    }
}

/// Converts a peer's response into an event for the state machine.
fn event_of(node: NodeId, what: What, heard: Heard) -> read::Event {
    match (what, heard) {
        (What::Full, Heard::Got(entry)) => read::Event::Full(node, entry),
        (What::Digest, Heard::Digest(digest)) => read::Event::Digest(node, digest),
        (What::Repair, Heard::Written) => read::Event::Repaired(node),
        (What::Repair, _) => read::Event::RepairFailed(node),
        _ => read::Event::Failed(node),
    }
}

/// Converts the state machine's outcome into the result for the client.
fn found(
    outcome: read::Outcome,
    newest: Option<&OwnedEntry>,
) -> Result<Option<OwnedEntry>, Failure> {
    match outcome {
        read::Outcome::Found => Ok(newest.cloned()),
        read::Outcome::Unavailable { alive, needed } => Err(Failure::Unavailable { alive, needed }),
        read::Outcome::TimedOut { answered, needed } => Err(Failure::TimedOut { answered, needed }),
        read::Outcome::Stale => Err(Failure::Stale),
    }
}
