//! A Paxos round in one round trip (docs/internals/fast-rounds.md).
//!
//! The caller builds a new row on that of the local replica. This node promises the ballot to itself, waits for that
//! sync, and sends the row to the peers. A peer that has nothing newer promises and accepts in one step. This node and
//! that peer are a majority, so the run is one of ordinary Paxos in which no time has passed between the two phases.
//!
//! Invariants:
//! - No peer gets the row before the own promise is durable.
//! - The round fails with [`DECLINED`] only if no replica has the row or will get it. Only then is the own promise
//!   withdrawn.

use super::fast_write::{Precondition, choose_peers};
use super::write::WriteRequest;
use super::{Coordinator, Pending, Purpose};
use crate::base::bugs::{self, Bug};
use crate::base::hash::Map;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::record::Entry;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::quorum::Required;
use crate::cluster::standing::{HUNG_AFTER, Standing};
use crate::cluster::write::fast_path::FastPath;
use crate::node::core::{ClusterState, Core};
use crate::node::messages::address::{CoordinatorTicket, ReplyTo, Timer};
use crate::node::messages::mesh::Reply;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;

/// The failure of a row that was offered on a precondition, and that no replica has stored.
pub(super) const DECLINED: Failure = Failure::Contended;

/// The number of busy keys at which a core forgets them.
const BUSY_KEYS_MAX: usize = 4096;

/// The row that a fast round proposes.
pub(super) struct FastRound {
    /// It has one row, whose version is the ballot.
    pub write: WriteRequest,
    /// The version of the local row on which that one is built.
    pub over: Version,
    /// True if a replica with a full disk is to refuse.
    pub only_adds_data: bool,
    /// The worst standing of a peer that is asked.
    pub standing: Standing,
    /// The other member that has the client's connection, if the answer is to wait for its replica.
    pub client_node: Option<NodeId>,
}

/// A fast round in progress.
pub(super) struct PendingFastRound {
    client: ReplyTo,
    key: Box<[u8]>,
    hash: PlacementHash,
    ballot: Version,
    /// Present until the own promise is durable, with the peers that would have been asked at the start.
    unsent: Option<(FastRound, FastPath)>,
}

/// The keys on which fast rounds would probably collide with others. Their requests share the proposer's queue instead.
#[derive(Default)]
pub(super) struct BusyKeys(Map<u64, Instant>);

impl BusyKeys {
    pub(super) fn insert(&mut self, core: &Core, hash: PlacementHash) {
        if self.0.len() >= BUSY_KEYS_MAX {
            self.0.clear();
        }
        self.0.insert(hash.whole_key().fingerprint(), core.now() + core.shards.shared.tunables.busy_key_time);
    }

    pub(super) fn contains(&self, hash: PlacementHash, now: Instant) -> bool {
        self.0.get(&hash.whole_key().fingerprint()).is_some_and(|until| now < *until)
    }
}

/// Returns the peers to ask, if this node and any one peer can decide about a key of this core. It asks none whose
/// standing is worse than `standing`.
pub(super) fn plan_fast_round(
    core: &Core,
    hash: PlacementHash,
    needed: Required,
    standing: Standing,
) -> Option<FastPath> {
    let cluster = core.cluster()?;
    let peers = &cluster.peers;
    let store = core.shards.local(hash.shard(core.shards.owners.shards()))?;
    let now = core.now();
    // Full disks have rules of their own, which only the ordinary rounds follow.
    let is_usable = cluster.members.placement.next.is_none()
        && core.replicas().is_complete_replica(&core.shards, hash)
        && core.replicas().may_propose()
        && core.shards.skew_ms.is_none()
        && peers.detector.own_absence(now).is_none()
        && !peers.detector.is_hung(cluster.members.config.me)
        && !store.is_queue_half_full()
        && !store.refuses_puts();
    let is_capable = |node| peers.knows_fast_rounds(node) && !peers.lacks_room(node, std::iter::once(hash));
    if is_usable { choose_peers(cluster, hash, needed, now, standing, is_capable) } else { None }
}

/// True if a fast round may build on this row.
pub(super) fn is_short(core: &Core, row: Option<Entry<'_>>) -> bool {
    let bytes = row.and_then(|row| row.value()).map_or(0, <[u8]>::len);
    bytes < core.shards.shared.tunables.fast_round_row_bytes_limit
}

/// Pings the quiet replicas of a key, so that both peers can be asked after the own sync. With only one, the round
/// would also wait for the sync of its own copy.
fn probe_replicas(core: &mut Core, hash: PlacementHash) {
    let now = core.now();
    if let Some(ClusterState { members, peers, .. }) = core.cluster.as_deref_mut() {
        for node in members.placement.replicas(hash.slice()) {
            peers.probe(now, *node);
        }
    }
}

