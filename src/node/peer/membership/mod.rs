//! One core's view of the cluster membership: the replica placement, and the files that record the other members.
//!
//! Every core of a member has its own [`Membership`]. A node without a cluster has none. The links stand beside it, in
//! [`Peers`], and are lent to the methods that need them.

mod availability;
mod bootstrap;
mod foreign_slices;
mod hand_over;
mod handshake;
pub(in crate::node) mod identities;
pub(in crate::node) mod list_edit;
mod list_start;
pub(in crate::node) mod member_table;
mod persistence;
mod rollback;
pub(in crate::node) mod serving_state;
mod view;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use self::availability::Unavailable;
use self::foreign_slices::ForeignSlices;
use self::hand_over::HandOver;
use self::identities::KnownMembers;
use self::member_table::Role;
use self::serving_state::ServingGate;
use super::config::ClusterSettings;
use super::link::peers::Peers;
use super::link::state::LinkEvent;
use super::log_messages::LogLine;
use super::rollback_guard::RollbackGuard;
use super::small_file::SmallFile;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::consistency::ConsistencyLevel;
use crate::base::history::list_change::ListChange;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::cluster::bootstrap::Bootstrap;
use crate::cluster::epoch::Epoch;
use crate::cluster::placement::{Placement, ZoneCoverage};
use crate::cluster::{PeerState, REPLICAS_MAX, Target};
use crate::data_dir::backup::label::Origin;
use crate::data_dir::epoch_file::EpochFile;
use crate::data_dir::members_file::{self, ConfirmedList, MembersFile};
use crate::node::shared::cluster_view::ClusterView;
use crate::node::shared::failure::Failure;
use crate::node::shared::logging::Logger;
use crate::rt::Rt;
use crate::rt::net::{Net, Token};

/// What one core knows about who the members are, what they store, and whether this node may serve.
pub(crate) struct Membership {
    pub(super) rt: Rt,
    pub(super) logger: Logger,
    pub config: Rc<ClusterSettings>,
    /// The placement by which requests are routed. It follows the epoch of the member table as soon as the joining
    /// nodes are connected, and at once if this node becomes a member.
    pub placement: Rc<Placement>,
    /// `CLUSTER_CONSISTENCY`: the level of requests that name none.
    pub default_level: ConsistencyLevel,
    /// The default W and R under the current placement.
    pub quorums: (u16, u16),
    /// Whether this node's zone has replicas under the current placement.
    zone_coverage: ZoneCoverage,
    unavailable: RefCell<Unavailable>,
    /// The slices that each member and this node both replicate, indexed by [`NodeId`].
    shared: Vec<Slices>,
    pub known_members: KnownMembers,
    /// The backup from which this node's data directory was restored, if any.
    pub origin: Option<Origin>,
    /// This core's view of which slices the local replica is still missing.
    pub bootstrap: Bootstrap,
    pub serving: ServingGate,
    pub rollback_guard: RollbackGuard,
    /// The view of the cluster that each core last reported, indexed by core.
    views: Vec<ClusterView>,
    /// The members that have been seen to use this node with all their cores, shortly after its start.
    users: Vec<NodeId>,
    pub hand_over: HandOver,
    pub list_change: ListChange,
    pub foreign_slices: ForeignSlices,
    /// The last list that was confirmed before this start.
    confirmed: Option<ConfirmedList>,
    /// The data directory.
    pub dir: PathBuf,
    /// The file `MEMBERS`, which records the members that this node has met and the slices that the local replica is
    /// missing.
    members_file: SmallFile,
    /// True if `MEMBERS` must be rewritten, because the bootstrap state or the member list has changed.
    members_file_changed: bool,
}

