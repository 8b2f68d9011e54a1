//! Pure. Scan planning: chooses which node reads which slices for one scan.
//!
//! ```text
//!  slice          0        1        2        3           five members, N = 3, coordinator a
//!  replicas     a b c    b c d    c d e    e a b
//!  R = 1        a          c      c          a           a reads its own slices, and c all others
//!  R = 2        a b      b c      c   e      a b         d is Suspect, so e reads instead
//! ```
//!
//! Invariants:
//! - Every slice is read by exactly R distinct replicas, none of which is Down. A replica that is incomplete for a
//!   slice counts as Down for that slice.
//! - A Suspect replica reads a slice only if there are too few others. A slow replica, or one in another zone, reads
//!   a slice only if there are too few nearer ones.
//! - If any slice has too few replicas, there is no plan, so a scan never silently omits keys.
//!
//! A plan should use few nodes, because each shard of each node is one stream, and a scan is as slow as its slowest
//! stream. Finding the fewest nodes is the set cover problem, so the planner uses the greedy algorithm, which is at
//! worst a logarithmic factor above the optimum. How many slices a node reads matters little, because it scans its
//! entire shards anyway. Giving each slice to the least loaded replica instead would make every scan wait for every
//! node.
//!
//! Planning takes thousands of steps, many times more than the rest of a short scan. [`ScanPlanner`] therefore caches
//! the plans together with their inputs. Each request compares those inputs, so a stale plan is never used.
//!
//! When a reader fails, [`ScanPlanner::plan_replacements`] plans its slices again in the same way, among the replicas
//! that do not read them yet.
//!
//! A plan names nodes only. The caller splits each node's part by shard.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::PeerState;
use super::latency::Distance;
use super::ring::Ring;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};

/// The slices that one node reads for a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeSlices {
    pub node: NodeId,
    pub slices: Slices,
}

/// The error that a slice has too few available replicas for a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoScanPlan {
    pub slice: Slice,
    pub alive: usize,
    pub needed: usize,
}

/// One core's scan planner and its cache of plans. A plan depends only on these fields and on R.
#[derive(Debug)]
pub(crate) struct ScanPlanner {
    ring: Rc<Ring>,
    me: NodeId,
    /// The state and the incomplete slices of each member, indexed by [`NodeId`].
    members: Vec<(PeerState, Option<Box<Slices>>)>,
    /// The distance of each member, indexed by [`NodeId`]. Members without an entry count as near.
    distances: Vec<Distance>,
    /// The cached plans, by R. The key `None` stands for the plan within this node's zone.
    cache: BTreeMap<Option<usize>, Result<Vec<NodeSlices>, NoScanPlan>>,
}

impl ScanPlanner {
    #[must_use]
    pub(crate) fn new(ring: &Rc<Ring>, me: NodeId) -> ScanPlanner {
        ScanPlanner { ring: Rc::clone(ring), me, members: Vec::new(), distances: Vec::new(), cache: BTreeMap::new() }
    }

    /// Sets the distance of each member, in order of [`NodeId`], for the plans that follow.
    pub(crate) fn set_distances(&mut self, distances: impl Iterator<Item = Distance> + Clone) {
        if !distances.clone().eq(self.distances.iter().copied()) {
            self.distances = distances.collect();
            self.cache.clear();
        }
    }

    /// Returns the plan in which `needed` replicas read each slice, ordered by node. `members` gives the current state
    /// and the incomplete slices of every member, in order of [`NodeId`].
    pub(crate) fn plan<'a>(
        &mut self,
        needed: usize,
        members: impl Iterator<Item = (PeerState, Option<&'a Slices>)> + Clone,
    ) -> Result<&[NodeSlices], NoScanPlan> {
        self.cached_plan(Some(needed), |_| needed, |_| true, members)
    }

    /// Like [`ScanPlanner::plan`], among the members of this node's zone, of which `needed` read each slice. The two
    /// functions must be the same in every call.
    pub(crate) fn plan_local<'a>(
        &mut self,
        needed: impl Fn(Slice) -> usize,
        is_local: impl Fn(NodeId) -> bool,
        members: impl Iterator<Item = (PeerState, Option<&'a Slices>)> + Clone,
    ) -> Result<&[NodeSlices], NoScanPlan> {
        self.cached_plan(None, needed, is_local, members)
    }

