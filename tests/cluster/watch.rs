//! Watches by `kvstore watch`, curl and a browser, while the node that serves them is killed.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};

use crate::browser::Browser;
use crate::process::{command, scratch};
use crate::trio::{Trio, list, member, ports, put, until};

/// A program that runs until it is dropped, and prints into a file.
struct Printing(Child, PathBuf);

impl Printing {
    fn start(command: &mut Command, path: PathBuf) -> Option<Printing> {
        let file = File::create(&path).expect("scratch is writable");
        command
            .stderr(file.try_clone().expect("a descriptor"))
            .stdout(file);
        Some(Printing(command.spawn().ok()?, path))
    }

    fn prints(&self, text: &str, times: usize) {
        until(text, || {
            let all = std::fs::read_to_string(&self.1).expect("it was created");
            (all.matches(text).count() >= times)
                .then_some(())
                .ok_or(all)
        });
    }
}

impl Drop for Printing {
    fn drop(&mut self) {
        self.0.kill().and(self.0.wait()).expect("it is our child");
    }
}

#[test]
fn the_command_goes_on_at_another_node_and_curl_sees_each_line_at_once() {
    let (mut trio, dir) = (Trio::start(&[]), scratch());
    let nodes = list(&[trio.port(0), trio.port(1)]);
    let ours = Printing::start(
        command(dir.path()).args(["watch", "-state=no", "-url", &nodes, "p/"]),
        dir.path().join("ours"),
    )
    .expect("it was built");
    let url = format!("localhost:{}/watch?key=p/a", trio.port(2));
    let curl = Printing::start(
        Command::new("curl").args([
            "-sN",
            "--noproxy",
            "*",
            "-H",
            "Accept: text/event-stream",
            &url,
        ]),
        dir.path().join("curl"),
    );
    ours.prints("{\"next\":", 1);
    trio.put(2, "p/a", "1");
    ours.prints("{\"key\":\"p/a\",\"value\":\"1\"", 1);
    trio.kill(0);
    trio.put(2, "p/a", "2");
    ours.prints("\"value\":\"2\"", 1);
    ours.prints("{\"state\":\"end\"", 1);
    trio.stop(1);
    ours.prints("warning: the stream has ended: the node is stopping", 1);
    trio.begin(0);
    ours.prints("\"value\":\"2\"", 2);
    match curl {
        Some(curl) => curl.prints("\n\ndata: {\"key\":\"p/a\",\"value\":\"2\"", 1),
        None => eprintln!("skipped: curl is not installed"),
    }
}

#[test]
fn an_event_source_resumes_by_itself_after_a_restart() {
    let Some(mut browser) = Browser::start() else {
        return;
    };
    let (dir, [port]) = (scratch(), ports());
    let start = || member(dir.path(), "node", port, &[], &["-cores", "1"]);
    let node = start();
    put(&node, "/put", "p/a", "1");
    browser.open(port, "/health");
    browser.gives("document.body.innerText", "\"status\"");
    browser.run(
        "lines = []; new EventSource('/watch?prefix=p/&state=no').onmessage = (event) => {
            const line = JSON.parse(event.data);
            lines.push(line.state ?? (line.key ? `${line.key}=${line.value}` : line.next === event.lastEventId ? 'id' : 'other'));
        }",
    );
    let lines = "lines.filter((it, at) => it !== 'id' || at === 0).join(' ')";
    browser.gives(lines, "id");
    put(&node, "/put", "p/b", "2");
    browser.gives(lines, "id p/b=2");
    node.kill();
    let _node = start();
    // Only its `Last-Event-ID` tells the node that this stream has missed something.
    browser.gives(lines, "id p/b=2 begin");
    browser.gives(lines, "p/a=1");
    browser.gives(lines, "end");
}
