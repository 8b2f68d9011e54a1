//! The clients in `clients`. `shared.py` has the scenarios that both must pass, and each has further tests of its own.

use std::path::Path;
use std::process::Command;

use super::applications::{has_python, run_with_faults};
use crate::node::real_clients::{is_installed, runs};
use crate::process::{Node, Run, output, scratch};
use crate::test_ca::{Authority, replace};
use crate::three_nodes::{ThreeNodes, peer_list};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const TOKEN: &str = "the-token-of-these-tests";

fn has_node() -> bool {
    is_installed("Node.js 20", runs("node", &["-e", "process.exit(parseInt(process.versions.node) >= 20 ? 0 : 1)"]))
}

/// Returns a command that runs a script of this folder.
fn script(program: &str, name: &str) -> Command {
    let mut command = Command::new(program);
    command.arg(format!("{ROOT}/tests/cluster/clients/{name}")).env("CLIENT_TOKEN", TOKEN);
    command.env("PYTHONPATH", format!("{ROOT}/clients/python")).env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// Runs a group of scenarios with both clients on one cluster, which offers TLS and requires a token.
fn run_with_both_clients(group: &str, more_settings: &[(&str, &str)]) {
    if !has_python() {
        return;
    }
    let dir = scratch();
    Authority::new().issue(dir.path(), "localhost", 4000);
    let [ca, certificate, key] = ["ca.pem", "node.pem", "node.key"].map(|name| dir.path().join(name));
    let text = |path| Path::to_str(path).expect("the path is UTF-8");
    let settings = [
        ("TLS_MODE", "offer"),
        ("TLS_CA_FILE", text(&ca)),
        ("TLS_CERT_FILE", text(&certificate)),
        ("TLS_KEY_FILE", text(&key)),
        ("CLIENT_TOKEN", TOKEN),
        ("CLUSTER_SECRET", "the secret of these members"),
    ];
    let mut nodes = ThreeNodes::start(&[&settings, more_settings].concat());
    let mut python = script("python3", "shared.py");
    python.env("CERTIFICATES", dir.path()).args([group, &peer_list(&nodes.ports), "python"]);
    if has_node() {
        python.arg("node");
    }
    run_with_faults(&mut python, &mut nodes);
}

#[test]
fn both_clients_handle_calls_tokens_tls_and_stale_connections() {
    // On a busy machine, the default would make the outcome of some writes unknown.
    run_with_both_clients("calls", &[("NETWORK_TIMEOUT", "30s")]);
}

#[test]
#[ignore = "long run"]
fn both_clients_outlast_restarts_freezes_and_kills() {
    run_with_both_clients("faults", &[]);
}

#[test]
fn the_python_client_takes_pythons_types_signals_and_forks() {
    if !has_python() {
        return;
    }
    let dir = scratch();
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN", TOKEN)], &["-cores", "1"]);
    output(script("python3", "only_python.py").env("NODE", peer_list(&[node.port]))).exits(0);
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

/// Returns the example in the README of a client, with `node` in place of each of its nodes.
fn example(client: &str, language: &str, node: &Node) -> String {
    let readme = std::fs::read_to_string(format!("{ROOT}/clients/{client}/README.md")).expect("a README");
    let (_, rest) = readme.split_once(&format!("```{language}\n")).expect("an example");
    let (source, _) = rest.split_once("```").expect("its end");
    let port = format!(":{}", node.port);
    source.replace(":8081", &port).replace(":8082", &port).replace(":8083", &port)
}

#[test]
fn the_example_of_the_python_client_runs() {
    if !has_python() {
        return;
    }
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let mut python = Command::new("python3");
    python.current_dir(format!("{ROOT}/clients/python")).args(["-B", "-c", &example("python", "python", &node)]);
    assert_eq!(output(&mut python).exits(0).out(), "Alice\n1\nuser:1\n");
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
