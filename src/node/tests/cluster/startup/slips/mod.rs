//! An operator who starts members wrongly: without `-peers`, with edited settings, on empty directories, and in any
//! order. A node may refuse to start or to serve, but no answer may be wrong. The operator then does what the refusals
//! advise, and all members must serve every write that a surviving directory had.
//!
//! A member never loses both its directory and its list, because it could not be told from a new cluster.

mod model;

use std::time::Duration;

use self::model::Model;
use crate::base::bugs::{self, Bug};
use crate::base::consistency::ConsistencyLevel;
use crate::cluster::ring::{Member, Topology};
use crate::node::NodeConfig;
use crate::node::tests::client::get;
use crate::node::tests::cluster::fixture::{TestCluster, address, ip_of};
use crate::node::tests::cluster::membership::Files;
use crate::node::tests::sim_seeds;
use crate::rt::resolve::AddressCache;

const SLIPS_PER_SEED: usize = 2;
const N: usize = 3;
const VIRTUAL_NODES: u32 = 10;
/// A name under which no node answers.
const TYPO: &str = "x:1";
/// How often the operator looks at the refusals before the cluster must serve.
const ADVICE_ROUNDS_MAX: usize = 60;
const ADVICE_INTERVAL: Duration = Duration::from_millis(500);

/// What a node is started with.
#[derive(Clone, Debug, PartialEq)]
struct Settings {
    /// `None` without `-peers`.
    list: Option<Topology>,
    accepts: Vec<u16>,
}

struct Operator {
    cluster: TestCluster,
    rng: fastrand::Rng,
    model: Model,
    /// The port in the names of all members. A move changes it.
    port: u16,
    settings: Vec<Settings>,
    directories_made: u128,
    /// The identities and files of the directories that members should have been started on.
    overlooked: Vec<(u16, u128, Files)>,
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

/// Returns the text between `before` and the next `after`.
fn between<'a>(text: &'a str, before: &str, after: char) -> Option<&'a str> {
    text.split_once(before)?.1.split(after).next()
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
        let id = |node: u16| list.members().iter().find(|member| node_of(&member.name) == node);
        let id = |node: u16| list.find(&id(node)?.name);
        let addresses: AddressCache =
            list.members().iter().map(|member| vec![address(node_of(&member.name))]).collect();
        cluster.topology = list.clone();
        cluster.addresses = addresses;
        cluster.me = id(node).expect("a node is in its own list");
        cluster.accept = self.accepts.iter().filter_map(|node| id(*node)).collect();
    }
}

impl Operator {
    fn new(seed: u64) -> Operator {
        let mut rng = fastrand::Rng::with_seed(seed);
        let members = [3, 3, 4, 5, 6][rng.usize(..5)];
        let list = topology((0..members).map(|node| name(node, 1)), N, VIRTUAL_NODES);
        Operator {
            cluster: TestCluster::of(seed, list.members().to_vec(), rng.u16(1..=2)),
            model: Model::new(rng.fork()),
            rng,
            port: 1,
            settings: vec![Settings { list: Some(list), accepts: Vec::new() }; usize::from(members)],
            directories_made: 0,
            overlooked: Vec::new(),
            steps: Vec::new(),
        }
    }

    fn run(&mut self) -> Result<(), String> {
        self.form()?;
        self.follow_advice()?;
        for _ in 0..SLIPS_PER_SEED {
            self.model.write_to_all(&self.cluster)?;
            let slipping = self.some_members();
            match self.rng.u8(..8) {
                0 => slipping.iter().for_each(|node| self.settings[usize::from(*node)].list = None),
                1..=3 => self.edit_lists(&slipping),
                4 | 5 => self.empty(&slipping),
                _ => self.move_all(),
            }
            let restarts_all =
                self.rng.bool() || self.settings.iter().all(|settings| *settings == self.right_settings());
            self.restart(if restarts_all { self.cluster.nodes().collect() } else { slipping })?;
            self.follow_advice()?;
        }
        Ok(())
    }

    /// Starts a new cluster, or grows a single node with data. Some members may have a mistyped name in their lists.
    fn form(&mut self) -> Result<(), String> {
        if self.rng.bool() {
            let single = self.rng.u16(self.cluster.nodes());
            self.settings[usize::from(single)].list = None;
            self.start(single);
            self.cluster.world.run_for(ADVICE_INTERVAL);
            self.model.write_through(&self.cluster, single)?;
            self.settings[usize::from(single)] = self.right_settings();
        }
        if self.rng.u8(..3) == 0 {
            let slipping = self.some_members();
            self.mistype(&slipping);
        }
        self.restart(self.cluster.nodes().collect())
    }

