//! Pure. Keeps the ring even: chooses the token names of added members, and says when more virtual nodes would help
//! (docs/decisions/0043-token-names.md).

use std::collections::VecDeque;

use super::{Member, ReplicaChooser, Ring, Topology, node, token, tokens};
use crate::base::member::NodeId;

/// The number of token names that are tried for one member.
const CANDIDATES_MAX: usize = 1000;
/// Members keep their own names on a ring with more tokens. It is fairly even anyway, and one step would take too long.
const RING_TOKENS_MAX: usize = 8192;
/// Fewer candidates are tried if the rings of all steps together would have more tokens.
const SEARCH_TOKENS_MAX: usize = 8_000_000;
/// The number of virtual nodes that an uneven cluster is advised to use.
pub(crate) const SUGGESTED_VIRTUAL_NODES: u32 = 128;
/// A running cluster gets that advice if its fullest member would shrink by this share of the average.
const ADVISED_GAIN_MIN: f64 = 0.1;

/// The search for the token names of added members, which are placed in turn. The result depends only on the topology,
/// so a dry run finds the same.
pub(crate) struct TokenSearch {
    /// The members that have their tokens, in no order, and last the one whose turn it is.
    placed: Topology,
    /// The members that await their turn, each with the token name that it has unless another is better.
    waiting: VecDeque<(Member, String)>,
    turn: Option<Turn>,
    candidates: usize,
    /// The number in the last candidate.
    serial: usize,
}

/// The search for one member.
struct Turn {
    chooser: ReplicaChooser,
    /// The sorted tokens of the other members.
    others: Vec<(u64, NodeId)>,
    candidates_left: usize,
    least_unevenness: u128,
}

impl TokenSearch {
    /// Begins the search for the members of `topology` that are named in `added`.
    pub(crate) fn new(topology: &Topology, added: &[String]) -> TokenSearch {
        let ring_tokens = topology.members.len() * topology.virtual_nodes as usize;
        let all = topology.members.iter().cloned().zip(topology.token_names.iter().cloned());
        let (waiting, fixed): (VecDeque<_>, VecDeque<_>) =
            all.partition(|(member, _)| added.contains(&member.name) && ring_tokens <= RING_TOKENS_MAX);
        let (members, token_names) = fixed.into_iter().unzip();
        TokenSearch {
            placed: Topology { members, token_names, ..topology.clone() },
            candidates: CANDIDATES_MAX.min(SEARCH_TOKENS_MAX / ring_tokens / waiting.len().max(1)),
            waiting,
            turn: None,
            // Each search has its own candidates, because earlier ones have taken the best of theirs.
            serial: (topology.digest() % 1_000_000) as usize,
        }
    }

    /// Tries one token name. Returns false once the search has ended.
    pub(crate) fn step(&mut self) -> bool {
        let Some(turn) = self.turn.as_mut().filter(|turn| turn.candidates_left > 0 && turn.least_unevenness > 0) else {
            return self.begin_turn();
        };
        turn.candidates_left -= 1;
        self.serial += 1;
        // The name is short, because every handshake carries it. Without a port, it is no member's own name.
        let candidate = format!("t{}", self.serial);
        let unevenness = turn.unevenness(&self.placed, &candidate);
        if unevenness < turn.least_unevenness && !self.placed.token_names.contains(&candidate) {
            turn.least_unevenness = unevenness;
            self.placed.token_names.pop();
            self.placed.token_names.push(candidate);
        }
        true
    }

    /// Places the next member under the token name that it came with. Returns false if none is left.
    fn begin_turn(&mut self) -> bool {
        let Some((member, token_name)) = self.waiting.pop_front() else {
            return false;
        };
        let mut others = tokens(&self.placed);
        others.sort_unstable();
        self.placed.members.push(member);
        let chooser = ReplicaChooser::new(&self.placed);
        let mut turn = Turn { chooser, others, candidates_left: self.candidates, least_unevenness: 0 };
        turn.least_unevenness = turn.unevenness(&self.placed, &token_name);
        self.placed.token_names.push(token_name);
        self.turn = Some(turn);
        true
    }

    /// Returns the name and the token name of each member that has been placed.
    pub(crate) fn token_names(&self) -> impl Iterator<Item = (&str, &str)> {
        self.placed.members.iter().zip(&self.placed.token_names).map(|(member, name)| (&*member.name, &**name))
    }
}

impl Turn {
    /// Returns the sum of the fourth powers of the deviations from the mean load, if the last member of `placed` has
    /// this token name. Unlike the highest load, that also rewards a gain for the second fullest member.
    fn unevenness(&mut self, placed: &Topology, token_name: &str) -> u128 {
        let members = placed.members.len();
        let mut tokens = self.others.clone();
        for i in 0..placed.virtual_nodes {
            let own = (token(token_name, i), node(members - 1));
            tokens.insert(tokens.partition_point(|other| *other < own), own);
        }
        let mut loads = vec![0; members];
        self.chooser.for_each_run(&tokens, |replicas, slices| {
            for replica in replicas {
                loads[replica.index()] += slices;
            }
        });
        // The loads are scaled by the number of members, so that the mean is a whole number.
        let total: usize = loads.iter().sum();
        loads.iter().map(|load| (total.abs_diff(load * members) as u128).pow(4)).sum()
    }
}

