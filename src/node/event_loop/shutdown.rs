//! The graceful shutdown of a core, in these phases:
//!
//! 1. For `SHUTDOWN_DRAIN_PERIOD`, every response says that it is the last on its connection. This phase is skipped if
//!    there are no connections.
//! 2. Closing: no connection is accepted, and idle ones are closed. A new one gets a moment for its first request.
//! 3. Drained: the core has no clients and no pending requests, and sends no more requests to other cores.
//! 4. Once all cores are drained, the core closes its inbound links gracefully. Otherwise peers could not tell a
//!    shutdown from a crash, and a write that they have just forwarded to this node would have the outcome `unknown`.
//!
//! `SHUTDOWN_GRACE` limits all phases together.

use std::time::Duration;

use super::EventLoop;
use super::start::broadcast_drained;
use crate::base::limits::{CONNECTIONS_PER_CORE_MAX, SHUTDOWN_DRAIN_PERIOD, SHUTDOWN_GRACE};
use crate::base::time::Instant;
use crate::node::api::conn::Conn;
use crate::node::api::conn::context::ConnAction;
use crate::rt::net::Token;

/// How long a stopping core waits for the first request of a connection.
const FIRST_REQUEST_WAIT: Duration = Duration::from_millis(250);

/// How far a core has got in its shutdown.
#[derive(Default)]
pub(super) struct Shutdown {
    /// Set when shutdown begins: the time at which the remaining connections are closed by force.
    force_close_at: Option<Instant>,
    /// Set during the first phase: the time until which connections are still accepted.
    accept_until: Option<Instant>,
    /// True once the core has stopped accepting connections, and closes the idle ones.
    pub closing: bool,
    /// When the connections are closed that were new or just used at the start of that phase.
    close_new_at: Option<Instant>,
    /// True if the core refuses new requests from peers, which store hints instead.
    pub refuses_peers: bool,
    drained: bool,
    /// The number of cores that will send no more requests to others. It includes this core once `drained` is set.
    pub cores_drained: usize,
    /// Set in the last phase: the time after which peers are no longer awaited.
    pub peer_wait_until: Option<Instant>,
}

impl Shutdown {
    pub(super) fn has_begun(&self) -> bool {
        self.force_close_at.is_some()
    }

    pub(super) fn is_drained(&self) -> bool {
        self.drained
    }

    /// The next time at which a phase ends.
    pub(super) fn wake_at(&self, now: Instant) -> Option<Instant> {
        let peer_wait_until = self.peer_wait_until.filter(|at| *at > now);
        let ends = [self.accept_until, self.close_new_at, self.force_close_at, peer_wait_until];
        ends.into_iter().flatten().min()
    }
}

impl EventLoop<'_> {
    /// Advances the shutdown by one step. Returns true if anything happened.
    pub(super) fn advance_shutdown(&mut self) -> bool {
        let now = self.now;
        let Some(force_close_at) = self.shutdown.force_close_at else {
            self.shutdown.accept_until = Some(now + SHUTDOWN_DRAIN_PERIOD);
            self.shutdown.force_close_at = Some(now + SHUTDOWN_GRACE);
            // Wake the requests that wait for the other members to be reached.
            self.router.core.outbox.writable.extend(self.clients.conns.keys());
            return true;
        };
        if !self.shutdown.closing {
            if Some(now) < self.shutdown.accept_until && !self.clients.conns.is_empty() {
                return false;
            }
            self.stop_accepting();
            return true;
        }
        if self.shutdown.close_new_at.take_if(|at| *at <= now).is_some() {
            self.close_idle_connections();
            return true;
        }
        if self.shutdown.drained {
            return false;
        }
        if now >= force_close_at {
            let tokens: Vec<Token> = self.clients.conns.keys().copied().collect();
            for token in tokens {
                self.serve_connection(token, |_, _, _| ConnAction::Close);
            }
        }
        let has_clients = !self.clients.conns.is_empty() || self.loads.of(self.rt.core()).has_arrivals();
        // Requests from peers would otherwise keep this core busy for as long as the cluster is in use.
        self.shutdown.refuses_peers = !has_clients;
        if now < force_close_at && (has_clients || self.router.is_busy()) {
            return false;
        }
        self.shutdown.drained = true;
        self.shutdown.cores_drained += 1;
        broadcast_drained(&mut self.router.core.shards);
        true
    }

    /// Accepts no more connections, and closes those that are idle.
    fn stop_accepting(&mut self) {
        self.shutdown.closing = true;
        self.shutdown.accept_until = None;
        // Clients whose connection the kernel has already completed are served like all the others.
        while self.clients.conns.len() < CONNECTIONS_PER_CORE_MAX
            && let Ok(Some((token, client))) = self.net.accept()
        {
            self.on_accepted(token, client.ip());
        }
        self.net.stop_listening();
        self.shutdown.close_new_at = Some(self.now + FIRST_REQUEST_WAIT);
        self.close_idle_connections();
    }

    /// Closes each connection once it is idle. A client that has just connected is about to send its request, and could
    /// not tell whether a write that met a closed socket was applied.
    fn close_idle_connections(&mut self) {
        let now = self.now;
        let is_new = |conn: &Conn| conn.idle_since().is_some_and(|at| now.since(at) < FIRST_REQUEST_WAIT);
        let older = self.clients.conns.iter().filter(|(_, conn)| !is_new(conn));
        let tokens: Vec<Token> = older.map(|(token, _)| *token).collect();
        for token in tokens {
            self.serve_connection(token, |conn, context, input| conn.on_stop(context, input));
        }
    }

    /// True if this core may exit: no core has clients any more, and the requests that this core coordinates for them
    /// are settled with the other members. `SHUTDOWN_GRACE` limits the wait for this.
    pub(super) fn is_finished(&mut self) -> bool {
        let all_drained = self.shutdown.cores_drained >= self.router.core.shards.owners.cores();
        let is_overdue = self.shutdown.force_close_at.is_some_and(|force_close_at| self.now >= force_close_at);
        let is_idle = all_drained && !self.router.is_busy();
        self.shutdown.drained && (is_overdue || is_idle && self.save_dirty_slices() && self.close_links_gracefully())
    }
}
