//! The key browser and the hot keys in Chromium, against a real node.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{POLL_NOW, READ_TOKEN, TOKEN, assert_no_overflow, wait_for_element_text};
use crate::client::Answer;
use crate::cluster::browser::Browser;
use crate::process::{Node, scratch};
use crate::test_ca::replace;
use crate::three_nodes::wait_until;

const PREFIX_TOKEN: &str = "a-token-for-two-prefixes";
const MARKUP: &str = "<img src=x onerror=alert(1)>";
/// A script that holds back the page's puts until `deliver` is called.
const DELAY_PUTS: &str = "{
    const real = fetch;
    const delay = new Promise(done => deliver = done);
    fetch = async (url, options) => (url.startsWith('put') && await delay, real(url, options));
}";

/// A user of the page, who can also reach the node directly.
struct User {
    browser: Browser,
    node: Node,
}

impl User {
    /// Starts a node with these settings, and logs in at its page. Returns `None` if Chromium is not installed.
    fn start(dir: &Path, settings: &[(&str, &str)]) -> Option<User> {
        let mut browser = Browser::start()?;
        let node = Node::start(dir, &[settings, &[("CLIENT_TOKEN", TOKEN)]].concat(), &["-cores", "1"]);
        browser.open(node.port, "/ui");
        let mut user = User { browser, node };
        user.log_in(TOKEN);
        Some(user)
    }

    fn post(&self, target: &str, body: &str) -> Answer {
        let answer = self.node.request(&format!("POST {target}"), &format!("Authorization: Bearer {TOKEN}"), body);
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer
    }

    fn store(&self, key: &str, value: &[u8]) {
        let body = json!({"key": key, "base64": STANDARD.encode(value)});
        self.post("/put?ttl=1d", &body.to_string());
    }

    /// Returns the NDJSON line of a key, or the end line if it has no value.
    fn row(&self, key: &str) -> Value {
        let text = self.post("/mget?format=ndjson", &json!({"keys": [key]}).to_string()).text();
        serde_json::from_str(text.lines().next().expect("a line")).expect("JSON")
    }

    fn sees(&mut self, selector: &str, words: &str) {
        wait_for_element_text(&mut self.browser, selector, words);
    }

    fn is_at(&mut self, words: &str) {
        self.browser.wait_for_text("document.querySelector('button:focus')?.innerText", words);
    }

    fn on(&mut self, selector: &str, script: &str) -> Value {
        self.browser.run(&format!("document.querySelector('{selector}').{script}"))
    }

