//! Pure. The members according to the latest epoch that this core knows, and the [`NodeId`] of each name in this
//! process.
//!
//! The table of names only grows, and it grows in the same order on all cores: it begins with the member list in the
//! settings, and core 0 passes each epoch on to the others.

use std::rc::Rc;

use super::config::ClusterConfig;
use crate::base::member::NodeId;
use crate::cluster::epoch::{Epoch, Seat, spelt};
use crate::cluster::layout::Layout;

/// The latest epoch that this core knows, and the mapping between member names and node ids.
pub(crate) struct Roster {
    /// The names of all current and former members, indexed by [`NodeId`].
    names: Vec<String>,
    me: NodeId,
    pub epoch: Rc<Epoch>,
    pub role: Role,
    /// The other members, sorted. It is empty if this node is not a member.
    pub others: Rc<[NodeId]>,
}

/// This node's relation to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Member,
    /// The node was started with `-join`, and has not been added yet.
    Waiting,
    /// The node was removed, or it has a member's name but not that member's data directory.
    Outside,
    /// The node runs on a rolled-back copy of a member's data directory.
    Stale,
}

impl Role {
    /// Determines the role in `epoch` of this node, whose data directory has the identity `node`.
    pub(crate) fn of(config: &ClusterConfig, epoch: &Epoch, node: u128, is_stale: bool) -> Role {
        match epoch.seat(config.own_name()) {
            _ if epoch.number == 0 && config.changes.waits => Role::Waiting,
            Some(seat) if seat.is_of(&spelt(node)) && is_stale => Role::Stale,
            Some(seat) if seat.is_of(&spelt(node)) => Role::Member,
            _ => Role::Outside,
        }
    }
}

impl Roster {
    /// Creates the table for epoch 0, from the settings. `node` is the identity of this node's data directory.
    pub(crate) fn new(config: &ClusterConfig, node: u128) -> Roster {
        let epoch = Rc::new(config.first_epoch(0, |_| None));
        let mut roster = Roster {
            names: epoch.members().map(|seat| seat.name.clone()).collect(),
            me: config.me,
            epoch: Rc::clone(&epoch),
            role: Role::Waiting,
            others: Rc::default(),
        };
        roster.adopt(&epoch, Role::of(config, &epoch, node, false));
        roster
    }

    /// Switches to `epoch`, and gives node ids to its new members.
    pub(crate) fn adopt(&mut self, epoch: &Rc<Epoch>, role: Role) {
        for seat in epoch.list.seats.iter().chain(epoch.comers()) {
            self.enter(&seat.name);
        }
        let others = epoch.members().filter_map(|seat| self.find(&seat.name));
        let mut others: Vec<NodeId> = others
            .filter(|node| *node != self.me && role == Role::Member)
            .collect();
        others.sort_unstable();
        (self.epoch, self.role, self.others) = (Rc::clone(epoch), role, others.into());
    }

    /// Gives the next node id to `name`, unless it has one.
    pub(crate) fn enter(&mut self, name: &str) {
        if self.find(name).is_none() {
            self.names.push(name.to_owned());
        }
    }

    /// Computes the replica placement of the epoch.
    pub(crate) fn layout(&self) -> Layout {
        let id = |name: &str| self.find(name).unwrap_or(self.me);
        Layout::new(&self.epoch, id, self.names.len())
            .expect("an epoch is validated before it is stored")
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
        self.names
            .iter()
            .position(|known| known == name)
            .map(|at| NodeId(at as u16))
    }

    /// Returns this node's entry in the epoch, or `None` if its role is not that of a member.
    pub(crate) fn own_seat(&self) -> Option<&Seat> {
        self.epoch
            .seat(self.name(self.me))
            .filter(|_| self.role == Role::Member)
    }

    /// Returns why this node does not serve and what the operator can do, or `None` if it is a member.
    pub(crate) fn exclusion(&self) -> Option<String> {
        let (me, number) = (self.name(self.me), self.epoch.number);
        Some(match self.role {
            Role::Member => return None,
            Role::Waiting => format!(
                "{me} waits to be taken in: kvstore cluster add {me} on any member, or replace {me} if it was one"
            ),
            Role::Outside if self.epoch.seat(me).is_some() => {
                format!(
                    "{me} is a member with another data directory: correct its -dir, or kvstore cluster replace {me}"
                )
            }
            Role::Outside => format!(
                "{me} is no member in epoch {number}; to add it again, start it with -join and an empty -dir"
            ),
            Role::Stale => format!(
                "{me} runs on an old copy of its data directory: start it with an empty -dir, then kvstore cluster replace {me}"
            ),
        })
    }
}
