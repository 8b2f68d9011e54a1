//! Tests of watches, and of reads that wait for a change (long polls).

mod expiry;
mod guarantees;
mod resume;
mod transactions;

use serde_json::Value;

use super::*;
use crate::base::limits::{FEED_KEYS_MAX, FEED_LINGER, IDLE_TIMEOUT, WATCH_BYTES, WATCH_HEARTBEAT};
use crate::http::Method;
use crate::rt::memory_pool::MemoryPool;

const MOMENT: Duration = Duration::from_millis(400);

/// An open request whose response is read later.
pub(super) struct OpenRequest<'t> {
    cluster: &'t TestCluster,
    client: Client,
    input: Vec<u8>,
    pub(super) next: String,
    version: String,
    /// The reason of the last `begin`.
    reason: Option<String>,
    /// The member that the last line has named.
    pub(super) waiting_for: Option<String>,
}

impl TestCluster {
    /// Sends a GET with the extra header lines `fields`. It uses HTTP/1.0, so that the response is not chunked.
    pub(super) fn open(&self, node: u16, target: &str, fields: &str) -> OpenRequest<'_> {
        let mut client = Client::connect(&self.client, address(node), self.world.seed());
        let request = format!("GET {target} HTTP/1.0\r\n{fields}\r\n");
        self.world.run(&self.client, client.send(request.as_bytes()));
        OpenRequest {
            cluster: self,
            client,
            input: Vec::new(),
            next: String::new(),
            version: String::new(),
            reason: None,
            waiting_for: None,
        }
    }

    fn set(&self, key: &str, value: &str) {
        let request = post(&format!("/kv/{key}"), value).replacen("POST", "PUT", 1);
        assert_eq!(self.request(A, &request), "200 OK");
    }
}

impl OpenRequest<'_> {
    /// Returns a summary of each line that arrives within `span`. Lines that carry only a resume token are omitted.
    pub(super) fn events(&mut self, span: Duration) -> Vec<String> {
        let cluster = self.cluster;
        self.input.extend(cluster.world.run(&cluster.client, self.client.receive_for(span)));
        let complete_len = memchr::memrchr(b'\n', &self.input).map_or(0, |at| at + 1);
        let text = String::from_utf8(self.input.drain(..complete_len).collect()).unwrap();
        let lines = text.lines().filter(|line| line.starts_with('{'));
        lines.filter_map(|line| self.summarize(&serde_json::from_str(line).unwrap())).collect()
    }

    /// Records the line's resume token and version, and summarizes it as `key=value`, `-key`, its state or its error.
    fn summarize(&mut self, line: &Value) -> Option<String> {
        let field = |name: &str| line[name].as_str().map(str::to_owned);
        self.next = field("next").unwrap_or(self.next.clone());
        self.version = field("version").unwrap_or(self.version.clone());
        self.reason = field("reason").or(self.reason.take());
        self.waiting_for = field("waiting_for");
        match field("key") {
            Some(key) if line["deleted"] == true => Some(format!("-{key}")),
            Some(key) => Some(format!("{key}={}", field("value")?)),
            None => field("state").or(field("error")),
        }
    }

    pub(super) fn response(&mut self) -> String {
        self.cluster.world.run(&self.cluster.client, self.client.read_response(Method::Get))
    }
}

fn with_replication_factor(seed: u64, replication_factor: usize) -> TestCluster {
    let mut cluster = TestCluster::new(seed);
    cluster.replication_factor = replication_factor;
    cluster.started()
}

