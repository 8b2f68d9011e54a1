//! What pages of other sites can load from a node over plain HTTP, where Chromium sends no `Sec-Fetch-Site`.

use serde_json::json;

use crate::cluster::browser::Browser;
use crate::process::{Node, scratch};

const PIXEL: &[u8] = b"GIF89a\x01\0\x01\0\x80\0\0\xff\xff\xff\0\0\0,\0\0\0\0\x01\0\x01\0\0\x02\x02D\x01\0;";

#[test]
#[ignore = "long run"]
fn only_the_own_site_and_listed_origins_can_embed_a_value() {
    let Some(mut browser) = Browser::start() else {
        return;
    };
    let dirs = [scratch(), scratch()];
    let pages = Node::start(dirs[0].path(), &[("NET_HOST_NAMES", "www.kv.example,listed.example,other.example")], &[]);
    let listed = format!("http://listed.example:{}", pages.port);
    let node = Node::start(dirs[1].path(), &[("NET_HOST_NAMES", "kv.example"), ("CORS_ORIGINS", &listed)], &[]);
    assert_eq!(node.connect().post("/kv/pixel", PIXEL).unwrap().status, 200);
    for (host, cors_mode, expected) in [
        ("www.kv.example", None, "loaded"),
        ("listed.example", None, "loaded"),
        ("listed.example", Some("anonymous"), "loaded"),
        ("other.example", None, "blocked"),
        ("other.example", Some("anonymous"), "blocked"),
    ] {
        browser.call("Page.navigate", json!({"url": format!("http://{host}:{}/health", pages.port)}));
        browser.wait_for_text("location.hostname", host);
        let image = json!({"crossOrigin": cors_mode, "src": format!("http://kv.example:{}/kv/pixel", node.port)});
        let script = format!("Object.assign(new Image(), {image}).decode().then(() => 'loaded', () => 'blocked')");
        assert_eq!(browser.run(&script), expected, "{host} {cors_mode:?}");
    }
}

#[test]
fn only_browsers_get_a_resource_policy_and_only_without_tokens() {
    for (settings, expected) in [(&[][..], Some("same-site")), (&[("CLIENT_TOKEN", super::TOKEN)], None)] {
        let dir = scratch();
        let node = Node::start(dir.path(), settings, &["-cores", "1"]);
        let mut client = node.connect();
        // The first request of each kind is parsed in full, and a later one may match its template.
        for (agent, expected) in [("Mozilla/5.0", expected), ("curl/8", None)].repeat(2) {
            let answer = client.request("GET /health", &format!("User-Agent: {agent}"), "").unwrap();
            assert_eq!(answer.field("cross-origin-resource-policy"), expected, "{agent}");
        }
    }
}
