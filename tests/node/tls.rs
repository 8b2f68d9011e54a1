//! Tests a node with TLS: which clients can connect, which files are rejected, and reloading of files while it serves.

use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::Instant;

use rustls::HandshakeKind;
use rustls::client::{ClientSessionMemoryCache, ClientSessionStore, Resumption};
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};

use crate::node::real_clients::{is_installed, runs};
use crate::node::start::refused;
use crate::process::{Node, Run, WAIT_TIMEOUT, command, output, scratch};
use crate::test_ca::{Authority, replace, settings};
use crate::three_nodes::wait_until;

fn start(dir: &Path, mode: &str) -> (Authority, Node) {
    let authority = Authority::new();
    authority.issue(dir, "localhost", 4000);
    (authority, Node::start(dir, &settings(mode), &[]))
}

/// Writes a key, and reads the answer, which must be `OK`.
fn put(stream: &mut (impl Read + Write)) {
    stream.write_all(b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n1").expect("it is open");
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\nOK") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("an answer that ends with OK");
        answer.extend(byte);
    }
}

#[test]
fn a_client_that_has_left_gets_no_signature_and_a_hello_may_arrive_in_parts() {
    let dir = scratch();
    let (authority, node) = start(dir.path(), "require");
    node.signal("STOP");
    let mut left = authority.connect(node.port);
    left.conn.write_tls(&mut left.sock).expect("the kernel takes the hello");
    left.sock.shutdown(Shutdown::Write).expect("it is open");
    let mut waiting = [(); 20].map(|()| authority.connect(node.port));
    let mut rests = Vec::new();
    for stream in &mut waiting {
        let mut hello = Vec::new();
        stream.conn.write_tls(&mut hello).expect("it has a hello");
        stream.sock.write_all(&hello[..3]).expect("it is open");
        rests.push(hello.split_off(3));
    }
    node.signal("CONT");
    let mut answer = Vec::new();
    left.sock.read_to_end(&mut answer).expect("the node closes the connection");
    assert_eq!(answer, b"");
    for (stream, rest) in waiting.iter_mut().zip(rests) {
        stream.sock.write_all(&rest).expect("it is open");
    }
    waiting.iter_mut().for_each(put);
}

#[test]
fn a_client_gets_the_key_exchange_that_it_prefers_after_one_hello() {
    let dir = scratch();
    let (authority, node) = start(dir.path(), "require");
    for groups in [&[X25519, SECP256R1, SECP384R1][..], &[SECP256R1, SECP384R1], &[SECP384R1, X25519], &[SECP384R1]] {
        let mut stream = Authority::connect_with(authority.client_config(groups), node.port);
        put(&mut stream);
        assert_eq!(stream.conn.handshake_kind(), Some(HandshakeKind::Full), "{groups:?}");
        assert_eq!(stream.conn.negotiated_key_exchange_group().map(|group| group.name()), Some(groups[0].name()));
    }
}

/// Only a hello that waits its turn is dropped when its client has left.
#[test]
fn a_second_hello_waits_its_turn_too() {
    let dir = scratch();
    let (authority, node) = start(dir.path(), "require");
    let [mut left, mut waiting] = [(); 2].map(|()| {
        // The first hello has a share only for P-256, although the client prefers X25519.
        let hints = Arc::new(ClientSessionMemoryCache::new(32));
        hints.set_kx_hint("localhost".try_into().expect("a name"), SECP256R1.name());
        let mut config = authority.client_config(&[X25519, SECP256R1]);
        config.resumption = Resumption::store(hints);
        Authority::connect_with(config, node.port)
    });
    left.conn.write_tls(&mut left.sock).expect("the kernel takes the hello");
    while left.conn.handshake_kind().is_none() {
        assert!(left.conn.read_tls(&mut left.sock).expect("it is open") > 0);
        left.conn.process_new_packets().expect("a request for a second hello");
    }
    node.signal("STOP");
    left.conn.write_tls(&mut left.sock).expect("the kernel takes the hello");
    left.sock.shutdown(Shutdown::Write).expect("it is open");
    node.signal("CONT");
    let mut answer = Vec::new();
    left.sock.read_to_end(&mut answer).expect("the node closes the connection");
    assert!(!answer.contains(&0x16), "a handshake record has come: {answer:?}");

    put(&mut waiting);
    assert_eq!(waiting.conn.handshake_kind(), Some(HandshakeKind::FullWithHelloRetryRequest));
}

