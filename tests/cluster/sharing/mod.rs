//! Tests of a cluster that several teams share, and of the answers in docs/security.md.

mod backup_token;
mod other_tokens;
mod rates;
mod secrets;
mod size_limits;
mod streams;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::Value;

use crate::client::{Answer, Connection};
use crate::process::Node;

/// A write token. Nodes without tokens ignore it.
const WRITER: &str = "the-token-that-writes";

/// Replaces a file that only its owner may read, and returns its path.
pub(crate) fn write_private(dir: &Path, name: &str, text: &str) -> String {
    let new = dir.join("new");
    fs::write(&new, text).expect("scratch is writable");
    fs::set_permissions(&new, Permissions::from_mode(0o600)).expect("it is ours");
    fs::rename(new, dir.join(name)).expect("it is ours");
    dir.join(name).display().to_string()
}

fn request(connection: &mut Connection, token: &str, line: &str, body: &str) -> Answer {
    let headers = format!("Accept: application/json\nAuthorization: Bearer {token}");
    connection.request(line, &headers, body).expect("an answer")
}

fn send(node: &Node, line: &str, body: &str) -> Answer {
    request(&mut node.connect(), WRITER, line, body)
}

fn json(answer: &Answer) -> Value {
    serde_json::from_slice(&answer.body).unwrap_or_else(|_| panic!("{} {}", answer.status, answer.text()))
}

#[track_caller]
fn assert_not_applied(answer: &Answer, status: u16, code: &str) {
    let error = json(answer);
    assert!(answer.status == status && error["error"] == code && error["outcome"] == "not_applied", "{error}");
}
