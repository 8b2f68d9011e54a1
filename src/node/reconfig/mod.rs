//! Changes the membership while the cluster serves. The protocol is explained in docs/internals/membership.md.
//!
//! On every node, core 0 leads all cores through these steps for each epoch:
//!
//! 1. Core 0 stores the epoch, and tells all cores to adopt it. Each core connects to the joining nodes, routes new
//!    requests by the new epoch, and announces an epoch watermark on its links once its older requests have ended.
//! 2. When all cores have done so, core 0 tells them to fence the older epochs, that is, to refuse their requests.
//! 3. When all cores have finished the requests that they had accepted before the fence, core 0 tells them to stream
//!    rows to their new replicas, or to clean up the slices that the node no longer replicates.
//!
//! The fence waits until all members with links to this node have announced the new epoch, so that healthy members are
//! not refused, but for at most `WATERMARK_TIMEOUT` plus `NETWORK_TIMEOUT`. A node that starts is fenced at once. Rows
//! are streamed only after the fence, so every request that this node accepts from then on also has a quorum in the new
//! configuration.
//!
//! `reconfig::start` gets a node its first epoch.
//! `reconfig::epoch_state` holds the durable epoch state and the Paxos acceptor. `reconfig::proposer` proposes and
//! completes changes, `reconfig::rpc` sends membership RPCs, and `reconfig::streaming` streams the rows, unless
//! `reconfig::pulling` fetches them. The rules are in `cluster::epoch`, `cluster::change`, `cluster::vote`,
//! `cluster::placement` and `cluster::quorum`, and `node::replica` enforces the fence.

mod epoch_check;
mod epoch_state;
mod joiner_wait;
mod proposer;
mod pulling;
mod rpc;
mod start;
mod streaming;
mod transfer;

use std::rc::{Rc, Weak};
use std::time::Duration;

use self::epoch_state::{EpochState, PeerSummary};
use self::joiner_wait::JoinerWait;
use self::pulling::Pulling;
use self::rpc::{OpenRpcs, Rpc};
use self::streaming::Streaming;
use super::core::outbox::{Handover, Outbox};
use super::messages::address::ReplyTo;
use super::messages::epoch::{CoreEpochStatus, DrainStep, EpochMsg};
use super::messages::mesh::{CoreRequest, Msg, MsgKind, Reply, broadcast};
use super::shards::{Barrier, Shards};
use super::shared::counters::{Metric, Snapshot};
use super::shared::failure::Failure;
use super::shared::task::{Calls, TaskOwner};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::hash::partitioner::Partitioner;
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::base::version::ORIGIN_CORE_BITS;
use crate::cluster::change::ChangeRequest;
use crate::cluster::epoch::Epoch;
use crate::cluster::formation::Role;
use crate::cluster::placement::Placement;
use crate::data_dir::epoch_file::EpochFile;
use crate::node::core::ClusterState;
use crate::node::peer::link::peers::Peers;
use crate::rt::net::{Net, Token};
use crate::wire::protocol::moving::{MoveRequest, PullStatus, ShardOf};

/// How often a core checks its progress while an epoch is new or a membership RPC is open. Otherwise it checks whenever
/// it sends pings.
const TICK: Duration = Duration::from_millis(20);

/// One core's state in membership changes.
pub(crate) struct Reconfig {
    /// The epoch fence: requests that were routed by an earlier epoch than this are refused.
    min_epoch: u64,
    /// Set while requests are still routed by the previous epoch.
    connecting: Option<JoinerWait>,
    /// Earlier placements, with their epoch numbers, that requests in flight may still refer to.
    old_placements: Vec<(u64, Weak<Placement>)>,
    /// The requests that were in flight when the fence was raised. It is `None` once they have ended.
    fence: Option<Barrier>,
    /// This core's progress in the latest epoch.
    status: CoreEpochStatus,
    /// The progress that was last reported to core 0.
    reported_status: Option<CoreEpochStatus>,
    /// When [`Reconfig::poll`] must run next, or `None` if it need not run before the next ping.
    due: Option<Instant>,
    /// The slices whose rows are to be removed. The cleanup begins as soon as no shard of this core is closed.
    to_clean: Option<Box<Slices>>,
    /// The current epoch, once this core may send or pull rows in it.
    transfer_epoch: Option<u64>,
    /// The streaming of this core's shards in the current epoch, if it has rows to send.
    streaming: Option<Rc<Streaming>>,
    /// The filling of this core's shards in the current epoch, if the node has joined empty.
    pulling: Option<Rc<Pulling>>,
    pub calls: Rc<Calls<Reconfig>>,
    /// The open membership RPCs.
    rpcs: OpenRpcs,
    /// The node's epoch state. Only core 0 has it.
    epoch_state: Option<Rc<EpochState>>,
}

