//! Pure. The members according to the latest epoch that this core knows, and the [`NodeId`] of each name in this
//! process.
//!
//! The table of names only grows, and it grows in the same order on all cores: it begins with the member list in the
//! settings, and core 0 passes each epoch on to the others.

use std::rc::Rc;

use crate::base::member::NodeId;
use crate::cluster::change::START_EMPTY;
use crate::cluster::epoch::{Epoch, MemberConfig, format_node_id};
use crate::cluster::formation::Role;
use crate::cluster::placement::Placement;
use crate::data_dir::epoch_file::EpochFile;
use crate::node::peer::config::ClusterSettings;
use crate::node::peer::link::cause::Cause;

/// The latest epoch that this core knows, and the mapping between member names and node ids.
pub(crate) struct MemberTable {
    /// The names of all current and former members, indexed by [`NodeId`].
    names: Vec<String>,
    me: NodeId,
    pub epoch: Rc<Epoch>,
    pub role: Role,
    /// The other members, sorted. It is empty unless this node has links.
    pub others: Rc<[NodeId]>,
}

impl Role {
    /// Determines the role of this node, whose data directory has the identity `node` and the file `stored`.
    pub(crate) fn of(config: &ClusterSettings, node: u128, stored: &EpochFile) -> Role {
        let Some(epoch) = &stored.epoch else {
            return Role::without_epoch(config);
        };
        match epoch.seat_of(config.own_name(), &format_node_id(node)) {
            _ if config.reconfig.reforms && !stored.is_reformed && !epoch.is_forced => Role::Reforming,
            None => Role::NotMember,
            Some(_) if stored.is_rolled_back => Role::RolledBack,
            Some(seat) if seat.name != config.own_name() => Role::Moving,
            Some(_) => Role::Member,
        }
    }

    fn without_epoch(config: &ClusterSettings) -> Role {
        if config.reconfig.waits { Role::Waiting } else { Role::Forming }
    }
}

impl MemberTable {
    /// Creates the table of a node without an epoch, from the settings.
    pub(crate) fn new(config: &ClusterSettings) -> MemberTable {
        let epoch = Rc::new(config.provisional_epoch());
        let mut table = MemberTable {
            names: epoch.members().map(|member| member.name.clone()).collect(),
            me: config.me,
            epoch: Rc::clone(&epoch),
            role: Role::Waiting,
            others: Rc::default(),
        };
        table.adopt(&epoch, Role::without_epoch(config));
        table
    }

    /// Switches to `epoch`, and gives node ids to its new members.
    pub(crate) fn adopt(&mut self, epoch: &Rc<Epoch>, role: Role) {
        for member in epoch.list.seats.iter().chain(epoch.joining_members()) {
            self.register(&member.name);
        }
        let others = epoch.members().filter_map(|member| self.find(&member.name));
        let mut others: Vec<NodeId> = others.filter(|node| *node != self.me && role.has_links()).collect();
        others.sort_unstable();
        self.epoch = Rc::clone(epoch);
        self.role = role;
        self.others = others.into();
    }

    /// Gives the next node id to `name`, unless it has one.
    pub(crate) fn register(&mut self, name: &str) {
        if self.find(name).is_none() {
            self.names.push(name.to_owned());
        }
    }

    /// Computes the replica placement of the epoch.
    pub(crate) fn placement(&self) -> Placement {
        let id = |name: &str| self.find(name).unwrap_or(self.me);
        Placement::new(&self.epoch, id, self.names.len()).expect("an epoch is validated before it is stored")
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    /// Iterates over all nodes that have an id in this process, including those that are not members.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> + Clone + use<> {
        (0..self.names.len() as u16).map(NodeId)
    }

    pub(crate) fn name(&self, node: NodeId) -> &str {
        &self.names[node.index()]
    }

    pub(crate) fn find(&self, name: &str) -> Option<NodeId> {
        self.names.iter().position(|known| known == name).map(|at| NodeId(at as u16))
    }

    /// Returns this node's entry in the epoch, or `None` if its role is not that of a member.
    pub(crate) fn own_member(&self) -> Option<&MemberConfig> {
        self.epoch.member(self.name(self.me)).filter(|_| self.role == Role::Member)
    }

    /// True if the running change adds this node, so that streaming brings it all its rows.
    pub(crate) fn is_joining(&self) -> bool {
        self.epoch.next.is_some() && self.own_member().is_some_and(|own| own.since == self.epoch.number)
    }

    /// True if this node is being filled while most members are complete and `is_up`, so that they can do without it.
    pub(crate) fn is_spared_while_filled(&self, is_up: impl Fn(NodeId) -> bool) -> bool {
        let complete = self.epoch.voters().filter_map(|member| self.find(&member.name)).filter(|node| is_up(*node));
        self.is_joining() && 2 * complete.count() > self.epoch.list.seats.len()
    }

    /// Returns the members that the running change adds.
    pub(crate) fn joiners(&self) -> Vec<NodeId> {
        self.epoch.joining_members().filter_map(|member| self.find(&member.name)).collect()
    }

    /// Returns why this node does not serve, as a node sees it that counts this one as a member.
    pub(crate) fn exclusion_cause(&self) -> Option<Cause> {
        match self.role {
            Role::Member | Role::Forming | Role::Moving | Role::Reforming => None,
            Role::Waiting => Some(Cause::OtherDirectory),
            Role::NotMember => self.epoch.member(self.name(self.me)).map(|_| Cause::OtherDirectory),
            Role::RolledBack => Some(Cause::OldDirectory),
        }
    }

    /// Returns why this node does not serve and what the operator can do, or `None` if it has links.
    pub(crate) fn exclusion_reason(&self) -> Option<String> {
        let me = self.name(self.me);
        let number = self.epoch.number;
        Some(match self.role {
            Role::Member | Role::Forming => return None,
            Role::Moving => format!("{me} has another name than in epoch {number}, and waits for all members"),
            Role::Reforming => format!("{me} was started with -reform, and waits for all nodes in its -peers"),
            Role::Waiting => format!(
                "{me} waits to be taken in: kvstore cluster add {me} on any member, or replace {me} if it was one"
            ),
            Role::NotMember if self.epoch.member(me).is_some() => {
                format!(
                    "{me} is a member with another data directory: correct its -dir, or kvstore cluster replace {me}"
                )
            }
            Role::NotMember => format!(
                "{me} is no member in epoch {number}, so give its clients the addresses of the members; to add it \
                 again, {START_EMPTY} and -join"
            ),
            Role::RolledBack => format!(
                "{me} runs on an old copy of its data directory: {START_EMPTY}, then kvstore cluster replace {me}; \
                 if all members were put back to snapshots, start all of them once with -reform"
            ),
        })
    }
}
