//! Workloads on real nodes against the alert rules, the dashboard and the status page, which must all agree.
//!
//! The shell recipes of the manual are checked against the rules too, in `recipes`.

mod backups;
pub(crate) mod promtool;

use self::promtool::{Expected, Workload};
use crate::cluster::browser::Browser;
use crate::cluster::six_nodes::SixNodes;
use crate::process::Node;
use crate::three_nodes::{ThreeNodes, get, wait_until};

fn scrape<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Vec<String> {
    let page = |node| get(node, "/metrics?format=prometheus").1;
    nodes.into_iter().map(page).collect()
}

/// Waits until each node is ready, and returns their metrics.
fn scrape_when_ready(nodes: &[&Node]) -> Vec<String> {
    let mut pages = Vec::new();
    wait_until("ready", || {
        pages = scrape(nodes.iter().copied());
        let other = pages.iter().find(|page| !page.contains("\nkvstore_ready 1\n"));
        other.map_or(Ok(()), |page| Err(page.clone()))
    });
    pages
}

/// Sends a request such as `PUT /kv/a`, checks its status, and returns the version in the answer.
fn expect_status(node: &Node, request: &str, headers: &str, status: u16) -> String {
    let mut client = node.connect();
    client.send(&crate::client::request(request, headers, "")).expect("the node reads");
    let answer = client.answer_head().expect("an answer");
    assert_eq!(answer.status, status, "{request}");
    answer.field("x-kv-version").unwrap_or_default().to_owned()
}

/// A holder takes and renews a lock, while others try to take it, wait for it and watch it.
fn contend_for_a_lock(holder: &Node, other: &Node) {
    let first = expect_status(holder, "PUT /kv/lock?if=absent&ttl=1h", "", 200);
    let second = expect_status(holder, &format!("PUT /kv/lock?if={first}&ttl=1h"), "", 200);
    expect_status(other, "PUT /kv/lock?if=absent&ttl=1h", "", 412);
    expect_status(other, &format!("DELETE /kv/lock?if={first}"), "", 412);
    let outdated = format!("If-Match: \"{first}\"\r\n");
    expect_status(other, "GET /kv/lock?r=2", &outdated, 412);
    expect_status(other, "GET /kv/lock?r=3&wait=1s", "If-None-Match: *\r\n", 304);
    expect_status(other, "GET /watch?key=lock", "", 200);
    expect_status(holder, &format!("DELETE /kv/lock?if={second}"), "", 200);
    expect_status(other, "GET /kv/lock?r=2", "", 404);
    expect_status(other, "GET /kv/nothing?wait=1s", "", 404);
}

/// Runs a workload once, and again until the status page shows all the `words`, because the page shows only rates.
fn run_until_shown(browser: &mut Option<Browser>, words: &[&str], workload: impl Fn()) {
    wait_until("shown", || {
        workload();
        let Some(browser) = browser else {
            return Ok(());
        };
        let text = browser.run("document.body.innerText").to_string();
        let is_shown = words.iter().all(|word| text.contains(word));
        is_shown.then_some(()).ok_or(text)
    });
}

#[test]
#[ignore = "long run"]
fn a_contended_lock_fires_no_alert_and_failed_requests_do() {
    let mut cluster = ThreeNodes::start(&[]);
    let mut browser = Browser::start_without_cpu_shortage();
    // The chart of errors stays red for five minutes after an error.
    let has_shown_errors = |browser: &mut Browser| browser.run("!!document.querySelector('.charts .bad')");
    let nodes = [0, 1, 2].map(|at| cluster.node(at));
    let before = scrape_when_ready(&nodes);
    if let Some(browser) = &mut browser {
        browser.open(cluster.port(0), "/ui");
    }
    run_until_shown(&mut browser, &["p50 ", "nothing needs doing"], || {
        contend_for_a_lock(nodes[0], nodes[1]);
    });
    assert_ne!(browser.as_mut().map(has_shown_errors), Some(true.into()));
    let lock = Workload::without_alerts("a contended lock", before, scrape(nodes));

    cluster.kill(2);
    cluster.wait_until_failure_detected();
    let node = cluster.node(0);
    let before = scrape([node]);
    run_until_shown(&mut browser, &["failed write", "failed read"], || {
        for request in ["PUT /kv/a", "GET /kv/a"] {
            expect_status(node, request, "", 200);
            expect_status(node, &format!("{request}?consistency=all"), "", 503);
        }
    });
    assert_ne!(browser.as_mut().map(has_shown_errors), Some(false.into()));
    let outage = Workload {
        expected: Expected {
            alerts: &["KvstoreErrors", "KvstorePeerDown", "KvstoreReadErrors"],
            failed_share: Some(0.5),
        },
        ..Workload::without_alerts("requests for all replicas", before, scrape([node]))
    };
    promtool::check(&[lock, outage]);
}

/// The move is so slow that it still runs when the nodes are scraped.
#[test]
#[ignore = "long run"]
fn replacing_a_member_fires_no_alert() {
    let mut six_members = SixNodes::start(&[("MOVE_RATE", "1KB")]);
    six_members.start_node(3);
    let before = scrape([0, 1, 2, 3].map(|at| six_members.node(at)));
    six_members.assert_command(0, "replace @2 @3 -detach", 0, "epoch 2: moving.");
    six_members.wait_until_healthy(&[0, 1, 2, 3]);
    let mut after = scrape_when_ready(&[0, 1].map(|at| six_members.node(at)));
    after.extend(scrape([2, 3].map(|at| six_members.node(at))));
    for page in &after[2..] {
        assert!(page.contains("\nkvstore_ready 0\n"), "{page}");
    }
    promtool::check(&[Workload::without_alerts("a removal", before, after)]);
}

#[test]
#[ignore = "long run"]
fn the_rules_pass_their_own_test() {
    promtool::test_rules(&promtool::shipped_file("prometheus/rules-test.yml"));
}