impl Topology {
    /// Returns the load of the fullest member over the mean, as it is and with [`SUGGESTED_VIRTUAL_NODES`]. Returns
    /// `None` if those would not help.
    pub(crate) fn imbalance(&self) -> Option<(f64, f64)> {
        if self.members.len() <= self.replication_factor || self.virtual_nodes >= SUGGESTED_VIRTUAL_NODES {
            return None;
        }
        let current = Ring::new(self).load().max_over_mean;
        let improved =
            Ring::new(&Topology { virtual_nodes: SUGGESTED_VIRTUAL_NODES, ..self.clone() }).load().max_over_mean;
        (improved < current).then_some((current, improved))
    }

    /// Returns the advice for a running cluster that is uneven enough to be worth moving its rows.
    pub(crate) fn balance_advice(&self) -> Option<String> {
        let (current, improved) =
            self.imbalance().filter(|(current, improved)| current - improved >= ADVISED_GAIN_MIN)?;
        Some(format!(
            "the fullest member keeps {current:.2} times the average; \
             kvstore cluster set virtual-nodes={SUGGESTED_VIRTUAL_NODES} would make it {improved:.2}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::slices::Slice;
    use crate::cluster::ring::zone_replicas::ZoneReplicas;

    fn members(cluster: usize, numbers: std::ops::Range<usize>, zone: &str) -> Vec<Member> {
        numbers.map(|number| Member { name: format!("kv{cluster}-{number:02}:8081"), zone: zone.to_owned() }).collect()
    }

    /// Adds members whose names sort after all others.
    fn grown(mut topology: Topology, added: Vec<Member>) -> Topology {
        let names: Vec<String> = added.iter().map(|member| member.name.clone()).collect();
        topology.members.extend(added);
        topology.token_names.extend(names.clone());
        let mut search = TokenSearch::new(&topology, &names);
        while search.step() {}
        search.placed
    }

    /// Returns the median load of the fullest member in clusters that have grown one by one from three members.
    fn median_load(clusters: usize, size: usize) -> f64 {
        let mut loads = Vec::new();
        for cluster in 0..clusters {
            let mut topology = Topology::new(members(cluster, 0..3, ""), 3, 10).unwrap();
            for number in 3..size {
                topology = grown(topology, members(cluster, number..number + 1, ""));
            }
            loads.push(Ring::new(&topology).load().max_over_mean);
        }
        loads.sort_by(f64::total_cmp);
        println!("{size} members: {loads:.3?}");
        loads[clusters / 2]
    }

    #[test]
    fn a_cluster_grows_evenly_to_6_members() {
        assert!(median_load(5, 6) <= 1.10);
    }

    #[test]
    #[ignore = "long run"]
    fn a_cluster_grows_evenly_to_24_members() {
        assert!(median_load(9, 24) <= 1.10);
    }

    #[test]
    fn members_added_together_are_even_and_alone_gain_slices() {
        let three = Topology::new(members(0, 0..3, ""), 2, 10).unwrap();
        let six = grown(three.clone(), members(0, 3..6, ""));
        let [before, after] = [&three, &six].map(Ring::new);
        assert!(after.load().max_over_mean <= 1.10, "{:?}", after.load());
        assert_eq!(six.balance_advice(), None);
        for slice in Slice::all() {
            assert!(after.replicas(slice).iter().all(|node| node.0 >= 3 || before.is_replica(slice, *node)));
        }
    }

    #[test]
    fn a_new_site_is_even_and_keeps_the_names_that_cannot_be_improved() {
        let east = Topology::new(members(0, 0..2, "east"), 2, 10).unwrap();
        let zone_replicas = ZoneReplicas::parse("east:2,west:2").ok();
        let both = grown(Topology { zone_replicas, replication_factor: 4, ..east }, members(0, 2..6, "west"));
        let loads = Ring::new(&both).load().slices;
        assert!(loads[2..].iter().all(|load| load.abs_diff(2048) < 200), "{loads:?}");
        assert_eq!(both.token_names[2..4], ["kv0-02:8081", "kv0-03:8081"]);
    }

    #[test]
    fn an_uneven_cluster_is_advised_to_use_more_virtual_nodes() {
        let advice = Topology::new(members(0, 0..12, ""), 3, 2).unwrap().balance_advice().unwrap();
        assert!(advice.contains("kvstore cluster set virtual-nodes=128 would make it 1."), "{advice}");
    }
}
