//! `CLUSTER_SECRET_FILE`.

use super::*;
use crate::node::tokens::wait_for_access_warnings;
use crate::process::{command, output, scratch};
use crate::three_nodes::{log, peer_list, ports, start_member, wait_for_health, wait_for_log, wait_until};

const OLD: &str = "the old cluster secret";
const NEW: &str = "the new cluster secret";

#[test]
fn a_file_works_beside_the_setting_and_a_bad_line_spares_the_others() {
    let scratch = scratch();
    let dir = scratch.path();
    let [first, second, unused] = ports();
    let flags = ["-cores", "1", "-peers", &peer_list(&[first, second])];
    let file = write_private(dir, "secrets", &format!("\u{feff}{OLD}\r\n{NEW}\r\n"));
    let node = start_member(dir, "a", first, &[("CLUSTER_SECRET_FILE", &file), ("CLIENT_TOKEN", WRITER)], &flags);
    write_private(dir, "secrets", &format!("{OLD}\nhush"));
    wait_for_log(&node, "secrets:2 is shorter than 16 bytes");
    assert_eq!(json(&send(&node, "GET /metrics", ""))["reload_failed"], 1);
    let other = start_member(dir, "b", second, &[("CLUSTER_SECRET", OLD)], &flags);
    wait_for_health(&node, 200, "access_warning");
    wait_for_health(&other, 200, "ok");
    for (setting, why) in [("", "secrets:2 is shorter"), (OLD, "are both set")] {
        let settings = [("CLUSTER_SECRET_FILE", &*file), ("CLUSTER_SECRET", setting)];
        let refused = output(command(dir).envs(settings).args(["-port", &unused.to_string()]));
        let text = refused.err();
        assert!(!refused.status.success() && text.contains(why) && !text.contains("hush"), "{text}");
    }
}

#[test]
#[ignore = "long run"]
fn a_node_keeps_the_secrets_of_a_missing_file_and_refuses_every_member_once_none_is_left() {
    let scratch = scratch();
    let dir = scratch.path();
    let [first, second] = ports();
    let flags = ["-cores", "1", "-peers", &peer_list(&[first, second])];
    let file = write_private(dir, "secrets", OLD);
    let node = start_member(dir, "a", first, &[("CLUSTER_SECRET_FILE", &file)], &flags);
    let other = start_member(dir, "b", second, &[("CLUSTER_SECRET", OLD)], &flags);
    let statuses = || [&node, &other].map(|node| send(node, "PUT /kv/k?w=2", "v").status);
    wait_for_health(&node, 200, "ok");
    wait_for_health(&other, 200, "ok");
    fs::remove_file(&file).expect("it is ours");
    wait_for_access_warnings(&node, &["CLUSTER_SECRET_FILE missing"]);
    assert_eq!(statuses(), [200, 200]);

    write_private(dir, "secrets", "revoked");
    wait_for_access_warnings(&node, &["CLUSTER_SECRET_FILE empty"]);
    assert!(!statuses().contains(&200));
    wait_for_health(&other, 503, "mismatch");

    assert!(other.stop().success());
    let without_secret = start_member(dir, "b", second, &[], &flags);
    wait_for_health(&without_secret, 503, "mismatch");
    assert_ne!(send(&node, "PUT /kv/k?w=2", "v").status, 200);

    assert!(without_secret.stop().success());
    write_private(dir, "secrets", NEW);
    let _other = start_member(dir, "b", second, &[("CLUSTER_SECRET", NEW)], &flags);
    wait_for_health(&node, 200, "ok");
}

/// Gives the nodes these secrets, and waits until each has read its file for the `count`th time.
fn change(dir: &Path, nodes: &[Node], secrets: &[&str], count: usize) {
    write_private(dir, "secrets", &secrets.join("\n"));
    for node in nodes {
        wait_until("reloaded", || {
            let log = log(node);
            (log.matches("cluster secrets were read again").count() >= count).then_some(()).ok_or(log)
        });
    }
    // These requests follow any new proof on each link.
    nodes.iter().for_each(write_keys);
}

fn write_keys(node: &Node) {
    for key in 0..8 {
        let answer = send(node, &format!("PUT /kv/{}-{key}?w=3", node.port), "v");
        assert_eq!(answer.status, 200, "{}\n{}", answer.text(), log(node));
    }
}

#[test]
#[ignore = "long run"]
fn a_rotation_under_load_fails_no_request() {
    let scratch = scratch();
    let dir = scratch.path();
    let ports = ports::<3>();
    let flags = ["-cores", "1", "-peers", &peer_list(&ports)];
    let file = write_private(dir, "secrets", OLD);
    let settings = [("CLUSTER_SECRET_FILE", &*file)];
    let nodes = ports.map(|port| start_member(dir, &port.to_string(), port, &settings, &flags));
    nodes.iter().for_each(|node| wait_for_health(node, 200, "ok"));
    std::thread::scope(|scope| {
        let rotation = scope.spawn(|| {
            change(dir, &nodes, &[OLD, NEW], 1);
            change(dir, &nodes, &[NEW, OLD], 2);
            change(dir, &nodes, &[NEW], 3);
        });
        nodes.iter().cycle().take_while(|_| !rotation.is_finished()).for_each(write_keys);
    });
    let [first, _second, third] = nodes;
    assert!(!log(&first).contains("does not know"), "{}", log(&first));
    assert!(third.stop().success());
    let _third = start_member(dir, &ports[2].to_string(), ports[2], &[("CLUSTER_SECRET", OLD)], &flags);
    wait_for_log(&first, "does not know our cluster secret");
}
