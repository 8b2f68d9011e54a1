//! Directories with the intents and records of transactions.

use super::{check_single_node, for_each_format, manifest_format};

#[test]
fn a_node_that_was_killed_in_the_middle_of_transactions() {
    check_single_node("one-transactions");
}

#[test]
#[ignore = "long run"]
fn a_node_with_transactions_and_many_sorted_runs() {
    for_each_format("one-runs-transactions", |dir, _| assert_eq!(manifest_format(&dir.join("1/data")), Some(6)));
    check_single_node("one-runs-transactions");
}
