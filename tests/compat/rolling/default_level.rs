//! The upgrade of a cluster that has chosen no level, and so has W = R = 1 in 0.17.0.

use serde_json::Value;

use super::{MixedCluster, previous_release};
use crate::process::{Node, command, command_of};
use crate::three_nodes::{get, peer_list, put};

fn quorums(node: &Node) -> String {
    let status: Value = serde_json::from_str(&get(node, "/cluster").1).expect("JSON");
    format!("W={} R={}", status["w"], status["r"])
}

#[test]
#[ignore = "long run"]
fn each_upgraded_member_uses_a_majority_and_a_repair_ends_the_upgrade() {
    let Some(old) = previous_release() else {
        return;
    };
    let mut mixed = MixedCluster::new();
    let peers = peer_list(&mixed.ports);
    let flags = ["-cores", "1", "-peers", &peers];
    for at in 0..3 {
        let program = command_of(&old, &mixed.cwd(at));
        mixed.launch(at, program, &flags).expect("the node starts");
    }
    mixed.wait_until_healthy();
    for at in 0..3 {
        assert_eq!(quorums(mixed.node(at)), "W=1 R=1");
        put(mixed.node(at), "/put", &format!("old{at}"), "v");
        mixed.stop(at);
        let program = command(&mixed.cwd(at));
        mixed.launch(at, program, &flags).expect("the node starts");
        mixed.wait_until_healthy();
        assert_eq!(quorums(mixed.node(at)), "W=2 R=2");
        for count in 0..20 {
            let value = format!("{at}.{count}");
            put(mixed.node(at), "/put", "k", &value);
            assert_eq!(get(mixed.node(0), "/get?key=k"), (200, value.clone()));
            assert_eq!(get(mixed.node(2), "/get?key=k&consistency=quorum"), (200, value));
        }
    }
    mixed.node(0).run(&format!("repair -url {peers}")).exits(0);
    for node in mixed.running() {
        assert_eq!(get(node, "/scan?prefix=old").1, "{\"old0\":\"v\",\"old1\":\"v\",\"old2\":\"v\"}\n");
    }
}