#[test]
#[ignore = "long run"]
fn a_watch_sends_the_state_then_changes_and_can_resume() {
    for replication_factor in 1..=3 {
        let cluster = with_replication_factor(replication_factor as u64, replication_factor);
        cluster.set("p/a?consistency=all", "1");
        let mut all = cluster.open(B, "/watch?prefix=p/", "");
        let mut one = cluster.open(C, "/watch?key=p/a&state=no", "");
        assert_eq!(all.events(MOMENT), ["begin", "p/a=1", "end"]);
        let long = "v".repeat(100_000);
        for (key, value) in [("p/a", "2"), ("p/ab", &long), ("p/", "")] {
            cluster.set("p", "elsewhere");
            cluster.set(key, value);
            assert_eq!(all.events(MOMENT), [format!("{key}={value}")]);
        }
        assert!(all.events(WATCH_HEARTBEAT + 2 * MOMENT).is_empty());
        cluster.request(A, &post("/delete?key=p/a", ""));
        let resumed = format!("/watch?prefix=p/&after={}", all.next);
        assert_eq!(cluster.open(B, &resumed, "").events(MOMENT), ["-p/a"]);
        let field = format!("Last-Event-ID: {}\r\n", all.next);
        assert_eq!(cluster.open(B, "/watch?prefix=p/&after=0", &field).events(MOMENT), ["-p/a"]);
        assert_eq!(one.events(MOMENT), ["p/a=2", "-p/a"]);
        assert_eq!(cluster.open(B, &resumed.replace("p/", "q"), "").events(MOMENT), ["begin", "end"]);
        cluster.world.stop(ip_of(B));
        assert_eq!(all.events(MOMENT), ["-p/a", "stopping"]);
        drop(all);
        cluster.world.run_for(5 * MOMENT);
        assert_eq!(
            cluster.setup(B).core_results.borrow().len(),
            cluster.setup(B).cores,
            "watches do not delay a shutdown"
        );
        cluster.boot(B);
        cluster.world.run_for(10 * MOMENT);
        assert_eq!(cluster.open(B, &resumed, "").events(MOMENT), ["-p/a"]);
    }
}

#[test]
#[ignore = "long run"]
fn a_watch_fails_over_to_another_replica() {
    for (lost, other) in [(B, C), (C, B)] {
        let cluster = with_replication_factor(lost.into(), 2);
        let mut all = cluster.open(A, "/watch", "");
        let mut each: Vec<_> = (0..12).map(|key| cluster.open(A, &format!("/watch?key={key}"), "")).collect();
        assert_eq!(all.events(MOMENT), ["begin", "end"]);
        cluster.world.pause(ip_of(lost));
        (0..12).for_each(|key| cluster.set(&key.to_string(), "v"));
        let events = all.events(SETTLE_TIME);
        let last = events.rsplit(|line| line == "begin").next().unwrap();
        for (key, one) in each.iter_mut().enumerate() {
            let line = format!("{key}=v");
            assert!(last.contains(&line) && one.events(MOMENT).contains(&line), "{line}: {events:?}");
        }
        cluster.world.kill(ip_of(other));
        assert_eq!(all.events(2 * MOMENT), ["unavailable"]);
        assert!(cluster.request(A, &get("/watch")).starts_with("503 "));
    }
}

#[test]
fn an_expiry_is_sent_as_a_deletion_also_to_a_resumed_watch() {
    let cluster = TestCluster::running(1);
    cluster.set("a?ttl=3&w=3", "1");
    let mut all = cluster.open(B, "/watch", "");
    assert_eq!(all.events(MOMENT), ["begin", "a=1", "end"]);
    let resumed = format!("/watch?after={}", all.next);
    cluster.set("a?ttl=5", "2");
    assert_eq!(all.events(Duration::from_secs(4)), ["a=2"]);
    assert_eq!(all.events(Duration::from_secs(2)), ["-a"]);
    assert_eq!(cluster.open(B, &resumed, "").events(MOMENT), ["-a"]);
}

#[test]
fn watches_and_long_polls_see_increments_and_follow_a_changed_expiry() {
    for cluster in [standalone(), TestCluster::running(1)] {
        let update = |target, expected| assert_eq!(cluster.request(A, &post(target, "")), expected);
        let mut all = cluster.open(A, "/watch", "");
        let mut waiting = cluster.open(A, "/kv/a?wait=5s", "");
        assert_eq!(all.events(MOMENT), ["begin", "end"]);
        update("/incr?key=a&ttl=2", "200 1");
        assert_eq!(waiting.response(), "200 close 1");
        assert_eq!(all.events(MOMENT), ["a=1"]);
        let tag = format!("If-None-Match: \"{}\"\r\n", all.version);
        let mut waiting = cluster.open(A, "/kv/a?wait=5s", &tag);
        update("/expire?key=a&ttl=1h", "200 OK");
        assert_eq!(waiting.response(), "200 close 1");
        assert_eq!(all.events(Duration::from_secs(4)), ["a=1"]);
        update("/expire?key=a&ttl=100ms", "200 OK");
        assert_eq!(all.events(MOMENT).last().unwrap(), "-a");
    }
}

