//! Power cuts on a real file system. Unlike `kill -9`, they discard whatever has not been synced. The same
//! disks serve to test a stalled device.
//!
//! These tests cannot detect two kinds of fault:
//!
//! - A missing sync that a later one covers, because ext4 commits all metadata together and a flush empties the whole
//!   cache. The simulated disk tracks each file and directory separately.
//! - Torn sectors, and the `O_DSYNC` writes that replace a flush on disks with FUA or without a volatile cache.

mod commands;
mod device_queue;
mod disk;
mod under_load;

use std::collections::BTreeMap;

use crate::node::backends::with_failing_syscall;
use crate::process::{Node, has_io_uring};

type Rows = BTreeMap<String, String>;

/// Runs `test` with io_uring, and then in a thread whose programs have to use epoll.
fn on_both_backends(test: impl Fn() + Sync) {
    if has_io_uring() {
        test()
    } else {
        println!("skipped: io_uring is refused, so only epoll is tested")
    }
    on_epoll(&test);
}

fn on_epoll(test: impl FnOnce() + Send) {
    with_failing_syscall(libc::SYS_io_uring_setup, libc::EPERM, test);
}

/// Returns the value of a key. Every eighth is large enough for a blob file.
fn value(key: &str) -> String {
    let is_large = crc32fast::hash(key.as_bytes()).is_multiple_of(8);
    format!("{key:-<0$}", if is_large { 5000 } else { 200 })
}

fn scan(node: &Node) -> Result<Rows, String> {
    let answer = node.connect().get("/scan").map_err(|error| error.to_string())?;
    let rows = serde_json::from_slice(&answer.body).ok();
    rows.filter(|_| answer.status == 200).ok_or_else(|| answer.text())
}
