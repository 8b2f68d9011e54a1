//! Membership changes with `kvstore cluster`, while clients send requests and nodes are killed.

use std::process::Command;
use std::thread::JoinHandle;
use std::time::Duration;

use kvstore::checker::live;
use kvstore::checker::live::{Plan, summary};
use kvstore::rt::stop::Stop;
use kvstore::rt::threaded::Clock;

use crate::cluster::six_nodes::SixNodes;

use crate::three_nodes::{SHORT_TIMEOUT, get, plan, wait_for_health, wait_for_log, wait_until};

/// A streaming rate so low that the preloaded keys never arrive.
const SLOW_STREAMING: [(&str, &str); 1] = [("MOVE_RATE", "1KB")];

fn with_verification(cluster: &mut SixNodes, act: impl FnOnce(&mut SixNodes)) {
    run_verified(&cluster.servers(), || act(cluster));
}

/// Runs the clients of `kvstore verify` against all nodes while `act` runs, and checks the history that they recorded.
pub(crate) fn run_verified(servers: &[live::Node], act: impl FnOnce()) {
    let plan = Plan { clients: 3, ..plan("k") };
    let clock = Clock::start();
    let over = Stop::default();
    let at_work = {
        let plan = plan.clone();
        let nodes = servers.to_vec();
        let over = over.clone();
        let workloads = live::Workloads { conditions: true, ..Default::default() };
        // Not in a scope: a failed assertion would wait for the clients.
        std::thread::spawn(move || live::run_clients(&plan, &nodes, clock, &over, workloads, None))
    };
    act();
    over.raise();
    let mut watched = at_work.join().expect("the clients end");
    let (_, nodes) = live::present(servers, None);
    let stop = Stop::default();
    let timeout = Duration::from_secs(60);
    let settled = live::await_convergence(&plan, &nodes, clock, &stop, timeout, &mut watched);
    let settled = settled.expect("sockets");
    println!("{}", summary(&watched.history, watched.unanswered));
    assert!(live::is_checkable(&watched.history) && !watched.calls.is_empty());
    assert_eq!((&watched.invalid_responses, &watched.refusal), (&Vec::new(), &None));
    assert!(settled.is_complete() && settled.unequal == 0, "{settled:?}");
    let judged = plan.check_history_across_changes(&watched.history, true);
    if let Err(broken) = judged.and(plan.check_calls(&watched.calls)) {
        panic!("key {}: {}", broken.key, broken.text);
    }
}