/// Some of these connections move to another core before their first byte has been read.
#[test]
fn every_connection_to_a_node_with_many_cores_must_use_tls() {
    let dir = scratch();
    let authority = Authority::new();
    authority.issue(dir.path(), "localhost", 4000);
    let node = Node::start(dir.path(), &settings("require"), &["-cores", "4", "-shards", "1"]);
    let mut open = Vec::new();
    for _ in 0..8 {
        let mut plain = node.connect();
        assert_eq!(plain.get("/kv/a").expect("an answer").status, 400);
        let mut encrypted = authority.connect(node.port);
        put(&mut encrypted);
        open.push((plain, encrypted));
    }
}

#[test]
fn commands_use_tls_and_explain_failures() {
    let dir = scratch();
    let (_, node) = start(dir.path(), "require");
    let other = dir.path().join("other");
    let (_, plain) = start(&other, "off");
    let port = node.port.to_string();
    let url = format!("https://localhost:{port}");
    let large = "-workload mixed -keys 1 -value-size 4000000 -verify -n 4 -c 1";
    for (ca, line, code, words) in [
        ("ca.pem", format!("put -url {url} a hello"), 0, ""),
        ("ca.pem", format!("get -url {url} a"), 0, "hello"),
        ("ca.pem", format!("export {url}"), 0, "hello"),
        ("ca.pem", format!("status {url}"), 0, "valid until 4000-01-01"),
        ("ca.pem", format!("bench -n 20 -c 2 -disable-keepalive {url}/kv/a"), 0, "20 responses"),
        ("ca.pem", format!("bench {large} {url}"), 0, "4 responses"),
        ("ca.pem", format!("put -url {port} a plain"), 3, "use https://"),
        ("ca.pem", format!("status {port}"), 2, "use https://"),
        ("ca.pem", format!("get -url https://127.0.0.1:{port} a"), 3, "does not have the name 127.0.0.1"),
        ("ca.pem", format!("get -url https://localhost:{} a", plain.port), 3, "use http://"),
        ("other/ca.pem", format!("put -url {url} a b"), 3, "not signed by"),
        ("other/ca.pem", format!("verify {url}"), 3, "not signed by"),
        ("", format!("bench {url}"), 1, "not signed by"),
        ("other/ca.pem", format!("get -url {url} a"), 3, "must hold the issuer"),
        ("other/ca.pem", format!("verify {url}"), 3, "must hold the issuer"),
        ("other/ca.pem", format!("bench {url}"), 1, "must hold the issuer"),
        ("none", format!("status {url}"), 2, "TLS_CA_FILE: none does not exist"),
    ] {
        command(dir.path()).env("TLS_CA_FILE", ca).run(&line).exits(code).says(words);
    }
}

/// As the health check of a container does: by an address that the certificate does not name.
#[test]
fn without_a_url_commands_know_their_own_node_by_its_certificate() {
    let dir = scratch();
    let (authority, node) = start(dir.path(), "require");
    put(&mut authority.connect(node.port));
    let other = dir.path().join("other");
    let port = node.port.to_string();
    Authority::new().issue(&other, "localhost", 4000);
    for (cwd, ca, code, words) in
        [(dir.path(), "ca.pem", 0, "1"), (dir.path(), "", 0, "1"), (&other, "ca.pem", 3, "not signed by")]
    {
        let mut own = command(cwd);
        own.envs(settings("require")).envs([("NET_PORT", &*port), ("TLS_CA_FILE", ca)]);
        output(own.args(["get", "a"])).exits(code).says(words);
    }
    assert!(node.stop().success());
}