impl Coordinator {
    /// Starts a fast round, and replies to the client of its write. If the outcome is in doubt, the local replica goes
    /// on refusing the ballots of other members until the caller has settled it, and has ended the own round.
    pub(super) fn start_fast_round(&mut self, core: &mut Core, mut round: FastRound) {
        core.shards.counters.count(Metric::FastRounds);
        let ticket = self.pending.reserve();
        let reply_to = CoordinatorTicket::FastRound(ticket).into();
        let row = &round.write.rows[0];
        let key = row.key.clone();
        let ballot = row.entry.version;
        let hash = round.write.hash;
        let client = std::mem::replace(&mut round.write.client, reply_to);
        let peers = plan_fast_round(core, hash, round.write.needed, round.standing);
        let is_begun =
            peers.is_some() && core.shards.begin_own_round(round.write.shard, &key, round.over, ballot, reply_to);
        let pending = PendingFastRound { client, key, hash, ballot, unsent: peers.map(|peers| (round, peers)) };
        self.pending.put_back(ticket, Pending::FastRound(Box::new(pending)));
        if !is_begun {
            self.finish_fast_round(core, ticket, Err(DECLINED));
        } else if bugs::is_active(Bug::OwnPromiseNotAwaited) {
            self.send_fast_round(core, ticket);
        } else {
            probe_replicas(core, hash);
            let due = core.now() + HUNG_AFTER;
            core.timers.schedule_check(due, Timer::OwnPromise(ticket));
        }
    }

    /// Handles the result of the own promise, or that of the write.
    pub(super) fn on_fast_round_reply(&mut self, core: &mut Core, ticket: u64, reply: &Reply) {
        match *reply {
            Reply::Applied(Ok(())) => self.send_fast_round(core, ticket),
            Reply::Written(result) => self.finish_fast_round(core, ticket, result),
            _ if self.awaits_own_promise(ticket) => self.finish_fast_round(core, ticket, Err(DECLINED)),
            _ => {}
        }
    }

    /// Gives a round up if the local disk hangs. An ordinary round can do without it.
    pub(super) fn on_own_promise_late(&mut self, core: &mut Core, ticket: u64) {
        if !self.awaits_own_promise(ticket) {
            return;
        }
        let now = core.now();
        if core.peers_mut().is_some_and(|peers| peers.detector.on_late(now, peers.config.me)) {
            self.finish_fast_round(core, ticket, Err(DECLINED));
        } else {
            core.timers.schedule_check(now + HUNG_AFTER, Timer::OwnPromise(ticket));
        }
    }

    pub(super) fn awaits_own_promise(&self, ticket: u64) -> bool {
        matches!(self.pending.get(ticket), Some(Pending::FastRound(round)) if round.unsent.is_some())
    }

    fn send_fast_round(&mut self, core: &mut Core, ticket: u64) {
        let Some(Pending::FastRound(pending)) = self.pending.get_mut(ticket) else {
            return;
        };
        let ballot = pending.ballot;
        let Some((FastRound { write, over, only_adds_data, standing, client_node }, earlier)) = pending.unsent.take()
        else {
            return;
        };
        let plan = |standing| plan_fast_round(core, write.hash, write.needed, standing);
        // During a slow sync, the peers may have become quiet only because nothing has asked them.
        let peers = plan(standing).or_else(|| plan(Standing::Quiet)?.limited_to(&earlier));
        // A promise counts only in the epoch in which it was made.
        match peers.filter(|_| write.epoch == core.replicas().epoch()) {
            Some(peers) => {
                let offer = (peers, Precondition::NothingAbove { over, only_adds_data });
                self.replicate(core, write, ballot, Purpose::Paxos, client_node, Some(offer));
            }
            None => self.finish_fast_round(core, ticket, Err(DECLINED)),
        }
    }

    fn finish_fast_round(&mut self, core: &mut Core, ticket: u64, result: Result<Version, Failure>) {
        let Some(Pending::FastRound(round)) = self.pending.remove(ticket) else {
            return;
        };
        let PendingFastRound { client, key, hash, ballot, .. } = *round;
        let result = result.map_err(|why| {
            if why.may_be_stored() && !bugs::is_active(Bug::SilenceTakenForDecline) { why } else { DECLINED }
        });
        if result.is_err() {
            self.cas.busy_keys.insert(core, hash);
        }
        if let Some(store) = core.shards.local(hash.shard(core.shards.owners.shards())) {
            match result {
                Ok(_) => store.acceptor.end_own_round(&key, ballot),
                Err(DECLINED) => {
                    core.shards.counters.count(Metric::FastRoundsDeclined);
                    store.acceptor.withdraw_own_round(&key, ballot);
                }
                Err(_) => {
                    core.shards.counters.count(Metric::FastRoundsInDoubt);
                    store.acceptor.doubt_own_round(&key, ballot);
                }
            }
        }
        self.reply(core, client, Reply::Written(result));
    }
}
