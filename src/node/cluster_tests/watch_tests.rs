//! Tests of watches, and of reads that wait for a change (long polls).

mod expiry_tests;

use serde_json::Value;

use super::*;
use crate::base::limits::{
    FEED_KEYS_MAX, FEED_LINGER, IDLE_TIMEOUT, WATCH_BEAT, WATCHES_PER_CORE_MAX,
};
use crate::http::request::Method;
use crate::rt::room::Room;

const MOMENT: Duration = Duration::from_millis(400);

/// An open request whose response is read later.
struct Open<'t> {
    town: &'t Town,
    client: Client,
    input: Vec<u8>,
    next: String,
    version: String,
}

impl Town {
    /// Sends a GET with the extra header lines `fields`. It uses HTTP/1.0, so that the response is not chunked.
    fn open(&self, node: u16, target: &str, fields: &str) -> Open<'_> {
        let mut client = Client::connect(&self.client, address(node), self.world.seed());
        let request = format!("GET {target} HTTP/1.0\r\n{fields}\r\n");
        self.world
            .run(&self.client, client.send(request.as_bytes()));
        Open {
            town: self,
            client,
            input: Vec::new(),
            next: String::new(),
            version: String::new(),
        }
    }

    fn set(&self, key: &str, value: &str) {
        let request = post(&format!("/kv/{key}"), value).replacen("POST", "PUT", 1);
        assert_eq!(self.ask(A, &request), "200 OK");
    }
}

impl Open<'_> {
    /// Returns a summary of each line that arrives within `span`. Lines that carry only a resume token are omitted.
    fn told(&mut self, span: Duration) -> Vec<String> {
        let town = self.town;
        self.input
            .extend(town.world.run(&town.client, self.client.take_for(span)));
        let whole = memchr::memrchr(b'\n', &self.input).map_or(0, |at| at + 1);
        let text = String::from_utf8(self.input.drain(..whole).collect()).unwrap();
        let lines = text.lines().filter(|line| line.starts_with('{'));
        lines
            .filter_map(|line| self.short(&serde_json::from_str(line).unwrap()))
            .collect()
    }

    /// Records the line's resume token and version, and summarizes it as `key=value`, `-key`, its state or its error.
    fn short(&mut self, line: &Value) -> Option<String> {
        let field = |name: &str| line[name].as_str().map(str::to_owned);
        self.next = field("next").unwrap_or(self.next.clone());
        self.version = field("version").unwrap_or(self.version.clone());
        match field("key") {
            Some(key) if line["deleted"] == true => Some(format!("-{key}")),
            Some(key) => Some(format!("{key}={}", field("value")?)),
            None => field("state").or(field("error")),
        }
    }

    fn answer(&mut self) -> String {
        self.town
            .world
            .run(&self.town.client, self.client.answer(Method::Get))
    }
}

fn with_copies(seed: u64, copies: usize) -> Town {
    let mut town = Town::new(seed);
    town.copies = copies;
    town.started()
}

#[test]
fn a_stream_has_the_state_then_the_changes_and_goes_on_where_it_was() {
    for copies in 1..=3 {
        let town = with_copies(copies as u64, copies);
        town.set("p/a?consistency=all", "1");
        let mut all = town.open(B, "/watch?prefix=p/", "");
        let mut one = town.open(C, "/watch?key=p/a&state=no", "");
        assert_eq!(all.told(MOMENT), ["begin", "p/a=1", "end"]);
        let long = "v".repeat(100_000);
        for (key, value) in [("p/a", "2"), ("p/ab", &long), ("p/", "")] {
            town.set("p", "elsewhere");
            town.set(key, value);
            assert_eq!(all.told(MOMENT), [format!("{key}={value}")]);
        }
        assert!(all.told(WATCH_BEAT).is_empty());
        town.ask(A, &post("/delete?key=p/a", ""));
        let resumed = format!("/watch?prefix=p/&after={}", all.next);
        assert_eq!(town.open(B, &resumed, "").told(MOMENT), ["-p/a"]);
        let field = format!("Last-Event-ID: {}\r\n", all.next);
        assert_eq!(
            town.open(B, "/watch?prefix=p/&after=0", &field)
                .told(MOMENT),
            ["-p/a"]
        );
        assert_eq!(one.told(MOMENT), ["p/a=2", "-p/a"]);
        assert_eq!(
            town.open(B, &resumed.replace("p/", "q"), "").told(MOMENT),
            ["begin", "end"]
        );
        town.world.stop(ip_of(B));
        assert_eq!(all.told(MOMENT), ["-p/a", "stopping"]);
        drop(all);
        town.world.run_for(5 * MOMENT);
        assert_eq!(
            town.setup(B).ended.borrow().len(),
            town.setup(B).cores,
            "watches do not delay a shutdown"
        );
        town.boot(B);
        town.world.run_for(10 * MOMENT);
        assert_eq!(town.open(B, &resumed, "").told(MOMENT).len(), 4);
    }
}

