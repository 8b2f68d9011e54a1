//! An operator who starts members wrongly, loses disks and machines, restores some members and not others, puts old
//! copies back, and moves the cluster. A node may refuse to start or to serve, but no answer may be wrong. The operator
//! then does what the refusals advise, and all members must serve every write that a remaining directory has.
//!
//! A member never loses both its directory and its list, because it could not be told from a new cluster.

mod accidents;
mod advice;
mod model;

use std::collections::BTreeSet;
use std::time::Duration;

use self::accidents::Accident;
use self::model::Model;
use crate::base::bugs::{self, Bug};
use crate::base::consistency::ConsistencyLevel;
use crate::cluster::ring::{Member, Topology};
use crate::node::NodeConfig;
use crate::node::tests::cluster::fixture::{TestCluster, address, ip_of};
use crate::node::tests::cluster::membership::Files;
use crate::node::tests::sim_seeds;
use crate::rt::resolve::AddressCache;

const ACCIDENTS_PER_SEED: usize = 2;
const MEMBERS_MAX: u16 = 6;
const N: usize = 3;
const VIRTUAL_NODES: u32 = 10;

/// What a node is started with.
#[derive(Clone, Debug, PartialEq)]
struct Settings {
    /// `None` without `-peers`.
    list: Option<Topology>,
    reforms: bool,
}

struct Operator {
    cluster: TestCluster,
    rng: fastrand::Rng,
    model: Model,
    /// The machines that still exist.
    members: Vec<u16>,
    /// The port in the names of all members. A move changes it.
    port: u16,
    settings: Vec<Settings>,
    directories_made: u128,
    /// The identities and files of the directories that members should have been started on.
    overlooked: Vec<(u16, u128, Files)>,
    /// The nodes whose current directories have been lost since the cluster was last healthy.
    lost: BTreeSet<u16>,
    steps: Vec<String>,
}

fn topology(names: impl IntoIterator<Item = String>, n: usize, virtual_nodes: u32) -> Topology {
    let members = names.into_iter().map(|name| Member { name, zone: String::new() });
    Topology::new(members.collect(), n, virtual_nodes).expect("the names differ")
}

fn name(node: u16, port: u16) -> String {
    format!("{}:{port}", char::from(b'a' + node as u8))
}

/// Returns the node that answers under a name, whatever its port is.
fn node_of(name: &str) -> u16 {
    u16::from(name.as_bytes()[0] - b'a')
}

impl TestCluster {
    /// Returns the error with which a node has ended, if it has.
    pub(crate) fn start_error(&self, node: u16) -> Option<String> {
        let results = self.setup(node).core_results.borrow();
        results.iter().find_map(|result| result.as_ref().err().map(ToString::to_string))
    }
}

impl Settings {
    fn apply(&self, node: u16, config: &mut NodeConfig) {
        config.default_level = ConsistencyLevel::Quorum;
        let (Some(list), Some(cluster)) = (&self.list, &mut config.cluster) else {
            config.cluster = None;
            return;
        };
        let own = list.members().iter().find(|member| node_of(&member.name) == node);
        let addresses = AddressCache::from_iter([]);
        // The members of a stored epoch can be reached even if `-peers` does not name them, unless they have moved.
        let port = if own.is_some_and(|own| own.name == name(node, 1)) { 1 } else { 2 };
        let listed = list.members().iter().map(|member| member.name.clone());
        for name in listed.chain((0..MEMBERS_MAX).map(|other| name(other, port))) {
            addresses.set(addresses.enter(&name), vec![address(node_of(&name))]);
        }
        cluster.topology = list.clone();
        cluster.addresses = addresses;
        cluster.me = own.and_then(|own| list.find(&own.name)).expect("a node is in its own list");
        cluster.reconfig.reforms = self.reforms;
        cluster.reconfig.has_peers = true;
    }
}

impl Operator {
    fn new(seed: u64, sizes: &[u16]) -> Operator {
        let mut rng = fastrand::Rng::with_seed(seed);
        let count = sizes[rng.usize(..sizes.len())];
        let list = topology((0..count).map(|node| name(node, 1)), N, VIRTUAL_NODES);
        let mut cluster = TestCluster::of(seed, list.members().to_vec(), rng.u16(1..=2));
        cluster.quorum = 2;
        Operator {
            cluster,
            model: Model::new(rng.fork()),
            rng,
            members: (0..count).collect(),
            port: 1,
            settings: vec![Settings { list: Some(list), reforms: false }; usize::from(count)],
            directories_made: 0,
            overlooked: Vec::new(),
            lost: BTreeSet::new(),
            steps: Vec::new(),
        }
    }

    fn run(&mut self, accidents: &[Accident]) -> Result<(), String> {
        self.form()?;
        self.follow_advice()?;
        for _ in 0..ACCIDENTS_PER_SEED {
            if self.members.len() < N {
                break;
            }
            self.write_to_all()?;
            let accident = accidents[self.rng.usize(..accidents.len())];
            self.have_accident(accident)?;
            self.follow_advice()?;
        }
        Ok(())
    }

    /// Starts a new cluster, or grows a single node with data. Some members may have a mistyped name in their lists.
    fn form(&mut self) -> Result<(), String> {
        if self.rng.bool() {
            let single = self.any_member();
            self.settings[usize::from(single)].list = None;
            self.start(single);
            self.cluster.world.run_for(Duration::from_millis(500));
            self.model.write_through(&self.cluster, single)?;
            self.set_lists(&[single], &self.right_list());
        }
        if self.rng.u8(..3) == 0 {
            let slipping = self.some_members();
            self.mistype(&slipping);
        }
        self.restart(self.members.clone())
    }

