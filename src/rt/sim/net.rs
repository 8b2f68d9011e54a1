//! The simulated network between all nodes: byte streams with random delays, random splits and partitions.
//!
//! ```text
//! write ──> pipe of the receiving end ──(random delay, random split, partition: wait)──> inbox ──> read
//! connect, FIN and RST travel through the same pipe and never overtake bytes
//! ```
//!
//! - Ends come in pairs `n` and `n ^ 1`; an end's number is its token and is never reused.
//! - Pipe and inbox of an end together hold at most [`SOCKET_BYTES`]; above that the peer's `write` is `WouldBlock`.
//! - A connect picks one of the cores listening on the address by chance; if nobody listens, the first read or write is
//!   `ConnectionRefused`.
//! - Closing with bytes unread, writing to a closed end, and the death of a process send RST. An arriving RST may, by
//!   chance, discard what was not read yet.
//! - A link may have a lasting delay, which each packet waits for before its random delay. It costs no throughput.
//!   Links may also share a queue of limited bandwidth.
//! - Readiness is level-triggered and reported in random order.
//!
//! Not modelled: loss, duplication and reordering (TCP hides them), half-open connections after a power loss.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::task::Waker;
use std::time::Duration;

use super::World;
use super::exec::{Alarm, Exec};
use super::throttle::Throttle;
use crate::base::hash::Map;
use crate::base::time::Instant;
use crate::rt::net::{Event, Token};

/// Bytes one direction of a connection holds before `write` blocks.
pub(crate) const SOCKET_BYTES: usize = 64 << 10;
pub(super) const WIDE_SOCKET_BYTES: usize = 4 << 20;

/// What the network has done since the world began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    /// Connections that found a listener.
    pub connects: u64,
    pub refused: u64,
    /// Pieces of streams delivered, and their bytes.
    pub deliveries: u64,
    pub bytes: u64,
    pub resets: u64,
}

/// The socket usage of one node. Each counted call would be a system call on a real host.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub(crate) struct Traffic {
    pub sends: u64,
    pub receives: u64,
    pub bytes_sent: u64,
    /// The number of sockets that are open now.
    pub sockets: u64,
}

/// Bytes that are replaced in transit, if one call of `write` has all of them.
pub(crate) struct Rewrite {
    pub from: Vec<u8>,
    pub to: Vec<u8>,
}

/// A timer event: the next packet in the pipe to this endpoint is due.
pub(super) struct Signal(u64);

/// Every socket of the world.
#[derive(Default)]
pub(super) struct Network {
    pub(super) hosts: BTreeMap<u64, Host>,
    /// The hosts that were opened with an address to listen on. Each client is a host too, so these are far fewer.
    pub(super) listeners: BTreeSet<u64>,
    pub(super) endpoints: Map<u64, Endpoint>,
    /// By receiving end. A pipe may outlive both ends.
    pub(super) pipes: BTreeMap<u64, Pipe>,
    partitions: BTreeSet<(u16, u16)>,
    /// The lasting delay from one node to another.
    pub(super) delays: BTreeMap<(u16, u16), Duration>,
    /// Queues of limited bandwidth, each with the links that share it.
    pub(super) throttles: Vec<(Vec<(u16, u16)>, Throttle)>,
    /// By the node whose output they apply to.
    pub(super) rewrites: BTreeMap<u16, Rewrite>,
    /// The nodes that reset a connection when they close it.
    pub(super) resetting: BTreeSet<u16>,
    /// Replaces [`SOCKET_BYTES`].
    pub(super) socket_bytes: Option<usize>,
    pub(super) ports_used: u16,
    pub(super) counters: Counters,
    /// By node.
    pub(super) calls: Map<u16, Traffic>,
}

/// One `Net`: the sockets of one core.
pub(super) struct Host {
    pub(super) node: u16,
    pub(super) listen: Vec<SocketAddr>,
    pub(super) accepting: bool,
    pub(super) backlog: VecDeque<u64>,
    /// The endpoints that this core has accepted, connected or adopted.
    pub(super) own: BTreeSet<u64>,
    /// The endpoints that may be ready, so that a poll need not look at the idle ones.
    pub(super) active: BTreeSet<u64>,
    pub(super) waker: Option<Waker>,
}

/// One endpoint of a connection.
pub(super) struct Endpoint {
    pub(super) host: u64,
    pub(super) peer_addr: SocketAddr,
    pub(super) connected: bool,
    pub(super) inbox: VecDeque<u8>,
    /// When bytes were last read from `inbox`.
    pub(super) read_at: Option<Instant>,
    /// The peer sends no more.
    pub(super) eof: bool,
    pub(super) error: Option<io::ErrorKind>,
    /// We send no more.
    pub(super) shut: bool,
    pub(super) wants_read: bool,
    pub(super) wants_write: bool,
}

