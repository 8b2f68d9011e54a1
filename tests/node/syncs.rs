//! The epoll backend answers a write only after its sync has returned, and a failed sync ends the node.
//!
//! A seccomp filter hands every `fdatasync` of the node to the test, which decides when and how the call returns.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::mpsc::{self, Receiver};

use crate::node::held_calls::{HeldCall, hold, next_call};
use crate::process::{Node, WAIT_TIMEOUT, scratch};

/// The syncs of a log that holds this value are held up.
const VALUE: &str = "a value that waits for its sync";

/// Starts a node on `data`, and returns it with the syncs of the log that holds [`VALUE`]. Other syncs go through.
fn start_held(cwd: &Path, data: &str) -> io::Result<(Node, Receiver<HeldCall>)> {
    let (sender, held) = mpsc::channel();
    let start = || {
        let listener = hold(libc::SYS_fdatasync)?;
        std::thread::spawn(move || {
            while let Some(sync) = next_call(&listener) {
                let bytes = std::fs::read(sync.descriptor_path()).unwrap_or_default();
                match memchr::memmem::find(&bytes, VALUE.as_bytes()) {
                    Some(_) => sender.send(sync).unwrap_or_default(),
                    None => sync.finish(None),
                }
            }
        });
        let settings = [("IO_BACKEND", "epoll"), ("KVSTORE_DIR", data)];
        Ok((Node::start(cwd, &settings, &["-cores", "1"]), held))
    };
    std::thread::scope(|scope| scope.spawn(start).join().expect("the node starts"))
}

/// Sends a put, and calls `check` once the node waits for the sync of it.
fn with_a_held_put(check: impl FnOnce(Node, TcpStream, HeldCall, Receiver<HeldCall>)) {
    // On a disk that writes through its cache the node would use O_DSYNC, and make no call that could be held up.
    let (dir, Ok(memory)) = (scratch(), tempfile::tempdir_in("/dev/shm")) else {
        return println!("skipped: /dev/shm cannot be used");
    };
    let (node, held) = match start_held(dir.path(), &memory.path().to_string_lossy()) {
        Ok(started) => started,
        Err(error) => return println!("skipped: no seccomp notifications: {error}"),
    };
    let mut writer = TcpStream::connect(("127.0.0.1", node.port)).expect("the node accepts");
    let head = "PUT /kv/k HTTP/1.1\r\nHost: localhost\r\nConnection: close";
    write!(writer, "{head}\r\nContent-Length: {}\r\n\r\n{VALUE}", VALUE.len()).expect("it reads");
    let sync = held.recv_timeout(WAIT_TIMEOUT).expect("the node syncs its log");
    check(node, writer, sync, held);
}

fn answer_of(mut writer: TcpStream) -> String {
    let mut answer = String::new();
    writer.set_nonblocking(false).expect("a socket");
    writer.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a socket");
    writer.read_to_string(&mut answer).expect("the node answers");
    answer
}

#[test]
fn no_write_is_answered_or_seen_before_its_sync_has_returned() {
    with_a_held_put(|node, mut writer, sync, _held| {
        // The core keeps serving, so each read is an event loop iteration in which it could have acknowledged the
        // write.
        let mut reader = node.connect();
        for _ in 0..100 {
            assert_eq!(reader.get("/kv/k").expect("an answer").status, 404);
        }
        writer.set_nonblocking(true).expect("a socket");
        let early = writer.read(&mut [0]).map_err(|error| error.kind());
        assert_eq!(early, Err(ErrorKind::WouldBlock));
        sync.finish(None);
        assert!(answer_of(writer).starts_with("HTTP/1.1 200 "));
        assert_eq!(reader.get("/kv/k").expect("an answer").text(), VALUE);
    });
}

#[test]
fn a_failed_sync_is_not_retried_and_ends_the_node() {
    with_a_held_put(|node, writer, sync, held| {
        sync.finish(Some(libc::EIO));
        let answer = answer_of(writer);
        assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
        assert!(answer.contains("outcome: unknown"), "{answer}");
        assert_eq!(node.ended().code(), Some(74));
        assert!(held.try_recv().is_err(), "the log was synced again");
    });
}
