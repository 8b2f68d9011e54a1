//! Backups that are made during transactions have each wholly or not at all.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use serde_json::{Value, json};

use super::replace_data_dir;
use crate::process::{Ended, Node, Run, command, scratch};
use crate::three_nodes::{SHORT_TIMEOUT, ThreeNodes, wait_until};

const TELLERS: usize = 3;
/// The number of accounts that each teller has, and changes in each transfer.
const ACCOUNTS: usize = 8;

fn post(node: &Node, target: &str, body: &str) -> (u16, String) {
    let answer = node.connect().post(target, body.as_bytes()).expect("an answer");
    (answer.status, answer.text())
}

fn transaction(node: &Node, items: impl Iterator<Item = Value>) -> (u16, String) {
    post(node, "/txn", &json!({"items": items.collect::<Value>()}).to_string())
}

/// Moves money from a teller's first account to its others. No part of the amounts adds up to 0.
fn transfer(node: &Node, teller: usize) -> bool {
    let amount = |at| {
        if at == 0 { 1 - (1 << (ACCOUNTS - 1)) } else { 1 << (at - 1) }
    };
    let item = |at| json!({"key": format!("account{}", teller * ACCOUNTS + at), "by": amount(at)});
    transaction(node, (0..ACCOUNTS).map(item)).0 == 200
}

/// Calls `back_up` for each round while the tellers work, and checks that they go on afterwards.
fn during_transfers(nodes: &[&Node], rounds: usize, back_up: impl Fn(usize)) {
    let transfers = &AtomicUsize::new(0);
    let is_over = &AtomicBool::new(false);
    let await_transfers = || {
        let enough = transfers.load(SeqCst) + 2 * TELLERS;
        wait_until("transferring", || (transfers.load(SeqCst) >= enough).then_some(()).ok_or_else(String::new));
    };
    std::thread::scope(|scope| {
        for (teller, node) in nodes.iter().cycle().take(TELLERS).enumerate() {
            scope.spawn(move || {
                while !is_over.load(SeqCst) {
                    transfers.fetch_add(transfer(node, teller).into(), SeqCst);
                }
            });
        }
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            await_transfers();
            for round in 0..rounds {
                back_up(round);
                await_transfers();
            }
        }));
        is_over.store(true, SeqCst);
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
    });
}

/// Returns the key, version and balance of each account, after checking their total.
fn balanced(rows: &[Value]) -> Vec<(String, String, i64)> {
    let account = |row: &Value| {
        let balance = row["value"].as_str()?.parse().expect("a number");
        Some((row["key"].to_string(), row["version"].to_string(), balance))
    };
    let mut accounts: Vec<(_, _, i64)> = rows.iter().filter_map(account).collect();
    accounts.sort();
    let total: i64 = accounts.iter().map(|account| account.2).sum();
    assert!(total == 0 && !accounts.is_empty(), "{total}: {accounts:?}");
    accounts
}

fn exported(dir: &Path, backup: &str) -> Vec<(String, String, i64)> {
    let text = command(dir).run(&format!("export -dir {backup}")).exits(0).out();
    let rows: Vec<Value> = text.lines().map(|line| line.parse().expect("JSON")).collect();
    let accounts = balanced(&rows);
    assert_eq!(accounts.len() + 1, rows.len(), "records are hidden: {text}");
    accounts
}

fn snapshot(node: &Node) -> Vec<(String, String, i64)> {
    let mut answer = Value::Null;
    wait_until("read", || {
        let reads = (0..TELLERS * ACCOUNTS).map(|n| json!({"key": format!("account{n}")}));
        let (status, text) = transaction(node, reads);
        answer = text.parse().unwrap_or_default();
        (status == 200).then_some(()).ok_or(text)
    });
    balanced(answer["items"].as_array().expect("items"))
}

/// Runs a command whose first URL leads to `port` through a relay. `intercept` gets each request line, and may return
/// the status and body of an answer to send instead of the node's.
fn relayed(
    dir: &Path,
    line: &str,
    port: u16,
    mut intercept: impl FnMut(&str) -> Option<(u16, String)> + Send,
) -> Ended {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it has one");
    let relay = move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let Some(first) = head.first() else { return };
            if let Some((status, body)) = intercept(first) {
                write!(stream, "HTTP/1.1 {status} Relayed\r\n\r\n{body}").expect("it reads");
                continue;
            }
            let mut direct = TcpStream::connect(("127.0.0.1", port)).expect("the node accepts");
            write!(direct, "{}\r\nConnection: close\r\n\r\n", head.join("\r\n")).expect("it reads");
            // The command may have given up.
            std::io::copy(&mut direct, &mut stream).unwrap_or_default();
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(relay);
        // A single URL would be tried only after the member's own name.
        let result = command(dir).run(&format!("{line} {address} {port}"));
        drop(TcpStream::connect(address));
        result
    })
}

