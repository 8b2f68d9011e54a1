//! Pure. Who is a member by the latest epoch that this core knows, and what each is called in this process.
//!
//! The table of names only grows, and on all cores alike: it begins with the list in the flags, and core 0 passes each
//! epoch on.

use std::rc::Rc;

use super::config::ClusterConfig;
use crate::base::member::NodeId;
use crate::cluster::epoch::{Epoch, Seat, spelt};
use crate::cluster::layout::Layout;

pub(crate) struct Roster {
    /// By [`NodeId`].
    names: Vec<String>,
    me: NodeId,
    pub epoch: Rc<Epoch>,
    pub role: Role,
    /// The other members; none if this node is no member.
    pub others: Rc<[NodeId]>,
}

/// What this node is to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Member,
    /// It was started with `-join`, and has not been taken in.
    Waiting,
    /// It was removed, or its name is a member's and its data directory is not.
    Outside,
    /// It runs on an old copy of a member's directory.
    Stale,
}

impl Role {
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
    /// By the flags.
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

    pub(crate) fn enter(&mut self, name: &str) {
        if self.find(name).is_none() {
            self.names.push(name.to_owned());
        }
    }

    pub(crate) fn layout(&self) -> Layout {
        let id = |name: &str| self.find(name).unwrap_or(self.me);
        Layout::new(&self.epoch, id, self.names.len())
            .expect("an epoch is checked before it is kept")
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    /// All that have a name here, whether they are members or not.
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

    pub(crate) fn own_seat(&self) -> Option<&Seat> {
        self.epoch
            .seat(self.name(self.me))
            .filter(|_| self.role == Role::Member)
    }

    /// Why this node serves nobody, and what to do; `None`: it is a member.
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
