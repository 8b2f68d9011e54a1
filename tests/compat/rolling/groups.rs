//! Going back to the previous release, or to a backup, with a group of transactions that is committed but not applied.

use std::path::Path;

use super::{MixedCluster, metric, previous_release};
use crate::process::{command, command_of, output, scratch};
use crate::three_nodes::{get, peer_list, wait_until};

const BUYERS: usize = 16;
/// About one kill in four leaves such a group.
const KILLS_MAX: usize = 60;

/// Starts all members with the current program. Their finishers wait for so long that they leave every record as it is.
fn start_without_finishers(mixed: &mut MixedCluster) {
    for at in 0..3 {
        let mut run = command(&mixed.cwd(at));
        run.envs([("KVSTORE_PEERS", peer_list(&mixed.ports).as_str()), ("NETWORK_TIMEOUT", "60s")]);
        mixed.launch(at, run, &["-cores", "1"]).expect("the node starts");
    }
    mixed.wait_until_healthy();
}

/// Kills all members amid orders for one product, and returns the keys of the acknowledged receipts.
fn kill_amid_orders(mixed: &mut MixedCluster, round: usize) -> Vec<String> {
    let buy = |buyer: usize| {
        let mut client = mixed.node(0).connect();
        std::thread::spawn(move || {
            let mut acknowledged = Vec::new();
            for receipt in (0..u32::MAX).map(|number| format!("order/{round}-{buyer}-{number}")) {
                let body = format!(r#"{{"items":[{{"key":"sold","by":1}},{{"key":"{receipt}","value":"1"}}]}}"#);
                match client.post("/txn", body.as_bytes()) {
                    Ok(answer) if answer.status == 200 => acknowledged.push(receipt),
                    Ok(_) => {}
                    Err(_) => break,
                }
            }
            acknowledged
        })
    };
    let buyers: Vec<_> = (0..BUYERS).map(buy).collect();
    // A group is counted between its commit and its apply.
    while metric(mixed.node(0), &["merged_transactions"]) < 2 * BUYERS as u64 {}
    (0..3).for_each(|at| mixed.kill(at));
    buyers.into_iter().flat_map(|buyer| buyer.join().expect("it ends with its connection")).collect()
}

/// Starts all members, lets their finishers do the work, and checks that all orders are whole. Returns their number.
fn finish_and_check(mixed: &mut MixedCluster, program: Option<&Path>, acknowledged: &[String]) -> usize {
    (0..3).for_each(|at| mixed.start_node(at, program));
    mixed.wait_until_healthy();
    // These reads ignore intents, so they resolve none.
    let receipts = |at| get(mixed.node(at), "/scan?prefix=order/&r=1").1;
    wait_until("finished", || {
        let has_counted =
            |at| get(mixed.node(at), "/kv/sold?r=1").1 == receipts(at).matches("order/").count().to_string();
        let is_done = |at| metric(mixed.node(at), &["transaction_records"]) == 0 && has_counted(at);
        (0..3).all(is_done).then_some(()).ok_or_else(|| "a record is left, or the counter is wrong".to_owned())
    });
    let (_, receipts) = get(mixed.node(1), "/scan?prefix=order/&r=3");
    assert!(acknowledged.iter().all(|receipt| receipts.contains(&format!("\"{receipt}\""))));
    let count = receipts.matches("order/").count();
    assert_eq!(get(mixed.node(1), "/kv/sold?r=3"), (200, count.to_string()));
    (0..3).for_each(|at| mixed.kill(at));
    count
}

#[test]
#[ignore = "long run"]
fn a_committed_group_is_applied_whole_after_a_downgrade_and_after_a_restore() {
    let Some(old) = previous_release() else { return };
    let mut mixed = MixedCluster::new();
    let mut acknowledged = Vec::new();
    for round in 0..KILLS_MAX {
        start_without_finishers(&mut mixed);
        acknowledged.extend(kill_amid_orders(&mut mixed, round));
        start_without_finishers(&mut mixed);
        let applied = (0..3).filter_map(|at| get(mixed.node(at), "/kv/sold?r=1").1.parse::<usize>().ok()).max();
        let dir = scratch();
        let backup = dir.path().join("backup");
        output(command(dir.path()).args(["backup", "-to"]).arg(&backup).arg(mixed.name(0))).exits(0);
        (0..3).for_each(|at| mixed.kill(at));

        let sold = finish_and_check(&mut mixed, Some(&old), &acknowledged);
        if sold < applied.expect("earlier groups are applied") + 2 {
            continue;
        }
        println!("kill {round} has left {applied:?} of {sold} orders applied");
        for at in 0..3 {
            std::fs::remove_dir_all(mixed.data(at)).expect("it has data");
            let mut restore = command(dir.path());
            output(restore.args(["restore", "-member", &mixed.name(at)]).arg(&backup).arg(mixed.data(at))).exits(0);
            // The previous release cannot read the members of this backup, and must not serve it as a single node.
            let program = command_of(&old, &mixed.cwd(at));
            let printed = mixed.launch(at, program, &["-cores", "1"]).expect_err("it does not start");
            assert!(printed.contains("EPOCH: written in format 3"), "{printed}");
        }
        assert_eq!(finish_and_check(&mut mixed, None, &acknowledged), sold);
        return;
    }
    panic!("no kill has left a committed group");
}
