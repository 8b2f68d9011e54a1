//! A directory with the positions of watches, and a token that its program has issued.

use super::{assert_matches_listing, for_each_format};
use crate::compat::watch::watch;
use crate::process::Node;

#[test]
fn the_token_of_an_earlier_release_gets_the_state() {
    for_each_format("one-watched", |dir, present| {
        let node = Node::start(&dir.join("1"), &super::SETTINGS, &[]);
        assert_matches_listing(&node, "", &present);
        let token = node.request("GET /kv/token", "", "").text();
        let mut lines = watch(&node, &format!("after={token}"));
        assert_eq!(lines.next().expect("a line")["reason"], "bad_token");
        assert!(lines.take_while(|line| line["state"] != "end").any(|line| line["key"] == "token"));
    });
}
