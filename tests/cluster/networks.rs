//! A fixture that runs each node in its own network namespace, joins them by a bridge in another, and partitions them.
//!
//! ```text
//!  kvt-<pid>-1       kvt-<pid>-2       kvt-<pid>-3        namespaces; nothing leads out of them
//!   10.77.0.1         10.77.0.2         10.77.0.3         one node each, clients beside it
//!       └─ v1 ─────────── v2 ─────────── v3 ─ bridge in kvt-<pid>-sw, where frames are dropped
//! ```
//!
//! Nodes 1 to 3 are the initial members. The fixture needs root, `ip`, `nft` and `curl`; without them a test is skipped
//! and prints why.

use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use kvstore::checker::live;

use crate::nodes::{Nodes, deref_to_nodes};
use crate::process::TEST_SETTINGS;
use crate::three_nodes::{HEALTH_POLLS, SHORT_TIMEOUT, wait_until};

const PORT: u16 = 8081;
/// All rules of the bridge are in one table, so that deleting it heals the network.
const TABLE: &str = "part";

/// The namespaces and their nodes. Dropping this removes them.
pub(crate) struct Networks {
    prefix: String,
    count: usize,
    /// The node with index 0 is not used.
    nodes: Nodes,
}

deref_to_nodes!(Networks);

impl Networks {
    /// Creates `count` namespaces, or prints why the test is skipped.
    pub(crate) fn unless_skipped(count: usize) -> Option<Networks> {
        let made = Networks::new(count);
        made.inspect_err(|why| println!("skipped: {why}")).ok()
    }

    fn new(count: usize) -> Result<Networks, String> {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        for (tool, ask) in [("ip", "-V"), ("nft", "-v"), ("curl", "-V")] {
            let found = Command::new(tool).arg(ask).output();
            found.map_err(|error| format!("{tool}: {error}"))?;
        }
        let networks = Networks {
            prefix: format!("kvt-{}.{}", std::process::id(), CREATED.fetch_add(1, Ordering::Relaxed)),
            count,
            nodes: Nodes::new(&vec![PORT; count + 1]),
        };
        let switch = networks.namespace("sw");
        // These may be forbidden: creating a namespace, a bridge, and rules for it.
        try_run("ip", &["netns", "add", &switch])?;
        try_run("ip", &["-n", &switch, "link", "add", "br0", "type", "bridge"])?;
        networks.try_nft("add table bridge probe")?;
        run("ip", &["-n", &switch, "link", "set", "br0", "up"]);
        for at in 1..=count {
            networks.join(&switch, at);
        }
        Ok(networks)
    }

    fn join(&self, switch: &str, at: usize) {
        let own = self.namespace(&at.to_string());
        let port = format!("v{at}");
        let ip = |words: &str| run("ip", &words.split(' ').collect::<Vec<_>>());
        ip(&format!("netns add {own}"));
        ip(&format!("-n {switch} link add {port} type veth peer name eth0 netns {own}"));
        ip(&format!("-n {switch} link set {port} master br0 up"));
        ip(&format!("-n {own} addr add 10.77.0.{at}/24 dev eth0"));
        ip(&format!("-n {own} link set eth0 up"));
        ip(&format!("-n {own} link set lo up"));
    }

    fn namespace(&self, part: &str) -> String {
        format!("{}-{part}", self.prefix)
    }