/// The packets in flight towards one endpoint.
pub(super) struct Pipe {
    pub(super) from: u16,
    pub(super) to: u16,
    /// Each packet, with the time at which the lasting delay of the link is over for it.
    pub(super) queue: VecDeque<(Instant, Packet)>,
    pub(super) bytes: usize,
    /// True if a timer is set for the first packet.
    pub(super) is_scheduled: bool,
}

pub(super) enum Packet {
    /// The receiving end does not exist before this arrives.
    Connect {
        from: SocketAddr,
        to: SocketAddr,
    },
    /// The answer to a connect.
    Connected,
    Refused,
    Bytes(Vec<u8>),
    Fin,
    Rst,
}

impl Network {
    #[cfg(test)]
    pub(super) fn counters(&self) -> Counters {
        self.counters
    }

    pub(super) fn traffic(&self, node: u16) -> Traffic {
        let hosts = self.hosts.values().filter(|host| host.node == node);
        Traffic {
            sockets: hosts.map(|host| host.own.len() as u64).sum(),
            ..self.calls.get(&node).copied().unwrap_or_default()
        }
    }

    pub(super) fn partition(&mut self, from: u16, to: u16) {
        self.partitions.insert((from, to));
    }

    pub(super) fn heal(&mut self, exec: &Exec) {
        self.partitions.clear();
        let ids: Vec<u64> = self.pipes.keys().copied().collect();
        for id in ids {
            self.start(id, exec);
        }
    }

    /// Resets some connections between two nodes, for both, and loses what is in flight on them. Returns how many.
    pub(super) fn sever(&mut self, one: u16, other: u16, exec: &Exec) -> u64 {
        let between = |pipe: &Pipe| (pipe.from, pipe.to) == (one, other);
        let pipes = self.pipes.iter().filter(|(_, pipe)| between(pipe));
        let ids: Vec<u64> = pipes.map(|(id, _)| *id).collect();
        let mut severed = 0;
        for id in ids {
            if exec.with_rng(fastrand::Rng::bool) {
                severed += 1;
                for end in [id, id ^ 1] {
                    if let Some(pipe) = self.pipes.get_mut(&end) {
                        pipe.queue.clear();
                        pipe.bytes = 0;
                    }
                    self.counters.resets += 1;
                    self.send(end, Packet::Rst, exec);
                }
            }
        }
        severed
    }

    /// Closes the sockets of a node.
    pub(super) fn end_node(&mut self, node: u16, exec: &Exec) {
        let hosts: Vec<u64> = self.hosts.iter().filter(|(_, host)| host.node == node).map(|(id, _)| *id).collect();
        for host in hosts {
            self.close_host(host, exec);
        }
    }

    pub(super) fn close_host(&mut self, host: u64, exec: &Exec) {
        self.listeners.remove(&host);
        let Some(gone) = self.hosts.remove(&host) else {
            return;
        };
        for end in gone.backlog.into_iter().chain(gone.own) {
            self.reset(end, exec);
        }
    }

    /// Assigns an endpoint to a host, which receives its events from now on.
    pub(super) fn own(&mut self, host: u64, end: u64) {
        if let Some(host) = self.hosts.get_mut(&host) {
            host.own.insert(end);
            host.active.insert(end);
        }
    }

    /// Records that an endpoint may have become ready.
    pub(super) fn activate(&mut self, host: u64, end: u64) {
        if let Some(host) = self.hosts.get_mut(&host).filter(|host| host.own.contains(&end)) {
            host.active.insert(end);
        }
    }

    pub(super) fn disown(&mut self, host: u64, end: u64) {
        if let Some(host) = self.hosts.get_mut(&host) {
            host.own.remove(&end);
            host.active.remove(&end);
        }
    }

    /// Forgets an end and sends its peer an RST.
    pub(super) fn reset(&mut self, end: u64, exec: &Exec) {
        if self.endpoints.remove(&end).is_some() {
            self.counters.resets += 1;
            self.send(end ^ 1, Packet::Rst, exec);
        }
    }