/// Writes and reads through node 0 until `over` is signalled. Returns the responses that were wrong.
fn spawn_steady_client(cluster: &SixNodes, over: &Stop) -> JoinHandle<Vec<String>> {
    let mut client = cluster.node(0).connect();
    let over = over.clone();
    std::thread::spawn(move || {
        let mut failed = Vec::new();
        for at in (0..).take_while(|_| !over.is_raised()) {
            let body = format!(r#"{{"key":"steady:{}","value":"{at}"}}"#, at % 500);
            let put = client.post("/put", body.as_bytes()).expect("an answer").text();
            let got = client.get(&format!("/get?key=steady:{}", at % 500));
            let got = got.expect("an answer").text();
            failed.extend((put != "OK" || got != at.to_string()).then(|| format!("{put} {got}")));
        }
        failed
    })
}

#[test]
#[ignore = "long run"]
fn a_cluster_grows_and_shrinks_and_no_request_fails() {
    let mut cluster = SixNodes::start(&[SHORT_TIMEOUT]);
    let over = Stop::default();
    let failed = spawn_steady_client(&cluster, &over);
    with_verification(&mut cluster, |cluster| {
        (3..6).for_each(|at| cluster.start_node(at));
        wait_for_health(cluster.node(3), 503, "not_member");
        cluster.assert_command(0, "add @3", 0, "plan: @3 is sent ");
        cluster.assert_all_keys(&[0, 1, 2, 3]);
        cluster.assert_command(3, "add @4", 0, "epoch 5: done after ");
        cluster.assert_command(4, "set n=5", 0, "done after ");
        cluster.wait_for_status(2, "5 members, 5 copies of each key, W=3 R=3");
        cluster.assert_all_keys(&[0, 1, 2, 3, 4]);
        cluster.assert_command(1, "set n=3", 0, "done after ");
        // Through the one that leaves.
        cluster.assert_command(1, "remove @1", 0, "; @1 may be stopped\n");
        wait_for_health(cluster.node(1), 503, "not_member");
        cluster.kill(1);
        cluster.assert_command(0, "remove @4", 0, "; @4 may be stopped\n");
        cluster.kill(4);
        cluster.assert_command(2, "replace @2 @5", 0, "; @2 may be stopped\n");
        cluster.kill(2);
        cluster.assert_all_keys(&[0, 3, 5]);
        over.raise();
    });
    assert_eq!(failed.join().expect("it ends"), Vec::<String>::new());
}

#[test]
#[ignore = "long run"]
fn a_membership_change_survives_the_crash_of_all_nodes_involved() {
    let mut cluster = SixNodes::start(&[SHORT_TIMEOUT]);
    with_verification(&mut cluster, |cluster| {
        cluster.kill(2);
        cluster.start_node_with(2, &SLOW_STREAMING);
        cluster.start_node(3);
        cluster.wait_until_healthy(&[0, 1, 2]);
        cluster.assert_command(0, "replace @2 @3 -detach", 0, "epoch 2: moving.");
        cluster.assert_command(1, "remove @1", 1, "epoch 2 is moving: replace @2 @3");
        // The node that was given the order, and the comer.
        for at in [0, 3] {
            cluster.kill(at);
            cluster.wait_for_status(1, &format!("@{at} is down"));
            cluster.start_node(at);
        }
        cluster.wait_for_status(1, "still to come from @2");
        cluster.kill(2);
        cluster.wait_for_status(1, "@2 is down");
        cluster.start_node(2);
        cluster.wait_for_status(3, "epoch 3: 3 members");
        cluster.assert_all_keys(&[0, 1, 3]);
    });
}

#[test]
#[ignore = "long run"]
fn lost_disks_and_lost_hosts_are_replaced() {
    let mut cluster = SixNodes::start(&[SHORT_TIMEOUT]);
    with_verification(&mut cluster, |cluster| {
        cluster.kill_and_wipe(2);
        cluster.start_node(2);
        cluster.assert_command(0, "replace @2", 0, "done after ");
        cluster.assert_all_keys(&[0, 1, 2]);
        cluster.kill_and_wipe(1);
        cluster.start_node(3);
        cluster.assert_command(0, "replace @1 @3", 1, "@1 is down and may have writes that no other has");
        cluster.assert_command(0, "replace @1 @3 -lost", 0, "done after ");
        cluster.assert_all_keys(&[0, 2, 3]);
    });
}

#[test]
fn a_membership_change_is_cancelled_and_a_node_requests_to_join() {
    let mut cluster = SixNodes::start(&SLOW_STREAMING);
    cluster.start_node(3);
    cluster.assert_command(0, "add @3 -dry-run", 0, "plan: @3 is sent ");
    cluster.assert_command(0, "cancel", 1, "nothing moves");
    cluster.assert_command(0, "add @3 -detach", 0, "epoch 2: moving.");
    cluster.wait_for_status(1, "moving: add @3");
    cluster.assert_command(1, "cancel", 0, "epoch 3: \"add @3\" is cancelled");
    wait_for_health(cluster.node(3), 503, "not_member");
    cluster.assert_all_keys(&[0, 1, 2]);
    cluster.start_node_with(4, &[("KVSTORE_JOIN", "auto")]);
    cluster.wait_for_status(0, "moving: add @4");
}

#[test]
#[ignore = "long run"]
fn impossible_changes_are_refused_with_a_reason_and_have_no_effect() {
    let mut cluster = SixNodes::start(&[]);
    for (words, code, wanted) in [
        ("add @3", 1, "@3 cannot be taken in: "),
        ("add @1", 1, "@1 is a member"),
        ("remove @3", 1, "@3 is no member"),
        ("remove @1 @2", 1, "writes with W=2, N=1 could never satisfy it"),
        ("remove @1 -lost", 1, "so it is not lost"),
        ("set n=3", 1, "that is so already"),
        ("set colour=red", 2, "colour"),
        ("add nowhere", 2, "write host:port"),
        ("grow", 2, "is none of add, remove"),
    ] {
        cluster.assert_command(0, words, code, wanted);
    }
    cluster.assert_command(3, "", 3, "@3");
    cluster.kill(1);
    cluster.kill(2);
    cluster.assert_command(0, "set n=2", 1, "nothing was changed: 1 of 3 members answer");
    cluster.wait_for_status(0, "epoch 1: 3 members, 3 copies");
}

#[test]
#[ignore = "long run"]
fn one_member_is_restored_from_its_backup_after_a_membership_change() {
    let mut cluster = SixNodes::start(&[]);
    cluster.assert_command(0, "set virtual-nodes=16", 0, "done after ");
    cluster.back_up(2);
    cluster.restore(2);
    cluster.start_node(2);
    cluster.assert_command(0, "replace @2", 1, "of its own");
    cluster.assert_command(0, "replace @2 -force", 0, "done after ");
    let (_, metrics) = get(cluster.node(2), "/metrics");
    assert!(metrics.contains("\"pulled_bytes\":0,"), "a member that has data is sent writes");
    cluster.assert_all_keys(&[0, 1, 2]);
}

#[test]
#[ignore = "long run"]
fn a_member_on_a_rolled_back_directory_serves_nothing_until_replaced() {
    let mut cluster = SixNodes::start(&[]);
    let data = cluster.data(2);
    let copy = cluster.data(2).with_extension("copy");
    let beat_from = |least: u64| {
        let mut beat = None;
        wait_until("a later beat", || {
            let text = std::fs::read_to_string(data.join("CLOCK")).unwrap_or_default();
            let line = serde_json::from_str(text.lines().next().unwrap_or_default());
            beat = line.ok().and_then(|value: serde_json::Value| value["beat"].as_u64());
            (beat >= Some(least)).then_some(()).ok_or(text)
        });
        beat.expect("it was waited for")
    };
    beat_from(0);
    cluster.kill(2);
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    assert!(copied.expect("cp starts").success());
    let beat = beat_from(0);
    cluster.start_node(2);
    cluster.wait_until_healthy(&[0, 1, 2]);
    beat_from(beat_from(beat + 1) + 2);
    cluster.kill_and_wipe(2);
    std::fs::rename(&copy, &data).expect("one file system");
    cluster.start_node(2);
    wait_for_log(cluster.node(2), "has heard this node in a later state");
    let (status, text) = get(cluster.node(2), "/get?key=any&r=1");
    assert!(status == 503 && text.contains("old copy"), "{text}");
    cluster.kill_and_wipe(2);
    cluster.start_node(2);
    cluster.assert_command(0, "replace @2", 0, "done after ");
    cluster.assert_all_keys(&[0, 1, 2]);
}

#[test]
#[ignore = "long run"]
fn backups_start_with_the_members_that_they_were_made_with() {
    let mut cluster = SixNodes::start(&[]);
    cluster.start_node(3);
    cluster.assert_command(0, "replace @2 @3", 0, "done after ");
    let members = [0, 1, 3];
    for at in members {
        cluster.back_up(at);
    }
    for at in members {
        cluster.restore(at);
    }
    members.into_iter().for_each(|at| cluster.start_node(at));
    wait_for_log(cluster.node(0), "the members of the restored backup apply, not -peers");
    cluster.assert_all_keys(&members);
}

#[test]
#[ignore = "long run"]
fn a_member_that_has_voted_does_not_start_without_its_acceptor_state() {
    let mut cluster = SixNodes::start(&[]);
    cluster.assert_command(0, "set virtual-nodes=16", 0, "plan: no rows move");
    cluster.wait_for_status(2, "epoch 3: ");
    assert!(get(cluster.node(2), "/metrics").1.contains("\"epoch\":3"));
    cluster.kill(2);
    std::fs::remove_file(cluster.data(2).join("EPOCH")).expect("it has one");
    let text = cluster.startup_error(2);
    assert!(text.contains("EPOCH is missing") && text.contains("cluster replace"), "{text}");
}
