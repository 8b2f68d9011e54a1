//! Tests `kvstore bench` against a real node and against other HTTP servers.

mod queue;
mod service;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

use crate::process::{Ended, Node, command, output, scratch, signal};

fn bench(cwd: &std::path::Path, words: &[&str]) -> (Ended, String) {
    let ended = output(command(cwd).arg("bench").args(words));
    let text = ended.out();
    (ended, text)
}

/// Returns a counter of `/metrics`.
fn counter(node: &Node, name: &str) -> u64 {
    let answer = node.connect().get("/metrics").expect("an answer");
    let metrics: serde_json::Value = serde_json::from_str(&answer.text()).expect("JSON");
    metrics[name].as_u64().expect("a number")
}

fn json(text: &str) -> serde_json::Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn sends_and_counts_exactly_the_requested_number() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let base = format!("http://localhost:{}", node.port);
    let url = format!("{base}/put");
    let body = r#"{"key":"bench:{{.RequestNumber}}","value":"data"}"#;
    let (ended, text) = bench(dir.path(), &["-n", "105", "-c", "10", "-cpus", "2", "-m", "POST", "-d", body, &url]);
    assert!(ended.status.success(), "{ended:?}");
    assert!(text.contains("[200]\t105 responses"), "{text}");
    assert_eq!(counter(&node, "writes"), 105);
    let rows = node.connect().get("/scan").expect("an answer").text();
    let rows = json(&rows);
    let keys: BTreeSet<_> = rows.as_object().expect("an object").keys().cloned().collect();
    assert_eq!(keys, (0..105).map(|n| format!("bench:{n}")).collect());

    // Fewer requests than connections, a new connection for each, pipelining, and a client that never sleeps.
    for words in [
        &["-n", "3", "-c", "50"][..],
        &["-n", "37", "-c", "5", "-disable-keepalive"],
        &["-n", "1000", "-c", "3", "-pipeline", "16"],
        &["-n", "500", "-c", "2", "-awake"],
    ] {
        let before = counter(&node, "reads");
        let (ended, text) = bench(dir.path(), &[words, &[&format!("{base}/get?key=bench:1")]].concat());
        assert!(ended.status.success(), "{ended:?}");
        assert!(text.contains(&format!("[200]\t{} responses", words[1])), "{text}");
        assert_eq!((counter(&node, "reads") - before).to_string(), words[1]);
    }
}

/// The output has the sections of `hey`, in the same order and with the same lines.
#[test]
fn scripts_that_read_the_output_of_hey_find_every_block() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let url = format!("http://localhost:{}/health", node.port);
    let (ended, text) = bench(dir.path(), &["-n", "200", "-c", "4", "-h2", &url]);
    assert!(ended.status.success(), "{ended:?}");
    let mut rest = &*text;
    for line in [
        "\nSummary:\n  Total:\t",
        "\n  Requests/sec:\t",
        "\n  Total data:\t",
        "\nResponse time histogram:\n  ",
        "\nLatency distribution:\n  10% in ",
        "\nDetails (average, fastest, slowest):\n  DNS+dialup:\t",
        "\n  DNS-lookup:\t",
        "\n  req write:\t",
        "\n  resp wait:\t",
        "\n  resp read:\t",
        "\nStatus code distribution:\n  [200]\t200 responses\n",
    ] {
        (_, rest) = rest.split_once(line).unwrap_or_else(|| panic!("no {line:?} in {text}"));
    }
    let detail = |name: &str| -> Vec<f64> {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let figures = line.expect("a line").split(", ");
        let seconds = figures.map(|figure| figure.strip_suffix(" secs").expect("seconds"));
        seconds.map(|of| of.parse().expect("a number")).collect()
    };
    // Most requests find their connection open; those that do not have waited for it.
    let dialup = detail("  DNS+dialup:\t");
    assert!(dialup[1] == 0.0 && dialup[0] <= dialup[2], "{text}");
    let wait = detail("  resp wait:\t");
    assert!(wait[1] <= wait[0] && wait[0] <= wait[2], "{text}");
}