#[test]
fn curl_and_openssl_are_served_beside_plain_clients() {
    let dir = scratch();
    let (_, node) = start(dir.path(), "offer");
    assert_eq!(node.connect().put("a", "hello").unwrap().status, 200);
    let shell = |script: &str, code, words| {
        let mut shell = Command::new("sh");
        shell.current_dir(dir.path()).env("AT", format!("localhost:{}", node.port));
        output(shell.args(["-c", script])).exits(code).says(words);
    };
    if is_installed("curl", runs("curl", &["--version"])) {
        let curl = "curl -sS --noproxy '*' --cacert ca.pem";
        for flag in ["--tlsv1.3", "--tls-max 1.2", "--http1.0"] {
            shell(&format!("{curl} {flag} https://$AT/kv/a"), 0, "hello");
        }
        let mut value = vec![0; 8 << 20];
        fastrand::Rng::with_seed(1).fill(&mut value);
        replace(&dir.path().join("value"), value);
        shell(&format!("{curl} -T value https://$AT/kv/b && {curl} https://$AT/kv/b | cmp - value"), 0, "OK");
    }
    if is_installed("openssl", runs("openssl", &["version"])) {
        let client = r"printf 'GET /kv/a HTTP/1.0\r\n\r\n' | openssl s_client -connect $AT -CAfile ca.pem -verify_return_error -ign_eof";
        for version in ["-tls1_2", "-tls1_3"] {
            shell(&format!("{client} {version} -sess_out ticket"), 0, "hello");
            shell(&format!("{client} {version} -sess_in ticket"), 0, "Reused");
        }
        shell(&format!("{client} -tls1_1 -cipher DEFAULT@SECLEVEL=0"), 1, "SSL alert number");
    }
}

/// Chromium is given the hash of the node's key, because it reads CAs only from a database.
#[test]
fn chromium_reads_a_value() {
    if !["chromium --version", "openssl version"]
        .iter()
        .all(|command| is_installed(command, runs("sh", &["-c", command])))
    {
        return;
    }
    let dir = scratch();
    let (authority, node) = start(dir.path(), "require");
    put(&mut authority.connect(node.port));
    let script = format!(
        "key=$(openssl x509 -in node.pem -pubkey -noout | openssl pkey -pubin -outform der | openssl sha256 -binary | base64)
         exec chromium --headless --no-sandbox --user-data-dir=profile --disable-background-networking --no-proxy-server \
         --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE localhost' --ignore-certificate-errors-spki-list=$key \
         --dump-dom https://localhost:{}/kv/a",
        node.port
    );
    output(Command::new("sh").current_dir(dir.path()).args(["-c", &script])).exits(0).says(">1</pre>");
}

#[test]
fn the_full_chain_is_sent_and_a_member_needs_its_intermediate() {
    let dir = scratch();
    let root = Authority::new();
    root.issue_chain(dir.path());
    let node = Node::start(dir.path(), &settings("require"), &[]);
    let mut stream = root.connect(node.port);
    put(&mut stream);
    assert_eq!(stream.conn.peer_certificates().unwrap().len(), 2);
    node.kill();
    let chain = fs::read_to_string(dir.path().join("node.pem")).unwrap();
    let own = &chain[..chain.rfind("-----BEGIN").unwrap()];
    replace(&dir.path().join("node.pem"), own);
    let mut member = command(dir.path());
    member.envs(settings("require")).args(["-peers", "localhost:1"]);
    let (error, _) = refused(&output(&mut member), 1);
    assert!(error.contains("not signed by"), "{error}");
}

