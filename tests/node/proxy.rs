//! The names by which a proxy may call a node. The files in `deploy/proxy` are tested in `tests/cluster/proxies`.

use crate::process::{Node, scratch};

/// Members and proxies reach a node by this name, and so may a client on its machine.
#[test]
fn the_advertised_name_is_accepted_as_host() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-advertise", "KV.example:8081"]);
    let mut client = node.connect();
    for (host, status) in [("kv.example", 200), ("other.example", 421)] {
        assert_eq!(client.request("PUT /kv/a", &format!("Host: {host}"), "x").expect("an answer").status, status);
    }
}
