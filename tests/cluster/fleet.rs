//! Three founders and three spare nodes on loopback, all with the same settings, as pods of one set have them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use kvstore::judge::live;
use tempfile::TempDir;

use crate::process::{Node, command, output, scratch};
use crate::trio::{get, is, list, ports, until};

const NODES: usize = 6;
/// Keys that nobody changes after the start. Every fifth is deleted.
const LASTING: usize = 500;

pub(crate) struct Fleet {
    dir: TempDir,
    ports: [u16; NODES],
    nodes: [Option<Node>; NODES],
    settings: Vec<(&'static str, &'static str)>,
}

impl Fleet {
    /// Starts the founders, and gives them the lasting keys.
    pub(crate) fn start(settings: &[(&'static str, &'static str)]) -> Fleet {
        let mut fleet = Fleet {
            dir: scratch(),
            ports: ports(),
            nodes: Default::default(),
            settings: settings.to_vec(),
        };
        (0..3).for_each(|at| fleet.begin(at));
        fleet.is_whole(&[0, 1, 2]);
        let item = |(key, value)| format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        let items: Vec<String> = (0..LASTING).map(lasting_row).map(item).collect();
        let mut client = fleet.node(0).connect();
        let mut post = |target: &str, body: String| {
            let answer = client.post(target, body.as_bytes()).expect("an answer");
            assert_eq!(answer.status, 200, "{}", answer.text());
        };
        post(
            "/batch?w=3",
            format!(r#"{{"items":[{}]}}"#, items.join(",")),
        );
        for at in (0..LASTING).step_by(5) {
            post(&format!("/delete?key=lasting:{at:03}&w=3"), String::new());
        }
        fleet
    }

    /// Starts a node that is not running, always with the first list of peers.
    pub(crate) fn begin(&mut self, at: usize) {
        self.begin_with(at, &[]);
    }

    pub(crate) fn begin_with(&mut self, at: usize, more: &[(&str, &str)]) {
        let started = self.try_begin(at, more);
        self.nodes[at] = Some(started.unwrap_or_else(|text| panic!("node {at}: {text}")));
    }

    /// What a node says that does not start.
    pub(crate) fn refusal(&self, at: usize) -> String {
        self.try_begin(at, &[]).err().expect("it does not start")
    }

    fn try_begin(&self, at: usize, more: &[(&str, &str)]) -> Result<Node, String> {
        let peers = list(&self.ports[..3]);
        let shared = [
            ("KVSTORE_PEERS", peers.as_str()),
            ("KVSTORE_JOIN", "true"),
            ("CLUSTER_WRITE_QUORUM", "2"),
            ("CLUSTER_READ_QUORUM", "2"),
        ];
        // Members may have different numbers of cores.
        let flags = ["-cores", if at == 1 { "2" } else { "1" }];
        let settings = [&shared[..], &self.settings, more].concat();
        let cwd = self.dir.path().join(at.to_string());
        std::fs::create_dir_all(&cwd).expect("scratch is writable");
        Node::try_start(&cwd, self.ports[at], &settings, &flags)
    }

    pub(crate) fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().expect("it runs")
    }

    pub(crate) fn name(&self, at: usize) -> String {
        list(&self.ports[at..=at])
    }

    pub(crate) fn data(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("{at}/data"))
    }

    /// Where clients find each node, running or not.
    pub(crate) fn servers(&self) -> Vec<live::Node> {
        let server = |at| live::Node {
            host: self.name(at),
            address: SocketAddr::from((Ipv4Addr::LOCALHOST, self.ports[at])),
        };
        (0..NODES).map(server).collect()
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self, at: usize) {
        self.nodes[at].take().expect("it runs").kill();
    }

    /// Kills a node, and removes all that it had.
    pub(crate) fn lose(&mut self, at: usize) {
        self.kill(at);
        std::fs::remove_dir_all(self.data(at)).expect("it had data");
    }

    pub(crate) fn back_up(&self, at: usize) {
        self.shows(at, "nothing moves");
        let made = self.node(at).connect().post("/backup?name=b", b"");
        assert_eq!(made.expect("an answer").status, 200);
    }

    /// Kills a node, and puts its backup in the place of its data.
    pub(crate) fn restore(&mut self, at: usize) {
        self.kill(at);
        let (data, old) = (self.data(at), self.data(at).with_extension("old"));
        std::fs::rename(&data, &old).expect("it is ours");
        std::fs::rename(old.join("backups/b"), data).expect("it is there");
    }

    /// Runs `kvstore cluster` at a node; `@3` stands for the name of node 3. Returns exit code and all that it said.
    pub(crate) fn ask(&self, at: usize, words: &str) -> (i32, String) {
        let words = (0..NODES).fold(words.to_owned(), |words, at| {
            words.replace(&format!("@{at}"), &self.name(at))
        });
        let mut run = command(self.dir.path());
        let ended = output(
            run.arg("cluster")
                .args(["-at", &self.name(at)])
                .args(words.split_whitespace()),
        );
        let text = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
        let text = (0..NODES).fold(text, |text, at| {
            text.replace(&self.name(at), &format!("@{at}"))
        });
        (ended.status.code().expect("an exit code"), text)
    }

    /// Expects this exit code, and these words among those said.
    pub(crate) fn says(&self, at: usize, words: &str, code: i32, wanted: &str) {
        let (found, text) = self.ask(at, words);
        assert!(
            found == code && text.contains(wanted),
            "{words}: {found} {text}"
        );
    }

    /// Waits until a node shows the cluster with these words.
    pub(crate) fn shows(&self, at: usize, wanted: &str) {
        until(wanted, || {
            let (_, text) = self.ask(at, "");
            text.contains(wanted).then_some(()).ok_or(text)
        });
    }

    pub(crate) fn is_whole(&self, members: &[usize]) {
        for at in members {
            is(self.node(*at), 200, "ok");
        }
    }

    /// Expects the lasting keys through each of these nodes, from a single copy of each, and no deleted one.
    pub(crate) fn has_all(&self, members: &[usize]) {
        self.is_whole(members);
        for at in members {
            has_lasting(LASTING, *at, |target| get(self.node(*at), target));
        }
    }
}

pub(crate) fn lasting_row(at: usize) -> (String, String) {
    (
        format!("lasting:{at:03}"),
        format!("value {at} ").repeat(100),
    )
}

/// Expects so many lasting keys but for every fifth, from a single copy of each. `get` asks that node.
pub(crate) fn has_lasting(count: usize, node: usize, get: impl FnOnce(&str) -> (u16, String)) {
    let kept = (0..count).filter(|at| at % 5 != 0);
    let wanted: serde_json::Value = kept.map(lasting_row).collect();
    let (status, text) = get("/scan?prefix=lasting:&r=1");
    let found: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    assert!(found == wanted, "node {node}: {status} {text:.300}");
}
