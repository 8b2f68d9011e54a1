//! The part of the event loop that accepts connections.

use std::io;
use std::net::IpAddr;

use super::EventLoop;
use super::balance::Balancing;
use crate::base::limits::{
    ACCEPT_PAUSE, ACCEPT_WARN_INTERVAL, DESCRIPTOR_WAIT_MAX, LOOP_ITERATION_BUDGET, RESERVED_CONNECTIONS_PER_CORE,
};
use crate::base::time::Instant;
use crate::node::api::conn::Conn;
use crate::node::api::response::buffer::ResponseBuffer;
use crate::node::api::response::encode::ResponseOptions;
use crate::node::api::response::error::ApiError;
use crate::node::shared::connection_limit::ConnectionLimit;
use crate::node::shared::counters::Metric;
use crate::rt::net::Token;

/// The maximum number of connections accepted per iteration, so that a flood of new ones does not starve those that are
/// open.
const ACCEPTS_PER_ITERATION: usize = 16;

/// The state of a core's listeners.
#[derive(Default)]
pub(super) struct Accepting {
    /// True from a stall of the core until no connection waits to be accepted.
    pub has_waited_in_stall: bool,
    /// The end of a pause, which a lack of descriptors or memory causes.
    pub paused_until: Option<Instant>,
    /// Until this time, a further pause is not logged.
    quiet_until: Option<Instant>,
    /// On a single node, the time since which only reserved descriptors have been free.
    short_since: Option<Instant>,
    pub balancing: Balancing,
}

/// What the core that has accepted a connection knows about it.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub client: IpAddr,
    pub has_waited_in_stall: bool,
    /// True if it has a descriptor that is kept for members and health checks.
    pub is_in_descriptor_reserve: bool,
}

impl EventLoop<'_> {
    /// Accepts connections and serves each at once, until the time budget is used up, because a first request may be
    /// costly. Connections that are left waiting are reported again.
    pub(super) fn accept(&mut self) -> io::Result<()> {
        let now = self.rt.now();
        self.check_for_stall(now);
        let deadline = now + LOOP_ITERATION_BUDGET;
        for _ in 0..ACCEPTS_PER_ITERATION {
            if self.must_clients_wait(now) {
                return self.pause_accepting("only reserved descriptors are free");
            }
            match self.net.accept() {
                Ok(Some((token, client))) => {
                    self.on_accepted(token, client.ip());
                    if self.rt.now() >= deadline {
                        break;
                    }
                }
                Ok(None) => {
                    self.accepting.has_waited_in_stall = false;
                    break;
                }
                // The process is out of descriptors or memory.
                Err(error) => return self.pause_accepting(&error.to_string()),
            }
        }
        Ok(())
    }

    /// True if new clients stay in the kernel's queue, because a descriptor may soon be free. They wait only briefly,
    /// since health checks wait behind them. A member's clients never wait, since other members would too.
    fn must_clients_wait(&mut self, now: Instant) -> bool {
        if self.router.core.cluster.is_some() || !self.net.has_only_reserved_descriptors() {
            self.accepting.short_since = None;
            return false;
        }
        now < *self.accepting.short_since.get_or_insert(now) + DESCRIPTOR_WAIT_MAX
    }

    /// Stops accepting for a moment. The listener stays ready, so an immediate retry would spin.
    fn pause_accepting(&mut self, why: &str) -> io::Result<()> {
        self.net.set_accepting(false)?;
        self.accepting.paused_until = Some(self.rt.now() + ACCEPT_PAUSE);
        self.warn_of_waiting_clients(why);
        Ok(())
    }

    /// Logs that clients are not being accepted. They get no error themselves, so the operator must be told.
    fn warn_of_waiting_clients(&mut self, why: &str) {
        if Some(self.now) < self.accepting.quiet_until {
            return;
        }
        self.accepting.quiet_until = Some(self.now + ACCEPT_WARN_INTERVAL);
        self.router.core.shards.logger.warn(&format!(
            "core {}: cannot accept more than {} connections, and clients are waiting: {why}; raise the limit of \
             open files (ulimit -n, LimitNOFILE=) or close idle connections",
            self.rt.core(),
            self.clients.conns.len()
        ));
    }

    /// Returns the limit that a new connection exceeds, and reports it in the log and for `/health`.
    fn exceeded_limit(&self, arrival: Arrival, connections_max: usize) -> Option<ConnectionLimit> {
        let limit = if self.clients.conns.len() >= connections_max {
            ConnectionLimit::PerCore
        } else if arrival.is_in_descriptor_reserve {
            ConnectionLimit::OpenFiles
        } else {
            return None;
        };
        self.counters.exceeded_limit.set(Some((limit, self.now)));
        self.router.core.shards.logger.warn_once_a_minute("connections", &limit.warning());
        Some(limit)
    }

    /// Starts to serve the connection that was accepted last, here or on another core.
    pub(super) fn on_accepted(&mut self, token: Token, client: IpAddr) {
        let keeps_reserve = self.router.core.cluster.is_some() || self.accepting.short_since.is_some();
        let is_in_descriptor_reserve = keeps_reserve && self.net.is_in_descriptor_reserve();
        if is_in_descriptor_reserve || !self.try_move_client(token, client) {
            let has_waited_in_stall = self.accepting.has_waited_in_stall;
            self.start_connection(token, Arrival { client, has_waited_in_stall, is_in_descriptor_reserve });
        }
    }

    /// Starts to serve a new connection, or rejects it if this core has used up its reserve too.
    pub(super) fn start_connection(&mut self, token: Token, arrival: Arrival) {
        let now = self.now;
        let connections_max = self.router.core.shards.shared.tunables.connections_per_core_max;
        let beyond = self.exceeded_limit(arrival, connections_max);
        if self.clients.conns.len() < connections_max + RESERVED_CONNECTIONS_PER_CORE {
            self.counters.count(Metric::ConnectionsAccepted);
            let mut conn = Conn::new(token, arrival.client, now, beyond);
            if arrival.has_waited_in_stall {
                conn.on_core_stall(&mut self.net);
            }
            self.clients.conns.insert(token, Box::new(conn));
            self.count_connections();
            self.serve_connection(token, |conn, context, input| conn.on_ready(context, input, true, false));
            return;
        }
        self.counters.count(Metric::ConnectionsRefused);
        let mut response = ResponseBuffer::default();
        let why = ApiError::TooManyConnections(ConnectionLimit::PerCore);
        self.clients.encoder.error(&mut response, ResponseOptions::CLOSE, &why);
        // Best effort, without waiting: a client that cannot take these few bytes gets a plain close.
        if self.net.write(token, &response.bytes).is_ok() {
            self.net.shutdown_write(token);
        }
        self.net.close(token);
    }

    /// Accepts connections again if a pause is over.
    pub(super) fn resume_accepting(&mut self) -> io::Result<()> {
        let ended = self.accepting.paused_until.take_if(|at| *at <= self.now);
        if ended.is_some() && !self.shutdown.has_begun() {
            self.net.set_accepting(true)?;
        }
        Ok(())
    }
}
