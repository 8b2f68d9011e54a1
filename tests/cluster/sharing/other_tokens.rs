//! Tests that `kvstore status` names a member whose tokens differ from those of the others.

use super::write_private;
use crate::process::{Run, scratch};
use crate::three_nodes::{peer_list, ports, start_each, start_member, wait_until};

const COMMON: &str = "a-token-that-all-members-have";
const RARE: &str = "a-token-that-one-member-lacks";

#[test]
fn status_names_a_member_until_it_has_the_same_tokens() {
    let dir = scratch();
    let ports = ports::<3>();
    let complete = write_private(dir.path(), "complete", &format!("{COMMON}\n{RARE}\n"));
    let lacking = write_private(dir.path(), "lacking", COMMON);
    let nodes = start_each(&ports, |port| {
        let file = if port == ports[2] { &lacking } else { &complete };
        let settings = [("CLIENT_TOKEN_FILE", &**file), ("CLUSTER_SECRET", "a-secret-of-the-members")];
        start_member(dir.path(), &port.to_string(), port, &settings, &["-peers", &peer_list(&ports)])
    });
    let status = || nodes[0].command().env("CLIENT_TOKEN", COMMON).run("status").out();
    let cluster = || nodes[0].request("GET /cluster", &format!("Authorization: Bearer {COMMON}"), "").text();

    let alone = [';', ')'].map(|end| format!(" on localhost:{}{end}", ports[2]));
    wait_until("the member is named", || {
        let text = status();
        let is_named = text.contains("set of tokens (") && alone.iter().any(|part| text.contains(part));
        if is_named { Ok(()) } else { Err(text) }
    });
    assert!(!cluster().contains("token_hashes"), "clients get no hash");

    write_private(dir.path(), "lacking", &format!("{RARE}\n{COMMON}\n"));
    wait_until("all have the same set", || {
        let text = cluster();
        if text.matches(r#""token_set":1"#).count() == 3 { Ok(()) } else { Err(text) }
    });
    assert!(!status().contains("set of tokens"));
}