    fn cached_plan<'a>(
        &mut self,
        key: Option<usize>,
        needed: impl Fn(Slice) -> usize,
        may_read: impl Fn(NodeId) -> bool,
        members: impl Iterator<Item = (PeerState, Option<&'a Slices>)> + Clone,
    ) -> Result<&[NodeSlices], NoScanPlan> {
        let mut now = members.clone().enumerate();
        let same = now.all(|(at, (state, incomplete))| {
            let before = self.members.get(at);
            before.is_some_and(|before| before.0 == state && before.1.as_deref() == incomplete)
        });
        if !same {
            let to_owned = |incomplete: Option<&Slices>| incomplete.cloned().map(Box::new);
            self.members = members.map(|(state, incomplete)| (state, to_owned(incomplete))).collect();
            self.cache.clear();
        }
        let ring = &self.ring;
        let members = &self.members;
        let state = |slice, node: NodeId| match &members[node.index()] {
            _ if !may_read(node) => PeerState::Down,
            (_, Some(incomplete)) if incomplete.contains(slice) => PeerState::Down,
            (state, _) => *state,
        };
        let replicas = |slice| ring.replicas(slice);
        let cache = self.cache.entry(key);
        let membership = (members.len(), self.me, &self.distances[..]);
        match cache.or_insert_with(|| greedy_plan(replicas, state, membership, needed)) {
            Ok(streams) => Ok(streams),
            Err(error) => Err(*error),
        }
    }

    /// Returns a plan with one additional reader for each of `slices`. `members` is indexed by [`NodeId`], and gives
    /// the state of each member and the slices that it cannot read or already reads.
    pub(crate) fn plan_replacements(
        &self,
        slices: &Slices,
        members: &[(PeerState, Slices)],
    ) -> Result<Vec<NodeSlices>, NoScanPlan> {
        let state = |slice, node: NodeId| match &members[node.index()] {
            (_, excluded) if excluded.contains(slice) => PeerState::Down,
            (state, _) => *state,
        };
        let replicas = |slice| self.ring.replicas(slice);
        let needed = |slice| usize::from(slices.contains(slice));
        let membership = (members.len(), self.me, &self.distances[..]);
        greedy_plan(replicas, state, membership, needed)
    }
}

/// Chooses `needed` readers of a single slice, at a cost that does not depend on the number of members. `replicas` are
/// in ring order, which decides among equals, so that different slices are read by different members.
pub(crate) fn readers_of_slice(
    slice: Slice,
    needed: usize,
    me: NodeId,
    replicas: impl Iterator<Item = (NodeId, PeerState, Distance)>,
) -> Result<impl Iterator<Item = NodeId>, NoScanPlan> {
    let ranked = |(node, state, distance)| Some((Rank::of(state, node == me, distance)?, node));
    let mut readers: Vec<(Rank, NodeId)> = replicas.filter_map(ranked).collect();
    let alive = readers.len();
    if alive < needed {
        return Err(NoScanPlan { slice, alive, needed });
    }
    readers.sort_by_key(|(rank, _)| *rank);
    Ok(readers.into_iter().take(needed).map(|(_, node)| node))
}

/// Returns the greatest number of nodes that read any one slice.
pub(crate) fn readers_per_slice_max(plan: &[NodeSlices]) -> u16 {
    // The set at index n has the slices that more than n of the nodes so far read.
    let mut levels: Vec<Slices> = Vec::new();
    for part in plan {
        let mut rising = part.slices.clone();
        for level in &mut levels {
            let before = level.clone();
            level.union(&rising);
            rising.intersect(&before);
        }
        if !rising.is_empty() {
            levels.push(rising);
        }
    }
    levels.len() as u16
}

