//! Nodes that ask their clients for a token. All combinations of routes, methods and tokens are tested in
//! `src/node/api/request/mod.rs`.

use std::fs::Permissions;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use crate::client::{self, Answer, Connection};
use crate::node::start::refused;
use crate::process::{Node, WAIT_TIMEOUT, command, output, scratch};
use crate::test_ca::replace;
use crate::three_nodes::wait_until;

const OLD: &str = "the-old-token-of-all-clients";
const NEW: &str = "the-new-token-of-all-clients";
const READER: &str = "the-token-of-those-who-read";

pub(crate) fn write(path: &Path, text: &str, mode: u32) {
    std::fs::write(path, text).expect("scratch is writable");
    std::fs::set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
}

/// A node with two tokens for everything and one for reading.
fn start_with_tokens(cwd: &Path, flags: &[&str]) -> Node {
    write(&cwd.join("tokens"), &format!("{OLD}\n{NEW}\n"), 0o600);
    let settings = [("CLIENT_TOKEN_FILE", "tokens"), ("CLIENT_READ_TOKEN", READER)];
    Node::start(cwd, &settings, flags)
}

pub(crate) fn request(line: &str, token: &str, body: &str) -> String {
    String::from_utf8(client::request(line, &format!("Authorization: Bearer {token}"), body)).expect("text")
}

fn next(connection: &mut Connection) -> Answer {
    connection.answer().expect("an answer")
}