#[test]
#[ignore = "long run"]
fn a_long_poll_waits_until_the_key_changes() {
    for node in [A, B, C] {
        let cluster = with_replication_factor(0, 2);
        let mut key = cluster.open(node, "/watch?key=k", "");
        let poll = |tag: &str, meanwhile: &dyn Fn()| {
            let field = if tag.is_empty() { String::new() } else { format!("If-None-Match: {tag}\r\n") };
            let mut poll = cluster.open(node, "/kv/k?wait=5s", &field);
            let since = cluster.world.now();
            cluster.world.run_for(MOMENT);
            meanwhile();
            let response = poll.response().replace(" close", "");
            format!("{} after {}", response.trim(), cluster.world.now().since(since).as_secs())
        };
        assert_eq!(poll("", &|| {}), "404 Not Found after 5");
        assert_eq!(poll("", &|| cluster.set("k", "1")), "200 1 after 0");
        key.events(MOMENT);
        let tag = format!("\"{}\"", key.version);
        assert_eq!(poll(&tag, &|| cluster.set("kk", "1")), "304 after 5");
        assert_eq!(poll(&tag, &|| cluster.set("k", "2")), "200 2 after 0");
        assert_eq!(poll(&tag, &|| {}), "200 2 after 0");
        assert_eq!(poll("*", &|| cluster.set("k?ttl=2", "3")), "404 Not Found after 2");
        assert_eq!(poll(&tag, &|| {}), "404 Not Found after 0");
        assert_eq!(cluster.metric(node, "watches"), 1);
    }
}

/// Sends a read that waits for up to 5 s with the `ETag` of this version. Returns the response, and its duration in
/// whole seconds.
fn poll(cluster: &TestCluster, node: u16, key: &str, version: &str) -> (String, u64) {
    let field = format!("If-None-Match: \"{version}\"\r\n");
    let since = cluster.world.now();
    let response = cluster.open(node, &format!("/kv/{key}?wait=5s"), &field).response();
    let seconds = cluster.world.now().since(since).as_secs();
    (response.replace(" close", "").trim().to_owned(), seconds)
}

/// The client knows a version that is newer than the restored backup, and that no replica has any more.
#[test]
fn a_long_poll_returns_immediately_after_a_restore() {
    for (cluster, node) in [(standalone(), A), (TestCluster::running(0), B), (with_replication_factor(1, 1), C)] {
        cluster.set("conf?consistency=all", "restored");
        cluster.request(A, &post("/delete?key=deleted&consistency=all", ""));
        let mut later = cluster.open(A, "/watch?key=later", "");
        cluster.world.run_for(MOMENT);
        cluster.set("later", "1");
        later.events(MOMENT);
        for (key, response) in [("conf", "200 restored"), ("deleted", "404 Not Found"), ("absent", "404 Not Found")] {
            assert_eq!(poll(&cluster, node, key, &later.version), (response.to_owned(), 0), "{key}");
        }
    }
}

#[test]
fn a_long_poll_on_a_stale_replica_keeps_waiting() {
    let cluster = TestCluster::running(0);
    cluster.set("k?w=3", "old");
    cluster.stop(B);
    cluster.set("k?w=2", "new");
    let mut key = cluster.open(A, "/watch?key=k", "");
    assert_eq!(key.events(MOMENT), ["begin", "k=new", "end"]);
    cluster.stop(A);
    cluster.lose_hints(A);
    cluster.boot(B);
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(cluster.request(B, &get("/kv/k")), "200 old");
    assert_eq!(poll(&cluster, B, "k", &key.version), ("304".to_owned(), 5));
}

