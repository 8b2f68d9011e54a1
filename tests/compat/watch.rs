//! Watches in a cluster that mixes the current binary with the previous release.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::Command;
use std::time::Instant;

use serde_json::Value;

use crate::compat::rolling::previous_release;
use crate::process::{Node, WAIT_TIMEOUT, command, command_of, scratch};
use crate::three_nodes::{peer_list, ports, put, wait_for_health};

/// The lines of a stream, once its first line has arrived.
pub(super) fn watch(node: &Node, query: &str) -> impl Iterator<Item = Value> + use<> {
    let mut socket = node.connect().socket;
    write!(socket, "GET /watch?{query} HTTP/1.0\r\n\r\n").expect("it is open");
    let lines = BufReader::new(socket).lines();
    let mut lines = lines.filter_map(|line| serde_json::from_str(&line.expect("a line")).ok());
    lines.next().into_iter().chain(lines)
}

#[test]
fn expiries_reach_watchers_from_replicas_of_both_versions() {
    let Some(program) = previous_release() else { return };
    let dir = scratch();
    let ports = ports::<2>();
    let start = |mut run: Command, port: u16| {
        let cwd = dir.path().join(port.to_string());
        std::fs::create_dir_all(&cwd).unwrap();
        run.current_dir(&cwd).env("CLUSTER_REPLICATION_FACTOR", "1");
        Node::try_run(run, &cwd, port, &["-cores", "1", "-peers", &peer_list(&ports)]).unwrap()
    };
    let [upgraded, old] = ports.map(|port| start(command_of(&program, dir.path()), port));
    wait_for_health(&upgraded, 200, "ok");
    wait_for_health(&old, 200, "ok");
    upgraded.stop();
    let new = start(command(dir.path()), ports[0]);
    wait_for_health(&new, 200, "ok");
    wait_for_health(&old, 200, "ok");
    let keys: BTreeSet<_> = (0..20).map(|key| key.to_string()).collect();
    let from_start = [watch(&new, ""), watch(&old, "")];
    for key in &keys {
        put(&new, "/put?ttl=5", key, "1");
    }
    for stream in from_start.into_iter().chain([watch(&new, "state=no")]) {
        let mut left = keys.clone();
        let since = Instant::now();
        for line in stream.take_while(|_| since.elapsed() < WAIT_TIMEOUT) {
            if let Some(key) = line["key"].as_str() {
                assert!(keys.contains(key), "{line}");
                left.retain(|waiting| waiting != key || line["deleted"] != true);
            }
            if left.is_empty() {
                break;
            }
        }
        assert_eq!(left, BTreeSet::new());
    }
}
