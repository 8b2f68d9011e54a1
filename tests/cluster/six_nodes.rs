//! A fixture of three initial members and three spare nodes on loopback. All have the same settings, like the pods of a
//! StatefulSet.

use crate::nodes::{Nodes, deref_to_nodes};
use crate::process::{command, output};
use crate::three_nodes::{get, peer_list, ports, wait_for_health, wait_until};

const NODES: usize = 6;
/// The number of keys that are written at the start and never changed. Every fifth one is deleted.
const PRELOADED_KEYS: usize = 500;

pub(crate) struct SixNodes {
    nodes: Nodes,
    settings: Vec<(&'static str, &'static str)>,
}

deref_to_nodes!(SixNodes);

impl SixNodes {
    /// Starts the three initial members, and writes the preloaded keys.
    pub(crate) fn start(settings: &[(&'static str, &'static str)]) -> SixNodes {
        let mut cluster = SixNodes { nodes: Nodes::new(&ports::<NODES>()), settings: settings.to_vec() };
        (0..3).for_each(|at| cluster.start_node(at));
        cluster.wait_until_healthy(&[0, 1, 2]);
        let item = |(key, value)| format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        let items: Vec<String> = (0..PRELOADED_KEYS).map(preloaded_row).map(item).collect();
        let mut client = cluster.node(0).connect();
        let mut post = |target: &str, body: String| {
            let answer = client.post(target, body.as_bytes()).expect("an answer");
            assert_eq!(answer.status, 200, "{}", answer.text());
        };
        post("/batch?w=3", format!(r#"{{"items":[{}]}}"#, items.join(",")));
        for at in (0..PRELOADED_KEYS).step_by(5) {
            post(&format!("/delete?key=lasting:{at:03}&w=3"), String::new());
        }
        cluster
    }

    /// Starts a node that is not running, always with the initial peer list.
    pub(crate) fn start_node(&mut self, at: usize) {
        self.start_node_with(at, &[]);
    }

    pub(crate) fn start_node_with(&mut self, at: usize, more: &[(&str, &str)]) {
        self.try_start_node(at, more).expect("the node starts");
    }

    /// Returns the error output of a node that refuses to start.
    pub(crate) fn startup_error(&mut self, at: usize) -> String {
        self.try_start_node(at, &[]).expect_err("it does not start")
    }

    fn try_start_node(&mut self, at: usize, more: &[(&str, &str)]) -> Result<(), String> {
        let peers = peer_list(&self.ports[..3]);
        let shared = [
            ("KVSTORE_PEERS", peers.as_str()),
            ("KVSTORE_JOIN", "true"),
            ("CLUSTER_WRITE_QUORUM", "2"),
            ("CLUSTER_READ_QUORUM", "2"),
        ];
        // Members may have different numbers of cores.
        let flags = ["-cores", if at == 1 { "2" } else { "1" }];
        let mut program = command(&self.cwd(at));
        program.envs([&shared[..], &self.settings, more].concat());
        self.launch(at, program, &flags)
    }

    pub(crate) fn back_up(&self, at: usize) {
        self.wait_for_status(at, "nothing moves");
        let made = self.node(at).connect().post("/backup?name=b", b"");
        assert_eq!(made.expect("an answer").status, 200);
    }

    /// Kills a node and replaces its data directory with its backup.
    pub(crate) fn restore(&mut self, at: usize) {
        self.kill(at);
        let data = self.data(at);
        let old = self.data(at).with_extension("old");
        std::fs::rename(&data, &old).expect("it is ours");
        std::fs::rename(old.join("backups/b"), data).expect("it is there");
    }

    /// Runs `kvstore cluster` against a node, and returns the exit code and all output. `@3` stands for the name of
    /// node 3.
    pub(crate) fn cluster_command(&self, at: usize, words: &str) -> (i32, String) {
        let words = (0..NODES).fold(words.to_owned(), |words, at| words.replace(&format!("@{at}"), &self.name(at)));
        let mut run = command(&self.cwd(at));
        let ended = output(run.arg("cluster").args(["-at", &self.name(at)]).args(words.split_whitespace()));
        let text = ended.text();
        let text = (0..NODES).fold(text, |text, at| text.replace(&self.name(at), &format!("@{at}")));
        (ended.status.code().expect("an exit code"), text)
    }

    /// Runs `kvstore cluster`, and asserts its exit code and that its output contains `expected_text`.
    pub(crate) fn assert_command(&self, at: usize, words: &str, code: i32, expected_text: &str) {
        let (found, text) = self.cluster_command(at, words);
        assert!(found == code && text.contains(expected_text), "{words}: {found} {text}");
    }

    /// Waits until the cluster status that a node reports contains `expected_text`.
    pub(crate) fn wait_for_status(&self, at: usize, expected_text: &str) {
        wait_until(expected_text, || {
            let (_, text) = self.cluster_command(at, "");
            text.contains(expected_text).then_some(()).ok_or(text)
        });
    }

    pub(crate) fn wait_until_healthy(&self, members: &[usize]) {
        for at in members {
            wait_for_health(self.node(*at), 200, "ok");
        }
    }

    /// Asserts that each of these nodes returns all preloaded keys with R = 1, and no deleted key.
    pub(crate) fn assert_all_keys(&self, members: &[usize]) {
        self.wait_until_healthy(members);
        for at in members {
            assert_preloaded_keys(PRELOADED_KEYS, *at, |target| get(self.node(*at), target));
        }
    }
}

pub(crate) fn preloaded_row(at: usize) -> (String, String) {
    (format!("lasting:{at:03}"), format!("value {at} ").repeat(100))
}

/// Asserts that a read with R = 1 returns `count` preloaded keys, except every fifth, which is deleted. `get` sends the
/// request to the node.
pub(crate) fn assert_preloaded_keys(count: usize, node: usize, get: impl FnOnce(&str) -> (u16, String)) {
    let kept = (0..count).filter(|at| at % 5 != 0);
    let expected_text: serde_json::Value = kept.map(preloaded_row).collect();
    let (status, text) = get("/scan?prefix=lasting:&r=1");
    let found: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    assert!(found == expected_text, "node {node}: {status} {text:.300}");
}