#[test]
fn unusable_tls_files_are_named_at_startup() {
    let dir = scratch();
    let authority = Authority::new();
    let path = |name: &str| dir.path().join(name);
    authority.issue(dir.path(), "localhost", 4000);
    authority.issue(&path("old"), "localhost", 1999);
    authority.issue(&path("db"), "db", 4000);
    Authority::new().issue(&path("other"), "localhost", 4000);
    let pem = fs::read_to_string(path("node.pem")).unwrap();
    replace(&path("cut"), &pem[..200]);
    fs::set_permissions(path("db/node.key"), Permissions::from_mode(0o644)).unwrap();
    for (name, value, words) in [
        ("TLS_MODE", "on", "\"on\" is not allowed"),
        ("TLS_CERT_FILE", "", "is not set"),
        ("TLS_CERT_FILE", "none", "does not exist"),
        ("TLS_CERT_FILE", "cut", "cut off"),
        ("TLS_CERT_FILE", "node.key", "holds no certificate"),
        ("TLS_CERT_FILE", "old/node.pem", "to 1999-01-01"),
        ("TLS_CERT_FILE", "db/node.pem", "does not have the name localhost"),
        ("TLS_KEY_FILE", "", "is not set"),
        ("TLS_KEY_FILE", "node.pem", "holds no whole private key"),
        ("TLS_KEY_FILE", "old/node.key", "key of another certificate"),
        ("TLS_KEY_FILE", "db/node.key", "mode 644"),
        ("TLS_CA_FILE", "", "is not set"),
        ("TLS_CA_FILE", "other/ca.pem", "not signed by"),
    ] {
        let mut member = command(dir.path());
        member.envs(settings("offer")).env(name, value).args(["-peers", "localhost:1"]);
        let (error, _) = refused(&output(&mut member), 1);
        assert!(error.contains(name) && error.contains(words), "{value}: {error}");
    }
    assert!(!path("data").exists());
    // Both in one file, as an editor on Windows saves it.
    let both = format!("\u{feff}{pem}{}", fs::read_to_string(path("node.key")).unwrap()).replace('\n', "\r\n");
    for name in ["node.pem", "node.key"] {
        replace(&path(name), both.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    }
    let node = Node::start(dir.path(), &settings("require"), &[]);
    put(&mut authority.connect(node.port));
}

#[test]
#[ignore = "long run"]
fn certificates_are_replaced_under_load_and_bad_ones_change_nothing() {
    let dir = scratch();
    let (authority, mut node) = start(dir.path(), "offer");
    let authority = &authority;
    let port = node.port;
    let shown = || {
        let mut stream = authority.connect(port);
        put(&mut stream);
        stream.conn.peer_certificates().unwrap()[0].clone()
    };
    // Core 0 sets the gauges, and another core may answer before it has.
    let wait_for_gauges = |node: &Node, gauges: &str| {
        wait_until(gauges, || {
            let metrics = node.connect().get("/metrics").unwrap().text();
            metrics.contains(gauges).then_some(()).ok_or(metrics)
        });
    };
    let first = shown();
    let mut kept = authority.connect(port);
    put(&mut kept);
    std::thread::scope(|scope| {
        let (_going_on, goes_on) = channel::<()>();
        scope.spawn(move || {
            while goes_on.try_recv() == Err(TryRecvError::Empty) {
                kept.conn.refresh_traffic_keys().unwrap();
                put(&mut kept);
                shown();
            }
        });
        authority.issue(dir.path(), "localhost", 1999);
        assert!(node.has_printed("WARN the certificates stay as they were: TLS_CERT_FILE"));
        wait_for_gauges(&node, r#""certificate_end":64060588800,"reload_failed":1"#);
        assert_eq!(shown(), first);
        authority.issue(dir.path(), "localhost", 3000);
        assert!(node.has_printed("certificates were read again"));
        wait_for_gauges(&node, r#""certificate_end":32503680000,"reload_failed":0"#);
        // Several connections are made, because every core must serve the new certificate.
        assert!((0..12).all(|_| shown() != first));
    });
}

/// An incomplete request head leaves less buffer space than the next read decrypts. The rest must be processed although
/// the socket signals no more data.
#[test]
fn requests_that_are_decrypted_and_unread_are_answered() {
    let dir = scratch();
    let (authority, node) = start(dir.path(), "require");
    let mut stream = authority.connect(node.port);
    put(&mut stream);
    let one = format!("GET /kv/a HTTP/1.1\r\nHost: localhost\r\nX: {}\r\n\r\n", "x".repeat(6000));
    let all = one.repeat(12) + "GET /kv/a HTTP/1.0\r\n\r\n";
    let (first, rest) = all.as_bytes().split_at(2 * one.len() - 1);
    stream.write_all(first).unwrap();
    stream.read_exact(&mut [0]).unwrap();
    node.signal("STOP");
    stream.write_all(rest).unwrap();
    node.signal("CONT");
    let mut answers = String::new();
    stream.read_to_string(&mut answers).unwrap();
    assert_eq!(answers.matches(" 200 OK").count(), 13);
}

#[test]
fn idle_connections_count_as_memory_until_they_are_closed() {
    let dir = scratch();
    let (authority, node) = start(dir.path(), "offer");
    let held = || {
        let metrics = node.connect().get("/metrics").unwrap().body;
        let metrics: serde_json::Value = serde_json::from_slice(&metrics).unwrap();
        metrics["held_bytes"].as_u64().unwrap()
    };
    let mut streams: Vec<_> = (0..20).map(|_| authority.connect(node.port)).collect();
    streams.iter_mut().for_each(put);
    assert!(held() >= 20 * 8192, "{}", held());
    for mut stream in streams {
        stream.write_all(b"GET /kv/a HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_end(&mut Vec::new()).unwrap();
    }
    let since = Instant::now();
    while held() > 0 {
        assert!(since.elapsed() < WAIT_TIMEOUT, "{} bytes stay", held());
    }
}
