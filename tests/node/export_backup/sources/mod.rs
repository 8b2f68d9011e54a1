//! `kvstore import -from` with a real Valkey and a real etcd.

mod etcd;
mod relay;
mod troubles;
mod valkey;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use self::relay::Relay;
use super::TestNode;
use crate::node::real_clients::is_installed;
use crate::process::{command_of, signal};
use crate::three_nodes::wait_until;

/// Each key with its value, and whether it expires.
type Model = BTreeMap<String, (Vec<u8>, bool)>;

/// A running program whose output goes to a file. It is killed when dropped.
struct Program {
    child: Child,
    log: PathBuf,
}

impl Program {
    fn start(command: &mut Command, dir: &Path) -> Program {
        let (_, log) = tempfile::NamedTempFile::new_in(dir).expect("scratch is writable").keep().expect("it stays");
        let file = || File::options().append(true).open(&log).expect("it exists");
        Program { child: command.stdout(file()).stderr(file()).spawn().expect("the program starts"), log }
    }

    /// Starts a server that `.ci/install` has installed, or that is in `PATH`, and waits until it prints `ready`.
    fn server(name: &str, dir: &Path, line: &str, ready: &str) -> Option<Program> {
        let installed = concat!(env!("CARGO_MANIFEST_DIR"), "/target/conda/sources/bin");
        let path = format!("{installed}:{}", std::env::var("PATH").unwrap_or_default());
        let program = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|path| path.is_file());
        if !is_installed(name, program.is_some()) {
            return None;
        }
        let server = Program::start(command_of(program?, dir).args(line.split_whitespace()), dir);
        server.wait_for(ready, 1);
        Some(server)
    }

    /// With this `-timeout`, a follower waits 4 s for the batches of an earlier one.
    fn follower(test_node: &TestNode, flags: &str) -> Program {
        let line = format!("import -follow -timeout 30s {flags}");
        Program::start(test_node.0.command().args(line.split(' ')), test_node.1.path())
    }

    fn printed(&self) -> String {
        fs::read_to_string(&self.log).expect("it is text")
    }

    fn wait_for(&self, text: &str, times: usize) {
        wait_until(text, || Some(self.printed()).filter(|all| all.matches(text).count() < times).map_or(Ok(()), Err));
    }

    /// Waits until a follower's last words are that it has caught up.
    fn wait_until_calm(&self) {
        wait_until("caught up", || {
            Some(self.printed()).filter(|all| !all.ends_with("or delete them\n")).map_or(Ok(()), Err)
        });
    }

    fn signal(&self, name: &str) {
        signal(self.child.id(), name);
    }

    /// Waits for the end, and returns the exit code.
    fn code(&mut self) -> Option<i32> {
        wait_until("ended", || self.child.try_wait().expect("it is our child").map(drop).ok_or_else(|| self.printed()));
        self.child.wait().expect("it has ended").code()
    }

    #[track_caller]
    fn exits(mut self, code: i32, text: &str) {
        let found = self.code();
        assert!(found == Some(code) && self.printed().contains(text), "{found:?}: {}", self.printed());
    }

    #[track_caller]
    fn stop(self, code: i32) {
        self.signal("INT");
        self.exits(code, "imported ");
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).expect("it is our child");
    }
}

/// Returns the keys of a node, each with its value and its expiry time.
fn stored(test_node: &TestNode) -> BTreeMap<String, (Vec<u8>, Option<u64>)> {
    let row = |line: &str| {
        let row: Value = serde_json::from_str(line).expect("JSON");
        let decoded = || STANDARD.decode(row["base64"].as_str().expect("a value")).expect("base64");
        let value = row["value"].as_str().map_or_else(decoded, Vec::from);
        (row["key"].as_str().expect("a key").to_owned(), (value, row["ends"].as_u64()))
    };
    test_node.run_ok("scan").lines().map(row).collect()
}

/// Returns a description of the keys in which a node differs from `model`, if there are any.
fn compare_with(test_node: &TestNode, model: &Model) -> Result<(), String> {
    let found: Model =
        stored(test_node).into_iter().map(|(key, (value, ends))| (key, (value, ends.is_some()))).collect();
    let differing = found.keys().chain(model.keys()).filter(|key| found.get(*key) != model.get(*key));
    let text: String = differing.map(|key| format!("{key}: {:.200}\n", format!("{:?}", found.get(key)))).collect();
    if text.is_empty() { Ok(()) } else { Err(text) }
}

fn model<const N: usize>(rows: [(&str, &[u8], bool); N]) -> Model {
    rows.into_iter().map(|(key, value, expires)| (key.to_owned(), (value.to_vec(), expires))).collect()
}

#[test]
fn mistakes_on_the_command_line_are_refused_without_showing_a_password() {
    let test_node = TestNode::new();
    let closed = crate::process::free_port();
    for (flags, text) in [
        ("-from redis://:s3cret@localhost:PORT", "SOURCE_PASSWORD"),
        ("-from redis://s3cret@localhost:PORT", "no password"),
        ("redis://:s3cret@localhost:PORT", "follows -from"),
        ("-from redis://:s3cret@localhost:PORT -from etcd://localhost:PORT", "one -from"),
        ("-from redis://localhost:PORT -from-password-file s3cret", "names no file"),
        ("-from redis://localhost:PORT -from-ca-file ca.pem", "needs TLS"),
        ("-from redis://localhost:PORT rows.json", "not both"),
        ("-from etcd://localhost:PORT -follow -compare", "does not go with"),
        ("-follow", "goes with -from"),
        ("-from redis://localhost:PORT -adopt", "goes with -follow"),
        ("-from redis://localhost:PORT -from-prefix ab -exclude a", "leaves no key"),
        ("-from etcd://localhost:PORT -split-hashes :", "no hashes"),
    ] {
        let line = format!("import {}", flags.replace("PORT", &closed.to_string()));
        assert!(!test_node.0.run(&line).exits(2).says(text).text().contains("s3cret"), "{flags}");
    }
    for mode in ["", " -follow"] {
        test_node.0.run(&format!("import -from etcd://127.0.0.1:{closed}{mode}")).exits(3).says("running etcd?");
    }
}

/// To a client whose clock is ahead, a row looks as this one does.
#[test]
fn a_row_that_seems_expired_is_left_to_the_node() {
    let test_node = TestNode::new();
    let relay = Relay::to(test_node.0.port);
    relay.withhold_next_batch();
    let row = r#"{"key":"a","value":"1","ends":1000000000000}"#;
    test_node.run_with_input(&format!("import 127.0.0.1:{}", relay.port), row).exits(4);
    assert!(relay.withheld().pop().expect("a batch").contains(row));
}
