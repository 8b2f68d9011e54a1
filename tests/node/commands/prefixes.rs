//! `kvstore ls`, `kvstore del -prefix`, and token files with `prefix=`.

use std::io::{Read, Write};
use std::net::TcpListener;

use super::{printed, url};
use crate::node::start::refused;
use crate::process::{Ended, Node, Run, command, scratch};
use crate::test_ca::replace;

#[test]
fn ls_prints_one_level_and_del_has_the_node_delete_a_prefix() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "2"]);
    let keys = (0..10_001).map(|n| format!("a/é {n:05}/k")).chain(["a/x".into(), "b:1".into()]);
    let items: Vec<_> = keys.map(|key| serde_json::json!({"key": key, "value": ""})).collect();
    let body = serde_json::json!({ "items": items }).to_string();
    assert_eq!(node.connect().post("/batch", body.as_bytes()).expect("an answer").status, 200);
    let run_cli = |line: &str| printed(&node.run(line), 0);
    assert_eq!(run_cli("ls"), "a/\nb:1\n");
    assert_eq!(run_cli("ls -delimiter : b"), "b:\n");
    assert_eq!(run_cli("ls -reverse -limit 1 a/"), "a/é 10000/\n");
    let all: String = (0..10_001).map(|n| format!("a/é {n:05}/\n")).collect();
    assert!(run_cli("ls a/") == format!("a/x\n{all}"));
    assert_eq!(run_cli("du -json a"), "{\"prefix\":\"a/\",\"keys\":10002,\"bytes\":0}\n");
    let batches = || {
        let metrics = node.connect().get("/metrics").expect("an answer");
        serde_json::from_slice::<serde_json::Value>(&metrics.body).expect("JSON")["batches"].clone()
    };
    assert_eq!(run_cli("del -timeout 60s -prefix a/"), "10002 keys deleted\n");
    assert_eq!((run_cli("ls"), batches()), ("b:1\n".to_owned(), 1.into()));
    assert_eq!(run_cli("del -r 1 -prefix b"), "1 key deleted\n");
    assert_eq!((run_cli("ls"), batches()), (String::new(), 2.into()));
}

#[test]
fn del_keeps_to_a_range_on_the_node_in_its_own_listing_and_in_a_dry_run() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let run_cli = |line: &str| printed(&node.run(line), 0);
    for number in 1..=6 {
        run_cli(&format!("put e&{number} v"));
    }
    assert_eq!(run_cli("del -prefix e -start e&2 -end e&3 -dry-run -q"), "e&2\ne&3\n");
    assert_eq!(run_cli("del -prefix e -start e&2 -end e&3"), "2 keys deleted\n");
    assert_eq!(run_cli("del -prefix e -start e&5 -end e&5 -r 1"), "1 key deleted\n");
    for (line, error) in [
        ("del -prefix e -end=", "-end is empty"),
        ("del -prefix e -start=", "-start is empty"),
        ("del -end f e&1", "-end goes with -prefix"),
    ] {
        assert!(refused(&node.run(line), 2).0.contains(error), "{line}");
    }
    assert_eq!(run_cli("ls"), "e&1\ne&4\ne&6\n");
}

#[test]
fn commands_page_within_a_long_prefix() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let stem = "é".repeat(2040);
    // These keys fill more than one page.
    let keys: Vec<_> = (0..400).map(|n| format!("{stem}b{n:03}")).collect();
    let neighbours = [format!("{stem}a"), format!("{stem}c")];
    let items: Vec<_> =
        keys.iter().chain(&neighbours).map(|key| serde_json::json!({"key": key, "value": ""})).collect();
    let body = serde_json::json!({ "items": items }).to_string();
    assert_eq!(node.connect().post("/batch", body.as_bytes()).expect("an answer").status, 200);
    let run_cli = |line: &str| printed(&node.run(&format!("{line} -timeout 60s -prefix {stem}b")), 0);
    assert!(run_cli("scan -keys").lines().eq(&keys));
    assert!(run_cli("scan -keys -reverse").lines().eq(keys.iter().rev()));
    assert_eq!(run_cli(&format!("scan -count -start {}", keys[390])), "10\n");
    assert_eq!(run_cli(&format!("del -start {}", keys[1])), "399 keys deleted\n");
    assert_eq!(printed(&node.run("scan -count"), 0), "3\n");
}

fn delete_with_responses(script: &[(&str, u16, &str)]) -> Ended {
    run_with_responses("del -timeout 60s -prefix p/", script)
}

/// Runs a command against a server that expects these requests, and gives each its status and body.
fn run_with_responses(line: &str, script: &[(&str, u16, &str)]) -> Ended {
    let dir = scratch();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it has one").to_string();
    std::thread::scope(|scope| {
        let command = scope.spawn(|| command(dir.path()).env("KVSTORE_URL", &address).run(line));
        for (beginning, status, body) in script {
            let (mut stream, _) = listener.accept().expect("the command connects");
            let mut request = [0; 4096];
            let read = stream.read(&mut request).expect("it sends a request");
            let request = String::from_utf8_lossy(&request[..read]);
            assert!(request.starts_with(beginning), "{request}");
            let head = format!("HTTP/1.1 {status} X\r\nServer: kvstore\r\nConnection: close");
            let response = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            stream.write_all(response.as_bytes()).expect("it reads");
        }
        drop(listener);
        command.join().expect("it ends")
    })
}

