//! Pure. The replicas of one request, which its state machine refers to by [`ReplicaMask`].

use super::ReplicaMask;
use crate::base::member::NodeId;
use crate::cluster::{PeerState, REPLICAS_MAX, Target};

/// The replicas of a request in order of preference, with their states when it was planned.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster) struct Targets {
    nodes: [NodeId; REPLICAS_MAX],
    pub all: ReplicaMask,
    pub down: ReplicaMask,
    suspect: ReplicaMask,
}

impl Targets {
    #[inline]
    pub(in crate::cluster) fn new(targets: &[Target]) -> Targets {
        let mut nodes = [NodeId(0); REPLICAS_MAX];
        let mut all = 0;
        let mut down = 0;
        let mut suspect = 0;
        for (at, (node, target)) in nodes.iter_mut().zip(targets).enumerate() {
            *node = target.node;
            all |= 1 << at;
            match target.state {
                PeerState::Up => {}
                PeerState::Suspect => suspect |= 1 << at,
                PeerState::Down => down |= 1 << at,
            }
        }
        Targets { nodes, all, down, suspect }
    }

    /// Returns the bit of a node, or 0 if it is not a target.
    #[inline]
    pub(in crate::cluster) fn bit_of(&self, node: NodeId) -> ReplicaMask {
        let at = self.nodes.iter().position(|listed| *listed == node);
        at.map_or(0, |at| (1 << at) & self.all)
    }

    /// Returns the bit and the node of the first replica in `among`.
    #[inline]
    pub(in crate::cluster) fn first(&self, among: ReplicaMask) -> Option<(ReplicaMask, NodeId)> {
        let at = among.trailing_zeros() as usize;
        self.nodes.get(at).map(|node| (1 << at, *node))
    }

    /// Like [`Targets::first`], but takes a suspect replica only if there is no other.
    #[inline]
    pub(in crate::cluster) fn preferred(&self, among: ReplicaMask) -> Option<(ReplicaMask, NodeId)> {
        self.first(among & !self.suspect).or_else(|| self.first(among))
    }

    /// Returns the nodes in `among`, in order.
    #[inline]
    pub(in crate::cluster) fn nodes(&self, mut among: ReplicaMask) -> impl Iterator<Item = NodeId> {
        std::iter::from_fn(move || {
            let (replica, node) = self.first(among)?;
            among &= !replica;
            Some(node)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_targets_have_a_bit() {
        for count in 0..=REPLICAS_MAX as u16 {
            let nodes = (1..=count).map(NodeId);
            let state = PeerState::Up;
            let list: Vec<Target> = nodes.clone().map(|node| Target { node, state }).collect();
            let targets = Targets::new(&list);
            assert!(targets.nodes(targets.all).eq(nodes.clone()));
            assert!(nodes.map(|node| targets.bit_of(node)).eq((0..count).map(|at| 1 << at)));
            assert_eq!([0, count + 1].map(|id| targets.bit_of(NodeId(id))), [0, 0]);
        }
    }
}
