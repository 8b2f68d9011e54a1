//! A fixture of three nodes on loopback, each with its own directory, that list each other as peers.

use std::path::Path;
use std::time::{Duration, Instant};

use kvstore::checker::live::Plan;

use crate::client::Connection;
use crate::nodes::{Nodes, deref_to_nodes};
pub(crate) use crate::ports::ports;
use crate::process::{Node, WAIT_TIMEOUT, command};

/// The product's default, for a test that waits for this timeout: until the nodes give up on a frozen member, finish
/// the transactions of a killed one, or purge tombstones.
pub(crate) const SHORT_TIMEOUT: (&str, &str) = ("NETWORK_TIMEOUT", "2s");

/// Repeats a check until it succeeds. Panics after [`WAIT_TIMEOUT`] with the last error of the check.
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> Result<(), String>) {
    let since = Instant::now();
    loop {
        match condition() {
            Ok(()) => return,
            Err(seen) if since.elapsed() > WAIT_TIMEOUT => panic!("not {what}; seen last: {seen}"),
            Err(_) => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}

/// Returns a list of peers, such as `localhost:8081,localhost:8082`.
pub(crate) fn peer_list(ports: &[u16]) -> String {
    let names: Vec<String> = ports.iter().map(|port| format!("localhost:{port}")).collect();
    names.join(",")
}

/// Starts a member whose data is in `<dir>/<name>/data`.
pub(crate) fn start_member(dir: &Path, name: &str, port: u16, settings: &[(&str, &str)], flags: &[&str]) -> Node {
    let cwd = dir.join(name);
    std::fs::create_dir_all(&cwd).expect("scratch is writable");
    match Node::try_start(&cwd, port, settings, flags) {
        Ok(node) => node,
        Err(text) => panic!("node {name} does not start:\n{text}"),
    }
}

/// Starts nodes side by side, because each waits some seconds for the members that do not answer.
pub(crate) fn start_each(ports: &[u16], start: impl Fn(u16) -> Node + Sync) -> Vec<Node> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = ports.iter().map(|port| scope.spawn(|| start(*port))).collect();
        threads.into_iter().map(|thread| thread.join().expect("it starts")).collect()
    })
}

/// Lets the members on `ports` meet, because a new one serves only after that, and returns them. Their folders are
/// `node1`, `node2` and so on.
pub(crate) fn form_cluster(dir: &Path, ports: &[u16], settings: &[(&str, &str)]) -> Vec<Node> {
    let nodes = start_each(ports, |port| {
        let number = 1 + ports.iter().position(|other| *other == port).expect("it is listed");
        start_member(dir, &format!("node{number}"), port, settings, &["-peers", &peer_list(ports)])
    });
    nodes.iter().for_each(|node| wait_for_health(node, 200, "ok"));
    nodes
}

/// Returns a member of a cluster of two, and the name of the other, which is down.
pub(crate) fn start_without_peer(dir: &Path, settings: &[(&str, &str)]) -> (Node, String) {
    let mut nodes = form_cluster(dir, &ports::<2>(), settings);
    let peer = nodes.remove(1);
    let name = peer_list(&[peer.port]);
    peer.kill();
    wait_for_health(&nodes[0], 200, "degraded");
    (nodes.remove(0), name)
}

/// What a node has written to its log since its directory was created.
pub(crate) fn log(node: &Node) -> String {
    std::fs::read_to_string(node.cwd.join("data/node.log")).expect("a running node has a log")
}

/// Waits for a line with `text` in the log of a node.
pub(crate) fn wait_for_log(node: &Node, text: &str) {
    wait_until(&format!("told: {text}"), || {
        let log = log(node);
        log.contains(text).then_some(()).ok_or(log)
    });
}

/// Stops a node, and waits until none of its threads runs.
pub(crate) fn freeze(node: &Node) {
    node.signal("STOP");
    wait_until("frozen", || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid())).expect("it exists");
        let mut states = threads.flatten().flat_map(|thread| std::fs::read_to_string(thread.path().join("stat")));
        states.find(|state| !state.contains(") T ") && !state.contains("(iou-")).map_or(Ok(()), Err)
    });
}

