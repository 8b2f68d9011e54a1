//! Directories with the intents and records of transactions.

use super::reshard::reshard;
use super::{check_and_copy, check_single_node, for_each_format, manifest_format};
use crate::compat::rolling::released;
use crate::process::{Node, command_of};
use crate::three_nodes::ports;

#[test]
fn a_node_that_was_killed_in_the_middle_of_transactions() {
    check_single_node("one-transactions");
}

#[test]
fn a_node_with_transactions_and_many_sorted_runs() {
    for_each_format("one-runs-transactions", |dir, _| assert_eq!(manifest_format(&dir.join("1/data")), Some(6)));
    check_single_node("one-runs-transactions");
}

#[test]
fn release_0_9_refuses_the_directory_also_after_salvage_and_reshard() {
    let program = match released("5689e8a9") {
        Ok(program) => program,
        Err(why) => return println!("skipped: {why}"),
    };
    for_each_format("one-transactions", |dir, _| {
        let assert_refused = |cwd: &str| {
            let cwd = dir.join(cwd);
            let [port] = ports();
            let started = Node::try_run(command_of(&program, &cwd), &cwd, port, &["-cores", "1"]);
            let refusal = started.err().expect("it does not start");
            assert!(refusal.contains("format 4 is unknown"), "{refusal}");
            assert_eq!(manifest_format(&cwd.join("data")), Some(4));
        };
        assert_refused("1");
        check_and_copy(&dir.join("1"));
        assert_refused("1/new");
        reshard(&dir.join("1/new"), "3");
        assert_refused("1/new");
    });
}