    /// Returns a command that will run in the namespace of a node.
    fn command_in(&self, at: usize, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(&at.to_string())]).arg(program);
        command
    }

    /// Moves this thread permanently into a namespace, together with the threads that it starts later. Returns the
    /// nodes with lower numbers.
    #[expect(unsafe_code, reason = "setns has no safe wrapper")]
    pub(crate) fn enter(&self, at: usize) -> Vec<live::Node> {
        let space = File::open(format!("/run/netns/{}", self.namespace(&at.to_string())));
        let space = space.expect("it was made");
        // SAFETY: no pointers, and the descriptor is open.
        let code = unsafe { libc::setns(space.as_raw_fd(), libc::CLONE_NEWNET) };
        assert_eq!(code, 0, "{}", std::io::Error::last_os_error());
        let server = |host: String| live::Node { address: host.parse().expect("an address"), host };
        (1..at).map(name_of).map(server).collect()
    }

    /// Starts the initial members.
    pub(crate) fn start(&mut self) {
        (1..=3).for_each(|at| self.start_node(at, &[]));
        (1..=3).for_each(|at| self.wait_for_health(at, "ok", &[]));
    }

    pub(crate) fn start_node(&mut self, at: usize, settings: &[(&str, &str)]) {
        let mut program = self.command_in(at, crate::process::program());
        program
            .current_dir(self.cwd(at))
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .envs(TEST_SETTINGS)
            .envs([SHORT_TIMEOUT])
            .env("CLUSTER_WRITE_QUORUM", "2")
            .env("CLUSTER_READ_QUORUM", "2")
            .envs(settings.iter().copied());
        let own = format!("10.77.0.{at}");
        let advertise = name_of(at);
        let peers = [1, 2, 3].map(name_of).join(",");
        let flags = ["-listen", &own, "-insecure-no-auth", "-advertise", &advertise, "-peers", &peers];
        self.launch(at, program, &flags).expect("the node starts");
    }

    /// Starts a command of the program in a namespace. `@3` stands for the name of node 3.
    pub(crate) fn spawn(&self, at: usize, words: &str) -> Child {
        let words = (1..=self.count).fold(words.to_owned(), |words, at| words.replace(&format!("@{at}"), &name_of(at)));
        let mut program = self.command_in(at, crate::process::program());
        program.args(words.split(' ')).current_dir(self.cwd(at));
        program.stdout(Stdio::piped()).stderr(Stdio::piped());
        program.spawn().expect("ip runs")
    }

    fn try_nft(&self, rule: &str) -> Result<Output, String> {
        let words = ["netns", "exec", &self.namespace("sw"), "nft"];
        let words: Vec<&str> = words.into_iter().chain(rule.split(' ')).collect();
        try_run("ip", &words)
    }

    fn nft(&self, rule: &str) {
        if let Err(error) = self.try_nft(rule) {
            panic!("{error}");
        }
    }

    /// Drops all frames from one node to another from now on, for each pair of `ways`.
    pub(crate) fn cut(&self, ways: &[(usize, usize)]) {
        self.nft(&format!("add table bridge {TABLE}"));
        self.nft(&format!("add chain bridge {TABLE} cut {{ type filter hook forward priority 0 ; policy accept ; }}"));
        for (from, to) in ways {
            self.nft(&format!("add rule bridge {TABLE} cut iifname v{from} oifname v{to} drop"));
        }
    }

    pub(crate) fn remove_partition(&self) {
        self.nft(&format!("delete table bridge {TABLE}"));
    }

    /// Removes the partition, and waits until the initial members have noticed.
    pub(crate) fn heal(&self) {
        self.remove_partition();
        (1..=3).for_each(|at| self.wait_for_health(at, "ok", &[]));
    }

    /// Sends a request from within the node's namespace, and returns status and body.
    pub(crate) fn request(&self, at: usize, target: &str, body: Option<&str>) -> (u16, String) {
        let mut curl = self.command_in(at, "curl");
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

    pub(crate) fn put(&self, at: usize, target: &str, key: &str, value: &str) -> (u16, String) {
        let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        self.request(at, target, Some(&body))
    }

    /// Waits until all cores of a node report this health status, and exactly these peers as down.
    pub(crate) fn wait_for_health(&self, at: usize, status: &str, down: &[usize]) {
        let mut wanted = vec![format!("\"status\":\"{status}\"")];
        for other in (1..=3).filter(|other| *other != at) {
            let state = if down.contains(&other) { "down" } else { "up" };
            let name = name_of(other);
            wanted.push(format!("{{\"name\":\"{name}\",\"state\":\"{state}\"}}"));
        }
        wait_until(&format!("{status}: node {at}"), || {
            for _ in 0..HEALTH_POLLS {
                let (_, text) = self.request(at, "/health", None);
                if !wanted.iter().all(|words| text.contains(words)) {
                    return Err(text);
                }
            }
            Ok(())
        });
    }

    /// Waits until each node gives this response from its local replica.
    pub(crate) fn wait_for_all_replicas(&self, key: &str, want: (u16, &str)) {
        for at in 1..=3 {
            wait_until(&format!("{want:?}: {key} on node {at}"), || {
                let found = self.request(at, &format!("/get?key={key}&r=1"), None);
                let so = (found.0, found.1.as_str()) == want;
                so.then_some(()).ok_or(format!("{found:?}"))
            });
        }
    }
}

impl Drop for Networks {
    fn drop(&mut self) {
        for part in (1..=self.count).map(|at| at.to_string()).chain(["sw".to_owned()]) {
            // This fails for those that were never created.
            try_run("ip", &["netns", "del", &self.namespace(&part)]).ok();
        }
    }
}

fn name_of(at: usize) -> String {
    format!("10.77.0.{at}:{PORT}")
}

fn try_run(program: &str, words: &[&str]) -> Result<Output, String> {
    let output = Command::new(program).args(words).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        Ok(output)
    } else {
        Err(format!("{program} {}: {}", words.join(" "), String::from_utf8_lossy(&output.stderr).trim()))
    }
}

fn run(program: &str, words: &[&str]) {
    if let Err(error) = try_run(program, words) {
        panic!("{error}");
    }
}
