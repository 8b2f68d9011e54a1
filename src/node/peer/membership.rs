//! One core's view of the cluster membership: the replica placement, the links, and the files that record the other
//! members.
//!
//! Every core of a member has its own [`Membership`], and they differ only in their links. A node without a cluster has
//! none.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::ceiling::{self, Ceiling};
use super::config::ClusterConfig;
use super::epoch_file::Kept;
use super::greet::Identity;
use super::members_file::{self, Recalled};
use super::news::Line;
use super::peers::Peers;
use super::small_file::SmallFile;
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::slices::{Slice, Slices};
use crate::cluster::cover::Covers;
use crate::cluster::epoch::Epoch;
use crate::cluster::layout::Layout;
use crate::cluster::{REPLICAS_MAX, Target};
use crate::node::journal::Logger;
use crate::node::sight::{Pulse, View};
use crate::rt::Rt;

/// Everything that one core knows about the cluster.
pub(crate) struct Membership {
    pub(super) rt: Rt,
    pub(super) logger: Logger,
    pub config: Rc<ClusterConfig>,
    /// The placement by which requests are routed. It follows the epoch of the member table as soon as the joining
    /// nodes are connected.
    pub layout: Rc<Layout>,
    /// The default W and R under the current placement.
    pub quorums: (u16, u16),
    /// The slices that each member and this node both replicate, indexed by [`NodeId`].
    shared: Vec<Slices>,
    /// The scan planners: one for the current configuration and, in a joint epoch, a second for the new one.
    pub covers: Vec<Covers>,
    pub peers: Peers,
    pub(super) identity: Rc<Identity>,
    /// The view of the cluster that each core last reported, indexed by core.
    pub(super) views: Vec<View>,
    /// True if another core has reported that it does not route as a member yet. No request may be passed to such a
    /// core.
    pub(super) is_partly_outside: bool,
    /// The slices that must be sent to each member because the member list in the settings has changed with this start,
    /// indexed by [`NodeId`].
    pub moved: Vec<Slices>,
    /// The data directory.
    pub dir: PathBuf,
    /// The file `MEMBERS`, which records the members that this node has met and the slices that the local replica is
    /// missing.
    pub(super) members_file: SmallFile,
    /// The file `CLOCK`, which records the time at which the clocks begin after the next start.
    pub(super) clock_file: SmallFile,
    /// The clock bound. Only core 0 has it, from just before the node begins to serve.
    pub(super) ceiling: Option<Ceiling>,
    /// The rollback state that is being written to `CLOCK`, and is not durable yet.
    pub(super) unwritten: Option<Pulse>,
    /// The rollback state that was last sent to the other cores.
    pub(super) shared_pulse: Pulse,
}

impl Membership {
    pub(crate) fn new(
        rt: &Rt,
        config: &Rc<ClusterConfig>,
        identity: Identity,
        dir: &Path,
        logger: Logger,
    ) -> Membership {
        let identity = Rc::new(identity);
        let peers = Peers::new(rt, config, &identity, logger.clone());
        Membership {
            rt: rt.clone(),
            layout: Rc::new(peers.roster.layout()),
            quorums: (1, 1),
            shared: Vec::new(),
            covers: Vec::new(),
            peers,
            logger,
            config: Rc::clone(config),
            views: vec![View::default(); usize::from(identity.cores)],
            identity,
            is_partly_outside: false,
            moved: Vec::new(),
            dir: dir.to_owned(),
            members_file: SmallFile::new(dir.join(members_file::FILE)),
            clock_file: SmallFile::new(dir.join(ceiling::FILE)),
            ceiling: None,
            unwritten: None,
            shared_pulse: Pulse::default(),
        }
    }

