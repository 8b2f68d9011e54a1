//! Finds out which prefixes are beyond their size limits (docs/decisions/0041-size-limits.md).
//!
//! Each core sends the sizes in its shards to core 0. That core asks other members for the slices that this node does
//! not replicate, and tells all cores the result.

mod totals;

use std::collections::{BTreeMap, BTreeSet};

use self::totals::{Sources, Totals};
use crate::base::limits::{SIZE_REPORT_INTERVAL, SIZE_STARTUP_TIME};
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::base::time::Instant;
use crate::node::core::{ClusterState, Core};
use crate::node::messages::address::{AdminTag, ReplyTo, RequestTag};
use crate::node::messages::mesh::{CoreRequest, Msg, MsgKind, Reply, SizeMessage, broadcast};
use crate::node::peer::link::peers::Peers;
use crate::node::peer::link::state::PeerResponse;
use crate::node::shards::Shards;
use crate::node::shared::prefix_usage::PrefixUsage;
use crate::wire::protocol::Message;
use crate::wire::protocol::watch::WatchMessage;

/// One core's part in enforcing the size limits.
pub(crate) struct SizeLimits {
    /// The prefixes below which no value may be written.
    pub exceeded: Vec<PrefixUsage>,
    /// When the sizes are next reported, or `None` without limits.
    pub(super) wake_at: Option<Instant>,
    /// `None` until the rules are first applied, which is when the core begins to serve.
    startup_ends: Option<Instant>,
    /// The epoch at the last report.
    epoch: Option<u64>,
    /// Only core 0 uses this.
    totals: Totals,
    /// The members that have not answered the last request.
    awaited: BTreeSet<NodeId>,
}

impl SizeLimits {
    pub(super) fn new() -> SizeLimits {
        SizeLimits {
            exceeded: Vec::new(),
            wake_at: None,
            startup_ends: None,
            epoch: None,
            totals: Totals::new(),
            awaited: BTreeSet::new(),
        }
    }

    pub(crate) fn set_limits(&mut self, shards: &mut Shards, limits: &BTreeMap<String, u64>) {
        let now = shards.rt.now();
        let startup_ends = *self.startup_ends.get_or_insert(now + SIZE_STARTUP_TIME);
        shards.shared.sizes.set_limits(&shards.rt, limits);
        shards.shared.read_for_sizes(&shards.rt, startup_ends);
        self.wake_at = (!limits.is_empty()).then_some(now + SIZE_REPORT_INTERVAL);
        if shards.rt.core() == 0 {
            self.totals.set_limits(limits, shards.owners.cores());
            self.publish(shards);
        }
    }

    pub(super) fn poll(&mut self, core: &mut Core, now: Instant) {
        if self.wake_at.is_none_or(|at| now < at) {
            return;
        }
        self.wake_at = Some(now + SIZE_REPORT_INTERVAL);
        let shards = &mut core.shards;
        let epoch = core.cluster.as_ref().map_or(0, |cluster| cluster.members.placement.number);
        // A slice may return to this node after a cleanup has removed its rows.
        if self.epoch.replace(epoch).is_some_and(|earlier| earlier != epoch) {
            shards.shared.sizes.rescan();
        }
        let changes = shards.shared.sizes.take_changes(shards.now_ms());
        shards.shared.read_for_sizes(&shards.rt, self.startup_ends.unwrap_or(now));
        if shards.rt.core() == 0 {
            self.totals.on_core_sizes(0, changes);
            if let Some(cluster) = &mut core.cluster {
                self.ask_members(cluster);
            }
            self.publish(shards);
        } else if !changes.is_empty() {
            shards.port.send(0, Msg(MsgKind::Sizes(SizeMessage::Changed(changes))));
        }
    }

    fn ask_members(&mut self, cluster: &mut ClusterState) {
        self.totals.set_sources(choose_sources(cluster));
        let tag = RequestTag::Admin(AdminTag::Sizes { generation: self.totals.generation });
        for (node, slices) in self.totals.remote_sources().clone() {
            let request = Message::Watch(WatchMessage::SizesRequest(Box::new(slices)));
            if !can_report(&cluster.peers, node) {
                self.totals.on_unreachable(node);
            } else if !self.awaited.contains(&node) && cluster.peers.send(node, None, tag, &request).is_ok() {
                self.awaited.insert(node);
            }
        }
    }

    /// Updates the metrics, and the exceeded limits on all cores.
    fn publish(&mut self, shards: &mut Shards) {
        let all = self.totals.update();
        let exceeded: Vec<_> = all.iter().filter(|usage| usage.used_bytes > usage.max_bytes).cloned().collect();
        shards.counters.prefixes.replace(all);
        if exceeded != self.exceeded {
            broadcast(&shards.rt, &mut shards.port, || MsgKind::Sizes(SizeMessage::Exceeded(exceeded.clone())));
            self.exceeded = exceeded;
        }
    }

    pub(crate) fn on_message(&mut self, from: usize, message: SizeMessage) {
        match message {
            SizeMessage::Changed(changes) => self.totals.on_core_sizes(from, changes),
            SizeMessage::Exceeded(exceeded) => self.exceeded = exceeded,
        }
    }

    /// Answers another member's request for the sizes in `slices`, or passes it to core 0.
    pub(crate) fn answer(&self, core: &mut Core, reply_to: ReplyTo, slices: Box<Slices>) {
        if core.shards.rt.core() == 0 {
            core.reply(reply_to, Reply::Json(serde_json::json!(self.totals.report(&slices)).to_string()));
        } else {
            core.shards.send_request(0, reply_to, CoreRequest::Sizes(slices));
        }
    }

    pub(crate) fn on_member_response(&mut self, node: NodeId, generation: u64, response: &PeerResponse) {
        self.awaited.remove(&node);
        if let PeerResponse::NodeStatus(json) = response
            && let Ok(report) = serde_json::from_slice(json)
        {
            self.totals.on_report(node, generation, report);
        }
    }
}

fn can_report(peers: &Peers, node: NodeId) -> bool {
    peers.is_reachable(node)
}

/// Chooses a replica for each slice. It prefers one that answers, then one that has all rows, and then this node.
fn choose_sources(cluster: &ClusterState) -> Sources {
    let me = cluster.members.config.me;
    let answers: Vec<bool> =
        cluster.peers.member_table.nodes().map(|node| node == me || can_report(&cluster.peers, node)).collect();
    let mut remote = BTreeMap::new();
    for slice in Slice::all() {
        let rank = |node: &NodeId| {
            (!answers[node.index()], cluster.members.is_incomplete(&cluster.peers, slice, *node), *node != me)
        };
        if let Some(node) = cluster.members.placement.ring.replicas(slice).iter().copied().min_by_key(rank) {
            remote.entry(node).or_insert(Slices::NONE).insert(slice);
        }
    }
    Sources { local: remote.remove(&me).unwrap_or(Slices::NONE), remote }
}
