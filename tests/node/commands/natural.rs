//! The command lines that a new user tries first.

use serde_json::{Value, json};

use crate::process::{Node, Run, scratch};

#[test]
fn natural_command_lines_work_or_get_a_hint() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let out = |line: &str| node.run(line).exits(0).out();
    node.command().input("unread").run("put app/dash -").exits(0).says("leave out VALUE");
    assert_eq!(out("get app/dash"), "-");
    assert_eq!(node.run("put -q app/* -").exits(0).text(), "");
    for line in ["del k", "del -prefix", "scan", "ls", "du", "export -prefix"] {
        node.run(&format!("{line} app/*")).exits(0).says("use -prefix \"app/\"");
    }
    assert_eq!(out("ls -prefix app/"), "app/dash\n");

    let version = node.command().input([0xff]).run("put -version -ttl 1h bytes").exits(0).out();
    let row: Value = serde_json::from_str(&out("get -json bytes")).unwrap();
    let scanned: Value = serde_json::from_str(&out("scan bytes")).unwrap();
    assert_eq!(row, json!({"key": "bytes", "base64": "/w==", "ends": scanned["ends"], "version": version.trim()}));
    assert_eq!(node.run("get -json absent").exits(1).out(), "");
    for (flags, count) in [("-reverse", "2\n"), ("-prefix app/", "1\n"), ("-limit 1", "1\n"), ("absent", "0\n")] {
        assert_eq!(out(&format!("scan -count {flags}")), count, "{flags}");
    }
    assert_eq!([out("cluster status"), out("cluster list")], [out("cluster"), out("cluster")]);

    let url = format!("localhost:{}", node.port);
    assert_eq!(out(&format!("-url {url} -q get app/dash")), "-");
    assert!(out("-dir export -version").starts_with("kvstore "));
    for (line, form) in [
        ("ttl k", "get -json KEY"),
        ("put k v EX 60", "put -ttl 60s"),
        ("put k v nx", "put -if absent"),
        ("get a/ --prefix", "kvstore scan PREFIX"),
        ("del a/ --prefix", "del -prefix PREFIX"),
        ("get a b", "get for each key"),
        ("member list", "kvstore cluster"),
    ] {
        node.run(line).exits(2).says(form);
    }
    out(&format!("bench -n 1 -c 1 -m PUT -d v -url {url}/kv/a,b"));
    assert_eq!(out("get a,b"), "v");
    out(&format!("bench -n 2 -c 2 -workload put -url {url},{url}"));
    out(&format!("bench -n 2 -c 2 -workload put {url},{url}"));
    assert_eq!(out(&format!("status {url},127.0.0.1:{}", node.port)).matches(" ok ").count(), 2);
    out(&format!("verify -duration 4s -c 1 -url {url}"));
}
