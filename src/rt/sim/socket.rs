//! One core's sockets: the simulated half of the `rt::net` facade, on top of the network of [`crate::rt::sim::net`].
//!
//! Every call ends at once; only [`Net::park`] waits. Tokens of other cores and of closed connections are
//! `NotConnected`.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use super::exec::{Exec, Sleep};
use super::net::{Endpoint, Host, Network, Packet, Pipe, node_of};
use super::{Process, World};
use crate::base::time::Instant;
use crate::rt::net::{Event, Token, Unread};

/// Events of one `poll`.
const EVENTS_MAX: usize = 256;
/// The ready sockets among which a poll chooses. Looking at all of them would make a rush take quadratic time.
const CANDIDATES_MAX: usize = 16 * EVENTS_MAX;

/// One core's sockets.
pub(in crate::rt) struct Net {
    process: Process,
    host: u64,
}

/// A connection that is being transferred between two cores of a node. It still belongs to the old core, which gets no
/// events for it. If dropped, it stays open until that core's sockets close, because only a plain number may cross
/// cores.
pub(in crate::rt) struct Detached(u64);

impl Process {
    pub(in crate::rt) fn net(&self, listen: &[SocketAddr]) -> io::Result<Net> {
        let host = self.shared.exec.serial();
        let fresh = Host {
            node: self.node,
            listen: listen.to_vec(),
            accepting: true,
            backlog: VecDeque::new(),
            own: BTreeSet::new(),
            active: BTreeSet::new(),
            waker: None,
        };
        if self.incarnation.is_alive() {
            let mut net = self.shared.net.borrow_mut();
            net.hosts.insert(host, fresh);
            if !listen.is_empty() {
                net.listeners.insert(host);
            }
        }
        Ok(Net { process: self.clone(), host })
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        self.with(|network, exec, host| network.close_host(host, exec));
    }
}

impl Net {
    fn with<T>(&self, act: impl FnOnce(&mut Network, &Exec, u64) -> T) -> T {
        let shared = &self.process.shared;
        act(&mut shared.net.borrow_mut(), &shared.exec, self.host)
    }

    /// Acts on a connection of this core; any other token is `NotConnected`.
    fn with_endpoint<T>(&self, token: Token, act: impl FnOnce(&mut Network, &Exec) -> io::Result<T>) -> io::Result<T> {
        self.with(|network, exec, host| {
            let known = network.endpoints.get(&token.0).is_some_and(|end| end.host == host);
            if known { act(network, exec) } else { Err(io::ErrorKind::NotConnected.into()) }
        })
    }

    pub(in crate::rt) fn poll(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        self.with(|network, exec, host| {
            let mut ready = network.ready(host, CANDIDATES_MAX);
            exec.with_rng(|rng| rng.shuffle(&mut ready));
            events.extend(ready.into_iter().take(EVENTS_MAX));
        });
        Ok(())
    }

    pub(in crate::rt) fn accept(&mut self) -> io::Result<Option<(Token, SocketAddr)>> {
        Ok(self.with(|network, _, host| {
            let host = network.hosts.get_mut(&host)?;
            let id = host.backlog.pop_front()?;
            let end = network.endpoints.get(&id)?;
            host.own.insert(id);
            host.active.insert(id);
            Some((Token(id), end.peer_addr))
        }))
    }

    pub(in crate::rt) fn set_accepting(&mut self, on: bool) -> io::Result<()> {
        self.with(|network, _, host| {
            if let Some(host) = network.hosts.get_mut(&host) {
                host.accepting = on;
            }
        });
        Ok(())
    }

    pub(in crate::rt) fn stop_listening(&mut self) {
        self.with(|network, exec, id| {
            let backlog = network.hosts.get_mut(&id).map(|host| {
                host.listen.clear();
                std::mem::take(&mut host.backlog)
            });
            for end in backlog.into_iter().flatten() {
                network.reset(end, exec);
            }
        });
    }

    pub(in crate::rt) fn connect(&mut self, to: SocketAddr) -> io::Result<Token> {
        let caller = self.process.node;
        if !self.process.incarnation.is_alive() {
            return Err(io::ErrorKind::NetworkDown.into());
        }
        Ok(self.with(|network, exec, host| {
            let id = exec.serial() * 2;
            let callee = node_of(to, caller);
            network.ports_used = network.ports_used.wrapping_add(1);
            let port = 32_768 | network.ports_used;
            let ip = if to.ip().is_loopback() { to.ip() } else { World::ip(caller) };
            network.endpoints.insert(id, Endpoint::new(host, to, false));
            network.own(host, id);
            network.pipes.insert(id, Pipe::new(callee, caller));
            network.pipes.insert(id ^ 1, Pipe::new(caller, callee));
            let from = SocketAddr::new(ip, port);
            network.send(id ^ 1, Packet::Connect { from, to }, exec);
            Token(id)
        }))
    }

    pub(in crate::rt) fn read(&mut self, token: Token, buf: &mut [u8]) -> io::Result<usize> {
        self.with_endpoint(token, |network, _| {
            network.calls.entry(self.process.node).or_default().receives += 1;
            let was_full = network.send_capacity(token.0 ^ 1) == 0;
            let Some(end) = network.endpoints.get_mut(&token.0) else {
                return Err(io::ErrorKind::NotConnected.into());
            };
            let taken = end.inbox.len().min(buf.len());
            end.inbox.read_exact(&mut buf[..taken])?;
            if taken > 0 {
                end.read_at = Some(self.process.now());
                let peer = network.endpoints.get(&(token.0 ^ 1)).map(|peer| peer.host);
                if let Some(peer) = peer.filter(|_| was_full) {
                    network.wake(peer);
                }
                return Ok(taken);
            }
            match (end.error, end.eof || buf.is_empty()) {
                (Some(kind), _) => Err(kind.into()),
                (None, true) => Ok(0),
                (None, false) => Err(io::ErrorKind::WouldBlock.into()),
            }
        })
    }