    /// Applies a [`Rewrite`] to bytes for the endpoint `to`. Returns the number of bytes up to the end of the first
    /// match, and what is sent in their place.
    pub(super) fn rewrite(&self, to: u64, bytes: &[u8]) -> Option<(usize, Vec<u8>)> {
        let rewrite = self.rewrites.get(&self.pipes.get(&to)?.from)?;
        let at = memchr::memmem::find(bytes, &rewrite.from)?;
        Some((at + rewrite.from.len(), [&bytes[..at], &rewrite.to].concat()))
    }

    /// Queues a packet in the pipe towards `to`.
    pub(super) fn send(&mut self, to: u64, packet: Packet, exec: &Exec) {
        let Some(pipe) = self.pipes.get_mut(&to) else {
            return;
        };
        let link = (pipe.from, pipe.to);
        let mut delay = self.delays.get(&link).copied().unwrap_or_default();
        if let Packet::Bytes(bytes) = &packet {
            pipe.bytes += bytes.len();
            if let Some((_, throttle)) = self.throttles.iter_mut().find(|(links, _)| links.contains(&link)) {
                delay += throttle.enqueue(exec.now(), bytes.len());
            }
        }
        pipe.queue.push_back((exec.now() + delay, packet));
        self.start(to, exec);
    }

    /// Sets the timer for the first packet, unless it is set already or the direction is partitioned.
    fn start(&mut self, to: u64, exec: &Exec) {
        let Some(pipe) = self.pipes.get_mut(&to) else {
            return;
        };
        let Some((arrives, _)) = pipe.queue.front() else {
            return;
        };
        if pipe.is_scheduled || self.partitions.contains(&(pipe.from, pipe.to)) {
            return;
        }
        pipe.is_scheduled = true;
        let due = exec.now().max(*arrives) + exec.draw_latency(300_000, 30_000_000);
        exec.set_alarm(due, Alarm::Net(Signal(to)));
    }

    /// Delivers what is due at one end.
    pub(super) fn signal(&mut self, Signal(to): Signal, exec: &Exec) {
        let Some(pipe) = self.pipes.get_mut(&to) else {
            return;
        };
        pipe.is_scheduled = false;
        if self.partitions.contains(&(pipe.from, pipe.to)) {
            return;
        }
        let Some((arrives, packet)) = pipe.queue.pop_front() else {
            return;
        };
        exec.record(to << 32 | self.counters.bytes);
        let packet = match packet {
            Packet::Bytes(mut bytes) => {
                let taken = exec.with_rng(|rng| match rng.u8(..4) {
                    0 => rng.usize(1..=bytes.len()),
                    1 => 1,
                    _ => bytes.len(),
                });
                let rest = bytes.split_off(taken);
                pipe.bytes -= taken;
                if !rest.is_empty() {
                    pipe.queue.push_front((arrives, Packet::Bytes(rest)));
                }
                Packet::Bytes(bytes)
            }
            other => other,
        };
        self.deliver(to, packet, exec);
        self.start(to, exec);
        self.forget_pipes(to);
    }

    fn deliver(&mut self, to: u64, packet: Packet, exec: &Exec) {
        if let Packet::Connect { from, to: address } = packet {
            self.arrive(to, from, address, exec);
            return;
        }
        let Some(end) = self.endpoints.get_mut(&to) else {
            // Bytes for a closed end are answered with an RST, anything else is dropped.
            if matches!(packet, Packet::Bytes(_)) {
                self.counters.resets += 1;
                self.send(to ^ 1, Packet::Rst, exec);
            }
            return;
        };
        match packet {
            Packet::Connect { .. } => {}
            Packet::Connected => end.connected = true,
            Packet::Refused => end.error = Some(io::ErrorKind::ConnectionRefused),
            Packet::Bytes(bytes) => {
                self.counters.deliveries += 1;
                self.counters.bytes += bytes.len() as u64;
                end.inbox.extend(bytes);
            }
            Packet::Fin => end.eof = true,
            Packet::Rst => {
                end.error = Some(io::ErrorKind::ConnectionReset);
                if exec.with_rng(fastrand::Rng::bool) {
                    end.inbox.clear();
                }
            }
        }
        let host = end.host;
        self.activate(host, to);
        self.wake(host);
    }

