//! The coordinator: executes client requests on this node's shards and, in a cluster, on the replicas of their keys.
//!
//! A request goes to the local replica through [`Shards`], which may pass it to another core, and to remote replicas
//! through the peer links. The replies complete the pending request, which yields an [`Outcome`] for the client.
//!
//! - `write` assigns a version and waits for W replicas. `batch` writes many keys, and `split` divides a write whose
//!   rows no longer share their replicas.
//! - `quorum_query` asks a majority for its newest version, or for Paxos promises.
//! - `cas` runs compare-and-set.
//! - `read` consults R replicas and does read repair. `local_read` handles reads that the local replica answers alone.
//! - `scan` merges the rows of shards and replicas in key order.
//! - `timers` handles deadlines and hedged requests.
//! - `outcome` defines the results that clients get.
//!
//! Watches, backups and the status of the node and the cluster also run on [`Router`]. Their code is in `node::watch`
//! and `node::admin`.
//!
//! This file holds the table of pending requests and dispatches replies to them. A request from another core's client
//! arrives as an [`Ask`] and takes the same path as a local one. Every pending request has a slot in `Router::waiting`,
//! identified by a ticket, and a reply for a freed slot is dropped. When a connection closes, only its scans are freed:
//! reads and writes keep their slots until they are answered.
//!
//! Sockets and HTTP are in `node::api`, links and failure detection in `node::peer`, and hinted handoff and repair in
//! `node::repair`.

mod any_of;
mod backup;
pub(super) mod batch;
mod canvass;
mod census;
mod decide;
mod due;
pub(super) mod expiry;
mod motion;
pub(super) mod outcome;
mod own_read;
mod read;
mod readers;
pub(super) mod scan;
mod split;
pub(super) mod streams;
pub(super) mod survey;
pub(super) mod watch;
mod write;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::rc::Rc;
use std::task::{Context, Poll};

use self::any_of::AnyOf;
use self::batch::Batch;
use self::canvass::Canvass;
use self::census::Census;
use self::decide::{Decision, Decisions};
use self::motion::{Appeal, Forwarded};
use self::outcome::Outcome;
use self::own_read::OwnRead;
use self::read::Reading;
use self::scan::ScanRun;
use self::split::Split;
use self::survey::{Recipient, Survey};
use self::watch::Watches;
use self::write::Writing;
use super::changing::Changing;
use super::counters::Written;
use super::healing::Healing;
use super::mailbox::{Asker, Job, Place};
use super::mesh::{Ask, Failure, Heed, Left, Reply};
use super::peer::links::{Heard, What};
use super::peer::membership::Membership;
use super::peer::peers::{Arrived, NotSent};
use super::shards::Shards;
use crate::base::hash::KeyHash;
use crate::base::level::Level;
use crate::base::limits::TURN_BUDGET;
use crate::base::member::NodeId;
use crate::base::slices::Slice;
use crate::base::slots::Slots;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::layout::Layout;
use crate::cluster::quorum::{Need, places};
use crate::cluster::{PeerState, REPLICAS_MAX, Target};
use crate::rt::Rt;
use crate::rt::net::Token;
use crate::rt::room::Grant;
use crate::store::completions::Done;
use crate::wire::message::Message;

/// The request coordinator of one core, with all requests that are in flight on that core.
pub(crate) struct Router {
    pub shards: Shards,
    /// This core's cluster state, or `None` on a standalone node.
    pub cluster: Option<Box<Cluster>>,
    /// The pending requests, by ticket.
    waiting: Slots<Waiting>,
    decisions: Decisions,
    /// The number of client reads that wait for the disk, another core or other replicas.
    reads_waiting: usize,
    /// The number of open scans.
    scans: usize,
    watches: Watches,
    /// The deadlines of pending node status requests, with their tickets.
    surveys: VecDeque<(Instant, u64)>,
    census: Census,
    started: Instant,
    /// The data directory.
    dir: PathBuf,
    /// The backup operation in progress, if any.
    backup: Option<Box<backup::Job>>,
    /// Outcomes for this core's connections. The event loop delivers them.
    pub answered: Vec<(Place, Outcome)>,
    /// Connections whose scan or watch has output to send.
    pub stirred: Vec<Token>,
    /// Connections whose large request has waited for memory. With a grant the body may be read; with `None` the
    /// request must be rejected.
    pub admitted: Vec<(Token, Option<Grant>)>,
    /// Replies to requests on this core's inbound links. The flag is true if the peer wants only a digest.
    pub peer_answers: Vec<(Job, bool, Reply)>,
}

