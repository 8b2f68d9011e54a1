//! Tests of a node whose tokens have prefixes. `api::request::scope_check` tests each route.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;
use crate::base::hash::KeyHash;
use crate::node::api::auth::scope::Scope;
use crate::node::api::auth::tokens::{Right, Tokens};
use crate::node::{Credentials, NodeConfig};
use crate::rt::reload::Latest;

const REFUSED: &str = "403 this token is limited to prefixes";

/// The token `all` reaches every key, and the token `app` only these prefixes.
fn credentials(prefixes: &[&str]) -> Credentials {
    let mut tokens = Tokens::default();
    tokens.add("all", Right::Write, None);
    let prefixes = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
    tokens.add("app", Right::Write, Some(Scope { prefixes }));
    Credentials::new(tokens)
}

fn node_with(latest: &Latest<Credentials>) -> TestNode {
    let node = TestNode::new(1, 2, 2);
    assert!(node.stop(SHUTDOWN_GRACE));
    let with_tokens = || NodeConfig { credentials: Some(latest.clone()), ..config(2) };
    let announced = start(node.world.boot(SERVER, 2), with_tokens, &node.log, &node.core_results);
    until_announced(&node.world, &announced);
    node
}

/// Returns a valid cursor for any key, as a client could compute it.
fn cursor(direction: u8, key: &str) -> String {
    let mut bytes = [&[direction], key.as_bytes()].concat();
    bytes.extend((KeyHash::of(&bytes).fingerprint() as u32).to_le_bytes());
    URL_SAFE_NO_PAD.encode(bytes)
}

#[test]
fn the_lock_address_of_a_state_reaches_no_lock_outside_the_prefix() {
    let lock = r#"{"ID":"ada"}"#;
    node_with(&Latest::new(credentials(&["b/"]))).assert_pipelined(&[
        (by("all", &post("/tfstate/b", lock)), "200 "),
        (by("app", &post("/tfstate/b/lock", "").replacen("POST", "DELETE", 1)), "200 "),
        (by("all", &get("/kv/b.lock")), &format!("200 {lock}")),
    ]);
}

#[test]
fn a_refused_request_does_nothing_and_no_response_shows_another_key() {
    let node = node_with(&Latest::new(credentials(&["b/"])));
    let app = |request: String| by("app", &request);
    let below = cursor(1, "a");
    let above = cursor(2, "z");
    node.assert_pipelined(&[
        (by("all", &put_all("", ["a-hidden", "b/1", "c-hidden"])), "200 "),
        (app(put_all("", ["b/2", "c/2"])), REFUSED),
        (app(get("/get?key=a-hidden")), REFUSED),
        (app(get(&format!("/scan?prefix=b/&keys&cursor={below}"))), r#"200 ["b/1"]"#),
        (app(get(&format!("/scan?prefix=b/&keys&reverse&cursor={above}"))), r#"200 ["b/1"]"#),
        (app(post("/delete?prefix=b", "")), REFUSED),
        (app(post(&format!("/delete?prefix=b/&cursor={below}"), "")), r#"200 {"deleted":1,"#),
        (by("all", &get("/scan?keys")), r#"200 ["a-hidden","c-hidden"]"#),
    ]);
    node.client(async |client: &mut Client| {
        for path in ["/metrics", "/metrics?format=prometheus", "/cluster", "/health", "/"] {
            let response = client.request(&app(get(path))).await;
            assert!(response.starts_with("200 ") && !response.contains("-hidden"), "{path}: {response}");
        }
    });
}

#[test]
fn a_reload_that_removes_a_prefix_ends_its_idle_watches_and_spares_the_others() {
    let latest = Latest::new(credentials(&["a/", "b/"]));
    let node = node_with(&latest);
    let moment = Duration::from_secs(2);
    node.client(async |client: &mut Client| {
        assert_eq!(client.request(&by("app", &get("/kv/a/1"))).await, "404 Not Found\n");
        let mut watchers = Vec::new();
        for target in ["/watch?prefix=a/", "/kv/a/1?wait=5m", "/watch?prefix=b/"] {
            let mut watcher = Client::connect(&node.client, node.server(), 1);
            watcher.send(by("app", &get(target)).as_bytes()).await;
            watcher.receive_for(moment).await;
            watchers.push(watcher);
        }
        latest.set(credentials(&["b/"]));
        client.request(&by("all", &put_all("", ["b/1"]))).await;
        // A core applies new tokens in its next iteration, and `/metrics` involves every core.
        client.request(&by("all", &get("/metrics"))).await;
        for (watcher, want) in watchers.iter_mut().zip(["outside_prefix", "403 Forbidden", "\"b/1\""]) {
            let received = String::from_utf8(watcher.receive_for(moment).await).unwrap();
            assert!(received.contains(want), "{want}: {received}");
        }
        assert!(client.request(&by("app", &get("/kv/a/1"))).await.starts_with(REFUSED));
    });
}

#[test]
fn a_reload_ends_the_slow_scan_and_the_parked_write_of_a_revoked_token_and_of_no_other() {
    let latest = Latest::new(credentials(&["a/"]));
    let node = node_with(&latest);
    let moment = Duration::from_secs(2);
    node.client(async |client: &mut Client| {
        let value = "v".repeat(256 << 10);
        for key in 0..32 {
            client.request(&by("all", &post(&format!("/kv/a/{key}"), &value))).await;
        }
        let [mut revoked, mut other, mut parked] = [(); 3].map(|()| Client::connect(&node.client, node.server(), 1));
        for (scanner, token) in [(&mut revoked, "app"), (&mut other, "all")] {
            scanner.send(by(token, &get("/scan?prefix=a/")).as_bytes()).await;
            scanner.receive_more(1).await;
        }
        let requests = by("app", &get("/kv/a/parked?wait=5m")) + &by("app", &post("/kv/a/parked", "late"));
        parked.send(requests.as_bytes()).await;
        assert_eq!(parked.receive_for(moment).await, b"");
        latest.set(credentials(&["b/"]));
        // A core applies new tokens in its next iteration, and `/metrics` involves every core.
        client.request(&by("all", &get("/metrics"))).await;
        parked.receive_for(moment).await;
        assert_eq!(client.request(&by("all", &get("/kv/a/parked"))).await, "404 Not Found\n");
        let ending = revoked.read_response(Method::Get).await;
        assert!(["closed", "reset"].contains(&&*ending), "{ending:.20}");
        assert!(other.read_response(Method::Get).await.starts_with("200 "));
    });
}

#[test]
fn a_refusal_names_the_key_and_the_prefixes_of_the_token() {
    let node = node_with(&Latest::new(credentials(&["a/", "b/"])));
    let long = "k".repeat(101);
    let cut = format!("{:?}...", &long[1..]);
    for (request, subject) in [
        (put_all("", ["b/1", "c/2"]), r#""c/2""#),
        (get("/mget?key=a/1&key=c%0A"), r#""c\n""#),
        (get(&format!("/kv/{long}")), cut.as_str()),
        (get("/scan?start=a/"), "the range of the scan"),
        (get("/watch"), "the range of all keys"),
    ] {
        let want = format!(r#"{REFUSED} ["a/", "b/"], and {subject} is not inside one"#);
        node.assert_pipelined(&[(by("app", &request), &want)]);
    }
}
