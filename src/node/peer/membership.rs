//! This core's part in the cluster: the ring, the links, and the files that remember the other members.
//!
//! Every core has one, and they differ only in links; a node that is alone has none.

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

pub(crate) struct Membership {
    pub(super) rt: Rt,
    pub(super) logger: Logger,
    pub config: Rc<ClusterConfig>,
    /// What requests are planned by. It follows the roster's epoch as soon as those who come can be asked.
    pub layout: Rc<Layout>,
    /// W and R by it.
    pub quorums: (u16, u16),
    /// By [`NodeId`], the slices of which both that member and this node are replicas.
    shared: Vec<Slices>,
    /// By the old list, and by the new one while rows move.
    pub covers: Vec<Covers>,
    pub peers: Peers,
    pub(super) identity: Rc<Identity>,
    /// By core, how each of them last said it sees the cluster.
    pub(super) views: Vec<View>,
    /// By those, another core does not plan as a member yet, and must not be passed any request.
    pub(super) is_partly_outside: bool,
    /// By [`NodeId`], the slices that each member must be sent because the member list has changed with this start.
    pub moved: Vec<Slices>,
    /// The data directory.
    pub dir: PathBuf,
    /// `MEMBERS` in the data directory: the members met so far, and what this node's copy lacks.
    pub(super) members_file: SmallFile,
    /// `CLOCK` in the data directory: where the clocks of the next start begin.
    pub(super) clock_file: SmallFile,
    /// Set on core 0 only, just before the node serves.
    pub(super) ceiling: Option<Ceiling>,
    /// The pulse that is on its way into `CLOCK`.
    pub(super) unwritten: Option<Pulse>,
    /// The pulse that the other cores were last told.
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

    /// Takes over what an earlier process has recorded. Returns what `EPOCH` is to hold from now on.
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

    /// What the operator is told at a start. `given_up`: by `-reform`.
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

    /// Plans requests by the latest epoch from now on.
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

    /// Whether a copy is incomplete, this node's or, before the first change, one that it has rows for.
    pub(crate) fn is_filling(&self) -> bool {
        let owes =
            self.layout.number == 0 && self.views.iter().any(|view| view.owing.contains(&true));
        owes || self.peers.catch_up.lacking().is_some()
    }

    /// Writes `MEMBERS` now.
    pub(crate) async fn record(&mut self) -> Result<(), String> {
        self.members_file
            .write_now(&self.rt, &self.peers.to_recall().encode())
            .await
    }

    /// N; the larger one while it changes.
    pub(crate) fn copies(&self) -> u16 {
        self.layout.copies()
    }

    /// So many replicas are enough for every request that does not say how many it needs.
    pub(crate) fn replicas_needed(&self) -> u16 {
        self.quorums.0.max(self.quorums.1)
    }

    /// The slices that a member must be sent whole after this start, because it comes with a new data directory, or
    /// because the member list has changed. `rows`: there are any to send.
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

    /// The slices of which both that member and this node are replicas.
    pub(crate) fn shared_slices(&self, node: NodeId) -> Slices {
        self.shared.get(node.index()).cloned().unwrap_or_default()
    }

    /// The replicas of a slice as they stand now, this node first.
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
