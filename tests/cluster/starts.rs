//! What a start does after an accident, at other addresses, and with more members. Each test follows the advice of the
//! refusals that it meets.

mod accidents;
mod moves;

use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::nodes::{Nodes, deref_to_nodes};
use crate::process::{Ended, Run, command, output};
use crate::three_nodes::{get, peer_list, ports, wait_for_health, wait_until};

const NODES: usize = 10;
const THREE: [usize; 3] = [0, 1, 2];

/// Nodes with one core each, which get their `-peers` and their flags anew at each start.
struct Machines {
    nodes: Nodes,
    settings: Vec<(&'static str, &'static str)>,
}

deref_to_nodes!(Machines);

impl Machines {
    fn new(settings: &[(&'static str, &'static str)]) -> Machines {
        Machines { nodes: Nodes::new(&ports::<NODES>()), settings: settings.to_vec() }
    }

    /// Starts a new cluster of `members`.
    fn with_members(members: &[usize], settings: &[(&'static str, &'static str)]) -> Machines {
        let mut machines = Machines::new(settings);
        machines.start(members, members, &[]);
        machines.wait_until_healthy();
        machines
    }

    fn names(&self, nodes: &[usize]) -> String {
        peer_list(&nodes.iter().map(|at| self.port(*at)).collect::<Vec<_>>())
    }

    fn try_start(&mut self, at: usize, peers: &[usize], flags: &[&str]) -> Result<(), String> {
        let mut program = command(&self.cwd(at));
        program.envs(self.settings.clone()).env("KVSTORE_PEERS", self.names(peers)).env("KVSTORE_CORES", "1");
        self.launch(at, program, flags)
    }

    fn start(&mut self, nodes: &[usize], peers: &[usize], flags: &[&str]) {
        for at in nodes {
            self.try_start(*at, peers, flags).unwrap_or_else(|text| panic!("node {at} does not start:\n{text}"));
        }
    }

    fn stop_all(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|at| self.stop(*at));
    }

    /// Runs a command against a node. `@3` stands for the name of node 3.
    fn run(&self, at: usize, line: &str) -> Ended {
        let line = (0..NODES).fold(line.to_owned(), |line, at| line.replace(&format!("@{at}"), &self.name(at)));
        self.node(at).run(&line)
    }

    /// Stores 200 keys with this value on all their replicas, and returns them as `scan` prints them.
    fn fill(&self, at: usize, value: &str) -> String {
        let rows: String = (0..200).map(|n| format!("{{\"key\":\"k{n:03}\",\"value\":\"{value}\"}}\n")).collect();
        self.node(at).command().input(&rows).run("import -partial -consistency all").exits(0);
        rows
    }

    /// Reads a file of a data directory that is a line of JSON with a checksum.
    fn stored(&self, at: usize, file: &str) -> Value {
        let text = fs::read_to_string(self.data(at).join(file)).unwrap_or_default();
        serde_json::from_str(text.lines().next().unwrap_or_default()).unwrap_or_default()
    }

    /// Copies the data directory of a stopped node to the folder `name` beside it.
    fn take_snapshot(&self, at: usize, name: &str) {
        output(Command::new("cp").args(["-a", "data", name]).current_dir(self.cwd(at))).exits(0);
    }

    fn put_back(&self, at: usize, snapshot: &str) {
        fs::remove_dir_all(self.data(at)).expect("it has data");
        fs::rename(self.cwd(at).join(snapshot), self.data(at)).expect("one file system");
    }

    /// Waits until a node refuses even a read of one copy with `advice`.
    fn wait_for_advice(&self, at: usize, advice: &str) {
        wait_until(advice, || {
            let (status, text) = get(self.node(at), "/kv/k000?r=1");
            assert_eq!(status, 503, "node {at}: {text}");
            text.contains(advice).then_some(()).ok_or(text)
        });
    }

    /// Waits until no rows move, and asserts that a read of one copy through each running node returns `rows`.
    fn assert_rows(&self, rows: &str) {
        for node in self.running() {
            wait_for_health(node, 200, "ok");
            wait_until("calm", || {
                let text = node.run("cluster").text();
                text.contains("nothing moves").then_some(()).ok_or(text)
            });
        }
        for node in self.running() {
            assert!(node.run("scan -prefix k -r 1").exits(0).out() == rows, "port {}", node.port);
        }
    }
}
