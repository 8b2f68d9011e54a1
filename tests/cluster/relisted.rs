//! Members that `-peers` lists again, while they are down, after a start without them.

use crate::process::{Node, scratch};
use crate::three_nodes::{peer_list, ports, start_member, wait_for_health, wait_until};

fn post(node: &Node, target: &str, body: &str) -> (u16, String) {
    let answer = node.connect().post(target, body.as_bytes());
    let answer = answer.expect("an answer");
    (answer.status, answer.text())
}

/// Four members stop, and the first starts with `-reform` and a list of the first `kept` members. Then it starts twice
/// with the old list. Returns its answer to a change of members.
fn restart_with_the_old_peers(kept: usize) -> String {
    let dir = scratch();
    let ports = ports::<4>();
    let start = |at: usize, listed: usize, more: &[&str]| {
        let peers = peer_list(&ports[..listed]);
        let flags = [&["-cores", "1", "-peers", &peers], more].concat();
        start_member(dir.path(), &at.to_string(), ports[at], &[], &flags)
    };
    let nodes = [0, 1, 2, 3].map(|at| start(at, 4, &[]));
    let wait_for_file = |is_complete: &dyn Fn(&str) -> bool| {
        wait_until("recorded", || {
            let text = std::fs::read_to_string(dir.path().join("0/data/MEMBERS"));
            let text = text.map_err(|error| error.to_string())?;
            is_complete(&text).then_some(()).ok_or(text)
        });
    };
    nodes.iter().for_each(|node| wait_for_health(node, 200, "ok"));
    let identity = |port| format!("\"localhost:{port}\":\"");
    wait_for_file(&|text| ports[1..].iter().all(|port| text.contains(&identity(port))));
    nodes.into_iter().for_each(Node::kill);

    let reformed = start(0, kept, &["-reform"]);
    // Once a majority of the new list has met, the identities of the former members are overwritten with zeros.
    let new_list = format!(";zones={};", ",".repeat(kept - 1));
    let zeros = format!("\"{:032}\"", 0);
    wait_for_file(&|text| text.contains(&new_list) && text.contains(&zeros) == (kept == 1));
    assert!(reformed.stop().success());

    let answers = [(); 2].map(|()| {
        let node = start(0, 4, &[]);
        for target in ["/put?if=absent", "/put?ttl=9&w=2"] {
            let (status, text) = post(&node, target, r#"{"key":"k","value":"v"}"#);
            assert!(status == 503 && text.contains("replicas needed"), "{text}");
        }
        let (_, text) = post(&node, "/cluster", r#"{"set":{"n":2}}"#);
        assert!(node.stop().success());
        text
    });
    let [_, last] = answers;
    last
}

#[test]
#[ignore = "long run"]
fn the_old_peers_after_a_reform_give_too_few_replicas_and_no_advice_to_upgrade() {
    let change = restart_with_the_old_peers(1);
    assert!(change.contains("1 of 4 members"), "{change}");
}

#[test]
#[ignore = "long run"]
fn the_old_peers_after_an_unfinished_reform_give_too_few_replicas() {
    let change = restart_with_the_old_peers(2);
    assert!(change.contains("1 of 4 members"), "{change}");
}
