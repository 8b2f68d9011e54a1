//! Refilling a member while one of its senders runs the previous release.

use super::{MixedCluster, PRELOADED_KEYS, metric, previous_release, value};
use crate::three_nodes::{get, put, wait_until};

#[test]
#[ignore = "long run"]
fn a_lost_member_is_refilled_beside_a_released_one() {
    let Some(old) = previous_release() else { return };
    let mut mixed = MixedCluster::start(&old);
    for at in 0..PRELOADED_KEYS {
        put(mixed.node(0), "/put?w=3", &format!("lasting:{at}"), &value(at));
    }
    mixed.restart(1, None);
    mixed.kill_and_wipe(2);
    mixed.start_node(2, None);
    let change = format!(r#"{{"replace":{{"{0}":"{0}"}}}}"#, mixed.name(2));
    wait_until("decided", || {
        let answer = mixed.node(1).connect().post("/cluster", change.as_bytes()).expect("an answer");
        (answer.status == 202).then_some(()).ok_or_else(|| answer.text())
    });
    let receiver = mixed.node(2);
    wait_until("refilled", || (metric(receiver, &["epoch"]) == 2).then_some(()).ok_or(get(receiver, "/cluster").1));
    assert!(metric(receiver, &["pulled_bytes"]) > 0);
    mixed.wait_until_healthy();
    (0..2).for_each(|at| mixed.kill(at));
    for at in 0..PRELOADED_KEYS {
        assert_eq!(get(mixed.node(2), &format!("/get?key=lasting:{at}&r=1")), (200, value(at)));
    }
}
