//! Backups of a cluster that release 0.18.0 has grown through `-peers`, so that a former replica has kept rows.

use std::fs;
use std::path::{Path, PathBuf};

use kvstore::base::checksummed;
use serde_json::Value;

use super::restore::fill;
use crate::compat::rolling::previous_release;
use crate::process::{Node, Run, command, command_of, output, program, scratch};
use crate::three_nodes::{SHORT_TIMEOUT, get, peer_list, ports, wait_until};

/// Starts a member with N = 1 in the folder that is named after its port.
fn start(program: &Path, dir: &Path, port: u16, members: &[u16]) -> Node {
    let cwd = dir.join(port.to_string());
    fs::create_dir_all(&cwd).expect("scratch is writable");
    let mut run = command_of(program, &cwd);
    run.envs([("CLUSTER_REPLICATION_FACTOR", "1"), ("GC_GRACE", "5s"), SHORT_TIMEOUT]);
    Node::try_run(run, &cwd, port, &["-cores", "1", "-peers", &peer_list(members)]).expect("the node starts")
}

fn wait_for_zero(node: &Node, metric: &str, meanwhile: impl Fn()) {
    wait_until(metric, || {
        meanwhile();
        let metrics = get(node, "/metrics").1;
        metrics.contains(&format!("\"{metric}\":0")).then_some(()).ok_or(metrics)
    });
}

/// Starts all members, and waits until their rows have moved.
fn start_all(program: &Path, dir: &Path, members: &[u16]) -> Vec<Node> {
    let nodes: Vec<Node> = members.iter().map(|port| start(program, dir, *port, members)).collect();
    for node in &nodes {
        wait_for_zero(node, "dirty_slices", || ());
        wait_until("complete", || {
            let (status, text) = get(node, "/scan");
            (status == 200).then_some(()).ok_or(text)
        });
    }
    nodes
}

/// Runs a command, and counts the rows that it prints.
fn count(dir: &Path, line: &str) -> usize {
    command(dir).run(line).exits(0).out().matches("\"key\"").count()
}

#[test]
#[ignore = "long run"]
fn a_backup_has_the_rows_in_transit_but_no_deleted_key() {
    let Some(old) = previous_release() else { return };
    let current = PathBuf::from(program());
    let scratch = scratch();
    let dir = scratch.path();
    let [a, b, c, d, e, f] = ports::<6>();
    let alone = start(&old, dir, a, &[a]);
    fill(dir, a, "v");
    alone.kill();
    let sender = start(&old, dir, a, &[a, b]);
    output(command_of(&old, dir).args(["backup", "moving", &a.to_string()])).exits(0);
    sender.kill();
    let nodes = start_all(&old, dir, &[a, b]);
    command(dir).run(&format!("del -prefix k0 -url {a}")).exits(0);
    wait_for_zero(&nodes[1], "tombstones", || drop(command(dir).run(&format!("compact {b}")).exits(0)));
    output(command_of(&old, dir).args(["backup", "-to", "b", &a.to_string()])).exits(0);
    drop(nodes);

    assert_eq!(count(dir, "export -dir b"), 100);
    let with_stale = count(dir, "export -dir b -keep-stale");
    assert!(with_stale > 100);
    let stale = with_stale - 100;
    command(dir).run("export -dir b").exits(0).says(&format!("left out {stale} keys")).says("-keep-stale");
    let of_data_dirs = format!("export -dir {a}/data -dir {b}/data");
    let refused = command(dir).run(&of_data_dirs).exits(3).says("only former replicas").says("-keep-stale");
    assert!(!refused.out().contains("\"end\""));
    assert_eq!(count(dir, &format!("{of_data_dirs} -keep-stale")), with_stale);
    assert_eq!(count(dir, &format!("export -partial -dir b/localhost_{a}")), with_stale);
    assert_eq!(count(dir, &format!("export -dir {a}/data/backups/moving -dir b/localhost_{b}")), 200);

    // Version 0.12.0 does not record what is in transit.
    let path = dir.join(format!("b/localhost_{a}/BACKUP"));
    let mut label: Value = checksummed::decode(&fs::read(&path).unwrap(), 2).unwrap();
    label.as_object_mut().unwrap().remove("unsent").unwrap();
    fs::write(path, checksummed::encode(&label)).unwrap();
    command(dir).run("export -dir b").exits(0).says(&format!("left out {stale} keys"));

    for (new, flag, expected) in [([c, d], "-q", 100), ([e, f], "-keep-stale", with_stale)] {
        for (old, new) in [a, b].into_iter().zip(new) {
            command(dir).run(&format!("restore {flag} b {new}/data -member localhost:{old}")).exits(0);
        }
        for _ in 0..2 {
            let _nodes = start_all(&current, dir, &new);
            assert_eq!(count(dir, &format!("export {}", new[0])), expected);
        }
    }

    // The upgrade removes the stale rows, so that no later change brings them back.
    let nodes = start_all(&current, dir, &[a, b]);
    wait_until("voted", || (!dir.join(format!("{a}/data/MEMBERS")).exists()).then_some(()).ok_or_else(String::new));
    wait_for_zero(&nodes[0], "cleaning_bytes", || ());
    drop(nodes);
    assert_eq!(count(dir, &format!("{of_data_dirs} -keep-stale")), 100);
}
