//! Directories with history.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use super::{assert_matches_listing, for_each_format, lock_ports, members_with, rows, write_more};
use crate::process::{Node, has_room_for_history};
use crate::three_nodes::wait_until;

const PAST_LISTING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/stored/format11/three-history-past.txt");

/// Returns the query for the time of the earlier listing, unless that lies outside the longest window.
fn past_query() -> Option<String> {
    let text = std::fs::read_to_string(PAST_LISTING).expect("a listing");
    let at_ms: u64 = text.split(['=', '\n']).nth(1).and_then(|time| time.parse().ok()).expect("a time");
    let age = (UNIX_EPOCH + Duration::from_millis(at_ms)).elapsed().ok()?;
    (60..3649 * 24 * 3600).contains(&age.as_secs()).then(|| format!("?at={at_ms}"))
}

#[test]
#[ignore = "long run"]
fn three_nodes_with_history() {
    for_each_format("three-history", |dir, mut present| {
        let _turn = lock_ports();
        // The fixture has no stored windows, and its first start has lost the setting.
        for node in members_with(dir, ("COMPRESSION", "lz4")) {
            wait_for_warning(&node);
        }
        let nodes = members_with(dir, ("HISTORY", "3650d"));
        assert_matches_listing(&nodes[0], "?r=3", &present);
        write_more(&nodes[1], "?w=3", &mut present);
        assert_matches_listing(&nodes[2], "?r=1", &present);
        match past_query().filter(|_| has_room_for_history()) {
            Some(query) => assert_matches_listing(&nodes[2], &query, &rows(Path::new(PAST_LISTING))),
            None => println!("skipped: the past of the fixture is out of reach"),
        }
    });
}

fn wait_for_warning(node: &Node) {
    wait_until("the status names the grace", || {
        let status = node.run("status").out();
        if status.contains("will be erased in 2") { Ok(()) } else { Err(status) }
    });
}

#[test]
fn a_node_with_a_window_in_its_grace() {
    for_each_format("one-grace", |dir, present| {
        let start = |settings: &[(&str, &str)]| Node::start(&dir.join("1"), settings, &[]);
        let earlier_values = || {
            let node = start(&[("HISTORY", "3650d")]);
            let listed = node.run("history slip").exits(0).out();
            assert!(node.stop().success());
            ["before", "during"].map(|value| listed.contains(value))
        };
        let node = start(&[]);
        assert_matches_listing(&node, "", &present);
        wait_for_warning(&node);
        assert!(node.stop().success());
        if past_query().is_none() {
            return println!("skipped: the past of the fixture is out of reach");
        }
        assert_eq!(earlier_values(), [true; 2]);
        assert!(start(&[("HISTORY", "off")]).stop().success());
        assert_eq!(earlier_values(), [false; 2]);
    });
}