    fn write_to_all(&mut self) -> Result<(), String> {
        let node = self.any_member();
        self.model.write_through(&self.cluster, node)
    }

    fn right_list(&self) -> Topology {
        topology(self.names(&self.members), N, VIRTUAL_NODES)
    }

    fn names(&self, nodes: &[u16]) -> Vec<String> {
        nodes.iter().map(|node| name(*node, self.port)).collect()
    }

    fn any_member(&mut self) -> u16 {
        self.members[self.rng.usize(..self.members.len())]
    }

    /// Draws a minority or a majority of the members, but never all.
    fn some_members(&mut self) -> Vec<u16> {
        let count = self.rng.usize(1..self.members.len());
        self.rng.choose_multiple(self.members.iter().copied(), count)
    }

    fn minority(&mut self) -> Vec<u16> {
        let count = self.rng.usize(1..self.members.len().div_ceil(2));
        self.rng.choose_multiple(self.members.iter().copied(), count)
    }

    fn members_except(&self, nodes: &[u16]) -> Vec<u16> {
        self.members.iter().copied().filter(|node| !nodes.contains(node)).collect()
    }

    fn set_lists(&mut self, nodes: &[u16], list: &Topology) {
        for node in nodes {
            self.settings[usize::from(*node)].list = Some(list.clone());
        }
    }

    fn give_new_directories(&mut self, nodes: &[u16]) {
        for node in nodes {
            self.directories_made += 1;
            self.cluster.wipe(*node, 1000 + self.directories_made);
        }
    }

    fn note(&mut self, step: String) {
        self.steps.push(format!("{:?}: {step}", self.cluster.world.now()));
    }

    fn start(&mut self, node: u16) {
        let settings = self.settings[usize::from(node)].clone();
        let list = settings.list.as_ref().map(Topology::fields);
        self.note(format!("{node} starts with {list:?}{}", if settings.reforms { " and -reform" } else { "" }));
        self.cluster.adjust = Box::new(move |config| settings.apply(node, config));
        self.cluster.launch(node);
    }

    fn stop(&mut self, nodes: &[u16]) {
        for node in nodes {
            if self.rng.bool() {
                self.cluster.world.crash(ip_of(*node));
            }
            self.cluster.world.kill(ip_of(*node));
        }
    }

    /// Stops these nodes and starts them in any order, while a client uses the cluster.
    fn restart(&mut self, mut nodes: Vec<u16>) -> Result<(), String> {
        self.stop(&nodes);
        self.rng.shuffle(&mut nodes);
        for node in nodes {
            self.start(node);
            let pause_ms = if self.rng.u8(..3) == 0 { 3500 } else { self.rng.u64(1..100) };
            self.cluster.world.run_for(Duration::from_millis(pause_ms));
            if self.rng.bool() {
                self.model.use_node(&self.cluster, node)?;
            }
        }
        self.use_all()
    }

    fn use_all(&mut self) -> Result<(), String> {
        self.members.iter().try_for_each(|node| self.model.use_node(&self.cluster, *node))
    }

    /// Returns the steps so far, and the end of each node's log.
    fn describe(&self) -> String {
        let mut lines = self.steps.clone();
        for node in self.cluster.nodes() {
            let log = self.cluster.setup(node).log.borrow();
            lines.extend(log[log.len().saturating_sub(4)..].iter().map(|line| format!("log of {node}: {line}")));
        }
        lines.join("\n")
    }
}

/// Simulates a cluster with one of these numbers of members, and draws its accidents from those given.
fn run(seed: u64, sizes: &[u16], accidents: &[Accident]) -> Result<(), String> {
    let mut operator = Operator::new(seed, sizes);
    operator.run(accidents).map_err(|why| format!("SEED={seed}: {why}\n{}", operator.describe()))
}

#[test]
#[ignore = "long run"]
fn accidents_cause_no_wrong_answer_and_the_advice_cures_them() {
    let run_seed = |seed| run(seed, &[3, 3, 4, 5, MEMBERS_MAX], &Accident::MIX);
    let failures: Vec<String> = sim_seeds(60).filter_map(|seed| run_seed(seed).err()).collect();
    assert!(failures.is_empty(), "{} seeds fail:\n{}", failures.len(), failures.join("\n\n"));
}

#[test]
#[ignore = "long run"]
fn each_missing_check_of_a_start_is_caught() {
    let mut unnoticed = Vec::new();
    for (bug, accident) in [
        (Bug::MemberRunsAlone, Accident::NoPeers),
        (Bug::EmptyMembersCount, Accident::Restore),
        (Bug::ForcedEpochServes, Accident::LostDisks),
        (Bug::OnlyReplicasSend, Accident::LostDisks),
        (Bug::GenerationsForgotten, Accident::OldCopies),
        (Bug::MinorityServes, Accident::OldCopies),
    ] {
        let run_seed = |seed| run(seed, &[5, MEMBERS_MAX], &[accident]);
        bugs::inject(Some(bug));
        let caught = (0..100).find(|seed| run_seed(*seed).is_err_and(|why| why.contains(model::WRONG_ANSWER)));
        bugs::inject(None);
        eprintln!("{bug:?} is caught by seed {caught:?}");
        match caught {
            Some(seed) => assert_eq!(run_seed(seed), Ok(())),
            None => unnoticed.push(bug),
        }
    }
    assert_eq!(unnoticed, []);
}
