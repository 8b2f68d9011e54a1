//! The tests that only the Python client has.

use super::super::applications::{has_python, with_python_client};
use super::{TOKEN, example, script};
use crate::process::{Node, output, scratch};
use crate::three_nodes::peer_list;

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
fn the_example_of_the_python_client_runs() {
    if !has_python() {
        return;
    }
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let mut python = with_python_client("python3");
    python.args(["-c", &example("python", "python", &node)]);
    assert_eq!(output(&mut python).exits(0).out(), "Alice\n1\nuser:1\n");
}
