//! The graceful shutdown of a core, in these phases:
//!
//! 1. For `STOP_NOTICE`, every response says that it is the last on its connection. This phase is skipped if there are
//!    no connections.
//! 2. Closing: no connection is accepted, and idle ones are closed.
//! 3. Drained: the core has no clients and no pending requests, and sends no more requests to other cores.
//! 4. Once all cores are drained, the core closes its inbound links gracefully. Otherwise peers could not tell a
//!    shutdown from a crash, and a write that they have just forwarded to this node would have the outcome `unknown`.
//!
//! `SHUTDOWN_GRACE` limits all phases together.

use super::client::context::Fate;
use super::core::Core;
use super::start::tell_drained;
use crate::base::limits::{CONNECTIONS_PER_CORE_MAX, SHUTDOWN_GRACE, STOP_NOTICE};
use crate::rt::net::Token;

impl Core<'_> {
    /// Advances the shutdown by one step. Returns true if anything happened.
    pub(super) fn stop(&mut self) -> bool {
        let now = self.now;
        let Some(cut_at) = self.cut_at else {
            self.notice_until = now + STOP_NOTICE;
            self.cut_at = Some(now + SHUTDOWN_GRACE);
            // Wake the requests that wait for the other members to be reached.
            self.router.stirred.extend(self.conns.keys());
            return true;
        };
        if !self.closing {
            if now < self.notice_until && !self.conns.is_empty() {
                return false;
            }
            self.close_door();
            return true;
        }
        if self.drained {
            return false;
        }
        if now >= cut_at {
            let tokens: Vec<Token> = self.conns.keys().copied().collect();
            for token in tokens {
                self.serve_one(token, |_, _, _| Fate::Close);
            }
        }
        // Requests from peers would otherwise keep this core busy for as long as the cluster is in use.
        self.refuses_members = self.conns.is_empty();
        if now < cut_at && (!self.conns.is_empty() || self.router.is_busy()) {
            return false;
        }
        self.drained = true;
        self.cores_drained += 1;
        tell_drained(&mut self.router.shards);
        true
    }

    /// Accepts no more connections, and closes those that are idle.
    fn close_door(&mut self) {
        self.closing = true;
        // Clients whose connection the kernel has already completed are served like all the others.
        while self.conns.len() < CONNECTIONS_PER_CORE_MAX
            && let Ok(Some((token, client))) = self.net.accept()
        {
            self.admit(token, client.ip());
        }
        self.net.stop_listening();
        let tokens: Vec<Token> = self.conns.keys().copied().collect();
        for token in tokens {
            self.serve_one(token, |conn, context, input| conn.on_stop(context, input));
        }
    }

    /// True if this core may exit: no core has clients any more, and the requests that this core coordinates for them
    /// are settled with the other members. `SHUTDOWN_GRACE` limits the wait for this.
    pub(super) fn is_finished(&mut self) -> bool {
        let all_drained = self.cores_drained >= self.router.shards.owners.cores();
        let is_overdue = self.cut_at.is_some_and(|cut_at| self.now >= cut_at);
        let is_idle = all_drained && !self.router.is_busy();
        self.drained && (is_overdue || is_idle && self.save_all_marks() && self.take_leave())
    }
}