    /// Restores the state that an earlier process recorded in `MEMBERS` and `EPOCH`, and applies `-reform`. Returns
    /// what `EPOCH` must contain from now on.
    pub(crate) fn recall(&mut self, recalled: Recalled, mut kept: Kept) -> Kept {
        let reforms = self.config.changes.reforms;
        if planted::is(Bug::FlagsWin) {
            kept.epoch = None;
        }
        let given_up = kept.epoch.take_if(|_| reforms && !kept.is_reformed);
        self.moved = self.peers.recall(
            recalled,
            &self.layout.ring,
            kept.epoch.is_some() || given_up.is_some(),
        );
        if let Some(before) = &given_up {
            self.moved = self.peers.reform(&self.layout.ring);
            kept = kept.reformed(before.era);
        }
        kept.is_reformed &= reforms;
        let epoch = Rc::new(
            kept.epoch
                .clone()
                .unwrap_or_else(|| self.config.first_epoch(kept.salt, |_| None)),
        );
        kept.former
            .iter()
            .for_each(|name| self.peers.roster.enter(name));
        self.peers
            .seat(&epoch, self.peers.role_in(&epoch, kept.is_stale));
        self.peers.oldest = epoch.number;
        self.plan_anew();
        self.peers.tell(&self.remarks(given_up.as_ref()));
        kept
    }

    /// Returns the startup log messages about which member list is in effect. `given_up` is the epoch that `-reform`
    /// has discarded, if any.
    fn remarks(&self, given_up: Option<&Epoch>) -> Vec<Line> {
        let (config, epoch) = (&self.config, &self.peers.roster.epoch);
        let decided = epoch
            .list
            .topology()
            .ok()
            .filter(|list| *list != config.topology && epoch.number > 0);
        let decided = decided.map(|list| {
            Line::Info(format!(
                "epoch {} counts, not the flags: {}",
                epoch.number,
                list.fields()
            ))
        });
        let reform = match given_up {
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
        decided.into_iter().chain(reform.map(Line::Warn)).collect()
    }

    /// Switches the routing of requests to the placement of the latest epoch.
    pub(crate) fn plan_anew(&mut self) {
        let (roster, me) = (&self.peers.roster, self.config.me);
        let layout = Rc::new(roster.layout());
        self.shared = vec![Slices::NONE; roster.names().len()];
        for slice in Slice::all().filter(|slice| layout.keeps(*slice, me)) {
            for node in layout.replicas(slice) {
                self.shared[node.index()].insert(slice);
            }
        }
        self.covers = [Some(&layout.ring), layout.next.as_ref()]
            .into_iter()
            .flatten()
            .map(|ring| Covers::new(ring, me))
            .collect();
        self.quorums = self.config.quorums(layout.copies());
        self.layout = layout;
        let exclusion = roster.exclusion();
        self.peers.serves = exclusion.is_none();
        self.peers.tell(exclusion.map(Line::Info).as_slice());
    }

    /// True if the local replica is bootstrapping or, in epoch 0, if this node still has dirty slices to send to
    /// another member.
    pub(crate) fn is_filling(&self) -> bool {
        let owes =
            self.layout.number == 0 && self.views.iter().any(|view| view.owing.contains(&true));
        owes || self.peers.catch_up.lacking().is_some()
    }

    /// Writes `MEMBERS`, and waits until it is durable.
    pub(crate) async fn record(&mut self) -> Result<(), String> {
        self.members_file
            .write_now(&self.rt, &self.peers.to_recall().encode())
            .await
    }

    /// Returns the replication factor N. While N changes, this is the larger of the two values.
    pub(crate) fn copies(&self) -> u16 {
        self.layout.copies()
    }

    /// Returns the number of replicas that suffices for any request with the default consistency level: the larger of W
    /// and R.
    pub(crate) fn replicas_needed(&self) -> u16 {
        self.quorums.0.max(self.quorums.1)
    }

    /// Returns the slices that must be sent in full to a member after this start, because it has a new data directory
    /// or because the member list has changed. `rows` says whether there are any rows to send.
    pub(crate) fn owed_whole(&self, node: NodeId, rows: bool) -> Slices {
        let mut slices = match self.config.accept.contains(&node) && self.layout.number == 0 {
            true => self.shared_slices(node),
            false => Slices::NONE,
        };
        if rows && let Some(moved) = self.moved.get(node.index()) {
            slices.union(moved);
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
        let replicas = self.layout.replicas(slice).iter().copied();
        let local = replicas.clone().filter(|node| *node == me);
        let all = local.chain(replicas.filter(|node| *node != me));
        let mut count = 0;
        for (place, node) in out.iter_mut().zip(all) {
            *place = Target {
                node,
                state: self.peers.state(node),
            };
            count += 1;
        }
        count
    }
}
