//! Pure. Which node reads which slices for one scan.
//!
//! ```text
//!  slice          0        1        2        3           five members, three copies, asked at a
//!  replicas     a b c    b c d    c d e    e a b
//!  needed 1     a          c      c          a           a reads what it holds, c alone the rest
//!  needed 2     a b      b c      c   e      a b         d is Suspect: e reads in its place
//! ```
//!
//! Invariants: every slice is read by exactly `needed` distinct replicas of it, none of them Down for it. A replica
//! whose copy of a slice is incomplete counts as Down for that slice. A Suspect reads a slice only where there are too
//! few others. A slice with too few replicas fails the whole cover: a scan never leaves a part out silently.
//!
//! Few nodes matter: each of them costs a stream per shard of it, and a scan is as slow as its slowest stream. Finding
//! the fewest is set cover, so this is the greedy answer (at worst a logarithm above the best). How many slices each of
//! them reads does not matter much, because it walks its whole shards anyway. Rejected: giving each slice to the least
//! loaded replica, which makes every scan wait for every node.
//!
//! A cover takes thousands of steps, many times the rest of a short scan. So [`Covers`] keeps the last ones, together
//! with everything they depend on: each request is compared with that, and no cover outlives what it was made from.
//!
//! When a reader is lost, [`Covers::instead`] finds others for its slices alone, in the same way: replicas that do not
//! read them yet.
//!
//! What it does not do: split a node by shards.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::PeerState;
use super::ring::Ring;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};

/// What one node reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stream {
    pub node: NodeId,
    pub slices: Slices,
}

/// A slice has too few replicas that are not Down for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoCover {
    pub slice: Slice,
    pub alive: usize,
    pub needed: usize,
}

/// The covers of one core. They depend on nothing but its fields and `needed`.
#[derive(Debug)]
pub struct Covers {
    ring: Rc<Ring>,
    me: NodeId,
    /// By [`NodeId`], the state of each member and the slices that its copy lacks.
    members: Vec<(PeerState, Option<Box<Slices>>)>,
    /// By the number of replicas that read each slice.
    kept: BTreeMap<usize, Result<Vec<Stream>, NoCover>>,
}

impl Covers {
    #[must_use]
    pub fn new(ring: &Rc<Ring>, me: NodeId) -> Covers {
        Covers {
            ring: Rc::clone(ring),
            me,
            members: Vec::new(),
            kept: BTreeMap::new(),
        }
    }

    /// Returns the streams in order of their nodes. `members` are all members as they stand now, in order.
    pub fn of<'a>(
        &mut self,
        needed: usize,
        members: impl Iterator<Item = (PeerState, Option<&'a Slices>)> + Clone,
    ) -> Result<&[Stream], NoCover> {
        let mut now = members.clone().enumerate();
        let same = now.all(|(at, (state, lacks))| {
            let before = self.members.get(at);
            before.is_some_and(|before| before.0 == state && before.1.as_deref() == lacks)
        });
        if !same {
            let own = |lacks: Option<&Slices>| lacks.cloned().map(Box::new);
            self.members = members.map(|(state, lacks)| (state, own(lacks))).collect();
            self.kept.clear();
        }
        let (ring, members) = (&self.ring, &self.members);
        let state = |slice, node: NodeId| match &members[node.index()] {
            (_, Some(lacks)) if lacks.contains(slice) => PeerState::Down,
            (state, _) => *state,
        };
        let replicas = |slice| ring.replicas(slice);
        let kept = self.kept.entry(needed);
        let who = (members.len(), self.me);
        match kept.or_insert_with(|| cover(replicas, state, who, |_| needed)) {
            Ok(streams) => Ok(streams),
            Err(gap) => Err(*gap),
        }
    }

    /// One more reader for each of these slices. `members`: by [`NodeId`], the state of each member and the slices that it
    /// cannot read or reads already.
    pub fn instead(
        &self,
        slices: &Slices,
        members: &[(PeerState, Slices)],
    ) -> Result<Vec<Stream>, NoCover> {
        let state = |slice, node: NodeId| match &members[node.index()] {
            (_, barred) if barred.contains(slice) => PeerState::Down,
            (state, _) => *state,
        };
        let replicas = |slice| self.ring.replicas(slice);
        let needed = |slice| usize::from(slices.contains(slice));
        cover(replicas, state, (members.len(), self.me), needed)
    }
}

