//! Cuts under load: every acknowledged write survives, and a transaction does so wholly or not at all.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use serde_json::{Value, json};

use super::disk::{Disk, cut_power, restore_power, with_disks};
use super::{Rows, on_both_backends, on_epoll, scan, value};
use crate::client::Connection;
use crate::node::backends::with_failing_syscall;
use crate::process::Node;
use crate::seccomp;
use crate::three_nodes::{SHORT_TIMEOUT, peer_list, ports, wait_for_health, wait_until};

/// The target of each client's requests, and the number of keys in one.
const CLIENTS: [(&str, usize); 6] =
    [("/put", 1), ("/put", 1), ("/put?if=absent", 1), ("/batch", 5), ("/txn", 3), ("/txn", 3)];
/// The number of acknowledgements that each client gets before a cut, at least.
const ACKS_MIN: usize = 5;

/// A request that was sent. No other has the same keys, so none hides its loss.
struct Write {
    target: &'static str,
    keys: Vec<String>,
    is_acked: bool,
}

/// Sends requests until the power is cut.
fn write(
    mut connection: Connection,
    (round, client): (usize, usize),
    acks: &AtomicUsize,
    is_cut: &AtomicBool,
) -> Vec<Write> {
    let mut writes = Vec::new();
    let (target, count) = CLIENTS[client];
    loop {
        let key = |at| format!("{round}.{client}.{}.{at}", writes.len());
        let keys: Vec<String> = (0..count).map(key).collect();
        let item = |key: &String| json!({"key": key, "value": value(key)});
        let body = match &keys[..] {
            [key] => item(key),
            _ => json!({"items": keys.iter().map(item).collect::<Value>()}),
        };
        let answer = connection.post(target, body.to_string().as_bytes());
        // A machine without power sends nothing, so later answers do not count.
        let answer = answer.ok().filter(|_| !is_cut.load(SeqCst));
        let is_acked = answer.as_ref().is_some_and(|answer| answer.status == 200);
        writes.push(Write { target, keys, is_acked });
        let Some(answer) = answer else { return writes };
        assert!(is_acked || answer.status == 503, "{}", answer.text());
        acks.fetch_add(is_acked.into(), SeqCst);
    }
}

fn cut_during_writes(disks: &[Disk], nodes: Vec<Node>, round: usize) -> Vec<Write> {
    let acks = &CLIENTS.map(|_| AtomicUsize::new(0));
    let is_cut = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let start = |client: usize| {
            let connection = nodes[client % nodes.len()].connect();
            scope.spawn(move || write(connection, (round, client), &acks[client], is_cut))
        };
        let clients: Vec<_> = (0..CLIENTS.len()).map(start).collect();
        wait_until("acknowledged", || {
            let is_enough = acks.iter().all(|count| count.load(SeqCst) >= ACKS_MIN);
            is_enough.then_some(()).ok_or_else(|| format!("{acks:?}"))
        });
        is_cut.store(true, SeqCst);
        cut_power(disks);
        drop(nodes);
        clients.into_iter().flat_map(|thread| thread.join().expect("all answers are valid")).collect()
    })
}

/// Reads keys in a transaction, and returns how many have their value.
fn count_in_snapshot(node: &Node, keys: &[String]) -> usize {
    let items: Value = keys.iter().map(|key| json!({"key": key})).collect();
    let body = json!({"items": items}).to_string();
    let mut read = Value::Null;
    wait_until("read", || {
        let answer = node.connect().post("/txn", body.as_bytes()).expect("an answer");
        read = answer.text().parse().unwrap_or_default();
        (answer.status == 200).then_some(()).ok_or(answer.text())
    });
    (0..keys.len()).filter(|&at| read["items"][at]["value"] == value(&keys[at])).count()
}

fn check(node: &Node, writes: &[Write]) -> Result<(), String> {
    let mut rows = Rows::new();
    wait_until("scanned", || scan(node).map(|found| rows = found));
    assert_eq!(rows.iter().find(|(key, found)| **found != value(key)), None);
    for Write { target, keys, is_acked } in writes {
        let mut count = keys.iter().filter_map(|key| rows.remove(key)).count();
        let is_atomic = *target == "/txn";
        // A scan does not wait for the recovery of a transaction.
        if is_atomic && count < keys.len() {
            count = count_in_snapshot(node, keys);
        }
        if count < keys.len() && (*is_acked || is_atomic && count > 0) {
            return Err(format!("{target} has lost keys: {count} of {keys:?} are left"));
        }
    }
    assert_eq!(rows, Rows::new(), "nobody has written these");
    Ok(())
}

/// Starts a node on each disk, and waits until all are healthy.
fn start(disks: &[Disk], ports: &[u16], memtable: &str) -> Vec<Node> {
    let settings = [
        SHORT_TIMEOUT,
        ("KVSTORE_DIR", "disk/data"),
        ("CLUSTER_CONSISTENCY", "quorum"),
        ("MEMTABLE_SIZE", memtable),
        ("MAX_L0_FILES", "2"),
    ];
    let flags = ["-peers", &peer_list(ports), "-shards", if disks.len() == 1 { "2" } else { "1" }];
    let start = &|at: usize| {
        let node = Node::try_start(disks[at].cwd(), ports[at], &settings, &flags).expect("the node starts");
        wait_for_health(&node, 200, "ok");
        node
    };
    std::thread::scope(|scope| {
        let starting: Vec<_> = (0..disks.len()).map(|at| scope.spawn(move || start(at))).collect();
        starting.into_iter().map(|thread| thread.join().expect("the node is healthy")).collect()
    })
}

/// Cuts the power `rounds` times, and returns the first loss.
fn cut_repeatedly(disks: &[Disk], rounds: usize, memtable: &str) -> Result<(), String> {
    let ports = &ports::<3>()[..disks.len()];
    let mut nodes = start(disks, ports, memtable);
    let mut writes = Vec::new();
    for round in 0..rounds {
        writes.extend(cut_during_writes(disks, nodes, round));
        restore_power(disks);
        nodes = start(disks, ports, memtable);
        check(&nodes[round % nodes.len()], &writes)?;
    }
    Ok(())
}

/// The memtables are so small that the cuts interrupt flushes and compactions.
fn assert_no_loss(nodes: usize, rounds: usize) {
    on_both_backends(|| {
        with_disks(nodes, |disks| assert_eq!(cut_repeatedly(disks, rounds, "64KB"), Ok(())));
    });
}

#[test]
#[ignore = "long run"]
fn one_node_keeps_its_writes_and_transactions() {
    assert_no_loss(1, 5);
}

#[test]
#[ignore = "long run"]
fn three_nodes_that_are_cut_at_once_keep_their_writes_and_transactions() {
    assert_no_loss(3, 2);
}

/// Every `fdatasync` returns success and does nothing. A filter cannot reach the syncs of io_uring or Linux AIO.
#[test]
#[ignore = "long run"]
fn a_node_that_does_not_sync_its_log_is_caught() {
    on_epoll(|| {
        with_disks(1, |disks| {
            with_failing_syscall(libc::SYS_fdatasync, 0, || {
                seccomp::refuse(libc::SYS_io_setup, libc::ENOSYS, None);
                assert!(cut_repeatedly(disks, 20, "64MB").is_err());
            });
        });
    });
}
