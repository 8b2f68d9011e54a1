//! A cluster of 0.17.0, one of whose members is started with the current program although it has skipped a release.
//!
//! These tests run only where `tests/scripts/released.sh 27602417` has built that program.

use std::path::{Path, PathBuf};

use super::{MixedCluster, previous_release, released};
use crate::process::has_room_for_history;
use crate::three_nodes::{get, put, wait_for_health, wait_for_log, wait_until};

const RELEASE_0_17: &str = "27602417";
const ADVICE: &str = "upgrade all members to 0.18.0 first, or stop all nodes and upgrade them together";

/// Returns the programs of 0.17.0 and of the previous release.
fn programs() -> Option<(PathBuf, PathBuf)> {
    released(RELEASE_0_17).zip(previous_release()).filter(|_| has_room_for_history())
}

/// Starts node 0 of an old cluster with the current program. Each side has a write that the other lacks.
fn skip_a_release(old: &Path) -> MixedCluster {
    let mut mixed = MixedCluster::start(old);
    mixed.preload();
    put(mixed.node(0), "/put?w=3", "apart:deleted", "1");
    (1..3).for_each(|at| mixed.stop(at));
    put(mixed.node(0), "/put?w=1", "apart:first", "2");
    mixed.stop(0);
    (1..3).for_each(|at| mixed.start_node(at, Some(old)));
    mixed.start_node(0, None);

    let new = mixed.node(0);
    for at in 1..3 {
        let refusal = |old| format!("{} cannot work with the older release of {old}: {ADVICE}", mixed.name(0));
        wait_for_log(mixed.node(at), &format!("it refuses us with 403: {}", refusal(mixed.name(at))));
        wait_for_log(new, &format!("peer {}: {}", mixed.name(at), refusal(mixed.name(at))));
    }
    wait_for_health(new, 503, "mismatch");
    new.run("status").exits(1).says(ADVICE);
    let (status, text) = get(new, "/kv/apart:deleted?r=1");
    assert!(status == 503 && text.contains(ADVICE), "{status} {text}");

    // The old members serve on.
    wait_until("deleted", || {
        let answer = mixed.node(1).request("DELETE /kv/apart:deleted", "", "");
        (answer.status < 300).then_some(()).ok_or(answer.text())
    });
    put(mixed.node(2), "/put?if=absent", "apart:second", "3");
    mixed.extend_past();
    mixed
}

/// Asserts that every replica has the writes of both sides, and all of its past.
fn assert_nothing_is_lost(mixed: &MixedCluster) {
    mixed.wait_until_healthy();
    for node in mixed.running() {
        wait_until("repaired", || {
            let (_, rows) = get(node, "/scan?prefix=apart:&r=1");
            (rows == "{\"apart:first\":\"2\",\"apart:second\":\"3\"}\n").then_some(()).ok_or(rows)
        });
        mixed.assert_preloaded_keys(node);
    }
    mixed.assert_past();
}

#[test]
#[ignore = "long run"]
fn a_refused_cluster_is_upgraded_by_way_of_the_previous_release() {
    let Some((old, previous)) = programs() else { return };
    let mut mixed = skip_a_release(&old);
    for program in [Some(previous.as_path()), None] {
        (0..3).for_each(|at| mixed.restart(at, program));
        assert_nothing_is_lost(&mixed);
    }
}

#[test]
#[ignore = "long run"]
fn a_refused_cluster_is_stopped_and_upgraded_together() {
    let Some((old, previous)) = programs() else { return };
    let mut mixed = skip_a_release(&old);
    (0..3).for_each(|at| mixed.stop(at));
    (0..3).for_each(|at| mixed.start_node(at, None));
    assert_nothing_is_lost(&mixed);
    mixed.restart(1, Some(&previous));
    assert_nothing_is_lost(&mixed);
}