impl Membership {
    pub(crate) fn new(peers: &Peers, default_level: ConsistencyLevel, dir: &Path, logger: Logger) -> Membership {
        let config = &peers.config;
        Membership {
            rt: peers.rt.clone(),
            placement: Rc::new(peers.member_table.placement()),
            default_level,
            quorums: (1, 1),
            zone_coverage: ZoneCoverage::Present,
            unavailable: RefCell::default(),
            shared: Vec::new(),
            logger,
            config: Rc::clone(config),
            users: Vec::new(),
            views: vec![ClusterView::default(); usize::from(peers.identity.cores)],
            known_members: KnownMembers::default(),
            origin: None,
            bootstrap: Bootstrap::new(config.topology.members().len(), config.me),
            serving: ServingGate::default(),
            rollback_guard: RollbackGuard::default(),
            members_file_changed: false,
            hand_over: HandOver::default(),
            list_change: ListChange::default(),
            foreign_slices: ForeignSlices::default(),
            confirmed: None,
            dir: dir.to_owned(),
            members_file: SmallFile::new(dir.join(members_file::FILE)),
        }
    }

    /// Restores the state that an earlier process recorded in `MEMBERS` and `EPOCH`, and applies `-reform`. Returns
    /// what `EPOCH` must contain from now on.
    pub(crate) fn restore(
        &mut self,
        peers: &mut Peers,
        members_file: MembersFile,
        mut epoch_file: EpochFile,
    ) -> EpochFile {
        let reforms = self.config.reconfig.reforms;
        if bugs::is_active(Bug::FlagsWin) {
            epoch_file.epoch = None;
        }
        let discarded = epoch_file.epoch.take_if(|_| reforms && !epoch_file.is_reformed);
        self.restore_members(peers, members_file, epoch_file.epoch.is_some() || discarded.is_some());
        if let Some(before) = &discarded {
            self.reform(peers);
            self.list_change.has_new_replica_sets = true;
            epoch_file = epoch_file.reformed(before.era);
        }
        epoch_file.is_reformed &= reforms;
        let epoch =
            Rc::new(epoch_file.epoch.clone().unwrap_or_else(|| self.config.first_epoch(epoch_file.salt, |_| None)));
        epoch_file.former.iter().for_each(|name| peers.member_table.register(name));
        self.set_epoch(peers, &epoch, self.role_in(peers, &epoch, epoch_file.is_rolled_back));
        peers.oldest_epoch = epoch.number;
        self.switch_placement(peers);
        peers.log_lines(&self.startup_messages(peers, discarded.as_ref()));
        epoch_file
    }

    /// Returns the startup log messages about which member list is in effect. `discarded` is the epoch that `-reform`
    /// has discarded, if any.
    fn startup_messages(&self, peers: &Peers, discarded: Option<&Epoch>) -> Vec<LogLine> {
        let config = &self.config;
        let epoch = &peers.member_table.epoch;
        let decided = epoch.list.topology().ok().filter(|list| *list != config.topology && epoch.number > 0);
        let decided = decided
            .map(|list| LogLine::Info(format!("epoch {} counts, not the flags: {}", epoch.number, list.fields())));
        let reform = match discarded {
            Some(before) => Some(format!(
                "epoch {} is given up, and the flags count; remove -reform before the next start",
                before.number
            )),
            None if config.reconfig.reforms && epoch.number > 0 => {
                Some("-reform is ignored, because the last start had it too: start once without it".to_owned())
            }
            None => None,
        };
        let is_voted_and_stable = epoch.number > 0 && epoch.next.is_none();
        let advice = epoch.list.topology().ok().filter(|_| is_voted_and_stable).and_then(|list| list.balance_advice());
        let advice = advice.into_iter().chain(self.layout_advice(peers).map(str::to_owned));
        decided.into_iter().chain(advice.map(LogLine::Info)).chain(reform.map(LogLine::Warn)).collect()
    }

    /// Returns a number that differs for each epoch, and for each member list in the settings.
    pub(crate) fn placement_id(&self, peers: &Peers) -> u64 {
        peers.member_table.epoch.era.wrapping_add(self.placement.number)
    }

    /// Returns this node's role in `epoch`. `is_rolled_back` says that the epoch file records a rollback; a rollback
    /// that this core has detected in another way counts too.
    pub(crate) fn role_in(&self, peers: &Peers, epoch: &Epoch, is_rolled_back: bool) -> Role {
        Role::of(&self.config, epoch, peers.node_uuid(), is_rolled_back || self.rollback_guard.is_rolled_back())
    }