/// Returns the streams in order of their nodes. `replicas` lists distinct members; `state` is that of a member as a
/// reader of the slice, and is asked about `me` too; `needed` is the number of readers of a slice.
fn cover<'a>(
    replicas: impl Fn(Slice) -> &'a [NodeId],
    state: impl Fn(Slice, NodeId) -> PeerState,
    (members, me): (usize, NodeId),
    needed: impl Fn(Slice) -> usize,
) -> Result<Vec<Stream>, NoCover> {
    let rank = |slice, node| match state(slice, node) {
        PeerState::Down => None,
        PeerState::Up if node == me => Some(Rank::Here),
        PeerState::Up => Some(Rank::Up),
        PeerState::Suspect => Some(Rank::Suspect),
    };
    for slice in Slice::all() {
        let needed = needed(slice);
        let nodes = replicas(slice).iter();
        let alive = nodes.filter(|node| rank(slice, **node).is_some()).count();
        if alive < needed {
            return Err(NoCover {
                slice,
                alive,
                needed,
            });
        }
    }
    // By slice, how many readers are still to be found.
    let mut missing: Vec<usize> = Slice::all().map(needed).collect();
    let mut readers = BTreeMap::new();
    for wanted in [Rank::Here, Rank::Up, Rank::Suspect] {
        // The node that helps the most slices reads them all, the smaller on a tie, and so on.
        loop {
            let mut gains = vec![0; members];
            for slice in Slice::all().filter(|slice| missing[slice.index()] > 0) {
                for node in replicas(slice) {
                    let helps = rank(slice, *node) == Some(wanted) && !readers.contains_key(node);
                    gains[node.index()] += usize::from(helps);
                }
            }
            let nodes = (0..members as u16).map(NodeId);
            let best = nodes.max_by_key(|node| (gains[node.index()], Reverse(*node)));
            let Some(best) = best.filter(|node| gains[node.index()] > 0) else {
                break;
            };
            let mut slices = Slices::NONE;
            for slice in Slice::all() {
                let missing = &mut missing[slice.index()];
                let holds = replicas(slice).contains(&best) && rank(slice, best).is_some();
                if *missing > 0 && holds {
                    *missing -= 1;
                    slices.insert(slice);
                }
            }
            readers.insert(best, slices);
        }
    }
    let streams = readers.into_iter();
    Ok(streams
        .map(|(node, slices)| Stream { node, slices })
        .collect())
}

