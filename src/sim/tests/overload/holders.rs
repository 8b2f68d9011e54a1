//! Tests that the holders of locks can finish their work while a node refuses new work of the same kind.

use super::single::{clients, overload, slow_node};
use super::*;
use crate::base::version::Version;

const HOLDERS: usize = 12;

/// Sends these requests at once, each on its own connection, and returns their versions. All must succeed.
fn send_at_once(node: &TestCluster, requests: Vec<String>) -> Vec<Option<Version>> {
    let rush = clients(node);
    let count = requests.len() as u32;
    let request = move |number| (vec![requests[number as usize].clone().into_bytes()], Patience::Closes(10 * SECOND));
    rush.offer(1000 * count, SECOND / 1000, request);
    let found = count_outcomes(&node.world, &rush, ..);
    assert_eq!(found.answered, HOLDERS, "{found:?}");
    let mut exchanges = rush.exchanges.take();
    exchanges.sort_by_key(|exchange| exchange.number);
    let version = |reply: &Reply| if let Reply::Answer { version, .. } = reply { *version } else { None };
    exchanges.iter().map(|exchange| version(&exchange.replies[0].0)).collect()
}

fn send(method: &str, target: &str, body: &str) -> String {
    post(target, body).replacen("POST", method, 1)
}

#[test]
#[ignore = "long run"]
fn holders_renew_and_release_their_locks_in_a_rush_of_other_conditional_writes() {
    let node = slow_node(1);
    let each = |method: &str, query: &str, versions: Vec<Option<Version>>| {
        let request = |(holder, version): (usize, Option<Version>)| {
            let condition = version.map_or("absent".to_owned(), |version| version.to_string());
            send(method, &format!("/kv/lock{holder}?if={condition}{query}"), "")
        };
        send_at_once(&node, versions.into_iter().enumerate().map(request).collect())
    };
    let mut versions = each("PUT", "&ttl=60", vec![None; HOLDERS]);
    let other = versions[0].expect("a write has a version");
    let rush = overload(&node, 500, 4 * SECOND, move |number| {
        send("PUT", &format!("/kv/{}?if={other}", cold_key(number)), "v")
    });
    for _ in 0..3 {
        versions = each("PUT", "&ttl=60", versions);
    }
    each("DELETE", "", versions);
    let released_at = node.world.now();
    assert!(count_outcomes(&node.world, &rush, released_at..).refused > 0);
}

#[test]
#[ignore = "long run"]
fn terraform_stores_and_unlocks_its_states_in_a_rush_of_transactions() {
    let node = slow_node(1);
    let each = |method: &str, query: &str, body: &str| {
        let request = |holder| send(method, &format!("/tfstate/state{holder}{query}"), body);
        send_at_once(&node, (0..HOLDERS).map(request).collect());
    };
    each("LOCK", "", r#"{"ID":"ada"}"#);
    let rush = overload(&node, 80, 8 * SECOND, |number| order(&format!("product{number}"), 0));
    each("POST", "?ID=ada", "state");
    each("UNLOCK", "", r#"{"ID":"ada"}"#);
    let unlocked_at = node.world.now();
    assert!(count_outcomes(&node.world, &rush, unlocked_at..).refused > 0);
}