impl TaskOwner for Reconfig {
    type Parts<'a> = (&'a mut Reconfig, CoreParts<'a>);
}

/// The sockets and the `Core` of a member, as the event loop lends them for one call.
pub(crate) struct CoreParts<'a> {
    pub net: &'a mut Net,
    pub shards: &'a mut Shards,
    pub cluster: &'a mut ClusterState,
    pub outbox: &'a mut Outbox,
}

impl Reconfig {
    pub(crate) fn new() -> Reconfig {
        Reconfig {
            min_epoch: 0,
            connecting: None,
            old_placements: Vec::new(),
            fence: None,
            status: CoreEpochStatus::default(),
            reported_status: None,
            due: Some(Instant(0)),
            to_clean: None,
            transfer_epoch: None,
            streaming: None,
            pulling: None,
            calls: Rc::new(Calls::new()),
            rpcs: OpenRpcs::default(),
            epoch_state: None,
        }
    }

    /// Initialises the state from the content of `EPOCH` at startup. The stored epoch is fenced at once.
    pub(crate) fn begin(
        &mut self,
        shards: &mut Shards,
        cluster: &ClusterState,
        epoch_file: EpochFile,
        has_old_members: bool,
    ) {
        self.min_epoch = epoch_file.number();
        self.status.drained_epoch = self.min_epoch;
        set_clock_origin(shards, &cluster.peers);
        if shards.rt.core() == 0 {
            let epoch_state = EpochState::new(shards, cluster, epoch_file, &self.calls);
            epoch_state.has_old_members.set(has_old_members);
            self.epoch_state = Some(epoch_state);
        }
    }