/// The order in which candidates are used for each slice.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rank {
    Here,
    Up,
    Suspect,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::slices::SLICES;
    use crate::cluster::ring::{Member, Topology};

    const ME: NodeId = NodeId(0);

    /// The cover of a ring that repeats the given replica lists.
    fn cover_of(
        ring: &[&[u16]],
        state: impl Fn(NodeId) -> PeerState,
        needed: usize,
    ) -> Result<Vec<Stream>, NoCover> {
        let ring: Vec<Vec<NodeId>> = ring
            .iter()
            .map(|nodes| nodes.iter().copied().map(NodeId).collect())
            .collect();
        let replicas = |slice: Slice| &ring[slice.index() % ring.len()][..];
        cover(replicas, |_, node| state(node), (5, ME), |_| needed)
    }

    fn ring_of_five() -> Rc<Ring> {
        let member = |at: u16| Member {
            name: format!("n{at}"),
            zone: String::new(),
        };
        let topology = Topology::new((0..5).map(member).collect(), 3, 10).expect("five members");
        Rc::new(Ring::new(&topology))
    }

    fn all_up(_: NodeId) -> PeerState {
        PeerState::Up
    }

    fn loads(streams: &[Stream]) -> Vec<(u16, usize)> {
        streams
            .iter()
            .map(|stream| (stream.node.0, stream.slices.len()))
            .collect()
    }

    #[test]
    fn a_node_that_holds_everything_reads_alone() {
        let streams = cover_of(&[&[2, 0, 1], &[0, 1, 2]], all_up, 1).expect("all are up");
        let slices = Slices::ALL;
        assert_eq!(streams, [Stream { node: ME, slices }]);
    }

    /// The picture at the top of this file, in which d is Suspect for the second row.
    #[test]
    fn few_nodes_read_and_suspects_only_where_they_must() {
        let ring: [&[u16]; 4] = [&[0, 1, 2], &[1, 2, 3], &[2, 3, 4], &[4, 0, 1]];
        let one = cover_of(&ring, all_up, 1).expect("all are up");
        assert_eq!(loads(&one), [(0, 2048), (2, 2048)]);
        let suspect = |node| match node {
            NodeId(3) => PeerState::Suspect,
            _ => PeerState::Up,
        };
        let two = cover_of(&ring, suspect, 2).expect("no one is down");
        assert_eq!(loads(&two), [(0, 2048), (1, 3072), (2, 2048), (4, 1024)]);
        let three = cover_of(&ring, suspect, 3).expect("no one is down");
        assert_eq!(three.len(), 5, "every replica of every slice");
    }

    #[test]
    fn a_slice_out_of_reach_fails_the_cover_by_name() {
        let down = |node| match node {
            NodeId(1) => PeerState::Down,
            _ => PeerState::Suspect,
        };
        assert_eq!(
            cover_of(&[&[0, 2], &[0, 1]], down, 2),
            Err(NoCover {
                slice: Slice::all().nth(1).expect("the second slice"),
                alive: 1,
                needed: 2
            })
        );
    }

    /// Whatever changes between two scans, the second gets the cover of what is true then; without a change, the same.
    #[test]
    fn a_kept_cover_is_that_of_the_present() {
        let ring = ring_of_five();
        let mut covers = Covers::new(&ring, ME);
        let mut members = vec![(PeerState::Up, None::<Slices>); 5];
        let mut rng = fastrand::Rng::with_seed(1);
        let (mut changed, mut failed) = (0, 0);
        for round in 0..200 {
            let mut now = members.clone();
            let one = &mut now[rng.usize(..5)];
            match rng.u8(..4) {
                0 => one.0 = PeerState::Up,
                1 => one.0 = [PeerState::Suspect, PeerState::Down][rng.usize(..2)],
                2 => one.1 = None,
                _ => one.1 = Some(Slice::all().filter(|_| rng.u8(..8) == 0).collect()),
            }
            let needed = rng.usize(1..=2);
            let mut of = |members: &[(PeerState, Option<Slices>)]| {
                let members = members
                    .iter()
                    .map(|(state, lacks)| (*state, lacks.as_ref()));
                covers.of(needed, members).map(<[Stream]>::to_vec)
            };
            let (before, after) = (of(&members), of(&now));
            let fresh = Covers::new(&ring, ME)
                .of(
                    needed,
                    now.iter().map(|(state, lacks)| (*state, lacks.as_ref())),
                )
                .map(<[Stream]>::to_vec);
            assert_eq!(after, fresh, "round {round}");
            changed += usize::from(before != after);
            failed += usize::from(after.is_err());
            members = now;
        }
        assert!(
            changed > 50 && failed > 20 && failed < 180,
            "{changed} {failed}"
        );
    }

    /// Each slice of a lost reader gets one other, which did not read it: `needed` distinct replicas stay.
    #[test]
    fn a_lost_reader_is_replaced_slice_by_slice() {
        let ring = ring_of_five();
        let mut covers = Covers::new(&ring, ME);
        let all = vec![(PeerState::Up, None); 5];
        let streams = covers.of(2, all.into_iter()).expect("all are up").to_vec();
        for lost in streams.iter().filter(|stream| stream.node != ME) {
            let members: Vec<_> = (0..5)
                .map(NodeId)
                .map(|node| {
                    let own = streams.iter().find(|stream| stream.node == node);
                    let reads = own.map_or(Slices::NONE, |stream| stream.slices.clone());
                    let state = match node == lost.node {
                        true => PeerState::Down,
                        false => PeerState::Up,
                    };
                    (state, reads)
                })
                .collect();
            let others = covers.instead(&lost.slices, &members).expect("one is left");
            let mut covered = Slices::NONE;
            for other in &others {
                assert!(!other.slices.meets(&members[other.node.index()].1));
                assert!(!other.slices.meets(&covered), "read once");
                assert!(
                    other
                        .slices
                        .iter()
                        .all(|slice| ring.is_replica(slice, other.node))
                );
                covered.union(&other.slices);
            }
            assert_eq!(covered, lost.slices);
            let nobody = vec![(PeerState::Down, Slices::NONE); 5];
            assert!(covers.instead(&lost.slices, &nobody).is_err());
            assert_eq!(covers.instead(&Slices::NONE, &nobody), Ok(Vec::new()));
        }
    }

    /// The replicas of each slice.
    fn random_ring(rng: &mut fastrand::Rng, members: u16, copies: usize) -> Vec<Vec<NodeId>> {
        let mut nodes: Vec<NodeId> = (0..members).map(NodeId).collect();
        let draw = |_| {
            rng.shuffle(&mut nodes);
            nodes[..copies].to_vec()
        };
        (0..SLICES).map(draw).collect()
    }

    /// Random rings and states: every slice is read exactly `needed` times, by its replicas, never by one that is Down,
    /// here first, by Suspects last; and there is no cover only where some slice has too few replicas.
    #[test]
    fn every_slice_is_read_exactly_as_often_as_needed() {
        let (mut covers, mut failures) = (0, 0);
        for seed in 0..150 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let members = rng.u16(1..9);
            let copies = rng.usize(1..=usize::from(members).min(5));
            let needed = rng.usize(1..=copies);
            let ring = random_ring(&mut rng, members, copies);
            let states: Vec<PeerState> = (0..members)
                .map(|_| match rng.u8(0..8) {
                    0 => PeerState::Down,
                    1 | 2 => PeerState::Suspect,
                    _ => PeerState::Up,
                })
                .collect();
            // In a third of the worlds copies are incomplete.
            let gaps: Vec<Vec<NodeId>> = (0..SLICES)
                .map(|_| match seed % 3 == 0 && rng.u8(0..40) == 0 {
                    true => vec![NodeId(rng.u16(..members))],
                    false => Vec::new(),
                })
                .collect();
            let state = |slice: Slice, node: NodeId| match gaps[slice.index()].contains(&node) {
                true => PeerState::Down,
                false => states[node.index()],
            };
            let replicas = |slice: Slice| &ring[slice.index()][..];
            let answer = cover(replicas, state, (members.into(), ME), |_| needed);
            let enough = |slice: Slice| {
                let replicas = ring[slice.index()].iter();
                let alive = replicas.filter(|n| state(slice, **n) != PeerState::Down);
                alive.count() >= needed
            };
            assert_eq!(answer.is_ok(), Slice::all().all(enough), "seed {seed}");
            let Ok(streams) = answer else {
                failures += 1;
                continue;
            };
            covers += 1;
            assert!(streams.is_sorted_by_key(|stream| stream.node));
            for slice in Slice::all() {
                let readers: Vec<NodeId> = streams
                    .iter()
                    .filter(|stream| stream.slices.contains(slice))
                    .map(|stream| stream.node)
                    .collect();
                let replicas = &ring[slice.index()];
                let up_in = |nodes: &[NodeId]| {
                    nodes
                        .iter()
                        .filter(|node| state(slice, **node) == PeerState::Up && **node != ME)
                        .count()
                };
                let here = replicas.contains(&ME) && state(slice, ME) == PeerState::Up;
                let here = usize::from(here);
                assert_eq!(readers.len(), needed, "seed {seed} {slice:?}");
                assert!(readers.iter().all(|node| replicas.contains(node)));
                assert!(readers.iter().all(|n| state(slice, *n) != PeerState::Down));
                // Among Suspects that are needed, any may be chosen.
                if state(slice, ME) != PeerState::Suspect || up_in(replicas) >= needed {
                    assert_eq!(readers.contains(&ME), here == 1);
                }
                assert_eq!(up_in(&readers), up_in(replicas).min(needed - here));
            }
        }
        assert!(covers > 20 && failures > 20, "{covers} {failures}");
    }
}