    pub(in crate::rt) fn unread(&mut self, token: Token) -> io::Result<Unread> {
        self.with_endpoint(token, |network, _| {
            Ok(match &network.endpoints[&token.0] {
                end if end.eof || end.error.is_some() => Unread::End,
                end if end.inbox.is_empty() => Unread::Nothing,
                _ => Unread::Bytes,
            })
        })
    }

    pub(in crate::rt) fn time_since_delivery(&self, token: Token) -> Option<Duration> {
        self.with(|network, exec, _| Some(exec.now().since(network.endpoints.get(&(token.0 ^ 1))?.read_at?)))
    }

    pub(in crate::rt) fn write(&mut self, token: Token, bytes: &[u8]) -> io::Result<usize> {
        self.with_endpoint(token, |network, exec| {
            let capacity = network.send_capacity(token.0);
            let Some(end) = network.endpoints.get(&token.0) else {
                return Err(io::ErrorKind::NotConnected.into());
            };
            if let Some(kind) = end.error {
                return Err(kind.into());
            }
            if end.shut {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            if bytes.is_empty() {
                return Ok(0);
            }
            if !end.connected || capacity == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let most = capacity.min(bytes.len());
            let taken = exec.with_rng(|rng| match rng.u8(..4) {
                0 => rng.usize(1..=most),
                _ => most,
            });
            let rewritten = network.rewrite(token.0 ^ 1, &bytes[..most]);
            let (taken, sent) = rewritten.unwrap_or_else(|| (taken, bytes[..taken].to_vec()));
            let calls = network.calls.entry(self.process.node).or_default();
            calls.sends += 1;
            calls.bytes_sent += taken as u64;
            network.send(token.0 ^ 1, Packet::Bytes(sent), exec);
            Ok(taken)
        })
    }

    pub(in crate::rt) fn set_interest(&mut self, token: Token, readable: bool, writable: bool) -> io::Result<()> {
        self.with_endpoint(token, |network, _| {
            if let Some(end) = network.endpoints.get_mut(&token.0) {
                end.wants_read = readable;
                end.wants_write = writable;
                network.activate(self.host, token.0);
            }
            Ok(())
        })
    }

    pub(in crate::rt) fn detach(&mut self, token: Token) -> io::Result<Detached> {
        self.set_interest(token, false, false)?;
        Ok(Detached(token.0))
    }

    pub(in crate::rt) fn adopt(&mut self, connection: Detached) -> io::Result<Token> {
        let token = Token(connection.0);
        self.with(|network, _, host| match network.endpoints.get_mut(&token.0) {
            Some(end) => {
                let before = std::mem::replace(&mut end.host, host);
                network.disown(before, token.0);
                network.own(host, token.0);
                Ok(())
            }
            None => Err(io::Error::from(io::ErrorKind::NotConnected)),
        })?;
        self.set_interest(token, true, false)?;
        Ok(token)
    }

    pub(in crate::rt) fn shutdown_write(&mut self, token: Token) {
        let shut = self.with_endpoint(token, |network, exec| {
            let first = network.endpoints.get_mut(&token.0).is_some_and(|end| !std::mem::replace(&mut end.shut, true));
            if first {
                network.send(token.0 ^ 1, Packet::Fin, exec);
            }
            Ok(())
        });
        drop(shut);
    }

    pub(in crate::rt) fn close(&mut self, token: Token) {
        let closed = self.with_endpoint(token, |network, exec| {
            let Some(end) = network.endpoints.remove(&token.0) else {
                return Ok(());
            };
            network.disown(end.host, token.0);
            if !end.inbox.is_empty() || network.resetting.contains(&self.process.node) {
                network.counters.resets += 1;
                network.send(token.0 ^ 1, Packet::Rst, exec);
            } else if !end.shut {
                network.send(token.0 ^ 1, Packet::Fin, exec);
            }
            network.forget_pipes(token.0);
            Ok(())
        });
        drop(closed);
    }

    pub(in crate::rt) async fn park(
        &mut self,
        until: Option<Instant>,
        ready: &mut dyn FnMut(&mut Context<'_>) -> bool,
    ) -> io::Result<()> {
        self.process.halt_if_dead().await;
        let mut deadline = until.map(|at| Sleep::until(&self.process.shared.exec, at));
        poll_fn(|cx| {
            let due = deadline.as_mut().is_some_and(|sleep| Pin::new(sleep).poll(cx).is_ready());
            let live = self.with(|network, _, host| {
                let live = !network.ready(host, 1).is_empty();
                if let Some(host) = network.hosts.get_mut(&host) {
                    host.waker = Some(cx.waker().clone());
                }
                live
            });
            if ready(cx) || due || live {
                return Poll::Ready(());
            }
            Poll::Pending
        })
        .await;
        // A caller that parks while it ignores a ready socket spins: time must pass, so that the world sees the
        // livelock.
        self.process.yield_now().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
