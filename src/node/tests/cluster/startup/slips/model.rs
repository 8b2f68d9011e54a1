//! The client of an operator who makes slips, and what it knows about the keys. Each key is written once, and may be
//! deleted once.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{N, node_of};
use crate::base::hash::partitioner::Partitioner;
use crate::cluster::ring::{Ring, Topology};
use crate::node::tests::client::{get, post, put};
use crate::node::tests::cluster::fixture::{TestCluster, put_with};

/// The beginning of a violation that is not merely a lack of service.
pub(super) const WRONG_ANSWER: &str = "wrong answer";
const KEYS_PER_ROUND: usize = 8;
const MAJORITY: usize = N / 2 + 1;

/// The last acknowledged write of a key.
#[derive(Clone, Copy)]
struct Written {
    is_live: bool,
    /// The number of replicas that are known to have the write.
    copies: usize,
}

#[derive(Clone)]
pub(super) struct Model {
    /// The lists that have placed rows since the cluster was last healthy.
    pub(super) rings: Vec<Topology>,
    rng: fastrand::Rng,
    /// A key is left out once a write of it may have failed, or all its known copies may be gone.
    keys: BTreeMap<String, Written>,
}

impl Model {
    pub(super) fn new(rng: fastrand::Rng) -> Model {
        Model { rings: Vec::new(), rng, keys: BTreeMap::new() }
    }

    /// Writes some keys to all their replicas through a node that must serve.
    pub(super) fn write_through(&mut self, cluster: &TestCluster, node: u16) -> Result<(), String> {
        for _ in 0..KEYS_PER_ROUND {
            let key = self.new_key();
            let response = cluster.request(node, &put_with("consistency=all", &key, "v"));
            if response != "200 OK" {
                return Err(format!("{node} refuses a write: {response}"));
            }
            self.keys.insert(key, Written { is_live: true, copies: N });
        }
        Ok(())
    }

    /// Forgets the keys that may have been only in the directories of the `lost` nodes.
    pub(super) fn give_up(&mut self, lost: &BTreeSet<u16>) {
        self.rings.dedup();
        for list in &self.rings {
            let ring = Ring::new(list);
            self.keys.retain(|key, written| {
                let replicas = ring.replicas(Partitioner::UNGROUPED.hash(key.as_bytes()).slice());
                let nodes = replicas.iter().map(|replica| node_of(&list.members()[replica.index()].name));
                nodes.filter(|node| lost.contains(node)).count() < written.copies
            });
        }
    }

    /// Reads and writes through a node, which may refuse.
    pub(super) fn use_node(&mut self, cluster: &TestCluster, node: u16) -> Result<(), String> {
        self.check_scan(node, &cluster.request(node, &get("/scan")))?;
        if let Some((key, written)) = self.rng.choice(&self.keys).map(|(key, written)| (key.clone(), *written)) {
            let read = cluster.request(node, &get(&format!("/get?key={key}")));
            if read.starts_with(if written.is_live { "404 " } else { "200 " }) {
                return Err(format!("{WRONG_ANSWER} of {node} for {key}: {read}"));
            }
            if written.is_live && cluster.request(node, &put_with("if=absent", &key, "other")) == "200 OK" {
                return Err(format!("{WRONG_ANSWER} of {node}: it takes {key} for absent"));
            }
            if self.rng.u8(..4) == 0 {
                let response = cluster.request(node, &post(&format!("/delete?key={key}"), ""));
                self.on_write(key, false, &response);
            }
        }
        let key = self.new_key();
        let response = cluster.request(node, &put(&key, "v"));
        self.on_write(key, true, &response);
        Ok(())
    }

    /// Checks that a node serves all keys.
    pub(super) fn audit(&self, cluster: &TestCluster, node: u16) -> Result<(), String> {
        let response = cluster.request(node, &get("/scan"));
        if !response.starts_with("200 ") {
            return Err(format!("{node} refuses a scan: {response}"));
        }
        self.check_scan(node, &response)
    }

    fn check_scan(&self, node: u16, response: &str) -> Result<(), String> {
        let Some(body) = response.strip_prefix("200 ") else {
            return Ok(());
        };
        let rows: Value = serde_json::from_str(body).map_err(|error| format!("{error}: {body}"))?;
        match self.keys.iter().find(|(key, written)| rows[key].as_str() != written.is_live.then_some("v")) {
            Some((key, _)) => Err(format!("{WRONG_ANSWER} of {node}: its scan has {} for {key}", rows[key])),
            None => Ok(()),
        }
    }

    fn on_write(&mut self, key: String, is_live: bool, response: &str) {
        if response.starts_with("200 ") {
            self.keys.insert(key, Written { is_live, copies: MAJORITY });
        } else if response != "reset" && !response.contains("nothing was done") {
            self.keys.remove(&key);
        }
    }

    fn new_key(&mut self) -> String {
        format!("k{}", self.rng.u64(..))
    }
}
