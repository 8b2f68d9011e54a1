//! The tests that only the Node.js client has.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use super::{ROOT, TOKEN, example, script};
use crate::node::real_clients::{is_installed, runs};
use crate::process::{Node, Run, output, scratch};
use crate::test_ca::replace;
use crate::three_nodes::peer_list;

/// Says whether the client can run. The first call installs its dependency, if that is missing.
pub(super) fn has_node() -> bool {
    static HAS_PARSER: LazyLock<bool> = LazyLock::new(|| {
        let client = format!("{ROOT}/clients/node");
        Path::new(&client).join("node_modules/http-parser-js").exists()
            || runs("npm", &["install", "--prefix", &client, "--ignore-scripts", "--no-audit"])
    });
    is_installed("Node.js 26", runs("node", &["-e", "process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)"]))
        && is_installed("http-parser-js from npm", *HAS_PARSER)
}

/// Runs a script with a node that limits the token to the prefix `own/`, and keeps history.
fn run_script(name: &str) {
    if !has_node() {
        return;
    }
    let dir = scratch();
    replace(&dir.path().join("tokens"), format!("{TOKEN} prefix=own/\n"));
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN_FILE", "tokens"), ("HISTORY", "1h")], &["-cores", "1"]);
    output(script("node", name).env("NODE", peer_list(&[node.port]))).exits(0);
}

#[test]
fn the_node_client_merges_gets_and_limits_its_load() {
    run_script("only_node.mjs");
}

#[test]
fn the_node_client_pipelines_plain_writes_and_reads_any_response() {
    run_script("node_connections.mjs");
}

#[test]
fn the_node_client_keeps_locks_and_elects_a_leader() {
    run_script("node_locks.mjs");
}

#[test]
fn the_node_client_has_mirrors_snapshots_and_hooks() {
    run_script("node_services.mjs");
}

#[test]
#[ignore = "long run"]
fn a_new_project_compiles_and_runs_the_example_of_the_linked_or_packed_node_client() {
    let tsc = format!("{ROOT}/target/lint-node/node_modules/.bin/tsc");
    if !has_node()
        || !is_installed(&tsc, runs(&tsc, &["-v"]))
        || !is_installed("npm with a registry", runs("npm", &["view", "http-parser-js", "version"]))
    {
        return;
    }
    for is_packed in [true, false] {
        let dir = scratch();
        let node = Node::start(dir.path(), &[], &["-cores", "1"]);
        let project = dir.path().join("project");
        std::fs::create_dir(&project).expect("a scratch folder");
        let in_project = |program: &str| {
            let mut command = Command::new(program);
            command.current_dir(&project).env("npm_config_audit", "false").env("npm_config_update_notifier", "false");
            command
        };
        // A fresh clone has no node_modules.
        let clone = dir.path().join("clone");
        std::fs::create_dir(&clone).expect("a scratch folder");
        let files = ["package.json", ".npmrc", "src"].map(|name| format!("{ROOT}/clients/node/{name}"));
        output(Command::new("cp").arg("-R").args(files).arg(&clone)).exits(0);

        std::fs::write(project.join("package.json"), r#"{"type":"module"}"#).expect("a scratch file");
        std::fs::write(project.join("example.ts"), example("node", "ts", &node)).expect("a scratch file");
        let package = if is_packed { in_project("npm").run("pack ../clone").exits(0).out() } else { "../clone".into() };
        in_project("npm").run(&format!("install ./{}", package.trim())).exits(0);
        in_project(&tsc).run("--strict --module nodenext example.ts").exits(0);
        assert_eq!(in_project("node").run("example.js").exits(0).out(), "Alice\n1n\nuser:1\n");
    }
}
