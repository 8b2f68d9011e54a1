//! A node goes back to the previous release, compacts there, and returns.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::compat::rolling::previous_release;
use crate::process::{Node, command, command_of, free_port, scratch};
use crate::three_nodes::get;

const CUSTOMERS: usize = 60;

type Model = BTreeMap<String, String>;

/// Adds an order to every other customer, and deletes an earlier one of every third.
fn write_orders(node: &Node, model: &mut Model, round: usize) {
    let post = |target: &str, body: &str| {
        let answer = node.connect().post(target, body.as_bytes()).expect("an answer");
        assert_eq!(answer.status, 200, "{target}");
    };
    let mut items = Vec::new();
    for customer in (0..CUSTOMERS).step_by(2) {
        let key = format!("orders/{customer:02}/{round}");
        items.push(json!({"key": key, "value": key}));
        model.insert(key.clone(), key);
    }
    post("/batch", &json!({"items": items}).to_string());
    for customer in (0..CUSTOMERS).step_by(6) {
        let key = format!("orders/{customer:02}/{}", round - 1);
        post(&format!("/delete?key={key}"), "");
        model.remove(&key);
    }
}

/// Scans the orders of each customer, and compares them with the model.
fn check_orders(node: &Node, model: &Model) {
    for customer in 0..CUSTOMERS {
        let prefix = format!("orders/{customer:02}/");
        let mut orders = model.clone();
        orders.retain(|key, _| key.starts_with(&prefix));
        let (_, found) = get(node, &format!("/scan?prefix={prefix}"));
        assert_eq!(serde_json::from_str::<Model>(&found).expect("rows"), orders);
    }
    for (key, value) in model {
        assert_eq!(get(node, &format!("/get?key={key}")), (200, value.clone()));
    }
}

/// Returns the number of blocks that scans of the customers without orders look at.
fn blocks_for_absent_orders(node: &Node) -> u64 {
    let blocks = || {
        let metrics: Value = serde_json::from_str(&get(node, "/metrics").1).expect("JSON");
        ["cache_hits", "cache_misses"].iter().map(|name| metrics[name].as_u64().expect(name)).sum::<u64>()
    };
    let before = blocks();
    for customer in (1..CUSTOMERS).step_by(2) {
        assert_eq!(get(node, &format!("/scan?prefix=orders/{customer:02}/")), (200, "{}\n".to_owned()));
    }
    blocks() - before
}

#[test]
fn tables_with_prefixes_survive_going_back_compacting_and_returning() {
    let Some(program) = previous_release() else { return };
    let dir = scratch();
    let mut model = Model::new();
    for (round, is_current) in [(1, true), (2, false), (3, true)] {
        let run = if is_current { command(dir.path()) } else { command_of(&program, dir.path()) };
        let node = Node::try_run(run, dir.path(), free_port(), &["-cores", "1"]).unwrap();
        check_orders(&node, &model);
        write_orders(&node, &mut model, round);
        node.run("compact").exits(0);
        check_orders(&node, &model);
        assert!(blocks_for_absent_orders(&node) < CUSTOMERS as u64 / 10, "round {round}");
        assert!(node.stop().success());
    }
}