    fn press(&mut self, keys: &str) {
        for key in keys.split(' ') {
            let (code, text) = match key {
                "Tab" => (9, ""),
                "Enter" => (13, "\r"),
                _ => (0, ""),
            };
            let event = json!({"type": "keyDown", "key": key, "windowsVirtualKeyCode": code, "text": text});
            self.browser.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Clicks twice at the place of an element, and waits in between until the list shows `words`.
    fn double_click(&mut self, selector: &str, words: &str) {
        let place = self.on(selector, "getBoundingClientRect().toJSON()");
        let [x, y] = ["x", "y"].map(|axis| place[axis].as_f64().expect("a number") + 5.0);
        for count in [1, 2] {
            for kind in ["mousePressed", "mouseReleased"] {
                let event = json!({"type": kind, "x": x, "y": y, "button": "left", "clickCount": count});
                self.browser.call("Input.dispatchMouseEvent", event);
            }
            self.sees("#entries", words);
        }
    }

    /// Moves the browser's clock by this many days.
    fn shift_clock(&mut self, days: i32) {
        self.browser.run(&format!("{{ const real = Date.now; Date.now = () => real() + {days} * 86_400_000 }}"));
    }

    fn types(&mut self, text: &str) {
        self.browser.call("Input.insertText", json!({"text": text}));
    }

    fn fill(&mut self, selector: &str, text: &str) {
        self.on(selector, &format!("value = {}", json!(text)));
    }

    fn click(&mut self, selector: &str, outcome: &str) {
        self.on(selector, "click()");
        self.sees("#outcome", outcome);
    }

    fn log_in(&mut self, token: &str) {
        self.sees("#sentence", "enter its");
        self.types(token);
        self.press("Enter");
        self.sees("#members", "localhost");
        self.browser.run("confirm = () => true");
        if self.on("#keys", "open") == false {
            self.on("summary", "focus()");
            self.press("Enter");
        }
        self.sees("#path", "All keys");
    }

    /// Makes the page's next poll fail as it does after its token has been revoked.
    fn lose_token(&mut self) {
        self.browser.run(&format!("{{ const real = fetch; fetch = url => real(url); {POLL_NOW}; fetch = real }}"));
        self.sees("#sentence", "does not know this token");
        assert_eq!(self.on("#browser", "textContent"), "");
        assert_eq!(self.on("#top", "textContent"), "");
    }

    fn list(&mut self, prefix: &str) {
        self.fill("#prefix", prefix);
        self.on("#prefix", "focus()");
        self.press("Enter");
    }

    fn offers_history_of(&mut self, key: &str) {
        self.sees("#deleted:not([hidden])", &format!("History of the key {key}"));
    }

    /// Opens a key, given as the page shows it.
    fn open(&mut self, key: &str) {
        self.list(key);
        self.is_at("B");
        self.press("Enter");
        self.sees("#editor h3", key);
    }
}

fn levels_and_pages_are_reached_by_keyboard(user: &mut User) {
    user.is_at("app/");
    user.press("ArrowDown Enter");
    user.is_at("00 1 B");
    assert_eq!(user.on("#entries", "children.length"), 50);
    user.press("Tab Enter");
    user.is_at("50 1 B");
    assert_eq!(user.on("#entries", "children.length"), 10);
    user.press("End Enter");
    user.sees("#editor", "Size 1 B Expires never");
    let row = user.row("many/59");
    user.sees("#editor", row["version"].as_str().expect("a version"));
    user.press("Escape");
    user.is_at("59 1 B");
    user.press("Tab Enter");
    user.is_at("00 1 B");
    user.press("ArrowLeft");
    user.is_at("app/");
}

fn unusual_keys_stay_text_and_reach_no_other_key(user: &mut User) {
    let long = "é".repeat(2048);
    for (key, shown) in [
        ("x/../app/k", "x/../app/k"),
        ("app/k\r\n\u{202e}&a=%41+#", r#""app/k\r\n\u202e&a=%41+#""#),
        ("app/k\u{fe0f}\u{3164}\u{e0100}\u{2800}", r#""app/k\ufe0f\u3164\udb40\udd00\u2800""#),
        (MARKUP, MARKUP),
        (&long, &long),
    ] {
        user.on("#create", "click()");
        user.fill("#name", shown);
        user.fill("#value", MARKUP);
        user.click("#save", "Created.");
        assert_eq!(user.row(key)["value"], MARKUP);
        user.open(shown);
        assert_eq!(user.on("#value", "value"), MARKUP);
        assert_eq!(user.on("main", "querySelectorAll('img').length"), 0);
        assert_no_overflow(&mut user.browser);
        user.click("#delete", "Deleted");
        assert_eq!(user.row(key)["rows"], 0);
    }
    assert_eq!(user.row("app/k")["value"], "v");
}

/// A stored value, how it is shown, what is typed after its second character, and the resulting field of its row.
#[rustfmt::skip]
const EDITS: &[(&[u8], &str, &str, [&str; 2])] = &[
    (b"\xef\xbb\xbfa\n", "\u{feff}a\n", "\né", ["value", "\u{feff}a\né\n"]),
    (b"ab\r\nc\r\n", "ab\nc\n", "\nx", ["value", "ab\r\nx\r\nc\r\n"]),
    (b"a\r\nb\n\r\0", r#""a\r\nb\n\r\u0000""#, "x", ["value", "ax\r\nb\n\r\0"]),
    (b"\xff\x00", "ff 00", " 0d", ["base64", "/w0A"]),
];

fn an_edit_keeps_the_other_bytes_and_the_expiry(user: &mut User) {
    for &(stored, shown, typed, [field, want]) in EDITS {
        user.store("edited", stored);
        let before = user.row("edited");
        user.open("edited");
        assert_eq!(user.on("#value", "value"), shown);
        user.click("#save", "Nothing has changed.");
        user.press("Tab");
        user.on("#value", "setSelectionRange(2, 2)");
        user.types(typed);
        user.press("Tab Tab Enter");
        user.sees("#outcome", "Saved.");
        let after = user.row("edited");
        assert_eq!((&after[field], &after["ends"]), (&json!(want), &before["ends"]));
    }
    user.fill("#value", "f f");
    user.click("#save", "two hexadecimal digits");
    user.store("large", &vec![0xff; 129 << 10]);
    user.open("large");
    user.sees("#editor", "kvstore put. Delete History Reload");
}

fn a_conflict_writes_nothing_and_keeps_the_draft(user: &mut User) {
    user.open("many/00");
    user.store("many/00", b"theirs");
    user.fill("#value", "mine");
    user.click("#save", "Conflict");
    user.click("#delete", "Conflict");
    user.browser.run("confirm = () => false");
    user.press("Escape");
    assert_eq!(user.on("#value", "value"), "mine");
    user.browser.run("confirm = () => true");
    user.on("#create", "click()");
    user.click("#save", "exists already");
    assert_eq!(user.row("many/00")["value"], "theirs");
}

fn an_earlier_value_is_put_back(user: &mut User) {
    user.sees("#members", "of history");
    user.store("past", b"\xff\0");
    let first = user.row("past");
    (0..50).for_each(|_| user.store("past", MARKUP.as_bytes()));
    user.open("past");
    user.on("#history", "click()");
    user.sees("#changes", MARKUP);
    assert_no_overflow(&mut user.browser);
    user.post("/delete?key=past", "");
    user.click(".put-back", "Conflict");

    user.list("pa*");
    user.sees("#listed", "no wildcards");
    user.list("past");
    user.offers_history_of("past");
    user.on("#deleted", "click()");
    user.sees("#changes", "deleted");
    user.click("#older", "ends with the oldest write");
    user.click("#changes li:last-child .put-back", "Put back.");
    let row = user.row("past");
    assert_eq!((&row["base64"], &row["ends"]), (&first["base64"], &first["ends"]));
}

fn hot_keys_and_named_clients_are_shown_as_text(user: &mut User) {
    // Requests are sampled, and the page shows only the busiest keys.
    wait_until("the hot key is shown", || {
        (0..100).for_each(|_| drop(user.row(MARKUP)));
        user.browser.run(POLL_NOW);
        let text = user.on("#top", "innerText").to_string();
        (text.contains(MARKUP) && text.contains("billing (")).then_some(()).ok_or(text)
    });
    assert_no_overflow(&mut user.browser);
}

fn tokens_get_only_their_rights(user: &mut User) {
    user.lose_token();
    user.log_in(READ_TOKEN);
    user.open("app/k");
    user.sees("#keys form", "This token may only read.");
    user.sees("#top", "Hot keys");
    assert_eq!(user.on("#keys", "querySelectorAll('#create, #save, #delete, #value:read-write').length"), 0);
    user.store("app/k", b"newer");
    user.click("#history", "ends with the oldest write");
    assert_eq!(user.on("#changes", "querySelectorAll('button').length"), 0);
    user.on("#close", "click()");
    user.on("#path button", "click()");
    user.lose_token();
    user.log_in(PREFIX_TOKEN);
    user.sees("#entries", "app/ prefix b\"]/ prefix");
    user.open("app/k");
    user.click("#delete", "Deleted app/k.");
    user.on("#create", "click()");
    user.fill("#name", "other");
    user.click("#save", "limited to prefixes");
    assert_eq!(user.on("#top", "textContent"), "");
}

#[test]
#[ignore = "long run"]
fn keys_are_listed_shown_created_edited_and_deleted() {
    let Some(browser) = Browser::start() else {
        return;
    };
    let dir = scratch();
    let tokens = format!("{TOKEN} name=billing\n{PREFIX_TOKEN} prefix=app/ prefix=b%22%5D/\n");
    replace(&dir.path().join("tokens"), &tokens);
    let settings = [("CLIENT_TOKEN_FILE", "tokens"), ("CLIENT_READ_TOKEN", READ_TOKEN), ("HISTORY", "1h")];
    let node = Node::start(dir.path(), &settings, &["-cores", "1"]);
    let user = &mut User { browser, node };
    let keys = (0..60).map(|n| format!("many/{n:02}")).chain(["app/k".into()]);
    let items: Vec<_> = keys.map(|key| json!({"key": key, "value": "v"})).collect();
    user.post("/batch", &json!({"items": items}).to_string());
    user.browser.open(user.node.port, "/ui");
    user.log_in(TOKEN);
    user.press("Tab Enter");
    levels_and_pages_are_reached_by_keyboard(user);
    unusual_keys_stay_text_and_reach_no_other_key(user);
    an_edit_keeps_the_other_bytes_and_the_expiry(user);
    a_conflict_writes_nothing_and_keeps_the_draft(user);
    an_earlier_value_is_put_back(user);
    hot_keys_and_named_clients_are_shown_as_text(user);
    tokens_get_only_their_rights(user);
    for status in [401, 403, 412] {
        let refusal = format!("status of {status}");
        user.browser.complaints.retain(|complaint| !complaint.contains(&refusal));
    }
    assert_eq!(user.browser.complaints, [""; 0]);
}

fn an_expired_value_is_not_put_back(user: &mut User) {
    user.post("/put?ttl=15s", r#"{"key":"lease","value":"expires soon"}"#);
    user.post("/put?ttl=15s", r#"{"key":"timer","value":"expires just after it"}"#);
    user.post("/put", r#"{"key":"lease","value":"permanent"}"#);
    // Only the node's clock counts, so the value is still offered.
    user.shift_clock(2);
    user.open("lease");
    user.click("#history", "oldest write");
    user.sees("#changes li:last-child", "· expires ");
    user.browser.run(DELAY_PUTS);
    user.click(".put-back", "Writing");
    wait_until("the value has expired", || {
        let row = user.row("timer");
        (row["rows"] == 0).then_some(()).ok_or(row.to_string())
    });
    user.browser.run("deliver()");
    user.sees("#outcome", "has expired or is about to");
    assert_eq!(user.row("lease")["value"], "permanent");
}

fn earlier_values_can_be_told_apart(user: &mut User, downloads: &Path) {
    let long = format!("a{}", "é".repeat(300));
    let large = vec![0xff; 129 << 10];
    for value in [&large, long.as_bytes(), b"a\0"] {
        user.store("cut", value);
    }
    user.open("cut");
    user.click("#history", "oldest write");
    user.sees("#changes", r#""a\u0000" JSON string"#);
    user.sees("#changes", "éé… These are the first 511 of 601 bytes. Show all");
    user.on(".whole", "click()");
    assert_eq!(user.on("pre:focus", "textContent"), long);
    assert_no_overflow(&mut user.browser);
    user.browser.call("Page.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": downloads}));
    user.on(".whole", "click()");
    wait_until("the download", || {
        let bytes = std::fs::read(downloads.join("value.bin")).map_err(|error| error.to_string())?;
        (bytes == large).then_some(()).ok_or(format!("{} bytes", bytes.len()))
    });
}

fn history_has_local_times_and_reaches_every_deleted_key(user: &mut User) {
    user.store("level/", b"deleted");
    user.store("level/below", b"v");
    user.post("/delete?key=level/", "");
    let listed = user.node.request("GET /history?key=level/", &format!("Authorization: Bearer {TOKEN}"), "");
    let writes: Value = serde_json::from_slice(&listed.body).expect("JSON");
    user.browser.call("Emulation.setTimezoneOverride", json!({"timezoneId": "Asia/Kathmandu"}));
    let local = user.browser.run(&format!("new Date({}).toLocaleString()", writes[0]["time"]));
    user.list("level/");
    user.sees("#entries", "below");
    user.offers_history_of("level/");
    user.click("#deleted", "The list ends with the oldest write that history has kept.");
    assert_eq!(user.on("#changes small", "textContent.split(' · ')[0]"), local);
    user.click("#current", "This key has no value.");
    user.store("never/below", b"v");
    user.list("never/");
    let answers = "performance.getEntriesByType('resource').map(it => it.name).join()";
    user.browser.wait_for_text(answers, "history?key=never%2F");
    user.browser.run("location.hash = 'key=never/&view=history'");
    user.sees("#outcome", "History has no writes of this key.");
    assert_eq!(user.on("#deleted", "hidden"), true);
}

#[test]
#[ignore = "long run"]
fn history_shows_what_was_written_and_destroys_nothing() {
    let dir = scratch();
    let Some(user) = &mut User::start(dir.path(), &[("HISTORY", "1h")]) else {
        return;
    };
    earlier_values_can_be_told_apart(user, &dir.path().join("downloads"));
    history_has_local_times_and_reaches_every_deleted_key(user);
    an_expired_value_is_not_put_back(user);
    user.browser.complaints.retain(|complaint| !complaint.contains("status of 4"));
    assert_eq!(user.browser.complaints, [""; 0]);
}

fn a_key_has_a_link_that_reload_and_back_follow(user: &mut User) {
    let key = "a/b/c &#+%é";
    user.store(key, b"v");
    user.list("");
    user.is_at("a/");
    user.double_click("#entries button", "b/");
    assert_eq!(user.browser.run("location.hash"), "#prefix=a/");
    user.on("#entries button", "click()");
    user.sees("#entries", "c &");
    user.on("#entries button", "click()");
    user.sees("#editor h3", key);
    let link = user.browser.run("location.hash");
    assert_eq!(link, "#key=a/b/c+%26%23%2B%25%C3%A9");

    user.browser.call("Page.reload", json!({}));
    user.sees("#sentence", "This node needs a token");
    user.log_in(TOKEN);
    user.sees("#editor h3", key);
    user.sees("#entries", "c &");
    user.browser.run("history.go(-2)");
    user.sees("#entries", "b/ prefix");
    assert_eq!(user.on("#editor", "textContent"), "");
    user.browser.run(&format!("location.hash = {link}"));
    user.sees("#editor h3", key);
    // This node keeps no history.
    user.click("#history", "The node answers 410");
    user.on("#current", "click()");
    user.sees("#editor", "Size 1 B");
}

fn a_draft_outlasts_back_and_a_change_of_token(user: &mut User) {
    user.store("draft", b"");
    user.open("draft");
    user.on("#value", "focus()");
    user.types("typed");
    user.browser.run("new Promise(asked => { confirm = () => (setTimeout(asked), false); history.back() })");
    assert_eq!(user.browser.run("location.hash"), "#prefix=draft&key=draft");
    user.lose_token();
    user.sees("#others", "Your unsaved text is kept.");
    user.log_in(TOKEN);
    user.click("#save", "Saved.");
    assert_eq!(user.row("draft")["value"], "typed");
    user.on("#value", "focus()");
    user.types("more");
    assert_eq!(user.on("#outcome", "textContent"), "");

    user.on("#create", "click()");
    user.types("/new");
    user.lose_token();
    user.log_in(TOKEN);
    assert_eq!(user.on("#name", "value"), "draft/new");
}

fn a_read_token_cannot_save_a_draft_but_keeps_it(user: &mut User) {
    user.on("#logout", "click()");
    user.log_in(READ_TOKEN);
    user.sees("#outcome", "This token may only read.");
    assert_eq!(user.on("#save", "checkVisibility()"), false);
    assert_no_overflow(&mut user.browser);
    user.on("#logout", "click()");
    user.log_in(TOKEN);
    user.sees("#save:not([hidden])", "Create");
    user.on("#name", "focus()");
    user.press("Enter");
    user.sees("#outcome", "Created.");
    assert_eq!(user.row("draft/new")["value"], "");
}

fn a_level_with_the_longest_prefix_has_a_next_page(user: &mut User) {
    let prefix = format!("{}/", "é".repeat(2046));
    let items: Vec<_> = (0..51).map(|n| json!({"key": format!("{prefix}{n:02}"), "value": "v"})).collect();
    user.post("/batch", &json!({"items": items}).to_string());
    user.list(&prefix);
    user.is_at("00 1 B");
    user.on("#next", "click()");
    user.sees("#entries", "50 1 B");
}

#[test]
#[ignore = "long run"]
fn a_page_from_the_back_forward_cache_asks_for_the_token_again() {
    let dir = scratch();
    let Some(user) = &mut User::start(dir.path(), &[]) else {
        return;
    };
    user.store("k", b"v");
    user.open("k");
    user.browser.run("addEventListener('pageshow', event => origin_of_page = event.persisted ? 'cache' : 'node')");
    user.browser.open(user.node.port, "/health");
    user.browser.wait_for_text("location.pathname", "/health");
    user.browser.run("history.back()");
    user.browser.wait_for_text("window.origin_of_page", "cache");
    user.sees("#sentence", "This node needs a token");
    assert_eq!(user.on("#browser", "textContent"), "");
    assert_eq!(user.browser.run("import('./ui/helpers.js').then(it => it.token)"), "");
    user.log_in(TOKEN);
    user.sees("#editor h3", "k");
}

#[test]
#[ignore = "long run"]
fn the_place_and_the_draft_are_not_lost() {
    let dir = scratch();
    let Some(user) = &mut User::start(dir.path(), &[("CLIENT_READ_TOKEN", READ_TOKEN)]) else {
        return;
    };
    a_key_has_a_link_that_reload_and_back_follow(user);
    a_draft_outlasts_back_and_a_change_of_token(user);
    a_read_token_cannot_save_a_draft_but_keeps_it(user);
    a_level_with_the_longest_prefix_has_a_next_page(user);
    user.browser.complaints.retain(|complaint| !complaint.contains("status of 4"));
    assert_eq!(user.browser.complaints, [""; 0]);
}