#[test]
fn a_proxy_and_a_user_agent_are_given_as_to_hey() {
    let dir = scratch();
    let proxy = ClosingServer::start(|_| (200, "hi"));
    let address = format!("http://{}", proxy.address);
    let words = ["-n", "2", "-c", "1", "-U", "me/1.0", "-x", &address];
    let url = "http://shop.test/a?b={{seq}}";
    let (ended, _) = bench(dir.path(), &[&words[..], &[url]].concat());
    assert!(ended.status.success(), "{ended:?}");
    let requests = proxy.end();
    assert_eq!(requests.len(), 2);
    for (number, request) in requests.iter().enumerate() {
        let first = format!("GET http://shop.test/a?b={number} HTTP/1.1\r\nHost: shop.test\r\n");
        assert!(request.starts_with(&first), "{request}");
        assert!(request.contains("\r\nUser-Agent: me/1.0\r\n"), "{request}");
    }
    let (ended, _) = bench(dir.path(), &["-x", "u:hunter2@h:1", "http://shop.test/"]);
    assert_eq!(ended.status.code(), Some(2));
    let messages = ended.err();
    assert!(messages.contains("Proxy-Authorization") && !messages.contains("hunter2"), "{messages}");
}

#[test]
fn every_workload_runs_clean_and_checks_what_it_reads() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let base = format!("localhost:{}", node.port);
    for workload in
        ["get", "put", "mixed", "scan", "batch", "ycsb-a", "ycsb-b", "ycsb-c", "ycsb-d", "ycsb-e", "ycsb-f", "delete"]
    {
        let words = [
            "-load",
            "-keys",
            "500",
            "-value-size",
            "20-60",
            "-batch-size",
            "10",
            "-scan-len",
            "20",
            "-verify",
            "-n",
            "400",
            "-c",
            "8",
            "-o",
            "json",
            "-workload",
            workload,
            &base,
        ];
        let (ended, text) = bench(dir.path(), &words);
        assert!(ended.status.success(), "{workload}: {ended:?}");
        let report = json(&text);
        assert_eq!(report["totals"]["requests"], 400, "{workload}");
        assert_eq!(report["totals"]["failed"], 0, "{workload}");
        let missing = report["totals"]["missing"].as_u64().expect("a number");
        assert!(workload == "delete" || missing == 0, "{workload}: {missing} missing");
    }
}

#[test]
fn a_benchmark_on_a_store_in_use_leaves_only_what_was_there() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let mut client = node.connect();
    for key in ["bench", "bench:7", "mine"] {
        client.put(key, "own").expect("an answer");
    }
    let base = format!("localhost:{}", node.port);
    let rows = || json(&node.connect().get("/scan").expect("an answer").text());
    let own = rows();
    // This workload adds keys of its own to those that were loaded.
    let words = ["-workload", "ycsb-d", "-keys", "300", "-n", "600", "-c", "8"];
    let run = |more: &[&str]| {
        let (ended, _) = bench(dir.path(), &[&words[..], more, &[&base]].concat());
        assert!(ended.status.success(), "{ended:?}");
        ended.err()
    };
    let messages = run(&["-load", "-clean", "-cpus", "2"]);
    assert!(messages.contains("loaded 300 keys in ") && messages.contains("removed 3"), "{messages}");
    assert_eq!(rows(), own);

    let messages = run(&["-load"]);
    assert!(messages.contains("they stay after the run, unless -clean"), "{messages}");
    assert!(rows().as_object().expect("an object").len() > 300);
    let messages = run(&["-clean", "-keys=1000", "-n=1"]);
    assert!(messages.contains("removed 1000 keys\n"), "{messages}");
    assert_eq!(rows(), own);
    let (ended, _) = bench(dir.path(), &["-clean", &base]);
    assert_eq!(ended.status.code(), Some(2), "whose keys?");
}

#[test]
fn ctrl_c_does_not_keep_a_benchmark_from_cleaning_up() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let base = format!("localhost:{}", node.port);
    let mut bench_command = command(dir.path());
    bench_command.args(["bench", "-workload", "get", "-keys", "300", "-load", "-clean"]);
    bench_command.args(["-z", "60s", "-c", "2", &base]);
    bench_command.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut running = bench_command.spawn().expect("it starts");
    let mut messages = BufReader::new(running.stderr.take().expect("piped"));
    let mut line = String::new();
    messages.read_line(&mut line).expect("text");
    assert!(line.starts_with("loaded 300 keys"), "{line}");
    signal(running.id(), "INT");
    assert_eq!(running.wait().expect("it ends").code(), Some(130));
    let rows = node.connect().get("/scan").expect("an answer").text();
    assert_eq!(json(&rows), json("{}"));
}