#[test]
fn del_lists_the_rest_of_a_prefix_if_the_node_cannot_delete_it_and_counts_every_key() {
    let status = ("GET /cluster", 200, "{}");
    let first = ("POST /delete?", 200, r#"{"deleted":5,"more":true}"#);
    let page = ("GET /scan?", 200, "{\"key\":\"p/1\"}\n{\"end\":true,\"rows\":1}\n");
    let batch = ("POST /batch", 200, "Batch Processed");
    for (code, error, want) in [
        (400, r#"{"error":"bad_parameter"}"#, "6 keys deleted\n"),
        (503, r#"{"error":"unavailable","outcome":"not_applied","deleted":2}"#, "8 keys deleted\n"),
    ] {
        let run = delete_with_responses(&[status, first, ("POST /delete?", code, error), page, batch]);
        assert_eq!(printed(&run, 0), want);
    }
    let unknown = ("POST /delete?", 503, r#"{"error":"uncertain","outcome":"unknown","deleted":2}"#);
    let (_, hint) = refused(&delete_with_responses(&[status, first, unknown]), 4);
    assert!(hint.starts_with("at least 7 keys deleted, and some may remain"), "{hint}");
}

#[test]
fn a_request_that_is_refused_for_overload_is_repeated_until_the_timeout() {
    let overloaded = r#"{"error":"overloaded","message":"overloaded","outcome":"not_applied"}"#;
    let page = "{\"key\":\"p/1\",\"bytes\":1}\n{\"end\":true,\"rows\":1}\n";
    for (line, request, body, want) in [
        ("scan -keys", "GET /scan?", page, "p/1\n"),
        ("scan -count", "GET /scan?", page, "1\n"),
        ("du -json -largest 1", "GET /scan?", page, "{\"key\":\"p/1\",\"bytes\":1}\n"),
        ("get k", "GET /get?", "v", "v"),
        ("del k", "POST /delete?", "", ""),
    ] {
        let script = [(request, 503, overloaded), (request, 503, overloaded), (request, 200, body)];
        assert_eq!(printed(&run_with_responses(&format!("{line} -timeout 60s"), &script), 0), want);
    }
    let unknown = overloaded.replace("not_applied", "unknown");
    refused(&run_with_responses("del -timeout 60s k", &[("POST /delete?", 503, &unknown)]), 4);
}

#[test]
fn del_names_the_level_of_its_listing_so_that_no_rule_lowers_it() {
    let page = "{\"key\":\"p/1\"}\n{\"end\":true,\"rows\":1}\n";
    let zoned = r#"{"local_quorum":{"default":true},"members":[{"prefix_rules_hash":7}]}"#;
    for (status, scans) in [
        (r#"{"n":3,"r":2}"#, vec!["GET /scan?r=2&"]),
        (r#"{"n":3,"r":3}"#, vec!["GET /scan?r=3&"]),
        (zoned, vec!["GET /scan?consistency=local_quorum&", "GET /scan?format="]),
    ] {
        let mut script = vec![("GET /cluster", 200, status)];
        script.extend(scans.into_iter().map(|scan| (scan, 200, page)));
        let run = run_with_responses("del -timeout 60s -dry-run -q -prefix p/", &script);
        assert_eq!(printed(&run, 0), "p/1\n");
    }
}

#[test]
fn no_line_of_a_listing_reads_as_another_key() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    for key in ["%22a%22", "b%20%5Cn%09c", "c%0D", "tmp%0Ausers", "z%E2%80%A8"] {
        assert_eq!(node.request(&format!("PUT /kv/{key}"), "", "").status, 200);
    }
    let lines = [r#""\"a\"""#, "b \\n\tc", r#""c\r""#, r#""tmp\nusers""#, r#""z\u2028""#];
    for command in ["scan -keys", "ls"] {
        assert_eq!(printed(&node.run(command), 0), lines.join("\n") + "\n");
    }
}

#[test]
fn a_token_file_limits_the_commands_to_its_prefixes_and_is_reloaded() {
    let dir = scratch();
    let file = dir.path().join("tokens");
    replace(&file, "the-token-of-an-application prefix=app1/ prefix=shared%2F\r\n");
    let mut node = Node::start(dir.path(), &[("CLIENT_TOKEN_FILE", "tokens")], &["-cores", "1"]);
    let address = url(&node);
    let run_cli = |line: &str| {
        let settings = [("CLIENT_TOKEN_FILE", "tokens"), ("KVSTORE_URL", &address)];
        command(dir.path()).envs(settings).run(line)
    };
    for line in ["put app1/k 1", "put shared/k 2", "du app1/", "export -q -prefix app1/", "del -yes -prefix shared/"] {
        printed(&run_cli(line), 0);
    }
    assert_eq!(printed(&run_cli("ls app1/"), 0), "app1/k\n");
    for line in [
        "put app2/k 1",
        "ls",
        "du",
        "del -dry-run -prefix app",
        "scan app",
        "watch",
        "export",
        "del -yes -prefix app",
        "backup b",
    ] {
        assert!(refused(&run_cli(line), 3).0.contains("limited to prefixes"), "{line}");
    }
    replace(&file, "the-token-of-an-application prefix=app2/\n");
    assert!(node.has_printed("tokens were read again"));
    printed(&run_cli("put app2/k 1"), 0);
    refused(&run_cli("get app1/k"), 3);
}