/// The state that a core has in addition to its shards when the node is a cluster member.
pub(crate) struct Cluster {
    pub members: Membership,
    pub healing: Healing,
    pub changing: Changing,
    /// The deadlines of pending requests, with their tickets. All requests have the same timeout, so a FIFO queue stays
    /// sorted.
    deadlines: VecDeque<(Instant, u64)>,
    /// The times at which reads and quorum queries send hedged requests, with their tickets.
    hedges: VecDeque<(Instant, u64)>,
    /// Picks the reads with R = 1 that also compare all replicas.
    chance: fastrand::Rng,
}

/// The state of a pending request, stored under its ticket.
enum Waiting {
    /// A disk read that the local replica answers alone.
    OwnRead(Box<OwnRead>),
    Writing(Box<Writing>),
    Reading(Box<Reading>),
    Canvass(Box<Canvass>),
    Decision(Box<Decision>),
    Forwarded(Box<Forwarded>),
    Appeal(Box<Appeal>),
    AnyOf(Box<AnyOf>),
    Split(Box<Split>),
    /// A request that is restarted after a short delay.
    Paused(Box<dyn FnOnce(&mut Router)>),
    Batch(Batch),
    Survey(Survey),
    Scan(Box<ScanRun>),
}

/// Fills the unused entries of a fixed-size array of targets.
const NOBODY: Target = Target {
    node: NodeId(0),
    state: PeerState::Down,
};

impl Cluster {
    pub(crate) fn new(rt: &Rt, members: Membership) -> Cluster {
        Cluster {
            healing: Healing::new(rt, &members),
            changing: Changing::new(),
            members,
            deadlines: VecDeque::new(),
            hedges: VecDeque::new(),
            chance: fastrand::Rng::with_seed(rt.entropy()),
        }
    }
}

impl Router {
    pub(crate) fn new(shards: Shards, cluster: Option<Box<Cluster>>, dir: PathBuf) -> Router {
        Router {
            started: shards.rt.now(),
            shards,
            cluster,
            waiting: Slots::new(),
            decisions: Decisions::default(),
            reads_waiting: 0,
            scans: 0,
            watches: Watches::new(),
            surveys: VecDeque::new(),
            census: Census::default(),
            dir,
            backup: None,
            answered: Vec::new(),
            stirred: Vec::new(),
            admitted: Vec::new(),
            peer_answers: Vec::new(),
        }
    }

    /// Reads the wall clock, and passes the current clock skew and purge limit to the shards. Called once per iteration
    /// of the event loop.
    pub(crate) fn tick(&mut self, now: Instant) {
        let wall_ms = self.shards.rt.wall_ms();
        self.shards.wall_ms = wall_ms;
        if let Some(cluster) = &mut self.cluster {
            let peers = &mut cluster.members.peers;
            peers.watch_clock(now, wall_ms);
            self.shards.skew_ms = peers.clocks.fenced();
            self.shards.shared.trust_clock(peers.clocks.is_confirmed());
            self.shards.shared.limit_purging(peers.purge.limit_ms);
        }
    }

    /// True if a local connection or another core still waits for a reply.
    pub(crate) fn is_busy(&self) -> bool {
        self.waiting.len() > 0 || self.shards.is_busy() || self.backup.is_some()
    }

    pub(crate) fn now(&self) -> Instant {
        self.shards.rt.now()
    }