/// A majority has the older value, but the client's version still exists on one replica.
#[test]
#[ignore = "long run"]
fn a_write_on_only_one_replica_is_not_mistaken_for_a_restore() {
    // A quorum read skips one replica. In one of these three cases, it skips the replica that has the write.
    for [holder, near, far] in [[A, B, C], [B, C, A], [C, A, B]] {
        let cluster = TestCluster::running(0);
        cluster.set("k?w=3", "old");
        [near, far].into_iter().for_each(|node| cluster.stop(node));
        assert_eq!(cluster.request(holder, &put("k", "new")), "200 OK");
        let mut key = cluster.open(holder, "/watch?key=k", "");
        assert_eq!(key.events(MOMENT), ["begin", "k=new", "end"]);
        cluster.stop(holder);
        cluster.lose_hints(holder);
        [A, B, C].into_iter().for_each(|node| cluster.boot(node));
        cluster.world.run_for(SETTLE_TIME);
        assert_eq!(poll(&cluster, near, "k", &key.version), ("304".to_owned(), 5));
    }
}

/// Starts a standalone node with one core and one shard.
pub(super) fn standalone() -> TestCluster {
    standalone_with_memory(MemoryPool::default().size())
}

/// Starts a standalone node with one core, one shard and a request memory budget of `request_bytes`.
fn standalone_with_memory(request_bytes: u64) -> TestCluster {
    standalone_with_shards(request_bytes, 1)
}

fn standalone_with_shards(request_bytes: u64, shards: u16) -> TestCluster {
    let cluster = TestCluster::new(0);
    cluster.setup(A).shards.set(shards);
    cluster.wipe(A, 100);
    boot_standalone(&cluster, request_bytes);
    cluster
}

/// Starts or restarts the node A without a cluster.
pub(super) fn boot_standalone(cluster: &TestCluster, request_bytes: u64) {
    let standalone_config = || crate::node::NodeConfig { cluster: None, ..cluster.config(A) };
    let cores = cluster.world.boot(ip_of(A), 1);
    cores[0].memory_pool().resize(request_bytes);
    let started = crate::node::tests::boot::start(
        cores,
        standalone_config,
        &cluster.setup(A).log,
        &cluster.setup(A).core_results,
    );
    crate::node::tests::boot::until_announced(&cluster.world, &started);
}

