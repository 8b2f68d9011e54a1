//! Writes with an `Idempotency-Key` during an upgrade from the previous release, which knows no receipts.

use std::time::{SystemTime, UNIX_EPOCH};

use super::{MixedCluster, previous_release};
use crate::process::{command_of, has_room_for_history};
use crate::three_nodes::{get, peer_list, wait_for_health, wait_for_log, wait_until};

const KEY: &str = "Idempotency-Key: one";

/// Takes a lock with the same request each time, and returns its version.
fn take_lock(mixed: &MixedCluster, at: usize) -> String {
    let answer = mixed.node(at).request("PUT /kv/lock?if=absent", KEY, "me");
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.field("x-kv-version").expect("a version").to_owned()
}

fn increment(mixed: &MixedCluster, at: usize) -> (u16, String) {
    let answer = mixed.node(at).request("POST /incr?key=count", KEY, "");
    (answer.status, answer.text())
}

#[test]
#[ignore = "long run"]
fn receipts_begin_after_the_upgrade_and_the_previous_release_never_gets_one() {
    let Some(old) = previous_release().filter(|_| has_room_for_history()) else { return };
    let mut mixed = MixedCluster::start(&old);
    let version = take_lock(&mixed, 0);
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_millis();
    let with_until = format!("{KEY}\r\nX-KV-Until: {}", now_ms + 600_000);
    for upgraded in 0..2 {
        mixed.restart(upgraded, None);
        for at in 0..3 {
            assert_eq!(take_lock(&mixed, at), version);
            assert_eq!(increment(&mixed, at).0, 400);
            assert_eq!(mixed.node(at).request("PUT /kv/other", &with_until, "").status, 400);
        }
    }
    // Those requests have not raised the format.
    mixed.restart(0, Some(&old));
    mixed.restart(0, None);

    // The last member is down for the first receipts, so its directory could still go back.
    mixed.restart(2, None);
    mixed.stop(2);
    assert_eq!(increment(&mixed, 0), (200, "1".to_owned()));
    assert_eq!(take_lock(&mixed, 1), version);
    mixed.start_node(2, Some(&old));
    for at in 0..2 {
        wait_for_log(mixed.node(at), &format!("cannot handle: upgrade {}", mixed.name(2)));
        wait_for_health(mixed.node(at), 503, "mismatch");
    }
    let (_, shown) = get(mixed.node(2), "/scan?keys&r=1");
    assert!(!shown.contains('\u{fffd}'), "{shown}");

    mixed.restart(2, None);
    wait_until("repeated", || match increment(&mixed, 2) {
        (200, count) if count == "1" => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(get(mixed.node(2), "/scan?r=3"), (200, "{\"count\":\"1\",\"lock\":\"me\"}\n".to_owned()));

    mixed.stop(0);
    let mut program = command_of(&old, &mixed.cwd(0));
    program.env("KVSTORE_PEERS", peer_list(&mixed.ports));
    let printed = mixed.launch(0, program, &["-cores", "1"]).expect_err("it does not start");
    assert!(printed.contains("format 7 is unknown"), "{printed}");
}
