//! Three nodes, each in a network namespace of its own, joined by a bridge in a fourth, and network cuts between them.
//!
//! ```text
//!  kvt-<pid>-1       kvt-<pid>-2       kvt-<pid>-3        namespaces; nothing leads out of them
//!   10.77.0.1         10.77.0.2         10.77.0.3         one node each, clients beside it
//!       └─ v1 ─────────── v2 ─────────── v3 ─ bridge in kvt-<pid>-sw, where frames are dropped
//! ```
//!
//! Needs root, `ip`, `nft` and `curl`; without them the test is skipped and says why.

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use tempfile::TempDir;

use crate::process::{Node, command, scratch};
use crate::trio::{LOOKS, until};

const PORT: u16 = 8081;
/// All rules of the bridge are in one table, so that deleting it heals the network.
const TABLE: &str = "part";

/// The namespaces and their nodes. Dropping this removes them.
struct Networks {
    prefix: String,
    nodes: Vec<Node>,
    dir: TempDir,
}

impl Networks {
    /// Creates the namespaces. The error says why this machine cannot.
    fn new() -> Result<Networks, String> {
        for (tool, ask) in [("ip", "-V"), ("nft", "-v"), ("curl", "-V")] {
            let found = Command::new(tool).arg(ask).output();
            found.map_err(|error| format!("{tool}: {error}"))?;
        }
        let networks = Networks {
            prefix: format!("kvt-{}", std::process::id()),
            nodes: Vec::new(),
            dir: scratch(),
        };
        let switch = networks.name("sw");
        // These may be forbidden: creating a namespace, a bridge, and rules for it.
        try_run("ip", &["netns", "add", &switch])?;
        try_run(
            "ip",
            &["-n", &switch, "link", "add", "br0", "type", "bridge"],
        )?;
        networks.try_nft("add table bridge probe")?;
        run("ip", &["-n", &switch, "link", "set", "br0", "up"]);
        for at in 1..=3 {
            networks.join(&switch, at);
        }
        Ok(networks)
    }

    fn join(&self, switch: &str, at: usize) {
        let (own, port) = (self.name(&at.to_string()), format!("v{at}"));
        let ip = |words: &str| run("ip", &words.split(' ').collect::<Vec<_>>());
        ip(&format!("netns add {own}"));
        ip(&format!(
            "-n {switch} link add {port} type veth peer name eth0 netns {own}"
        ));
        ip(&format!("-n {switch} link set {port} master br0 up"));
        ip(&format!("-n {own} addr add 10.77.0.{at}/24 dev eth0"));
        ip(&format!("-n {own} link set eth0 up"));
        ip(&format!("-n {own} link set lo up"));
    }

    fn name(&self, part: &str) -> String {
        format!("{}-{part}", self.prefix)
    }

