//! Tests that clients can neither see nor change transaction records.

use super::*;
use crate::base::hash::KeyHash;
use crate::base::record::{Entry, Row, State};
use crate::base::version::Version;
use crate::node::tests::stored_rows::with_store;

/// The value is no valid record, so the node itself leaves it alone.
const RECORD: Row<'static> = Row {
    key: b"\xff1234/678",
    entry: Entry { version: Version { hlc: 1, origin: 0 }, state: State::Live { value: b"hidden", text: true } },
};

#[test]
fn no_request_shows_or_deletes_a_record() {
    let node = TestNode::new(1, 1, 1);
    with_store(&node.world, SERVER, config(1).store, async |store| store.write(&[RECORD], 0).unwrap());
    node.boot(1);
    let only_a = "200 {\"a\":\"1\"}\n";
    node.assert_pipelined(&[
        (put("a", "1"), "200 "),
        (get("/scan"), only_a),
        (get("/scan?end=%ff%ff"), only_a),
        (get("/scan?reverse&limit=1"), only_a),
        (get("/scan?prefix=%ff"), "200 {}\n"),
        (get("/scan?start=%ff1&reverse"), "200 {}\n"),
        (get("/scan?count"), r#"200 {"count":1}"#),
        (get("/scan?delimiter=/&keys"), r#"200 {"prefixes":[],"keys":["a"]}"#),
        (get("/mget?key=a&key=%ff1234/678"), only_a),
        (get("/get?key=%ff1234/678"), "404 "),
        (get("/kv/%ff1234/678"), "404 "),
        (get("/kv/%ff1234/678?wait=10ms"), "404 "),
        (post("/expire?key=%ff1234/678&ttl=1s", ""), "4"),
        (post("/delete?key=%ff1234/678", ""), "200 "),
        (post("/delete?prefix=%ff", ""), r#"200 {"deleted":0"#),
    ]);
    for query in ["prefix=", "prefix=%ff", "prefix=%ff1", "key=%ff1234/678"] {
        let state = node.client(async |client: &mut Client| {
            client.send(get(&format!("/watch?{query}")).as_bytes()).await;
            client.receive_for(Duration::from_millis(200)).await
        });
        let state = String::from_utf8_lossy(&state);
        assert!(state.contains("\"end\"") && !state.contains("hidden"), "{query}: {state}");
    }
    with_store(&node.world, SERVER, config(1).store, async |store| {
        let found = store.get_from_disk(RECORD.key, KeyHash::of(RECORD.key));
        assert_eq!(found.await.unwrap(), Some(RECORD.entry.to_owned()));
    });
}
