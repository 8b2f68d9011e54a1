//! The status page in Chromium, tested against real members, and against mocked responses for states that are hard to
//! produce.

mod keys;
mod other_sites;

use serde_json::{Value, json};

use crate::cluster::browser::Browser;
use crate::cluster::six_nodes::SixNodes;
use crate::process::{Node, scratch};
use crate::test_ca::replace;
use crate::three_nodes::{ThreeNodes, peer_list, ports, put, start_member};

const TOKEN: &str = "a-token-that-may-write";
const READ_TOKEN: &str = "a-token-that-only-reads";
/// A script that makes the page poll at once, as it does when a user returns to its tab.
const POLL_NOW: &str = "document.dispatchEvent(new Event('visibilitychange'))";

fn wait_for_element_text(browser: &mut Browser, selector: &str, words: &str) {
    let script = format!("document.querySelector('{selector}')?.innerText");
    browser.wait_for_text(&script, words);
}

/// Asserts that nothing overflows the page, at the width of a phone and of a desktop.
fn assert_no_overflow(browser: &mut Browser) {
    for width in [360, 1280] {
        let screen = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        browser.call("Emulation.setDeviceMetricsOverride", screen);
        let wide =
            "[...document.querySelectorAll('html, section')].filter(it => it.scrollWidth > it.clientWidth).length";
        assert_eq!(browser.run(wide), 0, "{width} pixels");
    }
}

#[test]
fn static_files_need_no_token_and_may_load_nothing_from_other_origins() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN", TOKEN)], &["-cores", "1"]);
    let get = |path| node.connect().get(path).expect("an answer");
    for (path, kind) in [
        ("/ui", "text/html"),
        ("/ui/page.js", "text/javascript"),
        ("/ui/page.css", "text/css"),
        ("/ui/icon.svg", "image/svg+xml"),
        ("/favicon.ico", "image/svg+xml"),
    ] {
        let answer = get(path);
        assert_eq!(answer.status, 200, "{path}");
        assert!(answer.field("content-type").unwrap().starts_with(kind));
        assert_eq!(
            answer.field("content-security-policy").unwrap(),
            "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; \
             base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
        );
    }
    let others = ["/", "/ui/mod.rs", "/ui/../cluster", "/cluster"];
    assert_eq!(others.map(|path| get(path).status), [200, 404, 404, 401]);
}

#[test]
fn a_node_with_tokens_is_shown_after_a_token_is_entered() {
    let Some(mut browser) = Browser::start_without_cpu_shortage() else {
        return;
    };
    let dir = scratch();
    let browser = &mut browser;
    let tokens = [("CLIENT_TOKEN", TOKEN), ("CLIENT_READ_TOKEN", READ_TOKEN)];
    let node = Node::start(dir.path(), &tokens, &["-cores", "1"]);
    browser.open(node.port, "/");
    wait_for_element_text(browser, "#sentence", "This node needs a token");
    for (token, words) in [
        ("a-token-that-is-wrong", "The node does not know this token"),
        (READ_TOKEN, "The node is up, and nothing needs doing."),
    ] {
        assert_no_overflow(browser);
        browser.call("Input.insertText", json!({"text": token}));
        browser.run("document.querySelector('#login button').click()");
        wait_for_element_text(browser, "#sentence", words);
    }
    wait_for_element_text(browser, "tbody", &format!("localhost:{}", node.port));
    assert_no_overflow(browser);
    let kept = "[location.pathname + location.search, document.cookie, localStorage.length + sessionStorage.length, token.value]";
    assert_eq!(browser.run(kept), json!(["/ui", "", 0, ""]));
    // The browser notes each refusal.
    browser.complaints.retain(|complaint| !complaint.contains("status of 401"));
    assert_eq!(browser.complaints, [""; 0]);
    node.kill();
    browser.run(POLL_NOW);
    wait_for_element_text(browser, "#sentence", "does not answer: start it");
    old_figures_show_their_age(browser);
}

fn old_figures_show_their_age(browser: &mut Browser) {
    wait_for_element_text(browser, "tbody", "unknown figures from");
    wait_for_element_text(browser, ".charts", "Busiest core –");
    browser.run(&format!("{{ const real = Date.now; Date.now = () => real() + 3 * 3600_000 }} {POLL_NOW}"));
    wait_for_element_text(browser, "#others", ", 3 h ago.");
    wait_for_element_text(browser, "tbody", "unknown figures from 3 h ago");
    assert_eq!(browser.run("document.querySelectorAll('.curve:not([d=\"\"])').length"), 0);
    assert_no_overflow(browser);
}