#[test]
#[ignore = "long run"]
fn a_slow_watcher_uses_little_memory_and_catches_up_if_it_lags_too_far() {
    let cluster = standalone();
    let mut slow = cluster.open(A, "/watch?prefix=p", "");
    assert_eq!(slow.events(MOMENT), ["begin", "end"]);
    let value = "v".repeat(100_000);
    (0..60).for_each(|_| cluster.set("p", &value));
    assert!(cluster.metric(A, "memory_request_bytes") < 2 << 20);
    cluster.set("p", "last");
    let items: Vec<_> = (0..FEED_KEYS_MAX).map(|key| format!(r#"{{"key":"{key}","value":""}}"#)).collect();
    cluster.request(A, &post("/batch", &format!(r#"{{"items":[{}]}}"#, items.join(","))));
    let events = slow.events(SETTLE_TIME);
    assert_eq!((events.last().unwrap().as_str(), slow.reason.as_deref()), ("p=last", Some("start")));
    assert_eq!(cluster.open(A, "/watch?prefix=11", "").events(SETTLE_TIME).len(), 1111 + 2, "a state of several pages");
}

#[test]
#[ignore = "long run"]
fn watches_are_limited_exempt_from_the_idle_timeout_and_cleaned_up() {
    const REQUEST_BYTES: usize = 4 << 20;
    let cluster = standalone_with_memory(REQUEST_BYTES as u64);
    let mut all: Vec<_> = (0..REQUEST_BYTES / 2 / WATCH_BYTES).map(|_| cluster.open(A, "/watch", "")).collect();
    cluster.world.run_for(MOMENT);
    assert!(cluster.request(A, &get("/watch")).starts_with("503 too many clients watch"));
    let mut other = cluster.open(A, "/watch", "Authorization: Bearer other\r\n");
    assert_eq!(other.events(MOMENT), ["begin", "end"], "from the reserve");
    drop(other);
    all.truncate(1);
    assert_eq!(all[0].events(MOMENT), ["begin", "end"]);
    assert_eq!(cluster.metric(A, "watches"), 1);
    cluster.world.run_for(2 * IDLE_TIMEOUT);
    cluster.set("k", "1");
    assert_eq!(all[0].events(MOMENT), ["k=1"]);
    let resumed = format!("/watch?after={}", all.remove(0).next);
    cluster.world.run_for(FEED_LINGER + SETTLE_TIME);
    assert_eq!(cluster.open(A, &resumed, "").events(MOMENT), ["k=1"]);
}

#[test]
fn a_value_expired_by_a_wrong_clock_is_sent_once_the_clock_is_corrected() {
    let cluster = standalone();
    cluster.set("k?ttl=5m", "1");
    cluster.world.set_skew_ms(ip_of(A), 3_600_000);
    let mut all = cluster.open(A, "/watch", "");
    assert_eq!(all.events(MOMENT), ["begin", "end"]);
    cluster.world.set_skew_ms(ip_of(A), 0);
    let resumed = cluster.open(A, &format!("/watch?after={}", all.next), "");
    for mut stream in [all, resumed] {
        assert_eq!(stream.events(MOMENT), ["begin", "k=1", "end"]);
    }
}

#[test]
fn lines_and_events_escape_unicode_line_separators() {
    let cluster = standalone();
    let streams = ["", "Accept: text/event-stream\r\n"].map(|headers| cluster.open(A, "/watch", headers));
    cluster.set("%E2%80%A8?ttl=1", "\u{85}\u{2029}");
    for mut stream in streams {
        let bytes = cluster.world.run(&cluster.client, stream.client.receive_for(4 * MOMENT));
        let text = String::from_utf8(bytes).unwrap();
        assert!(text.is_ascii(), "{text}");
        for part in [r#""\u2028","value":"\u0085\u2029""#, r#""\u2028","deleted""#] {
            assert!(text.contains(part), "{text}");
        }
    }
}

#[test]
fn a_stream_gets_the_heartbeats_that_it_asks_for() {
    let cluster = standalone();
    for (target, expected) in [("/watch", 0..=0), ("/watch?heartbeat=1s", 4..=5)] {
        let mut stream = cluster.open(A, target, "");
        stream.events(Duration::from_millis(2500));
        let received = cluster.world.run(&cluster.client, stream.client.receive_for(Duration::from_secs(5)));
        let lines = memchr::memchr_iter(b'\n', &received).count();
        assert!(expected.contains(&lines), "{target}: {lines}");
    }
}

#[test]
fn bad_queries_say_what_is_allowed() {
    let cluster = standalone();
    for (target, words) in [
        ("/watch?key=", "missing query parameter"),
        ("/watch?key=a&prefix=", "not both"),
        ("/watch?state=maybe", "yes or no"),
        ("/watch?heartbeat=999ms", "from 1 to 15 seconds"),
        ("/watch?heartbeat=16s", "from 1 to 15 seconds"),
        ("/watch?failover=25h", "at most 24 hours"),
        (&format!("/watch?prefix={}", "k".repeat(4097)), "4096"),
        ("/kv/k?wait=11m", "at most 10 minutes"),
        ("/kv/k?wait=-1", "at most 10 minutes"),
    ] {
        let response = cluster.request(A, &get(target));
        assert!(response.starts_with("400 ") && response.contains(words), "{response}");
    }
    assert_eq!(cluster.request(A, &get("/watch").replace("GET", "HEAD")), "200 ");
    assert_eq!(cluster.open(A, "/watch?state=no&after=%ff", "").events(MOMENT), ["begin", "end"]);
}

#[test]
fn a_watch_within_a_group_needs_only_its_replica() {
    let cluster = scans::key_groups::grouped("::", 1).started();
    cluster.stop(C);
    for group in scans::key_groups::readable_groups(&cluster) {
        cluster.set(&format!("{group}a1"), "1");
        let mut watch = cluster.open(B, &format!("/watch?prefix={group}a"), "");
        assert_eq!(watch.events(MOMENT), ["begin", &format!("{group}a1=1"), "end"]);
        for name in ["b", "a2"] {
            cluster.set(&format!("{group}{name}"), "2");
        }
        assert_eq!(watch.events(MOMENT), [format!("{group}a2=2")]);
    }
}