fn restore_all(cluster: &mut ThreeNodes, dir: &Path, backup: &str) {
    for at in 0..3 {
        command(dir).run(&format!("restore {backup} copy -member localhost:{}", cluster.port(at))).exits(0);
        replace_data_dir(cluster, at, &dir.join("copy"));
    }
    (0..3).for_each(|at| cluster.start_node(at));
    cluster.wait_until_healthy();
}

/// With one replica, no member can make up for what another's backup lacks.
#[test]
#[ignore = "long run"]
fn a_bank_keeps_its_total_although_the_members_are_copied_at_different_times() {
    let mut cluster = ThreeNodes::start(&[SHORT_TIMEOUT, ("CLUSTER_REPLICATION_FACTOR", "1")]);
    let scratch = scratch();
    let dir = scratch.path();
    during_transfers(&cluster.running().collect::<Vec<_>>(), 1, |_| {
        let ended = relayed(dir, "backup -to b", cluster.port(0), |request| {
            // This member is slow, so that many transfers would fit between the backups.
            if request.starts_with("POST /backup?") {
                std::thread::sleep(Duration::from_millis(700));
            }
            None
        });
        ended.exits(0);
    });
    let accounts = exported(dir, "b");
    restore_all(&mut cluster, dir, "b");
    assert_eq!(snapshot(cluster.node(0)), accounts);
}

#[test]
#[ignore = "long run"]
fn a_bank_keeps_its_total_in_backups_without_a_member() {
    let mut cluster = ThreeNodes::start(&[SHORT_TIMEOUT]);
    let scratch = scratch();
    let dir = scratch.path();
    cluster.kill(2);
    cluster.wait_until_failure_detected();
    during_transfers(&cluster.running().collect::<Vec<_>>(), 4, |_| {
        command(dir).run(&format!("backup -allow-down -into all {}", cluster.port(0))).exits(0);
        exported(dir, "all/latest");
    });
    cluster.start_node(2);
    restore_all(&mut cluster, dir, "all/latest");
    assert_eq!(snapshot(cluster.node(2)), exported(dir, "all/latest"));
}

#[test]
fn a_single_node_keeps_the_total_in_its_own_backups() {
    let (old, new) = (scratch(), scratch());
    let node = Node::start(old.path(), &[], &["-shards", "8"]);
    during_transfers(&[&node], 3, |round| {
        assert_eq!(post(&node, &format!("/backup?name={round}"), "").0, 200);
    });
    let [.., last] = [0, 1, 2].map(|round| exported(old.path(), &format!("data/backups/{round}")));
    command(old.path()).run(&format!("restore data/backups/2 {}/data", new.path().display())).exits(0);
    assert_eq!(snapshot(&Node::start(new.path(), &[], &[])), last);
}

#[test]
fn a_backup_starts_again_after_a_broken_hold_and_needs_none_of_an_older_node() {
    let scratch = scratch();
    let dir = scratch.path();
    let node = Node::start(scratch.path(), &[], &[]);
    for (breaks, exit) in [(3, 3), (2, 0)] {
        let mut left = 0..breaks;
        let ended = relayed(dir, "backup -to b", node.port, |request| {
            if request.contains("step=end") && left.next().is_some() {
                post(&node, request.split(' ').nth(1).expect("a target"), "");
            }
            None
        });
        let error = ended.exits(exit).err();
        assert_eq!(error.matches("were not held").count(), breaks, "{error}");
        assert_eq!(dir.join("b").exists(), exit == 0);
        assert_eq!(command(dir).run(&format!("backup -list {}", node.port)).exits(0).out(), "");
    }
}

#[test]
fn a_backup_waits_for_a_node_that_is_busy_with_another() {
    let scratch = scratch();
    let dir = scratch.path();
    let node = Node::start(scratch.path(), &[], &[]);
    let message = "a backup is being made or removed; try again after that";
    let busy = json!({"error": "backup_conflict", "message": message});
    let mut refused = vec!["DELETE /backup?", "POST /backup?"];
    let ended = relayed(dir, "backup -to b", node.port, |request| {
        refused.pop_if(|start| request.starts_with(*start))?;
        Some((409, busy.to_string()))
    });
    assert!(ended.status.success() && refused.is_empty(), "{ended:?}");
    assert_eq!(command(dir).run(&format!("backup -list {}", node.port)).exits(0).out(), "");
}

#[test]
#[ignore = "long run"]
fn a_member_that_returns_during_the_backup_is_included() {
    let mut cluster = ThreeNodes::start(&[]);
    let scratch = scratch();
    cluster.kill(2);
    cluster.wait_until_failure_detected();
    let port = cluster.port(0);
    let mut is_down = true;
    let ended = relayed(scratch.path(), "backup -allow-down -to b", port, |request| {
        if request.starts_with("POST /backup?") && std::mem::take(&mut is_down) {
            cluster.start_node(2);
            cluster.wait_until_healthy();
        }
        None
    });
    let summary = ended.exits(0).says("starts again").out();
    assert!(summary.starts_with("b  3 members"), "{summary}");
}
