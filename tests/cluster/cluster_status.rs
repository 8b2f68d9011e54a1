//! `GET /cluster`: any member reports the status of all members.

use serde_json::Value;

use crate::process::{Node, scratch};
use crate::three_nodes::{ThreeNodes, get, ports, start_member, wait_until};

/// Waits until the node reports this code for why a member has no link.
pub(super) fn wait_for_cause(node: &Node, cause: &str) {
    wait_until(cause, || {
        let text = get(node, "/cluster").1;
        let all: Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
        let members = all["members"].as_array().ok_or_else(|| text.clone())?;
        members.iter().any(|member| member["cause"] == cause).then_some(()).ok_or(text)
    });
}

/// Waits until the first node's report on the last node satisfies the predicate.
fn wait_for_member_status(cluster: &ThreeNodes, what: &str, predicate: impl Fn(&Value) -> bool) {
    let name = format!("localhost:{}", cluster.port(2));
    wait_until(what, || {
        let text = get(cluster.node(0), "/cluster").1;
        let all: Value = serde_json::from_str(&text).expect("JSON");
        let members = all["members"].as_array().expect("a list");
        assert_eq!((members.len(), &all["n"]), (3, &3.into()));
        members.iter().any(|member| member["name"] == name && predicate(member)).then_some(()).ok_or(text)
    });
}

#[test]
fn a_member_is_shown_with_its_own_status_or_its_last_one_if_unreachable() {
    let mut cluster = ThreeNodes::start(&[]);
    cluster.put(2, "a", "1");
    wait_for_member_status(&cluster, "counted", |member| {
        member["state"] == "up" && member["requests"] == 1 && member["cores"] == 1 && member["copies"] == 4096
    });
    cluster.node(2).signal("STOP");
    wait_for_member_status(&cluster, "silent", |member| member["age_ms"].as_u64() > Some(1400));
    cluster.kill(2);
    wait_for_member_status(&cluster, "down", |member| {
        member["state"] == "down" && member["why"] != "" && member["requests"] == 1
    });
    cluster.node(0).run("top -once").exits(3).says(&format!("lack the requests of localhost:{}", cluster.port(2)));
}

#[test]
#[ignore = "long run"]
fn a_name_without_an_address_is_the_cause_of_a_missing_link() {
    let dir = scratch();
    let [port] = ports();
    // A label of over 63 characters fails without a question to a name server.
    let [own, other] = ["a", "b"].map(|letter| format!("{}:{port}", letter.repeat(64)));
    let node = start_member(dir.path(), "node", port, &[], &["-advertise", &own, "-peers", &other, "-cores", "1"]);
    wait_for_cause(&node, "unresolved");
}
