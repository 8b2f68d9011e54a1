//! `kvstore watch` while its token and its certificate authority are replaced.

use std::fs::{self, File};
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};

use crate::process::{Node, WAIT_TIMEOUT, command, output, scratch};
use crate::test_ca::{Authority, replace, settings};

/// A running command, which is killed when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().unwrap_or_default();
        self.0.wait().expect("it is our child");
    }
}

/// Waits until the file contains `text`, and returns its content.
fn await_text(file: &Path, text: &str) -> String {
    let since = Instant::now();
    loop {
        let content = fs::read_to_string(file).expect("it was created");
        if content.contains(text) {
            return content;
        }
        assert!(since.elapsed() < WAIT_TIMEOUT, "no {text:?} in {content}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_watch_resumes_after_token_and_ca_rotation_and_reports_why_it_waits() {
    let scratch = scratch();
    let dir = scratch.path();
    let printed = scratch.path().join("watched");
    let client_files = [("TLS_CA_FILE", "client-ca.pem"), ("CLIENT_TOKEN_FILE", "token")];
    let node_settings = [&settings("require")[..], &client_files[1..]].concat();
    let share_authority = || replace(&dir.join("client-ca.pem"), fs::read(dir.join("ca.pem")).expect("it was issued"));
    Authority::new().issue(dir, "localhost", 4000);
    share_authority();
    replace(&dir.join("token"), "the-token-of-before");
    let node = Node::start(dir, &node_settings, &["-cores", "1"]);
    let port = node.port;
    let url = format!("https://localhost:{port}");
    let file = File::create(&printed).expect("scratch is writable");
    let mut watch = command(dir);
    watch.envs(client_files).args(["watch", "-url", &url]);
    watch.stdout(file.try_clone().expect("it is open")).stderr(file);
    let _watch = Running(watch.spawn().expect("it starts"));
    await_text(&printed, r#""state":"end""#);

    node.kill();
    await_text(&printed, "refused");
    Authority::new().issue(dir, "localhost", 4000);
    replace(&dir.join("token"), "the-token-of-afterwards");
    let _node = Node::try_start(dir, port, &node_settings, &["-cores", "1"]).expect("it starts again");
    await_text(&printed, "TLS_CA_FILE");
    share_authority();
    output(command(dir).envs(client_files).args(["put", "-url", &url, "later", "1"])).exits(0);
    let all = await_text(&printed, r#"{"key":"later""#);
    assert_eq!(all.matches("refused").count(), 1, "{all}");
}