#[test]
fn each_request_of_a_connection_is_authenticated_separately() {
    let dir = scratch();
    let node = start_with_tokens(dir.path(), &["-cores", "1"]);
    let put = |value: &str| format!(r#"{{"key":"a","value":"{value}"}}"#);
    let mut client = node.connect();
    let requests = [
        (request("POST /put", "x", &put("by nobody")), 401, "unknown token"),
        (request("POST /put", OLD, &put("by us")), 200, "OK"),
        (request("POST /put", READER, &put("by a reader")), 403, "reading only"),
        ("DELETE /delete?key=a HTTP/1.1\r\nHost: localhost\r\n\r\n".to_owned(), 401, "Bearer <token>"),
        (request("GET /get?key=a", NEW, ""), 200, "by us"),
        (request("GET /get?key=a", READER, ""), 200, "by us"),
        ("GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n".to_owned(), 401, "a token is required"),
        ("GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n".to_owned(), 200, "\"ok\""),
    ];
    let all: String = requests.iter().map(|(request, ..)| request.as_str()).collect();
    client.send(all.as_bytes()).expect("it is open");
    for (request, status, text) in &requests {
        let answer = next(&mut client);
        assert_eq!(answer.status, *status, "{request}");
        assert!(answer.text().contains(text), "{request}: {}", answer.text());
        let challenge = answer.field("www-authenticate").unwrap_or_default();
        let has_challenge = challenge.starts_with("Bearer realm=\"kvstore\"");
        assert_eq!(has_challenge, *status == 401, "{request}: {challenge}");
    }
    assert!(node.stop().success());
}

/// Waits until the node has logged the outcome of `count` readings of its token files.
fn wait_for_reloads(node: &Node, count: usize) {
    wait_until("reloaded", || {
        let printed = node.printed();
        let reloads =
            printed.matches("tokens were read again").count() + printed.matches("WARN CLIENT_TOKEN_FILE").count();
        (reloads >= count).then_some(()).ok_or(printed)
    });
}

#[test]
fn a_token_that_is_no_longer_listed_is_refused_on_open_connections_whatever_else_the_file_holds() {
    let dir = scratch();
    let node = start_with_tokens(dir.path(), &[]);
    // There are enough connections for every core to get some.
    let mut clients = [(); 12].map(|()| node.connect());
    let steps = [
        (format!("# {OLD}\n{NEW} # since May\n"), [401, 200]),
        (format!("bad\n{OLD}\n{NEW}\n"), [200, 200]),
        // The error is the same as before.
        (format!("bad\n{OLD}\n"), [200, 401]),
        (format!("{OLD} prefx=a/\n{NEW}\n"), [401, 200]),
        (String::new(), [401, 401]),
    ];
    for (count, (text, [old, new])) in (1..).zip(steps) {
        replace(&dir.path().join("tokens"), &text);
        wait_for_reloads(&node, count);
        for client in &mut clients {
            for (token, status) in [(OLD, old), (NEW, new), (READER, 200)] {
                client.send(request("GET /scan", token, "").as_bytes()).expect("it is open");
                assert_eq!(next(client).status, status, "{token} with {text:?}");
            }
        }
    }
}

fn status(node: &Node, line: &str, token: &str) -> u16 {
    node.request(line, &format!("Authorization: Bearer {token}"), "").status
}

/// Waits until the `access_warnings` of `/health` are these, each as its setting and reason.
pub(crate) fn wait_for_access_warnings(node: &Node, expected: &[&str]) {
    wait_until("warned", || {
        let health = node.request("GET /health", "", "").text();
        let json: serde_json::Value = serde_json::from_str(&health).expect("JSON");
        let warnings = json["access_warnings"].as_array().into_iter().flatten();
        let found = warnings.map(|warning| format!("{} {}", warning["setting"], warning["reason"]).replace('"', ""));
        found.eq(expected.iter().copied()).then_some(()).ok_or(health)
    });
}

#[test]
fn a_file_with_a_wrong_mode_revokes_but_adds_nothing() {
    let dir = scratch();
    let node = start_with_tokens(dir.path(), &["-cores", "1"]);
    let added = "a-token-that-anybody-could-read";
    write(&dir.path().join("new"), &format!("{NEW}\n{added}\n"), 0o644);
    std::fs::rename(dir.path().join("new"), dir.path().join("tokens")).expect("it is ours");
    wait_for_access_warnings(&node, &["CLIENT_TOKEN_FILE wrong_mode"]);
    assert_eq!([OLD, NEW, added].map(|token| status(&node, "PUT /kv/a", token)), [401, 200, 401]);
    let health = node.request("GET /health", "", "");
    assert!(health.status == 200 && health.text().contains(r#""status":"access_warning""#), "{}", health.text());
    std::fs::set_permissions(dir.path().join("tokens"), Permissions::from_mode(0o600)).expect("it is ours");
    wait_for_access_warnings(&node, &[]);
    assert_eq!([OLD, NEW, added].map(|token| status(&node, "PUT /kv/a", token)), [401, 200, 200]);
}

#[test]
#[ignore = "long run"]
fn missing_and_empty_files_let_nobody_in_and_other_errors_change_nothing() {
    let dir = scratch();
    let [tokens, readers, admins] = ["tokens", "readers", "admins"].map(|name| dir.path().join(name));
    replace(&tokens, OLD);
    replace(&readers, READER);
    replace(&admins, NEW);
    let settings =
        [("CLIENT_TOKEN_FILE", "tokens"), ("CLIENT_READ_TOKEN_FILE", "readers"), ("ADMIN_TOKEN_FILE", "admins")];
    let node = Node::start(dir.path(), &settings, &["-cores", "1"]);
    let statuses = || [OLD, READER, NEW].map(|token| status(&node, "GET /scan", token));
    replace(&admins, "");
    wait_for_access_warnings(&node, &["ADMIN_TOKEN_FILE empty"]);
    assert_eq!(status(&node, "GET /config", OLD), 403);
    std::fs::remove_file(&readers).expect("it is ours");
    std::fs::create_dir(&readers).expect("scratch is writable");
    std::fs::remove_file(&tokens).expect("it is ours");
    wait_until("refused", || (statuses() == [401, 200, 401]).then_some(()).ok_or_else(|| node.printed()));
    let all = ["CLIENT_TOKEN_FILE missing", "CLIENT_READ_TOKEN_FILE unreadable", "ADMIN_TOKEN_FILE empty"];
    wait_for_access_warnings(&node, &all);
    std::fs::remove_dir(&readers).expect("it is ours");
    replace(&readers, "# nobody\n");
    wait_for_access_warnings(&node, &[all[0], "CLIENT_READ_TOKEN_FILE empty", all[2]]);
    assert_eq!(statuses(), [401; 3]);
    assert_eq!(node.request("GET /scan", "", "").status, 401);
    replace(&tokens, OLD);
    wait_until("accepted", || (statuses() == [200, 401, 401]).then_some(()).ok_or_else(|| node.printed()));
}

#[test]
fn without_an_admin_token_a_write_token_maintains_the_node_but_cannot_change_the_cluster() {
    let dir = scratch();
    let node = start_with_tokens(dir.path(), &["-cores", "1"]);
    for (line, expected) in
        [("POST /cluster", 403), ("DELETE /cluster", 403), ("POST /compact", 200), ("GET /config", 200)]
    {
        assert_eq!(status(&node, line, OLD), expected, "{line}");
    }
}

#[test]
fn a_watch_ends_when_its_token_is_revoked() {
    let dir = scratch();
    let mut node = start_with_tokens(dir.path(), &[]);
    let mut stream = TcpStream::connect(("127.0.0.1", node.port)).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let watch = request("GET /watch", OLD, "").replace("HTTP/1.1", "HTTP/1.0");
    stream.write_all(watch.as_bytes()).unwrap();
    stream.read_exact(&mut [0]).unwrap();
    replace(&dir.path().join("tokens"), NEW);
    assert!(node.has_printed("tokens were read again"));
    let mut writer = node.connect();
    writer.send(request("PUT /kv/a", NEW, "private").as_bytes()).unwrap();
    assert_eq!(next(&mut writer).status, 200);
    let mut last = String::new();
    for line in BufReader::new(stream).lines() {
        last = line.unwrap();
        assert!(!last.contains("private"), "{last}");
    }
    assert!(last.contains(r#""error":"wrong_token""#), "{last}");
}

#[test]
fn a_large_body_behind_a_bad_token_is_not_waited_for() {
    let dir = scratch();
    let node = start_with_tokens(dir.path(), &["-cores", "1"]);
    for expect in ["", "Expect: 100-continue\r\n"] {
        let mut client = node.connect();
        let head = format!(
            "POST /batch HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer x\r\n{expect}Content-Length: 60000000\r\n\r\n"
        );
        client.send(head.as_bytes()).expect("it is open");
        let answer = next(&mut client);
        assert_eq!((answer.status, answer.field("connection")), (401, Some("close")));
        assert!(client.is_closed());
    }
}

/// Looks at everything that other users of the machine, and anyone who is sent a log, can see.
#[test]
fn tokens_are_shown_to_nobody() {
    let dir = scratch();
    // No -insecure-no-auth: with a token the node may listen on an open address.
    std::fs::write(dir.path().join(".env"), "TLS_MODE=off").expect("scratch is writable");
    let node = start_with_tokens(dir.path(), &["-cores", "1", "-listen", "0.0.0.0"]);
    let mut client = node.connect();
    for token in [OLD, READER, "a-token-that-is-wrong"] {
        client.send(request("POST /put", token, "{").as_bytes()).expect("it is open");
        assert!(next(&mut client).status >= 400);
    }
    // A request without Host ends the connection.
    let broken = format!("GET /get HTTP/1.1\r\nAuthorization: Bearer {OLD}\r\n\r\n");
    client.send(broken.as_bytes()).expect("it is open");
    let answer = next(&mut client);
    assert_eq!(answer.status, 400);
    let arguments = std::fs::read(format!("/proc/{}/cmdline", node.pid())).expect("it runs");
    let mut seen = node.printed() + &answer.text() + &String::from_utf8_lossy(&arguments);
    assert!(seen.contains("Clients:          with a token\n"), "{seen}");
    assert!(!seen.contains("WARNING"), "{seen}");
    assert!(node.stop().success());
    seen += &std::fs::read_to_string(dir.path().join("data/node.log")).expect("a log");
    assert!(!seen.contains("-token-"), "{seen}");
}

#[test]
fn a_token_that_would_not_protect_is_refused_at_the_start() {
    let dir = scratch();
    write(&dir.path().join("open"), OLD, 0o644);
    write(&dir.path().join("short"), &format!("{OLD}\nhush"), 0o600);
    write(&dir.path().join("empty"), "####################\n", 0o600);
    write(&dir.path().join("prefix"), "prefix=hush/hush/", 0o600);
    for (settings, error, hint) in [
        (&[("CLIENT_TOKEN", "hush")][..], "CLIENT_TOKEN (environment): its value", "16 to 1024"),
        (&[("CLIENT_TOKEN", "# hush")], "CLIENT_TOKEN (environment): its value", "begin with #"),
        (&[("CLIENT_TOKEN_FILE", "open")], "open cannot be used: with mode 644", "chmod 600 open"),
        (&[("CLIENT_TOKEN_FILE", "none")], "CLIENT_TOKEN_FILE: none does not exist", "openssl"),
        (&[("CLIENT_TOKEN_FILE", "short")], "CLIENT_TOKEN_FILE: short:2 is not", "16 to"),
        (&[("CLIENT_TOKEN_FILE", "prefix")], "prefix:1 is not a token", "follow the token"),
        (&[("CLIENT_TOKEN_FILE", "empty")], "empty holds no token", "openssl"),
        (
            &[("CLIENT_TOKEN_FILE", "short"), ("CLIENT_TOKEN", OLD)],
            "CLIENT_TOKEN and CLIENT_TOKEN_FILE are both set",
            "leave one",
        ),
        (&[("CLIENT_READ_TOKEN", READER)], "nobody could write", "set CLIENT_TOKEN"),
        (
            &[("CLIENT_TOKEN", OLD), ("KVSTORE_PEERS", "localhost:1")],
            "CLIENT_TOKEN is set and CLUSTER_SECRET is not",
            "set CLUSTER_SECRET",
        ),
    ] {
        let run = output(command(dir.path()).envs(settings.iter().copied()));
        let (found, advice) = refused(&run, 1);
        assert!(found.contains(error), "{error}: {found}");
        assert!(advice.contains(hint), "{hint}: {advice}");
        let messages = found + &advice;
        assert!(!messages.contains("hush") && !messages.contains("-token-"), "{messages}");
    }
    assert!(!dir.path().join("data").exists(), "a refused start touches nothing");
}

/// kubelet writes each state of a secret into a new directory, and then replaces the link `..data`.
#[test]
fn tokens_mounted_from_a_kubernetes_secret_are_accepted_and_rotate() {
    let dir = scratch();
    let publish = |state: &str, token: &str, mode| {
        std::fs::create_dir(dir.path().join(state)).unwrap();
        write(&dir.path().join(state).join("token"), token, mode);
        symlink(state, dir.path().join("..next")).unwrap();
        std::fs::rename(dir.path().join("..next"), dir.path().join("..data")).unwrap();
    };
    symlink("..data/token", dir.path().join("token")).unwrap();
    publish("..0", OLD, 0o644);
    let start = output(command(dir.path()).env("CLIENT_TOKEN_FILE", "token"));
    let (_, hint) = refused(&start, 1);
    assert!(hint.contains("defaultMode: 0440"), "{hint}");
    publish("..1", OLD, 0o440);
    let mut node = Node::start(dir.path(), &[("CLIENT_TOKEN_FILE", "token")], &[]);
    let port = node.port.to_string();
    let put = |variable: &str, value: &str| {
        let mut put = command(dir.path());
        put.env(variable, value).args(["put", "-url", &port, "a", "1"]);
        output(&mut put).status.success()
    };
    assert!(put("CLIENT_TOKEN_FILE", "token"));
    publish("..2", NEW, 0o440);
    assert!(node.has_printed("tokens were read again"));
    assert!(put("CLIENT_TOKEN_FILE", "token"));
    assert!(!put("CLIENT_TOKEN", OLD));
    publish("..3", OLD, 0o644);
    wait_for_access_warnings(&node, &["CLIENT_TOKEN_FILE wrong_mode"]);
    assert!(!put("CLIENT_TOKEN", OLD) && !put("CLIENT_TOKEN", NEW));
}

#[test]
fn bench_sends_its_token_and_does_not_print_it() {
    let dir = scratch();
    let node = start_with_tokens(dir.path(), &["-cores", "1"]);
    let url = format!("http://localhost:{}", node.port);
    let get = format!("{url}/scan");
    let field = format!("Authorization: Bearer {READER}");
    let mixed = ["-workload", "mixed", "-keys", "100", "-load", "-n", "100", &url];
    let with_header = ["-n", "10", "-o", "json", "-H", &field, &get];
    let without_header = ["-n", "10", "-o", "json", &get];
    for (variable, value, words, code) in [
        ("CLIENT_TOKEN", NEW, &mixed[..], 0),
        ("CLIENT_TOKEN_FILE", "tokens", &mixed, 0),
        ("X", "", &with_header, 0),
        // A token on the command line counts, and then a bad variable is ignored.
        ("CLIENT_TOKEN", "x", &with_header, 0),
        ("CLIENT_TOKEN", "x", &without_header, 2),
        ("X", "", &without_header, 3),
        ("CLIENT_TOKEN", "a-token-that-is-wrong", &without_header, 3),
    ] {
        let run = output(command(dir.path()).env(variable, value).arg("bench").args(words));
        assert_eq!(run.status.code(), Some(code), "{variable}={value} {words:?}: {run:?}");
        let messages = run.text();
        assert!(!messages.contains("-token-"), "{messages}");
    }
}

/// A cluster that rejects the writes cannot be verified, which is not a violation of a guarantee.
#[test]
fn verify_needs_a_token_to_write_with() {
    let dir = scratch();
    let node = start_with_tokens(dir.path(), &["-cores", "1"]);
    let mut verify = command(dir.path());
    verify.env("CLIENT_TOKEN", READER);
    let target = format!("localhost:{}", node.port);
    let stdout = output(verify.args(["verify", "-duration", "1s", &target])).exits(3).out();
    assert!(stdout.contains("CLIENT_TOKEN must be a token that may write"), "{stdout}");
}
