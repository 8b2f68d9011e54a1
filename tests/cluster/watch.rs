//! `kvstore watch` and curl, while the node that they ask is killed.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};

use crate::process::{command, scratch};
use crate::trio::{Trio, list, until};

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
