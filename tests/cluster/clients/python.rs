//! The tests that only the Python client has.

use super::super::applications::{has_python, run_with_faults, with_python_client};
use super::{ROOT, TOKEN, script, with_port_of};
use crate::node::real_clients::is_installed;
use crate::process::{Node, output, scratch};
use crate::three_nodes::{SHORT_TIMEOUT, ThreeNodes, peer_list};

fn has_module(name: &str) -> bool {
    let ended = with_python_client("python3").args(["-c", &format!("import {name}")]).output();
    is_installed(&format!("Python's {name}"), ended.is_ok_and(|ended| ended.status.success()))
}

#[test]
fn pip_installs_the_python_client_from_both_of_its_folders() {
    if !has_python() || !has_module("pip") || !has_module("hatchling") {
        return;
    }
    for folder in ["clients/python", "docs/examples"] {
        let dir = scratch();
        let mut pip = with_python_client("python3");
        pip.args("-m pip install --no-index --no-deps --no-build-isolation --target".split(' '));
        output(pip.arg(dir.path()).arg(format!("{ROOT}/{folder}"))).exits(0);
        for file in ["kvstore/__init__.py", "kvstore/py.typed"] {
            assert!(dir.path().join(file).exists(), "{folder} has not installed {file}");
        }
    }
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
fn both_python_clients_check_arguments_and_responses_and_end_their_leases() {
    if !has_python() {
        return;
    }
    let dir = scratch();
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN", TOKEN)], &["-cores", "1"]);
    output(script("python3", "both_pythons.py").env("NODE", peer_list(&[node.port]))).exits(0);
}

#[test]
fn greenlets_share_a_python_client() {
    if !has_python() || !has_module("gevent") {
        return;
    }
    let dir = scratch();
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN", TOKEN)], &["-cores", "1"]);
    output(script("python3", "with_gevent.py").env("NODE", peer_list(&[node.port]))).exits(0);
}

#[test]
#[ignore = "long run"]
fn the_wallet_example_debits_exactly_while_members_are_killed_and_frozen() {
    if !has_python() {
        return;
    }
    let mut nodes = ThreeNodes::start(&[SHORT_TIMEOUT]);
    run_with_faults(script("python3", "wallet_example.py").arg(peer_list(&nodes.ports)), &mut nodes);
}

#[test]
fn the_examples_of_the_python_client_run() {
    if !has_python() {
        return;
    }
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let readme = std::fs::read_to_string(format!("{ROOT}/clients/python/README.md")).expect("the page exists");
    let blocks = readme.split("```python\n").skip(1).map(|rest| rest.split_once("```").expect("its end").0);
    let program = with_port_of(&node, &blocks.collect::<String>());
    let printed = "Alice\n1\nuser:1\nuser:1\nb'Alice' True\n";
    assert_eq!(output(with_python_client("python3").args(["-c", &program])).exits(0).out(), printed);
}
