//! One core's view of the cluster membership: the replica placement, the links, and the files that record the other
//! members.
//!
//! Every core of a member has its own [`Membership`], and they differ only in their links. A node without a cluster has
//! none.

mod bootstrap;
pub(crate) mod epoch_file;
pub(in crate::node) mod identities;
pub(in crate::node) mod member_table;
pub(crate) mod members_file;
pub(in crate::node) mod serving_state;
mod view;

use std::path::{Path, PathBuf};
use std::rc::Rc;

use self::epoch_file::EpochFile;
use self::members_file::MembersFile;
use super::clock::clock_bound;
use super::clock::clock_bound::ClockBound;
use super::config::ClusterConfig;
use super::link::accept::LocalIdentity;
use super::link::peers::Peers;
use super::log_messages::LogLine;
use super::small_file::SmallFile;
use crate::base::injected_bugs;
use crate::base::injected_bugs::Bug;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::cluster::epoch::Epoch;
use crate::cluster::placement::Placement;
use crate::cluster::scan_plan::ScanPlanner;
use crate::cluster::{REPLICAS_MAX, Target};
use crate::node::shared::cluster_view::{ClusterView, Connectivity, RollbackState};
use crate::node::shared::logging::Logger;
use crate::node::shared::purge_status::{PurgeReport, PurgeState};
use crate::rt::Rt;
use crate::rt::net::{Net, Token};
use crate::wire::epochs::Generation;

/// Everything that one core knows about the cluster.
pub(crate) struct Membership {
    pub(super) rt: Rt,
    pub(super) logger: Logger,
    pub config: Rc<ClusterConfig>,
    /// The placement by which requests are routed. It follows the epoch of the member table as soon as the joining
    /// nodes are connected.
    pub placement: Rc<Placement>,
    /// The default W and R under the current placement.
    pub quorums: (u16, u16),
    /// The slices that each member and this node both replicate, indexed by [`NodeId`].
    shared: Vec<Slices>,
    /// The scan planners: one for the current configuration and, in a joint epoch, a second for the new one.
    pub scan_planners: Vec<ScanPlanner>,
    pub peers: Peers,
    pub(super) identity: Rc<LocalIdentity>,
    /// The view of the cluster that each core last reported, indexed by core.
    pub(super) views: Vec<ClusterView>,
    /// True if another core has reported that it does not route as a member yet. No request may be passed to such a
    /// core.
    pub(super) has_non_member_core: bool,
    /// The slices that must be sent to each member because the member list in the settings has changed with this start,
    /// indexed by [`NodeId`].
    pub rebalanced_slices: Vec<Slices>,
    /// The data directory.
    pub dir: PathBuf,
    /// The file `MEMBERS`, which records the members that this node has met and the slices that the local replica is
    /// missing.
    pub(super) members_file: SmallFile,
    /// The file `CLOCK`, which records the time at which the clocks begin after the next start.
    pub(super) clock_file: SmallFile,
    /// The clock bound. Only core 0 has it, from just before the node begins to serve.
    pub(super) clock_bound: Option<ClockBound>,
    /// The rollback state that is being written to `CLOCK`, and is not durable yet.
    pub(super) pending_rollback_state: Option<RollbackState>,
    /// The rollback state that was last sent to the other cores.
    pub(super) shared_rollback_state: RollbackState,
}

impl Membership {
    pub(crate) fn new(
        rt: &Rt,
        config: &Rc<ClusterConfig>,
        identity: LocalIdentity,
        dir: &Path,
        logger: Logger,
    ) -> Membership {
        let identity = Rc::new(identity);
        let peers = Peers::new(rt, config, &identity, logger.clone());
        Membership {
            rt: rt.clone(),
            placement: Rc::new(peers.member_table.placement()),
            quorums: (1, 1),
            shared: Vec::new(),
            scan_planners: Vec::new(),
            peers,
            logger,
            config: Rc::clone(config),
            views: vec![ClusterView::default(); usize::from(identity.cores)],
            identity,
            has_non_member_core: false,
            rebalanced_slices: Vec::new(),
            dir: dir.to_owned(),
            members_file: SmallFile::new(dir.join(members_file::FILE)),
            clock_file: SmallFile::new(dir.join(clock_bound::FILE)),
            clock_bound: None,
            pending_rollback_state: None,
            shared_rollback_state: RollbackState::default(),
        }
    }

