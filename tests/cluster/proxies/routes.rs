//! A request for every method of every route, and the answer that it must get through a proxy.

use super::proxy::Proxy;
use super::{cluster, ports_of, send, send_expecting_response, single_node};
use crate::client::Answer;
use crate::three_nodes::ThreeNodes;

/// A request with its body, the statuses that it may get, and a part of the answer's body.
pub(super) struct Case {
    request: &'static str,
    body: &'static str,
    statuses: &'static [u16],
    part: &'static str,
}

const fn get(request: &'static str, part: &'static str) -> Case {
    case(request, "", &[200], part)
}

const fn case(request: &'static str, body: &'static str, statuses: &'static [u16], part: &'static str) -> Case {
    Case { request, body, statuses, part }
}

const ITEM: &str = r#"{"key":"written","value":"1"}"#;
const ITEMS: &str = r#"{"items":[{"key":"written","value":"1"}]}"#;
const DRY_RUN: &str = r#"{"set":{"virtual_nodes":12},"dry_run":true}"#;

/// `HEAD` is derived from each `GET`, and `OPTIONS` from each path.
#[rustfmt::skip]
pub(super) const CASES: &[Case] = &[
    get("GET /get?key=fixed", "constant"),
    case("POST /put", ITEM, &[200], "OK"),
    case("PUT /put", ITEM, &[200], "OK"),
    case("POST /batch", ITEMS, &[200], "Batch Processed"),
    case("POST /txn", r#"{"items":[{"key":"moved","by":1},{"key":"fixed"}]}"#, &[200], "constant"),
    case("POST /incr?key=counted", "", &[200], ""),
    case("POST /expire?key=absent&ttl=1h", "", &[404], "no value"),
    case("POST /delete?key=written", "", &[200], "Deleted"),
    case("DELETE /delete?key=written", "", &[200], "Deleted"),
    case("POST /delete?prefix=written", "", &[200], r#""more":false"#),
    get("GET /scan?prefix=fixed&delimiter=x", r#"{"prefixes":[],"rows":{"fixed":"constant"}}"#),
    get("GET /scan?prefix=fixed", r#"{"fixed":"constant"}"#),
    get("GET /kv/fixed", "constant"),
    get("GET /kv/fixed?wait=30s", "constant"),
    case("PUT /kv/written?ttl=1h", "1", &[200], "OK"),
    case("POST /kv/written", "1", &[200], "OK"),
    case("PROPFIND /kv/folder/", "", &[207], "<D:collection/>"),
    case("DELETE /kv/written", "", &[200], "Deleted"),
    get("GET /mget?key=fixed&key=absent", r#"{"fixed":"constant"}"#),
    case("POST /mget", r#"{"keys":["fixed"]}"#, &[200], r#"{"fixed":"constant"}"#),
    case("GET /history?key=fixed", "", &[410], "without history"),
    get("GET /watch?key=fixed", ""),
    get("GET /tfstate/fixed", "constant"),
    case("POST /tfstate/state", "{}", &[200], "OK"),
    case("PUT /tfstate/state", "{}", &[200], "OK"),
    case("DELETE /tfstate/state", "", &[200], "OK"),
    case("LOCK /tfstate/locked", r#"{"ID":"1"}"#, &[200], "OK"),
    case("UNLOCK /tfstate/locked", "", &[200], "OK"),
    get("GET /metrics", r#"{"writes":"#),
    get("GET /cluster", r#""members""#),
    // A change is refused while a member is down, and there is none to cancel.
    case("POST /cluster", DRY_RUN, &[200, 409], ""),
    case("DELETE /cluster", "", &[409], ""),
    get("GET /health", r#""peers""#),
    get("GET /ready", r#""reasons""#),
    case("GET /internal/peer", "", &[403], ""),
    get("GET /", "kvstore "),
    // A backup belongs to one node, and each of these requests may reach another.
    get("GET /backup?name=everywhere", "NODE"),
    case("POST /backup?name=somewhere", "", &[200, 409], ""),
    case("DELETE /backup?name=somewhere", "", &[200, 404, 409], ""),
    get("GET /config", r#""settings""#),
    get("GET /top?cluster=true", r#""clients""#),
    case("POST /backup/hold?name=nowhere&step=renew", "", &[409], "not held"),
    case("POST /backup/download?name=nowhere&state=failed", "", &[200], "OK"),
    get("GET /compact", r#""freed_bytes""#),
    case("POST /compact", "", &[200], r#""running":true"#),
    get("GET /repair", r#""remaining_bytes""#),
    case("POST /repair", "", &[200], r#""full_began_ms":1"#),
    get("GET /openapi.json", r#""openapi""#),
    get("GET /ui", "<html"),
    get("GET /ui/page.js", "/cluster"),
    get("GET /favicon.ico", "<svg"),
];

impl Case {
    fn method(&self) -> &'static str {
        self.request.split(' ').next().expect("a method")
    }

    fn target(&self) -> &'static str {
        self.request.split(' ').nth(1).expect("a target")
    }

    /// The path as the route table spells it.
    fn route(&self) -> &'static str {
        let path = self.target().split('?').next().expect("a path");
        let folder = ["/kv/", "/ui/", "/tfstate/"].into_iter().find(|folder| path.starts_with(folder));
        folder.unwrap_or(path)
    }

    /// Sends the request and checks the answer. `restarting`: nodes stop and start meanwhile.
    pub(super) fn check(&self, proxy: &Proxy, restarting: bool) {
        self.check_method(proxy, self.method(), restarting);
        if self.method() == "GET" && self.route() != "/internal/peer" {
            self.check_method(proxy, "HEAD", restarting);
        }
    }

    fn check_method(&self, proxy: &Proxy, method: &str, restarting: bool) {
        let request = format!("{method} {}", self.target());
        let is_stream = self.route() == "/watch";
        let headers = if is_stream {
            "Accept: text/event-stream\r\n"
        } else if method == "PROPFIND" {
            "Depth: 0\r\n"
        } else {
            ""
        };
        let sent = send(proxy.port, &request, headers, self.body.as_bytes());
        let answer = sent
            .and_then(|mut client| if is_stream || method == "HEAD" { client.answer_head() } else { client.answer() });
        let what = format!("{:?}: {request}", proxy.program);
        let answer = answer.unwrap_or_else(|error| panic!("{what}: {error}"));
        let text = answer.text();
        let is_right = self.statuses.contains(&answer.status) && (method == "HEAD" || text.contains(self.part));
        assert!(
            is_right || (restarting && self.may_get_in_a_restart(&answer)),
            "{what}: {} {text:.300}",
            answer.status
        );
    }

    /// True if this response is acceptable during a restart. There is no such exception for reads of data.
    fn may_get_in_a_restart(&self, answer: &Answer) -> bool {
        let is_about_one_node = matches!(self.route(), "/health" | "/ready" | "/internal/peer")
            || (matches!(
                self.route(),
                "/backup" | "/backup/hold" | "/backup/download" | "/cluster" | "/compact" | "/repair"
            ) && self.method() != "GET");
        let is_from_a_proxy = answer.field("content-type") == Some("text/html");
        match answer.status {
            // The node closed the connection just as the proxy sent a write, which the proxy must not repeat.
            502 => self.method() != "GET",
            503 => is_about_one_node && !is_from_a_proxy,
            _ => false,
        }
    }
}

/// Stores what the cases expect to find.
pub(super) fn prepare(three_members: &ThreeNodes) {
    let put = send_expecting_response(three_members.port(0), "PUT /kv/fixed?w=3", "", b"constant");
    assert_eq!(put.status, 200);
    for node in three_members.running() {
        let made = send_expecting_response(node.port, "POST /backup?name=everywhere", "", b"");
        assert_eq!(made.status, 200, "{}", made.text());
    }
}

#[test]
#[ignore = "long run"]
fn every_method_of_every_route_is_answered_through_each_proxy() {
    let table = include_str!("../../../src/node/api/request/routes.rs").lines();
    let in_table = table.filter(|line| line.starts_with("    route(")).count();
    let mut routes: Vec<&str> = CASES.iter().map(Case::route).collect();
    routes.dedup();
    assert_eq!(routes.len(), in_table, "each route needs a case");

    let three_members = cluster();
    prepare(&three_members);
    for proxy in Proxy::all(ports_of(&three_members)) {
        for case in CASES {
            case.check(&proxy, false);
            let options = send_expecting_response(proxy.port, &format!("OPTIONS {}", case.target()), "", b"");
            let allowed = options.field("allow").expect("the node names its methods");
            for method in allowed.split(", ") {
                let covers = |other: &Case| other.route() == case.route() && other.method() == method;
                let is_covered = matches!(method, "HEAD" | "OPTIONS") || CASES.iter().any(covers);
                assert!(is_covered, "{method} {} needs a case", case.route());
            }
        }
    }
}

#[test]
fn a_client_uses_conditions_and_versions_through_each_proxy() {
    let (_dir, node) = single_node();
    for proxy in Proxy::all([node.port; 3]) {
        let status = |method: &str, headers: &str| {
            send_expecting_response(proxy.port, &format!("{method} /kv/lock"), headers, b"").status
        };
        let create = "If-None-Match: *\r\n";
        let once = format!("{create}Idempotency-Key: {}\r\n", proxy.port);
        let take = || send_expecting_response(proxy.port, "PUT /kv/lock?ttl=1h", &once, b"");
        let taken = take();
        let tag = taken.field("etag").expect("a tag");
        let version = taken.field("x-kv-version").expect("a version");
        let read = send_expecting_response(proxy.port, "GET /kv/lock", "", b"");
        assert!(read.field("x-kv-ttl").is_some(), "{:?}", proxy.program);
        let statuses = [
            take().status,
            status("PUT", create),
            status("GET", &format!("If-None-Match: {tag}\r\n")),
            status("GET", &format!("X-KV-After: {version}\r\n")),
            status("DELETE", &format!("If-Match: {tag}\r\n")),
            status("DELETE", &format!("If-Match: {tag}\r\n")),
            status("GET", ""),
        ];
        let wanted = [200, 412, 304, 200, 200, 412, 404];
        assert_eq!(statuses, wanted, "{:?}", proxy.program);
    }
}

#[test]
fn a_range_passes_through_each_proxy() {
    let (_dir, node) = single_node();
    let put = send_expecting_response(node.port, "PUT /kv/k", "", b"0123456789");
    let headers = format!("Range: bytes=2-4\r\nIf-Range: {}\r\n", put.field("etag").expect("a tag"));
    for proxy in Proxy::all([node.port; 3]) {
        let part = send_expecting_response(proxy.port, "GET /kv/k", &headers, b"");
        let got = (part.status, part.field("content-range"), &part.body[..]);
        assert_eq!(got, (206, Some("bytes 2-4/10"), &b"234"[..]), "{:?}", proxy.program);
    }
}
