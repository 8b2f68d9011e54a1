//! The addresses under which the clients of a proxy appear in `/top` and the logs.

use std::process::Command;

use serde_json::{Value, json};

use super::proxy::Proxy;
use crate::process::{Node, output, scratch};

const CLIENT: &str = "127.0.0.7";

#[test]
#[ignore = "long run"]
fn a_client_appears_with_its_own_address_whatever_it_claims() {
    if Command::new("curl").arg("--version").output().is_err() {
        println!("skipped: curl is not installed");
        return;
    }
    let dir = scratch();
    let node =
        Node::start(dir.path(), &[("TRUSTED_PROXIES", "localhost"), ("REQUEST_LOG", "writes")], &["-cores", "1"]);
    let proxies = Proxy::all([node.port; 3]);
    let ports: Vec<u16> = proxies.iter().map(|proxy| proxy.port).chain([node.port]).collect();
    for port in &ports {
        let mut curl = Command::new("curl");
        curl.args(["-fsS", "--noproxy", "*", "--interface", CLIENT, "-H", "X-Forwarded-For: 192.0.2.1", "-XPOST"]);
        output(curl.arg(format!("http://127.0.0.1:{port}/delete?prefix=a"))).exits(0);
    }
    let top: Value = serde_json::from_slice(&node.connect().get("/top").unwrap().body).unwrap();
    assert_eq!(top["clients"], json!([{"client": CLIENT, "name": null, "reads": 0, "writes": ports.len()}]));
    drop(proxies);
    assert!(node.stop().success());
    for name in ["node.log", "requests.log"] {
        let log = std::fs::read_to_string(dir.path().join("data").join(name)).unwrap();
        assert_eq!(log.matches(CLIENT).count(), ports.len(), "{log}");
    }
}