    /// Restores the state that an earlier process recorded in `MEMBERS` and `EPOCH`, and applies `-reform`. Returns
    /// what `EPOCH` must contain from now on.
    pub(crate) fn restore(
        &mut self,
        members_file: MembersFile,
        mut epoch_file: EpochFile,
    ) -> EpochFile {
        let reforms = self.config.changes.reforms;
        if injected_bugs::is_active(Bug::FlagsWin) {
            epoch_file.epoch = None;
        }
        let discarded = epoch_file
            .epoch
            .take_if(|_| reforms && !epoch_file.is_reformed);
        self.rebalanced_slices = self.peers.restore(
            members_file,
            &self.placement.ring,
            epoch_file.epoch.is_some() || discarded.is_some(),
        );
        if let Some(before) = &discarded {
            self.rebalanced_slices = self.peers.reform(&self.placement.ring);
            epoch_file = epoch_file.reformed(before.era);
        }
        epoch_file.is_reformed &= reforms;
        let epoch = Rc::new(
            epoch_file
                .epoch
                .clone()
                .unwrap_or_else(|| self.config.first_epoch(epoch_file.salt, |_| None)),
        );
        epoch_file
            .former
            .iter()
            .for_each(|name| self.peers.member_table.register(name));
        self.peers.set_epoch(
            &epoch,
            self.peers.role_in(&epoch, epoch_file.is_rolled_back),
        );
        self.peers.oldest_epoch = epoch.number;
        self.switch_placement();
        self.peers
            .log_lines(&self.startup_messages(discarded.as_ref()));
        epoch_file
    }

    /// Returns the startup log messages about which member list is in effect. `discarded` is the epoch that `-reform`
    /// has discarded, if any.
    fn startup_messages(&self, discarded: Option<&Epoch>) -> Vec<LogLine> {
        let (config, epoch) = (&self.config, &self.peers.member_table.epoch);
        let decided = epoch
            .list
            .topology()
            .ok()
            .filter(|list| *list != config.topology && epoch.number > 0);
        let decided = decided.map(|list| {
            LogLine::Info(format!(
                "epoch {} counts, not the flags: {}",
                epoch.number,
                list.fields()
            ))
        });
        let reform = match discarded {
            Some(before) => Some(format!(
                "epoch {} is given up, and the flags count; remove -reform before the next start",
                before.number
            )),
            None if config.changes.reforms && epoch.number > 0 => Some(
                "-reform is ignored, because the last start had it too: start once without it"
                    .to_owned(),
            ),
            None => None,
        };
        decided
            .into_iter()
            .chain(reform.map(LogLine::Warn))
            .collect()
    }

    /// Switches the routing of requests to the placement of the latest epoch.
    pub(crate) fn switch_placement(&mut self) {
        let (member_table, me) = (&self.peers.member_table, self.config.me);
        let placement = Rc::new(member_table.placement());
        self.shared = vec![Slices::NONE; member_table.names().len()];
        for slice in Slice::all().filter(|slice| placement.is_replica(*slice, me)) {
            for node in placement.replicas(slice) {
                self.shared[node.index()].insert(slice);
            }
        }
        self.scan_planners = [Some(&placement.ring), placement.next.as_ref()]
            .into_iter()
            .flatten()
            .map(|ring| ScanPlanner::new(ring, me))
            .collect();
        self.quorums = self.config.quorums(placement.replication_factor());
        self.placement = placement;
        let exclusion = member_table.exclusion_reason();
        self.peers.routes_as_member = exclusion.is_none();
        self.peers
            .log_lines(exclusion.map(LogLine::Info).as_slice());
    }

    /// True if the local replica is bootstrapping or, in epoch 0, if this node still has dirty slices to send to
    /// another member.
    pub(crate) fn has_incomplete_replica(&self) -> bool {
        let has_dirty_slices = self.placement.number == 0
            && self
                .views
                .iter()
                .any(|view| view.has_dirty_slices.contains(&true));
        has_dirty_slices || self.peers.catch_up.incomplete_slices().is_some()
    }

