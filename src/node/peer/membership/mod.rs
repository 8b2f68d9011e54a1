//! One core's view of the cluster membership: the replica placement, and whether this node may serve.
//!
//! Every core of a member has its own [`Membership`]. A node without a cluster has none. The links stand beside it, in
//! [`Peers`], and are lent to the methods that need them.

mod availability;
mod bootstrap;
mod handshake;
pub(in crate::node) mod member_table;
mod rollback;
pub(in crate::node) mod serving_state;
mod view;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use self::availability::Unavailable;
use self::bootstrap::Bootstrap;
use self::serving_state::ServingGate;
use super::config::ClusterSettings;
use super::link::peers::Peers;
use super::link::state::LinkEvent;
use super::log_messages::LogLine;
use super::rollback_guard::RollbackGuard;
use crate::base::consistency::ConsistencyLevel;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::cluster::epoch::{Epoch, format_node_id};
use crate::cluster::formation::MemberCopy;
use crate::cluster::formation::Role;
use crate::cluster::placement::{Placement, ZoneCoverage};
use crate::cluster::{PeerState, REPLICAS_MAX, Target};
use crate::data_dir::backup::label::Origin;
use crate::data_dir::epoch_file::EpochFile;
use crate::data_dir::old_members::OldMembers;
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
    /// The slices that this data directory replicates, also if its name has yet to change.
    pub own_slices: Slices,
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
    /// False if the directory is known to have no rows of slices that it has given up. Only core 0 ever knows that.
    pub may_have_foreign_rows: bool,
    /// The data directory.
    pub dir: PathBuf,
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
            own_slices: Slices::NONE,
            logger,
            config: Rc::clone(config),
            users: Vec::new(),
            views: vec![ClusterView::default(); usize::from(peers.identity.cores)],
            origin: None,
            bootstrap: Bootstrap::default(),
            serving: ServingGate::default(),
            rollback_guard: RollbackGuard::default(),
            may_have_foreign_rows: true,
            dir: dir.to_owned(),
        }
    }

    /// Restores the state that an earlier process has recorded. `old` is the file `MEMBERS`, if there still is one.
    pub(crate) fn restore(&mut self, peers: &mut Peers, stored: &EpochFile, old: Option<&OldMembers>) {
        let epoch = Rc::new(stored.epoch.clone().unwrap_or_else(|| self.config.provisional_epoch()));
        stored.former.iter().for_each(|name| peers.member_table.register(name));
        self.set_epoch(peers, &epoch, Role::of(&self.config, peers.node_uuid(), stored));
        peers.oldest_epoch = epoch.number;
        self.switch_placement(peers);
        if let Some(old) = old.filter(|_| stored.epoch.is_some() && !epoch.is_forced) {
            let mut missing = old.lacks.clone();
            missing.intersect(&self.own_slices);
            let senders =
                epoch.members().filter(|member| member.name != self.config.own_name() && old.awaits(&member.name));
            self.bootstrap =
                Bootstrap::new(missing, senders.filter_map(|member| peers.member_table.find(&member.name)).collect());
        }
        peers.log_lines(&self.startup_messages(peers, stored));
    }

    /// Returns the startup log messages about which member list is in effect.
    fn startup_messages(&self, peers: &Peers, stored: &EpochFile) -> Vec<LogLine> {
        let mut lines = Vec::new();
        if let Some(epoch) = stored.epoch.as_ref().filter(|_| peers.member_table.role == Role::Member)
            && let Ok(list) = epoch.list.topology()
            && list != self.config.topology
            && epoch.next.is_none()
        {
            lines.push(LogLine::Info(format!("epoch {} counts, not the flags: {}", epoch.number, list.fields())));
            lines.extend(list.balance_advice().map(LogLine::Info));
        }
        lines.extend(self.layout_advice(peers).map(|advice| LogLine::Info(advice.to_owned())));
        if stored.is_reformed {
            let line = "-reform is ignored, because the last start had it too: start once without it";
            lines.push(LogLine::Warn(line.to_owned()));
        }
        lines
    }

    /// Returns this node's name, and the file `EPOCH` for a backup. An error explains why a backup made now would be
    /// incomplete without any sign of it.
    pub(crate) fn for_backup(&self, peers: &Peers) -> Result<(String, EpochFile), String> {
        let epoch = &peers.member_table.epoch;
        if peers.member_table.role != Role::Member {
            return Err(self.may_serve(peers, false).err().map(|refusal| refusal.why).unwrap_or_default());
        }
        if self.has_rows_under_way() {
            return Err("this node is still sending or being sent rows that a replica lacks".to_owned());
        }
        if epoch.next.is_some() {
            return Err(format!("epoch {} is moving: {}; wait for its end", epoch.number, epoch.what));
        }
        let name = self.config.own_name().to_owned();
        let list = epoch.list.clone();
        let copy = MemberCopy { list, name: name.clone(), is_left_out: false, owes_rows: false, group_separator: None };
        let mut to_clean = if self.may_have_foreign_rows { Slices::ALL } else { Slices::NONE };
        to_clean.subtract(&self.own_slices);
        Ok((name, EpochFile::of_copy(copy, to_clean)))
    }

    /// Returns a number that differs for each epoch of each cluster.
    pub(crate) fn placement_id(&self, peers: &Peers) -> u64 {
        peers.member_table.epoch.era.wrapping_add(self.placement.number)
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
        if epoch.era != peers.member_table.epoch.era {
            // A new cluster takes each of its directories as it is.
            self.rollback_guard.state.is_rolled_back = false;
            peers.generations.clear();
            self.bootstrap = Bootstrap::default();
        }
        let joiners = self.set_epoch(peers, epoch, role);
        peers.reset_links(net, &joiners);
        let member_table = &peers.member_table;
        let was_founder = |node| epoch.member(member_table.name(node)).is_some_and(|member| member.since == 0);
        self.bootstrap.retain_senders(was_founder);
        self.may_have_foreign_rows = true;
        self.serving.start_refusal = None;
        self.serving.update(peers);
        joiners
    }

    /// Makes `epoch` the source of this core's member table, without changing any link. Returns the members that are
    /// new to this core.
    fn set_epoch(&mut self, peers: &mut Peers, epoch: &Rc<Epoch>, role: Role) -> Vec<NodeId> {
        let role = role.unless_rolled_back(self.rollback_guard.is_rolled_back());
        let was_member = peers.member_table.role == Role::Member;
        let joiners = peers.set_epoch(epoch, role);
        self.serving.is_starting = role.is_starting() || self.serving.is_starting && role == Role::Member;
        self.serving.routes_as_member &= was_member && role == Role::Member;
        self.serving.drain_step = None;
        self.serving.update(peers);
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
                LinkEvent::Mismatch => self.serving.update(peers),
                LinkEvent::NothingPending(node) => self.on_nothing_pending(peers, node),
            }
        }
    }

    /// Does the periodic work of the links, whose timeouts may change the serving state.
    pub(crate) fn tick(&mut self, peers: &mut Peers, net: &mut Net) {
        peers.tick(net, self.rollback_guard.tombstones.purged_ms);
        self.serving.update(peers);
        peers.flush(net);
    }

    /// Switches the routing of requests to the placement of the latest epoch.
    pub(crate) fn switch_placement(&mut self, peers: &Peers) {
        self.update_placement(peers);
        self.serving.routes_as_member = peers.member_table.role == Role::Member;
        self.serving.is_starting = peers.member_table.role.is_starting();
        self.serving.update(peers);
        peers.log_lines(peers.member_table.exclusion_reason().map(LogLine::Info).as_slice());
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
        let seat = member_table.epoch.seat_of(self.config.own_name(), &format_node_id(peers.node_uuid()));
        let seat = seat.and_then(|seat| member_table.find(&seat.name));
        self.own_slices = seat.map_or(Slices::NONE, |node| placement.slices_of(node));
        self.quorums = self.default_quorums(placement.replication_factor());
        self.zone_coverage = placement.zone_coverage(me);
        self.unavailable.take();
        self.placement = placement;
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