/// Waits until a stopping node accepts no more connections.
pub(crate) fn wait_until_closed(node: &Node) {
    wait_until("closed", || Connection::open(node.port).map_or(Ok(()), |_| Err("it accepts".to_owned())));
}

/// The number of consecutive health checks of a node. Each connection reaches one of its cores, and each core has its
/// own failure detector.
pub(crate) const HEALTH_POLLS: usize = 12;

/// Waits until all cores of a node answer `/health` with this status code and this status in the body.
pub(crate) fn wait_for_health(node: &Node, code: u16, status: &str) {
    wait_until(&format!("{status}: port {}", node.port), || {
        for _ in 0..HEALTH_POLLS {
            let answer = node.connect().get("/health").map_err(|error| error.to_string())?;
            let text = answer.text();
            if answer.status != code || !text.contains(&format!("\"status\":\"{status}\"")) {
                return Err(format!("{} {text}", answer.status));
            }
        }
        Ok(())
    });
}

/// Writes a key, and expects the answer `OK`.
pub(crate) fn put(node: &Node, target: &str, key: &str, value: &str) {
    let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
    let answer = node.connect().post(target, body.as_bytes());
    let answer = answer.expect("an answer");
    assert_eq!((answer.status, answer.text().as_str()), (200, "OK"), "{key}");
}

/// Returns status and body of a GET.
pub(crate) fn get(node: &Node, target: &str) -> (u16, String) {
    let answer = node.connect().get(target).expect("an answer");
    (answer.status, answer.text())
}

/// Returns a workload for the clients of `kvstore verify` with N = 3 and majority quorums, which runs until the test
/// stops it.
pub(crate) fn plan(prefix: &str) -> Plan {
    Plan {
        clients: 6,
        keys: 24,
        replication_factor: 3,
        write_quorum: 2,
        read_quorum: 2,
        seed: 1,
        duration: Duration::from_secs(600),
        prefix: prefix.to_owned(),
        authorization: None,
    }
}

pub(crate) struct ThreeNodes {
    nodes: Nodes,
    settings: Vec<(String, String)>,
}

deref_to_nodes!(ThreeNodes);

impl ThreeNodes {
    /// Starts three nodes and waits until they see each other.
    pub(crate) fn start(settings: &[(&str, &str)]) -> ThreeNodes {
        let own = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
        let mut cluster = ThreeNodes { nodes: Nodes::new(&ports::<3>()), settings: settings.iter().map(own).collect() };
        for at in 0..3 {
            cluster.start_node(at);
        }
        cluster.wait_until_healthy();
        cluster
    }

    /// Starts a node that is not running.
    pub(crate) fn start_node(&mut self, at: usize) {
        self.start_node_with(at, &[]);
    }

    /// Starts a node that is not running, with additional flags.
    pub(crate) fn start_node_with(&mut self, at: usize, more: &[&str]) {
        let others: Vec<u16> = (0..3).filter(|other| *other != at).map(|other| self.ports[other]).collect();
        let peers = peer_list(&others);
        let mut flags = vec!["-peers", &peers];
        flags.extend(more);
        // Members may have different numbers of cores.
        if at == 2 {
            flags.extend(["-cores", "1"]);
        }
        let mut program = command(&self.cwd(at));
        program.envs(self.settings.clone());
        self.launch(at, program, &flags).expect("the node starts");
    }

    /// Waits until the running nodes know that another one is down.
    pub(crate) fn wait_until_failure_detected(&self) {
        for node in self.running() {
            wait_for_health(node, 200, "degraded");
        }
    }

    pub(crate) fn connect(&self, at: usize) -> Connection {
        self.node(at).connect()
    }

    pub(crate) fn put(&self, at: usize, key: &str, value: &str) {
        put(self.node(at), "/put", key, value);
    }

    /// Returns what one node answers with R=1.
    pub(crate) fn get(&self, at: usize, key: &str) -> (u16, String) {
        get(self.node(at), &format!("/get?key={key}&r=1"))
    }
}
