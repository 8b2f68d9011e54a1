//! Pure. Who keeps each slice in one epoch, and who hands it over to whom.
//!
//! ```text
//!  old      new         hands over
//!  a b c    a b d       c to d           one for one: d gets all that c ever answered for
//!  a b c    a b c d     a, b, c to d     nobody leaves, so no single copy has everything
//!  a b †    a b d       a, b to d        the same if the leaver is lost
//!  a b c    a b         c to a, b        nobody comes
//!  a b †    a b         a, b to each other
//! ```
//!
//! So whatever a quorum of the old list holds, as many replicas of the new one do. To fill a comer from *some* replica
//! would not do: a write on `a` and `c` would be left on `a` alone.

use std::rc::Rc;

use super::epoch::{Epoch, List};
use super::quorum::{Counted, Need, Quorum, places};
use super::ring::Ring;
use super::{REPLICAS_MAX, Target};
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::slices::{Slice, Slices};

/// One per core and epoch. A request holds the one that it was planned by.
#[derive(Debug)]
pub struct Layout {
    pub number: u64,
    /// By the old list while rows move: these copies are whole.
    pub ring: Rc<Ring>,
    pub next: Option<Rc<Ring>>,
    /// Those of `ring` whose disks are gone.
    pub lost: Vec<NodeId>,
    /// While rows move, by slice: stayers, leavers, comers.
    joint: Vec<Rc<[NodeId]>>,
}

impl Layout {
    /// `id`: what a member is called in this process; none is as high as `ids`. Refuses what cannot be served.
    pub fn new(epoch: &Epoch, id: impl Fn(&str) -> NodeId, ids: usize) -> Result<Layout, String> {
        let ring = |list: &List| {
            let topology = list.topology()?;
            let nodes: Vec<NodeId> = topology
                .members()
                .iter()
                .map(|member| id(&member.name))
                .collect();
            Ok::<_, String>(Rc::new(Ring::new(&topology).renumbered(&nodes, ids)))
        };
        let mut layout = Layout {
            number: epoch.number,
            ring: ring(&epoch.list)?,
            next: epoch.next.as_ref().map(ring).transpose()?,
            lost: epoch.lost.iter().map(|name| id(name)).collect(),
            joint: Vec::new(),
        };
        if layout.next.is_some() {
            let runs = layout.runs();
            let joint = |run: &Vec<Slice>| {
                std::iter::repeat_n(layout.parts(run[0]).concat().into(), run.len())
            };
            layout.joint = runs.iter().flat_map(joint).collect();
        }
        match Slice::all().map(|slice| layout.replicas(slice).len()).max() {
            Some(most) if most > REPLICAS_MAX => Err(format!(
                "some keys would have {most} copies meanwhile, and {REPLICAS_MAX} is the limit: do it in two steps"
            )),
            _ => Ok(layout),
        }
    }

    /// With the names of its members, by [`NodeId`].
    pub fn of(epoch: &Epoch) -> Result<(Layout, Vec<&str>), String> {
        let seats = epoch
            .list
            .seats
            .iter()
            .chain(epoch.next.iter().flat_map(|next| &next.seats));
        let mut names: Vec<&str> = seats
            .map(|seat| &seat.name)
            .chain(&epoch.lost)
            .map(String::as_str)
            .collect();
        names.sort_unstable();
        names.dedup();
        let id = |name: &str| NodeId(names.partition_point(|other| *other < name) as u16);
        Ok((Layout::new(epoch, id, names.len())?, names))
    }

    /// All slices in their order, in runs of neighbours that have the same replicas in both lists.
    fn runs(&self) -> Vec<Vec<Slice>> {
        let rings = [&self.ring, self.next.as_ref().unwrap_or(&self.ring)];
        let are_alike = |a: &Slice, b: &Slice| {
            rings
                .iter()
                .all(|ring| ring.replicas(*a) == ring.replicas(*b))
        };
        let all: Vec<Slice> = Slice::all().collect();
        all.chunk_by(are_alike).map(<[Slice]>::to_vec).collect()
    }

    /// The stayers, leavers and comers of a slice, without those that are lost.
    fn parts(&self, slice: Slice) -> [Vec<NodeId>; 3] {
        let new = self.next.as_ref().unwrap_or(&self.ring).replicas(slice);
        let old = self
            .ring
            .replicas(slice)
            .iter()
            .copied()
            .filter(|node| !self.lost.contains(node));
        let (stayers, leavers): (Vec<_>, Vec<_>) = old.partition(|node| new.contains(node));
        let comers = new
            .iter()
            .copied()
            .filter(|node| !stayers.contains(node))
            .collect();
        [stayers, leavers, comers]
    }