    /// Returns a command that will run in the namespace of a node.
    fn inside(&self, at: usize, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name(&at.to_string()), program]);
        command
    }

    fn start(&mut self) {
        for at in 1..=3 {
            let cwd = self.dir.path().join(format!("node{at}"));
            std::fs::create_dir_all(&cwd).expect("scratch is writable");
            let node = self.start_one(at, &cwd);
            self.nodes.push(node);
        }
        for at in 1..=3 {
            self.is(at, "ok", &[]);
        }
    }

    fn start_one(&self, at: usize, cwd: &Path) -> Node {
        let binary = command(cwd).get_program().to_string_lossy().into_owned();
        let mut program = self.inside(at, &binary);
        program
            .current_dir(cwd)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("CLUSTER_WRITE_QUORUM", "2")
            .env("CLUSTER_READ_QUORUM", "2");
        let own = format!("10.77.0.{at}");
        let peers = format!("10.77.0.1:{PORT},10.77.0.2:{PORT},10.77.0.3:{PORT}");
        let advertise = format!("{own}:{PORT}");
        let flags = [
            "-listen",
            &own,
            "-insecure-no-auth",
            "-advertise",
            &advertise,
            "-peers",
            &peers,
        ];
        match Node::try_run(program, cwd, PORT, &flags) {
            Ok(node) => node,
            Err(text) => panic!("node {at} does not start:\n{text}"),
        }
    }

    fn try_nft(&self, rule: &str) -> Result<Output, String> {
        let words = ["netns", "exec", &self.name("sw"), "nft"];
        let words: Vec<&str> = words.into_iter().chain(rule.split(' ')).collect();
        try_run("ip", &words)
    }

    fn nft(&self, rule: &str) {
        if let Err(error) = self.try_nft(rule) {
            panic!("{error}");
        }
    }

    /// Drops all frames from one node to another from now on, for each pair of `ways`.
    fn cut(&self, ways: &[(usize, usize)]) {
        self.nft(&format!("add table bridge {TABLE}"));
        self.nft(&format!(
            "add chain bridge {TABLE} cut {{ type filter hook forward priority 0 ; policy accept ; }}"
        ));
        for (from, to) in ways {
            self.nft(&format!(
                "add rule bridge {TABLE} cut iifname v{from} oifname v{to} drop"
            ));
        }
    }

    fn heal(&self) {
        self.nft(&format!("delete table bridge {TABLE}"));
        for at in 1..=3 {
            self.is(at, "ok", &[]);
        }
    }

    /// Sends a request from within the node's namespace, and returns status and body.
    fn ask(&self, at: usize, target: &str, body: Option<&str>) -> (u16, String) {
        let mut curl = self.inside(at, "curl");
        curl.args(["-s", "--max-time", "20", "-w", "\n%{http_code}"]);
        if let Some(body) = body {
            curl.args(["-X", "POST", "-d", body]);
        }
        let url = format!("http://10.77.0.{at}:{PORT}{target}");
        let output = curl.arg(url).output().expect("ip runs");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let (body, code) = text.rsplit_once('\n').expect("a code behind the body");
        (code.parse().expect("a code"), body.to_owned())
    }

    fn put(&self, at: usize, target: &str, key: &str, value: &str) -> (u16, String) {
        let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        self.ask(at, target, Some(&body))
    }

    /// Waits until all cores of a node report this health status, and exactly these peers as down.
    fn is(&self, at: usize, status: &str, down: &[usize]) {
        let mut wanted = vec![format!("\"status\":\"{status}\"")];
        for other in (1..=3).filter(|other| *other != at) {
            let state = if down.contains(&other) { "down" } else { "up" };
            wanted.push(format!(
                "{{\"name\":\"10.77.0.{other}:{PORT}\",\"state\":\"{state}\"}}"
            ));
        }
        until(&format!("{status}: node {at}"), || {
            for _ in 0..LOOKS {
                let (_, text) = self.ask(at, "/health", None);
                if !wanted.iter().all(|words| text.contains(words)) {
                    return Err(text);
                }
            }
            Ok(())
        });
    }

    /// Waits until each node, asked for its own copy, gives this answer.
    fn all_have(&self, key: &str, want: (u16, &str)) {
        for at in 1..=3 {
            until(&format!("{want:?}: {key} on node {at}"), || {
                let found = self.ask(at, &format!("/get?key={key}&r=1"), None);
                let so = (found.0, found.1.as_str()) == want;
                so.then_some(()).ok_or(format!("{found:?}"))
            });
        }
    }
}

impl Drop for Networks {
    fn drop(&mut self) {
        self.nodes.clear();
        for part in ["1", "2", "3", "sw"] {
            // This fails for those that were never created.
            try_run("ip", &["netns", "del", &self.name(part)]).ok();
        }
    }
}

fn try_run(program: &str, words: &[&str]) -> Result<Output, String> {
    let output = Command::new(program).args(words).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    match output.status.success() {
        true => Ok(output),
        false => Err(format!(
            "{program} {}: {}",
            words.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        )),
    }
}

fn run(program: &str, words: &[&str]) {
    if let Err(error) = try_run(program, words) {
        panic!("{error}");
    }
}

#[test]
fn partitions() {
    let mut networks = match Networks::new() {
        Ok(networks) => networks,
        Err(why) => {
            println!("skipped: {why}");
            return;
        }
    };
    networks.start();
    for key in ["k", "d", "both"] {
        let stored = networks.put(1, "/put?w=3", key, "old");
        assert_eq!(stored, (200, "OK".to_owned()));
    }
    one_node_is_cut_off(&networks);
    frames_are_lost_one_way(&networks);
    conditions_hold_with_two_leaders(&networks);
    members_change_across_a_cut(&networks);
}

/// Only the side with a majority decides, and a move waits for a leaver that is cut off. Clients are beside node 3.
fn members_change_across_a_cut(networks: &Networks) {
    let run = |at: usize, words: &str| {
        let mut program = networks.inside(at, env!("CARGO_BIN_EXE_kvstore"));
        program
            .args(words.split(' '))
            .current_dir(networks.dir.path());
        program.env("KVSTORE_URL", format!("10.77.0.{at}:{PORT}"));
        program
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("ip runs")
    };
    let says = |running: Child, wanted: &str| {
        let ended = running.wait_with_output().expect("it ends");
        let text = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
        assert!(text.contains(wanted), "{text}");
    };
    let verify = run(
        3,
        &format!(
            "verify -conditions -duration 12s 10.77.0.3:{PORT} 10.77.0.2:{PORT} 10.77.0.1:{PORT}"
        ),
    );
    says(run(2, "cluster set n=2 -detach"), "epoch 1: moving");
    networks.cut(&[(1, 2), (2, 1), (1, 3), (3, 1)]);
    networks.is(1, "degraded", &[2, 3]);
    says(run(1, "cluster cancel"), "error: ");
    networks.heal();
    for at in 1..=3 {
        until("calm", || {
            let (_, text) = networks.ask(at, "/metrics", None);
            text.contains("\"epoch\":2").then_some(()).ok_or(text)
        });
    }
    says(verify, "all promises kept");
    assert_eq!(networks.ask(1, "/get?key=k", None), (200, "new".to_owned()));
    assert_eq!(networks.ask(1, "/get?key=d", None).0, 404);
}

