//! The coordinator: executes client requests on this node's shards and, in a cluster, on the replicas of their keys.
//!
//! A request goes to the local replica through `node::shards`, which may pass it to another core, and to remote
//! replicas through the peer links. The replies complete the pending request, which leaves an outcome in the outbox.
//!
//! - `write` assigns a version and waits for W replicas. `batch` writes many keys, and `split` divides a write whose
//!   rows no longer share their replicas.
//! - `quorum_query` asks a majority for its newest version, or for Paxos promises. `fast_write` saves that query.
//! - `cas` runs compare-and-set, and `transaction` builds transactions on it. `fast_round` saves both a round trip.
//! - `client_read` starts a client's read, and answers it at once if it can.
//! - `read` consults R replicas and does read repair. `local_read` handles reads that the local replica answers alone.
//! - `median_read` continues a read whose repair full disks have refused. `read_machine` holds either state machine.
//! - `multi_read` reads the keys of a multi-get together, as far as their replicas agree.
//! - `waiting_reads` limits the reads that wait, and paces those of a multi-get.
//! - `scan` merges the rows of shards and replicas in key order. `readers` says which replicas it asks.
//! - `past` reads keys as they were at an earlier time, and keeps the history of the local shards complete.
//! - `timers` handles deadlines and hedged requests.
//! - `replies` passes each reply to the request that waits for it.
//! - `other_cores` starts the requests that other cores send in a batch.
//! - `waits` finds out what the pending requests wait for.
//!
//! Every pending read and write has a slot in `Coordinator::pending`, identified by a ticket. It keeps that slot until
//! it is answered, even if its connection closes.
//!
//! Sockets and HTTP are in `node::api`, links and failure detection in `node::peer`, and hinted handoff and repair in
//! `node::repair`.

pub(super) mod batch;
mod cas;
mod client_read;
pub(super) mod expiry;
mod fast_round;
mod fast_write;
mod local_read;
mod median_read;
mod multi_read;
mod other_cores;
pub(super) mod past;
mod quorum_query;
pub(super) mod read;
mod read_machine;
pub(super) mod readers;
mod replies;
pub(super) mod scan;
mod small_key;
mod split;
mod steps;
pub(super) mod timers;
pub(super) mod transaction;
pub(super) mod waiting_reads;
mod waits;
pub(super) mod write;

pub(crate) use self::transaction::once::{Once, SizeRule};
use std::rc::Rc;

use self::batch::Batch;
use self::cas::Cas;
use self::fast_round::PendingFastRound;
use self::local_read::LocalRead;
use self::multi_read::{MultiRead, MultiReads};
use self::quorum_query::QuorumQueries;
use self::read::PendingRead;
use self::scan::Scans;
use self::split::SplitWrite;
use self::steps::SpareSteps;
use self::transaction::Transactions;
use self::waiting_reads::WaitingReads;
use self::write::PendingWrite;
use super::core::Core;
use crate::base::slab::Slab;
use crate::cluster;
use crate::node::coordinator::past::Past;

/// The clients' requests that are in flight on one core.
pub(crate) struct Coordinator {
    /// The pending requests, by ticket.
    pending: Slab<Pending>,
    read_steps: SpareSteps<cluster::read::Action, cluster::read::Event>,
    write_steps: SpareSteps<cluster::write::Action, cluster::write::Event>,
    multi_reads: MultiReads,
    queries: QuorumQueries,
    cas: Cas,
    pub transactions: Transactions,
    past: Past,
    pub waiting_reads: WaitingReads,
    pub scans: Scans,
    /// Picks the reads with R = 1 that also compare all replicas.
    rng: fastrand::Rng,
    /// `OVERLOAD_CONTROL`.
    pub controls_overload: bool,
}

/// The state of a pending request, stored under its ticket. Reads and writes need no allocation for it, and are
/// updated in place.
enum Pending {
    /// A disk read that the local replica answers alone.
    LocalRead(LocalRead),
    Write(PendingWrite),
    Read(PendingRead),
    MultiRead(Box<MultiRead>),
    FastRound(Box<PendingFastRound>),
    Split(Box<SplitWrite>),
    /// A request that is restarted after a short delay.
    Delayed(Restart),
    Batch(Batch),
}

/// Starts a request again.
type Restart = Box<dyn FnOnce(&mut Coordinator, &mut Core)>;

/// What a read or write over replicas serves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// An ordinary request. If a promise or an intent is in its way, it is passed to the key's proposer.
    Plain,
    /// A read that returns an intent instead of waiting for it. Only a promise passes it to the key's proposer.
    Peek,
    /// A phase of that proposer, which handles promises and intents itself.
    Paxos,
}

impl Coordinator {
    pub(crate) fn new(core: &Core, controls_overload: bool) -> Coordinator {
        let transactions = Transactions::new(core);
        Coordinator {
            pending: Slab::new(),
            read_steps: SpareSteps::NONE,
            write_steps: SpareSteps::NONE,
            multi_reads: MultiReads::new(core),
            queries: QuorumQueries::new(),
            cas: Cas::new(),
            past: Past::new(),
            waiting_reads: WaitingReads::new(),
            scans: Scans::new(Rc::clone(&transactions.registers)),
            transactions,
            rng: fastrand::Rng::with_seed(core.members().map_or(0, |_| core.shards.rt.entropy())),
            controls_overload,
        }
    }

    /// True if a request still waits for a reply.
    pub(crate) fn is_busy(&self) -> bool {
        self.has_key_requests() || self.waiting_reads.is_busy() || self.scans.is_busy()
    }

    /// True if this core coordinates a read, a write or a transaction.
    pub(crate) fn has_key_requests(&self) -> bool {
        self.pending.len() > 0 || self.queries.is_busy() || self.cas.is_busy() || self.transactions.is_busy()
    }
}