    fn right_list(&self) -> Topology {
        topology(self.names(self.cluster.nodes()), N, VIRTUAL_NODES)
    }

    fn right_settings(&self) -> Settings {
        Settings { list: Some(self.right_list()), accepts: Vec::new() }
    }

    fn names(&self, nodes: impl IntoIterator<Item = u16>) -> Vec<String> {
        nodes.into_iter().map(|node| name(node, self.port)).collect()
    }

    /// Draws a minority or a majority of the members, but never all.
    fn some_members(&mut self) -> Vec<u16> {
        let count = self.rng.usize(1..self.settings.len());
        self.rng.choose_multiple(self.cluster.nodes(), count)
    }

    fn set_lists(&mut self, nodes: &[u16], list: &Topology) {
        for node in nodes {
            self.settings[usize::from(*node)].list = Some(list.clone());
        }
    }

    fn edit_lists(&mut self, slipping: &[u16]) {
        let all = self.names(self.cluster.nodes());
        let list = match self.rng.u8(..6) {
            0 | 1 => topology(self.names(slipping.iter().copied()), N, VIRTUAL_NODES),
            2 => topology(all.into_iter().chain([TYPO.to_owned()]), N, VIRTUAL_NODES),
            3 => topology(all, self.rng.usize(1..N), VIRTUAL_NODES),
            4 => topology(all, N, 1),
            _ => return self.mistype(slipping),
        };
        self.set_lists(slipping, &list);
    }

    /// Gives the `slipping` members a list in which the names of some others are mistyped.
    fn mistype(&mut self, slipping: &[u16]) {
        let others = self.cluster.nodes().filter(|node| !slipping.contains(node));
        let count = self.rng.usize(1..=others.clone().count());
        let mut names = self.names(self.cluster.nodes());
        for node in self.rng.choose_multiple(others, count) {
            names[usize::from(node)] = format!("{TYPO}{node}");
        }
        self.set_lists(slipping, &topology(names, N, VIRTUAL_NODES));
    }

    fn empty(&mut self, slipping: &[u16]) {
        self.steps.push(format!("{slipping:?} are emptied"));
        self.model.on_emptied(&self.right_list(), slipping);
        self.give_new_directories(slipping);
    }

    fn give_new_directories(&mut self, slipping: &[u16]) {
        for node in slipping {
            self.directories_made += 1;
            self.cluster.wipe(*node, 1000 + self.directories_made);
        }
    }

    /// Moves all members to other addresses, or back. Some may have a mistyped name in their lists, or a wrong `-dir`.
    fn move_all(&mut self) {
        self.port = 3 - self.port;
        self.cluster.nodes().for_each(|node| self.cluster.world.kill(ip_of(node)));
        let right = self.right_settings();
        self.settings.fill(right);
        let slipping = self.some_members();
        match self.rng.u8(..4) {
            0 => {}
            1 => self.mistype(&slipping),
            _ => {
                self.steps.push(format!("{slipping:?} have a wrong -dir"));
                let directory = |&node: &u16| (node, self.cluster.setup(node).uuid.get(), self.cluster.snapshot(node));
                self.overlooked = slipping.iter().map(directory).collect();
                self.give_new_directories(&slipping);
            }
        }
    }

    /// Stops the members that have a wrong `-dir`, and gives them their own directories.
    fn correct_directories(&mut self) {
        for (node, uuid, files) in std::mem::take(&mut self.overlooked) {
            self.cluster.world.kill(ip_of(node));
            self.cluster.replace_files(node, &files);
            self.cluster.setup(node).uuid.set(uuid);
        }
    }

    fn start(&mut self, node: u16) {
        let settings = self.settings[usize::from(node)].clone();
        let list = settings.list.as_ref().map(Topology::fields);
        self.steps.push(format!("{node} starts with {list:?}, and accepts {:?}", settings.accepts));
        self.cluster.adjust = Box::new(move |config| settings.apply(node, config));
        self.cluster.launch(node);
    }