#[test]
fn another_replica_is_followed_in_place_of_one_that_is_lost() {
    for (lost, other) in [(B, C), (C, B)] {
        let town = with_copies(lost.into(), 2);
        let mut all = town.open(A, "/watch", "");
        let mut each: Vec<_> = (0..12)
            .map(|key| town.open(A, &format!("/watch?key={key}"), ""))
            .collect();
        assert_eq!(all.told(MOMENT), ["begin", "end"]);
        town.world.pause(ip_of(lost));
        (0..12).for_each(|key| town.set(&key.to_string(), "v"));
        let told = all.told(SOON);
        let last = told.rsplit(|line| line == "begin").next().unwrap();
        for (key, one) in each.iter_mut().enumerate() {
            let line = format!("{key}=v");
            assert!(
                last.contains(&line) && one.told(MOMENT).contains(&line),
                "{line}: {told:?}"
            );
        }
        town.world.kill(ip_of(other));
        assert_eq!(all.told(2 * MOMENT), ["unavailable"]);
        assert!(town.ask(A, &get("/watch")).starts_with("503 "));
    }
}

#[test]
fn a_value_is_told_as_deleted_at_its_end_also_to_who_was_away() {
    let town = Town::whole(1);
    town.set("a?ttl=3&w=3", "1");
    let mut all = town.open(B, "/watch", "");
    assert_eq!(all.told(MOMENT), ["begin", "a=1", "end"]);
    let resumed = format!("/watch?after={}", all.next);
    town.set("a?ttl=5", "2");
    assert_eq!(all.told(Duration::from_secs(4)), ["a=2"]);
    assert_eq!(all.told(Duration::from_secs(2)), ["-a"]);
    assert_eq!(town.open(B, &resumed, "").told(MOMENT), ["-a"]);
}

#[test]
fn a_read_waits_until_the_key_holds_something_else() {
    for node in [A, B, C] {
        let town = with_copies(0, 2);
        let mut key = town.open(node, "/watch?key=k", "");
        let poll = |tag: &str, meanwhile: &dyn Fn()| {
            let field = if tag.is_empty() {
                String::new()
            } else {
                format!("If-None-Match: {tag}\r\n")
            };
            let (mut poll, since) = (town.open(node, "/kv/k?wait=5s", &field), town.world.now());
            town.world.run_for(MOMENT);
            meanwhile();
            let answer = poll.answer().replace(" close", "");
            format!(
                "{} after {}",
                answer.trim(),
                town.world.now().since(since).as_secs()
            )
        };
        assert_eq!(poll("", &|| {}), "404 Not Found after 5");
        assert_eq!(poll("", &|| town.set("k", "1")), "200 1 after 0");
        key.told(MOMENT);
        let tag = format!("\"{}\"", key.version);
        assert_eq!(poll(&tag, &|| town.set("kk", "1")), "304 after 5");
        assert_eq!(poll(&tag, &|| town.set("k", "2")), "200 2 after 0");
        assert_eq!(poll(&tag, &|| {}), "200 2 after 0");
        assert_eq!(
            poll("*", &|| town.set("k?ttl=2", "3")),
            "404 Not Found after 2"
        );
        assert_eq!(poll(&tag, &|| {}), "404 Not Found after 0");
        assert_eq!(town.metric(node, "watches"), 1);
    }
}

