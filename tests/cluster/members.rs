//! Membership changes with `kvstore cluster`, while clients send requests and nodes are killed.

use std::process::Command;
use std::thread::JoinHandle;
use std::time::Duration;

use kvstore::judge::live::{self, Plan, summary};
use kvstore::rt::plain::Clock;
use kvstore::rt::stop::Stop;

use crate::fleet::Fleet;

use crate::trio::{get, is, plan, tells, until};

/// A streaming rate so low that the preloaded keys never arrive.
const CRAWL: [(&str, &str); 1] = [("MOVE_RATE", "1KB")];

fn watched(fleet: &mut Fleet, act: impl FnOnce(&mut Fleet)) {
    verified(&fleet.servers(), || act(fleet));
}

/// Runs the clients of `kvstore verify` against all nodes while `act` runs, and checks the history that they recorded.
#[expect(clippy::print_stdout, reason = "whoever reads the log shall know")]
pub(crate) fn verified(servers: &[live::Node], act: impl FnOnce()) {
    let plan = Plan {
        clients: 3,
        ..plan("k")
    };
    let (clock, over) = (Clock::start(), Stop::default());
    let at_work = {
        let (plan, nodes, over) = (plan.clone(), servers.to_vec(), over.clone());
        // Not in a scope: a failed assertion would wait for the clients.
        std::thread::spawn(move || live::work_with_conditions(&plan, &nodes, clock, &over))
    };
    act();
    over.raise();
    let mut watched = at_work.join().expect("the clients end");
    let (_, nodes) = live::present(servers, None);
    let (stop, patience) = (Stop::default(), Duration::from_secs(60));
    let settled = live::settle(&plan, &nodes, clock, &stop, patience, &mut watched);
    let settled = settled.expect("sockets");
    println!("{}", summary(&watched.history, watched.unanswered));
    assert!(live::is_telling(&watched.history) && !watched.calls.is_empty());
    assert_eq!((&watched.wrong, &watched.refused), (&Vec::new(), &None));
    assert!(settled.is_complete() && settled.unequal == 0, "{settled:?}");
    let judged = plan.judge_across(&watched.history, true);
    if let Err(broken) = judged.and(plan.judge_calls(&watched.calls)) {
        panic!("key {}: {}", broken.key, broken.text);
    }
}