    /// Stops these nodes and starts them in any order, while a client uses the cluster.
    fn restart(&mut self, mut nodes: Vec<u16>) -> Result<(), String> {
        for node in &nodes {
            if self.rng.bool() {
                self.cluster.world.crash(ip_of(*node));
            }
            self.cluster.world.kill(ip_of(*node));
        }
        self.rng.shuffle(&mut nodes);
        for node in nodes {
            self.start(node);
            let pause_ms = if self.rng.u8(..3) == 0 { 3500 } else { self.rng.u64(1..100) };
            self.cluster.world.run_for(Duration::from_millis(pause_ms));
            if self.rng.bool() {
                self.model.use_node(&self.cluster, node)?;
            }
        }
        self.cluster.nodes().try_for_each(|node| self.model.use_node(&self.cluster, node))
    }

    /// Does what the refusals say until all members are healthy, and then checks each of them.
    fn follow_advice(&mut self) -> Result<(), String> {
        for _ in 0..ADVICE_ROUNDS_MAX {
            self.cluster.world.run_for(ADVICE_INTERVAL);
            if self.cluster.nodes().all(|node| self.is_healthy(node)) {
                self.settings.iter_mut().for_each(|settings| settings.accepts.clear());
                return self.cluster.nodes().try_for_each(|node| self.model.audit(&self.cluster, node));
            }
            let before = self.settings.clone();
            self.cluster.nodes().for_each(|node| self.read_advice(node));
            let is_edited = |node: &u16| self.settings[usize::from(*node)] != before[usize::from(*node)];
            let is_stopped = |node: &u16| !self.cluster.world.is_up(ip_of(*node));
            let due: Vec<u16> = self.cluster.nodes().filter(|node| is_edited(node) || is_stopped(node)).collect();
            if !due.is_empty() {
                self.restart(due)?;
            }
        }
        let refusals: Vec<String> = self.cluster.nodes().map(|node| self.refusal(node)).collect();
        Err(format!("the advice does not help: {refusals:#?}"))
    }

    fn is_healthy(&self, node: u16) -> bool {
        self.cluster.request(node, &get("/health")).contains("\"status\":\"ok\",")
            && self.settings[usize::from(node)].list == Some(self.right_list())
            && self.cluster.metric(node, "dirty_slices") == 0
            && self.cluster.request(node, &get("/scan?consistency=all")).starts_with("200 ")
    }

    /// Returns why a node has not started, or else its response to a read.
    fn refusal(&self, node: u16) -> String {
        self.cluster.start_error(node).unwrap_or_else(|| self.cluster.request(node, &get("/get?key=none")))
    }

    /// Edits the settings as the refusal of a node advises.
    fn read_advice(&mut self, node: u16) {
        let refusal = self.refusal(node);
        if let Some(names) = between(&refusal, "it needs -peers ", ' ') {
            self.set_lists(&[node], &topology(names.split(',').map(str::to_owned), N, VIRTUAL_NODES));
        } else if let Some(fields) = between(&refusal, " in members=", ' ') {
            let fields = format!("members={}", fields.trim_end_matches(','));
            self.set_lists(&[node], &Topology::of_fields(&fields).expect("the refusal has a valid list"));
        } else if refusal.contains("correct its -dir") && !self.overlooked.is_empty() {
            self.correct_directories();
        } else if let Some(name) = between(&refusal, "-accept-member ", ';') {
            let refusing = node_of(refusal.strip_prefix("503 ").expect("the node runs"));
            let accepts = &mut self.settings[usize::from(refusing)].accepts;
            if !accepts.contains(&node_of(name)) {
                accepts.push(node_of(name));
            }
        } else if refusal.contains("correct -peers") || refusal.contains("another list of members") {
            // The operator compares the lists of all members.
            self.set_lists(&Vec::from_iter(self.cluster.nodes()), &self.right_list());
        }
    }
}

fn run(seed: u64) -> Result<(), String> {
    let mut operator = Operator::new(seed);
    operator.run().map_err(|why| format!("SEED={seed}: {why}\n{}", operator.steps.join("\n")))
}

#[test]
fn wrong_starts_cause_no_wrong_answer() {
    for seed in sim_seeds(60) {
        run(seed).unwrap_or_else(|why| panic!("{why}"));
    }
}

#[test]
#[ignore = "long run"]
fn each_missing_check_of_a_start_is_caught() {
    for bug in [Bug::MemberRunsAlone, Bug::AnyListAccepted, Bug::NewDirectoryCounts, Bug::MoveUnchecked] {
        bugs::inject(Some(bug));
        let caught = (0..1000).find(|seed| run(*seed).is_err_and(|why| why.contains(model::WRONG_ANSWER)));
        bugs::inject(None);
        assert_eq!(run(caught.unwrap_or_else(|| panic!("no seed shows {bug:?}"))), Ok(()));
    }
}
