//! Directories with a group separator: their keys stay where they are.

use super::{assert_matches_listing, for_each_format, lock_ports, members, write_more};

/// With N = 2 and two shards, a key is found only where its group has placed it.
#[test]
fn three_nodes_with_key_groups() {
    for_each_format("three-groups", |dir, mut rows| {
        let _turn = lock_ports();
        let nodes = members(dir, "3");
        for node in &nodes {
            assert_matches_listing(node, "?r=1", &rows);
        }
        write_more(&nodes[1], "?w=2", &mut rows);
        assert_matches_listing(&nodes[2], "?r=2", &rows);
    });
}
