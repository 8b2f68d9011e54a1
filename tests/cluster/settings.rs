//! Tests that the settings in force are visible, and that they outlast their removal where that would destroy data.

use serde_json::Value;

use crate::process::{Node, Run, scratch};
use crate::three_nodes::{log, peer_list, ports, start_member, wait_for_health, wait_for_log, wait_until};

/// Returns the source and the value of a setting.
fn setting(node: &Node, name: &str) -> String {
    let report: Value = serde_json::from_slice(&node.request("GET /config", "", "").body).expect("JSON");
    ["source", "value"].map(|field| report["settings"][name][field].as_str().expect("the field is there")).join(" ")
}

#[test]
fn members_that_differ_are_named_and_a_vote_is_a_source() {
    let dir = scratch();
    let ports = ports::<2>();
    let peers = peer_list(&ports);
    let one =
        start_member(dir.path(), "a", ports[0], &[("CLUSTER_CONSISTENCY", "one")], &["-cores", "1", "-peers", &peers]);
    let flags = ["-cores", "1", "-peers", &peers];
    let two = start_member(dir.path(), "b", ports[1], &[("HISTORY", "60m")], &flags);
    for (node, notes) in [(&one, 0), (&two, 1)] {
        wait_for_health(node, 200, "ok");
        assert_eq!(log(node).matches("use a third member").count(), notes);
    }
    wait_until("status advises a third member", || {
        let text = two.run(&format!("status -url localhost:{}", two.port)).text();
        text.contains("use a third member").then_some(()).ok_or(text)
    });
    assert_eq!(setting(&one, "CLUSTER_WRITE_QUORUM"), "environment 1");
    assert_eq!(setting(&two, "CLUSTER_WRITE_QUORUM"), "default 2");
    assert_eq!(setting(&two, "HISTORY"), "environment 1h0m0s");
    assert_eq!(setting(&two, "CLUSTER_VIRTUAL_NODES"), "default 10");
    one.run(&format!("config -url {peers}")).exits(0).says("* HISTORY").says("\n  KVSTORE_PEERS");
    wait_until("status names both settings once, and succeeds", || {
        let status = one.run(&format!("status -url {peers}"));
        let counts =
            ["same HISTORY", "same CLUSTER_CONSISTENCY", "RULES"].map(|part| status.out().matches(part).count());
        if status.status.success() && counts == [1, 1, 0] { Ok(()) } else { Err(status.text()) }
    });
    one.run("cluster set virtual-nodes=12").exits(0);
    assert_eq!(setting(&one, "CLUSTER_VIRTUAL_NODES"), "vote 12");
    assert_eq!(setting(&one, "CLUSTER_PLACES"), "vote ");
    two.kill();
    one.run(&format!("config -json -url {peers}")).exits(3).says("\"vote\"");
}

#[test]
fn the_settings_need_the_admin_token_and_show_no_token() {
    const CLIENT: &str = "client-0123456789abcdef";
    const ADMIN: &str = "admin-0123456789abcdef";
    let dir = scratch();
    std::fs::write(dir.path().join(".env"), format!("CLIENT_TOKEN={CLIENT}\nADMIN_TOKEN={ADMIN}")).unwrap();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    node.command().env("CLIENT_TOKEN", CLIENT).run("config").exits(3).says("set ADMIN_TOKEN");
    let shown = node.command().env("ADMIN_TOKEN", ADMIN).run("config").exits(0).says("file .env:2");
    assert!(!shown.text().contains("0123456789abcdef"), "{shown:?}");
}

#[test]
fn a_mistyped_exemption_and_a_lost_setting_destroy_nothing() {
    const RULES: (&str, &str) = ("PREFIX_RULES_FILE", "rules");
    let dir = scratch();
    let write_rules =
        |line: &str| std::fs::write(dir.path().join("rules"), format!("prefix=a/ ttl=1h\n{line}")).unwrap();
    let expires = |node: &Node| {
        assert_eq!(node.request("PUT /kv/a/b/key", "", "value").status, 200);
        node.request("GET /kv/a/b/key", "", "").field("x-kv-ttl").is_some()
    };
    write_rules("prefix=a/b/ ttl=none");
    let node = Node::start(dir.path(), &[RULES, ("GC_GRACE", "2000h")], &["-cores", "1"]);
    write_rules("prefix=a/bb/ ttl=none");
    wait_for_log(&node, "prefix rules were read again");
    assert!(!expires(&node));
    node.kill();

    let node = Node::start(dir.path(), &[RULES], &["-cores", "1"]);
    assert!(!expires(&node));
    assert_eq!(setting(&node, "GC_GRACE"), "directory 2000h0m0s");
    node.kill();

    write_rules("prefix=a/b/ ttl=1h");
    let node = Node::start(dir.path(), &[RULES, ("GC_GRACE", "240h")], &["-cores", "1"]);
    assert!(expires(&node));
    assert_eq!(setting(&node, "GC_GRACE"), "environment 240h");
}
