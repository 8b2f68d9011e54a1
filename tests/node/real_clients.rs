//! Tests a node with common HTTP clients: curl, Python, Node's fetch, and the load generators hey and wrk. Their
//! scripts are in `tests/node/clients`, written as a user would write them.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::client::Connection;
use crate::process::{Node, finish, output, scratch, signal};
use crate::three_nodes::wait_until;

/// A key of every kind of character that a URL gives a meaning to, or cannot hold.
const SPECIAL_KEY: &str = "a/b+c%ü";
const SPECIAL_KEY_ENCODED: &str = "a%2Fb%2Bc%25%C3%BC";

/// `program` with a script of `clients`, and with no more of this process' environment than it needs to be found.
fn client(program: &str, script: &str) -> Command {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/node/clients");
    let mut command = Command::new(program);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).arg(scripts.join(script));
    command
}

pub(crate) fn runs(program: &str, arguments: &[&str]) -> bool {
    let output = Command::new(program).args(arguments).output();
    output.is_ok_and(|output| output.status.success())
}

/// Whether a client is there; if not, the log says so.
pub(crate) fn is_installed(what: &str, runs: bool) -> bool {
    if !runs {
        println!("skipped: {what} is not installed");
    }
    runs
}

/// Lets a client put, read and delete a text, a photo and an odd key, and looks at the node after every step.
fn puts_reads_and_deletes(program: &str, script: &str) {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &[]);
    let mut direct = node.connect();
    let photo: Vec<u8> = (0..=255).rev().cycle().take(300_000).collect();
    let text = "Grüße: 5 € + 100 %".as_bytes();
    for (key, in_a_url, value, endpoints) in [
        ("note", "note", text, "-text"),
        ("photo.jpg", "photo.jpg", &photo, ""),
        (SPECIAL_KEY, SPECIAL_KEY_ENCODED, text, "-text"),
        (SPECIAL_KEY, SPECIAL_KEY_ENCODED, text, ""),
    ] {
        let file = dir.path().join("value");
        std::fs::write(&file, value).expect("the scratch directory is writable");
        let base = format!("http://localhost:{}", node.port);
        let run = |verb: &str| {
            let verb = format!("{verb}{endpoints}");
            let mut command = client(program, script);
            command.args([&base, &verb, key]).arg(&file);
            output(&mut command).exits(0).stdout
        };
        let mut kept = || direct.get(&format!("/kv/{in_a_url}")).expect("an answer");
        assert_eq!(run("put"), b"OK", "{key}");
        let stored = kept();
        assert!(stored.status == 200 && stored.body == value, "{key}");
        assert!(run("get") == value, "{key}");
        assert_eq!(run("delete"), b"Deleted", "{key}");
        assert_eq!(kept().status, 404, "{key}");
    }
}

#[test]
fn curl() {
    if is_installed("curl", runs("curl", &["--version"])) {
        puts_reads_and_deletes("bash", "curl.sh");
    }
}

#[test]
#[ignore = "long run"]
fn urllib() {
    if is_installed("Python", runs("python3", &["--version"])) {
        puts_reads_and_deletes("python3", "with_urllib.py");
    }
}

#[test]
#[ignore = "long run"]
fn requests() {
    // If the user has installed another Python, only the system's may have `requests`.
    let mut pythons = ["python3", "/usr/bin/python3"].into_iter();
    let python = pythons.find(|python| runs(python, &["-c", "import requests"]));
    if is_installed("requests for Python", python.is_some()) {
        puts_reads_and_deletes(python.unwrap_or_default(), "with_requests.py");
    }
}

#[test]
#[ignore = "long run"]
fn fetch() {
    if is_installed("Node.js", runs("node", &["-e", "fetch"])) {
        puts_reads_and_deletes("node", "with_fetch.mjs");
    }
}

/// A node that has a value under the odd key, and the URL of that key.
struct LoadTarget {
    node: Node,
    url: String,
    value: Vec<u8>,
}

impl LoadTarget {
    fn start(dir: &Path) -> LoadTarget {
        let node = Node::start(dir, &[], &[]);
        let url = format!("http://localhost:{}/kv/{SPECIAL_KEY_ENCODED}", node.port);
        let value: Vec<u8> = (0..=255).cycle().take(5_000).collect();
        std::fs::write(dir.join("value"), &value).expect("the scratch directory is writable");
        LoadTarget { node, url, value }
    }

    fn is_stored(&self) -> bool {
        let mut direct: Connection = self.node.connect();
        let kept = direct.get(&format!("/kv/{SPECIAL_KEY_ENCODED}"));
        kept.expect("an answer").body == self.value
    }

    /// Returns the number of reads and writes that the node has received.
    fn requests(&self) -> u64 {
        let metrics: serde_json::Value = self.node.request("GET /metrics", "", "").text().parse().expect("JSON");
        ["reads", "writes"].iter().map(|name| metrics[name].as_u64().expect("a number")).sum()
    }
}

#[test]
fn hey() {
    if !is_installed("hey", runs("sh", &["-c", "command -v hey"])) {
        return;
    }
    let dir = scratch();
    let loaded = LoadTarget::start(dir.path());
    let file = dir.path().join("value");
    let run = |more: &[&str]| {
        let mut hey = Command::new("hey");
        hey.args(["-n", "400", "-c", "8"]).args(more);
        let stdout = output(hey.arg(&loaded.url)).exits(0).out();
        assert!(stdout.contains("[200]\t400 responses"), "{stdout}");
    };
    run(&["-m", "PUT", "-D", file.to_str().expect("the path is UTF-8")]);
    assert!(loaded.is_stored());
    run(&[]);
}

#[test]
fn wrk() {
    if !is_installed("wrk", runs("sh", &["-c", "command -v wrk"])) {
        return;
    }
    let dir = scratch();
    let loaded = LoadTarget::start(dir.path());
    let run = |mut wrk: Command| {
        let enough = loaded.requests() + 100;
        wrk.args(["-t1", "-c8", "-d60s", "--timeout", "60s", &loaded.url]);
        let running = wrk.stdout(Stdio::piped()).spawn().expect("it starts");
        wait_until("under load", || (loaded.requests() >= enough).then_some(()).ok_or_else(String::new));
        signal(running.id(), "INT");
        let stdout = finish(running).exits(0).out();
        assert!(stdout.contains(" requests in "), "{stdout}");
        assert!(!stdout.contains("\n  0 requests in "), "{stdout}");
        for problem in ["Non-2xx", "Socket errors"] {
            assert!(!stdout.contains(problem), "{stdout}");
        }
    };
    let mut put = Command::new("wrk");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/node/clients/put.lua");
    put.env("FILE", dir.path().join("value")).arg("-s").arg(script);
    run(put);
    assert!(loaded.is_stored());
    run(Command::new("wrk"));
}