    /// Handles a connection attempt that has reached its destination node.
    fn arrive(&mut self, id: u64, from: SocketAddr, to: SocketAddr, exec: &Exec) {
        let Some(pipe) = self.pipes.get(&id) else {
            return;
        };
        let caller = pipe.from;
        let node = pipe.to;
        let listens = |id: &u64| {
            let host = &self.hosts[id];
            host.node == node && host.listen.iter().any(|at| listener_matches(*at, host.node, to, caller))
        };
        let listening: Vec<u64> = self.listeners.iter().copied().filter(listens).collect();
        if listening.is_empty() {
            self.counters.refused += 1;
            self.send(id ^ 1, Packet::Refused, exec);
            return;
        }
        let host = listening[exec.with_rng(|rng| rng.usize(..listening.len()))];
        self.counters.connects += 1;
        self.endpoints.insert(id, Endpoint::new(host, from, true));
        if let Some(host) = self.hosts.get_mut(&host) {
            host.backlog.push_back(id);
        }
        self.send(id ^ 1, Packet::Connected, exec);
        self.wake(host);
    }

    /// Drops the pipes of a pair that nobody will use again.
    pub(super) fn forget_pipes(&mut self, id: u64) {
        let idle =
            |id: u64| !self.endpoints.contains_key(&id) && self.pipes.get(&id).is_none_or(|pipe| pipe.queue.is_empty());
        if idle(id) && idle(id ^ 1) {
            self.pipes.remove(&id);
            self.pipes.remove(&(id ^ 1));
        }
    }

    pub(super) fn wake(&mut self, host: u64) {
        let waker = self.hosts.get_mut(&host).and_then(|host| host.waker.take());
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// How many more bytes this end may send to its peer.
    pub(super) fn send_capacity(&self, end: u64) -> usize {
        let waiting = self.endpoints.get(&(end ^ 1)).map_or(0, |peer| peer.inbox.len());
        let in_flight = self.pipes.get(&(end ^ 1)).map_or(0, |pipe| pipe.bytes);
        let size = self.socket_bytes.unwrap_or(SOCKET_BYTES);
        let free = size.saturating_sub(waiting + in_flight);
        // Like TCP, this avoids the silly window syndrome, in which a busy link ends up sending single bytes.
        if free < size.min(SOCKET_BYTES) / 2 { 0 } else { free }
    }

    fn readiness(&self, id: u64, end: &Endpoint) -> Option<Event> {
        let over = end.error.is_some();
        let readable = end.is_readable();
        let writable = end.wants_write && (over || (end.connected && self.send_capacity(id) > 0));
        (readable || writable).then_some(Event::Ready { token: Token(id), readable, writable })
    }

    /// Returns what is ready for this host, in the order of connections, and of those at most `sockets_max`.
    pub(super) fn ready(&mut self, host_id: u64, sockets_max: usize) -> Vec<Event> {
        let Some(host) = self.hosts.get(&host_id) else {
            return Vec::new();
        };
        let mut ready = Vec::from_iter((host.accepting && !host.backlog.is_empty()).then_some(Event::Accept));
        let mut idle = Vec::new();
        for id in &host.active {
            match self.endpoints.get(id).filter(|end| end.wants_write || end.is_readable()) {
                _ if ready.len() >= sockets_max => break,
                Some(end) => ready.extend(self.readiness(*id, end)),
                None => idle.push(*id),
            }
        }
        let host = self.hosts.get_mut(&host_id).expect("it was just found");
        for id in idle {
            host.active.remove(&id);
        }
        ready
    }
}

impl Endpoint {
    fn is_readable(&self) -> bool {
        self.wants_read && (self.error.is_some() || self.eof || !self.inbox.is_empty())
    }

    pub(super) fn new(host: u64, peer_addr: SocketAddr, connected: bool) -> Endpoint {
        Endpoint {
            host,
            peer_addr,
            connected,
            inbox: VecDeque::new(),
            read_at: None,
            eof: false,
            error: None,
            shut: false,
            // As in production, the first event of an outgoing connection reports that it is connected.
            wants_read: connected,
            wants_write: !connected,
        }
    }
}

/// The node an address belongs to, seen from `caller`.
pub(super) fn node_of(address: SocketAddr, caller: u16) -> u16 {
    match address.ip() {
        std::net::IpAddr::V4(ip) if ip.octets()[0] == 10 => u16::from_be_bytes([ip.octets()[2], ip.octets()[3]]),
        _ => caller,
    }
}

/// Whether a listener at `at` on `node` takes a connect from `caller` to `to`.
fn listener_matches(at: SocketAddr, node: u16, to: SocketAddr, caller: u16) -> bool {
    let local = to.ip().is_loopback() && caller == node;
    let wild = at.ip().is_unspecified() && (local || to.ip() == World::ip(node));
    at.port() == to.port() && (wild || at.ip() == to.ip())
}

impl Pipe {
    pub(super) fn new(from: u16, to: u16) -> Pipe {
        Pipe { from, to, queue: VecDeque::new(), bytes: 0, is_scheduled: false }
    }
}
