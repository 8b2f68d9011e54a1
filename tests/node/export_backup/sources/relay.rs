//! Forwards connections to a source or to a node, and causes trouble on them.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use super::Program;
use crate::client::Connection;

const DISK_FULL: &str = r#"{"error":"disk_full","message":"the disk is full","outcome":"not_applied"}"#;

pub(super) struct Relay {
    pub(super) port: u16,
    server_port: u16,
    switches: Arc<Switches>,
    sockets: Receiver<TcpStream>,
    withheld: Receiver<String>,
}

#[derive(Default)]
struct Switches {
    holds_events: AtomicBool,
    withholds_batch: AtomicBool,
    is_disk_full: AtomicBool,
    advances_dates: AtomicBool,
}

/// One forwarded connection.
struct Link {
    client: TcpStream,
    server: TcpStream,
    switches: Arc<Switches>,
    has_subscribed: AtomicBool,
    withheld: Sender<String>,
}

impl Relay {
    pub(super) fn to(server_port: u16) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("it has one").port();
        let (socket_sender, sockets) = channel();
        let (batch_sender, withheld) = channel();
        let relay = Relay { port, server_port, switches: Arc::default(), sockets, withheld };
        let switches = Arc::clone(&relay.switches);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)) else { continue };
                socket_sender.send(client.try_clone().expect("a descriptor is free")).unwrap_or_default();
                let (switches, withheld) = (Arc::clone(&switches), batch_sender.clone());
                let link = Arc::new(Link { client, server, switches, has_subscribed: false.into(), withheld });
                for forward in [Link::forward_requests, Link::forward_responses] {
                    let link = Arc::clone(&link);
                    std::thread::spawn(move || {
                        forward(&link).unwrap_or_default();
                        link.close();
                    });
                }
            }
        });
        relay
    }

    /// Cuts the follower's connections, and runs `meanwhile` before the follower can make new ones.
    pub(super) fn cut(&self, follower: &Program, meanwhile: impl FnOnce()) {
        follower.signal("STOP");
        self.cut_now();
        meanwhile();
        follower.signal("CONT");
    }

    pub(super) fn cut_now(&self) {
        self.sockets.try_iter().for_each(|socket| socket.shutdown(Shutdown::Both).unwrap_or_default());
    }

    /// Holds back all that the server sends to subscribers, or lets it flow again.
    pub(super) fn hold_events(&self, holds: bool) {
        self.switches.holds_events.store(holds, SeqCst);
    }

    /// Keeps the next batch, and closes its connection.
    pub(super) fn withhold_next_batch(&self) {
        self.switches.withholds_batch.store(true, SeqCst);
    }

    /// Returns the batches that were withheld since the last call.
    pub(super) fn withheld(&self) -> Vec<String> {
        self.withheld.try_iter().collect()
    }

    /// Sends a withheld batch to the node, and returns the status of the response.
    pub(super) fn deliver(&self, batch: &str) -> u16 {
        let mut node = Connection::open(self.server_port).expect("the node listens");
        node.send(batch.as_bytes()).and_then(|()| node.answer()).expect("the node answers").status
    }

    /// Answers batches as a node with a full disk does, or passes them on again.
    pub(super) fn fill_disk(&self, is_full: bool) {
        self.switches.is_disk_full.store(is_full, SeqCst);
    }

    /// Makes the node's clock seem two years ahead.
    pub(super) fn advance_dates(&self) {
        self.switches.advances_dates.store(true, SeqCst);
    }
}

impl Link {
    fn forward_requests(&self) -> io::Result<()> {
        self.server.set_nodelay(true)?;
        loop {
            let mut bytes = receive(&self.client)?;
            if bytes.starts_with(b"POST /v3/watch") || memchr::memmem::find(&bytes, b"SUBSCRIBE").is_some() {
                self.has_subscribed.store(true, SeqCst);
            }
            if bytes.starts_with(b"POST /batch") {
                while !bytes.ends_with(b"]}") {
                    bytes.extend(receive(&self.client)?);
                }
                if self.switches.withholds_batch.swap(false, SeqCst) {
                    self.withheld.send(String::from_utf8(bytes).expect("a batch is text")).unwrap_or_default();
                    return Ok(());
                }
                if self.switches.is_disk_full.load(SeqCst) {
                    let head = format!("HTTP/1.1 507 Full\r\nServer: kvstore\r\nContent-Length: {}", DISK_FULL.len());
                    (&self.client).write_all(format!("{head}\r\n\r\n{DISK_FULL}").as_bytes())?;
                    continue;
                }
            }
            (&self.server).write_all(&bytes)?;
        }
    }

    fn forward_responses(&self) -> io::Result<()> {
        self.client.set_nodelay(true)?;
        loop {
            let mut bytes = receive(&self.server)?;
            while self.has_subscribed.load(SeqCst) && self.switches.holds_events.load(SeqCst) {
                std::thread::sleep(Duration::from_millis(20));
            }
            if self.switches.advances_dates.load(SeqCst) {
                advance_date(&mut bytes);
            }
            (&self.client).write_all(&bytes)?;
        }
    }

    fn close(&self) {
        for socket in [&self.client, &self.server] {
            socket.shutdown(Shutdown::Both).unwrap_or_default();
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.hold_events(false);
    }
}

fn receive(mut socket: &TcpStream) -> io::Result<Vec<u8>> {
    let mut buffer = [0; 16 << 10];
    match socket.read(&mut buffer)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        length => Ok(buffer[..length].to_vec()),
    }
}

fn advance_date(response: &mut [u8]) {
    const NAME: &[u8] = b"\r\nDate: ";
    let Some(at) = memchr::memmem::find(response, NAME) else { return };
    let date = httpdate::fmt_http_date(std::time::SystemTime::now() + Duration::from_hours(2 * 365 * 24));
    response[at + NAME.len()..][..date.len()].copy_from_slice(date.as_bytes());
}
