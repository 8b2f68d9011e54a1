//! Directories with a group separator: their keys stay where they are, and released programs keep away from them.

use super::{assert_matches_listing, for_each_format, lock_ports, members, write_more};
use crate::compat::rolling::{RELEASED, released};
use crate::process::{Node, command_of, scratch};
use crate::three_nodes::{peer_list, ports};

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

#[test]
fn released_programs_refuse_a_member_and_a_directory_with_a_separator() {
    // Later releases know key groups.
    for commit in &RELEASED[..3] {
        let program = match released(commit) {
            Ok(program) => program,
            Err(why) => {
                println!("skipped: {why}");
                continue;
            }
        };
        let old_dir = scratch();
        let new_dir = scratch();
        let ports = ports::<2>();
        let flags = ["-cores", "1", "-peers", &peer_list(&ports)];
        let start_old = |dir, port| Node::try_run(command_of(&program, dir), dir, port, &flags);
        let _old = start_old(old_dir.path(), ports[0]).expect("it starts");
        let settings = [("KEY_GROUP_SEPARATOR", "::")];
        let mut new = Node::try_start(new_dir.path(), ports[1], &settings, &flags).expect("it starts");
        assert!(new.has_printed("differs in group-separator"), "{}", new.printed());
        new.kill();
        let refusal = start_old(new_dir.path(), ports[1]).err().expect("it does not start");
        assert!(refusal.contains("written in format 3"), "{refusal}");
    }
}