    /// True if `level` requires more replicas than the configured W and R.
    pub(crate) fn asks_for_more(&self, level: Level) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| {
            let usual = cluster.members.replicas_needed();
            let needed = level.needed(usual, cluster.members.copies());
            needed.is_some_and(|needed| needed > usual)
        })
    }

    /// The replication factor N, which is 1 on a standalone node.
    fn copies(&self) -> u16 {
        let cluster = self.cluster.as_ref();
        cluster.map_or(1, |cluster| cluster.members.copies())
    }

    /// True if other members also store this node's keys.
    pub(crate) fn has_other_copies(&self) -> bool {
        self.copies() > 1
    }

    /// Adds detail to `failure` if a local shard is its cause: the shard's corrupt file, or the free space on its disk.
    fn blame(&self, failure: Failure, shard: u16) -> Failure {
        match (failure, self.shards.absence(shard)) {
            (Failure::Closed | Failure::Unavailable { alive: 0, .. }, it @ Failure::Damaged(_)) => {
                it
            }
            (Failure::Full(Left::Unknown), _) => self.shards.fullness(shard),
            _ => failure,
        }
    }

    fn me(&self) -> Option<NodeId> {
        let cluster = self.cluster.as_ref()?;
        Some(cluster.members.config.me)
    }

    fn is_me(&self, node: NodeId) -> bool {
        self.me() == Some(node)
    }

    /// True if `node` runs a release before 0.5.0, which knows neither row metadata nor Paxos promises.
    fn is_old(&self, node: NodeId) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.members.peers.is_old(node))
    }

    /// Requests to a majority must respect Paxos promises. Other requests have no ordering guarantee and ignore them.
    fn heed_of(&self, needed: Need) -> Heed {
        match self.cluster.is_some() && needed.is_majority() {
            true => Heed::Promises,
            false => Heed::Nothing,
        }
    }

    /// The replicas of a key with their current states, this node first. Empty on a standalone node.
    fn targets<'t>(&self, hash: KeyHash, out: &'t mut [Target; REPLICAS_MAX]) -> &'t [Target] {
        let slice = Slice::of(hash.token());
        let count = self
            .cluster
            .as_ref()
            .map_or(0, |cluster| cluster.members.targets(slice, out));
        &out[..count]
    }

    /// The current replica placement, or `None` on a standalone node. While a request holds the returned reference, the
    /// epoch watermark of this core's links does not advance past that epoch.
    fn layout(&self) -> Option<Rc<Layout>> {
        Some(Rc::clone(&self.cluster.as_ref()?.members.layout))
    }

    fn epoch(&self) -> u64 {
        self.cluster
            .as_ref()
            .map_or(0, |cluster| cluster.members.layout.number)
    }

    /// The acknowledgements that a Paxos round needs: a majority, or `count` if that is more.
    fn at_least_majority(&self, count: u16) -> Need {
        let Need { count: least, of } = Need::majority(self.copies());
        Need {
            count: count.clamp(least, of),
            of,
        }
    }

    /// Fails with `Failure::NotApplied` if too few replicas of the key are reachable for the quorum.
    fn enough_are_alive(&self, hash: KeyHash, needed: Need) -> Result<(), Failure> {
        let Some(cluster) = &self.cluster else {
            return Ok(());
        };
        let mut targets = [NOBODY; REPLICAS_MAX];
        let targets = self.targets(hash, &mut targets);
        let quorum = cluster
            .members
            .layout
            .quorum(Slice::of(hash.token()), targets, needed);
        match quorum.worst(places(targets, |it| it.state != PeerState::Down)) {
            (alive, needed) if alive < needed => Err(Failure::NotApplied { alive, needed }),
            _ => Ok(()),
        }
    }

    fn send(
        &mut self,
        node: NodeId,
        hash: Option<KeyHash>,
        request: (u64, What),
        message: &Message<'_>,
    ) -> Result<(), NotSent> {
        let cluster = self.cluster.as_mut().ok_or(NotSent::Down)?;
        cluster.members.peers.send(node, hash, request, message)
    }

    /// Executes a request from another core. The reply is sent at the end of the loop iteration in which it becomes
    /// ready.
    pub(crate) fn on_ask(&mut self, core: usize, ticket: u64, ask: Ask) {
        let asker = Asker::Core { core, ticket };
        match ask {
            Ask::Get {
                key,
                hash,
                needed,
                after,
            } => self.read_for(asker, key, hash, (needed, after)),
            Ask::Write {
                shard,
                rows,
                needed,
                epoch,
            } => self.write_for(asker, (shard, needed), rows, epoch),
            Ask::Decide(motion) => self.decide(asker, *motion),
            Ask::Own(ask) => self.shards.serve(asker, ask),
            Ask::Backup(order) => self.backup_for(asker, *order),
            Ask::Census => self.survey_for(Recipient::Census(asker)),
            Ask::Change(order) => self.change_for(asker, order),
            Ask::Snapshot => {
                let snapshot = Box::new(self.snapshot());
                self.reply(asker, Reply::Snapshot(snapshot));
            }
        }
    }

    /// Handles a reply from another core.
    pub(crate) fn on_foreign_reply(&mut self, from: usize, ticket: u64, reply: Reply) {
        if let Some((asker, reply)) = self.shards.on_reply(from, ticket, reply) {
            self.reply(asker, reply);
        }
    }

    /// Handles the completion of a write to a shard's write-ahead log.
    pub(crate) fn on_done(&mut self, done: Done) {
        if let Some((asker, reply)) = self.shards.on_done(done) {
            self.reply(asker, reply);
        }
    }

    /// Ready when a write-ahead log, a task or another core has a result for this core.
    pub(crate) fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        // All must be polled, so that each registers the waker.
        let shards = self.shards.poll_any(cx);
        let cluster = self.cluster.as_ref();
        let healing = cluster.map_or(Poll::Pending, |cluster| cluster.healing.poll_any(cx));
        let changing = cluster.map_or(Poll::Pending, |cluster| cluster.changing.poll_any(cx));
        match shards.is_ready() || healing.is_ready() || changing.is_ready() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }

    /// Delivers the results of finished tasks, and returns their number. Each may be a page with a row of 8 MiB, so
    /// after `TURN_BUDGET` the rest is left for the next loop iteration.
    pub(crate) fn take_arrivals(&mut self) -> usize {
        // Results that arrive during this call wait too, so that a long scan is spread over many loop iterations.
        let replies = self.shards.arrived();
        let cluster = self.cluster.as_ref();
        let news = cluster.map_or(0, |cluster| cluster.healing.arrived());
        if replies + news == 0 {
            return 0;
        }
        let late = self.now() + TURN_BUDGET;
        let mut taken = 0;
        while taken < replies + news {
            if taken < replies
                && let Some((asker, reply)) = self.shards.next_arrived()
            {
                self.reply(asker, reply);
            } else if let Some(cluster) = &mut self.cluster {
                let Cluster {
                    members, healing, ..
                } = &mut **cluster;
                healing.take_arrival(&mut self.shards, members);
            }
            taken += 1;
            if self.now() >= late {
                break;
            }
        }
        self.shards.read_pages();
        taken
    }

    /// Delivers a reply to the request that waits for it.
    fn reply(&mut self, asker: Asker, reply: Reply) {
        match asker {
            Asker::Client { place, written } => self.answer(place, written, reply),
            Asker::Part { batch, share } => {
                if let Reply::Written(outcome) = reply {
                    self.settle_part(batch, share, outcome.map(drop));
                }
            }
            Asker::Request(ticket) => self.on_reply(ticket, reply),
            Asker::Page { scan, stream } => {
                if let Reply::Page(page) = reply {
                    self.on_page(scan, stream, page);
                }
            }
            Asker::Watch(ticket) => self.on_watch_reply(ticket, reply),
            Asker::Repair(ticket) => {
                if let Reply::Applied(outcome) = reply {
                    self.on_own_repair(ticket, outcome);
                }
            }
            Asker::Decision(ticket) => self.on_step(ticket, reply),
            Asker::Appeal(ticket) => self.on_appeal(ticket, &reply),
            Asker::AnyOf(ticket) => self.on_any_of(ticket, reply),
            Asker::Split(ticket) => self.on_split(ticket, &reply),
            Asker::Nobody => {}
            Asker::Gather(ticket) => {
                if let Some((asker, reply)) = self.shards.gathered(ticket, reply) {
                    self.reply(asker, reply);
                }
            }
            Asker::Core { core, ticket } => self.shards.answer(core, ticket, reply),
            Asker::OwnHints { at, sent } => {
                if let Some(cluster) = &mut self.cluster {
                    let done = matches!(reply, Reply::Applied(Ok(())));
                    let (members, healing) = (&cluster.members, &mut cluster.healing);
                    healing.on_own_hints(&self.shards, members, (at, sent), done);
                }
            }
            Asker::Body(token) => {
                if let Reply::Room(grant) = reply {
                    self.admitted.push((token, grant));
                }
            }
            Asker::Refill(asked) => {
                if let Some(cluster) = &mut self.cluster {
                    let done = matches!(reply, Reply::Applied(Ok(())));
                    let (members, healing) = (&mut cluster.members, &mut cluster.healing);
                    healing.on_refilled(&self.shards, members, asked, done);
                }
            }
            Asker::Census => self.end_census(),
            Asker::Backup => self.on_backup_step(reply),
            Asker::Peer(job) => self.peer_answers.push((job, false, reply)),
            Asker::PeerDigest(job) => self.peer_answers.push((job, true, reply)),
        }
    }

    /// Converts a reply into an outcome for a client of this core.
    fn answer(&mut self, place: Place, written: Written, reply: Reply) {
        let outcome = match reply {
            Reply::Got(found) => {
                self.reads_waiting -= 1;
                found.map(Outcome::Found)
            }
            Reply::Written(outcome) => {
                outcome.map(|version| Outcome::Written(written, Some(version)))
            }
            Reply::Json(json) => Ok(Outcome::Json(json)),
            Reply::Backup(report) => Ok(Outcome::Backup(report)),
            Reply::Changed(changed) => Ok(Outcome::Changed(changed)),
            // Scans and node status requests have their own slots, and are not answered here.
            _ => return,
        };
        let outcome = outcome.unwrap_or_else(Outcome::Failed);
        self.answered.push((place, outcome));
    }

    /// Passes a reply from this node's shards to the pending request with this ticket.
    fn on_reply(&mut self, ticket: u64, reply: Reply) {
        match (self.waiting.get_mut(ticket), reply) {
            (Some(Waiting::OwnRead(_)), Reply::Got(got)) => self.on_own_read(ticket, got),
            (Some(Waiting::Reading(_)), Reply::Got(got)) => self.on_own_copy(ticket, got),
            (Some(Waiting::Writing(_)), Reply::Applied(outcome)) => {
                self.on_own_write(ticket, outcome);
            }
            (Some(Waiting::Paused(_)), _) => self.resume(ticket),
            (Some(Waiting::Canvass(_)), reply) => self.on_vote(ticket, None, reply),
            (Some(Waiting::Survey(_)), Reply::Snapshot(snapshot)) => {
                self.on_snapshot(ticket, &snapshot);
            }
            _ => {}
        }
    }

    /// Handles the responses that peers have sent. Returns true if there were any.
    pub(crate) fn take_heard(&mut self) -> bool {
        let Some(cluster) = &mut self.cluster else {
            return false;
        };
        cluster.members.introduce(&mut self.shards.port);
        cluster.members.keep_ceiling(self.shards.wall_ms);
        cluster.members.share_pulse(&mut self.shards.port);
        let mut worked = false;
        while let Some(arrived) = self.next_heard() {
            worked = true;
            self.on_heard(arrived);
        }
        worked
    }

    fn next_heard(&mut self) -> Option<Arrived> {
        self.cluster.as_mut()?.members.peers.next_arrived()
    }

    fn on_heard(&mut self, arrived: Arrived) {
        let Arrived {
            ticket,
            node,
            what,
            heard,
        } = arrived;
        if let Heard::Outbid(by) = heard {
            self.note_outbid(ticket, (node, by), what);
        }
        match what {
            What::Ping => {}
            What::Vitals => self.on_vitals(node, heard),
            What::Canvass => self.on_vote(ticket, Some(node), canvass::reply_of(heard)),
            What::Decide => self.on_forwarded(ticket, heard),
            What::Write => self.on_write(ticket, write::event_of(node, &heard)),
            What::Full | What::Digest | What::Repair => {
                self.on_peer_read(ticket, (node, what), heard);
            }
            What::Watch => self.on_watch_heard(ticket, heard),
            What::Page(stream) => self.on_peer_page(ticket, (node, stream), heard),
            What::Handover
            | What::Handoff(_)
            | What::Comparison
            | What::Refill
            | What::Whole
            | What::PurgeReport => self.heal(ticket, node, what, heard),
        }
    }

    /// Records that the response which a read or write is about to get reported a higher Paxos promise.
    fn note_outbid(&mut self, ticket: u64, (node, by): (NodeId, Version), what: What) {
        match self.waiting.get_mut(ticket) {
            Some(Waiting::Reading(reading)) => reading.note_outbid(by, what),
            Some(Waiting::Writing(writing)) => writing.note_outbid(node, by),
            _ => {}
        }
    }

    /// Passes a peer's response to the repair, streaming or purge task that sent the request.
    fn heal(&mut self, ticket: u64, node: NodeId, what: What, heard: Heard) {
        let Some(cluster) = &mut self.cluster else {
            return;
        };
        let (members, healing) = (&mut cluster.members, &mut cluster.healing);
        match what {
            What::Handoff(at) => healing.on_handoff(&self.shards, (at, node), ticket, &heard),
            What::Handover => cluster.changing.on_heard(ticket, heard),
            What::Refill => healing.on_refill(&mut self.shards, members, ticket, heard),
            What::Whole => healing.on_whole(&self.shards, members, ticket, &heard),
            What::PurgeReport => {
                if let Some(purging) = &mut healing.purging {
                    purging.on_report(node, Instant(ticket), &heard);
                }
            }
            _ => healing.on_compared(&self.shards, members, ticket, heard),
        }
    }
}
