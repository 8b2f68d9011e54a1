//! A cluster of the previous release that has never voted, and has only the file `MEMBERS`.

use std::path::Path;

use super::{MixedCluster, PRELOADED_KEYS, metric, previous_release, value};
use crate::process::{Node, command_of};
use crate::three_nodes::{get, put, wait_until};

fn preload(node: &Node) {
    (0..PRELOADED_KEYS).for_each(|at| put(node, "/put?consistency=all", &format!("lasting:{at}"), &value(at)));
}

/// Waits until a node answers for all preloaded keys, and never with a wrong value.
fn wait_for_keys(node: &Node, query: &str) {
    for at in 0..PRELOADED_KEYS {
        wait_until("served", || {
            let (status, text) = get(node, &format!("/get?key=lasting:{at}{query}"));
            assert!(status == 503 || text == value(at), "{status} {text:.100}");
            (status == 200).then_some(()).ok_or(text)
        });
    }
}

fn assert_has_not_voted(mixed: &MixedCluster) {
    for at in 0..3 {
        assert!(mixed.data(at).join("MEMBERS").exists() && !mixed.data(at).join("EPOCH").exists(), "node {at}");
    }
}

fn wait_for_first_vote(mixed: &MixedCluster) {
    for at in 0..3 {
        wait_until("without MEMBERS", || {
            let is_gone = !mixed.data(at).join("MEMBERS").exists();
            is_gone.then_some(()).ok_or_else(|| get(mixed.node(at), "/cluster").1)
        });
        assert_eq!(metric(mixed.node(at), &["epoch"]), 1);
    }
    mixed.wait_until_healthy();
}

#[test]
#[ignore = "long run"]
fn upgraded_members_serve_and_can_go_back_until_all_have_voted() {
    let Some(old) = previous_release() else { return };
    let mut mixed = MixedCluster::start(&old);
    preload(mixed.node(0));
    (0..3).for_each(|at| mixed.stop(at));
    // One member is down, while the other two are upgraded in turn.
    mixed.start_node(1, Some(&old));
    for at in 0..2 {
        mixed.start_node(at, None);
        wait_for_keys(mixed.node(at), "");
        put(mixed.node(at), "/put?if=absent", &format!("upgraded:{at}"), "v");
        mixed.stop(1);
    }
    assert_has_not_voted(&mixed);

    // Each member has now run the current program, but never all three at once.
    mixed.start_node(1, Some(&old));
    mixed.start_node(2, None);
    mixed.restart(0, Some(&old));
    mixed.restart(2, Some(&old));
    assert_has_not_voted(&mixed);

    (0..3).for_each(|at| mixed.restart(at, None));
    wait_for_first_vote(&mixed);
    mixed.restart(0, None);
    assert!(!mixed.data(0).join("MEMBERS").exists());
    for node in mixed.running() {
        mixed.assert_preloaded_keys(node);
        assert_eq!(get(node, "/scan?prefix=upgraded:").1, "{\"upgraded:0\":\"v\",\"upgraded:1\":\"v\"}\n");
    }
}

/// Grows a single node of the previous release to three members, and kills the third while it lacks rows.
fn interrupted_growth(old: &Path) -> MixedCluster {
    let mut mixed = MixedCluster::new();
    let single = command_of(old, &mixed.cwd(0));
    mixed.launch(0, single, &["-cores", "1"]).expect("the node starts");
    // These rows come first, and take long enough for the kill.
    (0..40).for_each(|at| put(mixed.node(0), "/put", &format!("bulk:{at}"), &"v".repeat(500_000)));
    preload(mixed.node(0));
    mixed.stop(0);
    (0..3).for_each(|at| mixed.start_node(at, Some(old)));
    for at in 0..3 {
        wait_until("met", || {
            let text = std::fs::read_to_string(mixed.data(at).join("MEMBERS")).unwrap_or_default();
            let has_met = |other| other == at || text.contains(&format!("\"{}\":\"", mixed.name(other)));
            let is_waiting = text.contains("awaits_all") || text.contains("unconfirmed");
            ((0..3).all(has_met) && !is_waiting).then_some(()).ok_or(text)
        });
    }
    mixed.kill(2);
    assert!(metric(mixed.node(0), &["dirty_slices"]) > 0);
    mixed
}

#[test]
#[ignore = "long run"]
fn an_upgraded_member_serves_while_it_owes_rows_and_the_vote_waits_for_them() {
    let Some(old) = previous_release() else { return };
    let mut mixed = interrupted_growth(&old);
    for at in 0..2 {
        mixed.stop(at);
        mixed.start_node(at, None);
        wait_for_keys(mixed.node(at), "");
    }
    assert_has_not_voted(&mixed);
    mixed.start_node(2, None);
    wait_for_first_vote(&mixed);
    (0..2).for_each(|at| mixed.kill(at));
    wait_for_keys(mixed.node(2), "&r=1");
}