#[test]
fn a_rate_with_a_timeout_counts_the_requests_that_are_given_up() {
    let dir = scratch();
    // The kernel accepts the connections, and nobody answers.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let url = format!("http://{}/", silent.local_addr().expect("it is bound"));
    let flags = ["-rate", "100", "-n", "5", "-c", "5", "-t", "200ms", "-json", "r.json", &url];
    let (_, text) = bench(dir.path(), &flags);
    assert!(text.contains("Within the timeout of 200ms:\n") && text.contains("Given up:\t5 requests"), "{text}");
    let report = json(&std::fs::read_to_string(dir.path().join("r.json")).expect("written"));
    assert_eq!(report["within_timeout"]["given_up"], 5, "{report}");
}

#[test]
fn a_rate_is_kept_and_every_file_written() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let base = format!("localhost:{}", node.port);
    let flags = "-workload put -rate 500 -z 2s -c 4 -warmup 100ms \
                 -json r.json -csv r.csv -hdr r.hlog -html r.html";
    let words: Vec<&str> = flags.split_whitespace().chain([&*base]).collect();
    let (ended, text) = bench(dir.path(), &words);
    assert!(ended.status.success(), "{ended:?}");
    assert!(text.contains("Response time"), "{text}");
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).expect("written");
    let report = json(&read("r.json"));
    // The schedule has 1000 requests; on a stalled machine the last of them may stay unsent, but there are never more.
    let requests = report["totals"]["requests"].as_u64().expect("a number");
    assert!((1..=1000).contains(&requests), "{requests}");
    assert!(report["totals"]["response"]["p50_ns"].as_u64() >= report["totals"]["service"]["p50_ns"].as_u64());
    assert!(read("r.csv").lines().count() >= 2);
    assert!(read("r.hlog").contains("Tag=put,"));
    assert!(read("r.html").contains("<svg"));

    // A run compared with itself: nothing has got worse, and a `-fail-if` that always applies gives exit code 4.
    let compare = |fail_if: &str| {
        let words = ["compare", "r.json", "r.json", "-fail-if", fail_if];
        bench(dir.path(), &words).0.status.code()
    };
    assert_eq!(compare("p99>+10%"), Some(0));
    assert_eq!(compare("p99>-10%"), Some(4));
    assert_eq!(compare("p99"), Some(2));

    // As PowerShell saves it: `kvstore bench -o json ... > r.json`.
    let text = format!("\u{feff}{}", read("r.json").replace('\n', "\r\n"));
    let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(dir.path().join("r.json"), utf_16).expect("written");
    assert_eq!(compare("p99>+10%"), Some(0));
}

#[test]
fn a_body_file_in_a_windows_encoding_is_decoded() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let url = format!("localhost:{}/put", node.port);
    let send = |bytes: Vec<u8>| {
        std::fs::write(dir.path().join("body"), bytes).expect("written");
        let words = ["-m", "POST", "-n", "2", "-c", "1", "-D", "body", &url];
        bench(dir.path(), &words).0
    };
    let utf_16 = |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
    let json = |name: &str| format!("\u{feff}{{\r\n\"key\":\"{name}:{{{{seq}}}}\",\r\n\"value\":\"é\"}}\r\n");
    for (name, bytes) in [("notepad", json("notepad").into_bytes()), ("powershell", utf_16(&json("powershell")))] {
        let ended = send(bytes);
        assert!(ended.status.success(), "{ended:?}");
        let value = node.connect().get(&format!("/get?key={name}:1"));
        assert_eq!(value.expect("an answer").text(), "é");
    }
    let ended = send(utf_16("\u{feff}a;{{seq}}\r\n"));
    assert_eq!(ended.status.code(), Some(1));
    let messages = ended.err();
    assert!(messages.contains("save the file as UTF-8"), "{messages}");
}

