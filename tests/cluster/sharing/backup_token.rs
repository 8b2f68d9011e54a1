//! Read tokens with the word `backup`.

use super::*;
use crate::process::{Run, scratch};

const BACKUP: &str = "the-token-for-backups";
const READER: &str = "the-token-that-reads";
const DOWNLOAD: &str = "download-2026-12-26T031500.123Z-0a9f";

#[test]
fn a_backup_token_downloads_backups_and_changes_nothing_else() {
    let dir = scratch();
    let tokens = write_private(dir.path(), "tokens", &format!("{BACKUP} name=backup backup\r\n{READER} name=backup"));
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN", WRITER), ("CLIENT_READ_TOKEN_FILE", &tokens)], &[]);
    for line in ["PUT /kv/k", "POST /backup?name=kept"] {
        assert_eq!(send(&node, line, "").status, 200);
    }
    for line in ["backup -to one", "backup -into many", "backup -into many"] {
        node.command().env("CLIENT_TOKEN", BACKUP).run(line).exits(0);
    }
    for (token, line, status) in [
        (BACKUP, "DELETE /kv/k?name=RUN", 403),
        (BACKUP, "POST /compact?name=RUN", 403),
        (BACKUP, "POST /backup?name=download-mine", 403),
        (BACKUP, "DELETE /backup?name=kept", 403),
        (BACKUP, "DELETE /backup?name=RUN&name=kept", 400),
        (BACKUP, "DELETE /backup?name=RUN&%6eame=kept", 400),
        (BACKUP, "POST /backup/hold?name=kept&step=begin", 403),
        (READER, "POST /backup?name=RUN", 403),
        ("an-unknown-token", "POST /backup?name=RUN", 401),
    ] {
        assert_eq!(request(&mut node.connect(), token, &line.replace("RUN", DOWNLOAD), "").status, status, "{line}");
    }
    let left = json(&send(&node, "GET /backup", ""));
    assert!(left[0]["name"] == "kept" && left[1].is_null(), "{left}");
    assert_ne!(json(&send(&node, "GET /metrics", ""))["backup_downloaded_at"], 0);
}