/// Nodes 1 and 2 do not hear each other, so both lead the same keys. The clients are beside node 3 and reach all.
fn conditions_hold_with_two_leaders(networks: &Networks) {
    networks.cut(&[(1, 2), (2, 1)]);
    networks.is(1, "degraded", &[2]);
    networks.is(2, "degraded", &[1]);
    let mut verify = networks.inside(3, env!("CARGO_BIN_EXE_kvstore"));
    verify
        .args(["verify", "-conditions", "-duration", "5s"])
        .args([3, 2, 1].map(|at| format!("10.77.0.{at}:{PORT}")));
    let running = verify
        .current_dir(networks.dir.path())
        .stdout(Stdio::piped())
        .spawn();
    let mut running = running.expect("ip runs");
    until("at work", || {
        let (_, text) = networks.ask(3, "/scan?prefix=kvstore-verify&keys=true", None);
        // They go on to another key each second.
        let is_over = running.try_wait().expect("a child").is_some();
        (is_over || text.contains(":60003") || text.contains(":60004"))
            .then_some(())
            .ok_or(text)
    });
    networks.heal();
    let ended = running.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&ended.stdout);
    assert!(
        ended.status.success() && text.contains("linearizability"),
        "{text}"
    );
}

/// The minority serves requests that need one copy and refuses the rest; the majority serves everything that needs no
/// more than two. Afterwards the newest version of each key is everywhere, deletions included.
fn one_node_is_cut_off(networks: &Networks) {
    networks.cut(&[(1, 2), (2, 1), (1, 3), (3, 1)]);
    networks.is(1, "degraded", &[2, 3]);
    networks.is(2, "degraded", &[1]);
    networks.is(3, "degraded", &[1]);

    let (status, text) = networks.put(1, "/put", "refused", "v");
    assert_eq!(status, 503, "{text}");
    assert!(text.contains("outcome: not_applied"), "{text}");
    let (status, text) = networks.ask(1, "/get?key=k", None);
    assert_eq!(status, 503, "{text}");
    let (status, text) = networks.ask(1, "/scan", None);
    assert_eq!(status, 503, "{text}");
    let alone = networks.ask(1, "/get?key=k&r=1", None);
    assert_eq!(alone, (200, "old".to_owned()));
    assert_eq!(networks.put(1, "/put?w=1", "both", "minority").0, 200);
    assert_eq!(networks.put(1, "/put?w=1", "island", "v").0, 200);

    assert_eq!(networks.put(2, "/put", "k", "new").0, 200);
    assert_eq!(networks.put(3, "/put", "both", "majority").0, 200);
    assert_eq!(networks.ask(2, "/delete?key=d", Some("")).0, 200);
    for at in [2, 3] {
        let found = networks.ask(at, "/get?key=k", None);
        assert_eq!(found, (200, "new".to_owned()), "node {at}");
        assert_eq!(networks.ask(at, "/get?key=d", None).0, 404, "node {at}");
    }
    let (status, text) = networks.put(2, "/put?w=3", "refused", "v");
    assert_eq!(status, 503, "{text}");

    networks.heal();
    networks.all_have("k", (200, "new"));
    networks.all_have("both", (200, "majority"));
    networks.all_have("island", (200, "v"));
    networks.all_have("d", (404, "Not Found\n"));
    networks.all_have("refused", (404, "Not Found\n"));
}

/// Frames from node 1 to node 2 are lost, those from 2 to 1 arrive. The two count each other as down, since neither can
/// get an answer; node 3 sees both.
fn frames_are_lost_one_way(networks: &Networks) {
    networks.cut(&[(1, 2)]);
    networks.is(1, "degraded", &[2]);
    networks.is(2, "degraded", &[1]);
    networks.is(3, "ok", &[]);

    for (from, to) in [(1, 2), (2, 1)] {
        let key = format!("from{from}");
        assert_eq!(
            networks.put(from, "/put", &key, "v").0,
            200,
            "1 or 2, and 3"
        );
        let found = networks.ask(to, &format!("/get?key={key}"), None);
        assert_eq!(found, (200, "v".to_owned()), "quorums meet in node 3");
        let (status, text) = networks.put(from, "/put?w=3", "refused", "v");
        assert_eq!(status, 503, "{text}");
        assert!(text.contains("outcome: not_applied"), "{text}");
    }
    assert_eq!(networks.put(3, "/put?w=3", "from3", "v").0, 200);

    networks.heal();
    for key in ["from1", "from2", "from3"] {
        networks.all_have(key, (200, "v"));
    }
    networks.all_have("refused", (404, "Not Found\n"));
}
