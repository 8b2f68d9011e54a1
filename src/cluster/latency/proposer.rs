//! Pure. Chooses the proposer for the conditional writes of a key. Any choice is safe, but two proposers of one key
//! preempt each other, so all nodes should make the same choice.
//!
//! The proposer is the first replica in ring order that is up. Slow replicas are skipped if the others are a majority.
//! If too many are slow for that, as overloaded disks make them, the distant ones are still skipped in the same way.
//!
//! A node cannot measure that it is slow itself, so it learns that from its peers. While it gets requests to propose,
//! it periodically asks the later replicas of a key whether they have taken over. A replica that regards itself as the
//! key's proposer confirms that, and becomes the *successor* of the node that asked. That node then forwards its own
//! requests to the successor and refuses those of others, until the successor refuses a request or forwards one to it.
//!
//! A node that does not reach an earlier replica finds a successor in the same way, if only their link is broken: a
//! later replica then relays its requests. It presumes so until that replica has refused one.
//!
//! The choice depends only on the order of a key's replicas, so keys with the same [`ReplicaOrder`] share a successor.

use std::time::Duration;

use crate::base::hash::Map;
use crate::base::member::NodeId;
use crate::base::slices::SLICES;
use crate::base::time::Instant;
use crate::cluster::standing::{PING_INTERVAL, Pace, Standing};

/// How long a peer counts as a successor after it has last served a request as one.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);

/// One replica of a key, as this core sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub node: NodeId,
    pub standing: Standing,
    pub pace: Pace,
    /// True if the replica has recently confirmed that it proposes in place of this node.
    pub is_successor: bool,
    /// True if the replica has lately been silent for so long that some members may still pass it over.
    pub was_absent: bool,
}

/// The node that is to propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proposer {
    /// This node, which need not be a replica.
    Local,
    /// The replica at this position.
    Peer(usize),
    /// The replica at this position, which has taken over from this node.
    Successor(usize),
}

/// Chooses the proposer among the replicas of a key, which are in ring order. Those before position `from` have refused
/// the request or have been skipped.
pub(crate) fn choose(replicas: &[Candidate], me: NodeId, from: usize) -> Proposer {
    if replicas.iter().take(from).any(|replica| replica.node == me) {
        return Proposer::Local;
    }
    let keeps_up = |replica: &Candidate, pace: Pace| replica.standing.remains_proposer() && replica.pace <= pace;
    let has_majority = |pace| 2 * replicas.iter().filter(|replica| keeps_up(replica, pace)).count() > replicas.len();
    let pace = [Pace::Usual, Pace::SlowDisk].into_iter().find(|pace| has_majority(*pace)).unwrap_or(Pace::Distant);
    let mut usable = replicas.iter().enumerate().skip(from).filter(|(_, replica)| keeps_up(replica, pace));
    match usable.next() {
        Some((at, first)) if first.node != me => Proposer::Peer(at),
        _ => {
            usable.find(|(_, replica)| replica.is_successor).map_or(Proposer::Local, |(at, _)| Proposer::Successor(at))
        }
    }
}

/// Chooses the proposer for a request that `sender` has forwarded. This node refuses the request unless the result is
/// [`Proposer::Local`]. The sender then tries the next replica, and finally proposes the request itself.
pub(crate) fn choose_for_forwarded(replicas: &[Candidate], me: NodeId, sender: NodeId) -> Proposer {
    let own = replicas.iter().take_while(|replica| replica.node != me).count();
    // A sender that precedes this node relies on this node having taken over. Any other sender has found the earlier
    // replicas unusable, so this node does not consider them either.
    let sender_precedes = own < replicas.len() && replicas[..own].iter().any(|replica| replica.node == sender);
    choose(replicas, me, if sender_precedes { 0 } else { own })
}

/// Returns the position of the replica that probably relays this node's requests, if an earlier one is not up.
pub(crate) fn presumed_successor(replicas: &[Candidate], me: NodeId) -> Option<usize> {
    let own = replicas.iter().position(|replica| replica.node == me)?;
    let passes_over = replicas[..own].iter().any(|replica| !replica.standing.remains_proposer());
    (own + 1..replicas.len()).find(|at| passes_over && replicas[*at].standing.is_expected_to_answer())
}

/// A hash of a key's replicas in ring order. A collision is harmless, because any choice of a proposer is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ReplicaOrder(pub u64);

