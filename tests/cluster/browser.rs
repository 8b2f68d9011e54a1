//! Headless Chromium with one tab, controlled through the DevTools protocol over two pipes. The browser resolves no
//! host name except `localhost` and those below `example`, which all mean this machine. Its back/forward
//! cache is on, as it is for users.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::process::{WAIT_TIMEOUT, scratch};
use crate::three_nodes::wait_until;

/// The protocol's pipes are descriptors 3 and 4.
const START_COMMAND: &str = "exec chromium --headless --no-sandbox --disable-gpu --disable-dev-shm-usage --user-data-dir=profile \
    --disable-background-networking --no-proxy-server \
    --host-resolver-rules='MAP *.example 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE localhost' \
    --remote-debugging-pipe --no-startup-window 3<&0 4>&1 </dev/null >printed 2>&1";

/// A script that changes each response of `/cluster` as if the members had the machine to themselves. Members that are
/// short of CPU also find each other slow.
const HIDE_CPU_SHORTAGE: &str = "{
    const parse = Response.prototype.json;
    Response.prototype.json = async function () {
        const body = await parse.call(this);
        for (const member of body.members ?? []) Object.assign(member, {cores_waiting: 0, cores_full: 0, slow_peers: []});
        return body;
    };
}";

pub(crate) struct Browser {
    child: Child,
    messages: Receiver<Value>,
    tab: Option<Value>,
    calls: u64,
    /// The messages that the console would show: exceptions, failed requests and violations of a content security
    /// policy.
    pub(crate) complaints: Vec<String>,
    dir: TempDir,
}

impl Browser {
    /// Starts the browser. Logs a line and returns `None` if Chromium is not installed.
    pub(crate) fn start() -> Option<Browser> {
        let version = Command::new("chromium").arg("--version").output();
        if !version.is_ok_and(|output| output.status.success()) {
            println!("skipped: chromium is not installed");
            return None;
        }
        let dir = scratch();
        let mut shell = Command::new("sh");
        shell.current_dir(dir.path()).args(["-c", START_COMMAND]);
        let started = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = started.expect("there is a shell");
        let said = BufReader::new(child.stdout.take().expect("a pipe"));
        let (sender, messages) = channel();
        std::thread::spawn(move || {
            let mut texts = said.split(0).map_while(Result::ok);
            texts.try_for_each(|text| sender.send(serde_json::from_slice(&text).expect("JSON")))
        });
        let mut browser = Browser { child, messages, tab: None, calls: 0, complaints: Vec::new(), dir };
        let tab = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let wanted = json!({"targetId": tab["targetId"], "flatten": true});
        browser.tab = Some(browser.call("Target.attachToTarget", wanted)["sessionId"].take());
        for domain in ["Log", "Runtime", "Page"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        Some(browser)
    }

    /// Like [`Browser::start`], but the status page sees no shortage of CPU, which other tests may cause.
    pub(crate) fn start_without_cpu_shortage() -> Option<Browser> {
        let mut browser = Browser::start()?;
        browser.call("Page.addScriptToEvaluateOnNewDocument", json!({"source": HIDE_CPU_SHORTAGE}));
        Some(browser)
    }

    /// Returns the result, or null if the call has failed, as one does while the tab goes to another page.
    pub(crate) fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.calls += 1;
        let mut call = json!({"id": self.calls, "method": method, "params": parameters});
        if let Some(tab) = &self.tab {
            call["sessionId"] = tab.clone();
        }
        let pipe = self.child.stdin.as_mut().expect("a pipe");
        // If it has ended, the next lines say why.
        write!(pipe, "{call}\0").unwrap_or_default();
        loop {
            let Ok(mut message) = self.messages.recv_timeout(WAIT_TIMEOUT) else {
                let printed = std::fs::read_to_string(self.dir.path().join("printed"));
                panic!("no answer to {method}: {printed:?}");
            };
            match message["method"].as_str() {
                None => return message["result"].take(),
                Some("Log.entryAdded") if message["params"]["entry"]["level"] == "verbose" => {}
                Some("Log.entryAdded" | "Runtime.exceptionThrown" | "Runtime.consoleAPICalled") => {
                    self.complaints.push(message["params"].to_string());
                }
                Some(_) => {}
            }
        }
    }

    pub(crate) fn open(&mut self, port: u16, path: &str) {
        let url = format!("http://localhost:{port}{path}");
        self.call("Page.navigate", json!({"url": url}));
    }

    /// Returns the value of a script in the page.
    pub(crate) fn run(&mut self, script: &str) -> Value {
        let wanted = json!({"expression": script, "returnByValue": true, "awaitPromise": true});
        self.call("Runtime.evaluate", wanted)["result"]["value"].take()
    }

    /// Waits until the value of a script contains these words, with any white space between them.
    pub(crate) fn wait_for_text(&mut self, script: &str, words: &str) {
        wait_until(words, || {
            let value = self.run(script);
            let text = value.as_str().unwrap_or_default().split_whitespace();
            let text = text.collect::<Vec<_>>().join(" ");
            let seen = format!("{text}\n{:?}", self.complaints);
            text.contains(words).then_some(()).ok_or(seen)
        });
    }
}

impl Drop for Browser {
    /// Chromium exits when its pipe is closed, and ends its child processes.
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        if std::thread::panicking() {
            self.child.kill().unwrap_or_default();
        }
        self.child.wait().expect("it is our child");
    }
}