#[test]
#[ignore = "long run"]
fn three_members_are_shown_then_one_that_is_down_then_one_with_a_wrong_secret() {
    let Some(mut browser) = Browser::start_without_cpu_shortage() else {
        return;
    };
    let dir = scratch();
    let ports = ports::<3>();
    let browser = &mut browser;
    let [a, b, c] = ports.map(|port| format!("localhost:{port}"));
    let peers = peer_list(&ports);
    let zones = format!("{a}=east,{b}=east,{c}=<u>a</u>");
    let start = |port: u16, secret| {
        let settings = [("CLUSTER_ZONES", &*zones), ("CLUSTER_SECRET", secret)];
        let flags = ["-peers", &peers, "-cores", "1"];
        start_member(dir.path(), &port.to_string(), port, &settings, &flags)
    };
    let [first, _second, third] = ports.map(|port| start(port, "the secret of these members"));
    browser.open(first.port, "/ui/");
    wait_for_element_text(browser, "#sentence", "All 3 members are up");
    wait_for_element_text(browser, "#ring", "<u>a</u> 33 % east 67 %");
    wait_for_element_text(browser, "tbody", &format!("{c} zone <u>a</u>"));
    wait_for_element_text(browser, "tbody", "round trip ");
    wait_for_element_text(browser, "tbody", "B sent to other zones");
    assert_no_overflow(browser);
    third.kill();
    put(&first, "/put", "a", "1");
    wait_for_element_text(browser, ".charts", "p50 ");
    wait_for_element_text(browser, "#sentence", &format!("{c} is down: start it"));
    wait_for_element_text(browser, ".silent", "down Connection refused");
    wait_for_element_text(browser, "tbody", "B of hints");
    let _third = start(ports[2], "a secret that nobody else has");
    wait_for_element_text(browser, "#sentence", "give all members the same CLUSTER_SECRET.");
    assert_no_overflow(browser);
    assert_eq!(browser.complaints, [""; 0]);
}

#[test]
#[ignore = "long run"]
fn the_remedy_for_an_emptied_member_stays_and_a_read_without_a_majority_warns() {
    let Some(mut browser) = Browser::start() else {
        return;
    };
    let browser = &mut browser;
    let mut cluster = ThreeNodes::start(&[]);
    let replace = format!("cluster replace localhost:{}", cluster.port(2));
    let remedy = format!("give up the writes that only it had and run kvstore {replace}.");
    let empty_the_last = |cluster: &mut ThreeNodes| {
        cluster.kill(2);
        std::fs::remove_dir_all(cluster.cwd(2)).expect("it has a directory");
        cluster.start_node(2);
    };
    empty_the_last(&mut cluster);
    browser.open(cluster.port(0), "/ui");
    wait_for_element_text(browser, "#sentence", &remedy);
    cluster.node(0).run(&replace).exits(0);

    empty_the_last(&mut cluster);
    wait_for_element_text(browser, "tbody", "has a new or another data directory");
    wait_for_element_text(browser, "#sentence", &remedy);
    browser.open(cluster.port(2), "/ui");
    wait_for_element_text(browser, "#facts", &format!("seen from localhost:{}", cluster.port(2)));
    wait_for_element_text(browser, "#sentence", &remedy);

    cluster.kill(1);
    browser.open(cluster.port(0), "/ui#key=unseen");
    wait_for_element_text(browser, "#outcome", "This key has no value. No majority of the replicas answers");
}

#[test]
#[ignore = "long run"]
fn a_prefix_over_its_size_limit_is_reported_without_its_name() {
    let Some(mut browser) = Browser::start() else {
        return;
    };
    let dir = scratch();
    replace(&dir.path().join("rules"), "prefix=team-a/ max-size=1KB\n");
    let node = Node::start(dir.path(), &[("PREFIX_RULES_FILE", "rules")], &["-cores", "1"]);
    put(&node, "/put", "team-a/k", &"v".repeat(2000));
    browser.open(node.port, "/ui");
    wait_for_element_text(&mut browser, "#sentence", "A prefix is over its max-size, so puts there are refused");
    assert!(!node.request("GET /cluster", "", "").text().contains("team-a"));
}