/// Sends a read that waits for up to 5 s with the `ETag` of this version. Returns the response, and its duration in
/// whole seconds.
fn poll(town: &Town, node: u16, key: &str, version: &str) -> (String, u64) {
    let (field, since) = (
        format!("If-None-Match: \"{version}\"\r\n"),
        town.world.now(),
    );
    let answer = town
        .open(node, &format!("/kv/{key}?wait=5s"), &field)
        .answer();
    let seconds = town.world.now().since(since).as_secs();
    (answer.replace(" close", "").trim().to_owned(), seconds)
}

/// The client knows a version that is newer than the restored backup, and that no replica has any more.
#[test]
fn a_read_that_waits_after_a_restore_answers_at_once() {
    for (town, node) in [(single(), A), (Town::whole(0), B), (with_copies(1, 1), C)] {
        town.set("conf?consistency=all", "restored");
        town.ask(A, &post("/delete?key=deleted&consistency=all", ""));
        let mut later = town.open(A, "/watch?key=later", "");
        town.world.run_for(MOMENT);
        town.set("later", "1");
        later.told(MOMENT);
        for (key, answer) in [
            ("conf", "200 restored"),
            ("deleted", "404 Not Found"),
            ("absent", "404 Not Found"),
        ] {
            assert_eq!(
                poll(&town, node, key, &later.version),
                (answer.to_owned(), 0),
                "{key}"
            );
        }
    }
}

#[test]
fn a_read_that_waits_at_a_replica_that_is_behind_goes_on_waiting() {
    let town = Town::whole(0);
    town.set("k?w=3", "old");
    town.stop(B);
    town.set("k?w=2", "new");
    let mut key = town.open(A, "/watch?key=k", "");
    assert_eq!(key.told(MOMENT), ["begin", "k=new", "end"]);
    town.stop(A);
    town.lose_hints(A);
    town.boot(B);
    town.world.run_for(SOON);
    assert_eq!(
        town.open(B, "/watch?key=k", "").told(MOMENT),
        ["begin", "k=old", "end"]
    );
    assert_eq!(poll(&town, B, "k", &key.version), ("304".to_owned(), 5));
}

/// A majority has the older value, but the client's version still exists on one replica.
#[test]
fn a_write_that_one_replica_has_is_not_taken_for_a_restore() {
    // A quorum read skips one replica. In one of these three cases, it skips the replica that has the write.
    for [holder, near, far] in [[A, B, C], [B, C, A], [C, A, B]] {
        let town = Town::whole(0);
        town.set("k?w=3", "old");
        [near, far].into_iter().for_each(|node| town.stop(node));
        assert_eq!(town.ask(holder, &put("k", "new")), "200 OK");
        let mut key = town.open(holder, "/watch?key=k", "");
        assert_eq!(key.told(MOMENT), ["begin", "k=new", "end"]);
        town.stop(holder);
        town.lose_hints(holder);
        [A, B, C].into_iter().for_each(|node| town.boot(node));
        town.world.run_for(SOON);
        assert_eq!(poll(&town, near, "k", &key.version), ("304".to_owned(), 5));
    }
}

/// Starts a standalone node with one core and one shard.
fn single() -> Town {
    single_with(Room::default().size())
}

/// Starts a standalone node with one core, one shard and a request memory budget of `request_bytes`.
fn single_with(request_bytes: u64) -> Town {
    let town = Town::new(0);
    town.setup(A).shards.set(1);
    town.wipe(A, 100);
    let alone = || crate::node::Config {
        cluster: None,
        ..town.config(A)
    };
    let cores = town.world.boot(ip_of(A), 1);
    cores[0].room().resize(request_bytes);
    let started = crate::node::tests::start(cores, alone, &town.setup(A).log, &town.setup(A).ended);
    crate::node::tests::until_announced(&town.world, &started);
    town
}

