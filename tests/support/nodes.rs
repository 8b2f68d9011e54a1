//! The directories, ports and processes of a cluster of any size. Each fixture adds its settings to this.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;

use kvstore::checker::live;
use tempfile::TempDir;

use crate::process::{Node, scratch};
use crate::three_nodes::{peer_list, wait_for_health};

pub(crate) struct Nodes {
    running: BTreeMap<usize, Node>,
    pub(crate) ports: Vec<u16>,
    dir: TempDir,
}

impl Nodes {
    /// Prepares one node for each port, and starts none.
    pub(crate) fn new(ports: &[u16]) -> Nodes {
        Nodes { running: BTreeMap::new(), ports: ports.to_vec(), dir: scratch() }
    }

    /// Starts a node that is not running. `program` carries its settings. The error is everything that it printed.
    pub(crate) fn launch(&mut self, at: usize, program: Command, flags: &[&str]) -> Result<(), String> {
        let node = Node::try_run(program, &self.cwd(at), self.port(at), flags)?;
        self.running.insert(at, node);
        Ok(())
    }

    /// Returns the working directory of a node, and creates it if necessary.
    pub(crate) fn cwd(&self, at: usize) -> PathBuf {
        let cwd = self.dir.path().join(format!("node{}", at + 1));
        std::fs::create_dir_all(&cwd).expect("scratch is writable");
        cwd
    }

    pub(crate) fn data(&self, at: usize) -> PathBuf {
        self.cwd(at).join("data")
    }

    pub(crate) fn node(&self, at: usize) -> &Node {
        self.running.get(&at).expect("it runs")
    }

    pub(crate) fn port(&self, at: usize) -> u16 {
        self.ports[at]
    }

    pub(crate) fn name(&self, at: usize) -> String {
        peer_list(&[self.port(at)])
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Node> {
        self.running.values()
    }

    /// Returns the client address of each node, whether it is running or not.
    pub(crate) fn servers(&self) -> Vec<live::Node> {
        let address = |at| SocketAddr::from((Ipv4Addr::LOCALHOST, self.port(at)));
        (0..self.ports.len()).map(|at| live::Node { host: self.name(at), address: address(at) }).collect()
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, at: usize) {
        self.running.remove(&at).expect("it runs").kill();
    }

    /// Kills a node and deletes its data.
    pub(crate) fn kill_and_wipe(&mut self, at: usize) {
        self.kill(at);
        std::fs::remove_dir_all(self.data(at)).expect("it had data");
    }

    /// Sends SIGTERM, and expects exit code 0.
    pub(crate) fn stop(&mut self, at: usize) {
        assert_eq!(self.running.remove(&at).expect("it runs").stop().code(), Some(0));
    }

    /// Waits until each running node sees all members as up.
    pub(crate) fn wait_until_healthy(&self) {
        for node in self.running() {
            wait_for_health(node, 200, "ok");
        }
    }
}

/// Gives a fixture the methods of its field `nodes`.
macro_rules! deref_to_nodes {
    ($fixture:ty) => {
        impl std::ops::Deref for $fixture {
            type Target = $crate::nodes::Nodes;

            fn deref(&self) -> &Self::Target {
                &self.nodes
            }
        }

        impl std::ops::DerefMut for $fixture {
            fn deref_mut(&mut self) -> &mut Self::Target {
                &mut self.nodes
            }
        }
    };
}
pub(crate) use deref_to_nodes;