impl ReplicaOrder {
    pub(crate) fn of(replicas: &[NodeId]) -> ReplicaOrder {
        let append = |hash: u64, node: &NodeId| hash.wrapping_mul(65_537).wrapping_add(u64::from(node.0) + 1);
        ReplicaOrder(replicas.iter().fold(0, append))
    }
}

/// The peers that have confirmed that they propose in place of this node.
#[derive(Debug, Default)]
pub(crate) struct Successors(Map<ReplicaOrder, Succession>);

/// What this core knows of the successor for one order of replicas.
#[derive(Debug, Default)]
struct Succession {
    /// The successor, with the time of its last confirmation.
    confirmed: Option<(NodeId, Instant)>,
    /// When a peer has last refused to serve as the successor.
    refused_at: Option<Instant>,
    next_search: Instant,
}

impl Successors {
    pub(crate) fn get(&self, order: ReplicaOrder, now: Instant) -> Option<NodeId> {
        let (node, at) = self.0.get(&order)?.confirmed?;
        (now.since(at) < SUCCESSOR_TIMEOUT).then_some(node)
    }

    pub(crate) fn confirm(&mut self, order: ReplicaOrder, node: NodeId, now: Instant) {
        self.0.entry(order).or_default().confirmed = Some((node, now));
    }

    /// Notes that `node` has not served a request as the successor.
    pub(crate) fn on_refused(&mut self, order: ReplicaOrder, node: NodeId, now: Instant) {
        self.remove(order, node);
        self.0.entry(order).or_default().refused_at = Some(now);
    }

    /// True if a peer has lately refused to serve as the successor.
    pub(crate) fn was_refused(&self, order: ReplicaOrder, now: Instant) -> bool {
        self.0
            .get(&order)
            .and_then(|succession| succession.refused_at)
            .is_some_and(|at| now.since(at) < SUCCESSOR_TIMEOUT)
    }

    /// Forgets the successor, if it is `node`.
    pub(crate) fn remove(&mut self, order: ReplicaOrder, node: NodeId) {
        if let Some(succession) = self.0.get_mut(&order) {
            succession.confirmed.take_if(|(confirmed, _)| *confirmed == node);
        }
    }

