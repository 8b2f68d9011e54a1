//! Tests of transactions that commit together, and of transactions beside a frozen member.

use std::collections::BTreeSet;

use super::*;
use crate::base::history::windows::Windows;
use crate::base::limits::GROUP_VALUE_BYTES_MAX;
use crate::node::api::prefix_rules::PrefixRules;
use crate::rt::reload::Latest;

fn order(receipt: impl ToString) -> String {
    let receipt = format!("order/{}", receipt.to_string());
    txn([json!({"key": "stock", "by": -1, "min": 0}), json!({"key": receipt, "value": "1", "if": "absent"})])
}

/// Sends each request on a connection of its own, all at once, and returns the responses.
fn rush(cluster: &TestCluster, node: u16, requests: impl Iterator<Item = String>) -> Vec<String> {
    let clients: Vec<_> = requests.map(|request| start_client(cluster, node, vec![request])).collect();
    while clients.iter().any(|responses| responses.borrow().is_empty()) {
        cluster.world.run_for(Duration::from_millis(10));
    }
    clients.iter().flat_map(|responses| responses.take()).collect()
}

fn body_of(response: &str) -> Value {
    serde_json::from_str(response.strip_prefix("200 ").expect(response)).unwrap()
}

/// Returns the stock that each successful order has left, with the version that both of its writes have.
fn placed(responses: &[String]) -> BTreeSet<(i64, String)> {
    let describe = |response: &String| {
        let items = &body_of(response)["items"];
        assert_eq!(items[0]["version"], items[1]["version"]);
        (balances(response)[0], items[0]["version"].as_str().unwrap().to_owned())
    };
    responses.iter().filter(|response| !response.starts_with("412")).map(describe).collect()
}

#[test]
#[ignore = "long run"]
fn each_transaction_of_a_group_has_its_own_conditions_answer_and_version() {
    on_every_kind_of_node(|cluster, node| {
        cluster.request(node, &post("/incr?key=stock&by=20", ""));
        // Each order is sent twice, and there are more of them than the stock has.
        let placed = placed(&rush(cluster, node, (0..60).map(|number| order(number / 2))));
        assert!(placed.iter().map(|(stock, _)| *stock).eq(0..20), "{placed:?}");
        assert!(placed.iter().is_sorted_by(|less, more| less.1 > more.1), "{placed:?}");
        assert_eq!(cluster.request(node, &get("/scan?prefix=order/&count")).trim(), r#"200 {"count":20}"#);
        assert!(cluster.metric(node, "merged_transactions") >= 8);
    });
}

#[test]
#[ignore = "long run"]
fn history_and_reads_of_the_past_show_every_transaction_of_a_group() {
    let mut cluster = with_majorities(1);
    let windows = Windows::new(Duration::from_secs(3600), &[].into());
    let rules = Latest::new(PrefixRules::new(&[].into()).with_history(windows));
    cluster.adjust = Box::new(move |config| config.prefix_rules = Some(rules.clone()));
    let cluster = cluster.started();
    cluster.world.run_for(Duration::from_secs(5));
    cluster.request(A, &post("/incr?key=stock&by=12", ""));
    let placed = placed(&rush(&cluster, A, (0..12).map(order)));
    assert!(cluster.metric(A, "merged_transactions") >= 8);
    // The second time, the records have been released.
    for _ in 0..2 {
        let history = cluster.request(B, &get("/history?key=stock"));
        for (stock, version) in &placed {
            assert!(history.contains(version), "{version} is not in {history}");
            let rows = body_of(&cluster.request(C, &get(&format!("/scan?at={version}"))));
            assert_eq!(rows["stock"], stock.to_string());
            assert_eq!(rows.as_object().unwrap().len() as i64, 1 + 12 - stock, "{rows}");
        }
        cluster.world.run_for(Duration::from_secs(6));
    }
}

#[test]
fn transactions_that_a_group_cannot_decide_run_alone() {
    let cluster = with_majorities(1).started();
    cluster.request(A, &post("/incr?key=stock&by=100", ""));
    cluster.request(A, &put("large", &"x".repeat(GROUP_VALUE_BYTES_MAX + 1)));
    cluster.request(A, &put_with("if=absent&ttl=1ms", "expired", "x"));
    let with_read = |key| txn([json!({"key": "stock", "by": -1}), json!({"key": key})]);
    let requests = (0..24).map(|number| match number % 8 {
        3 => with_read("large"),
        6 => with_read("expired"),
        _ => order(number),
    });
    let stock_of = |response: &String| body_of(response)["items"][0]["value"].to_string();
    let stocks: BTreeSet<String> = rush(&cluster, A, requests).iter().map(stock_of).collect();
    assert_eq!((stocks.len(), cluster.request(B, &get("/kv/stock")).as_str()), (24, "200 76"));
    assert!(cluster.metric(A, "merged_transactions") >= 12);
}

#[test]
fn transactions_succeed_once_a_frozen_member_is_suspect() {
    let cluster = with_majorities(1).started();
    cluster.world.end_stalls();
    cluster.request(A, &post("/incr?key=stock&by=40", ""));
    cluster.world.pause(ip_of(C));
    let transfers = (0..18).map(|number| transfer(2 * number, 2 * number + 1));
    for response in rush(&cluster, A, transfers.chain((0..40).map(order))) {
        assert!(response.starts_with("200"), "{response}");
    }
}

#[test]
fn a_transaction_that_times_out_before_that_names_the_frozen_member() {
    let mut cluster = with_majorities(1);
    cluster.adjust = Box::new(|config| config.cluster.as_mut().unwrap().timeout = Duration::from_millis(500));
    let cluster = cluster.started();
    cluster.world.end_stalls();
    cluster.world.pause(ip_of(C));
    let mut failed = rush(&cluster, A, (0..18).map(|number| transfer(2 * number, 2 * number + 1)));
    failed.retain(|response| !response.starts_with("200"));
    assert!(!failed.is_empty());
    for response in failed {
        assert!(response.starts_with("503") && response.contains("member c:1 did not answer"), "{response}");
    }
}