    /// Adopts a new epoch while the node runs, and resets the links to new and lost members. Returns the members that
    /// are new to this core.
    pub(crate) fn on_epoch_change(
        &mut self,
        peers: &mut Peers,
        net: &mut Net,
        epoch: &Rc<Epoch>,
        role: Role,
    ) -> Vec<NodeId> {
        let joiners = self.set_epoch(peers, epoch, role);
        peers.reset_links(net, &joiners);
        self.members_file_changed = true;
        self.update_serving_state(peers);
        joiners
    }

    /// Makes `epoch` the source of this core's member table, without changing any link. Returns the members that are
    /// new to this core.
    fn set_epoch(&mut self, peers: &mut Peers, epoch: &Rc<Epoch>, role: Role) -> Vec<NodeId> {
        let known_nodes = peers.peers.len();
        let joiners = peers.set_epoch(epoch, role);
        let member_table = &peers.member_table;
        // A member that joined through an epoch got its rows by streaming. If either node is such a member, this node
        // does not wait for dirty slices from the other.
        let has_joined = member_table.own_member().is_some_and(|own| own.since > 0);
        for node in member_table.nodes().filter(|node| *node != self.config.me) {
            let since = epoch.member(member_table.name(node)).map(|member| member.since);
            if node.index() >= known_nodes || (epoch.number > 0 && (has_joined || since != Some(0))) {
                self.bootstrap.release(node);
            }
        }
        self.serving.is_list_confirmed |= epoch.number > 0;
        self.serving.routes_as_member &= role == Role::Member;
        self.serving.drain_step = None;
        self.update_serving_state(peers);
        joiners
    }

    /// Handles readiness of an outbound link's socket, and the events that result. `buffer` is the core's read buffer.
    pub(crate) fn on_link_ready(
        &mut self,
        peers: &mut Peers,
        net: &mut Net,
        token: Token,
        buffer: &mut [u8],
        readable: bool,
        writable: bool,
    ) {
        peers.on_ready(net, token, buffer, readable, writable);
        while let Some(event) = peers.events.pop_front() {
            match event {
                LinkEvent::Handshake(handshake) => self.on_handshake(peers, net, &handshake),
                LinkEvent::Mismatch => self.update_serving_state(peers),
                LinkEvent::PendingReport { node, has_pending } => self.on_pending_report(peers, node, has_pending),
            }
        }
    }

    /// Does the periodic work of the links, whose timeouts may change the serving state.
    pub(crate) fn tick(&mut self, peers: &mut Peers, net: &mut Net) {
        peers.tick(net, self.rollback_guard.tombstones.purged_ms);
        self.update_serving_state(peers);
        peers.flush(net);
    }

    /// Switches the routing of requests to the placement of the latest epoch.
    pub(crate) fn switch_placement(&mut self, peers: &Peers) {
        self.update_placement(peers);
        let exclusion = peers.member_table.exclusion_reason();
        self.serving.routes_as_member = exclusion.is_none();
        peers.log_lines(exclusion.map(LogLine::Info).as_slice());
    }

    /// Takes the placement of the latest epoch, without changing whether clients are served.
    pub(crate) fn update_placement(&mut self, peers: &Peers) {
        let member_table = &peers.member_table;
        let me = self.config.me;
        let placement = Rc::new(member_table.placement());
        self.shared = vec![Slices::NONE; member_table.names().len()];
        for slice in Slice::all().filter(|slice| placement.is_replica(*slice, me)) {
            for node in placement.replicas(slice) {
                self.shared[node.index()].insert(slice);
            }
        }
        self.quorums = self.default_quorums(placement.replication_factor());
        self.zone_coverage = placement.zone_coverage(me);
        self.unavailable.take();
        self.placement = placement;
    }

