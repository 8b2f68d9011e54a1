//! Pure. What a cluster has decided about its members, under a number: one list, or an old and a new one.
//!
//! ```text
//!  epoch 4  calm  a b c   ─▶   epoch 5  moving  a b c ─▶ a b c d   ─▶   epoch 6  calm  a b c d    or, cancelled, a b c
//! ```
//!
//! Epoch 0 is the list in the flags. Each later one is voted on by the members of the one before (`vote`). The chain
//! has a name, its era, which members compare in the handshake: the digest of the first list.
//!
//! These types are written as JSON, to other members and into the file `EPOCH`.

use serde::{Deserialize, Serialize};

use super::ring::{Member, Topology};

/// One member in one list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seat {
    pub name: String,
    pub zone: String,
    /// The name whose tokens it has: its own, or that of the member whose place it took.
    pub place: String,
    /// What the versions that it stamps carry. Numbers are given out in turn.
    pub number: u8,
    /// The identity of its data directory, in hex; empty: whoever proposed this epoch had never met it.
    pub node: String,
    /// The epoch in which it came.
    pub since: u64,
    /// An epoch that it is known to have had on its disk. If it shows an earlier one, it runs on an old copy.
    pub had: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// Sorted by name.
    pub seats: Vec<Seat>,
    /// The N that is wanted: a key has fewer copies while there are fewer members.
    pub n: u16,
    pub virtual_nodes: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    pub era: u64,
    pub number: u64,
    /// The old one while rows move.
    pub list: List,
    pub next: Option<List>,
    /// Members of `list` whose disks are gone: they are asked nothing, but count in the size of a majority.
    pub lost: Vec<String>,
    /// What was decided, for people: `add d:8081`.
    pub what: String,
    /// The [`Seat::number`] that was given out last.
    pub last_number: u8,
}

/// The identity of a data directory, as seats have it.
#[must_use]
pub fn spelt(node: u128) -> String {
    format!("{node:032x}")
}

impl Seat {
    /// Whether the member may have this data directory.
    #[must_use]
    pub fn is_of(&self, node: &str) -> bool {
        self.node.is_empty() || self.node == node
    }
}

impl List {
    /// Refuses what no ring can be made of.
    pub fn topology(&self) -> Result<Topology, String> {
        let member = |seat: &Seat| {
            (
                Member {
                    name: seat.name.clone(),
                    zone: seat.zone.clone(),
                },
                seat.place.clone(),
            )
        };
        Topology::placed(
            self.seats.iter().map(member).collect(),
            usize::from(self.n),
            self.virtual_nodes,
        )
    }

    #[must_use]
    pub fn seat(&self, name: &str) -> Option<&Seat> {
        self.seats.iter().find(|seat| seat.name == name)
    }

    /// Of each key.
    #[must_use]
    pub fn copies(&self) -> u16 {
        self.n.min(self.seats.len() as u16)
    }
}

impl Epoch {
    /// Epoch 0. `n`: as it was set; `node`: the identity of a member, if it was met.
    #[must_use]
    pub fn first(
        era: u64,
        topology: &Topology,
        n: u16,
        node: impl Fn(&str) -> Option<u128>,
    ) -> Epoch {
        let seats = topology
            .members()
            .iter()
            .zip(0..=u8::MAX)
            .map(|(member, number)| Seat {
                name: member.name.clone(),
                zone: member.zone.clone(),
                place: member.name.clone(),
                number,
                node: node(&member.name).map(spelt).unwrap_or_default(),
                since: 0,
                had: 0,
            });
        let seats: Vec<Seat> = seats.collect();
        let copies = topology.copies() as u16;
        let n = if topology.copies() < seats.len() {
            copies
        } else {
            n.max(copies)
        };
        Epoch {
            era,
            number: 0,
            last_number: (seats.len() - 1) as u8,
            list: List {
                seats,
                n,
                virtual_nodes: topology.virtual_nodes(),
            },
            next: None,
            lost: Vec::new(),
            what: String::new(),
        }
    }

    /// The members that decide on the next epoch.
    pub fn voters(&self) -> impl Iterator<Item = &Seat> {
        self.list
            .seats
            .iter()
            .filter(|seat| !self.lost.contains(&seat.name))
    }

    /// The members that are in the new list alone, perhaps under the name of a lost one.
    pub fn comers(&self) -> impl Iterator<Item = &Seat> {
        self.next
            .iter()
            .flat_map(|next| &next.seats)
            .filter(|seat| seat.since == self.number)
    }

    /// All members, each once.
    pub fn members(&self) -> impl Iterator<Item = &Seat> {
        self.voters().chain(self.comers())
    }

    #[must_use]
    pub fn seat(&self, name: &str) -> Option<&Seat> {
        self.members().find(|seat| seat.name == name)
    }

    /// Whether a new disk answers under the name of a lost member, which is therefore certainly gone.
    #[must_use]
    pub fn has_heir(&self) -> bool {
        self.comers().any(|seat| self.lost.contains(&seat.name))
    }

    /// The calm epoch that ends this move: with the new list if all is handed over, else with the old one.
    #[must_use]
    pub fn ended(&self, is_done: bool) -> Epoch {
        let (list, what) = match self.next.as_ref().filter(|_| is_done) {
            Some(next) => (next.clone(), self.what.clone()),
            None => (self.list.clone(), format!("{CANCEL}{}", self.what)),
        };
        Epoch {
            number: self.number + 1,
            list,
            next: None,
            lost: Vec::new(),
            what,
            ..*self
        }
    }

    /// Notes that this member has had the epoch before this one.
    pub fn note_present(&mut self, name: &str) {
        let lists = [Some(&mut self.list), self.next.as_mut()]
            .into_iter()
            .flatten();
        for seat in lists
            .flat_map(|list| &mut list.seats)
            .filter(|seat| seat.name == name)
        {
            seat.had = self.number - 1;
        }
    }
}

/// Stands before [`Epoch::what`] of a change that was cancelled.
pub const CANCEL: &str = "cancel ";
