//! The part of the event loop that moves new connections to cores that have clearly fewer.
//!
//! The kernel assigns connections by a hash, so the few connections of a proxy would leave many cores without one
//! (docs/decisions/0063-busy-cores.md).

use std::net::IpAddr;
use std::time::Duration;

use super::EventLoop;
use super::accept::Arrival;
use crate::base::limits::{BALANCED_CONNECTIONS_PER_SECOND, CORE_LAG_MAX, STALL_DELAY_MAX};
use crate::base::time::Instant;
use crate::node::messages::mesh::{MovedClient, Msg, MsgKind};
use crate::rt::net::Token;

/// Counts the new connections for which a core has looked for another.
#[derive(Default)]
pub(super) struct Balancing {
    /// The end of the second that `searches` is counted for.
    second_ends: Option<Instant>,
    searches: u32,
}

impl Balancing {
    fn may_search(&mut self, now: Instant) -> bool {
        if Some(now) >= self.second_ends {
            *self = Balancing { second_ends: Some(now + Duration::from_secs(1)), searches: 0 };
        }
        let is_allowed = self.searches < BALANCED_CONNECTIONS_PER_SECOND;
        self.searches += u32::from(is_allowed);
        is_allowed
    }
}

/// True if a core with `other` connections has less than three quarters of `own`.
fn has_clearly_fewer(other: usize, own: usize) -> bool {
    4 * other < 3 * own
}

impl EventLoop<'_> {
    /// Sends a connection that has just been accepted to another core, if one suits. Returns false if it stays here.
    pub(super) fn try_move_client(&mut self, token: Token, client: IpAddr) -> bool {
        let own = self.loads.of(self.rt.core()).connections();
        if own == 0 || !self.accepting.balancing.may_search(self.now) {
            return false;
        }
        let Some(core) =
            self.least_loaded_core().filter(|core| has_clearly_fewer(self.loads.of(*core).connections(), own))
        else {
            return false;
        };
        let load = self.loads.of(core);
        // The arrival is announced before `stop` is checked, so a receiver that begins to shut down waits for it.
        load.begin_arrival(self.now);
        if !self.rt.stop().is_raised()
            && let Ok(connection) = self.net.detach(token)
        {
            let has_waited_in_stall = self.accepting.has_waited_in_stall;
            let moved = MovedClient { connection, client, accepted_at: self.now, has_waited_in_stall };
            self.router.core.shards.port.send(core, Msg(MsgKind::MovedClient(Box::new(moved))));
            return true;
        }
        load.end_arrival();
        false
    }

    /// Returns the other core with the fewest connections, among those that do not lag. Each core searches in another
    /// order, so that they rarely choose the same one at once.
    fn least_loaded_core(&self) -> Option<usize> {
        let cores = self.router.core.shards.owners.cores();
        let others = (1..cores).map(|offset| (self.rt.core() + offset) % cores);
        let lags = |core: usize| self.loads.of(core).due_at().is_some_and(|due_at| self.now > due_at + CORE_LAG_MAX);
        others.filter(|core| !lags(*core)).min_by_key(|core| self.loads.of(*core).connections())
    }

    /// Starts to serve a connection that another core has accepted.
    pub(super) fn on_moved_client(&mut self, moved: MovedClient) {
        // A stopping core waits for the connections on their way to it. If its time has run out, they are closed.
        if !self.shutdown.is_drained() {
            match self.net.adopt(moved.connection) {
                Ok(token) => {
                    // Either core may have stalled while the connection was on its way.
                    let is_late = self.rt.now() > moved.accepted_at + STALL_DELAY_MAX;
                    let has_waited_in_stall = moved.has_waited_in_stall || is_late;
                    let arrival =
                        Arrival { client: moved.client, has_waited_in_stall, is_in_descriptor_reserve: false };
                    self.start_connection(token, arrival);
                }
                Err(error) => {
                    let warning = format!("a new connection could not move to another core: {error}");
                    self.router.core.shards.logger.warn_once_a_minute("moved connections", &warning);
                }
            }
        }
        self.loads.of(self.rt.core()).end_arrival();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_difference_among_many_connections_moves_none() {
        assert!(has_clearly_fewer(0, 1) && has_clearly_fewer(1, 2) && has_clearly_fewer(70, 100));
        assert!(!has_clearly_fewer(1, 1) && !has_clearly_fewer(3, 4) && !has_clearly_fewer(80, 100));
    }

    #[test]
    fn a_flood_of_connections_causes_few_searches() {
        let mut balancing = Balancing::default();
        let times = (0..3000).map(|ms| Instant(0) + Duration::from_millis(ms));
        let searches = times.filter(|now| balancing.may_search(*now)).count();
        assert_eq!(searches, 3 * BALANCED_CONNECTIONS_PER_SECOND as usize);
    }
}