/// Computes a plan by greedy set cover, ordered by node.
///
/// `replicas` returns the distinct replicas of a slice. `state` returns the state of a member as a reader of a slice,
/// and is also called for `me`. `needed` returns the number of readers that a slice requires.
fn greedy_plan<'a>(
    replicas: impl Fn(Slice) -> &'a [NodeId],
    state: impl Fn(Slice, NodeId) -> PeerState,
    (members, me, distances): (usize, NodeId, &[Distance]),
    needed: impl Fn(Slice) -> usize,
) -> Result<Vec<NodeSlices>, NoScanPlan> {
    let distance = |at: usize| distances.get(at).copied().unwrap_or_default();
    let rank = |slice, node: NodeId| Rank::of(state(slice, node), node == me, distance(node.index()));
    for slice in Slice::all() {
        let needed = needed(slice);
        let nodes = replicas(slice).iter();
        let alive = nodes.filter(|node| rank(slice, **node).is_some()).count();
        if alive < needed {
            return Err(NoScanPlan { slice, alive, needed });
        }
    }
    // For each slice, the number of readers that are still to be found.
    let mut missing: Vec<usize> = Slice::all().map(needed).collect();
    let mut readers = BTreeMap::new();
    let mut ranks = BTreeSet::from([Rank::Local, Rank::Suspect]);
    ranks.extend((0..members).map(distance).map(Rank::Up));
    for current_rank in ranks {
        // Repeatedly choose the node that can read the most remaining slices. On a tie, the smaller id wins.
        loop {
            let mut gains = vec![0; members];
            for slice in Slice::all().filter(|slice| missing[slice.index()] > 0) {
                for node in replicas(slice) {
                    let helps = rank(slice, *node) == Some(current_rank) && !readers.contains_key(node);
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
    Ok(streams.map(|(node, slices)| NodeSlices { node, slices }).collect())
}

/// The order in which the replicas of a slice are preferred as readers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Local,
    Up(Distance),
    Suspect,
}

impl Rank {
    /// Returns the rank of a replica, or `None` if it cannot read.
    fn of(state: PeerState, is_me: bool, distance: Distance) -> Option<Rank> {
        match state {
            PeerState::Down => None,
            PeerState::Up if is_me => Some(Rank::Local),
            PeerState::Up => Some(Rank::Up(distance)),
            PeerState::Suspect => Some(Rank::Suspect),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::slices::SLICES;
    use crate::base::test_size::sized;
    use crate::cluster::ring::{Member, Topology};

    const ME: NodeId = NodeId(0);

    #[test]
    fn the_readers_of_the_most_read_slice_are_counted() {
        let part = |numbers: &[usize]| {
            let slices = Slice::all().filter(|slice| numbers.contains(&slice.index())).collect();
            NodeSlices { node: ME, slices }
        };
        let plan = [part(&[0, 1]), part(&[2]), part(&[1, 2]), part(&[0]), part(&[2, 3])];
        let counts: Vec<u16> = (0..=plan.len()).map(|nodes| readers_per_slice_max(&plan[..nodes])).collect();
        assert_eq!(counts, [0, 1, 1, 2, 2, 3]);
    }

    /// Returns the plan for a ring that repeats the given replica lists.
    fn plan_of(
        ring: &[&[u16]],
        state: impl Fn(NodeId) -> PeerState,
        needed: usize,
    ) -> Result<Vec<NodeSlices>, NoScanPlan> {
        let ring: Vec<Vec<NodeId>> = ring.iter().map(|nodes| nodes.iter().copied().map(NodeId).collect()).collect();
        let replicas = |slice: Slice| &ring[slice.index() % ring.len()][..];
        greedy_plan(replicas, |_, node| state(node), (5, ME, &[]), |_| needed)
    }

    fn ring_of_five() -> Rc<Ring> {
        let member = |at: u16| Member { name: format!("n{at}"), zone: String::new() };
        let topology = Topology::new((0..5).map(member).collect(), 3, 10).expect("five members");
        Rc::new(Ring::new(&topology))
    }

    fn all_up(_: NodeId) -> PeerState {
        PeerState::Up
    }

    fn loads(streams: &[NodeSlices]) -> Vec<(u16, usize)> {
        streams.iter().map(|stream| (stream.node.0, stream.slices.len())).collect()
    }

    #[test]
    fn a_node_that_replicates_every_slice_reads_alone() {
        let streams = plan_of(&[&[2, 0, 1], &[0, 1, 2]], all_up, 1).expect("all are up");
        let slices = Slices::ALL;
        assert_eq!(streams, [NodeSlices { node: ME, slices }]);
    }

    #[test]
    fn the_nearest_replicas_read_also_while_another_is_suspect() {
        let member = |at: u16| Member { name: format!("n{at}"), zone: String::new() };
        let topology = Topology::new((0..5).map(member).collect(), 5, 10).expect("five members");
        let mut planner = ScanPlanner::new(&Rc::new(Ring::new(&topology)), ME);
        let mut states = [(PeerState::Up, None); 5];
        states[4].0 = PeerState::Suspect;
        for (distances, needed, expected) in [
            ([0, 30, 1, 0, 0], 2, &[0, 3][..]),
            ([0, 30, 1, 0, 0], 3, &[0, 2, 3]),
            ([0, 30, 1, 0, 0], 4, &[0, 1, 2, 3]),
            ([0, 1, 0, 30, 0], 2, &[0, 2]),
        ] {
            planner.set_distances(distances.into_iter().map(Distance));
            let plan = planner.plan(needed, states.into_iter()).expect("no one is down");
            let readers: Vec<u16> = plan.iter().map(|part| part.node.0).collect();
            assert_eq!(readers, expected, "{distances:?}");
        }
    }

    /// Tests the example in the module documentation, in which d is Suspect for R = 2.
    #[test]
    fn plans_use_few_nodes_and_avoid_suspects() {
        let ring: [&[u16]; 4] = [&[0, 1, 2], &[1, 2, 3], &[2, 3, 4], &[4, 0, 1]];
        let one = plan_of(&ring, all_up, 1).expect("all are up");
        assert_eq!(loads(&one), [(0, 2048), (2, 2048)]);
        let suspect = |node| match node {
            NodeId(3) => PeerState::Suspect,
            _ => PeerState::Up,
        };
        let two = plan_of(&ring, suspect, 2).expect("no one is down");
        assert_eq!(loads(&two), [(0, 2048), (1, 3072), (2, 2048), (4, 1024)]);
        let three = plan_of(&ring, suspect, 3).expect("no one is down");
        assert_eq!(three.len(), 5, "every replica of every slice");
    }

    #[test]
    fn an_unavailable_slice_fails_the_plan_and_is_named() {
        let down = |node| match node {
            NodeId(1) => PeerState::Down,
            _ => PeerState::Suspect,
        };
        assert_eq!(
            plan_of(&[&[0, 2], &[0, 1]], down, 2),
            Err(NoScanPlan { slice: Slice::all().nth(1).expect("the second slice"), alive: 1, needed: 2 })
        );
    }

    /// After any change between two scans, the second scan gets the same plan as a planner without a cache would give.
    #[test]
    fn a_cached_plan_is_never_stale() {
        let ring = ring_of_five();
        let mut planner = ScanPlanner::new(&ring, ME);
        let mut members = vec![(PeerState::Up, None::<Slices>); 5];
        let mut rng = fastrand::Rng::with_seed(1);
        let mut changed = 0;
        let mut failed = 0;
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
            let mut plan = |members: &[(PeerState, Option<Slices>)]| {
                let members = members.iter().map(|(state, incomplete)| (*state, incomplete.as_ref()));
                planner.plan(needed, members).map(<[NodeSlices]>::to_vec)
            };
            let (before, after) = (plan(&members), plan(&now));
            let fresh = ScanPlanner::new(&ring, ME)
                .plan(needed, now.iter().map(|(state, incomplete)| (*state, incomplete.as_ref())))
                .map(<[NodeSlices]>::to_vec);
            assert_eq!(after, fresh, "round {round}");
            changed += usize::from(before != after);
            failed += usize::from(after.is_err());
            members = now;
        }
        assert!(changed > 50 && failed > 20 && failed < 180, "{changed} {failed}");
    }

    /// Each slice of a failed reader gets one new reader that did not read it before, so R distinct replicas remain.
    #[test]
    fn a_lost_reader_is_replaced_slice_by_slice() {
        let ring = ring_of_five();
        let mut planner = ScanPlanner::new(&ring, ME);
        let all = vec![(PeerState::Up, None); 5];
        let streams = planner.plan(2, all.into_iter()).expect("all are up").to_vec();
        for lost in streams.iter().filter(|stream| stream.node != ME) {
            let members: Vec<_> = (0..5)
                .map(NodeId)
                .map(|node| {
                    let stream_of_node = streams.iter().find(|stream| stream.node == node);
                    let reads = stream_of_node.map_or(Slices::NONE, |stream| stream.slices.clone());
                    let state = if node == lost.node { PeerState::Down } else { PeerState::Up };
                    (state, reads)
                })
                .collect();
            let others = planner.plan_replacements(&lost.slices, &members).expect("one is left");
            let mut covered = Slices::NONE;
            for other in &others {
                assert!(!other.slices.intersects(&members[other.node.index()].1));
                assert!(!other.slices.intersects(&covered), "read once");
                assert!(other.slices.iter().all(|slice| ring.is_replica(slice, other.node)));
                covered.union(&other.slices);
            }
            assert_eq!(covered, lost.slices);
            let nobody = vec![(PeerState::Down, Slices::NONE); 5];
            assert!(planner.plan_replacements(&lost.slices, &nobody).is_err());
            assert_eq!(planner.plan_replacements(&Slices::NONE, &nobody), Ok(Vec::new()));
        }
    }

    /// Returns random replicas for each slice.
    fn random_ring(rng: &mut fastrand::Rng, members: u16, replication_factor: usize) -> Vec<Vec<NodeId>> {
        let mut nodes: Vec<NodeId> = (0..members).map(NodeId).collect();
        let draw = |_| {
            rng.shuffle(&mut nodes);
            nodes[..replication_factor].to_vec()
        };
        (0..SLICES).map(draw).collect()
    }

    /// With random rings and states, every slice is read by exactly R of its replicas, and never by one that is Down.
    /// The local replica is preferred, and Suspect ones come last. Planning fails only if some slice has too few
    /// replicas.
    #[test]
    fn every_slice_is_read_exactly_as_often_as_needed() {
        let mut plans = 0;
        let mut failures = 0;
        for seed in 0..sized(30, 150) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let members = rng.u16(1..9);
            let replication_factor = rng.usize(1..=usize::from(members).min(5));
            let needed = rng.usize(1..=replication_factor);
            let ring = random_ring(&mut rng, members, replication_factor);
            let states: Vec<PeerState> = (0..members)
                .map(|_| match rng.u8(0..8) {
                    0 => PeerState::Down,
                    1 | 2 => PeerState::Suspect,
                    _ => PeerState::Up,
                })
                .collect();
            // In a third of the runs, some replicas are incomplete.
            let bootstrapping: Vec<Vec<NodeId>> = (0..SLICES)
                .map(
                    |_| if seed % 3 == 0 && rng.u8(0..40) == 0 { vec![NodeId(rng.u16(..members))] } else { Vec::new() },
                )
                .collect();
            let state = |slice: Slice, node: NodeId| {
                if bootstrapping[slice.index()].contains(&node) { PeerState::Down } else { states[node.index()] }
            };
            let replicas = |slice: Slice| &ring[slice.index()][..];
            let answer = greedy_plan(replicas, state, (members.into(), ME, &[]), |_| needed);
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
            plans += 1;
            assert!(streams.is_sorted_by_key(|stream| stream.node));
            for slice in Slice::all() {
                let readers: Vec<NodeId> =
                    streams.iter().filter(|stream| stream.slices.contains(slice)).map(|stream| stream.node).collect();
                let replicas = &ring[slice.index()];
                let up_in = |nodes: &[NodeId]| {
                    nodes.iter().filter(|node| state(slice, **node) == PeerState::Up && **node != ME).count()
                };
                let local = replicas.contains(&ME) && state(slice, ME) == PeerState::Up;
                let local = usize::from(local);
                assert_eq!(readers.len(), needed, "seed {seed} {slice:?}");
                assert!(readers.iter().all(|node| replicas.contains(node)));
                assert!(readers.iter().all(|n| state(slice, *n) != PeerState::Down));
                // If Suspect replicas are needed, any of them may be chosen.
                if state(slice, ME) != PeerState::Suspect || up_in(replicas) >= needed {
                    assert_eq!(readers.contains(&ME), local == 1);
                }
                assert_eq!(up_in(&readers), up_in(replicas).min(needed - local));
            }
        }
        assert!(plans.min(failures) > sized(0, 20), "{plans} {failures}");
    }
}