/// Writes and reads through node 0 until `over` is signalled. Returns the responses that were wrong.
fn steady(fleet: &Fleet, over: &Stop) -> JoinHandle<Vec<String>> {
    let (mut client, over) = (fleet.node(0).connect(), over.clone());
    std::thread::spawn(move || {
        let mut failed = Vec::new();
        for at in (0..).take_while(|_| !over.is_raised()) {
            let body = format!(r#"{{"key":"steady:{}","value":"{at}"}}"#, at % 500);
            let put = client
                .post("/put", body.as_bytes())
                .expect("an answer")
                .text();
            let got = client.get(&format!("/get?key=steady:{}", at % 500));
            let got = got.expect("an answer").text();
            failed.extend((put != "OK" || got != at.to_string()).then(|| format!("{put} {got}")));
        }
        failed
    })
}

#[test]
fn a_cluster_grows_and_shrinks_and_no_request_fails() {
    let mut fleet = Fleet::start(&[]);
    let over = Stop::default();
    let failed = steady(&fleet, &over);
    watched(&mut fleet, |fleet| {
        (3..6).for_each(|at| fleet.begin(at));
        is(fleet.node(3), 503, "not_member");
        fleet.says(0, "add @3", 0, "plan: @3 is sent ");
        fleet.has_all(&[0, 1, 2, 3]);
        fleet.says(3, "add @4", 0, "epoch 4: done after ");
        fleet.says(4, "set n=5", 0, "done after ");
        fleet.shows(2, "5 members, 5 copies of each key, W=3 R=3");
        fleet.has_all(&[0, 1, 2, 3, 4]);
        fleet.says(1, "set n=3", 0, "done after ");
        // Through the one that leaves.
        fleet.says(1, "remove @1", 0, "; @1 may be stopped\n");
        is(fleet.node(1), 503, "not_member");
        fleet.kill(1);
        fleet.says(0, "remove @4", 0, "; @4 may be stopped\n");
        fleet.kill(4);
        fleet.says(2, "replace @2 @5", 0, "; @2 may be stopped\n");
        fleet.kill(2);
        fleet.has_all(&[0, 3, 5]);
        over.raise();
    });
    assert_eq!(failed.join().expect("it ends"), Vec::<String>::new());
}

#[test]
fn a_move_outlives_the_death_of_everybody_in_it() {
    let mut fleet = Fleet::start(&[]);
    watched(&mut fleet, |fleet| {
        fleet.kill(2);
        fleet.begin_with(2, &CRAWL);
        fleet.begin(3);
        fleet.is_whole(&[0, 1, 2]);
        fleet.says(0, "replace @2 @3 -detach", 0, "epoch 1: moving.");
        fleet.says(1, "remove @1", 1, "epoch 1 is moving: replace @2 @3");
        // The node that was given the order, and the comer.
        for at in [0, 3] {
            fleet.kill(at);
            fleet.shows(1, &format!("@{at} is down"));
            fleet.begin(at);
        }
        fleet.shows(1, "still to come from @2");
        fleet.kill(2);
        fleet.shows(1, "@2 is down");
        fleet.begin(2);
        fleet.shows(3, "epoch 2: 3 members");
        fleet.has_all(&[0, 1, 3]);
    });
}

#[test]
fn lost_disks_and_lost_machines_are_replaced() {
    let mut fleet = Fleet::start(&[]);
    watched(&mut fleet, |fleet| {
        fleet.lose(2);
        fleet.begin(2);
        fleet.says(0, "replace @2", 0, "done after ");
        fleet.has_all(&[0, 1, 2]);
        fleet.lose(1);
        fleet.begin(3);
        fleet.says(
            0,
            "replace @1 @3",
            1,
            "@1 is down and may have writes that no other has",
        );
        fleet.says(0, "replace @1 @3 -lost", 0, "done after ");
        fleet.has_all(&[0, 2, 3]);
        // As before there were orders.
        fleet.lose(3);
        fleet.begin(3);
        for at in [0, 2] {
            fleet.kill(at);
            fleet.begin_with(at, &[("KVSTORE_ACCEPT_MEMBER", &fleet.name(3))]);
        }
        fleet.shows(3, "epoch 6: 3 members");
        fleet.has_all(&[0, 2, 3]);
    });
}

#[test]
fn a_move_is_cancelled_and_a_node_asks_to_be_added() {
    let mut fleet = Fleet::start(&CRAWL);
    fleet.begin(3);
    fleet.says(0, "add @3 -dry-run", 0, "plan: @3 is sent ");
    fleet.says(0, "cancel", 1, "nothing moves");
    fleet.says(0, "add @3 -detach", 0, "epoch 1: moving.");
    fleet.shows(1, "moving: add @3");
    fleet.says(1, "cancel", 0, "epoch 2: \"add @3\" is cancelled");
    is(fleet.node(3), 503, "not_member");
    fleet.has_all(&[0, 1, 2]);
    fleet.begin_with(4, &[("KVSTORE_JOIN", "auto")]);
    fleet.shows(0, "moving: add @4");
}

#[test]
fn what_cannot_be_done_is_refused_in_words_and_changes_nothing() {
    let mut fleet = Fleet::start(&[]);
    for (words, code, wanted) in [
        ("add @3", 1, "@3 cannot be taken in: "),
        ("add @1", 1, "@1 is a member"),
        ("remove @3", 1, "@3 is no member"),
        (
            "remove @1 @2",
            1,
            "writes with W=2, N=1 could never satisfy it",
        ),
        ("remove @1 -lost", 1, "so it is not lost"),
        ("set n=3", 1, "that is so already"),
        ("set colour=red", 2, "colour"),
        ("add nowhere", 2, "write host:port"),
        ("grow", 2, "is none of add, remove"),
    ] {
        fleet.says(0, words, code, wanted);
    }
    fleet.says(3, "", 3, "@3");
    fleet.kill(1);
    fleet.kill(2);
    fleet.says(
        0,
        "set n=2",
        1,
        "nothing was changed: 1 of 3 members answer",
    );
    fleet.shows(0, "epoch 0: 3 members, 3 copies");
}

#[test]
fn one_member_goes_back_to_its_backup_after_a_change() {
    let mut fleet = Fleet::start(&[]);
    fleet.says(0, "set virtual-nodes=16", 0, "done after ");
    fleet.back_up(2);
    fleet.restore(2);
    fleet.begin(2);
    fleet.says(0, "replace @2", 1, "of its own");
    fleet.says(0, "replace @2 -force", 0, "done after ");
    fleet.has_all(&[0, 1, 2]);
}

#[test]
fn a_member_on_a_plain_copy_of_its_directory_serves_nobody_until_it_is_replaced() {
    let mut fleet = Fleet::start(&[]);
    let (data, copy) = (fleet.data(2), fleet.data(2).with_extension("copy"));
    let beat_from = |least: u64| {
        let mut beat = None;
        until("a later beat", || {
            let text = std::fs::read_to_string(data.join("CLOCK")).unwrap_or_default();
            let line = serde_json::from_str(text.lines().next().unwrap_or_default());
            beat = line
                .ok()
                .and_then(|it: serde_json::Value| it["beat"].as_u64());
            (beat >= Some(least)).then_some(()).ok_or(text)
        });
        beat.expect("it was waited for")
    };
    beat_from(0);
    fleet.kill(2);
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    assert!(copied.expect("cp starts").success());
    let beat = beat_from(0);
    fleet.begin(2);
    fleet.is_whole(&[0, 1, 2]);
    beat_from(beat_from(beat + 1) + 2);
    fleet.lose(2);
    std::fs::rename(&copy, &data).expect("one file system");
    fleet.begin(2);
    tells(fleet.node(2), "has heard this node in a later state");
    let (status, text) = get(fleet.node(2), "/get?key=any&r=1");
    assert!(status == 503 && text.contains("old copy"), "{text}");
    fleet.lose(2);
    fleet.begin(2);
    fleet.says(0, "replace @2", 0, "done after ");
    fleet.has_all(&[0, 1, 2]);
}

#[test]
fn backups_start_only_with_the_members_that_they_were_made_with() {
    let mut fleet = Fleet::start(&[]);
    fleet.begin(3);
    fleet.says(0, "replace @2 @3", 0, "done after ");
    let members = [0, 1, 3];
    for at in members {
        fleet.back_up(at);
    }
    for at in members {
        fleet.restore(at);
    }
    let text = fleet.refusal(0);
    assert!(
        text.contains("a backup of a cluster with other members: "),
        "{text}"
    );
    let peers = members.map(|at| fleet.name(at)).join(",");
    for at in members {
        fleet.begin_with(at, &[("KVSTORE_PEERS", &peers)]);
    }
    fleet.has_all(&members);
}

#[test]
fn a_member_that_has_voted_does_not_start_without_what_it_promised() {
    let mut fleet = Fleet::start(&[]);
    fleet.says(0, "set virtual-nodes=16", 0, "plan: no rows move");
    fleet.shows(2, "epoch 2: ");
    assert!(get(fleet.node(2), "/metrics").1.contains("\"epoch\":2"));
    fleet.kill(2);
    std::fs::remove_file(fleet.data(2).join("EPOCH")).expect("it has one");
    let text = fleet.refusal(2);
    assert!(
        text.contains("EPOCH is missing") && text.contains("cluster replace"),
        "{text}"
    );
}