/// Turns the response of a single node into that of three members.
fn as_three_members(node: &Node) -> Value {
    let answer = node.connect().get("/cluster").expect("an answer");
    let mut all: Value = serde_json::from_slice(&answer.body).expect("JSON");
    let one = with_fields(&all["members"][0], &json!({"status": "ok", "cores_full": 0, "cores_waiting": 0}));
    all["members"] =
        ["a:1", "b:1", "c:1"].map(|name| with_fields(&one, &json!({"name": name, "consistency": "W=1 R=1"}))).into();
    with_fields(&all, &json!({"me": "a:1", "n": 3, "w": 2, "r": 1}))
}

fn with_fields(object: &Value, fields: &Value) -> Value {
    let mut all = object.as_object().expect("an object").clone();
    all.extend(fields.as_object().expect("an object").clone());
    all.into()
}

/// Mocks the page's response with `all`, with the fields of `last` set in the last member.
fn mock_response(browser: &mut Browser, all: &Value, last: &Value) {
    let mut all = all.clone();
    all["members"][2] = with_fields(&all["members"][2], last);
    // Once `json` has resolved, the page draws before the next task.
    browser.run(&format!(
        "new Promise(done => {{ fetch = async () => ({{ok: true, json: async () => (setTimeout(done), {all})}}); {POLL_NOW} }})"
    ));
}

