//! How a core stops: it tells its clients, closes the door, finishes what has begun, and waits for the other cores.
//!
//! ```text
//!  told to stop ─ STOP_NOTICE ─▶ closing ─ no clients, nothing under way ─▶ drained ─ all cores are ─▶ finished
//!     every answer says that     no new connection,                          nothing is asked of other cores any more
//!     it is the last one         idle ones end
//! ```
//!
//! Without connections the notice is skipped, and `SHUTDOWN_GRACE` limits all of it. The last step is a farewell to the
//! members. Without it they could not tell a stop from a crash, and a write that they have just passed on to this node
//! would be `unknown`.

use super::client::context::Fate;
use super::core::Core;
use super::start::tell_drained;
use crate::base::limits::{CONNECTIONS_PER_CORE_MAX, SHUTDOWN_GRACE, STOP_NOTICE};
use crate::rt::net::Token;

impl Core<'_> {
    /// Takes the shutdown one step further; returns whether anything happened.
    pub(super) fn stop(&mut self) -> bool {
        let now = self.now;
        let Some(cut_at) = self.cut_at else {
            self.notice_until = now + STOP_NOTICE;
            self.cut_at = Some(now + SHUTDOWN_GRACE);
            // What waited for the other members is not kept waiting.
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
        // Requests of members would otherwise keep this core busy for as long as the cluster is in use.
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

    /// Whether this core has done all that it will do: no core has clients any more, and what this one has begun for
    /// those of others is settled with the other members. The grace period limits the wait for all of that.
    pub(super) fn is_finished(&mut self) -> bool {
        let all_drained = self.cores_drained >= self.router.shards.owners.cores();
        let is_overdue = self.cut_at.is_some_and(|cut_at| self.now >= cut_at);
        let is_idle = all_drained && !self.router.is_busy();
        self.drained && (is_overdue || is_idle && self.save_all_marks() && self.take_leave())
    }
}