    /// True if the local replica is bootstrapping or, in epoch 0, if another member's may lack rows that this node has.
    ///
    /// The first vote would drop the slices that this node owes, whose rows may be on no present replica. Its other
    /// dirty slices are writes that a replica has missed, as a full one does for as long as it is full. They count only
    /// while that replica is down, because it cannot report then whether it is bootstrapping.
    pub(crate) fn has_incomplete_replica(&self, peers: &Peers) -> bool {
        let is_down = |node: NodeId| !peers.is_reachable(node);
        let must_send = |view: &ClusterView| {
            let mut targets = (0..).map(NodeId).zip(&view.has_dirty_slices);
            view.owes_slices || targets.any(|(node, is_dirty)| *is_dirty && is_down(node))
        };
        self.placement.number == 0 && self.views.iter().any(must_send) || self.bootstrap.incomplete_slices().is_some()
    }

    /// True unless this node knows that it neither sends nor awaits rows after a change of the settings.
    pub(crate) fn may_be_rebalancing(&self, peers: &Peers) -> bool {
        if self.placement.number > 0 {
            return false;
        }
        // A core that has not reported yet has no entries in `has_dirty_slices`.
        let may_owe = self.views.iter().any(|view| view.owes_slices || view.has_dirty_slices.is_empty());
        let may_send = |node: NodeId| match peers.peers[node.index()].may_have_rows_pending {
            Some(may_have_rows_pending) => may_have_rows_pending,
            None => !self.serving.has_probed_peers || peers.is_linked(node),
        };
        may_owe || self.bootstrap.awaited().next().is_some() || peers.others().any(may_send)
    }

    /// Returns the replication factor N. While N changes, this is the larger of the two values.
    pub(crate) fn replication_factor(&self) -> u16 {
        self.placement.replication_factor()
    }

    /// Returns the default W and R for keys with the given number of replicas.
    fn default_quorums(&self, replication_factor: u16) -> (u16, u16) {
        let configured = self.config.quorums(replication_factor);
        self.default_level.quorums(configured, replication_factor)
    }

    /// True if this node has a zone.
    pub(crate) fn has_zone(&self) -> bool {
        self.placement.zone_of(self.config.me).is_some()
    }

    /// Returns the failure of a `local_quorum` request for a key that has no replica in this node's zone.
    pub(crate) fn missing_local_replica(&self) -> Failure {
        match self.zone_coverage {
            ZoneCoverage::Filling => Failure::ZoneFilling,
            ZoneCoverage::Present | ZoneCoverage::Absent => Failure::NoLocalReplica,
        }
    }

    /// True if enough members of this node's zone can be reached for `local_quorum` requests of all keys.
    pub(crate) fn has_local_quorums(&self, peers: &Peers) -> bool {
        let is_up = |_, node| peers.is_reachable(node);
        self.placement.has_local_quorums(self.config.me, is_up)
    }

    /// Returns the number of replicas that suffices for any request with the default consistency level: the larger of W
    /// and R.
    pub(crate) fn replicas_needed(&self) -> u16 {
        self.quorums.0.max(self.quorums.1)
    }

    /// Returns the slices that must be sent in full to a member after this start, because it has a new data directory
    /// or because the member list has changed. `has_rows` says whether there are any rows to send.
    pub(crate) fn slices_to_send_in_full(&self, node: NodeId, has_rows: bool) -> Slices {
        let mut slices = if self.config.accept.contains(&node) && self.placement.number == 0 {
            self.shared_slices(node)
        } else {
            Slices::NONE
        };
        if has_rows {
            slices.union(self.hand_over.slices_for(node));
        }
        slices
    }

    /// Returns the slices that the given member and this node both replicate.
    pub(crate) fn shared_slices(&self, node: NodeId) -> Slices {
        self.shared.get(node.index()).cloned().unwrap_or_default()
    }

    /// Fills `out` with the replicas of a slice and their current states, with this node first if it is one. Returns
    /// their number.
    pub(crate) fn targets(&self, peers: &Peers, slice: Slice, out: &mut [Target; REPLICAS_MAX]) -> usize {
        let me = self.config.me;
        let replicas = self.placement.replicas(slice);
        let mut count = 0;
        if replicas.contains(&me) {
            out[0] = Target { node: me, state: PeerState::Up };
            count = 1;
        }
        for &node in replicas.iter().filter(|node| **node != me) {
            let state = peers.state(node);
            out[count] = Target { node, state };
            count += 1;
        }
        count
    }
}