    /// Handles readiness of a link's socket. `buffer` is the core's read buffer.
    pub(crate) fn on_link_ready(
        &mut self,
        net: &mut Net,
        token: Token,
        buffer: &mut [u8],
        ready: (bool, bool),
    ) {
        self.peers.on_ready(net, token, buffer, ready);
    }

    /// Does the periodic work of the links.
    pub(crate) fn tick(&mut self, net: &mut Net) {
        self.peers.tick(net);
    }

    /// Evaluates the first probe of the peers after a start, and returns which client requests may be served.
    pub(crate) fn probe_peers(&mut self, now: Instant) -> Connectivity {
        self.peers.probe_peers(now)
    }

    /// Restores the rollback state that an earlier process recorded in `CLOCK`.
    pub(crate) fn restore_rollback_state(&mut self, state: RollbackState) {
        self.peers.rollback_state = state;
    }

    /// Adopts the rollback state that core 0 has determined.
    pub(crate) fn set_rollback_state(&mut self, state: RollbackState) {
        self.peers.set_rollback_state(state);
    }

    /// Returns the durable generation counter of the data directory.
    pub(crate) fn generation(&self) -> Option<Generation> {
        self.peers.rollback_state.generation
    }

    /// Returns the purge limit for tombstones and its watermarks.
    pub(crate) fn purge(&self) -> &PurgeState {
        &self.peers.purge
    }

    /// Returns the purge report that this node sends to the other members.
    pub(crate) fn purge_report(&self) -> PurgeReport {
        self.peers.purge_report()
    }

    /// Returns this node's name and the content of `MEMBERS` for a backup.
    pub(crate) fn for_backup(&self) -> Result<(String, Vec<u8>), String> {
        self.peers.for_backup()
    }

    /// Returns the state and the missing slices of each node, for planning a scan.
    pub(crate) fn scan_candidates(
        &self,
    ) -> impl Iterator<Item = (PeerState, Option<&Slices>)> + Clone + use<'_> {
        self.peers.scan_candidates()
    }

    /// Writes `MEMBERS`, and waits until it is durable.
    pub(crate) async fn write_members_file(&mut self) -> Result<(), String> {
        self.members_file
            .write_now(&self.rt, &self.peers.to_members_file().encode())
            .await
    }

    /// Returns the replication factor N. While N changes, this is the larger of the two values.
    pub(crate) fn replication_factor(&self) -> u16 {
        self.placement.replication_factor()
    }

    /// Returns the number of replicas that suffices for any request with the default consistency level: the larger of W
    /// and R.
    pub(crate) fn replicas_needed(&self) -> u16 {
        self.quorums.0.max(self.quorums.1)
    }

    /// Returns the slices that must be sent in full to a member after this start, because it has a new data directory
    /// or because the member list has changed. `has_rows` says whether there are any rows to send.
    pub(crate) fn slices_to_send_in_full(&self, node: NodeId, has_rows: bool) -> Slices {
        let mut slices = match self.config.accept.contains(&node) && self.placement.number == 0 {
            true => self.shared_slices(node),
            false => Slices::NONE,
        };
        if has_rows && let Some(rebalanced_slices) = self.rebalanced_slices.get(node.index()) {
            slices.union(rebalanced_slices);
        }
        slices
    }

    /// Returns the slices that the given member and this node both replicate.
    pub(crate) fn shared_slices(&self, node: NodeId) -> Slices {
        self.shared.get(node.index()).cloned().unwrap_or_default()
    }

    /// Fills `out` with the replicas of a slice and their current states, with this node first if it is one. Returns
    /// their number.
    pub(crate) fn targets(&self, slice: Slice, out: &mut [Target; REPLICAS_MAX]) -> usize {
        let me = self.config.me;
        let replicas = self.placement.replicas(slice).iter().copied();
        let local = replicas.clone().filter(|node| *node == me);
        let all = local.chain(replicas.filter(|node| *node != me));
        let mut count = 0;
        for (target, node) in out.iter_mut().zip(all) {
            *target = Target {
                node,
                state: self.peers.state(node),
            };
            count += 1;
        }
        count
    }
}