/// The output quotes the server's error, because the user needs to know what is wrong with the file.
#[test]
fn a_rejected_body_is_reported_with_the_servers_message() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &[]);
    let url = format!("http://localhost:{}/put", node.port);
    let file = dir.path().join("body.json");
    std::fs::write(&file, "```json\n{\"key\":\"a\",\"value\":\"x\"}\n```\n").expect("the file");
    let file = file.to_str().expect("the path is UTF-8");
    let words = ["-n", "3", "-c", "1", "-m", "POST", "-D", file, &url];
    let (_, text) = bench(dir.path(), &words);
    let messages = "  [3]\tstatus 400: bad JSON: expected value at line 1 column 1, at \"```json\"\n";
    assert!(text.contains(messages), "{text}");
}

#[test]
fn failures_are_counted_and_set_the_exit_code() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let url = format!("localhost:{}/nothing/here", node.port);
    let (ended, text) = bench(dir.path(), &["-n", "10", &url]);
    assert_eq!(ended.status.code(), Some(3));
    assert!(text.contains("[404]\t10 responses"), "{text}");
    let (ended, _) = bench(dir.path(), &["-n", "10", "-max-errors", "100", &url]);
    assert!(ended.status.success());
    drop(node);

    let (ended, _) = bench(dir.path(), &["-n", "10", &url]);
    assert_eq!(ended.status.code(), Some(1));
    let messages = ended.err();
    assert!(messages.contains("no answer from localhost:"), "{messages}");
}

#[test]
fn malformed_responses_count_as_failures() {
    let dir = scratch();
    // Each connection gets the next of these as the answer to its first request.
    let answers: [&[u8]; 4] = [
        b"HTTP/1.0 200 OK\r\nServer: x\r\n\r\nup to the end",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n",
        b"SSH-2.0-OpenSSH_9.2\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nshort",
    ];
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("{}/", listener.local_addr().expect("bound"));
    let server = std::thread::spawn(move || {
        let mut remaining = answers.iter();
        // The first connection only checks that somebody listens.
        drop(listener.accept());
        while let Some(answer) = remaining.as_slice().first() {
            let (mut socket, _) = listener.accept().expect("a client");
            let mut request = [0; 4096];
            if socket.read(&mut request).is_ok_and(|read| read > 0) {
                remaining.next();
                socket.write_all(answer).expect("sent");
            }
        }
    });
    let words = ["-n", "4", "-c", "1", "-disable-keepalive", "-o", "json", &url];
    let (ended, text) = bench(dir.path(), &words);
    server.join().expect("served");
    assert_eq!(ended.status.code(), Some(3), "{ended:?}");
    let report = json(&text);
    assert_eq!(report["statuses"]["200"], 2, "{text}");
    assert_eq!(report["totals"]["failed"], 2, "{text}");
    let why: Vec<_> = report["failures"].as_array().expect("a list").iter().map(|of| of["why"].to_string()).collect();
    assert_eq!(why.len(), 2, "{why:?}");
}

/// An answer and the end of the stream may arrive as one event, which must not count as two connections that end.
#[test]
fn a_closing_server_gets_one_connection_per_request() {
    let dir = scratch();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let server = std::thread::spawn(move || {
        let mut accepted = 0;
        let mut request = [0; 4096];
        loop {
            let (mut socket, _) = listener.accept().expect("a client");
            accepted += 1;
            match socket.read(&mut request) {
                Ok(read) if request[..read].starts_with(b"END") => return accepted,
                Ok(1..) => {
                    let answer = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nhi";
                    socket.write_all(answer).expect("sent");
                }
                // The connection that only checked that somebody listens.
                _ => {}
            }
        }
    });
    let (ended, text) = bench(dir.path(), &["-n", "100", "-c", "1", "-o", "json", &format!("{address}/")]);
    let mut last = TcpStream::connect(address).expect("it listens");
    last.write_all(b"END").expect("sent");
    let accepted = server.join().expect("served");
    assert!(ended.status.success(), "{ended:?}");
    assert_eq!(json(&text)["totals"]["requests"], 100);
    assert_eq!(accepted, 102, "one to look, one for each request, one to end");
}

/// A server that closes after each answer without announcing it. It ends when it is sent `END`, and returns all other
/// requests it got.
struct ClosingServer {
    address: std::net::SocketAddr,
    requests: std::thread::JoinHandle<Vec<String>>,
}

