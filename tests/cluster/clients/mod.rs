//! The clients in `clients`. `shared.py` has the scenarios that all must pass, and each has further tests of its own.

mod go;
mod node;
mod python;

use std::path::Path;
use std::process::Command;

use super::applications::{has_python, run_with_faults, with_python_client};
use crate::node::real_clients::is_installed;
use crate::process::{Node, Run, scratch};
use crate::test_ca::Authority;
use crate::three_nodes::{SHORT_TIMEOUT, ThreeNodes, peer_list};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const RUST_TARGET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/rust-client");
const TOKEN: &str = "the-token-of-these-tests";

/// Returns a command that runs a script of this folder.
fn script(program: &str, name: &str) -> Command {
    let mut command = with_python_client(program);
    command.arg(format!("{ROOT}/tests/cluster/clients/{name}")).env("CLIENT_TOKEN", TOKEN);
    command
}

/// Returns a command that runs Cargo in `dir`. Its builds share a folder, apart from those of the server.
fn cargo(dir: impl AsRef<Path>) -> Command {
    let mut command = Command::new("cargo");
    command.current_dir(dir).env("CARGO_TARGET_DIR", RUST_TARGET).env("CARGO_PROFILE_DEV_DEBUG", "false");
    command
}

/// Runs a group of scenarios with the clients of some languages on one cluster, which offers TLS and requires a token.
fn run_scenarios(group: &str, languages: &[&str], more_settings: &[(&str, &str)]) {
    if !has_python() {
        return;
    }
    if languages.contains(&"rust") {
        cargo(format!("{ROOT}/clients/rust")).run("build --locked --example driver").exits(0);
    }
    let dir = scratch();
    let go_driver = dir.path().join("go-driver");
    let has_go = languages.contains(&"go") && go::build_driver(&go_driver);
    let is_available = |language: &&str| match *language {
        "node" => node::has_node(),
        "go" => has_go,
        _ => true,
    };
    let languages: Vec<&str> = languages.iter().copied().filter(is_available).collect();
    if languages.is_empty() {
        return;
    }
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
    python.env("CERTIFICATES", dir.path()).env("RUST_DRIVER", format!("{RUST_TARGET}/debug/examples/driver"));
    // A race must fail the scenario, although nobody waits for the exit code of the driver.
    python.env("GORACE", "halt_on_error=1");
    python.env("GO_DRIVER", go_driver).args([group, &peer_list(&nodes.ports)]).args(languages);
    run_with_faults(&mut python, &mut nodes);
}

#[test]
fn the_python_and_node_clients_handle_calls_tokens_tls_and_stale_connections() {
    run_scenarios("calls", &["python", "asyncio", "node"], &[]);
}

#[test]
#[ignore = "long run"]
fn the_rust_client_handles_calls_tokens_tls_and_stale_connections() {
    run_scenarios("calls", &["rust"], &[]);
}

#[test]
#[ignore = "long run"]
fn the_go_client_handles_calls_tokens_tls_and_stale_connections() {
    run_scenarios("calls", &["go"], &[]);
}

#[test]
#[ignore = "long run"]
fn the_python_and_node_clients_have_locks_maps_snapshots_and_hooks() {
    run_scenarios("services", &["python", "asyncio", "node"], &[("HISTORY", "1h")]);
}

#[test]
#[ignore = "long run"]
fn the_rust_and_go_clients_have_locks_maps_snapshots_and_hooks() {
    run_scenarios("services", &["rust", "go"], &[("HISTORY", "1h")]);
}

#[test]
#[ignore = "long run"]
fn the_python_and_node_clients_avoid_a_silent_node() {
    run_scenarios("silence", &["python", "asyncio", "node"], &[]);
}

#[test]
#[ignore = "long run"]
fn all_clients_repeat_writes_that_take_effect_once() {
    run_scenarios("repeats", &["python", "asyncio", "node", "rust", "go"], &[]);
}

#[test]
fn the_python_and_node_clients_are_not_misled_by_gateways() {
    run_scenarios("gateways", &["python", "asyncio", "node"], &[]);
}

#[test]
#[ignore = "long run"]
fn the_rust_client_avoids_a_silent_node_and_is_not_misled_by_gateways() {
    for group in ["silence", "gateways"] {
        run_scenarios(group, &["rust"], &[]);
    }
}

#[test]
#[ignore = "long run"]
fn all_clients_outlast_restarts_freezes_and_kills() {
    run_scenarios("faults", &["python", "asyncio", "node", "rust", "go"], &[SHORT_TIMEOUT]);
}

#[test]
#[ignore = "long run"]
fn no_client_reports_an_applied_write_as_not_sent_when_its_node_is_killed() {
    run_scenarios("kill", &["python", "asyncio", "node", "rust", "go"], &[SHORT_TIMEOUT]);
}

#[test]
#[ignore = "long run"]
fn the_rust_examples_place_an_order_once_and_elect_a_leader() {
    if !has_python() {
        return;
    }
    cargo(format!("{ROOT}/clients/rust")).run("build --locked --example order --example leader").exits(0);
    let mut nodes = ThreeNodes::start(&[SHORT_TIMEOUT]);
    let mut python = script("python3", "rust_examples.py");
    python.args([format!("{RUST_TARGET}/debug/examples"), peer_list(&nodes.ports)]);
    run_with_faults(&mut python, &mut nodes);
}

/// Returns the example in the README of a client, with `node` in place of each of its nodes.
fn example(client: &str, language: &str, node: &Node) -> String {
    example_in(&format!("clients/{client}/README.md"), language, node)
}

/// Returns the first block of a language on a page, with `node` in place of each of its nodes.
fn example_in(page: &str, language: &str, node: &Node) -> String {
    let text = std::fs::read_to_string(format!("{ROOT}/{page}")).expect("the page exists");
    let (_, rest) = text.split_once(&format!("```{language}\n")).expect("an example");
    let (source, _) = rest.split_once("```").expect("its end");
    with_port_of(node, source)
}

fn with_port_of(node: &Node, source: &str) -> String {
    let port = format!(":{}", node.port);
    source.replace(":8081", &port).replace(":8082", &port).replace(":8083", &port)
}

/// Cargo fetches the last commit, so this does not see uncommitted changes of the client.
#[test]
#[ignore = "long run"]
fn a_new_project_adds_the_rust_client_from_git_and_runs_its_example() {
    let git = Path::new(ROOT).join(".git");
    if !is_installed("a full git clone", git.exists() && !git.join("shallow").exists()) {
        return;
    }
    let dir = scratch();
    let project = dir.path().join("service");
    cargo(dir.path()).run("new --vcs none service").exits(0);
    // With the client's lock file, a new release of a dependency cannot fail this test.
    std::fs::copy(format!("{ROOT}/clients/rust/Cargo.lock"), project.join("Cargo.lock")).expect("a scratch file");
    let git_url = format!("file://{ROOT}");
    let dependencies = format!(
        "kvstore-client = {{ git = {git_url:?} }}\n\
         futures-util = {{ version = '0.3', default-features = false }}\n\
         tokio = {{ version = '1', features = ['macros', 'rt-multi-thread'] }}\n"
    );
    let manifest = std::fs::read_to_string(project.join("Cargo.toml")).expect("a manifest");
    std::fs::write(project.join("Cargo.toml"), manifest + &dependencies).expect("a scratch file");

    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    std::fs::write(project.join("src/main.rs"), example("rust", "rust", &node)).expect("a scratch file");
    assert_eq!(cargo(&project).run("run").exits(0).out(), "Alice\n1\nuser:1\n");
}
