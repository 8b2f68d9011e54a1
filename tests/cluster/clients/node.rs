//! The tests that only the Node.js client has.

use std::process::Command;

use super::{ROOT, TOKEN, example, script};
use crate::node::real_clients::{is_installed, runs};
use crate::process::{Node, Run, output, scratch};
use crate::test_ca::replace;
use crate::three_nodes::peer_list;

pub(super) fn has_node() -> bool {
    is_installed("Node.js 26", runs("node", &["-e", "process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)"]))
}

#[test]
fn the_node_client_merges_gets_and_limits_its_load() {
    if !has_node() {
        return;
    }
    let dir = scratch();
    replace(&dir.path().join("tokens"), format!("{TOKEN} prefix=own/\n"));
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN_FILE", "tokens")], &["-cores", "1"]);
    output(script("node", "only_node.mjs").env("NODE", peer_list(&[node.port]))).exits(0);
}

#[test]
#[ignore = "long run"]
fn a_new_project_compiles_and_runs_the_example_of_the_packed_node_client() {
    let tsc = format!("{ROOT}/target/lint-node/node_modules/.bin/tsc");
    if !has_node() || !is_installed("npm", runs("npm", &["-v"])) || !is_installed(&tsc, runs(&tsc, &["-v"])) {
        return;
    }
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let in_project = |program: &str| {
        let mut command = Command::new(program);
        command.current_dir(dir.path()).env("npm_config_cache", dir.path().join("cache"));
        command.env("npm_config_offline", "true").env("npm_config_update_notifier", "false");
        command
    };
    std::fs::write(dir.path().join("package.json"), r#"{"type":"module"}"#).expect("a scratch file");
    std::fs::write(dir.path().join("example.ts"), example("node", "ts", &node)).expect("a scratch file");
    let archive = output(in_project("npm").arg("pack").arg(format!("{ROOT}/clients/node"))).exits(0).out();
    in_project("npm").run(&format!("install ./{}", archive.trim())).exits(0);
    in_project(&tsc).run("--strict --module nodenext example.ts").exits(0);
    assert_eq!(in_project("node").run("example.js").exits(0).out(), "Alice\n1n\nuser:1\n");
}