#[test]
fn who_does_not_read_holds_little_and_gets_the_state_when_too_far_behind() {
    let town = single();
    let mut slow = town.open(A, "/watch?prefix=p", "");
    assert_eq!(slow.told(MOMENT), ["begin", "end"]);
    let value = "v".repeat(100_000);
    (0..60).for_each(|_| town.set("p", &value));
    assert!(town.metric(A, "memory_request_bytes") < 2 << 20);
    town.set("p", "last");
    let items: Vec<_> = (0..FEED_KEYS_MAX)
        .map(|key| format!(r#"{{"key":"{key}","value":""}}"#))
        .collect();
    town.ask(
        A,
        &post("/batch", &format!(r#"{{"items":[{}]}}"#, items.join(","))),
    );
    let told = slow.told(SOON);
    assert_eq!(told[told.len() - 3..], ["begin", "p=last", "end"]);
    assert_eq!(
        town.open(A, "/watch?prefix=11", "").told(SOON).len(),
        1111 + 2,
        "a state of several pages"
    );
}

#[test]
fn streams_are_limited_never_idle_and_leave_nothing_behind() {
    let town = single();
    let mut all: Vec<_> = (0..WATCHES_PER_CORE_MAX)
        .map(|_| town.open(A, "/watch", ""))
        .collect();
    town.world.run_for(MOMENT);
    assert!(
        town.ask(A, &get("/watch"))
            .starts_with("503 too many clients watch")
    );
    all.truncate(1);
    assert_eq!(all[0].told(MOMENT), ["begin", "end"]);
    assert_eq!(town.metric(A, "watches"), 1);
    town.world.run_for(2 * IDLE_TIMEOUT);
    town.set("k", "1");
    assert_eq!(all[0].told(MOMENT), ["k=1"]);
    let resumed = format!("/watch?after={}", all.remove(0).next);
    town.world.run_for(FEED_LINGER + SOON);
    assert_eq!(
        town.open(A, &resumed, "").told(MOMENT),
        ["begin", "k=1", "end"]
    );
}

#[test]
fn a_value_that_had_ended_by_a_wrong_clock_is_shown_again() {
    let town = single();
    town.set("k?ttl=5m", "1");
    town.world.set_skew_ms(ip_of(A), 3_600_000);
    let mut all = town.open(A, "/watch", "");
    assert_eq!(all.told(MOMENT), ["begin", "end"]);
    town.world.set_skew_ms(ip_of(A), 0);
    let resumed = town.open(A, &format!("/watch?after={}", all.next), "");
    for mut stream in [all, resumed] {
        assert_eq!(stream.told(MOMENT), ["begin", "k=1", "end"]);
    }
}

#[test]
fn lines_and_events_escape_unicode_line_separators() {
    let town = single();
    let streams = ["", "Accept: text/event-stream\r\n"].map(|it| town.open(A, "/watch", it));
    town.set("%E2%80%A8?ttl=1", "\u{85}\u{2029}");
    for mut stream in streams {
        let bytes = town
            .world
            .run(&town.client, stream.client.take_for(4 * MOMENT));
        let text = String::from_utf8(bytes).unwrap();
        assert!(text.is_ascii(), "{text}");
        for part in [
            r#""\u2028","value":"\u0085\u2029""#,
            r#""\u2028","deleted""#,
        ] {
            assert!(text.contains(part), "{text}");
        }
    }
}

#[test]
fn bad_queries_say_what_is_allowed() {
    let town = single();
    for (target, words) in [
        ("/watch?key=", "missing query parameter"),
        ("/watch?key=a&prefix=", "not both"),
        ("/watch?state=maybe", "yes or no"),
        (&format!("/watch?prefix={}", "k".repeat(4097)), "4096"),
        ("/kv/k?wait=11m", "at most 10 minutes"),
        ("/kv/k?wait=-1", "at most 10 minutes"),
    ] {
        let answer = town.ask(A, &get(target));
        assert!(
            answer.starts_with("400 ") && answer.contains(words),
            "{answer}"
        );
    }
    assert_eq!(town.ask(A, &get("/watch").replace("GET", "HEAD")), "200 ");
    assert_eq!(
        town.open(A, "/watch?state=no&after=%ff", "").told(MOMENT),
        ["begin", "end"]
    );
}
