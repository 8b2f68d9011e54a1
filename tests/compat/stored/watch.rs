//! A directory with the positions of watches, and a token that its program has issued.

use serde_json::Value;

use super::{assert_matches_listing, for_each_format};
use crate::compat::watch::watch;
use crate::process::Node;

#[test]
fn a_stored_position_resumes_its_watch() {
    for_each_format("one-watched", |dir, present| {
        let node = Node::start(&dir.join("1"), &super::SETTINGS, &[]);
        assert_matches_listing(&node, "", &present);
        let token = node.request("GET /kv/token", "", "").text();
        let is_event = |line: &Value| line["key"].is_string() || line["state"].is_string();
        let first = watch(&node, &format!("after={token}")).find(is_event).expect("a line");
        if first["reason"] == "clock_set_back" {
            return eprintln!("skipped: the fixture is from the future");
        }
        assert_eq!(first["key"], "token", "{first}");
    });
}