impl ClosingServer {
    /// `answer` returns status and body for a request.
    fn start(answer: fn(&str) -> (u16, &'static str)) -> ClosingServer {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        let requests = std::thread::spawn(move || {
            let mut requests = Vec::new();
            let mut buffer = [0; 4096];
            loop {
                let (mut socket, _) = listener.accept().expect("a client");
                // The connection that only checks whether somebody listens sends nothing.
                let read = socket.read(&mut buffer).unwrap_or(0);
                let request = String::from_utf8_lossy(&buffer[..read]).into_owned();
                match &*request {
                    "" => continue,
                    "END" => return requests,
                    _ => {}
                }
                let (status, body) = answer(&request);
                let length = body.len();
                write!(socket, "HTTP/1.1 {status} X\r\nContent-Length: {length}\r\n\r\n{body}").expect("sent");
                requests.push(request);
            }
        });
        ClosingServer { address, requests }
    }

    fn end(self) -> Vec<String> {
        let mut last = TcpStream::connect(self.address).expect("it listens");
        last.write_all(b"END").expect("sent");
        self.requests.join().expect("served")
    }
}

#[test]
fn an_unannounced_close_fails_no_request() {
    let dir = scratch();
    let server = ClosingServer::start(|_| (200, "hi"));
    let url = format!("{}/{{{{seq}}}}", server.address);
    let (ended, text) = bench(dir.path(), &["-n", "50", "-c", "1", "-o", "json", &url]);
    assert!(ended.status.success(), "{ended:?}");
    assert_eq!(json(&text)["totals"]["failed"], 0, "{text}");
    let requests = server.end();
    let numbers = requests.iter().map(|request| request.split(' ').nth(1));
    let expected: Vec<String> = (0..50).map(|number| format!("/{number}")).collect();
    assert!(numbers.eq(expected.iter().map(|path| Some(&**path))), "{requests:?}");
}

#[test]
fn a_server_that_loses_every_write_is_detected() {
    let dir = scratch();
    let server =
        ClosingServer::start(|request| if request.starts_with("POST") { (200, "OK") } else { (404, "no such key") });
    let address = server.address.to_string();
    let words = ["-keys", "5", "-batch-size", "5", "-n", "20", "-c", "1"];
    let checks = ["-load", "-verify", "-workload", "get", &address];
    let (ended, text) = bench(dir.path(), &[&words[..], &checks].concat());
    server.end();
    assert_eq!(ended.status.code(), Some(3), "{text}");
    let vanished = "[20]\ta key that -load has written is not there";
    assert!(text.contains(vanished), "{text}");
    assert!(text.contains("-verify has checked nothing"), "{text}");
}

#[test]
fn the_token_from_the_environment_is_sent_only_to_nodes() {
    let dir = scratch();
    let token = ("CLIENT_TOKEN", "a-token-of-these-clients");
    let ask = |url: &str| {
        let mut command = command(dir.path());
        let words = ["bench", "-n", "3", "-c", "1", url];
        output(command.envs([token]).args(words))
    };
    let node = Node::start(dir.path(), &[token], &["-cores", "1"]);
    let ended = ask(&format!("localhost:{}/scan", node.port));
    assert!(ended.status.success(), "{ended:?}");

    let server = ClosingServer::start(|_| (302, ""));
    let ended = ask(&server.address.to_string());
    assert!(ended.status.success(), "{ended:?}");
    let text = ended.out();
    assert!(text.contains("3 answers were redirects"), "{text}");
    let messages = ended.err();
    assert!(messages.contains("is not a kvstore node"), "{messages}");
    let requests = server.end();
    assert_eq!(requests.len(), 4, "/health, and what was wanted");
    assert!(!requests.concat().contains(token.1), "{requests:?}");
}

#[test]
fn a_wrong_value_is_found() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let base = format!("localhost:{}", node.port);
    let get = ["-workload", "get", "-keys", "10", "-n", "200", "-verify", &base];
    let (ended, text) = bench(dir.path(), &[&["-load"][..], &get].concat());
    assert!(ended.status.success(), "{ended:?}");
    assert!(text.contains("Verified:\t200 values"), "{text}");
    node.connect().put("bench:00000003", "not ours").expect("an answer");
    let (ended, text) = bench(dir.path(), &get);
    assert_eq!(ended.status.code(), Some(3), "{text}");
    assert!(text.contains("a value that nobody wrote to this key"), "{text}");
}