    /// Completes the stored state with the slices that are `dirty` in any shard. It must finish before any request is
    /// served.
    pub(crate) async fn record_start(&self, dirty: &Slices) -> Result<(), String> {
        match &self.epoch_state {
            Some(epoch_state) => epoch_state.record_start(dirty).await,
            None => Ok(()),
        }
    }

    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.due
    }

    /// Has this core's progress checked at once, because it has changed.
    fn poll_soon(&mut self) {
        self.due = Some(Instant(0));
    }

    fn begin_rpc(&mut self, parts: &mut CoreParts<'_>, rpc: Rpc) {
        self.rpcs.begin(parts.net, &parts.cluster.peers, rpc);
        self.due = self.due.or(Some(parts.shards.rt.now() + TICK));
    }

    /// Handles readiness of a socket if it belongs to a membership RPC. Returns false if it does not.
    pub(crate) fn on_ready(&mut self, net: &mut Net, peers: &Peers, token: Token, buffer: &mut [u8]) -> bool {
        self.rpcs.on_ready(net, peers, token, buffer)
    }

    /// Sends a message from core 0 to all cores, including itself.
    fn broadcast(&mut self, parts: &mut CoreParts<'_>, message: &EpochMsg) {
        let shards = &mut *parts.shards;
        broadcast(&shards.rt, &mut shards.port, || MsgKind::Epoch(Box::new(message.clone())));
        debug_assert_eq!(shards.rt.core(), 0, "only core 0 directs the others");
        self.on_epoch_msg(parts, 0, message.clone());
    }

    /// Sends a message to the epoch state on core 0.
    fn send_to_core_zero(&mut self, parts: &mut CoreParts<'_>, message: EpochMsg) {
        match self.epoch_state {
            Some(_) => self.on_epoch_msg(parts, 0, message),
            None => parts.shards.port.send(0, Msg(MsgKind::Epoch(Box::new(message)))),
        }
    }

    /// Handles an epoch message from core `from`, which may be this core.
    pub(crate) fn on_epoch_msg(&mut self, parts: &mut CoreParts<'_>, from: usize, message: EpochMsg) {
        match (message, &self.epoch_state) {
            (EpochMsg::CoreEpochStatus(status), Some(epoch_state)) => {
                return epoch_state.on_core_progress(from, status);
            }
            (EpochMsg::EpochMismatch(name), Some(epoch_state)) => {
                return epoch_state.sync_epoch_with(name);
            }
            (EpochMsg::CoreEpochStatus(_) | EpochMsg::EpochMismatch(_), None) => return,
            (EpochMsg::Adopt(epoch, role), _) => self.adopt(parts, Rc::new(epoch), role),
            (EpochMsg::StartRefused(refusal), _) => parts.cluster.members.serving.start_refusal = refusal,
            (EpochMsg::SetPartitioner(partitioner), _) => {
                parts.shards.shared.set_partitioner(partitioner);
                parts.cluster.peers.set_partitioner(partitioner);
            }
            (EpochMsg::Fence(number), _) => {
                self.min_epoch = self.min_epoch.max(number);
                self.fence = Some(parts.shards.barrier(self.fence.take()));
            }
            (EpochMsg::StartStreaming { number, streamed, to_clean }, _)
                if number == parts.cluster.peers.member_table.epoch.number =>
            {
                self.status.streaming_epoch = Some(number);
                self.transfer_epoch = Some(number);
                self.to_clean = Some(to_clean).filter(|slices| !slices.is_empty());
                self.streaming = Streaming::start(parts.shards, parts.cluster, &streamed, &self.calls);
                self.pulling = Pulling::start(parts.shards, parts.cluster, &streamed, &self.calls);
            }
            (EpochMsg::StartStreaming { .. }, _) => {}
            (EpochMsg::StreamingCores(cores), _) => {
                self.streaming.iter().for_each(|streaming| streaming.share_rate_among(cores))
            }
            (EpochMsg::Drain(step), _) => parts.cluster.members.serving.drain_step = Some(step),
        }
        self.poll_soon();
    }

    /// Adopts a new epoch on this core: updates the links and the hint targets, stops the streaming of the previous
    /// epoch, and begins to connect to the joining nodes.
    fn adopt(&mut self, parts: &mut CoreParts<'_>, epoch: Rc<Epoch>, role: Role) {
        let cluster = &mut *parts.cluster;
        let was_member = cluster.peers.member_table.role == Role::Member;
        let joiners = cluster.members.on_epoch_change(&mut cluster.peers, parts.net, &epoch, role);
        if let Some(member) = cluster.peers.member_table.own_member().filter(|_| !was_member) {
            // This node has just become a member. If it replaces a lost member, or has joined in an earlier epoch,
            // requests of older epochs may be meant for another disk with the same name, so they are fenced at once.
            let is_replacement = epoch.lost.contains(&member.name) || member.since < epoch.number;
            self.min_epoch = epoch.number - u64::from(!is_replacement);
            // Rows may arrive from now on. By the placement of its start, the node would be their only replica.
            cluster.members.update_placement(&cluster.peers);
            set_clock_origin(parts.shards, &cluster.peers);
        }
        parts.outbox.handovers.push_back(Handover::EpochAdopted);

        if let Some(streaming) = self.streaming.take() {
            streaming.transfer.is_stopped.set(true);
        }
        if let Some(pulling) = self.pulling.take() {
            pulling.transfer.is_stopped.set(true);
        }
        self.transfer_epoch = None;
        let mut wait = JoinerWait::new(joiners, parts.shards.rt.now());
        if let Some(earlier) = self.connecting.take() {
            wait.inherit(earlier, &parts.cluster.peers.member_table.others);
        }
        self.connecting = Some(wait);
    }

    /// Advances this core through the steps of the latest epoch as far as possible, and reports its progress to core 0.
    /// `inbound_watermark` is the oldest epoch watermark on the inbound links. `ahead` names the members that know a
    /// later epoch. Returns true if requests are routed by another placement from now on.
    pub(crate) fn poll(
        &mut self,
        parts: &mut CoreParts<'_>,
        inbound_watermark: u64,
        ahead: Vec<String>,
        finished_drain_step: Option<DrainStep>,
    ) -> bool {
        let now = parts.shards.rt.now();
        let is_switched = self.switch_placement(parts, now);
        let cluster = &mut *parts.cluster;
        let shards = &*parts.shards;
        self.old_placements.retain(|(_, placement)| placement.strong_count() > 0);
        let oldest_in_flight =
            self.old_placements.first().map_or(cluster.members.placement.number, |(number, _)| *number);
        if oldest_in_flight != cluster.peers.oldest_epoch {
            cluster.peers.announce_watermark(oldest_in_flight);
        }
        let number = cluster.peers.member_table.epoch.number;
        let mut status = CoreEpochStatus {
            outbound_epoch: oldest_in_flight,
            inbound_epoch: inbound_watermark.min(number),
            finished_drain_step,
            ..self.status.clone()
        };
        if self.fence.take_if(|fence| shards.has_passed(fence)).is_some() {
            status.drained_epoch = self.min_epoch;
            if self.min_epoch == number {
                cluster.peers.disconnect_former_members(parts.net);
            }
        }
        status.streamed = self.streaming.as_ref().map(|streaming| streaming.progress()).unwrap_or_default();
        status.is_sending = self.streaming.as_ref().is_some_and(|streaming| streaming.is_sending());
        status.streamed.extend(self.pulling.iter().flat_map(|pulling| pulling.progress()));
        if let Some(to_clean) = self.to_clean.take_if(|_| shards.closed().next().is_none()) {
            shards.shared.start_cleanup(&to_clean);
        }
        (status.data_bytes, status.cleanup_bytes) = shards.data_bytes();
        let stores = || shards.open().map(|(_, store)| store);
        status.history_bytes = stores().map(|store| store.history.bytes_after(&[])).sum();
        status.scanned_bytes = self.streaming.as_ref().map_or(0, |streaming| streaming.scanned_bytes(shards));
        status.headroom_bytes = stores().map(|store| store.headroom_bytes()).sum();
        status.is_full = stores().any(|store| store.refuses_puts());
        status.cleanup_bytes += u64::from(self.to_clean.is_some());
        self.rpcs.poll(parts.net, &cluster.peers);
        let mut epoch_mismatch = std::mem::take(&mut cluster.peers.epoch_mismatch);
        epoch_mismatch.extend(ahead);
        let is_settled = status.streaming_epoch == Some(number)
            && self.rpcs.is_idle()
            && cluster.members.serving.drain_step.is_none();
        if let Some(epoch_state) = &self.epoch_state {
            epoch_state.poll(peer_summary(cluster));
            cluster.members.may_have_foreign_rows = epoch_state.may_have_foreign_rows();
        }
        self.status = status.clone();
        if self.reported_status.as_ref() != Some(&status) {
            self.reported_status = Some(status.clone());
            self.send_to_core_zero(parts, EpochMsg::CoreEpochStatus(status));
        }
        epoch_mismatch.into_iter().for_each(|name| self.send_to_core_zero(parts, EpochMsg::EpochMismatch(name)));
        self.due = (!is_settled).then_some(now + TICK);
        is_switched
    }

    /// Switches routing to the latest epoch once the joining nodes can be used or the deadline has passed. Returns
    /// true if it has switched.
    fn switch_placement(&mut self, parts: &mut CoreParts<'_>, now: Instant) -> bool {
        let cluster = &mut *parts.cluster;
        let latest = cluster.peers.member_table.epoch.number;
        let epochs_behind = self.old_placements.first().map_or(0, |(oldest, _)| latest.saturating_sub(*oldest));
        let is_connected = |node| cluster.peers.is_connected_or_rejected(node);
        let is_over = |wait: &mut JoinerWait| wait.is_over(now, epochs_behind, is_connected);
        if self.connecting.take_if(is_over).is_none() {
            return false;
        }
        self.old_placements.push((cluster.members.placement.number, Rc::downgrade(&cluster.members.placement)));
        cluster.peers.check_clock_skew();
        cluster.members.switch_placement(&cluster.peers);
        set_clock_origin(parts.shards, &cluster.peers);
        parts.outbox.handovers.push_back(Handover::PlacementChanged);
        true
    }

    /// Returns the oldest epoch whose requests this core serves.
    #[inline]
    pub(crate) fn lowest_epoch(&self) -> u64 {
        if bugs::is_active(Bug::FenceNeverRaised) { 0 } else { self.min_epoch }
    }

    /// On core 0, answers a membership RPC from another node, which has the partitioner `theirs`.
    pub(crate) fn answer_rpc(&self, shards: &Shards, reply_to: ReplyTo, theirs: Partitioner, request: Box<[u8]>) {
        if let Some(epoch_state) = self.epoch_state.clone() {
            shards
                .reply_later(reply_to, async move { Reply::EpochRpc(epoch_state.answer_rpc(theirs, &request).await) });
        }
    }

    /// Serves a receiver's request for rows, or a sender's for the progress, on the core that owns the shard.
    pub(crate) fn serve_move(&self, shards: &mut Shards, reply_to: ReplyTo, request: Box<MoveRequest>) {
        let ShardOf { shard, shards: shard_count } = request.shard;
        if shard_count != shards.owners.shards() {
            return shards.reply_soon(reply_to, Reply::PullStatus(Err(Failure::Closed)));
        }
        if !shards.owns(shard) {
            return shards.send_request(shards.owners.core_of(shard), reply_to, CoreRequest::Move(request));
        }
        let status = match (request.pull, self.streaming.clone(), &self.pulling) {
            _ if self.transfer_epoch != Some(request.epoch) => Err(Failure::Busy),
            (Some(pull), Some(streaming), _) => {
                let page = async move { Reply::Page(streaming.read_for_pull(shard, pull).await) };
                return shards.reply_later(reply_to, page);
            }
            (Some(_), None, _) => Err(Failure::Closed),
            (None, _, None) => Ok(PullStatus::Declined(Vec::new())),
            (None, _, Some(pulling)) => match pulling.status(shard) {
                PullStatus::Pulling(_) if shards.local(shard).is_some_and(|store| store.refuses_puts()) => {
                    Err(shards.disk_full_failure(shard))
                }
                status => Ok(status),
            },
        };
        shards.reply_soon(reply_to, Reply::PullStatus(status));
    }

    /// On core 0, checks that all nodes are still in the epoch with this number. The result is delivered as a reply.
    pub(crate) fn check_epoch(&self, shards: &Shards, reply_to: ReplyTo, number: u64) {
        let common = self.epoch_state.as_ref().expect("only core 0 of a member is asked").common_epoch();
        shards.reply_later(reply_to, async move {
            Reply::EpochChecked { is_current: common.await == Some(number) || bugs::is_active(Bug::EpochUnchecked) }
        });
    }

    /// On core 0, executes an operator's request for a membership change. `None` cancels the change that is in
    /// progress.
    pub(crate) fn request_change(
        &self,
        shards: &Shards,
        cluster: &ClusterState,
        reply_to: ReplyTo,
        change: Option<ChangeRequest>,
    ) {
        if let Some(epoch_state) = self.epoch_state.clone() {
            // The node may have begun to serve since the last poll.
            epoch_state.peer_summary.replace(peer_summary(cluster));
            shards.reply_later(reply_to, async move {
                Reply::Changed(Box::new(match change {
                    Some(change) => epoch_state.execute_change(change).await,
                    None => epoch_state.cancel().await,
                }))
            });
        }
    }

    /// Adds the gauges of membership changes to `snapshot`. Core 0 also adds those of the whole node.
    pub(crate) fn add_to(&self, snapshot: &mut Snapshot) {
        snapshot.add(Metric::CleaningBytes, self.status.cleanup_bytes);
        if let Some(epoch_state) = &self.epoch_state {
            epoch_state.add_to(snapshot);
        }
    }
}

/// Makes this core's clock assign versions with the member number that this node has in the current epoch.
fn set_clock_origin(shards: &mut Shards, peers: &Peers) {
    if let Some(member) = peers.member_table.own_member() {
        let core = shards.rt.core() as u32;
        shards.clock.set_origin(u32::from(member.number) << ORIGIN_CORE_BITS | core);
    }
}

/// Collects what the epoch state and its tasks need to know about the other members.
fn peer_summary(cluster: &ClusterState) -> PeerSummary {
    let peers = &cluster.peers;
    let up = peers.member_table.others.iter().filter(|node| peers.is_reachable(**node));
    PeerSummary {
        up: up.map(|node| peers.member_table.name(*node).to_owned()).collect(),
        has_rows_under_way: cluster.members.has_rows_under_way(),
        are_upgraded: peers.member_table.others.iter().all(|node| peers.runs_this_release(*node)),
        not_serving_reason: cluster.members.may_serve(&cluster.peers, false).err().map(|not| not.why),
        tombstone_times_ms: cluster.members.rollback_guard.tombstone_times_ms(),
        is_rolled_back: cluster.members.rollback_guard.is_rolled_back(),
    }
}
