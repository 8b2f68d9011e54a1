//! A link between two zones on loopback, which a test can cut.
//!
//! Each member advertises the port of a relay instead of its own. The relay learns from a connection's handshake which
//! member has opened it. While the link is cut, nothing passes between members of different zones, and their
//! connections stay open, as they do when packets are dropped.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// The state that all relays share.
#[derive(Default)]
pub(super) struct Link {
    is_cut: AtomicBool,
}

impl Link {
    pub(super) fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::SeqCst);
    }

    /// Relays the connections to the port `advertised` to a member's own `port`. `far` has the names of the members in
    /// the other zone.
    pub(super) fn relay(self: &Arc<Self>, advertised: u16, port: u16, far: Vec<String>) {
        let listener = TcpListener::bind(("127.0.0.1", advertised)).expect("the port is free");
        let link = Arc::clone(self);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let link = Arc::clone(&link);
                let far = far.clone();
                thread::spawn(move || link.serve(client, port, &far));
            }
        });
    }

    fn serve(&self, client: TcpStream, port: u16, far: &[String]) -> std::io::Result<()> {
        let mut input = BufReader::new(&client);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && input.read_line(&mut head)? > 0 {}
        let crosses = far.iter().any(|name| head.contains(&format!("X-KV-From: {name}\r\n")));
        let server = TcpStream::connect(("127.0.0.1", port))?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        thread::scope(|scope| {
            scope.spawn(|| self.copy(&server, &client, crosses));
            self.copy(head.as_bytes().chain(input), &server, crosses);
        });
        Ok(())
    }

    /// Copies bytes until either side closes. A stream that has lost bytes to a cut passes none afterwards.
    fn copy(&self, mut from: impl Read, mut to: &TcpStream, crosses: bool) {
        let mut buffer = [0; 16 << 10];
        let mut has_gap = false;
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            has_gap |= crosses && self.is_cut.load(Ordering::SeqCst);
            if !has_gap && to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        // An error means that the other side has closed the connection already.
        to.shutdown(Shutdown::Both).unwrap_or_default();
    }
}