    /// Returns true, at most once per `PING_INTERVAL`, if this node may ask its peers whether they have taken over.
    pub(crate) fn take_search(&mut self, order: ReplicaOrder, now: Instant) -> bool {
        // One placement has at most one order for each slice, so any further orders are left from earlier epochs.
        if self.0.len() > SLICES {
            self.0.clear();
        }
        let succession = self.0.entry(order).or_default();
        let is_due = now >= succession.next_search;
        if is_due {
            succession.next_search = now + PING_INTERVAL;
        }
        is_due
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn accepts(replicas: &[Candidate], me: NodeId, sender: NodeId) -> bool {
        choose_for_forwarded(replicas, me, sender) == Proposer::Local
    }

    /// Parses replicas such as `0s,1!,2+`: `s` is slow, `d` is also distant, `!` is not up, and `+` is a successor.
    /// `q` is quiet, and `a` was absent.
    pub(crate) fn replicas(list: &str) -> Vec<Candidate> {
        let candidate = |word: &str| Candidate {
            node: NodeId(word[..1].parse().expect("a digit")),
            standing: match word {
                _ if word.contains('!') => Standing::Suspect,
                _ if word.contains('q') => Standing::Quiet,
                _ => Standing::Responsive,
            },
            pace: match word {
                _ if word.contains('d') => Pace::Distant,
                _ if word.contains('s') => Pace::SlowDisk,
                _ => Pace::Usual,
            },
            is_successor: word.contains('+'),
            was_absent: word.contains('a'),
        };
        list.split(',').map(candidate).collect()
    }

    #[test]
    fn the_first_replica_proposes_unless_a_fast_majority_can_do_without_it() {
        for (list, me, from, expected) in [
            ("0,1,2", 2, 0, Proposer::Peer(0)),
            ("0,1,2", 0, 0, Proposer::Local),
            ("0s,1,2", 2, 0, Proposer::Peer(1)),
            ("0s,1,2", 1, 0, Proposer::Local),
            ("0s,1s,2", 2, 0, Proposer::Peer(0)),
            ("0d,1s,2", 2, 0, Proposer::Peer(1)),
            ("0d,1d,2", 2, 0, Proposer::Peer(0)),
            ("0s,1!,2", 2, 0, Proposer::Peer(0)),
            ("0,1,2", 9, 2, Proposer::Peer(2)),
            ("0,1,2", 9, 3, Proposer::Local),
            ("0,1,2+", 0, 0, Proposer::Successor(2)),
            ("0,1s+,2", 0, 0, Proposer::Local),
            ("0,1s+,2s", 0, 0, Proposer::Successor(1)),
            ("0,1+!,2", 0, 0, Proposer::Local),
            ("0,1+,2+", 0, 2, Proposer::Local),
            ("0,1,2+", 1, 0, Proposer::Peer(0)),
        ] {
            let chosen = choose(&replicas(list), NodeId(me), from);
            assert_eq!(chosen, expected, "{list} at {me} from {from}");
        }
    }

    #[test]
    fn a_forwarded_request_is_refused_only_if_another_replica_should_propose() {
        for (list, me, sender, expected) in [
            ("0,1,2", 0, 2, true),
            ("0,1,2", 1, 2, true),
            ("0,1,2", 1, 9, true),
            ("0,1,2", 1, 0, false),
            ("0s,1,2", 1, 0, true),
            ("0s,1,2", 2, 0, false),
            ("0,1+,2", 0, 2, false),
            ("0,1,2", 9, 1, true),
        ] {
            let accepted = accepts(&replicas(list), NodeId(me), NodeId(sender));
            assert_eq!(accepted, expected, "{list} at {me} from {sender}");
        }
    }

    #[test]
    fn a_successor_serves_one_order_of_replicas_and_is_forgotten_unless_it_keeps_serving() {
        let [order, other] = [[0, 1, 2], [0, 2, 1]].map(|ids| ReplicaOrder::of(&ids.map(NodeId)));
        let mut successors = Successors::default();
        let node = NodeId(1);
        let start = Instant(0);
        successors.confirm(order, node, start);
        successors.remove(other, node);
        successors.remove(order, NodeId(2));
        assert_eq!(successors.get(order, start), Some(node));
        assert_eq!(successors.get(other, start), None);
        assert_eq!(successors.get(order, start + SUCCESSOR_TIMEOUT), None);
        successors.confirm(order, node, start + PING_INTERVAL);
        assert_eq!(successors.get(order, start + SUCCESSOR_TIMEOUT), Some(node));
        successors.remove(order, node);
        assert_eq!(successors.get(order, start + SUCCESSOR_TIMEOUT), None);
        assert!(successors.take_search(order, start) && !successors.take_search(order, start));
        assert!(successors.take_search(other, start));
        assert!(successors.take_search(order, start + PING_INTERVAL));
    }

    /// Nodes are spread over two sites at random, and each regards the other site as slow.
    #[test]
    fn the_nodes_of_two_sites_converge_on_one_proposer() {
        const NODES: u16 = 7;
        let mut contested = 0;
        for seed in 0..500 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let sites: Vec<bool> = (0..NODES).map(|_| rng.bool()).collect();
            let mut ring: Vec<NodeId> = (0..NODES).map(NodeId).collect();
            rng.shuffle(&mut ring);
            ring.truncate(rng.usize(1..=6));
            let view = |me: NodeId, successors: &[(NodeId, NodeId)]| -> Vec<Candidate> {
                let candidate = |node: &NodeId| Candidate {
                    node: *node,
                    standing: Standing::Responsive,
                    pace: if sites[node.index()] == sites[me.index()] { Pace::Usual } else { Pace::Distant },
                    is_successor: successors.contains(&(me, *node)),
                    was_absent: false,
                };
                ring.iter().map(candidate).collect()
            };
            let proposer_of = |me: NodeId, successors: &[(NodeId, NodeId)]| {
                let mut from = 0;
                while let Proposer::Peer(at) | Proposer::Successor(at) = choose(&view(me, successors), me, from) {
                    if accepts(&view(ring[at], successors), ring[at], me) {
                        return ring[at];
                    }
                    from = at + 1;
                }
                me
            };
            let mut successors = Vec::new();
            for round in 0.. {
                let nodes = (0..NODES).map(NodeId);
                let mut proposers: Vec<NodeId> = nodes.map(|me| proposer_of(me, &successors)).collect();
                proposers.sort_unstable();
                proposers.dedup();
                if proposers.len() == 1 {
                    break;
                }
                assert!(round < ring.len(), "seed {seed}: {proposers:?}");
                contested += usize::from(round == 0);
                for me in proposers {
                    for later in ring.iter().skip_while(|node| **node != me).skip(1) {
                        if accepts(&view(*later, &successors), *later, me) {
                            successors.push((me, *later));
                        }
                    }
                }
            }
        }
        assert!(contested > 20, "{contested}");
    }
}
