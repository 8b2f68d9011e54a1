//! The commands through each proxy, and through nginx with its default settings.

use super::proxy::{Program, Proxy};
use crate::process::{Node, Run, has_room_for_history, scratch};

const PLAIN_NGINX: &str = "server { listen 127.0.0.1:8080; location / { proxy_pass http://127.0.0.1:8081; } }";

#[test]
#[ignore = "long run"]
fn commands_work_although_a_proxy_replaces_the_server_header() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[("HISTORY", "1h")], &["-cores", "1"]);
    let mut proxies = Proxy::all([node.port; 3]);
    if Program::installed().contains(&Program::Nginx) {
        proxies.push(Proxy::start(Program::Nginx, PLAIN_NGINX, [node.port; 3]));
    }
    // These rows make one batch, which is too large for the default settings.
    let rows = format!("key,value\np/a,{0}\np/a,{0}\np/a,last\n", "v".repeat(600_000));
    for proxy in &proxies {
        for (line, input, printed) in [
            ("import", rows.as_str(), "imported 3 rows"),
            ("txn", r#"{"items":[{"key":"p/b","value":"1"}]}"#, "version"),
            ("scan", "", "last"),
            ("ls", "", "p/"),
            ("du", "", "(total)"),
            ("history p/b", "", "version"),
            ("export", "", r#""rows":2"#),
            ("del -prefix p/", "", "2 keys deleted"),
        ] {
            if !line.starts_with("history") || has_room_for_history() {
                let line = format!("{line} -timeout 60s -url 127.0.0.1:{}", proxy.port);
                node.command().input(input).run(&line).exits(0).says(printed);
            }
        }
    }
}