/// Status fields of the last member, and the sentence that the page shows for them.
#[rustfmt::skip]
const PROBLEMS: &[(&str, &str)] = &[
    (r#"{"state":"suspect"}"#, "c:1 is slow to answer"),
    (r#"{"state":"down","cause":"unresolved","cause_at":"c:1"}"#, "c:1 is not found by its name: check -peers"),
    (r#"{"state":"mismatch","cause":"certificate","cause_at":"c:1"}"#, "by an authority in TLS_CA_FILE."),
    (r#"{"state":"mismatch","cause":"topology","cause_at":"c:1"}"#, "start all members with the same -peers"),
    (r#"{"state":"mismatch","cause":"tls_mode","cause_at":"c:1"}"#, "set TLS_MODE=offer"),
    (r#"{"state":"down","cause":"other_directory","cause_at":"c:1"}"#, "run kvstore cluster replace c:1."),
    (r#"{"state":"down","cause":"other_directory","cause_at":"c:1","role":"joining"}"#, "c:1 is down"),
    (r#"{"state":"mismatch","cause":"old_directory","cause_at":"a:1"}"#, "a:1 runs on an old copy of its data directory"),
    (r#"{"state":"mismatch","cause":"shared_directory","cause_at":"c:1"}"#, "give each its own."),
    (r#"{"state":"mismatch","why":"cluster secret"}"#, "refuse each other (cluster secret)"),
    (r#"{"state":"mismatch","why":"<img src=x>"}"#, "c:1 and a:1 refuse each other (<img src=x>)"),
    (r#"{"status":"clock_skew","clock_offset_ms":-700}"#, "The clock of c:1 is 700 ms behind, so it takes no writes"),
    (r#"{"clock_offset_ms":200}"#, "is 200 ms ahead: check NTP."),
    (r#"{"status":"disk_full","version":"9.0.0","l0_files":99}"#, "The disk of c:1 is full"),
    (r#"{"status":"disk_low"}"#, "The disk of c:1 is nearly full"),
    (r#"{"status":"degraded","gaps":1}"#, "c:1 has damaged data, which the other members send again"),
    (r#"{"status":"damaged","gaps":1}"#, "c:1 has damaged data that nobody else has: check its disk first."),
    (r#"{"status":"degraded"}"#, "c:1 has no link to a member that this node reaches"),
    (r#"{"certificate_seconds":300000}"#, "The certificate of c:1 ends in 3 days"),
    (r#"{"certificate_seconds":-1}"#, "The certificate of c:1 has ended"),
    (r#"{"overloaded":["get","scan"]}"#, "c:1 refuses requests for overload (get, scan): send fewer"),
    (r#"{"connection_warning":"new clients are refused"}"#, "On c:1, new clients are refused."),
    (r#"{"prefixes_full":0,"fullest_prefix_percent":93}"#, "A prefix uses 93 % of its max-size"),
    (r#"{"disk_saturated":1}"#, "Requests wait for the disk of c:1 most of the time: a faster disk"),
    (r#"{"disk_saturated":1,"disk_saturated_by_reads":1}"#, "most of the time: more memory would help"),
    (r#"{"cores_waiting":1,"core_cpu_wait_percent":40}"#, "CPU is short on c:1, where a core waits for a CPU 40 % of the time"),
    (r#"{"cores_full":1,"core_busy_percent":97}"#, "CPU is short on c:1, where every core is full (97 % busy): add cores"),
    (r#"{"cores_full":1,"cores":2,"core_busy_percent":97}"#, "add cores or members, unless kvstore top shows a hot key."),
    (r#"{"reload_failed":true}"#, "c:1 cannot use a file of tokens or certificates"),
    (r#"{"history_shortfall_seconds":7200}"#, "The history of c:1 lacks 2"),
    (r#"{"prefix_rules_hash":7}"#, "The prefix rules of c:1 differ from those of a:1"),
    (r#"{"history":"1h","prefix_rules_hash":7}"#, "c:1 (1h) differs from that of a:1 (off): give all members the same HISTORY."),
    (r#"{"consistency":"W=3 R=3"}"#, "The consistency of c:1 (W=3 R=3) differs"),
    (r#"{"l0_files":99}"#, "c:1 writes faster than it compacts"),
    (r#"{"dirty_slices":5}"#, "c:1 is sending writes that others have missed"),
    (r#"{"version":"9.0.0"}"#, "and 9.0.0: finish the upgrade"),
    (r#"{"slow_peers":[{"name":"b:1","latency_us":40200}]}"#, "b:1 is slow (40 ms), so the others avoid it: check its disk"),
    (r#"{"zone":"west","slow_peers":[{"name":"a:1","latency_us":9000}]}"#, "a:1 is slow (9 ms) for other zones"),
    (r#"{"zone":"west","slow_peers":[{"name":"a:1","latency_us":9000},{"name":"b:1","latency_us":8000}]}"#, "All 3 members are up"),
    (r#"{"zone":"west","copies":0}"#, "Zone west has no replica of any key, so its members refuse local_quorum"),
    (r#"{"age_ms":9000}"#, "No figures come from c:1"),
    (r#"{"certificate_seconds":3000000}"#, "All 3 members are up"),
];

#[test]
fn repairs_tombstones_and_hot_key_groups_are_shown() {
    let Some(mut browser) = Browser::start_without_cpu_shortage() else {
        return;
    };
    let dir = scratch();
    let browser = &mut browser;
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    browser.open(node.port, "/ui");
    wait_for_element_text(browser, "tbody", "localhost");
    // The mocked response also answers `/top`.
    let busy = json!([{"key": "cart:7#", "client": "::1", "reads": 50, "writes": 20}]);
    let top = json!({"seconds": 10, "keys": [], "groups": busy, "clients": busy, "missing": []});
    let repair = json!({
        "running": true, "remaining_bytes": 2048, "routine_running_ms": 40_000, "routine_remaining_bytes": 1024,
    });
    let last = json!({"repair": repair, "tombstone_note": "most rows are tombstones"});
    mock_response(browser, &with_fields(&as_three_members(&node), &top), &last);
    wait_for_element_text(browser, "#sentence", "All 3 members are up");
    wait_for_element_text(browser, "#others", "A full repair on c:1 has 2.0 KiB to go.");
    wait_for_element_text(browser, "#others", "A routine repair on c:1 has run for 40 s and has 1.0 KiB to go.");
    wait_for_element_text(browser, "#others", "On c:1, most rows are tombstones.");
    wait_for_element_text(browser, "#top", "cart:7# 5 · 2");
    assert_no_overflow(browser);
    assert_eq!(browser.complaints, [""; 0]);
}

fn rates_are_made_of_counters(browser: &mut Browser, all: &Value) {
    let told = |seconds: u64, requests: u64, errors: u64, [fast, slow]: [u64; 2]| {
        let times = json!({"within_us": [500, 2500], "counts": [fast, fast + slow], "count": fast + slow});
        json!({"name": "d:1", "uptime_ms": seconds * 1000, "requests": requests, "failures": errors, "write_times": times})
    };
    mock_response(browser, all, &told(100, 5000, 7, [900, 0]));
    mock_response(browser, all, &told(104, 9800, 9, [990, 10]));
    wait_for_element_text(browser, "tbody tr:last-child", "1,200 0.5 ≤ 2.5 ms p50 ≤ 500 µs");
    wait_for_element_text(browser, ".charts", "Requests per second 1,200");
    wait_for_element_text(browser, "#sentence", "d:1 answers some requests with errors");
    let failed = json!({"writes_failed": 12, "reads_failed": 4});
    let later = with_fields(&told(108, 9900, 25, [990, 10]), &failed);
    mock_response(browser, all, &later);
    for part in [".charts", "tbody tr:last-child"] {
        wait_for_element_text(browser, part, "3 failed writes, 1 failed read");
    }
    let mistakes = json!({"uptime_ms": 112_000, "errors": 99});
    mock_response(browser, all, &with_fields(&later, &mistakes));
    wait_for_element_text(browser, "#sentence", "All 3 members are up");
    // It was started again.
    mock_response(browser, all, &told(1, 10, 0, [0, 0]));
    wait_for_element_text(browser, "tbody tr:last-child", "up – – –");
    for (uptime_ms, reads) in [(1000, 0), (2000, 100)] {
        let times = json!({"within_us": [250], "counts": [reads], "count": reads});
        let report =
            json!({"uptime_ms": uptime_ms, "read_times": times, "cache_hits": 3 * reads, "cache_misses": reads});
        mock_response(browser, all, &with_fields(&later, &report));
    }
    wait_for_element_text(browser, "tbody tr:last-child", "p50 ≤ 250 µs 75 % cache hits");
}

fn requests_and_keys_are_separate_and_the_slowest_kind_of_read_comes_first(browser: &mut Browser, all: &Value) {
    let report = |seconds: u64| {
        let times = |bound: u64| json!({"within_us": [bound], "counts": [seconds], "count": seconds});
        let keys = 13_000 * seconds;
        json!({"name": "e:1", "uptime_ms": 1000 * seconds, "requests": keys + 5 * seconds, "keys": keys, "mget_keys": keys,
            "mgets": 130 * seconds, "read_times": times(250), "mget_times": times(1_000_000), "core_busy_percent": 100})
    };
    mock_response(browser, all, &report(1));
    mock_response(browser, all, &report(2));
    for words in ["Requests per second 135", "Keys per second 13,000", "for /mget, p50 ≤ 1 s", "100 %"] {
        wait_for_element_text(browser, ".charts", words);
    }
    wait_for_element_text(browser, "tbody tr:last-child", "135 13,000 keys/s 0 – /mget ≤ 1 s p50 ≤ 1 s GET ≤ 250 µs");
    assert_no_overflow(browser);
}

fn a_member_that_is_short_of_cpu_calls_no_other_slow(browser: &mut Browser, all: &Value) {
    let slow_peers = json!([{"name": "b:1", "latency_us": 40_000}]);
    mock_response(browser, all, &json!({"cores_waiting": 1, "core_cpu_wait_percent": 40, "slow_peers": slow_peers}));
    wait_for_element_text(browser, "#sentence", "CPU is short on c:1");
    assert_eq!(browser.run("others.textContent"), "");
}

fn what_says_nothing_is_hidden(browser: &mut Browser, all: &Value) {
    let shown = "[!!document.querySelector('#ring'), document.querySelector('thead').textContent.includes('Clock')]";
    mock_response(browser, all, &json!({}));
    assert_eq!(browser.run(shown), json!([false, false]));
    let notable =
        json!({"copies": 2048, "clock_offset_ms": 100, "l0_files": 99, "hint_bytes": 5, "certificate_seconds": 9});
    mock_response(browser, all, &notable);
    assert_eq!(browser.run(shown), json!([true, true]));
    assert_no_overflow(browser);
}

fn purging_is_mentioned_once_it_is_overdue(browser: &mut Browser, all: &Value) {
    let all = with_fields(all, &json!({"me": "c:1"}));
    for (is_overdue, words) in [(true, "Held up."), (false, "All 3 members are up")] {
        let warning = json!({"reason": "member_down", "message": "held up", "needs_attention": is_overdue});
        mock_response(browser, &all, &json!({"purge_warning": warning}));
        wait_for_element_text(browser, "#sentence", words);
    }
}

fn a_zone_that_is_cut_off_is_named(browser: &mut Browser, all: &Value) {
    let local = |available| json!({"w": 1, "local_quorum": {"default": true, "available": available}});
    let mut all = with_fields(all, &local(true));
    (0..2).for_each(|at| all["members"][at]["zone"] = "east".into());
    let west = json!({"zone": "west", "state": "down"});
    mock_response(browser, &all, &west);
    for words in ["Zone west is down or cut off", "Zone east still serves local_quorum."] {
        wait_for_element_text(browser, "#sentence", words);
    }
    all["members"][1]["state"] = "down".into();
    mock_response(browser, &with_fields(&all, &local(false)), &west);
    wait_for_element_text(browser, "#sentence", "b:1 and c:1 are down, so writes and reads fail");
    all["members"][1]["state"] = "up".into();
    (0..2).for_each(|at| all["members"][at]["copies"] = 0.into());
    mock_response(browser, &all, &json!({"zone": "west"}));
    wait_for_element_text(browser, "#sentence", "Zone east has no replica of any key");
}

fn a_mixed_restore_is_shown(browser: &mut Browser, all: &Value) {
    let warning = json!({"restore_warning": "members were restored from different backups"});
    mock_response(browser, &with_fields(all, &warning), &json!({}));
    wait_for_element_text(browser, "#sentence", "The members were restored from");
}

fn a_change_of_members_is_shown(browser: &mut Browser, all: &Value) {
    let change = json!({"what": "add c:1", "slices": 3102, "slices_left": 1200, "waits_for": ["b:1"]});
    let mut all = with_fields(all, &json!({"epoch": 5, "change": change}));
    let name = "kvstore-3.kvstore-peers.a-long-namespace.svc.cluster.local:8081";
    mock_response(browser, &all, &json!({"role": "joining", "name": name}));
    wait_for_element_text(browser, "#sentence", "The members are changing (add c:1)");
    wait_for_element_text(browser, "#change", "61 %");
    wait_for_element_text(browser, "#change", "1,200 of 3,102 slices left Still handing over: b:1");
    wait_for_element_text(browser, "tbody tr:last-child", "joining");
    wait_for_element_text(browser, "header", "epoch 5");
    assert_no_overflow(browser);
    all["members"][1]["state"] = "down".into();
    mock_response(browser, &all, &json!({"role": "joining"}));
    wait_for_element_text(browser, "#sentence", "b:1 is down, and the change of members waits");
    // Without a majority, the change cannot be cancelled.
    wait_for_element_text(browser, "#sentence", "start it, or check the network.");
    mock_response(browser, &all, &json!({"role": "leaving", "state": "down"}));
    wait_for_element_text(browser, "#sentence", "b:1 and c:1 are down, so writes fail");
}

#[test]
#[ignore = "long run"]
fn a_real_change_of_members_is_shown_and_a_node_that_waits_says_so() {
    let Some(mut browser) = Browser::start_without_cpu_shortage() else {
        return;
    };
    let mut cluster = SixNodes::start(&[("MOVE_RATE", "1KB")]);
    let browser = &mut browser;
    cluster.start_node(3);
    browser.open(cluster.node(3).port, "/ui");
    wait_for_element_text(browser, "#sentence", "waits to be taken in: kvstore cluster add");
    cluster.assert_command(0, "replace @2 @3 -detach", 0, "epoch 2: moving.");
    browser.open(cluster.node(1).port, "/ui");
    wait_for_element_text(browser, "#sentence", "The members are changing (replace ");
    wait_for_element_text(browser, "#change", &format!("Still handing over: {}", cluster.name(2)));
    assert_no_overflow(browser);
}

#[test]
#[ignore = "long run"]
fn a_ring_that_cannot_be_loaded_asks_for_a_reload() {
    let Some(mut browser) = Browser::start() else {
        return;
    };
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    browser.call("Network.enable", json!({}));
    browser.call("Network.setBlockedURLs", json!({"urls": ["*/placement.js"]}));
    browser.open(node.port, "/ui");
    wait_for_element_text(&mut browser, "#cluster", "Members");
    mock_response(&mut browser, &as_three_members(&node), &json!({"copies": 2048}));
    wait_for_element_text(&mut browser, "#cluster", "Reload the page to see the ring.");
}

#[test]
fn each_problem_has_its_message_and_counters_become_rates() {
    let Some(mut browser) = Browser::start_without_cpu_shortage() else {
        return;
    };
    let dir = scratch();
    let browser = &mut browser;
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    browser.open(node.port, "/ui");
    wait_for_element_text(browser, "#sentence", "The node is up");
    assert_no_overflow(browser);
    let all = as_three_members(&node);
    rates_are_made_of_counters(browser, &all);
    for (fields, words) in PROBLEMS {
        mock_response(browser, &all, &serde_json::from_str(fields).expect(fields));
        wait_for_element_text(browser, "#sentence", words);
    }
    requests_and_keys_are_separate_and_the_slowest_kind_of_read_comes_first(browser, &all);
    a_member_that_is_short_of_cpu_calls_no_other_slow(browser, &all);
    what_says_nothing_is_hidden(browser, &all);
    purging_is_mentioned_once_it_is_overdue(browser, &all);
    a_zone_that_is_cut_off_is_named(browser, &all);
    a_mixed_restore_is_shown(browser, &all);
    a_change_of_members_is_shown(browser, &all);
    assert_eq!(browser.complaints, [""; 0]);
}