    /// All that get the writes of a slice, stayers first.
    #[must_use]
    #[inline]
    pub fn replicas(&self, slice: Slice) -> &[NodeId] {
        match self.joint.get(slice.index()) {
            Some(joint) => joint,
            None => self.ring.replicas(slice),
        }
    }

    #[must_use]
    pub fn keeps(&self, slice: Slice, node: NodeId) -> bool {
        self.replicas(slice).contains(&node)
    }

    /// All slices that a member keeps by either list.
    #[must_use]
    pub fn kept(&self, node: NodeId) -> Slices {
        Slice::all()
            .filter(|slice| self.keeps(*slice, node))
            .collect()
    }

    /// Whether a member keeps the slice by the old list, and by the new one.
    #[must_use]
    #[inline]
    pub fn lists_of(&self, slice: Slice, node: NodeId) -> [bool; 2] {
        let old = self.ring.is_replica(slice, node);
        match &self.next {
            None => [old; 2],
            Some(next) => [
                old && !self.lost.contains(&node),
                next.is_replica(slice, node),
            ],
        }
    }

    /// N; the larger one while it changes.
    #[must_use]
    pub fn copies(&self) -> u16 {
        self.next
            .as_ref()
            .map_or(0, |next| next.copies())
            .max(self.ring.copies())
    }

    /// Which of `targets`, the replicas of the slice in any order, are enough.
    #[must_use]
    #[inline]
    pub fn quorum(&self, slice: Slice, targets: &[Target], need: Need) -> Quorum {
        let old = Counted::first(targets.len(), self.ring.copies());
        let Some(next) = &self.next else {
            return Quorum::new([old; 2], need);
        };
        let list = |list: usize, copies| Counted {
            places: places(targets, |target| self.lists_of(slice, target.node)[list]),
            copies,
        };
        Quorum::new([list(0, old.copies), list(1, next.copies())], need)
    }

    /// Equal for two slices if their keys can be written together.
    #[must_use]
    pub fn placement(&self, slice: Slice) -> [u32; REPLICAS_MAX] {
        let mut all = [u32::MAX; REPLICAS_MAX];
        for (place, node) in all.iter_mut().zip(self.replicas(slice)) {
            let [old, new] = self.lists_of(slice, *node);
            *place = u32::from(node.0) << 2 | u32::from(old) << 1 | u32::from(new);
        }
        all.sort_unstable();
        all
    }

    /// Whether a majority of the old list has its disk.
    #[must_use]
    pub fn has_old_majority(&self, slice: Slice) -> bool {
        let left = self
            .ring
            .replicas(slice)
            .iter()
            .filter(|node| !self.lost.contains(node));
        2 * left.count() > usize::from(self.ring.copies())
    }

    /// Who sends the rows of a slice to whom.
    #[must_use]
    pub fn hand_overs(&self, slice: Slice) -> Vec<(NodeId, NodeId)> {
        let [stayers, leavers, comers] = self.parts(slice);
        let (old, new) = (
            [&stayers[..], &leavers].concat(),
            [&stayers[..], &comers].concat(),
        );
        let senders = if planted::is(Bug::AnySource) && !stayers.is_empty() {
            &stayers
        } else {
            &leavers
        };
        let mut all: Vec<_> = senders
            .iter()
            .copied()
            .zip(comers.iter().copied())
            .take(leavers.len())
            .collect();
        let paired = all.len();
        let mut add = |from: &[NodeId], to: &[NodeId]| {
            all.extend(
                from.iter()
                    .flat_map(|from| to.iter().map(|to| (*from, *to)))
                    .filter(|(from, to)| from != to),
            );
        };
        let lost = usize::from(self.ring.copies()) - old.len();
        let sources = if planted::is(Bug::LostOneSource) {
            old.len().min(1)
        } else {
            old.len()
        };
        add(&old[..sources], &comers[paired..]);
        match lost > comers.len() - paired {
            true => add(&old, &new),
            false => add(&leavers[paired..], &new),
        }
        all.sort_unstable();
        all.dedup();
        all
    }

    /// What each member sends to each other one, in the order of senders.
    #[must_use]
    pub fn moves(&self) -> Vec<Move> {
        let mut all = std::collections::BTreeMap::new();
        for run in self.runs() {
            for pair in self.hand_overs(run[0]) {
                let slices = all.entry(pair).or_insert(Slices::NONE);
                run.iter().for_each(|slice| slices.insert(*slice));
            }
        }
        all.into_iter()
            .map(|((from, to), slices)| Move { from, to, slices })
            .collect()
    }
}

/// Rows that one member has to hand over to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub from: NodeId,
    pub to: NodeId,
    pub slices: Slices,
}

#[cfg(test)]
mod tests;
